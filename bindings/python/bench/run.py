"""Compares this package with Dramatiq, taskiq and Celery, and prints Markdown.

Each measurement has a new process and a new server, which share all cores. The libraries take turns to go first.
Install a release build of the package and bench/requirements.txt on Linux, and keep the machine idle.
"""

import argparse
import contextlib
import json
import platform
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from importlib.metadata import version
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
    Row("Jobs on 8 threads", "jobs", 8, {"Flota": 40_000, "Dramatiq": 3000}),
    Row("Async jobs, concurrency 64", "jobs", 64, {"Flota-async": 80_000, "taskiq": 3000}),
    Row("Jobs, one at a time", "jobs", 1, {"Flota": 10_000, "Celery": 1200}),
    Row("Sends, one at a time", "sends", 1, {"Flota": 14_000, "Dramatiq": 5000, "taskiq": 3000, "Celery": 1200}),
]
MEMORY_ROWS = [("Memory on 8 threads", "Flota", 8), ("Memory, async at concurrency 64", "Flota-async", 64)]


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
    if library == "Dramatiq":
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


def take_turns(row: Row, libraries: list[str], rounds: int, appendonly: str) -> dict[str, list[float]]:
    rates: dict[str, list[float]] = {library: [] for library in libraries}
    for number in range(rounds):
        for library in reversed(libraries) if number % 2 else libraries:
            rates[library].append(measure(library, row.kind, row.concurrency, row.counts[library], appendonly))
    return rates


def compare(rates: dict[str, list[float]]) -> str:
    """Returns the cells that compare the first library with the fastest other one."""
    flota, *peers = rates
    peers.sort(key=lambda peer: median(rates[peer]), reverse=True)
    ratios = [ours / theirs for ours, theirs in zip(rates[flota], rates[peers[0]], strict=True)]
    others = "; ".join(f"{peer} {median(rates[peer]):,.0f}" for peer in peers)
    return f"{median(rates[flota]):,.0f} | {others} | {median(ratios):.1f} | {min(ratios):.1f} to {max(ratios):.1f}"


def print_rates(only: str, library: str | None, rounds: int) -> None:
    rows = [(row, aof) for aof in ("no", "yes") for row in ROWS if only in f"{row.title} {aof}"]
    if rows and not library:
        peers = [line.partition("==")[0] for line in (HERE / "requirements.txt").read_text().split()]
        versions = ", ".join(f"{peer} {version(peer)}" for peer in peers)
        print(f"Medians of {rounds} rounds on Python {platform.python_version()}, with {versions}.\n")
        print("| Workload | appendonly | Flota, per second | Peers | Ratio to the fastest | Range |")
        print("| --- | --- | --: | --- | --: | --: |")
    for row, aof in rows:
        if not library:
            print(f"| {row.title} | {aof} | {compare(take_turns(row, list(row.counts), rounds, aof))} |", flush=True)
        elif library in row.counts:
            rate = median(take_turns(row, [library], rounds, aof)[library])
            print(f"{row.title}, appendonly {aof}: {rate:,.0f} per second", flush=True)


def print_memory(only: str, library: str | None, millions: int) -> None:
    for title, name, concurrency in MEMORY_ROWS:
        if only in title and library in (None, name):
            sizes = measure(name, "memory", concurrency, millions * 1_000_000, "no")
            listed = ", ".join(f"{size:.0f}" for size in sizes)
            print(f"\n{title}, in resident MiB after each {millions * 100_000:,} jobs: {listed}.")
            print(f"Last over first: {sizes[-1] / sizes[0]:.2f}.", flush=True)


def main() -> None:
    libraries = sorted({library for row in ROWS for library in row.counts})
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5, help="measurements of each rate (default: 5)")
    parser.add_argument("--only", default="", metavar="TEXT", help="select rows, as in Sends, Memory or 'threads no'")
    parser.add_argument("--library", choices=libraries, help="measure this library alone")
    parser.add_argument("--millions", type=int, default=1, help="millions of jobs in each memory row (default: 1)")
    args = parser.parse_args()
    print_rates(args.only, args.library, args.rounds)
    print_memory(args.only, args.library, args.millions)


if __name__ == "__main__":
    main()
