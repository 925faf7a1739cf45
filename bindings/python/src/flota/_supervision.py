"""Decides when worker processes start and stop. It does no I/O, and takes the time in seconds as an argument."""

import math
from dataclasses import dataclass
from signal import SIGTERM
from typing import Literal

FIRST_BACKOFF = 0.1
MAX_BACKOFF = 10.0
# A child that has worked for this long resets its backoff.
STABLE_AFTER = 30.0
MAX_FAILURES = 3
# Launchers forward a signal that the process group has already received, so a quick repeat is not a second request.
REPEAT_WITHIN = 1.0
KILL_AFTER = 3.0

Action = Literal["start", "terminate", "kill"]


@dataclass
class _Slot:
    """A child and its successive replacements."""

    start_at: float = -math.inf
    is_alive: bool = False
    loaded_at: float | None = None
    backoff: float = 0.0
    failures: int = 0
    must_terminate: bool = False


class Policy:
    """Report events, then carry out the actions from `poll`, until `is_done`."""

    def __init__(self, processes: int) -> None:
        self.status = 0
        self._slots = [_Slot() for _ in range(processes)]
        self._has_loaded = False
        self._stopped_at: float | None = None
        self._kill_at = math.inf

    @property
    def is_stopping(self) -> bool:
        return self._stopped_at is not None

    @property
    def is_done(self) -> bool:
        return self.is_stopping and not any(slot.is_alive for slot in self._slots)

    def loaded(self, index: int, now: float) -> None:
        """The child has built its worker, and is about to run it."""
        self._has_loaded = True
        self._slots[index].loaded_at = now

    def exited(self, index: int, code: int, has_raised: bool, now: float) -> float | None:
        """Returns the delay before the replacement, if there will be one.

        `code` is negative for a signal. `has_raised` means that the worker itself failed, not one of its jobs.
        """
        slot = self._slots[index]
        loaded_at, slot.loaded_at, slot.is_alive = slot.loaded_at, None, False
        status = code if code >= 0 else 128 - code
        if self.is_stopping:
            # SIGTERM only kills an interpreter that is still starting or has finished its work.
            if code != -SIGTERM:
                self.status = self.status or status
            return None

        if loaded_at is not None and now - loaded_at >= STABLE_AFTER:
            slot.backoff = slot.failures = 0
        slot.failures = slot.failures + 1 if loaded_at is None or has_raised else 0
        if not self._has_loaded or all(s.failures >= MAX_FAILURES and s.loaded_at is None for s in self._slots):
            self._abort(status or 1, now)
            return None
        slot.backoff = min(max(2 * slot.backoff, FIRST_BACKOFF), MAX_BACKOFF)
        slot.start_at = now + slot.backoff
        return slot.backoff

    def signalled(self, number: int, now: float) -> None:
        """The first signal waits for the children however long they take, because they have their own grace periods."""
        if self._stopped_at is None:
            self._terminate(now)
        elif now - self._stopped_at > REPEAT_WITHIN and self._kill_at == math.inf:
            self._abort(128 + number, now)

    def poll(self, now: float) -> list[tuple[Action, int]]:
        actions: list[tuple[Action, int]] = []
        # The first child starts alone, so that a broken program prints its error once.
        for index, slot in enumerate(self._slots if self._has_loaded else self._slots[:1]):
            if not slot.is_alive:
                if not self.is_stopping and now >= slot.start_at:
                    slot.is_alive = True
                    actions.append(("start", index))
            elif now >= self._kill_at:
                actions.append(("kill", index))
            elif slot.must_terminate:
                slot.must_terminate = False
                actions.append(("terminate", index))
        return actions

    def _terminate(self, now: float) -> None:
        self._stopped_at = now
        for slot in self._slots:
            slot.must_terminate = True

    def _abort(self, status: int, now: float) -> None:
        self.status = status
        self._kill_at = now + KILL_AFTER
        self._terminate(now)
