"""Compares this package with Dramatiq, taskiq and Celery, and prints JSON lines.

Each measurement has a new process and a new server, which share all cores. The libraries take turns to go first.
Install a release build of the package and bench/requirements.txt on Linux, and keep the machine idle.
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


ROWS = [
    Row("Jobs on 8 threads", "jobs", 8, {"Flota": 40_000, "Dramatiq": 3000, "Dramatiq-256": 4000}),
    Row("Async jobs, concurrency 64", "jobs", 64, {"Flota-async": 80_000, "taskiq": 3000}),
    Row("Jobs, one at a time", "jobs", 1, {"Flota": 10_000, "Celery": 1200}),
    Row("Sends, one at a time", "sends", 1, {"Flota": 14_000, "Dramatiq": 5000, "taskiq": 3000, "Celery": 1200}),
]
MEMORY_ROWS = [("Memory on 8 threads", "Flota", 8), ("Memory with asyncio", "Flota-async", 64)]
LABELS = {"Dramatiq-256": "Dramatiq, prefetch 256"}
QUICK_COUNT = 1000


@contextlib.contextmanager
def server(appendonly: str) -> Iterator[int]:
    """Runs an empty Redis server, and yields its port."""
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    command = ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", "", "--appendonly", appendonly]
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
            process.terminate()


def unacknowledged(library: str, redis: Any) -> int:
    """Returns the number of jobs that the server holds as waiting or running."""
    if library.startswith("Dramatiq"):
        return int(redis.hlen("dramatiq:default.msgs"))
    if library == "Celery":
        return int(redis.llen("celery") + redis.hlen("unacked"))
    stream = "taskiq" if library == "taskiq" else "stream:topic:bench:p:0"
    groups = redis.xinfo_groups(stream)
    return int(groups[0]["pending"] + groups[0]["lag"] if groups else redis.xlen(stream))


def measure(library: str, kind: str, concurrency: int, count: int, appendonly: str) -> Any:
    with server(appendonly) as port, Redis("127.0.0.1", port) as redis:
        command = [sys.executable, HERE / "contender.py", library, kind, concurrency, count, port]
        # A contender that has lost a job would wait for it forever.
        output = subprocess.check_output(list(map(str, command)), timeout=60 + count / 1000)
        found, expected = unacknowledged(library, redis), count if kind == "sends" else 0
    if found != expected:
        sys.exit(f"{library} left {found} jobs on the server instead of {expected}")
    return json.loads(output.splitlines()[-1])


def report(ours: list[float], theirs: list[float], **labels: str) -> None:
    """Prints a `Figure` of benches/src/fleet/figure.rs, from one value and one baseline per round."""
    ratios = [value / baseline for value, baseline in zip(ours, theirs, strict=True)]
    medians = {"value": median(ours), "baseline": median(theirs), "ratio": median(ratios)}
    print(json.dumps({**labels, **medians, "range": [min(ratios), max(ratios)]}), flush=True)


def compare(row: Row, rounds: int, appendonly: str, quick: bool) -> None:
    rates: dict[str, list[float]] = {library: [] for library in row.counts}
    for number in range(rounds):
        for library in reversed(rates) if number % 2 else rates:
            count = QUICK_COUNT if quick else row.counts[library]
            rates[library].append(measure(library, row.kind, row.concurrency, count, appendonly))
    flota, *peers = rates
    for peer in peers:
        name = f"{row.kind}-{row.concurrency}-{peer}{'-aof' if appendonly == 'yes' else ''}"
        title = f"{row.title} / {LABELS.get(peer, peer)}"
        report(rates[flota], rates[peer], row=name, title=title, unit="per_second", note=f"appendonly {appendonly}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5, help="measurements of each rate (default: 5)")
    parser.add_argument("--only", default="", metavar="TEXT", help="select rows, as in Sends, Memory or 'threads no'")
    parser.add_argument("--millions", type=int, default=1, help="millions of jobs in each memory row (default: 1)")
    parser.add_argument("--quick", action="store_true", help="use so few jobs that the run only tests the benchmark")
    args = parser.parse_args()
    for appendonly in ("no", "yes"):
        for row in ROWS:
            if args.only in f"{row.title} {appendonly}":
                compare(row, args.rounds, appendonly, args.quick)
    count = QUICK_COUNT if args.quick else args.millions * 1_000_000
    for what, library, concurrency in MEMORY_ROWS:
        if args.only in what:
            sizes = measure(library, "memory", concurrency, count, "no")
            title = f"{what} after {count:,} jobs / after a tenth"
            report(sizes[-1:], sizes[:1], row="memory", title=title, unit="mebibytes")


if __name__ == "__main__":
    main()
