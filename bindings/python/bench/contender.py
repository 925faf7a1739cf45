"""Runs one workload with one library, and prints its result as JSON: contender.py LIBRARY KIND CONCURRENCY COUNT PORT

All libraries acknowledge a job after its handler, store no result and log nothing per job. All keep their default
prefetch, except Dramatiq-256. The peers use hiredis, and both asynchronous contenders use uvloop. A process imports
only one library.
"""

import asyncio
import itertools
import json
import logging
import mmap
import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import uvloop

Body = dict[str, Any]

# With an id of seven digits, a body has 64 bytes as JSON.
FIRST_ID = 1_000_000
BULK = 1000
# The memory workload sends this part of each bulk one at a time, and limits its backlog.
SINGLE_SENDS = 100
MAX_BACKLOG = 20_000


class Workload:
    """Supplies the bodies, and takes a sample after each tenth of the jobs or sends."""

    def __init__(self, kind: str, concurrency: int, count: int) -> None:
        self.kind, self.concurrency, self.count = kind, concurrency, count
        self.on_done: Callable[[], object] = lambda: None
        self._sample = resident_mib if kind == "memory" else time.perf_counter
        self._samples: list[float] = []
        self._missing = bytearray(b"\1") * count
        self._counter = itertools.count(1)
        self._sent = self._recorded = 0

    def bodies(self) -> Iterator[Body]:
        for number in range(self.count):
            body = {"id": FIRST_ID + number, "customer": "customer-42", "item": "four red apples"}
            yield body
            self._sent += 1
            if self.kind == "sends":
                self.record(body)

    def bulks(self) -> Iterator[list[Body]]:
        bodies = self.bodies()
        while bulk := list(itertools.islice(bodies, BULK)):
            yield bulk

    def backlog(self) -> int:
        return self._sent - self._recorded

    def record(self, body: Body) -> None:
        self._missing[body["id"] - FIRST_ID] = 0
        self._recorded = recorded = next(self._counter)
        if recorded % (self.count // 10) == 0:
            self._samples.append(self._sample())
            if recorded == self.count:
                self.on_done()

    def result(self) -> float | list[float]:
        """Returns the memory samples, or the rate per second. The first fifth is the warm-up."""
        missing, recorded = sum(self._missing), next(self._counter) - 1
        if missing or recorded != self.count:
            sys.exit(f"{missing} of {self.count} jobs are missing after {recorded} deliveries")
        return self._samples if self.kind == "memory" else 0.8 * self.count / (self._samples[9] - self._samples[1])


def resident_mib() -> float:
    return int(Path("/proc/self/statm").read_text().split()[1]) * mmap.PAGESIZE / 2**20


def run_flota(url: str, work: Workload) -> None:
    import flota

    with flota.connect(url) as fleet:
        topic, done = fleet.topic("bench"), threading.Event()
        work.on_done = done.set

        @topic.group("bench", concurrency=work.concurrency).handler
        def handle(job: flota.Job[Body]) -> None:
            work.record(job.data)

        if work.kind == "sends":
            for body in work.bodies():
                topic.send(body)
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


async def run_flota_async(url: str, work: Workload) -> None:
    import flota

    async with flota.connect(url) as fleet:
        topic, done = fleet.topic("bench"), asyncio.Event()
        work.on_done = done.set

        @topic.group("bench", concurrency=work.concurrency).handler
        async def handle(job: flota.Job[Body]) -> None:
            work.record(job.data)

        if work.kind == "sends":
            for body in work.bodies():
                await topic.asend(body)
        elif work.kind == "jobs":
            for bulk in work.bulks():
                await topic.asend_all(bulk)
            async with flota.Worker(handle):
                await done.wait()
        else:
            async with flota.Worker(handle):
                for bulk in work.bulks():
                    await asyncio.gather(*map(topic.asend, bulk[:SINGLE_SENDS]))
                    await topic.asend_all(bulk[SINGLE_SENDS:])
                    while work.backlog() > MAX_BACKLOG:
                        await asyncio.sleep(0.01)
                await done.wait()


def run_dramatiq(url: str, work: Workload, prefetch: int = 0) -> None:
    # Dramatiq reads this on import, and 0 selects its default.
    os.environ.update(dramatiq_queue_prefetch=str(prefetch))
    import dramatiq
    from dramatiq.brokers.redis import RedisBroker

    broker, done = RedisBroker(url=url), threading.Event()  # type: ignore[no-untyped-call]
    work.on_done = done.set
    dramatiq.set_broker(broker)

    @dramatiq.actor
    def handle(body: Body) -> None:
        work.record(body)

    for body in work.bodies():
        handle.send(body)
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
    for body in work.bodies():
        await handle.kiq(body)
    if work.kind == "jobs":
        await Receiver(broker, max_async_tasks=work.concurrency, run_startup=False).listen(done)
    await broker.shutdown()


def run_celery(url: str, work: Workload) -> None:
    from celery import Celery  # type: ignore[import-untyped]

    app = Celery(broker=url)
    app.conf.update(task_acks_late=True, task_ignore_result=True, worker_redirect_stdouts=False)

    def handle(body: Body) -> None:
        work.record(body)

    task = app.task(handle)
    for body in work.bodies():
        task.delay(body)
    if work.kind == "jobs":
        work.on_done = lambda: os.kill(os.getpid(), signal.SIGTERM)
        alone = {"without_gossip": True, "without_mingle": True, "without_heartbeat": True}
        app.Worker(pool="solo", loglevel="ERROR", quiet=True, **alone).start()


LIBRARIES: dict[str, Callable[[str, Workload], None]] = {
    "Flota": run_flota,
    "Flota-async": lambda url, work: uvloop.run(run_flota_async(url, work)),
    "Dramatiq": run_dramatiq,
    "Dramatiq-256": lambda url, work: run_dramatiq(url, work, prefetch=256),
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
