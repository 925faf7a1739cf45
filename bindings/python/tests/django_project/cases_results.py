"""What a result reports about arguments and attempts."""

import functools
import pickle
import threading
from datetime import timedelta

import msgspec
import pytest
from conftest import act, finish
from django.db import transaction
from django.tasks import task
from django.utils import timezone
from processes import python, until
from store.tasks import crash_once, echo
from store.tests import refresh_until

import flota
from flota.django import _queues, _registry, worker
from flota.django._history import Attempt, History


def with_sender(function):
    @functools.wraps(function)
    def wrapper(*args, **kwargs):
        return function("shop", *args, **kwargs)

    return wrapper


@task
def plain(to):
    return to


@task
@transaction.atomic
def atomic(to):
    return to


@task
@with_sender
def injected(sender, to):
    return len(to)


def test_arguments_are_reported_in_every_state(flota_brokers):
    result = echo.enqueue(2**70, "é\n", to={"a": None})
    assert echo.get_result(result.id) == result
    found = echo.get_result(finish(result).id)
    assert (found.args, found.kwargs) == ([2**70, "é\n"], {"to": {"a": None}})
    assert pickle.loads(pickle.dumps(found)) == found


def test_large_arguments_are_not_kept(flota_brokers):
    found = echo.get_result(finish(echo.enqueue("x" * 5000)).id)
    assert (found.args, found.return_value) == ([], [["x" * 5000], {}])


def test_a_running_task_has_started(action):
    gate = threading.Event()
    action.side_effect = lambda context: gate.wait()
    with worker():
        try:
            result = refresh_until(act.enqueue(), lambda result: result.started_at)
        finally:
            gate.set()
    assert (result.status, result.finished_at, result.last_attempted_at) == ("RUNNING", None, result.started_at)


@pytest.mark.parametrize(("last", "status"), [("sent", "SUCCESSFUL"), (OSError("c"), "FAILED")])
def test_each_attempt_is_reported(action, configure, last, status):
    configure(group={"max_deliveries": 3, "retry": {"base": 0.01}})
    action.side_effect = [KeyError("a"), ValueError("b"), last]
    result = finish(act.enqueue())
    classes = [KeyError, ValueError, OSError][: 3 if status == "FAILED" else 2]
    assert (result.status, [error.exception_class for error in result.errors]) == (status, classes)
    assert result.errors[1].traceback.endswith("ValueError: b\n")
    assert result.enqueued_at <= result.started_at < result.last_attempted_at <= result.finished_at
    assert result.attempts == 3 and "unknown" not in result.worker_ids
    assert action.call_args_list[0].args[0].task_result.started_at == result.started_at
    assert action.call_args.args[0].task_result == result


def test_a_crash_counts_as_a_failed_attempt(flota_brokers, configure, tmp_path):
    result = crash_once.enqueue(str(tmp_path / "crashed"))
    with python("manage.py", "flota_worker", brokers=flota_brokers.addresses[0]) as program:
        program.expect("crashing")
        refresh_until(result, lambda result: result.started_at)
    configure(group={"claim_after": 5, "claim_period": 1, "handler_timeout": 2})
    finish(result)
    assert (result.status, [error.exception_class for error in result.errors]) == ("SUCCESSFUL", [flota.FlotaError])
    assert result.worker_ids[0].endswith(f":{program.pid}")
    assert result.started_at < result.last_attempted_at


@pytest.mark.parametrize("count", [1, 20, 500])
def test_a_long_history_keeps_its_ends(count):
    attempts = [Attempt(n, "host:1", n, n, "builtins.OSError", f"first{'é' * 70_000}last\ud800") for n in range(count)]
    note = History(["x" * 4000], {}, attempts).encode()
    kept = History.decode(note).attempts
    assert len(note) <= 64 * 1024
    assert (kept[0].number, kept[-1].number) == (0, count - 1)
    assert len(kept) >= min(count, 50)
    assert all(it.traceback.startswith("first") and it.traceback.endswith("last\ud800") for it in kept)


def test_a_note_that_cannot_be_stored_fails_no_task(action, monkeypatch, caplog):
    monkeypatch.setattr(History, "encode", lambda self: b"x" * 100_000)
    action.side_effect = [KeyError("a"), flota.Reject("b")]
    result = finish(act.enqueue())
    assert [error.exception_class for error in result.errors] == [flota.FlotaError]
    assert "result_not_stored" in caplog.text


def test_a_first_attempt_reads_no_note(flota_brokers, monkeypatch):
    with monkeypatch.context() as patch, flota.connect(flota_brokers.addresses) as fleet:
        patch.delattr(_queues.TaskQueue, "note")
        with worker():
            status = fleet.topic("default").group("django").wait(flota.unique_id(echo.enqueue(1).id))
    assert (status.state, status.attempt) == ("done", 1)


@pytest.mark.parametrize("each", [plain, atomic])
def test_a_new_argument_waits_for_a_newer_worker(flota_brokers, configure, transactional_db, monkeypatch, caplog, each):
    configure(group={"max_deliveries": 1})
    result = each.enqueue("a", locale="de")
    with worker():
        until(lambda: "'locale'" in caplog.text and "task_unknown" in caplog.text)
    result.refresh()
    assert (result.status, result.attempts, result.errors) == ("READY", 0, [])

    def newer(to, locale="en"):
        return locale

    newer.__qualname__ = each.name
    monkeypatch.setitem(_registry.declared, each.module_path, each)
    task(newer)
    assert (finish(result).return_value, result.attempts) == ("de", 1)


def test_a_decorator_can_add_arguments(flota_brokers):
    assert finish(injected.enqueue("ab")).return_value == 2
    assert finish(injected.enqueue(7)).errors[-1].exception_class is TypeError


def test_a_task_can_snooze(action, events):
    action.side_effect = lambda context: flota.current_job().snooze(0.01) if action.call_count == 1 else "late"
    assert finish(act.enqueue()).return_value == "late"
    assert [status for status, _ in events].count("SUCCESSFUL") == 1


def test_a_message_has_its_task_in_the_body_and_in_a_header(action):
    action.side_effect = lambda context: [msgspec.to_builtins(flota.current_job().data), flota.current_job().headers]
    at = timezone.now() - timedelta(seconds=1)
    result = finish(act.using(run_after=at).enqueue(1, a=2))
    body = {"id": result.id, "task": "conftest.act", "args": [1], "kwargs": {"a": 2}, "run_after": at.timestamp()}
    assert result.return_value == [body, {"flota-task": "conftest.act"}]
