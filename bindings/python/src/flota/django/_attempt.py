"""Runs one attempt of a task, sends Django's signals for it, and records it."""

from __future__ import annotations

import inspect
import logging
import os
import socket
import time
from functools import partial
from traceback import format_exc, walk_tb
from typing import Any

from django.tasks import Task, TaskContext, TaskResultStatus
from django.tasks.signals import task_finished, task_started

import flota

from .._log import log
from .._verdicts import Unreadable, verdict_of
from ._backend import Backend
from ._history import Attempt, History
from ._loop import run_async
from ._queues import SLACK_SECONDS, TaskQueue, Write
from ._registry import declared, mismatch
from ._results import ID, Call, add_attempts, error_of, from_call, to_datetime, to_json

LOGGED = "_flota_logged_by_django"


def handle(backend: Backend, queue: TaskQueue, job: flota.Job[Call]) -> dict[str, Any]:
    """Returns the job's stored result."""
    call = job.data
    if not ID.fullmatch(call.id):
        raise flota.Reject(f"{call.id!r:.100} is not the id of a task")
    if (task := declared.get(call.task)) is None:
        raise Unreadable("it is not declared in this worker; unless it is new, import it in a tasks.py")
    if reason := mismatch(task, call.args, call.kwargs):
        raise Unreadable(reason)
    return _Run(type(backend), queue, backend._bind(task, queue.name, call.run_after), job).run()


class _Run:
    def __init__(self, sender: type[Backend], queue: TaskQueue, task: Task[..., Any], job: flota.Job[Call]) -> None:
        self._sender, self._queue, self._task, self._job = sender, queue, task, job
        self._result = from_call(task, job.data)
        self._history = History.of(job.data.args, job.data.kwargs)
        self._history.attempts = self._earlier_attempts()
        self._attempt = Attempt(job.attempt, f"{socket.gethostname()}:{os.getpid()}", time.time())
        self._history.attempts.append(self._attempt)
        self._write: Write | None = None

    def run(self) -> dict[str, Any]:
        result, attempt = self._result, self._attempt
        result._set(status=TaskResultStatus.RUNNING)
        add_attempts(result, attempt.number, {it.number: it for it in self._history.attempts})
        self._record()
        # A receiver that fails must not repeat the task.
        task_started.send_robust(self._sender, task_result=result)
        try:
            value = _checked(self._call())
        except BaseException as error:
            self._on_error(error)
            raise
        if self._job._call and self._job._call._snooze is not None:
            return {}  # The task has postponed itself through `flota.current_job()`.
        finished = time.time()
        if finished - attempt.started > SLACK_SECONDS:
            self._record()
        result._set(status=TaskResultStatus.SUCCESSFUL, finished_at=to_datetime(finished), _return_value=value)
        task_finished.send_robust(self._sender, task_result=result)
        return {"value": value, "started": attempt.started, "finished": finished, "worker": attempt.worker}

    def _call(self) -> object:
        task, result = self._task, self._result
        args = [TaskContext(task_result=result), *result.args] if task.takes_context else result.args
        if inspect.iscoroutinefunction(task.func):
            return run_async(partial(task.acall, *args, **result.kwargs), self._job)
        return task.call(*args, **result.kwargs)

    def _on_error(self, error: BaseException) -> None:
        job, attempt, result = self._job, self._attempt, self._result
        may_be_mismatch = isinstance(error, TypeError) and not _has_entered(self._task, error)
        if may_be_mismatch and (reason := mismatch(self._task, job.data.args, job.data.kwargs, unwrap=True)):
            raise Unreadable(reason) from error
        verdict, aborted = verdict_of(error), job.aborted.code if job.aborted else None
        if verdict is None and aborted == "stopped":
            return  # Another worker repeats this attempt.
        attempt.failed, attempt.traceback = time.time(), format_exc()
        attempt.error = _class_path(type(error))
        result.errors.append(error_of(attempt))
        is_final = job._is_last_attempt or isinstance(verdict, flota.Reject) or aborted == "cancelled"
        self._record(0 if is_final else getattr(verdict, "after", None) or self._queue.longest_backoff)
        # Whoever learns of the failure, including the next attempt, must find it in the note.
        self._await_record()
        if is_final:
            result._set(status=TaskResultStatus.FAILED, finished_at=to_datetime(attempt.failed))
            task_finished.send_robust(self._sender, task_result=result)
            vars(error)[LOGGED] = logging.getLogger("django.tasks").isEnabledFor(logging.ERROR)

    def _earlier_attempts(self) -> list[Attempt]:
        if self._job.attempt == 1 or not self._queue.is_tracked:
            return []
        try:
            attempts = History.decode(self._queue.note(self._job.id)).attempts
        except flota.FlotaError as error:
            message = f"the result of the job {self._job.id} will lack its earlier attempts: {error}"
            log(logging.WARNING, "result_not_stored", message)
            return []
        return [attempt for attempt in attempts if attempt.number < self._job.attempt]

    def _record(self, delay_seconds: float = 0) -> None:
        """Does not wait for this write, but keeps it from overtaking the previous one."""
        if self._queue.is_tracked and self._job.id:
            self._await_record()
            self._write = self._queue.set_note(self._job.id, self._history.encode(), delay_seconds)

    def _await_record(self) -> None:
        if self._write:
            self._write.wait()


def _has_entered(task: Task[..., Any], error: BaseException) -> bool:
    """Whether the error has passed through the task's own function, and not only through its decorators."""
    code = getattr(inspect.unwrap(task.func), "__code__", None)
    return any(frame.f_code is code for frame, _ in walk_tb(error.__traceback__))


def _class_path(kind: type[BaseException]) -> str:
    is_flotas = getattr(flota, kind.__name__, None) is kind
    return f"{'flota' if is_flotas else kind.__module__}.{kind.__qualname__}"


def _checked(value: object) -> Any:
    try:
        return to_json(value)
    except Exception as error:
        raise error from flota.Reject("the return value is not JSON; the task has run, so it is not retried")
