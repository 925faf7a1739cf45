"""Event loops, cancellation, and the life of a client."""

import asyncio
import contextlib
import contextvars
import gc
import logging
import os
import signal
import sys
import threading
import warnings
from concurrent.futures import ThreadPoolExecutor

import pytest
from processes import python, until, write

import flota


def descriptors():
    gc.collect()
    return len(os.listdir("/dev/fd"))


def test_repeated_and_concurrent_loops_share_a_client_and_free_their_sockets(fleet):
    topic = fleet.topic("t")
    topic.send(0)
    before = descriptors()
    with ThreadPoolExecutor(4) as threads:
        assert len(set(threads.map(lambda number: asyncio.run(topic.asend(number)), range(200)))) == 200
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", ResourceWarning)
        for number in range(10):
            asyncio.new_event_loop().run_until_complete(topic.asend(number))
        gc.collect()
    until(lambda: descriptors() <= before + 4)


def test_an_unreferenced_fleet_frees_its_threads_and_sockets(flota_brokers):
    before, threads = descriptors(), len(sys._current_frames())
    for _ in range(10):
        flota.connect().topic("t").send(1)
    until(lambda: descriptors() <= before + 4 and len(sys._current_frames()) <= threads)


def test_a_closed_fleet_frees_its_sockets_without_the_garbage_collector(flota_brokers):
    before = descriptors()
    gc.disable()
    try:
        for _ in range(10):
            with flota.connect() as fleet:
                fleet.topic("t").send(1)
        del fleet
        until(lambda: len(os.listdir("/dev/fd")) <= before + 4)
    finally:
        gc.enable()


def test_a_fleet_and_a_worker_serve_one_lifespan_after_another(fleet):
    topic, request = fleet.topic("t"), contextvars.ContextVar("request", default=None)
    group, loops = topic.group("g", track="1h"), []

    @group.handler
    async def handle(job):
        loops.append(asyncio.get_running_loop())
        return request.get()

    async def send():
        request.set("of the sender")
        return await topic.asend_all([1])

    async def lifespan():
        async with fleet:
            [stored] = await asyncio.create_task(send())
            request.set("of the worker")
            async with worker:
                await fleet.aready()
                assert (await group.await_(stored.id)).result == "of the worker"
                assert (await group.astatus(stored.id)).is_final and await topic.acancel(stored.id) == "finished"
        assert loops.pop() is asyncio.get_running_loop()
        assert not (await fleet.ahealth()).is_live

    worker = flota.Worker(handle)
    for _ in range(2):
        asyncio.run(lifespan())


def test_cancelling_arun_lets_handlers_finish(fleet):
    finished = []

    async def main():
        @fleet.topic("t").group("g").handler
        async def handle(job):
            for _ in range(3):
                running.cancel()
                await asyncio.sleep(0.1)
            finished.append(job.data)

        await fleet.topic("t").asend(1)
        running = asyncio.create_task(flota.Worker(handle).arun())
        await asyncio.wait([running])
        assert running.cancelled() and finished == [1]

    asyncio.run(main())


def test_a_send_outlives_its_loop_and_its_failure_is_logged(fleet, flota_brokers, logged):
    async def forget(topic):
        asyncio.create_task(topic.asend(1, unique="u"))

    flota_brokers.kill()
    asyncio.run(forget(fleet.topic("kept", wait="5m")))
    asyncio.run(forget(fleet.topic("lost", wait=1)))
    [record] = until(lambda: logged("cancelled_send_failed"))
    assert "send to lost" in record.getMessage()
    flota_brokers.restart()
    jobs = []
    with flota.Worker(fleet.topic("kept").group("g").handler(jobs.append)):
        assert until(lambda: jobs)[0].id == flota.unique_id("u")
    flota_brokers.kill()
    asyncio.run(forget(fleet.topic("lost", wait="5m")))
    with pytest.raises((flota.NotSent, flota.Ambiguous)):
        fleet.close(grace=0)


def test_a_worker_whose_loop_has_closed_fails_the_health_and_hands_over_its_jobs(fleet, logged):
    group = fleet.topic("t").group("g", track="1h", claim_period=0.1)
    asyncio.run(flota.Worker(group.handler(asyncio.sleep)).__aenter__())
    id = fleet.topic("t").send(1).id
    until(lambda: logged("worker_failed"))
    assert not fleet.health().is_live
    with flota.Worker(group.handler(lambda job: job.attempt)):
        assert group.wait(id).result == 1


def test_a_signal_stops_every_worker_of_a_loop(flota_brokers, tmp_path):
    source = """
        import asyncio, signal, flota
        async def main():
            workers = [flota.Worker(flota.connect().topic("t").group(name).handler(print)) for name in "ab"]
            running = asyncio.gather(*(worker.arun() for worker in workers))
            await asyncio.sleep(0)
            signal.raise_signal(signal.SIGTERM)
            await running
        asyncio.run(main())
    """
    with python(write(tmp_path / "main.py", source), brokers=flota_brokers.addresses[0]) as program:
        assert program.finish() == ""


def test_a_cancelled_read_loses_no_broadcast(fleet):
    async def main():
        channel, received = fleet.broadcast("c"), []
        async with await channel.asubscribe() as listener:
            for number in range(100):
                read = asyncio.ensure_future(anext(listener))
                await channel.apublish(number)
                read.cancel()
                with contextlib.suppress(asyncio.CancelledError):
                    received.append((await read).data)
            await channel.apublish_all([None])
            async for message in listener:
                if message.data is None:
                    return received
                received.append(message.data)

    assert asyncio.run(main()) == list(range(100))


def test_closing_ends_the_waits_of_other_threads_and_loops(fleet):
    group, id = fleet.topic("t").group("g"), flota.unique_id("never sent")
    fleet.ready()
    with ThreadPoolExecutor() as threads:
        waits = [threads.submit(group.wait, id, "5m"), threads.submit(asyncio.run, group.await_(id, "5m"))]
        threading.Timer(0.2, fleet.close).start()
        assert [wait.exception().code for wait in waits] == ["closed"] * 2


def test_a_log_handler_that_fails_neither_hides_a_report_nor_stops_the_worker(fleet, monkeypatch, capsys):
    monkeypatch.setattr(logging.getLogger("flota"), "handlers", [logging.Handler()])
    group = fleet.topic("t").group("g", track="1h", max_deliveries=1)
    with flota.Worker(group.handler(lambda job: 1 / 0)):
        assert group.wait(fleet.topic("t").send(1).id).state == "dead"
    assert "division by zero (logging failed" in capsys.readouterr().err


def test_a_log_handler_can_send_while_the_background_thread_logs_and_many_threads_wait(monkeypatch, fleet):
    class Sender(logging.Handler):
        def handle(self, record):
            codes.append(record.code)
            return super().handle(record)

        def emit(self, record):
            if record.code == "handler_failed":
                # The background thread then waits for this handler's lock.
                until(lambda: "handler_timeouts" in codes)
                sent.append(fleet.topic("logs").send_all([1]))

    def handle(job):
        raise flota.Reject

    codes, sent = [], []
    monkeypatch.setattr("flota._client.DIRECT_QUEUES", 0)
    monkeypatch.setattr(logging.getLogger("flota"), "handlers", [Sender()])
    with flota.Worker(fleet.topic("t").group("g", handler_timeout=0.5).handler(handle)):
        fleet.topic("t").send(1)
        until(lambda: sent)


def test_definitions_start_no_thread_and_the_environment_is_read_on_first_use(flota_brokers, tmp_path):
    source = f"""
        import os, flota
        topic = flota.connect().topic("t")
        flota.Worker(topic.group("g").handler(print))
        assert not os.path.isdir("/proc") or len(os.listdir("/proc/self/task")) == 1
        os.environ["FLOTA_BROKERS"] = "{flota_brokers.addresses[0]}"
        os.environb[b"OTHER"] = b"\\xff"
        topic.send(1)
    """
    with python(write(tmp_path / "main.py", source), brokers="not an address") as program:
        assert program.finish() == ""


def test_a_send_that_is_lost_at_exit_fails_the_process_after_its_files_have_closed(flota_brokers, tmp_path):
    source = """
        import asyncio, atexit
        atexit.register(print, "earlier hook")
        import flota
        unclosed = open("unclosed", "w")
        unclosed.write("buffered")
        async def main():
            asyncio.create_task(flota.connect(wait="5m").topic("t").asend(1))
        asyncio.run(main())
    """
    flota_brokers.kill()
    with python(write(tmp_path / "main.py", source), brokers=flota_brokers.addresses[0], cwd=tmp_path) as program:
        assert "1 send(s) failed" in program.finish(1) and "earlier hook" in program.output
    assert (tmp_path / "unclosed").read_text() == "buffered"


@pytest.mark.parametrize("run", ["worker.run()", "asyncio.run(worker.arun())"])
def test_a_second_signal_ends_a_worker_whose_handler_blocks_and_hands_over_its_job(fleet, flota_brokers, tmp_path, run):
    source = f"""
        import asyncio, time, flota
        @flota.connect().topic("t").group("g", grace="1h").handler
        async def handle(job):
            while True:
                print("working")
                time.sleep(0.5)
        worker = flota.Worker(handle)
        {run}
    """
    id = fleet.topic("t").send(1).id
    with python(write(tmp_path / "main.py", source), brokers=flota_brokers.addresses[0]) as program:
        program.expect("working")
        program.signal(signal.SIGTERM)
        program.expect("working", program.output.count("working") + 5)
        program.signal(signal.SIGTERM)
        program.finish(143)
    group = fleet.topic("t").group("g", track="1h", claim_after="1h", claim_period=0.1)
    with flota.Worker(group.handler(lambda job: job.attempt)):
        assert group.wait(id).result == 2
