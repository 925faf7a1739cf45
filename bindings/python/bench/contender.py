"""Runs one workload with one library, and prints its result as JSON: contender.py LIBRARY KIND CONCURRENCY COUNT PORT

All libraries acknowledge a job after its handler, and log nothing per job. Only the workload `results` stores results.
The peers use hiredis, and the asynchronous contenders use uvloop. A process imports only one library.
"""

import asyncio
import contextlib
import itertools
import json
import logging
import mmap
import os
import signal
import sys
import threading
import time
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TYPE_CHECKING, Any

import uvloop

if TYPE_CHECKING:
    import flota

Body = dict[str, Any]

# With an id of seven digits, a body has 1 KiB as JSON.
ORDER: Body = json.loads((Path(__file__).parents[3] / "benches/peers/order.json").read_text())
FIRST_ID = 1_000_000
BULK = 1000
# The time for which a job of the workload `cpu` waits.
JOB_SECONDS = 0.02
# The memory workload sends this part of each bulk one at a time, and limits its backlog.
SINGLE_SENDS = 100
MAX_BACKLOG = 20_000
SCRAPE_SECONDS = 0.25


class Workload:
    """Supplies the bodies, and takes a sample after each tenth of the jobs or sends."""

    def __init__(self, kind: str, concurrency: int, count: int) -> None:
        self.kind, self.concurrency, self.count = kind, concurrency, count
        self.has_jobs = kind in ("jobs", "cpu", "results")
        self.on_done: Callable[[], object] = lambda: None
        self._sample = {"memory": resident_mib, "cpu": time.process_time}.get(kind, time.perf_counter)
        self._samples: list[float] = []
        self._missing = bytearray(b"\1") * count
        self._counter = itertools.count(1)
        self._sent = self._recorded = 0

    def bodies(self) -> Iterator[Body]:
        for number in range(self.count):
            self._sent += 1
            yield {**ORDER, "id": FIRST_ID + number}

    def bulks(self) -> Iterator[list[Body]]:
        bodies = self.bodies()
        while bulk := list(itertools.islice(bodies, min(BULK, self.count // 10))):
            yield bulk

    def send(self, send: Callable[[Body], object]) -> None:
        """Sends all bodies. If the sends are measured, each unit of concurrency is a thread."""

        def send_one(body: Body) -> None:
            send(body)
            if self.kind == "sends":
                self.record(body)

        if self.kind == "sends" and self.concurrency > 1:
            with ThreadPoolExecutor(self.concurrency) as threads:
                list(threads.map(send_one, self.bodies()))
        else:
            for body in self.bodies():
                send_one(body)

    async def asend(
        self, send: Callable[[Body], Awaitable[object]], send_bulk: Callable[[list[Body]], Awaitable[object]]
    ) -> None:
        """Sends all bodies, and in bulks unless single sends are measured."""

        async def send_each(bodies: Iterator[Body]) -> None:
            for body in bodies:
                await send(body)
                self.record(body)

        if self.kind == "sends":
            await asyncio.gather(*map(send_each, [self.bodies()] * self.concurrency))
            return
        for bulk in self.bulks():
            await send_bulk(bulk)
            if self.kind == "bulk":
                for body in bulk:
                    self.record(body)

    def backlog(self) -> int:
        return self._sent - self._recorded

    def record(self, body: Body) -> None:
        self._missing[body["id"] - FIRST_ID] = 0
        self._recorded = recorded = next(self._counter)
        if recorded % (self.count // 10) == 0:
            self._samples.append(self._sample())
            if recorded == self.count:
                self.on_done()

    def answer(self, body: Body) -> int:
        self.record(body)
        return len(body)

    def result(self) -> float | list[float]:
        """Returns the memory samples, the CPU microseconds per job or the rate. The first fifth is the warm-up."""
        missing, recorded = sum(self._missing), next(self._counter) - 1
        if missing or recorded != self.count:
            sys.exit(f"{missing} of {self.count} jobs are missing after {recorded} deliveries")
        if self.kind == "memory":
            return self._samples
        seconds_each = (self._samples[9] - self._samples[1]) / (0.8 * self.count)
        return seconds_each * 1e6 if self.kind == "cpu" else 1 / seconds_each


def resident_mib() -> float:
    return int(Path("/proc/self/statm").read_text().split()[1]) * mmap.PAGESIZE / 2**20


class Around:
    @contextlib.contextmanager
    def around_job(self, job: object) -> Iterator[None]:
        yield


class AllHooks(Around):
    @contextlib.contextmanager
    def around_send(self, message: object) -> Iterator[None]:
        yield

    def __init__(self, work: Workload) -> None:
        if work.has_jobs:
            logging.getLogger("flota").setLevel(logging.WARNING)
            logging.getLogger("flota").addFilter(self._refuse_drops)

    def on_outcome(self, outcome: object) -> None:
        pass

    @staticmethod
    def _refuse_drops(record: logging.LogRecord) -> bool:
        """Dropped outcomes would make the hook look cheaper than it is."""
        if getattr(record, "code", None) == "outcomes_dropped":
            print(record.getMessage(), file=sys.stderr, flush=True)
            os._exit(1)
        return record.levelno >= logging.ERROR


def connect(url: str, middleware: list[Any] | None) -> flota.Fleet:
    """With a list of middleware, which may be empty, a thread also reads the metrics."""
    import flota

    def scrape() -> None:
        with contextlib.suppress(flota.FlotaError):
            while fleet.metrics():
                time.sleep(SCRAPE_SECONDS)

    fleet = flota.connect(url, middleware=middleware or [])
    if middleware is not None:
        threading.Thread(target=scrape, daemon=True).start()
    return fleet


def run_without_metrics(url: str, work: Workload) -> None:
    os.environ["_FLOTA_NO_METRICS"] = "1"
    uvloop.run(run_flota_async(url, work))


def run_flota(url: str, work: Workload, middleware: list[Any] | None = None) -> None:
    import flota

    with connect(url, middleware) as fleet:
        topic, done = fleet.topic("bench"), threading.Event()
        work.on_done = done.set

        @topic.group("bench", concurrency=work.concurrency).handler
        def handle(job: flota.Job[Body]) -> None:
            work.record(job.data)

        if work.kind == "sends":
            work.send(topic.send)
        elif work.kind == "jobs":
            for bulk in work.bulks():
                topic.send_all(bulk)
            with flota.Worker(handle):
                done.wait()
        else:
            with flota.Worker(handle):
                for bulk in work.bulks():
                    for body in bulk[:SINGLE_SENDS]:
                        topic.send(body)
                    topic.send_all(bulk[SINGLE_SENDS:])
                    while work.backlog() > MAX_BACKLOG:
                        time.sleep(0.01)
                done.wait()


async def run_flota_async(url: str, work: Workload, middleware: list[Any] | None = None) -> None:
    import flota

    async with connect(url, middleware) as fleet:
        topic, done = fleet.topic("bench"), asyncio.Event()
        work.on_done = done.set

        @topic.group("bench", concurrency=work.concurrency).handler
        async def handle(job: flota.Job[Body]) -> None:
            if work.kind == "cpu":
                await asyncio.sleep(JOB_SECONDS)
            work.record(job.data)

        if work.kind != "memory":
            await work.asend(topic.asend, topic.asend_all)
        if work.has_jobs:
            async with flota.Worker(handle):
                await done.wait()
        elif work.kind == "memory":
            async with flota.Worker(handle):
                for bulk in work.bulks():
                    await asyncio.gather(*map(topic.asend, bulk[:SINGLE_SENDS]))
                    await topic.asend_all(bulk[SINGLE_SENDS:])
                    while work.backlog() > MAX_BACKLOG:
                        await asyncio.sleep(0.01)
                await done.wait()


async def run_flota_tracked(url: str, work: Workload) -> None:
    import flota

    async with flota.connect(url) as fleet:
        topic, done = fleet.topic("bench"), asyncio.Event()
        work.on_done = done.set

        @topic.group("bench", concurrency=work.concurrency, track="1h").handler
        async def handle(job: flota.Job[Body]) -> int:
            return work.answer(job.data)

        await work.asend(topic.asend, lambda bulk: asyncio.gather(*map(topic.asend, bulk)))
        async with flota.Worker(handle):
            await done.wait()


async def run_flota_tasks(url: str, work: Workload, kinds: int, on_threads: bool = False) -> None:
    import flota

    def on_thread(body: Body) -> int:
        return work.answer(body)

    async def on_loop(body: Body) -> int:
        return work.answer(body)

    async with flota.connect(url) as fleet:
        tasks = fleet.tasks("bench", concurrency=work.concurrency)
        done, loop = asyncio.Event(), asyncio.get_running_loop()
        work.on_done = lambda: loop.call_soon_threadsafe(done.set)
        function: Callable[[Body], object] = on_thread if on_threads else on_loop
        turns = itertools.cycle([tasks.task(function, name=f"kind{number:02}") for number in range(kinds)])

        def send(body: Body) -> Awaitable[object]:
            return next(turns).asend(body)

        await work.asend(send, lambda bulk: asyncio.gather(*map(send, bulk)))
        async with flota.Worker(tasks):
            await done.wait()


async def run_chasquimq(url: str, work: Workload) -> None:
    from chasquimq import Job, Queue, Worker

    done = asyncio.Event()
    work.on_done = done.set

    async def handle(job: Job) -> None:
        if work.kind == "cpu":
            await asyncio.sleep(JOB_SECONDS)
        work.record(job.data)

    async with Queue("bench", redis_url=url) as queue:
        await work.asend(
            lambda body: queue.add("", body), lambda bulk: queue.add_bulk([{"name": "", "data": it} for it in bulk])
        )
    if work.has_jobs:
        # Each of these features adds commands. The block time only shortens the stop.
        plain = {"events_enabled": False, "delayed_enabled": False, "run_scheduler": False, "read_block_ms": 100}
        worker = Worker("bench", handle, redis_url=url, concurrency=work.concurrency, **plain)
        running = asyncio.create_task(worker.run())
        await done.wait()
        await worker.close()
        await running


async def run_blitzq(url: str, work: Workload) -> None:
    from blitzq import Queue, Worker

    # The mode "fast" loses the jobs of a worker that crashes.
    queue = Queue("bench", redis_url=url, mode="reliable", store_results=False)

    @queue.task
    async def handle(body: Body) -> None:
        if work.kind == "cpu":
            await asyncio.sleep(JOB_SECONDS)
        work.record(body)

    await work.asend(handle.enqueue, lambda bulk: handle.enqueue_many([(body,) for body in bulk]))
    if work.has_jobs:
        # The timeout only shortens the stop.
        worker = Worker(queue, concurrency=work.concurrency, block_timeout=0.1)
        work.on_done = worker.stop
        await worker.run()
    await queue.close()


def run_dramatiq(url: str, work: Workload) -> None:
    # Dramatiq reads this on import. Its default of two messages for each thread is half as fast.
    os.environ.update(dramatiq_queue_prefetch="256")
    import dramatiq
    from dramatiq.brokers.redis import RedisBroker

    broker, done = RedisBroker(url=url), threading.Event()  # type: ignore[no-untyped-call]
    work.on_done = done.set
    dramatiq.set_broker(broker)

    @dramatiq.actor
    def handle(body: Body) -> None:
        work.record(body)

    work.send(handle.send)
    if work.kind == "jobs":
        broker.emit_after("process_boot")
        # The timeout only shortens the stop.
        worker = dramatiq.Worker(broker, worker_threads=work.concurrency, worker_timeout=100)
        worker.start()
        done.wait()
        worker.stop()


async def run_taskiq(url: str, work: Workload) -> None:
    from taskiq.receiver import Receiver
    from taskiq_redis import RedisStreamBroker

    broker, done = RedisStreamBroker(url), asyncio.Event()
    work.on_done = done.set

    @broker.task
    async def handle(body: Body) -> None:
        work.record(body)

    await broker.startup()
    await work.asend(handle.kiq, lambda bulk: asyncio.gather(*map(handle.kiq, bulk)))
    if work.kind == "jobs":
        await Receiver(broker, max_async_tasks=work.concurrency, run_startup=False).listen(done)
    await broker.shutdown()


def run_celery(url: str, work: Workload) -> None:
    from celery import Celery  # type: ignore[import-untyped]

    keeps_results = work.kind == "results"
    app = Celery(broker=url, backend=url if keeps_results else None)
    app.conf.update(task_acks_late=True, task_ignore_result=not keeps_results, worker_redirect_stdouts=False)

    def handle(body: Body) -> int:
        return work.answer(body)

    task = app.task(handle)
    work.send(task.delay)
    if work.has_jobs:
        work.on_done = lambda: os.kill(os.getpid(), signal.SIGTERM)
        alone = {"without_gossip": True, "without_mingle": True, "without_heartbeat": True}
        pool = "solo" if work.concurrency == 1 else "threads"
        app.Worker(pool=pool, concurrency=work.concurrency, loglevel="ERROR", quiet=True, **alone).start()


LIBRARIES: dict[str, Callable[[str, Workload], None]] = {
    "Flota": run_flota,
    "Flota-async": lambda url, work: uvloop.run(run_flota_async(url, work)),
    "no metrics": run_without_metrics,
    "metrics": lambda url, work: uvloop.run(run_flota_async(url, work, [])),
    "no middleware": lambda url, work: uvloop.run(run_flota_async(url, work, [])),
    "around": lambda url, work: uvloop.run(run_flota_async(url, work, [Around()])),
    "all hooks": lambda url, work: uvloop.run(run_flota_async(url, work, [AllHooks(work)])),
    "all hooks on threads": lambda url, work: run_flota(url, work, [AllHooks(work)]),
    "one task": lambda url, work: uvloop.run(run_flota_tasks(url, work, 1)),
    "100 tasks": lambda url, work: uvloop.run(run_flota_tasks(url, work, 100)),
    "task on threads": lambda url, work: uvloop.run(run_flota_tasks(url, work, 1, on_threads=True)),
    "tracked handler": lambda url, work: uvloop.run(run_flota_tracked(url, work)),
    "Dramatiq": run_dramatiq,
    "ChasquiMQ": lambda url, work: uvloop.run(run_chasquimq(url, work)),
    "BlitzQ": lambda url, work: uvloop.run(run_blitzq(url, work)),
    "taskiq": lambda url, work: uvloop.run(run_taskiq(url, work)),
    "Celery": run_celery,
}


def main() -> None:
    library, kind, concurrency, count, port = sys.argv[1:]
    logging.basicConfig(level=logging.ERROR)
    work = Workload(kind, int(concurrency), int(count))
    LIBRARIES[library](f"redis://127.0.0.1:{port}", work)
    print(json.dumps(work.result()))


if __name__ == "__main__":
    main()
