"""The types of middleware."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Protocol, TypeAlias

if TYPE_CHECKING:
    from ._messages import Job

# The default of the core's `limits.headers`.
MAX_HEADERS = 100


class Outgoing:
    """A message that is about to be sent, or all messages of a bulk send."""

    __slots__ = ("_count", "_id", "_room", "_task", "_topic", "headers")

    def __init__(self, topic: str, task: str | None = None, headers: Mapping[str, str] | None = None) -> None:
        self._topic, self._task = topic, task
        self.headers: dict[str, str] = dict(headers) if headers else {}
        """A copy of the options `headers` and `trace`, which a middleware can change before it yields."""
        self._count: int | None = None
        self._id: str | None = None
        self._room = MAX_HEADERS - (task is not None)

    @property
    def topic(self) -> str:
        return self._topic

    @property
    def task(self) -> str | None:
        return self._task

    def _add_trace(self, headers: Mapping[str, str]) -> None:
        """Tracing must not make a send fail with too many headers."""
        if len(self.headers.keys() | headers.keys()) <= self._room:
            self.headers.update(headers)


# Not frozen, which would make each one three times as expensive.
@dataclass(slots=True)
class Outcome:
    """How an attempt at a job has ended, once a broker has confirmed it."""

    topic: str
    group: str
    task: str | None
    id: str
    attempt: int
    state: str
    """`done`, `retrying`, `dead`, `cancelled` or `expired`."""
    error: str | None
    """Why the job has failed: one line, followed by the traceback if there is one."""
    duration: float | None
    """The seconds in the handler, or None if the job has reached none."""


class _AroundJob(Protocol):
    def around_job(self, job: Job[Any], /) -> AbstractContextManager[object, Any]: ...


class _AroundSend(Protocol):
    def around_send(self, message: Outgoing, /) -> AbstractContextManager[object, Any]: ...


class _OnOutcome(Protocol):
    def on_outcome(self, outcome: Outcome, /) -> object: ...


Middleware: TypeAlias = _AroundJob | _AroundSend | _OnOutcome
"""An object or a module with at least one of these methods.

- `around_job(job)` returns a context manager for one call of a handler. Its errors count as the handler's,
  and it cannot suppress one.
- `around_send(message)` returns a context manager for one send to a topic. An error on entering prevents the send.
- `on_outcome(outcome)` runs on a thread of its own, for each job that this process has settled.
"""
