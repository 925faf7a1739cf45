"""Judges the output of keyed_app.py, without asking a broker. Times are of the machine's monotonic clock."""

import collections
import itertools
import json
import time
from collections.abc import Callable
from dataclasses import dataclass

from keyed_app import KEYS
from support import Process, wait_for

WARNING = "order_at_risk"
# Longer than a drain holds a group, and than a joiner waits for an older broker that makes no progress.
STALL_SECONDS = 120


@dataclass(frozen=True, slots=True)
class Send:
    key: str
    number: int
    begun: float
    ended: float
    error: str


@dataclass(frozen=True, slots=True)
class Job:
    key: str
    number: int
    begun: float
    ended: float
    failed: bool
    worker: str
    broker: str
    partition: str


class Ledger:
    """Follows a running keyed_app.py, whose standard input is a pipe. Only the waits read new output."""

    def __init__(self, app: Process) -> None:
        self.sends: dict[tuple[str, int], Send] = {}
        # The first successful job of each message, and every job.
        self.handled: dict[tuple[str, int], Job] = {}
        self.jobs: list[Job] = []
        self._app, self._offset, self._has_stopped = app, 0, False

    def wait_for_every_key(self) -> None:
        self._wait(lambda: KEYS - len({key for key, _ in self.handled}), "keys were never handled")

    def wait_for_sends_before(self, moment: float) -> None:
        """Waits until that time has come, and the messages sent before it are handled."""
        time.sleep(max(0, moment - time.monotonic()))
        self._wait(lambda: len(self._unhandled(moment)), "messages are not handled")

    def wait_for_broker(self, broker: str) -> None:
        """Waits for a job from the broker, for as long as the messages that are waiting now make progress."""
        now = time.monotonic()
        self._wait(
            lambda: 0 if any(job.broker == broker for job in self.jobs) else 1 + len(self._unhandled(now)),
            f"messages are waiting, and none came from {broker}",
        )

    def finish(self) -> None:
        """Stops the sends, and waits until every confirmed message is handled."""
        assert self._app.popen.stdin
        self._app.popen.stdin.close()
        self._wait(lambda: int(not self._has_stopped), "application still sends")
        self.wait_for_sends_before(time.monotonic())

    def faults(self, *logs: str) -> list[str]:
        """Describes what broke the guarantee, after `finish`. `logs` are those of the other processes."""
        early = [
            (earlier, later)
            for jobs in self.by_key().values()
            for earlier, later in itertools.pairwise(jobs)
            if later.begun < earlier.ended
        ]
        found: dict[str, list] = {
            "sends failed": [send for send in self.sends.values() if send.error],
            "messages were never sent": sorted(self.handled.keys() - self.sends.keys()),
            "keys were handled out of order": list({pair[0].key: pair for pair in reversed(early)}.values()),
            f"lines report {WARNING}": [
                line for log in (self._app.stderr(), *logs) for line in log.splitlines() if WARNING in line
            ],
        }
        return [f"{len(cases)} {what}, such as {cases[0]}" for what, cases in found.items() if cases]

    def by_key(self) -> dict[str, list[Job]]:
        """Returns the first successful job of each message, in the order of its key's sends."""
        keys = collections.defaultdict(list)
        for (key, _), job in sorted(self.handled.items()):
            keys[key].append(job)
        return keys

    def backlog(self, moment: float) -> list[Job]:
        """Returns the later jobs of the messages that were stored and waiting at that time."""
        return [job for job in self.handled.values() if self.send_of(job).ended < moment < job.begun]

    def moved_from(self, broker: str, moment: float) -> list[Job]:
        """Returns the jobs that other brokers delivered of the backlog that the broker had at that time.

        A message was on the broker if it was stored after an earlier message of its key that the broker delivered.
        """
        last = {job.key: job.number for job in self.handled.values() if job.broker == broker and job.begun < moment}
        return [job for job in self.backlog(moment) if job.broker != broker and job.number > last.get(job.key, 1e99)]

    def send_of(self, job: Job) -> Send:
        return self.sends[job.key, job.number]

    def summary(self) -> str:
        failed = sum(job.failed for job in self.jobs)
        duplicates = len(self.jobs) - failed - len(self.handled)
        return f"{len(self.sends)} sent, {len(self.handled)} handled, {failed} retries, {duplicates} duplicates"

    def _unhandled(self, moment: float) -> list[Send]:
        sends = (send for name, send in self.sends.items() if name not in self.handled)
        return [send for send in sends if send.begun < moment and not send.error]

    def _wait(self, remaining: Callable[[], int], what: str) -> None:
        def is_done() -> bool:
            time.sleep(1)
            self._read()
            assert self._app.popen.poll() is None, f"the application has exited:\n{self._app.stderr()[-3000:]}"
            return not remaining()

        self._read()
        wait_for(is_done, lambda: f"{remaining()} {what}:\n{self._app.stderr()[-3000:]}", STALL_SECONDS, remaining)

    def _read(self) -> None:
        text = self._app.stdout()
        end = text.rfind("\n") + 1
        lines, self._offset = text[self._offset : end].splitlines(), end
        for fields in map(json.loads, lines):
            match fields.pop("event"):
                case "send":
                    self.sends[fields["key"], fields["number"]] = Send(**fields)
                case "job":
                    self.jobs.append(job := Job(**fields))
                    if not job.failed:
                        self.handled.setdefault((job.key, job.number), job)
                case "stopped":
                    self._has_stopped = True
