"""What handlers and listeners receive. To call a handler in a test, build its argument: `Job(data, attempt=2)`."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import KW_ONLY, dataclass, field
from typing import Any, Generic, TypeVar

from ._arguments import describe, to_seconds
from ._errors import Aborted, invalid
from ._handlers import Call, current
from ._native import is_traceparent
from .options import Duration

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Stored:
    """A message that a broker has confirmed."""

    id: str
    """A UUID, which stays the same across retries and brokers."""


@dataclass(frozen=True)
class Fence:
    """The lease of an exclusive partition. Within one `store` and partition, a later owner has a larger token."""

    store: str
    token: int


@dataclass(eq=False)
class _Message(Generic[T]):
    data: T
    """The decoded body."""
    _: KW_ONLY
    headers: Mapping[str, str] = field(default_factory=dict)
    """If a name repeats, this has its first value."""

    @property
    def trace(self) -> dict[str, str]:
        """The sender's trace context, for OpenTelemetry's `extract`. It is empty without a valid `traceparent`."""
        names = ("traceparent", "tracestate", "baggage") if is_traceparent(self.headers.get("traceparent", "")) else ()
        return {name: self.headers[name] for name in names if name in self.headers}


@dataclass(eq=False, kw_only=True)
class Published(_Message[T]):
    """A message from a broadcast channel."""

    id: str = ""
    key: str | None = None
    channel: str = ""


class _Handled(_Message[T]):
    _call: Call | None = None

    @property
    def aborted(self) -> Aborted | None:
        """Set at the handler's timeout, when a tracked job is cancelled, and when the grace period of a stop ends.

        A job keeps its slot and its key until the handler ends, and a success still counts. After a stop, that holds
        only within its timeout.
        """
        return self._call.aborted if self._call else None

    def raise_if_aborted(self) -> None:
        """Call this between the steps of a long `def` handler, because Python cannot stop a thread."""
        if self.aborted:
            raise self.aborted

    def __getstate__(self) -> dict[str, object]:
        """A copy, such as one for a process pool, has only the fields."""
        return vars(self) | {"_call": None}


class Request(_Handled[T]):
    """A request, as its server sees it."""


@dataclass(eq=False, kw_only=True)
class Job(_Handled[T]):
    """A delivered message. Returning from the handler acknowledges it, and raising an exception retries it."""

    id: str = ""
    """Stays the same across retries and brokers. It is empty if another program has stored an entry without an id."""
    key: str | None = None
    attempt: int = 1
    """Increases after a failure or a crash."""
    topic: str = ""
    group: str = ""
    task: str | None = None
    """The name of the task, or None in the handler of a group."""
    partition: int = 0
    fence: Fence | None = None
    """Set if the group has exclusive partitions."""
    _is_last_attempt = False

    def progress(self, percent: float) -> None:
        """Sets the progress in the job's status, from 0 to 100. A group with `track` stores it once a second."""
        if not isinstance(percent, (int, float)):
            raise invalid(f"the progress must be a number from 0 to 100, not {describe(percent)}")
        if self._call:
            self._call.progress(percent)

    def snooze(self, after: Duration) -> None:
        """Postpones the job without using an attempt, if the handler then returns."""
        if (seconds := to_seconds(after)) is None:
            raise invalid("snooze needs a duration, not None")
        if self._call:
            self._call.snooze(seconds)

    def _has_failed(self, error: BaseException) -> bool:
        return self._call is None or self._call.is_failure(error)


def current_job() -> Job[Any]:
    """Returns the job of the running task or group handler. The `data` of a task's job is a dict of its arguments.

    Elsewhere, as in a direct call of a task, it returns a dummy job: attempt 1, no id, and methods without an effect.
    """
    return current.get() or Job({})


def enter_job(call: Call, topic: str, group: str, details: Any, data: T) -> Job[T]:
    """Builds the job of a call from the details of its event, and makes it the current one."""
    # The constructor would first set each field to its default.
    job: Job[T] = Job.__new__(Job)
    job.id, job.key, headers, job.attempt, job.partition, fence, job._is_last_attempt, task = details
    job.data, job.topic, job.group = data, topic, group
    job.task, job._call = task or None, call
    job.headers = to_headers(headers) if headers else {}
    job.fence = Fence(fence[0], int(fence[1])) if fence else None
    current.set(job)
    return job


def to_headers(pairs: list[tuple[str, str]]) -> dict[str, str]:
    return dict(pairs + pairs[::-1]) if pairs else {}
