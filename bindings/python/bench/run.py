"""Compares this package with other job libraries, and prints JSON lines.

Each measurement has a new process and a new server, which share all cores. The libraries take turns to go first.
`benches/measure.sh --build python` installs the libraries. Put Redis 8.6 or later and `flota-benches` in PATH, and keep
the machine idle.
"""

import argparse
import contextlib
import json
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple

from redis import Redis

HERE = Path(__file__).parent


class Row(NamedTuple):
    title: str
    kind: str
    concurrency: int
    # Flota comes first. The counts are multiples of ten, and give each measurement about a second.
    counts: dict[str, int]
    # Whether the server is a round trip of 1 ms away.
    is_far: bool = False


def fastest(flota: int, chasquimq: int, blitzq: int, **others: int) -> dict[str, int]:
    return {"Flota-async": flota, "ChasquiMQ": chasquimq, "BlitzQ": blitzq, **others}


TASKS = 40_000
MANY = 200_000
ROWS = {
    "jobs-1": Row("Async jobs, concurrency 1", "jobs", 1, fastest(30_000, 12_000, 2000)),
    "jobs-64": Row("Async jobs, concurrency 64", "jobs", 64, fastest(80_000, 24_000, 16_000, taskiq=3000, Celery=1500)),
    "jobs-64-far": Row("Async jobs, concurrency 64, 1 ms away", "jobs", 64, fastest(60_000, 24_000, 10_000), True),
    "cpu-64": Row("CPU time per async job of 20 ms, concurrency 64", "cpu", 64, fastest(5000, 5000, 5000)),
    "threads-1": Row("Jobs on one thread", "jobs", 1, {"Flota": 15_000, "Celery": 1200}),
    "threads-8": Row("Jobs on 8 threads", "jobs", 8, {"Flota": 40_000, "Dramatiq": 4000}),
    "tasks-100": Row(
        "Async tasks of 100 kinds, concurrency 64", "results", 64, {"100 tasks": TASKS, "one task": TASKS}
    ),
    "tasks-1": Row(
        "Async tasks with results, concurrency 64",
        "results",
        64,
        {"one task": TASKS, "tracked handler": TASKS, "Celery": 1200},
    ),
    "tasks-threads": Row("Tasks with results on 64 threads", "results", 64, {"task on threads": TASKS, "Celery": 1200}),
    "metrics": Row("Async jobs with metrics, concurrency 64", "jobs", 64, {"metrics": MANY, "no metrics": MANY}),
    "around": Row(
        "Async jobs with an empty `around_job`, concurrency 64", "jobs", 64, {"around": MANY, "no middleware": MANY}
    ),
    "outcomes": Row(
        "Async jobs with `on_outcome` as well, concurrency 64", "jobs", 64, {"all hooks": MANY, "no middleware": MANY}
    ),
    "sends-1": Row("Async sends, one at a time", "sends", 1, fastest(14_000, 12_000, 8000, taskiq=4000)),
    "sends-64": Row("Async sends, 64 at once", "sends", 64, fastest(60_000, 20_000, 10_000, Celery=1500)),
    "blocking": Row("Blocking sends, one at a time", "sends", 1, {"Flota": 14_000, "Dramatiq": 5000, "Celery": 1500}),
    "bulk": Row("Sends in bulks of 1,000", "bulk", 1, fastest(80_000, 60_000, 40_000)),
    "bulk-far": Row("Sends in bulks of 1,000, 1 ms away", "bulk", 1, fastest(80_000, 60_000, 40_000), True),
}
# The least ratio that a row should reach against a peer.
AIMS = {
    ("tasks-100", "one task"): 0.95,
    ("tasks-1", "tracked handler"): 0.85,
    ("tasks-1", "Celery"): 5,
    ("tasks-threads", "Celery"): 5,
    ("metrics", "no metrics"): 0.95,
    ("around", "no middleware"): 0.9,
}
MEMORY_ROWS = [
    ("Memory on 8 threads with metrics and middleware", "all hooks on threads", 8),
    ("Memory with asyncio, metrics and middleware", "all hooks", 64),
]
QUICK_COUNT = 1000
# A rewrite of the append-only file would slow down only the libraries that store the most messages in their second.
PERSISTENCE = ["--appendonly", "yes", "--auto-aof-rewrite-percentage", "0"]
STREAMS = {"taskiq": "taskiq", "ChasquiMQ": "{chasqui:bench}:stream", "BlitzQ": "blitzq:s:bench"}


@contextlib.contextmanager
def server(settings: list[str]) -> Iterator[int]:
    """Runs an empty Redis server, and yields its port."""
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    command = ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", "", *settings]
    with (
        tempfile.TemporaryDirectory(prefix="flota-bench-") as folder,
        subprocess.Popen(command, cwd=folder, stdout=subprocess.DEVNULL) as process,
    ):
        try:
            while subprocess.run(["redis-cli", "-e", "-p", str(port), "ping"], capture_output=True).returncode:
                if process.poll() is not None:
                    sys.exit("redis-server has not started")
                time.sleep(0.01)
            yield port
        finally:
            process.kill()


@contextlib.contextmanager
def proxy(port: int) -> Iterator[int]:
    """Runs a proxy that adds a round trip of 1 ms, and yields its port."""
    with subprocess.Popen(["flota-benches", "delay", str(port), "1000"], stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout
            yield int(process.stdout.readline())
        finally:
            process.kill()


def unacknowledged(library: str, redis: Any) -> int:
    """Returns the number of jobs that the server holds as waiting or running."""
    if library == "Dramatiq":
        return int(redis.hlen("dramatiq:default.msgs"))
    if library == "Celery":
        return int(redis.llen("celery") + redis.hlen("unacked"))
    stream = STREAMS.get(library, "stream:topic:bench:p:0")
    groups = redis.xinfo_groups(stream)
    return int(groups[0]["pending"] + groups[0]["lag"] if groups else redis.xlen(stream))


def measure(library: str, kind: str, concurrency: int, count: int, is_far: bool = False) -> Any:
    with (
        server([] if kind == "memory" else PERSISTENCE) as port,
        proxy(port) if is_far else contextlib.nullcontext(port) as their_port,
        Redis("127.0.0.1", port) as redis,
    ):
        command = [sys.executable, HERE / "contender.py", library, kind, concurrency, count, their_port]
        # A contender that has lost a job would wait for it forever.
        output = subprocess.check_output(list(map(str, command)), timeout=60 + count / 1000)
        found, expected = unacknowledged(library, redis), count if kind in ("sends", "bulk") else 0
        # Celery would ignore results silently if a setting were wrong.
        if library == "Celery" and kind == "results" and len(redis.keys("celery-task-meta-*")) != count:
            sys.exit("Celery has not stored every result")
    if found != expected:
        sys.exit(f"{library} left {found} jobs on the server instead of {expected}")
    return json.loads(output.splitlines()[-1])


def report(ours: list[float], theirs: list[float], aim: float | None = None, /, **labels: str) -> None:
    """Prints a `Figure` of benches/src/fleet/figure.rs, from one value and one baseline per round."""
    ratios = [value / baseline for value, baseline in zip(ours, theirs, strict=True)]
    medians = {"value": median(ours), "baseline": median(theirs), "ratio": median(ratios)}
    verdict = {} if aim is None else {"aim": {"at_least": aim}, "met": medians["ratio"] >= aim}
    print(json.dumps({**labels, **medians, **verdict, "range": [min(ratios), max(ratios)]}), flush=True)


def compare(name: str, row: Row, rounds: int, quick: bool) -> None:
    results: dict[str, list[float]] = {library: [] for library in row.counts}
    for number in range(rounds):
        for library in reversed(results) if number % 2 else results:
            count = QUICK_COUNT if quick else row.counts[library]
            results[library].append(measure(library, row.kind, row.concurrency, count, row.is_far))
    flota, *peers = results
    for peer in peers:
        labels = {
            "row": f"{name}-{peer.replace(' ', '-')}-aof",
            "title": f"{row.title} / {peer}",
            "note": "appendonly yes",
        }
        unit = "micros" if row.kind == "cpu" else "per_second"
        report(results[flota], results[peer], AIMS.get((name, peer)), unit=unit, **labels)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=3, help="measurements of each rate (default: 3)")
    parser.add_argument("--only", default=",".join([*ROWS, "memory"]), metavar="ROWS", help="default: %(default)s")
    parser.add_argument("--millions", type=int, default=1, help="millions of jobs in each memory row (default: 1)")
    parser.add_argument("--quick", action="store_true", help="use so few jobs that the run only tests the benchmark")
    args = parser.parse_args()
    chosen = args.only.split(",")
    for name, row in ROWS.items():
        if name in chosen:
            compare(name, row, args.rounds, args.quick)
    count = QUICK_COUNT if args.quick else args.millions * 1_000_000
    for what, library, concurrency in MEMORY_ROWS:
        if "memory" in chosen:
            sizes = measure(library, "memory", concurrency, count)
            title = f"{what} after {count:,} jobs / after a tenth"
            report(sizes[-1:], sizes[:1], row="memory", title=title, unit="mebibytes")


if __name__ == "__main__":
    main()
