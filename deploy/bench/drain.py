#!/usr/bin/env python3
"""Measures how the time of `--drain-on-stop` grows with the number of job records, and of scheduled messages.

Set FLOTA_BIN to a release build. Needs redis-server. Prints JSON lines in the form of benches/src/fleet/figure.rs.

One broker drains into two, all with an append-only file. The broker has an old drain mark, so the drain does not wait
for producers. The 2 s that it waits after the withdrawal are subtracted, so that only work is compared.
"""

import argparse
import json
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests"))

from support import FLOTA, Process, answers, free_port, redis, wait_for  # noqa: E402

Address = tuple[str, int]

WITHDRAWAL_SECONDS = 2
COPY = "for i = ARGV[2], ARGV[3] do redis.call('COPY', KEYS[1], ARGV[1] .. string.format('%012d', i)) end"
RECORDS = "return #redis.call('KEYS', 'streaming:mq:job:*')"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--sizes", type=int, nargs=2, default=[100_000, 1_000_000])
    parser.add_argument("--runs", type=int, default=3)
    args = parser.parse_args()
    for kind, name in (("records", "job records"), ("scheduled", "scheduled messages")):
        runs = [[measure(kind, size) for size in args.sizes] for _ in range(args.runs)]
        small, large = (statistics.median(times) for times in zip(*runs, strict=True))
        ratios = [larger / smaller for smaller, larger in runs]
        title = f"Time to drain {args.sizes[1]:,} {name} / {args.sizes[0]:,}"
        labels = {"row": kind, "title": title, "unit": "seconds"}
        medians = {"value": large, "baseline": small, "ratio": statistics.median(ratios)}
        print(json.dumps({**labels, **medians, "range": [min(ratios), max(ratios)]}), flush=True)


def measure(kind: str, size: int) -> float:
    with ExitStack() as stack:
        source, *targets = (start_server(stack) for _ in range(3))
        fill(source, kind, size)
        redis(source, "SET", "streaming:mq:draining", "1")
        own, others = text(source), ",".join(map(text, targets))
        flags = [f"--redis={own}", f"--advertise={own}", f"--broker={others}", "--drain-on-stop=1h"]
        announcer = start(stack, FLOTA, "announce", *flags, f"--to=127.255.255.255:{free_port(socket.SOCK_DGRAM)}")
        wait_for(lambda: redis(targets[0], "HLEN", "streaming:mq:roster"), "the announcer's first count")
        begun = time.monotonic()
        announcer.terminate()
        status = announcer.wait(3_600)
        seconds = time.monotonic() - begun - WITHDRAWAL_SECONDS
        count = ("EVAL", RECORDS, "0") if kind == "records" else ("ZCARD", "streaming:mq:delay:t:0")
        arrived = sum(redis(target, *count) for target in targets)
        if status != 0 or arrived != size:
            sys.exit(f"the drain exited with {status}, and {arrived} of {size} arrived:\n{announcer.stderr()}")
        return seconds


def fill(server: Address, kind: str, size: int) -> None:
    def flota(*args: str, lines: int = 0) -> str:
        command, bodies = [FLOTA, *args, f"--broker={text(server)}"], ("x" * 64 + "\n") * lines
        return subprocess.run(command, input=bodies, capture_output=True, text=True, check=True).stdout.strip()

    if kind == "scheduled":
        flota("send", "t", "--delay=2h", lines=size)
        return
    record = "streaming:mq:job:t:" + flota("send", "t", "--print-ids", lines=1)
    flota("consume", "t", "--group=g", "--track=2h", "--max=1")
    for first in range(1, size, 10_000):
        redis(server, "EVAL", COPY, "1", record, record[:-12], str(first), str(min(first + 10_000, size) - 1))


def text(address: Address) -> str:
    return f"{address[0]}:{address[1]}"


def start_server(stack: ExitStack) -> Address:
    address, folder = ("127.0.0.1", free_port()), stack.enter_context(tempfile.TemporaryDirectory())
    settings = ["--save", "", "--appendonly", "yes", "--maxmemory", "2gb"]
    start(stack, "redis-server", "--bind", address[0], "--port", address[1], "--dir", folder, *settings)
    wait_for(lambda: answers(address), "the server")
    return address


def start(stack: ExitStack, *args: object) -> Process:
    process = Process(Path(stack.enter_context(tempfile.TemporaryDirectory())), args)
    stack.callback(process.kill)
    return process


if __name__ == "__main__":
    main()
