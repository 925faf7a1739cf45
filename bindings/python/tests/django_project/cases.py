"""Runs under pytest-django, in a process that `test_django.py` starts."""

import asyncio
import sys
import threading
from builtins import ExceptionGroup
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from unittest import mock

import pytest
from conftest import act, count_orders, finish
from django.core.management import CommandError, call_command
from django.db import connection, connections, transaction
from django.tasks import default_task_backend, signals, task_backends
from django.tasks.exceptions import InvalidTask, InvalidTaskBackend, TaskResultDoesNotExist, TaskResultMismatch
from django.utils import timezone
from django.utils.safestring import mark_safe
from processes import python, until
from store.models import Order
from store.tasks import bill, echo, of_another_backend
from store.tests import refresh_until
from store.urls import beside_the_views

import flota
from flota.django import Backend, _registry, worker
from flota.testing import Brokers


def test_life_cycle(action, events):
    gate = threading.Event()
    action.side_effect = lambda context: gate.wait() and context.task_result.id
    result = act.enqueue()
    assert len(result.id) < 64
    assert act.get_result(result.id) == result
    with worker():
        try:
            refresh_until(result, lambda result: result.status == "RUNNING")
        finally:
            gate.set()
        refresh_until(result)
    assert (result.return_value, result.attempts, result.errors) == (result.id, 1, [])
    assert result.enqueued_at <= result.started_at <= result.finished_at
    assert events == [("READY", 0), ("RUNNING", 1), ("SUCCESSFUL", 1)]


def test_arguments(flota_brokers):
    result = finish(echo.enqueue((1, 2**70), mark_safe("é"), data={1: b"x"}))
    assert result.return_value == [result.args, result.kwargs] == [[[1, 2**70], "é"], {"data": {"1": "x"}}]
    with pytest.raises(TypeError):
        echo.enqueue(timezone.now())
    with pytest.raises(ValueError, match="JSON"):
        echo.enqueue(float("nan"))
    with pytest.raises(InvalidTask):
        echo.using(priority=1)


def test_async(flota_brokers, transactional_db, events):
    Order.objects.create()
    result = finish(asyncio.run(count_orders.aenqueue()))
    assert asyncio.run(count_orders.aget_result(result.id)).return_value == [1, 1]
    assert len(events) == 3


@pytest.mark.parametrize("use_tz", [True, False])
def test_run_after(action, settings, use_tz):
    settings.USE_TZ = use_tz
    soon = timezone.now() + timedelta(seconds=0.5)
    later = act.using(run_after=soon + timedelta(hours=1)).enqueue()
    assert finish(act.using(run_after=soon).enqueue()).started_at > soon - timedelta(seconds=0.01)
    assert action.call_args.args[0].task_result.task.run_after == soon
    assert act.get_result(later.id).status == "READY"


def test_queues(flota_brokers):
    waiting = echo.enqueue()
    with worker("mail"):
        mailed = refresh_until(echo.using(queue_name="mail").enqueue())
    assert echo.get_result(mailed.id).task.queue_name == "mail"
    assert echo.get_result(waiting.id).status == "READY"


def test_each_failure_has_one_traceback_in_the_log(action, events, caplog):
    def fail(context):
        raise KeyError(context.attempt)

    action.side_effect = fail
    result = finish(act.enqueue())
    assert (result.status, result.attempts) == ("FAILED", 5)
    assert events == [("READY", 0), *(("RUNNING", n) for n in range(1, 6)), ("FAILED", 5)]
    logged = [(record.name, record.exc_info[1].args[0]) for record in caplog.records if record.exc_info]
    assert logged == [*(("flota", n) for n in range(1, 5)), ("django.tasks", 5)]
    assert caplog.text.count("Traceback") == 5


@pytest.mark.parametrize(
    "error", [KeyError(), ValueError("a\nb" * 50_000), SystemExit(1), ExceptionGroup("all", [OSError()])], ids=type
)
def test_errors(action, configure, error):
    configure(group={"max_deliveries": 1})
    action.side_effect = error
    [failure] = finish(act.enqueue()).errors
    assert failure.exception_class is type(error)
    assert ", in act\n" in failure.traceback


def test_a_task_that_will_be_retried_is_ready(action, configure):
    configure(group={"retry": {"base": "1h", "cap": "1h"}})
    action.side_effect = KeyError("card")
    with worker():
        result = refresh_until(act.enqueue(), lambda result: result.errors)
    assert (result.status, result.attempts, result.errors[0].exception_class) == ("READY", 1, KeyError)


@pytest.mark.parametrize(("outcome", "error"), [(flota.Reject("no"), flota.Reject), (object(), TypeError)])
def test_failures_without_a_retry(action, events, outcome, error):
    action.side_effect = [outcome]
    assert finish(act.enqueue()).errors[0].exception_class is error
    assert events[1:] == [("RUNNING", 1), ("FAILED", 1)]


def test_a_failed_receiver_repeats_nothing(action, request):
    def fail(**kwargs):
        raise OSError

    signals.task_finished.connect(fail)
    request.addfinalizer(lambda: signals.task_finished.disconnect(fail))
    result = finish(act.enqueue())
    assert (result.return_value, result.attempts) == (None, 1)


def test_a_large_result_is_not_mistaken_for_none(flota_brokers):
    result = finish(echo.enqueue("x" * 70_000))
    assert result.status == "SUCCESSFUL"
    with pytest.raises(ValueError, match="64 KiB"):
        _ = result.return_value


def test_unknown_ids(flota_brokers):
    known, other = echo.enqueue().id, bill.enqueue(1).id
    for unknown in "", "7", 7, known[:-24] + "0" * 24, "0" * 16 + known[16:], other[:16] + known[16:]:
        with pytest.raises(TaskResultDoesNotExist):
            default_task_backend.get_result(unknown)
    with pytest.raises(TaskResultMismatch):
        bill.get_result(known)


def test_a_task_on_a_dead_broker_is_not_reported_as_missing():
    with Brokers(2) as brokers:
        brokers.kill(1)
        result = echo.enqueue()
        brokers.restart(1)
        brokers.kill(0)
        echo.enqueue()
        with pytest.raises(flota.FlotaError, match="may be on a broker"):
            result.refresh()


def test_a_cancelled_task_has_failed(flota_brokers):
    result = echo.using(run_after=timezone.now() + timedelta(hours=1)).enqueue()
    with flota.connect(flota_brokers.addresses) as fleet:
        fleet.topic("default").cancel(flota.unique_id(result.id))
    assert (finish(result).status, result.errors[0].traceback) == ("FAILED", "cancelled")


def test_results_can_be_turned_off(flota_brokers, configure):
    assert default_task_backend.supports_get_result
    configure(group={"track": None})
    assert not default_task_backend.supports_get_result
    with pytest.raises(NotImplementedError):
        echo.enqueue().refresh()


def test_only_a_commit_sends(flota_brokers, transactional_db, events):
    sent = []
    for rollback in True, False:
        with transaction.atomic():
            order = Order.objects.create()
            transaction.on_commit(lambda order=order: sent.append(bill.enqueue(order.pk)))
            transaction.set_rollback(rollback)
            assert events == []
    finish(*sent)
    assert Order.objects.get().is_billed


@pytest.mark.parametrize("max_age", [0, 3600])
def test_old_connections_are_closed(action, transactional_db, monkeypatch, max_age):
    monkeypatch.setitem(connection.settings_dict, "CONN_MAX_AGE", max_age)
    used = []

    def query(context):
        used.append(connections["default"])
        was_closed = connection.connection is None
        Order.objects.count()
        return was_closed

    action.side_effect = query
    with worker():
        refresh_until(act.enqueue())
        until(lambda: (used[0].connection is None) == (max_age == 0))
        used[0].close_at = connection.settings_dict["CONN_MAX_AGE"] = 0
        assert refresh_until(act.enqueue()).return_value


def test_an_old_worker_leaves_a_new_task_to_others(action, configure, caplog):
    configure(group={"max_deliveries": 1})
    result, old = act.enqueue(), worker()
    del _registry.declared[act.module_path]
    with old:
        until(lambda: '"conftest.act": it is not declared' in caplog.text)
    action.assert_not_called()
    assert (finish(result).status, result.attempts) == ("SUCCESSFUL", 1)


def test_foreign_messages_run_nothing(flota_brokers, tmp_path):
    old = {"id": f"{0:016}-{0:016}-{0:024}", "args": [str(tmp_path / "made")], "kwargs": {}}
    with flota.connect(flota_brokers.addresses) as fleet, worker():
        topic = fleet.topic("default")
        for body, state, reason in [
            (old | {"task": "os.mkdir"}, "retrying", "not declared"),
            (old | {"task": "this.s"}, "retrying", "not declared"),
            (old | {"task": echo.module_path, "id": "7"}, "dead", "not the id"),
            (old, "dead", "task"),
        ]:
            id = topic.send(body).id
            status = until(lambda id=id: (status := topic.group("django").status(id)).error and status)
            assert status.state == state
            assert reason in status.error
    assert "this" not in sys.modules
    assert not (tmp_path / "made").exists()


def test_threads_share_a_client(flota_brokers, configure):
    configure(connect={"namespace": "threads"})
    with mock.patch("flota.connect", wraps=flota.connect) as connect, ThreadPoolExecutor() as pool:
        assert pool.submit(lambda: task_backends["default"]).result() is not task_backends["default"]
    connect.assert_called_once_with(namespace="threads")


def test_the_backends_fleet_reports_a_hung_task(action, configure):
    configure(group={"handler_timeout": 0.5, "grace": 0})
    cure = threading.Event()
    action.side_effect = lambda context: cure.wait()
    with worker():
        assert default_task_backend.fleet.health().is_live
        act.enqueue()
        try:
            health = until(lambda: not (health := default_task_backend.fleet.health()).is_live and health)
        finally:
            cure.set()
    assert "consumer_stuck" in [reason.code for reason in health.reasons]


@pytest.mark.parametrize(
    ("params", "text"),
    [
        ({"QUEUE": ["mail"]}, "'QUEUE'"),
        ({"QUEUES": [7]}, "QUEUES"),
        ({"QUEUES": None}, "QUEUES"),
        ({"OPTIONS": []}, "must be a dict"),
        ({"OPTIONS": {"queues": ["default"]}}, "queues.*must be a dict"),
        ({"OPTIONS": {"queues": {"mial": {}}}}, "mial.*add it to QUEUES"),
        ({"OPTIONS": {"queues": {"default": {"concurrency": 1}}}}, "'concurrency'; the keys are topic, group"),
        ({"OPTIONS": {"queues": {"default": {"group": {"concurrency": 0}}}}}, "queues.*default.*concurrency"),
        ({"OPTIONS": {"schedules": {"nightly": "0 3 * * *"}}}, "nightly.*must be a dict"),
        ({"OPTIONS": {"schedules": {"nightly": {"schedule": 60}}}}, "nightly.*'schedule'"),
        ({"OPTIONS": {"schedules": {"nightly": {"queue": "mial"}}}}, "nightly.*mial"),
        ({"QUEUES": "mail"}, "QUEUES"),
        ({"OPTIONS": {"groups": {}}}, "groups"),
        ({"OPTIONS": {"connect": {"pasword": "x"}}}, "pasword"),
        ({"OPTIONS": {"topic": {"partition": 1}}}, "partition"),
        ({"OPTIONS": {"group": {"concurency": 1}}}, "concurency"),
        ({"OPTIONS": {"group": {"track": "soon"}}}, "track"),
    ],
)
def test_wrong_settings(params, text):
    with pytest.raises(InvalidTaskBackend, match=rf"TASKS\['default'\].*{text}"):
        Backend("default", params)


@pytest.mark.parametrize("argument", ["mails", "--backend=immediate", "--backend=missing", "--processes=0"])
def test_wrong_arguments(argument):
    with pytest.raises(CommandError, match=argument.split("=")[-1]):
        call_command("flota_worker", argument)


@pytest.mark.parametrize(
    "command",
    ["-m flota flota.django:worker", "manage.py flota_worker", "manage.py flota_worker default --processes 2"],
)
def test_a_worker_process_discovers_tasks(flota_brokers, command):
    with python(*command.split(), brokers=flota_brokers.addresses[0]) as program:
        for each in echo, beside_the_views, of_another_backend.using(backend="default"):
            assert refresh_until(each.enqueue()).status == "SUCCESSFUL"
        assert refresh_until(bill.enqueue("no number")).status == "FAILED"
        program.process.terminate()
        assert program.finish().count("\nValueError: Field 'id' expected a number") == 5
