"""Queue names, the options of each queue, and schedules."""

import threading
from dataclasses import replace
from io import StringIO

import pytest
from conftest import act, finish
from django.core.management import CommandError, call_command
from django.tasks import default_task_backend, task
from django.tasks.exceptions import InvalidTask, InvalidTaskBackend, TaskResultDoesNotExist
from processes import until
from store.tasks import echo
from store.tests import refresh_until

import flota
from flota.django import worker
from flota.django._queues import topic_name

NAMES = ["emails:bulk", "emails_bulk", "emails bulk", "Emails:bulk", "correo-añejo", "", "x" * 101, "x" * 102, "\ud800"]


@task(queue_name="mail")
def greet():
    return "hello"


def undeclared():
    pass


def test_topic_names_are_stable():
    assert topic_name("emails_bulk.v-2") == "emails_bulk.v-2"
    assert topic_name("emails:bulk") == "emails_bulk_9287fcafedcb096d"
    assert len({topic_name(name) for name in NAMES}) == len(NAMES)


def test_a_queue_can_have_any_name(flota_brokers, configure):
    configure(["default", *NAMES])
    results = [replace(echo, queue_name=name).enqueue() for name in NAMES]
    with worker():
        assert [echo.get_result(refresh_until(result).id).task.queue_name for result in results] == NAMES


def test_two_queues_cannot_share_a_topic(configure):
    configure(["default", "a:b", topic_name("a:b")])
    with pytest.raises(InvalidTaskBackend, match="same topic"):
        worker()


def test_without_a_list_a_worker_consumes_every_declared_queue(flota_brokers, configure, monkeypatch, caplog):
    configure([], queues={"in:options": {}})
    monkeypatch.setitem(globals(), "bound", echo.using(queue_name="in:module"))
    results = [each.enqueue() for each in (echo, greet, echo.using(queue_name="in:options"), globals()["bound"])]
    with worker():
        assert [refresh_until(result).status for result in results] == ["SUCCESSFUL"] * 4
    assert "queue_undeclared" not in caplog.text


def test_an_undeclared_queue_is_reported_once_and_has_results(flota_brokers, configure, caplog):
    configure([])
    first, second = (echo.using(queue_name="tenant:7").enqueue(n) for n in range(2))
    assert caplog.text.count("queue_undeclared") == 1
    assert echo.get_result(first.id) == first
    with worker("tenant:7"):
        assert refresh_until(second).return_value == [[1], {}]
    with pytest.raises(TaskResultDoesNotExist):
        echo.get_result("0" * 16 + first.id[16:])
    with pytest.raises(InvalidTask, match="str"):
        echo.using(queue_name=7)


def test_a_worker_reports_a_queue_that_is_declared_too_late(flota_brokers, configure, caplog):
    configure([])
    with worker():
        task(queue_name="late")(undeclared)
    assert "the queue 'late'" in caplog.text


def test_a_queue_overrides_the_shared_options(action, configure):
    own = {"mail": {"group": {"max_deliveries": 3}, "topic": {"partitions": 2}}, "quiet": {"group": {"track": None}}}
    configure(["default", "mail", "quiet"], group={"max_deliveries": 2, "retry": {"base": 0.01}}, queues=own)
    action.side_effect = KeyError
    assert [finish(act.using(queue_name=name).enqueue()).attempts for name in ("default", "mail")] == [2, 3]
    assert default_task_backend.supports_get_result
    with pytest.raises(NotImplementedError, match="quiet"):
        act.using(queue_name="quiet").enqueue().refresh()


def test_each_queue_has_its_own_concurrency(action, configure):
    configure(["default", "mail"], group={"concurrency": 1}, queues={"mail": {"group": {"concurrency": 3}}})
    together = threading.Barrier(3)
    action.side_effect = lambda context: together.wait(90)
    results = [act.using(queue_name="mail").enqueue() for _ in range(3)]
    with worker():
        assert {refresh_until(result).return_value for result in results} == {0, 1, 2}


@pytest.mark.parametrize("timing", [{"every": 0.25}, {"cron": "* * * * * *", "zone": "Europe/Madrid"}], ids=str)
def test_two_workers_send_each_tick_once(action, configure, timing):
    schedules = {"often": {"task": "conftest.act", "args": (1,), "kwargs": {"a": 2}, "queue": "a:b", **timing}}
    seen = []
    action.side_effect = lambda context: seen.append((context.task_result, flota.current_job().headers))
    configure([], schedules=schedules, connect={"service": "first"})
    first = worker()
    configure([], schedules=schedules, connect={"service": "second"})
    with first, worker():
        until(lambda: len(seen) >= 4)
    assert len({headers["flota-tick"] for _, headers in seen}) == len({result.id for result, _ in seen}) == len(seen)
    for result, headers in seen:
        found = act.get_result(result.id)
        assert (found.status, found.args, found.kwargs, found.task.queue_name) == ("SUCCESSFUL", [1], {"a": 2}, "a:b")
        assert headers["flota-task"] == "conftest.act"


def test_a_worker_runs_only_the_schedules_of_its_queues(flota_brokers, configure, caplog):
    caplog.set_level("INFO", "flota")
    schedules = {"a": {"task": "cases_queues.greet", "every": "1h"}, "b": {"task": "store.tasks.echo", "every": "1h"}}
    configure(["default", "mail"], schedules=schedules)
    with worker("mail"):
        assert "schedule a of mail" in caplog.text
        assert "schedule b" not in caplog.text


@pytest.mark.parametrize(
    ("name", "changes", "text"),
    [
        ("nightly", {"task": None}, "task must be a path"),
        ("nightly", {"task": "store.tasks.bil"}, "cannot import"),
        ("nightly", {"task": "bill"}, "cannot import"),
        ("nightly", {"task": ".tasks.bill"}, "tasks"),
        ("nightly", {"task": "store.models.Order"}, "not a task"),
        ("nightly", {"task": "store.tasks.bill"}, "missing .* 'order'"),
        ("nightly", {"task": "cases_queues.greet"}, "no queue 'mail'"),
        ("nightly", {"args": "abc"}, "args must be a list"),
        ("nightly", {"kwargs": {"at": object()}}, "Unsupported type"),
        ("nightly", {"cron": None}, "every or cron"),
        ("nightly", {"cron": "0 25 * * *"}, "25"),
        ("nightly", {"every": "1h"}, "every"),
        ("nightly", {"zone": "Madrid"}, "Madrid"),
        ("nightly", {"no_overlap": "yes"}, "no_overlap"),
        ("at night", {}, "name"),
    ],
)
def test_wrong_schedules(configure, name, changes, text):
    configure(schedules={name: {"task": "store.tasks.echo", "cron": "0 3 * * *"} | changes})
    for command in "flota_worker", "check":
        with pytest.raises(CommandError, match=rf"\['schedules'\]\['{name}'\]: .*{text}"):
            call_command(command, stdout=StringIO())


def test_the_command_reports_wrong_settings_that_a_check_finds(configure):
    configure(group={"concurency": 1})
    with pytest.raises(CommandError, match="concurency"):
        call_command("flota_worker", skip_checks=False)
