"""Handlers and workers."""

import asyncio
import contextvars
import functools
import inspect
import pickle
import sys
import threading
from datetime import timedelta

import pytest
from processes import PATIENCE, until

import flota

TRACKED = {"track": "1h", "retry": {"base": 0.01}, "max_deliveries": 2}


class Unprintable(Exception):
    def __str__(self):
        raise RuntimeError


def test_what_a_handler_returns_or_raises_decides_the_state_of_its_job(fleet, kind, logged):
    snoozed = []

    def handle(job):
        match job.data:
            case "reject":
                raise flota.Reject("no id\nsecond line")
            case "wrapped":
                raise RuntimeError("outer") from flota.Reject("inner")
            case "exit":
                sys.exit(3)
            case "unprintable":
                raise Unprintable
            case "surrogate":
                raise ValueError("\udc80")
            case "cancelled":
                raise asyncio.CancelledError
            case "unawaited":
                return asyncio.sleep(0)
            case "query":
                return type("Query", (), {"__await__": print})()
            case "close":
                fleet.close()
            case "snooze" if not snoozed:
                snoozed.append(job)
                return job.snooze(timedelta(milliseconds=10))
        return {"object": object(), "large": "x" * 70_000, "bytes": b"\xff", "zero": 0}.get(job.data, [job.attempt])

    expected = {
        "reject": ("dead", 1, "no id\nsecond line"),
        "wrapped": ("dead", 1, "RuntimeError: outer: inner\n"),
        "exit": ("dead", 2, "SystemExit: 3\n"),
        "unprintable": ("dead", 2, "test_jobs.Unprintable\n"),
        "surrogate": ("dead", 2, "ValueError: \\udc80\n"),
        "cancelled": ("dead", 2, "asyncio.exceptions.CancelledError\n"),
        "unawaited": ("dead", 2, "TypeError: the handler returned a coroutine"),
        "query": ("dead", 2, "TypeError: the handler returned a Query"),
        "close": ("dead", 2, "flota.InvalidInput: a handler cannot close"),
        "snooze": ("done", 1, [1]),
        "object": ("done", 1, None),
        "large": ("done", 1, None),
        "bytes": ("done", 1, b"\xff"),
        "zero": ("done", 1, 0),
    }
    group = fleet.topic("t").group("g", **TRACKED)
    with flota.Worker(group.handler(kind(handle))):
        for stored, (state, attempt, value) in zip(
            fleet.topic("t").send_all(list(expected)), expected.values(), strict=True
        ):
            status = group.wait(stored.id)
            assert (status.state, status.attempt) == (state, attempt), status
            assert status.error.startswith(value) if state == "dead" else status.result == value
    assert len(logged("result_not_stored")) == 2
    with pytest.raises(flota.InvalidInput, match="after its handler has returned"):
        snoozed[0].snooze(1)


def test_each_failure_is_logged_once_and_keeps_its_traceback(fleet, kind, logged):
    def charge(job):
        raise KeyError if job.attempt == 1 else ValueError("card\x1b[2J %s")

    group = fleet.topic("t").group("g", **TRACKED)
    with flota.Worker(group.handler(kind(charge))):
        id = fleet.topic("t").send(1).id
        error = group.wait(id).error
    fleet.close()
    assert "Traceback (most recent call last)" in error and "in charge" in error and "_handlers.py" not in error
    first, second = logged("handler_failed")
    assert first.exc_info[0] is KeyError
    assert f"(job {id}, attempt 2) failed: ValueError: card\\x1b[2J %s [" in second.getMessage()


def test_a_diagnostic_that_quotes_a_failure_omits_its_traceback(flota_brokers, caplog):
    topic = flota.connect().topic("t")
    topic.send_all(range(100))
    with flota.Worker(topic.group("g").handler(lambda job: 1 / 0)):
        [message, *_] = until(lambda: [message for message in caplog.messages if "in a row" in message])
    assert "division by zero [" in message and "Traceback" not in message


def test_a_reject_passes_through_a_task_group(fleet):
    group = fleet.topic("t").group("g", **TRACKED)

    async def refuse():
        raise flota.Reject("no")

    @group.handler
    async def handle(job):
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(refuse())

    with flota.Worker(handle):
        status = group.wait(fleet.topic("t").send(1).id)
    assert (status.state, status.attempt) == ("dead", 1)


def test_retry_replaces_the_backoff(fleet):
    group = fleet.topic("t").group("g", track="1h", retry={"base": "1h"})

    @group.handler
    def handle(job):
        if job.attempt == 1:
            raise flota.Retry("busy", after=0.01)

    with flota.Worker(handle):
        assert group.wait(fleet.topic("t").send(1).id).attempt == 2


def test_a_decorated_function_stays_what_it_was(fleet):
    @fleet.topic("t").group("g").handler
    async def double(job, factor=2):
        """Doubles."""
        job.progress(5)
        job.raise_if_aborted()
        return job.data * factor

    assert inspect.iscoroutinefunction(double) and (double.__name__, double.__doc__) == ("double", "Doubles.")
    assert asyncio.run(double(flota.Job(4, attempt=2), factor=3)) == 12


def test_a_worker_runs_stacked_decorators_and_methods(fleet):
    first, second, third = (fleet.topic("t").group(name, **TRACKED) for name in "abc")

    def negate(function):
        return functools.wraps(function)(lambda job: -function(job))

    @negate
    @first.handler
    @second.handler
    def handle(job):
        return pickle.loads(pickle.dumps(job)).data

    class Adder:
        @third.handler
        def add(self, job):
            return job.data + 1

    with flota.Worker(handle, Adder().add):
        id = fleet.topic("t").send(7).id
        assert [group.wait(id).result for group in (first, second, third)] == [-7, -7, 8]


@pytest.mark.parametrize(("concurrency", "expected"), [(None, 8), (1, 1), (20, 20)])
def test_blocking_handlers_get_a_thread_each_up_to_the_concurrency(fleet, concurrency, expected):
    barrier, threads = threading.Barrier(expected), []

    @fleet.topic("t").group("g", concurrency=concurrency).handler
    def handle(job):
        barrier.wait(PATIENCE)
        threads.append(threading.current_thread())

    fleet.topic("t").send_all(range(expected * 20))
    with flota.Worker(handle):
        until(lambda: len(threads) == expected * 20)
    assert len(set(threads)) == expected
    until(lambda: not any(thread.is_alive() for thread in threads))


def test_a_quick_job_does_not_wait_for_a_blocked_one_of_its_batch(fleet):
    gate, group = threading.Event(), fleet.topic("t").group("g", concurrency=4, handler_timeout="1h")
    done = []
    fleet.topic("t").send_all([0, 0, 1, 0, 1, 0, 1] + [0] * 50)
    with flota.Worker(group.handler(lambda job: gate.wait() if job.data else done.append(job))):
        until(lambda: len(done) == 54)
        gate.set()


def test_context_variables_do_not_leak_between_jobs(fleet, kind):
    tenant, seen = contextvars.ContextVar("tenant", default=None), []

    def handle(job):
        seen.append(tenant.get())
        tenant.set(job.data)

    with flota.Worker(fleet.topic("t").group("g", concurrency=1).handler(kind(handle))):
        fleet.topic("t").send_all(["a", "b", "c"])
        until(lambda: len(seen) == 3)
    assert seen == [None] * 3


@pytest.fixture(params=["def", "async def"])
def endless(request):
    """A handler that runs until it is aborted, with a list of its jobs."""
    jobs = []

    def handle(job):
        jobs.append(job)
        job.progress(40)
        until(job.raise_if_aborted)

    async def ahandle(job):
        jobs.append(job)
        job.progress(40)
        await asyncio.Event().wait()

    return handle if request.param == "def" else ahandle, jobs


def test_a_running_job_shows_its_progress_and_can_be_cancelled(fleet, endless, logged):
    (handle, jobs), topic = endless, fleet.topic("t")
    group = topic.group("g", **TRACKED)
    with flota.Worker(group.handler(handle)):
        id = topic.send(1).id
        until(lambda: group.status(id).progress == 40)
        assert topic.cancel(id) == "marked"
        assert until(lambda: jobs[0].aborted).code == "cancelled"
        assert group.wait(id).state == "cancelled"
    assert not logged("handler_failed")


def test_a_timeout_aborts_the_handler_and_shows_where_it_was(fleet, endless, logged):
    group = fleet.topic("t").group("g", handler_timeout=0.5, track="1h", max_deliveries=1)
    with flota.Worker(group.handler(endless[0])):
        status = group.wait(fleet.topic("t").send(1).id)
    assert status.state == "dead" and "handler timeout" in status.error and f"in {endless[0].__name__}" in status.error
    assert logged("handler_aborted")


def test_the_end_of_the_grace_period_aborts_the_handler_and_uses_no_attempt(fleet, endless):
    handle, jobs = endless
    group = fleet.topic("t").group("g", grace=0.05, claim_period=0.1, **TRACKED)
    with flota.Worker(group.handler(handle)):
        id = fleet.topic("t").send(1).id
        until(lambda: jobs)
    assert until(lambda: jobs[0].aborted).code == "stopped"
    with flota.Worker(group.handler(lambda job: job.attempt)):
        assert group.wait(id).result == 1


@pytest.mark.parametrize("end", ["stop", "close"])
def test_handlers_can_send_and_call_while_their_worker_ends(fleet, end):
    started, is_ending, replies = threading.Event(), threading.Event(), []

    @fleet.topic("t").group("g", grace="5m").handler
    def handle(job):
        started.set()
        is_ending.wait()
        fleet.topic("out").send(1)
        replies.append(fleet.service("echo").call(5))

    worker = flota.Worker(handle, fleet.service("echo").handler(lambda request: request.data))
    running = threading.Thread(target=worker.run, daemon=True)
    running.start()
    fleet.topic("t").send(1)
    assert started.wait(PATIENCE)
    threading.Timer(0.3, is_ending.set).start()
    (worker.stop if end == "stop" else fleet.close)()
    until(lambda: not running.is_alive())
    assert replies == [5]


def test_a_worker_can_be_stopped_early_or_by_its_handler_and_run_again(fleet, kind):
    seen = []

    def handle(job):
        seen.append(job.data)
        worker.stop()

    worker = flota.Worker(fleet.topic("t").group("g", claim_period=0.1).handler(kind(handle)))
    worker.stop()
    worker.run()
    for number, run in enumerate([worker.run, lambda: asyncio.run(worker.arun())] * 2):
        fleet.topic("t").send(number)
        run()
    assert seen == [0, 1, 2, 3]
    with worker, pytest.raises(flota.InvalidInput, match="running already"):
        worker.run()


def test_groups_share_the_slots_of_a_pool(fleet):
    pool, slot, done = fleet.pool(1), threading.Lock(), []

    def handle(job):
        done.append(slot.acquire(blocking=False))
        threading.Event().wait(0.005)
        slot.release()

    with flota.Worker(*(fleet.topic(name).group("g", pool=pool, weight=2).handler(handle) for name in "ab")):
        for name in "ab":
            fleet.topic(name).send_all(range(20))
        until(lambda: len(done) >= 40)
    assert all(done)


def test_waiting_for_a_group_without_track_names_the_option(fleet, logged):
    group = fleet.topic("t").group("g")
    with flota.Worker(group.handler(print)):
        assert group.wait(fleet.topic("t").send(1).id, 0.1).state == "unknown"
    assert logged("job_not_tracked")
