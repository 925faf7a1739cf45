"""Decides when worker processes start and stop. It does no I/O, and takes the time in seconds as an argument."""

import itertools
import math
from dataclasses import dataclass
from signal import SIGTERM
from typing import Literal, NamedTuple

FIRST_BACKOFF = 0.1
MAX_BACKOFF = 10.0
# A child that has worked for this long resets its backoff.
STABLE_AFTER = 30.0
MAX_FAILURES = 3
# Launchers forward a signal that the process group has already received, so a quick repeat is not a second request.
REPEAT_WITHIN = 1.0
KILL_AFTER = 3.0
MAX_SILENCE = 30.0
# After its grace period, a child may need 2 s for cancelled handlers and 9 s for unfinished sends.
EXIT_MARGIN = 15.0
# A longer time between two calls means that the supervisor was suspended, and its children may have been too.
MAX_STEP = 1.0

# `terminate` lets running jobs finish, and `interrupt` abandons them. The last three kill the child.
Action = Literal["start", "terminate", "interrupt", "kill", "kill_silent", "kill_overdue"]
Cause = Literal["stuck", "worn", "oversized"]


class Report(NamedTuple):
    """What a child says about itself once a second."""

    is_stuck: bool
    attempts: int
    memory: int
    grace: float


@dataclass
class _Slot:
    """The place of one working child, and of its successive replacements."""

    child: int | None = None
    start_at: float = -math.inf
    backoff: float = 0.0
    failures: int = 0


@dataclass
class _Child:
    index: int
    loaded_at: float | None = None
    silent_at: float = math.inf
    overdue_at: float = math.inf
    kill_at: float = math.inf
    is_retiring: bool = False
    is_killed: bool = False
    signals_sent: int = 0


class Policy:
    """Report events, then carry out the actions from `poll`, until `is_done`. Each child gets a new number."""

    def __init__(self, processes: int, max_jobs: int | None = None, max_memory: int | None = None) -> None:
        self.status = 0
        self.is_stopping = False
        self._max_jobs, self._max_memory = max_jobs or math.inf, max_memory or math.inf
        self._slots = [_Slot() for _ in range(processes)]
        self._children: dict[int, _Child] = {}
        self._numbers = itertools.count()
        self._has_loaded = self._is_hurried = False
        self._signalled_at: float | None = None
        self._called_at = math.inf
        self._suspended_for = 0.0

    @property
    def is_done(self) -> bool:
        return self.is_stopping and not self._children

    @property
    def is_full(self) -> bool:
        """Whether a replacement must wait for the end of a retiring child."""
        return len(self._children) >= 2 * len(self._slots)

    def loaded(self, number: int, now: float) -> int:
        """The child has built its worker, and is about to run it. Returns the index of its slot."""
        self._has_loaded = True
        child = self._children[number]
        child.loaded_at, child.silent_at = now, self._awake(now) + MAX_SILENCE
        return child.index

    def reported(self, number: int, report: Report, now: float) -> Cause | None:
        """Returns the cause, if this report retires the child."""
        child, awake = self._children[number], self._awake(now)
        child.silent_at = awake + MAX_SILENCE
        if child.loaded_at is None or child.is_retiring or child.is_killed or not (cause := self._cause(report)):
            return None
        # A child whose GIL is held never sees the signal.
        child.is_retiring, child.overdue_at = True, awake + report.grace + EXIT_MARGIN
        self._slots[child.index] = _Slot()
        return cause

    def exited(self, number: int, code: int, has_raised: bool, now: float) -> float | None:
        """Returns the delay before the replacement, if this exit calls for one.

        `code` is negative for a signal. `has_raised` means that the worker itself failed, not one of its jobs.
        """
        child = self._children.pop(number)
        status = code if code >= 0 else 128 - code
        # SIGTERM only kills an interpreter that is still starting or has finished its work.
        if self.is_stopping and code != -SIGTERM:
            self.status = self.status or status
        if self.is_stopping or child.is_retiring:
            return None

        slot = self._slots[child.index]
        slot.child = None
        if child.loaded_at is not None and now - child.loaded_at >= STABLE_AFTER:
            slot.backoff = slot.failures = 0
        slot.failures = slot.failures + 1 if child.loaded_at is None or has_raised else 0
        if not self._has_loaded or all(map(self._is_hopeless, self._slots)):
            self.status, self.is_stopping = status or 1, True
            # Retiring children run the program as it was before it broke, and may finish their jobs.
            for other in self._children.values():
                if not other.is_retiring:
                    other.kill_at = now + KILL_AFTER
            return None
        slot.backoff = min(max(2 * slot.backoff, FIRST_BACKOFF), MAX_BACKOFF)
        slot.start_at = now + slot.backoff
        return slot.backoff

    def signalled(self, signal: int, now: float) -> None:
        """The first signal sets no deadline for a working child, because that has its own grace periods."""
        if self._signalled_at is None:
            self._signalled_at, self.is_stopping = now, True
        elif now - self._signalled_at > REPEAT_WITHIN and not self._is_hurried:
            self.status, self._is_hurried = 128 + signal, True
            for child in self._children.values():
                child.kill_at = min(child.kill_at, now + KILL_AFTER)

    def poll(self, now: float) -> list[tuple[Action, int]]:
        actions: list[tuple[Action, int]] = []
        awake = self._awake(now)
        for number, child in self._children.items():
            if child.is_killed:
                continue
            if child.signals_sent == 0 and (self.is_stopping or child.is_retiring):
                child.signals_sent = 1
                actions.append(("terminate", number))
            if child.signals_sent == 1 and self._is_hurried:
                child.signals_sent = 2
                actions.append(("interrupt", number))
            if kill := _kill_of(child, now, awake):
                child.is_killed = True
                actions.append((kill, number))
        # The first child starts alone, so that a broken program prints its error once.
        for index, slot in enumerate(self._slots if self._has_loaded else self._slots[:1]):
            if slot.child is None and now >= slot.start_at and not self.is_stopping and not self.is_full:
                slot.child = next(self._numbers)
                self._children[slot.child] = _Child(index)
                actions.append(("start", slot.child))
        return actions

    def _cause(self, report: Report) -> Cause | None:
        if report.is_stuck:
            return "stuck"
        if self.is_stopping:
            return None
        if report.attempts >= self._max_jobs:
            return "worn"
        # Without a finished job, a limit below the program's own size would restart it for ever.
        return "oversized" if report.attempts and report.memory > self._max_memory else None

    def _is_hopeless(self, slot: _Slot) -> bool:
        return slot.failures >= MAX_FAILURES and (slot.child is None or self._children[slot.child].loaded_at is None)

    def _awake(self, now: float) -> float:
        """Returns the time on a clock that stands still while the supervisor is suspended."""
        self._suspended_for += max(now - self._called_at - MAX_STEP, 0)
        self._called_at = now
        return now - self._suspended_for


def _kill_of(child: _Child, now: float, awake: float) -> Action | None:
    if now >= child.kill_at:
        return "kill"
    if awake >= child.silent_at:
        return "kill_silent"
    return "kill_overdue" if awake >= child.overdue_at else None
