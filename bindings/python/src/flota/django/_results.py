"""The stored form of a task and of its result."""

from __future__ import annotations

import hashlib
import json
import re
import secrets
import time
from datetime import datetime
from typing import Any

import msgspec
from django.tasks import Task, TaskResult, TaskResultStatus
from django.tasks.base import TaskError
from django.utils import timezone
from django.utils.json import normalize_json

import flota

# A job's status lacks its message, so the id carries a digest of the queue and the task, and the time of enqueueing.
# Django allows fewer than 64 characters.
ID = re.compile(r"(?P<route>[0-9a-f]{16})-(?P<micros>[0-9]{16})-[0-9a-f]{24}")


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
    return hashlib.sha256(f"{queue} {path}".encode()).hexdigest()[:16]


def new_id(task: Task[..., Any]) -> str:
    return f"{route(task.queue_name, task.module_path)}-{time.time_ns() // 1000:016}-{secrets.token_hex(12)}"


def enqueued_at(result_id: str) -> float:
    return int(result_id.split("-")[1]) / 1e6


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
        enqueued_at=to_datetime(enqueued_at(call.id)),
        started_at=None,
        finished_at=None,
        last_attempted_at=None,
        args=call.args,
        kwargs=call.kwargs,
        backend=task.backend,
        errors=[],
        worker_ids=[],
    )


def from_status(task: Task[..., Any], result_id: str, status: flota.JobStatus) -> Result:
    result = from_call(task, Call(result_id, task.module_path, [], {}))
    result._set(worker_ids=["unknown"] * (status.attempt or 0))
    if status.state == "done":
        result._set(status=TaskResultStatus.SUCCESSFUL, _return_value=...)
        if record := status.result:
            started, finished = to_datetime(record["started"]), to_datetime(record["finished"])
            result._set(started_at=started, last_attempted_at=started, finished_at=finished)
            result._set(_return_value=record["value"], worker_ids=[*result.worker_ids[:-1], record["worker"]])
    elif status.is_final:
        result._set(status=TaskResultStatus.FAILED, errors=[_error(status.error or status.state)])
    elif status.state in ("running", "stalled"):
        result._set(status=TaskResultStatus.RUNNING)
    elif status.error:
        result._set(errors=[_error(status.error)])
    return result


def _error(reason: str) -> TaskError:
    summary, _, traceback = reason.partition("\n")
    name = summary.partition(":")[0]
    # The summary starts with a class, except for `Reject`, `Retry`, crashes and cancellations.
    if re.search(rf"^[ |]*{re.escape(name)}(:|$)", traceback, re.MULTILINE):
        return TaskError(exception_class_path=name if "." in name else f"builtins.{name}", traceback=traceback)
    return TaskError(exception_class_path="flota.FlotaError", traceback=reason)
