"""Runs tasks under the command, its supervisor, forks and gevent."""

from collections.abc import Callable, Iterator
from pathlib import Path
from signal import SIGTERM
from typing import Any

import pytest
from processes import PATIENCE, python, redis_server, write

import flota

Start = Callable[..., Any]
SHOP = """
    import asyncio, multiprocessing, os, sys, time
    import flota

    fleet = flota.connect()
    tasks = fleet.tasks("shop", claim_after="2s", claim_period="200ms")

    @tasks.task
    def pid() -> int:
        return os.getpid()

    @tasks.task(max_deliveries=3)
    def crash_once() -> int:
        return os._exit(1) if flota.current_job().attempt == 1 else flota.current_job().attempt
"""
PATCH = "import gevent.monkey; gevent.monkey.patch_all()"


@pytest.fixture
def broker() -> Iterator[str]:
    with redis_server() as server:
        yield server.address


@pytest.fixture
def start(broker: str, tmp_path: Path) -> Start:
    """Writes shop.py from these sources, and starts Python with the arguments."""

    def start(*sources: str, arguments: str = "shop.py") -> Any:
        write(tmp_path / "shop.py", *sources)
        return python(*arguments.split(), brokers=broker, cwd=tmp_path)

    return start


def test_the_command_runs_a_set(start: Start, broker: str) -> None:
    with start(SHOP, arguments="-m flota shop:tasks") as worker, flota.connect(broker) as fleet:
        assert fleet.tasks("shop")["pid"].send().result(PATIENCE) == worker.pid
        worker.signal(SIGTERM)
        worker.finish()


def test_the_supervisor_replaces_a_process_that_a_task_has_ended(start: Start, broker: str) -> None:
    with start(SHOP, arguments="-m flota shop:tasks --processes 2") as worker, flota.connect(broker) as fleet:
        assert fleet.tasks("shop")["crash_once"].send().result(PATIENCE) == 2
        worker.signal(SIGTERM)
        worker.finish()


def test_the_command_does_not_call_a_task_to_get_a_worker(start: Start) -> None:
    with start(SHOP, arguments="-m flota shop:pid") as command:
        assert "shop:pid is one task; name its set" in command.finish(2)


def test_a_forked_child_sends_and_may_declare_further_tasks(start: Start) -> None:
    source = """
        def child():
            tasks.task(lambda: 1, name="late")
            assert pid.send().result(600) == os.getppid()

        with flota.Worker(tasks):
            pid.send().result(600)
            process = multiprocessing.get_context("fork").Process(target=child)
            process.start()
            process.join()
        sys.exit(process.exitcode)
    """
    with start(SHOP, source) as program:
        program.finish()


@pytest.mark.skipif(not Path("/proc/self/task").exists(), reason="needs /proc")
def test_a_producer_has_no_more_threads_than_for_a_topic(start: Start) -> None:
    source = """
        assert len(os.listdir("/proc/self/task")) == 1
        fleet.topic("plain").send(1)
        threads = set(os.listdir("/proc/self/task"))
        pid.send().status()
        assert set(os.listdir("/proc/self/task")) <= threads
    """
    with start(SHOP, source) as program:
        program.finish()


def test_tasks_run_on_greenlets_with_their_own_jobs(start: Start) -> None:
    pytest.importorskip("gevent")
    source = """
        import gevent, threading
        barrier = threading.Barrier(4)

        @tasks.task
        def meet() -> str:
            barrier.wait()
            return flota.current_job().id

        def call():
            sent = meet.send()
            return sent.result(600) == sent.id

        with flota.Worker(tasks):
            assert [it.get() for it in [gevent.spawn(call) for _ in range(4)]] == [True] * 4

        @tasks.task
        async def refused() -> None: ...

        flota.Worker(tasks).run()
    """
    with start(PATCH, SHOP, source) as program:
        assert "async def handlers cannot run under gevent" in program.finish(1)


def test_an_annotation_may_name_a_later_class(start: Start) -> None:
    source = """
        import dataclasses

        @tasks.task
        def total(lines: list[Line]) -> int:
            return sum(line.count for line in lines)

        @dataclasses.dataclass
        class Line:
            count: int

        with flota.Worker(tasks):
            assert total.send([Line(1), Line(2)]).result(600) == 3
    """
    with start(SHOP, source) as program:
        program.finish()
