"""The stored form of a task and of its result."""

from __future__ import annotations

import hashlib
import json
import re
import secrets
import time
from collections.abc import Mapping
from datetime import datetime
from typing import Any

import msgspec
from django.tasks import Task, TaskResult, TaskResultStatus
from django.tasks.base import TaskError
from django.utils import timezone
from django.utils.json import normalize_json

import flota

from ._history import Attempt, History

# A job's status lacks its message, so the id carries a digest of the queue and the task, and the time of enqueueing.
# Django allows fewer than 64 characters.
ID = re.compile(r"(?P<route>[0-9a-f]{16})-(?P<micros>[0-9]{16})-[0-9a-f]{24}")
# How the dispatcher begins the reason for which it postpones a task.
_POSTPONED = "cannot read the task "
_CRASHED = "the attempt has left no error, probably because its worker died"


class Call(msgspec.Struct):
    """The body of a message."""

    id: str
    task: str
    args: list[Any]
    kwargs: dict[str, Any]
    run_after: float | None = None


class Result(TaskResult):  # type: ignore[type-arg]  # Only the stubs are generic.
    """Tells a lost return value, which is `...`, from `None`."""

    @property
    def return_value(self) -> Any:
        if (value := super().return_value) is ...:
            raise ValueError("the task has succeeded, but its return value was not stored; the limit is 64 KiB")
        return value

    def _set(self, **fields: object) -> None:
        for name, value in fields.items():
            object.__setattr__(self, name, value)


def route(queue: str, path: str) -> str:
    return hashlib.sha256(f"{queue} {path}".encode(errors="surrogatepass")).hexdigest()[:16]


def new_id(task: Task[..., Any]) -> str:
    return f"{route(task.queue_name, task.module_path)}-{time.time_ns() // 1000:016}-{secrets.token_hex(12)}"


def micros_of(result_id: str) -> int:
    return int(result_id.split("-")[1])


def to_datetime(timestamp: float) -> datetime:
    """Returns an aware or a naive time, according to `USE_TZ`."""
    return datetime.fromtimestamp(timestamp, timezone.now().tzinfo)


def to_json(value: object) -> Any:
    """Also converts what Django accepts and msgspec does not, such as a `SafeString`."""
    return json.loads(json.dumps(normalize_json(value), allow_nan=False))


def from_call(task: Task[..., Any], call: Call) -> Result:
    return Result(
        task=task,
        id=call.id,
        status=TaskResultStatus.READY,
        enqueued_at=to_datetime(micros_of(call.id) / 1e6),
        started_at=None,
        finished_at=None,
        last_attempted_at=None,
        args=call.args,
        kwargs=call.kwargs,
        backend=task.backend,
        errors=[],
        worker_ids=[],
    )


def from_status(task: Task[..., Any], result_id: str, status: flota.JobStatus, history: History) -> Result:
    result = from_call(task, Call(result_id, task.module_path, history.args, history.kwargs))
    count, reason = status.attempt or 0, status.error
    if not status.is_final and reason and reason.startswith(_POSTPONED):
        count, reason = max(count - 1, 0), None
    # The record and the note are written separately, so either can be ahead.
    known = {attempt.number: attempt for attempt in history.attempts if attempt.number <= count}
    last = known.get(count)
    if status.state == "done":
        result._set(status=TaskResultStatus.SUCCESSFUL, _return_value=...)
        if record := status.result:
            known[count] = Attempt(count, record["worker"], record["started"])
            result._set(_return_value=record["value"], finished_at=to_datetime(record["finished"]))
    elif status.is_final:
        reason = reason or status.state
        finished = to_datetime(last.failed) if last and last.failed else None
        result._set(status=TaskResultStatus.FAILED, finished_at=finished)
    elif status.state in ("running", "stalled"):
        result._set(status=TaskResultStatus.RUNNING)
    add_attempts(result, count, known)
    if result.status in (TaskResultStatus.READY, TaskResultStatus.FAILED):
        if last and last.error:
            result.errors.append(error_of(last))
        # A task that is cancelled or expires between two attempts gets an entry for that too.
        is_explained = last and last.error and (status.error or last.error == "flota.Aborted")
        if reason and not is_explained:
            result.errors.append(_error(reason))
    return result


def add_attempts(result: Result, count: int, known: Mapping[int, Attempt]) -> None:
    """Sets the times and the workers of `count` attempts, and the errors of all but the last.

    An attempt that no note describes, such as one by an older release, has no error.
    """
    attempts = [known.get(number) for number in range(1, count + 1)]
    result._set(worker_ids=[attempt.worker if attempt else "unknown" for attempt in attempts])
    result._set(errors=[error_of(it) if it.error else _error(_CRASHED) for it in attempts[:-1] if it])
    if starts := [attempt.started for attempt in attempts if attempt]:
        result._set(started_at=to_datetime(starts[0]), last_attempted_at=to_datetime(starts[-1]))


def error_of(attempt: Attempt) -> TaskError:
    return TaskError(exception_class_path=attempt.error, traceback=attempt.traceback)


def _error(reason: str) -> TaskError:
    summary, _, traceback = reason.partition("\n")
    name = summary.partition(":")[0]
    # The summary starts with a class, except for `Reject`, `Retry`, crashes and cancellations.
    if re.search(rf"^[ |]*{re.escape(name)}(:|$)", traceback, re.MULTILINE):
        return TaskError(exception_class_path=name if "." in name else f"builtins.{name}", traceback=traceback)
    return TaskError(exception_class_path="flota.FlotaError", traceback=reason)
