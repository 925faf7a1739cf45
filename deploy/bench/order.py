#!/usr/bin/env python3
"""Measures how long a key of an ordered group pauses when a broker joins or drains. Exits 1 if a key loses its order.

Set FLOTA_BIN to a release build. Needs redis-server. Prints JSON lines in the form of benches/src/fleet/figure.rs, each
with the longest time of any key in any run. The value is for the default `--in-flight`, and the baseline for a large
one. deploy/tests/keyed_app.py is the load.

A third broker joins two, or one of three drains. A key pauses while it has a stored message and no running job. The
wait of a key that moves to the joiner starts later: when the older brokers have finished the messages that the key's
partition had at the switch, or when the key's first message to the joiner was stored, if that is later.
"""

import argparse
import collections
import itertools
import json
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "tests"))

import keyed_app  # noqa: E402
from ledger import Job, Ledger  # noqa: E402
from support import FLOTA, Process, answers, free_port, redis, wait_for  # noqa: E402

# Outlasts the 20 s after which a drain moves the backlog of a running group.
BACKLOG_SECONDS = 30
# A broker is a joiner only if it is over 10 s younger than the oldest.
FLEET_AGE_SECONDS = 15
# By then, producers have switched to a joiner and its partitions wait only for the older backlog.
SWITCH_SECONDS = 15
# The default, and enough to read past the messages that wait for their key.
IN_FLIGHT = (0, 1024)
TITLES = {
    "join-wait": "A join: wait beyond the older backlog",
    "join": "A join: pause of any key",
    "move-staying": "`flota drain --move`: pause of a key of another broker",
    "move": "`flota drain --move`: pause of a moved key",
    "stop-staying": "`--drain-on-stop`: pause of a key of another broker",
    "stop": "`--drain-on-stop`: pause of a moved key",
}

choosing_port = threading.Lock()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    changes = ["join", "move", "stop"]
    parser.add_argument("--changes", nargs="+", choices=changes, default=changes, help="default: all")
    parser.add_argument("--runs", type=int, default=2, help="the number of runs, of about 5 minutes each; default: 2")
    args = parser.parse_args()
    times = collections.defaultdict(list)
    cases = list(itertools.product(args.changes, IN_FLIGHT))
    for _ in range(args.runs):
        # The fleets mostly wait, so they run side by side.
        with ThreadPoolExecutor(len(cases)) as pool:
            for (_, in_flight), rows in zip(cases, pool.map(lambda case: measure(*case), cases), strict=True):
                for row, seconds in rows.items():
                    times[row, in_flight].append(seconds)
    for row in dict.fromkeys(row for row, _ in times):
        default, raised = (times[row, in_flight] for in_flight in IN_FLIGHT)
        ratios = [one / other for one, other in zip(default, raised, strict=True)]
        labels = {"row": row, "title": f"{TITLES[row]} / `--in-flight {IN_FLIGHT[1]}`", "unit": "seconds"}
        longest = {"value": max(default), "baseline": max(raised), "ratio": max(default) / max(raised)}
        print(json.dumps(labels | longest | {"range": [min(ratios), max(ratios)]}))


def measure(change: str, in_flight: int) -> dict[str, float]:
    name = f"{change}, {in_flight or 'default'} in flight"
    with ExitStack() as stack:
        fleet = Fleet(stack)
        for _ in range(2 if change == "join" else 3):
            broker, announcer = fleet.add()
        aged = time.monotonic() + FLEET_AGE_SECONDS
        ledger = Ledger(
            fleet.start(sys.executable, keyed_app.__file__, FLOTA, BACKLOG_SECONDS, "--in-flight", in_flight)
        )
        ledger.wait_for_every_key()
        time.sleep(max(0, aged - time.monotonic()))

        begun = time.monotonic()
        if change == "join":
            broker, _ = fleet.add()
            ledger.wait_for_sends_before(time.monotonic() + SWITCH_SECONDS)
        else:
            drain = fleet.start(FLOTA, "drain", broker, "--move") if change == "move" else announcer
            if change == "stop":
                announcer.terminate()
            if status := drain.wait(300):
                sys.exit(f"{name}: the drain exited with {status}:\n{drain.stdout()}{drain.stderr()}")
            ledger.wait_for_sends_before(time.monotonic())
        ledger.finish()

        if faults := ledger.faults(*fleet.logs()):
            sys.exit("\n".join(f"{name}: {fault}" for fault in faults))
        pauses = longest_pauses(ledger, begun)
        if change == "join":
            seconds = {"join-wait": longest_wait(ledger, broker), "join": max(pauses.values())}
        elif ledger.moved_from(broker, begun):
            moved = {job.key for job in ledger.jobs if job.broker == broker}
            staying = max(pauses[key] for key in pauses.keys() - moved)
            seconds = {f"{change}-staying": staying, change: max(pauses[key] for key in moved)}
        else:
            sys.exit(f"{name}: the drain moved no message")
        print(f"{name}: {ledger.summary()}; seconds: {seconds}", file=sys.stderr)
        return seconds


def longest_pauses(ledger: Ledger, since: float) -> dict[str, float]:
    def pause(earlier: Job, later: Job) -> float:
        return later.begun - max(earlier.ended, ledger.send_of(later).ended, since)

    return {key: max(itertools.starmap(pause, itertools.pairwise(jobs))) for key, jobs in ledger.by_key().items()}


def longest_wait(ledger: Ledger, joiner: str) -> float:
    firsts = [next((job for job in jobs if job.broker == joiner), None) for jobs in ledger.by_key().values()]
    older = [job for job in ledger.handled.values() if job.broker != joiner]

    def wait(first: Job) -> float:
        switch = ledger.send_of(first)
        backlog = (job for job in older if job.partition == first.partition)
        ends = (job.ended for job in backlog if ledger.send_of(job).begun < switch.begun)
        return first.begun - max(switch.ended, *ends)

    if not any(firsts):
        sys.exit("join: the new broker took no keyed send")
    return max(map(wait, filter(None, firsts)))


class Fleet:
    """Servers with an append-only file, whose announcers and clients start from the first server's roster."""

    def __init__(self, stack: ExitStack) -> None:
        self._stack, self._folder = stack, Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self._ports: list[int] = []
        self._processes: list[Process] = []

    def add(self) -> tuple[str, Process]:
        """Returns the new broker's address and its announcer."""
        with choosing_port:
            self._ports.append(port := free_port())
        settings = ["--dir", tempfile.mkdtemp(dir=self._folder), "--save", "", "--appendonly", "yes"]
        self.start("redis-server", "--bind", "127.0.0.1", "--port", port, *settings)
        wait_for(lambda: answers(("127.0.0.1", port)), "the server")
        own = f"127.0.0.1:{port}"
        announcer = self.start(FLOTA, "announce", f"--redis={own}", f"--advertise={own}", "--drain-on-stop=60s")
        first = ("127.0.0.1", self._ports[0])
        wait_for(lambda: redis(first, "HEXISTS", "streaming:mq:roster", f"@{own} imq-broker"), announcer.stderr)
        return own, announcer

    def start(self, *args: object) -> Process:
        process = Process(self._folder, args, {"FLOTA_BOOTSTRAP": f"127.0.0.1:{self._ports[0]}"}, subprocess.PIPE)
        self._stack.callback(process.kill)
        self._processes.append(process)
        return process

    def logs(self) -> list[str]:
        return [process.stdout() + process.stderr() for process in self._processes if process.popen.args[0] == FLOTA]


if __name__ == "__main__":
    main()
