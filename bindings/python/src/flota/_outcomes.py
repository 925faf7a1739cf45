"""Calls `on_outcome` on a thread of its own, so that a slow hook delays neither jobs nor logs."""

import logging
import math
import os
import time
import weakref
from collections import deque
from collections.abc import Callable, Sequence
from contextvars import ContextVar
from functools import partial
from typing import Any

from . import _django
from ._errands import Errands
from ._hooks import log_failure
from ._log import log
from ._middleware import Outcome
from ._receiver import Receiver

# As in the bridge, which limits only the outcomes that the client's thread has not taken.
MAX_BACKLOG = 10_000
WARNING_PAUSE_SECONDS = 60.0

reporting: ContextVar[Outcomes] = ContextVar("reporting")
"""In `on_outcome`, its caller."""

_all: weakref.WeakSet[Outcomes] = weakref.WeakSet()


class Outcomes:
    def __init__(self, hooks: Sequence[Callable[[Outcome], object]], receiver: Receiver) -> None:
        self._hooks, self.errands = hooks, Errands(receiver)
        self.has_hooks = bool(hooks)
        self._backlog: deque[list[Any]] = deque()
        self._dropped, self._warn_at = 0, -math.inf
        _all.add(self)

    def add(self, _: int, batch: list[list[Any]]) -> None:
        if kept := batch[: MAX_BACKLOG - len(self._backlog)]:
            self._backlog.extend(kept)
            self.errands.add(partial(_django.run, self._report, len(kept)))
        self._dropped += len(batch) - len(kept)
        if self._dropped and time.monotonic() >= self._warn_at:
            self._warn()

    def finish(self) -> None:
        """Waits for the last outcomes, and reports those that the hooks are too slow for."""
        if not self.errands.catch_up():
            self._dropped += len(self._backlog)
            self._backlog.clear()
        if self._dropped:
            self._warn()

    def _warn(self) -> None:
        count, self._dropped, self._warn_at = self._dropped, 0, time.monotonic() + WARNING_PAUSE_SECONDS
        message = f"dropped {count} outcome(s); the jobs are not affected; make the middleware's on_outcome faster"
        log(logging.WARNING, "outcomes_dropped", message)

    def _report(self, count: int) -> None:
        reporting.set(self)
        for _ in range(count):
            try:
                outcome = Outcome(*self._backlog.popleft())
            except IndexError:
                return
            for hook in self._hooks:
                try:
                    hook(outcome)
                except BaseException as error:
                    log_failure(f"on_outcome has failed for the job {outcome.id} of {outcome.topic}", error)


def _leave_to_parent() -> None:
    """A forked child inherits greenlets, which would report the parent's outcomes again."""
    for outcomes in _all:
        outcomes._backlog.clear()


os.register_at_fork(after_in_child=_leave_to_parent)
