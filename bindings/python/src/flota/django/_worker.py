"""Runs tasks."""

from __future__ import annotations

import logging
import os
import socket
import time
from functools import partial
from traceback import format_exc
from typing import Any

import django
from django.apps import apps
from django.db import close_old_connections
from django.tasks import TaskContext, TaskResultStatus, task_backends
from django.tasks.base import TaskError
from django.tasks.exceptions import InvalidTaskBackend
from django.tasks.signals import task_finished, task_started
from django.utils import timezone

import flota

from .._log import log
from .._verdicts import verdict_of
from ._backend import Backend
from ._registry import declared, discover
from ._results import ID, Call, Result, enqueued_at, from_call, to_json

_LOGGED = "_flota_logged_by_django"
_SNOOZE_SECONDS = 10
_DEPLOY_SECONDS = 24 * 3600


def worker(*queues: str, backend: str = "default") -> flota.Worker:
    """Returns a worker for these queues of a backend in `TASKS`, or for all of them. Sets Django up if necessary.

    Each attempt sends `task_started`, and the last one sends `task_finished`. An async task occupies a thread too.
    """
    if not apps.ready:
        django.setup()
    source = task_backends[backend]
    if not isinstance(source, Backend):
        raise InvalidTaskBackend(f"the BACKEND of TASKS[{backend!r}] is not flota.django.Backend")
    if unknown := set(queues) - source.queues:
        raise InvalidTaskBackend(f"TASKS[{backend!r}] has no queue {min(unknown)!r}, only {sorted(source.queues)}")
    discover()
    logging.getLogger("flota").addFilter(_is_new)
    names = sorted(set(queues) or source.queues)
    return flota.Worker(*(source._groups[name].handler(partial(_handle, source, name)) for name in names))


def _handle(backend: Backend, queue: str, job: flota.Job[Call]) -> dict[str, Any] | None:
    call = job.data
    if not ID.fullmatch(call.id):
        raise flota.Reject(f"{call.id!r:.100} is not the id of a task")
    if call.task not in declared:
        _postpone(job)
        return None
    result = from_call(backend._bind(declared[call.task], queue, call.run_after), call)
    close_old_connections()
    try:
        return _attempt(backend, result, job)
    finally:
        close_old_connections()


def _postpone(job: flota.Job[Call]) -> None:
    """Leaves an unknown task to the newer workers of a rolling deploy, until none can be expected."""
    reason = f"the task {job.data.task!r:.200} is not declared in this worker"
    if time.time() > max(enqueued_at(job.data.id), job.data.run_after or 0) + _DEPLOY_SECONDS:
        raise flota.Reject(reason)
    log(logging.WARNING, "task_unknown", f"{reason}, and is postponed; unless it is new, import it in a tasks.py")
    job.snooze(_SNOOZE_SECONDS)


def _attempt(backend: Backend, result: Result, job: flota.Job[Call]) -> dict[str, Any]:
    started, worker_id = timezone.now(), f"{socket.gethostname()}:{os.getpid()}"
    result._set(status=TaskResultStatus.RUNNING, started_at=started, last_attempted_at=started)
    result._set(worker_ids=["unknown"] * (job.attempt - 1) + [worker_id])  # Django counts these as the attempts.
    # A receiver that fails must not repeat the task.
    task_started.send_robust(type(backend), task_result=result)
    context: list[object] = [TaskContext(task_result=result)] if result.task.takes_context else []
    try:
        value = _checked(result.task.call(*context, *result.args, **result.kwargs))
    except BaseException as error:
        if not job._is_last_attempt and not isinstance(verdict_of(error), flota.Reject):
            raise
        path = f"{type(error).__module__}.{type(error).__qualname__}"
        failure = TaskError(exception_class_path=path, traceback=format_exc())
        result._set(status=TaskResultStatus.FAILED, finished_at=timezone.now(), errors=[failure])
        task_finished.send_robust(type(backend), task_result=result)
        vars(error)[_LOGGED] = logging.getLogger("django.tasks").isEnabledFor(logging.ERROR)
        raise
    finished = timezone.now()
    result._set(status=TaskResultStatus.SUCCESSFUL, finished_at=finished, _return_value=value)
    task_finished.send_robust(type(backend), task_result=result)
    return {"value": value, "started": started.timestamp(), "finished": finished.timestamp(), "worker": worker_id}


def _checked(value: object) -> Any:
    try:
        return to_json(value)
    except Exception as error:
        raise error from flota.Reject("the return value is not JSON; the task has run, so it is not retried")


def _is_new(record: logging.LogRecord) -> bool:
    """Drops Flota's report of a task's last failure, which Django logs on `task_finished`."""
    return not (record.exc_info and getattr(record.exc_info[1], _LOGGED, False))
