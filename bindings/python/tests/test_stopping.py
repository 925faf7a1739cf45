"""Workers that end abruptly, or out of order."""

import asyncio
import signal
import threading

import pytest
from processes import PATIENCE, python, until, write

import flota

OPTIONS = {"track": "1h", "grace": "1h", "handler_timeout": "1h", "claim_period": 0.1, "max_deliveries": 1}
PRELUDE = f"""
    import asyncio, signal, sys, time, flota
    topic = flota.connect().topic("t")
    group = topic.group("g", **{OPTIONS})
"""


@pytest.fixture
def start(flota_brokers, tmp_path):
    def start(source, *arguments):
        write(tmp_path / "main.py", PRELUDE, source)
        return python(*arguments or ["main.py"], brokers=flota_brokers.addresses[0], cwd=tmp_path)

    return start


def state_after_another_worker(fleet, id):
    group = fleet.topic("t").group("g", **OPTIONS)
    with flota.Worker(group.handler(lambda job: None)):
        status = group.wait(id, PATIENCE)
    return status.state, status.attempt


@pytest.mark.parametrize(
    ("serve", "cleanup"),
    [("worker.arun()", "pass"), ("worker.arun()", "1 / 0"), ("lifespan()", "pass"), ("worker.__aenter__()", "pass")],
)
def test_the_end_of_the_applications_loop_uses_no_attempt(fleet, start, serve, cleanup):
    source = f"""
        @group.handler
        async def handle(job):
            started.set()
            try:
                await asyncio.Future()
            finally:
                {cleanup}
        async def lifespan():
            async with worker:
                await asyncio.sleep(3600)
        async def main():
            serving = asyncio.create_task({serve})
            await started.wait()
        worker, started = flota.Worker(handle), asyncio.Event()
        asyncio.run(main())
    """
    id = fleet.topic("t").send(1).id
    with start(source) as program:
        output = program.finish()
    assert state_after_another_worker(fleet, id) == ("done", 1)
    assert ("Traceback" in output) == (cleanup != "pass")


@pytest.mark.parametrize(
    ("statement", "state"),
    [
        ("await asyncio.gather(leave())", "dead"),
        ("task = asyncio.create_task(leave())", "dead"),
        ("signal.raise_signal(signal.SIGUSR1)", "done"),
    ],
)
def test_an_exit_uses_an_attempt_only_if_a_job_can_have_caused_it(fleet, start, statement, state):
    source = f"""
        async def leave():
            sys.exit(3)
        @group.handler
        async def handle(job):
            {statement}
            await asyncio.Future()
        async def main():
            asyncio.get_running_loop().add_signal_handler(signal.SIGUSR1, sys.exit, 3)
            await flota.Worker(handle).arun()
        asyncio.run(main())
    """
    id = fleet.topic("t").send(1).id
    with start(source) as program:
        output = program.finish(3)
    assert state_after_another_worker(fleet, id) == (state, 1)
    assert ("a task has called sys.exit()" in output) == (state == "dead")


@pytest.mark.parametrize("afterwards", ["sys.exit()", "time.sleep(3600)"])
def test_a_loop_that_closes_without_cancelling_its_tasks_uses_no_attempt(fleet, start, afterwards):
    source = f"""
        @group.handler
        async def handle(job):
            loop.stop()
            await asyncio.Future()
        loop = asyncio.new_event_loop()
        serving = loop.create_task(flota.Worker(handle).arun())
        loop.run_forever()
        loop.close()
        print("closed")
        {afterwards}
    """
    id = fleet.topic("t").send(1).id
    with start(source) as program:
        program.expect("closed")
        assert state_after_another_worker(fleet, id) == ("done", 1)


def test_the_end_of_a_loop_does_not_wait_for_a_handler_that_has_not_begun(fleet, start):
    source = """
        def create_task(loop, coroutine, **options):
            if coroutine.__qualname__ == "Call.arun":
                loop.call_soon(sys.exit)
            return asyncio.Task(coroutine, loop=loop)
        async def main():
            asyncio.get_running_loop().set_task_factory(create_task)
            await flota.Worker(group.handler(asyncio.sleep)).arun()
        asyncio.run(main())
    """
    id = fleet.topic("t").send(1).id
    with start(source) as program:
        program.finish()
    assert state_after_another_worker(fleet, id) == ("done", 1)


def test_a_handler_that_cancels_itself_uses_an_attempt_and_its_worker_leaves_no_task(fleet):
    group = fleet.topic("t").group("g", **OPTIONS)

    @group.handler
    async def handle(job):
        asyncio.current_task().cancel()
        await asyncio.Future()

    async def main():
        async with flota.Worker(handle):
            assert (await group.await_(fleet.topic("t").send(1).id)).state == "dead"
        assert asyncio.all_tasks() == {asyncio.current_task()}

    asyncio.run(main())


@pytest.mark.parametrize("command", ["main.py", "-m flota main:worker"])
def test_a_handler_that_hangs_in_to_thread_does_not_block_the_exit(fleet, start, command):
    source = """
        @topic.group("g", grace=0.05).handler
        async def handle(job):
            await asyncio.to_thread(lambda: print("working") or time.sleep(3600))
        worker = flota.Worker(handle)
        if __name__ == "__main__":
            worker.run()
    """
    id = fleet.topic("t").send(1).id
    with start(source, *command.split()) as program:
        program.expect("working")
        program.signal(signal.SIGTERM)
        assert "consumer_stuck" in program.finish()
    assert state_after_another_worker(fleet, id) == ("done", 1)


@pytest.mark.parametrize(("afterwards", "result"), [("pass", None), ("may_end.set(); time.sleep(3600)", "late")])
def test_a_thread_keeps_its_job_after_the_grace_period_unless_its_process_exits(fleet, start, afterwards, result):
    source = f"""
        import threading
        @topic.group("g", **{OPTIONS | {"grace": 0.05}}).handler
        def handle(job):
            worker.stop()
            may_end.wait()
            return "late"
        worker, may_end = flota.Worker(handle), threading.Event()
        worker.run()
        print("stopped")
        {afterwards}
    """
    id = fleet.topic("t").send(1).id
    with start(source) as program:
        program.expect("stopped")
        assert state_after_another_worker(fleet, id) == ("done", 1)
    assert fleet.topic("t").group("g").status(id).result == result


@pytest.mark.parametrize("run", [flota.Worker.run, lambda worker: asyncio.run(worker.arun())], ids=["run", "arun"])
def test_a_stop_that_overtakes_a_run_ends_only_that_run(fleet, run):
    jobs = []
    worker = flota.Worker(fleet.topic("t").group("g").handler(jobs.append))
    for _ in range(3):
        worker.stop()
        running = threading.Thread(target=run, args=[worker], daemon=True)
        running.start()
        running.join(PATIENCE)
        assert not running.is_alive()
    with worker:
        worker.stop()
        worker.stop()
    with worker:
        fleet.topic("t").send(1)
        until(lambda: jobs)


@pytest.mark.parametrize("serve", ["worker.arun()", "asyncio.gather(worker.arun(), asyncio.sleep(3600))"])
@pytest.mark.parametrize("lands_in", ["await again()", "await asyncio.gather(again())", "loop.call_soon(interrupt)"])
def test_a_second_signal_under_arun_prints_no_traceback(fleet, start, serve, lands_in):
    source = f"""
        def interrupt():
            signal.raise_signal(signal.SIGINT)
        async def again():
            interrupt()
        @group.handler
        async def handle(job):
            loop = asyncio.get_running_loop()
            interrupt()
            await asyncio.sleep(1.1)
            {lands_in}
            await asyncio.Future()
        async def main():
            await {serve}
        worker = flota.Worker(handle)
        asyncio.run(main())
    """
    fleet.topic("t").send(1)
    with start(source) as program:
        assert "Traceback" not in program.finish(130), program.output
