"""Declares, sends and runs tasks on an embedded broker."""

import asyncio
import inspect
import threading
from collections.abc import Callable
from typing import Any

import pytest
from processes import PATIENCE, free_port, until

import flota

Logged = Callable[[str], list[Any]]
AT_ONCE: flota.options.Backoff = {"base": "1ms", "cap": "1ms"}


@pytest.fixture
def tasks(fleet: flota.Fleet) -> flota.Tasks:
    return fleet.tasks("shop")


def test_a_direct_call_needs_no_broker_and_has_a_dummy_job() -> None:
    tasks = flota.connect(f"127.0.0.1:{free_port()}").tasks("shop")

    @tasks.task
    def double(number: int) -> tuple[int, int, str]:
        """Doubles."""
        job = flota.current_job()
        job.progress(50)
        job.snooze("1h")
        job.raise_if_aborted()
        return 2 * number, job.attempt, job.id

    @tasks.task
    async def triple(number: int) -> int:
        return 3 * number

    assert (double(2), asyncio.run(triple(2))) == ((4, 1, ""), 6)
    assert (double.name, double.__doc__, list(inspect.signature(double).parameters)) == (
        "double",
        "Doubles.",
        ["number"],
    )


def test_the_current_job_belongs_to_the_task_that_the_worker_has_called(tasks: flota.Tasks) -> None:
    @tasks.task
    def inner() -> str:
        return flota.current_job().id

    @tasks.task
    async def async_inner() -> str:
        return flota.current_job().id

    @tasks.task
    async def outer(number: int) -> list[Any]:
        direct = [inner(), await async_inner()]
        job = await asyncio.to_thread(flota.current_job)
        return [direct, job.id, job.data, job.key, job.topic, job.group]

    with flota.Worker(tasks):
        sent = outer.using(key="eu").send(1)
        assert sent.result(PATIENCE) == [["", ""], sent.id, {"number": 1}, "eu", "shop", "tasks"]
        assert (own := inner.send()).result(PATIENCE) == own.id


def test_the_handler_of_a_group_has_a_current_job(fleet: flota.Fleet) -> None:
    group = fleet.topic("orders").group("all", track="1h")
    with flota.Worker(group.handler(lambda job: flota.current_job() is job)):
        assert group.wait(fleet.topic("orders").send(1).id, PATIENCE).result is True


def test_threads_and_the_loop_share_one_concurrency(fleet: flota.Fleet) -> None:
    tasks, release = fleet.tasks("shop", concurrency=3), threading.Event()
    running: set[int] = set()
    peaks: list[int] = []

    @tasks.task
    def blocking(number: int) -> bool:
        running.add(number)
        peaks.append(len(running))
        release.wait(PATIENCE)
        running.remove(number)
        return threading.current_thread() is threading.main_thread()

    @tasks.task
    async def waiting(number: int) -> bool:
        await asyncio.to_thread(blocking, number)
        return threading.current_thread() is threading.main_thread()

    async def main() -> None:
        sent = [await (waiting.asend(n) if n % 2 else blocking.asend(n)) for n in range(12)]
        async with flota.Worker(tasks):
            await asyncio.to_thread(until, lambda: len(running) >= 3)
            assert [(await it.astatus()).state for it in sent].count("running") <= 3
            release.set()
            assert [await it.aresult(PATIENCE) for it in sent] == [False, True] * 6

    asyncio.run(main())
    assert max(peaks) == 3


def test_a_set_runs_eight_threads_by_default_or_the_slots_of_its_pool(fleet: flota.Fleet) -> None:
    for tasks, count in (fleet.tasks("a"), 8), (fleet.tasks("b", pool=fleet.pool(12)), 12):
        meet = tasks.task(lambda barrier=threading.Barrier(count): barrier.wait(PATIENCE), name="meet")  # noqa: B008
        with flota.Worker(tasks):
            assert {it.result(PATIENCE) for it in [meet.send() for _ in range(count)]} == set(range(count))


def test_attempts_are_per_task_and_failures_name_it(fleet: flota.Fleet, logged: Logged) -> None:
    tasks = fleet.tasks("shop", max_deliveries=2, retry=AT_ONCE)
    attempts: dict[str, int] = {}

    def fail(name: str) -> None:
        attempts[name] = flota.current_job().attempt
        raise flota.Reject("declined") if name == "rejected" else KeyError("declined")

    limits = {"once": 1, "default": None, "often": 7, "rejected": 7}
    sent = [tasks.task(fail, name=name, max_deliveries=limit).send(name) for name, limit in limits.items()]
    with flota.Worker(tasks):
        for it in sent:
            with pytest.raises(flota.CallFailed, match="declined"):
                it.result(PATIENCE)
    assert attempts == {"once": 1, "default": 2, "often": 7, "rejected": 1}
    assert sum("task often of shop" in it.getMessage() for it in logged("handler_failed")) == 7
    error = sent[0].status().error or ""
    assert "in fail" in error and "flota/_" not in error


def test_a_failed_attempt_is_logged_once_with_its_traceback(
    tasks: flota.Tasks, logged: Logged, caplog: pytest.LogCaptureFixture, kind: Callable[[Any], Any]
) -> None:
    def fail(job: str) -> None:
        raise KeyError(job)

    charge = tasks.task(kind(fail), name="charge", max_deliveries=2, retry=AT_ONCE)
    with flota.Worker(tasks):
        sent = charge.send("declined")
        until(lambda: logged("dead_lettered"))
    first, second, _ = records = [it for it in caplog.records if "declined" in it.getMessage()]
    assert [vars(it)["code"] for it in records] == ["handler_failed", "handler_failed", "dead_lettered"]
    assert f"task charge of shop (job {sent.id}, attempt 1)" in first.getMessage()
    assert "attempt 2" in second.getMessage()
    assert caplog.text.count("Traceback") == caplog.text.count("raise KeyError(job)") == 2


def test_a_task_can_snooze_and_choose_its_retry(tasks: flota.Tasks) -> None:
    attempts: list[int] = []

    @tasks.task(retry={"base": "1h"})
    def hesitate() -> int:
        attempts.append(flota.current_job().attempt)
        if len(attempts) == 1:
            flota.current_job().snooze("1ms")
        elif len(attempts) == 2:
            raise flota.Retry("busy", after="1ms")
        return len(attempts)

    with flota.Worker(tasks):
        assert hesitate.send().result(PATIENCE) == 3
    assert attempts == [1, 1, 2]


def test_a_timeout_aborts_only_its_own_task(tasks: flota.Tasks) -> None:
    release = threading.Event()

    @tasks.task(max_deliveries=1, handler_timeout="50ms")
    async def hang() -> None:
        await asyncio.Event().wait()

    @tasks.task(max_deliveries=1, handler_timeout="50ms")
    def spin() -> None:
        until(flota.current_job().raise_if_aborted)

    @tasks.task
    def patient() -> bool:
        return release.wait(PATIENCE) and flota.current_job().aborted is None

    with flota.Worker(tasks):
        slow = patient.send()
        for sent in (hang.send(), spin.send()):
            with pytest.raises(flota.CallFailed):
                sent.result(PATIENCE)
        release.set()
        assert slow.result(PATIENCE)


def test_status_progress_and_cancellation_need_no_option(tasks: flota.Tasks) -> None:
    @tasks.task
    async def export() -> None:
        flota.current_job().progress(40)
        await asyncio.Event().wait()

    sent, later = export.send(), export.using(delay="1h").send()
    assert [it.status().state for it in (sent, later)] == ["waiting", "scheduled"]
    with pytest.raises(flota.Ambiguous) as raised:
        sent.result(timeout=0.05)
    assert (raised.value.code, tasks.wait(sent.id, 0.05).state) == ("no_answer", "waiting")
    assert later.cancel() == "removed"
    with flota.Worker(tasks):
        until(lambda: tasks.status(sent.id).progress == 40)
        assert tasks.cancel(sent.id) == "marked"
        assert tasks.wait(sent.id, PATIENCE).state == "cancelled"
    with pytest.raises(flota.CallFailed, match="cancelled"):
        sent.result(PATIENCE)


def test_the_async_forms(tasks: flota.Tasks) -> None:
    echo = tasks.task(lambda value: value, name="echo")

    async def main() -> None:
        first, second = [await echo.using(delay="1h").asend(n) for n in range(2)]
        assert [await first.acancel(), await tasks.acancel(second.id)] == ["removed"] * 2
        assert (await first.astatus()).state == (await tasks.astatus(second.id)).state == "cancelled"
        async with flota.Worker(tasks):
            sent = await tasks["echo"].asend(value=3)
            assert await sent.aresult(PATIENCE) == (await tasks.await_(sent.id)).result == 3

    asyncio.run(main())


def test_a_unique_name_succeeds_once_for_each_task(tasks: flota.Tasks) -> None:
    calls: list[str] = []

    def note(text: str) -> str:
        calls.append(text)
        return text

    mail, sms = tasks.task(note, name="mail"), tasks.task(note, name="sms")
    with flota.Worker(tasks):
        sends = [(mail, "first"), (mail, "second"), (sms, "other")]
        assert [it.using(unique="7").send(text).result(PATIENCE) for it, text in sends] == ["first", "first", "other"]
        assert mail.send("plain").result(PATIENCE) == "plain"
    assert calls == ["first", "other", "plain"]


def test_a_schedule_sends_its_task_with_the_defaults(tasks: flota.Tasks) -> None:
    ticks: list[int] = []

    @tasks.task(every="100ms")
    def tick(step: int = 5) -> None:
        ticks.append(step)

    with flota.Worker(tasks):
        until(lambda: ticks[:2] == [5, 5])


def test_a_task_must_be_declared_before_its_worker_starts(tasks: flota.Tasks) -> None:
    worker = flota.Worker(tasks)
    with pytest.raises(flota.InvalidInput, match="has no tasks"):
        worker.run()
    early = tasks.task(lambda: 1, name="early")
    with worker:
        with pytest.raises(flota.InvalidInput, match="late is declared after the worker of shop has started"):
            tasks.task(lambda: 2, name="late")
        assert early.send().result(PATIENCE) == 1
    late = tasks.task(lambda: 2, name="late")
    with worker:
        assert late.send().result(PATIENCE) == 2


def test_a_worker_runs_several_sets_and_handlers(fleet: flota.Fleet, tasks: flota.Tasks) -> None:
    other, prices = fleet.tasks("other"), fleet.service("prices")
    quote = tasks.task(lambda: prices.call("tea"), name="quote")
    again = other.task(quote, name="again")
    with flota.Worker(tasks, other, tasks, prices.handler(lambda request: len(request.data))):
        assert [it.send().result(PATIENCE) for it in (quote, again)] == [3, 3]


def test_a_stop_waits_for_both_kinds_of_task(tasks: flota.Tasks) -> None:
    started, release = threading.Semaphore(0), threading.Event()
    threads: list[threading.Thread] = []

    @tasks.task
    def blocking() -> bool:
        threads.append(threading.current_thread())
        started.release()
        return release.wait(PATIENCE)

    @tasks.task
    async def waiting() -> bool:
        return await asyncio.to_thread(blocking)

    sent = [blocking.send(), waiting.send()]
    with flota.Worker(tasks) as worker:
        assert started.acquire(timeout=PATIENCE) and started.acquire(timeout=PATIENCE)
        worker.stop()
        release.set()
    assert [it.result(PATIENCE) for it in sent] == [True, True]
    until(lambda: not any(it.is_alive() for it in threads))


def generate() -> Any:
    yield


MISTAKES: dict[str, Callable[[Any, Any], object]] = {
    "already has a task taken": lambda fleet, tasks: tasks.task(lambda: 1, name="taken"),
    "<lambda>": lambda fleet, tasks: tasks.task(lambda: 1),
    "no spaces": lambda fleet, tasks: tasks["no spaces"],
    "must be a str": lambda fleet, tasks: tasks[7],
    "name='charge'": lambda fleet, tasks: tasks.task("charge"),
    "must be a function": lambda fleet, tasks: tasks.task(7),
    "generator": lambda fleet, tasks: tasks.task(generate),
    r"cannot take \*numbers": lambda fleet, tasks: tasks.task(lambda *numbers: 1, name="sum"),
    "max_retries": lambda fleet, tasks: tasks.task(lambda: 1, name="a", max_retries=3),
    "cron": lambda fleet, tasks: tasks.task(lambda: 1, name="a", cron="at noon"),
    "'day' of the task a needs a default": lambda fleet, tasks: tasks.task(lambda day: 1, name="a", every="1h"),
    "dedupe": lambda fleet, tasks: fleet.tasks("a", dedupe="1h"),
    "fleet.pool": lambda fleet, tasks: fleet.tasks("a", pool=4),
    "countdown": lambda fleet, tasks: tasks["a"].using(countdown=1).send(),
    "is one task": lambda fleet, tasks: flota.Worker(tasks["taken"]),
    "two sets of tasks have one name": lambda fleet, tasks: flota.Worker(tasks, fleet.tasks("shop")),
}


@pytest.mark.parametrize("message", MISTAKES)
def test_a_mistake_fails_at_once(fleet: flota.Fleet, tasks: flota.Tasks, message: str) -> None:
    taken = tasks.task(lambda: "first", name="taken")
    with pytest.raises(flota.InvalidInput, match=message):
        MISTAKES[message](fleet, tasks)
    with flota.Worker(tasks):
        assert taken.send().result(PATIENCE) == "first"
