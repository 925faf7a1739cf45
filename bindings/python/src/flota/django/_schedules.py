"""The schedules in a backend's settings."""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Any

from django.tasks import Task
from django.utils.module_loading import import_string

import flota

from .._arguments import describe
from ._queues import NAME
from ._registry import declared, mismatch
from ._results import Call, micros_of, route, to_json
from ._settings import Settings

_EPOCH = datetime.fromtimestamp(0, UTC)


class Schedule:
    """Imports its task, so it needs the apps to be ready. Raises `InvalidTaskBackend`."""

    def __init__(self, settings: Settings, name: str) -> None:
        options = {key: value for key, value in settings.schedules[name].items() if value is not None}
        with settings.at("OPTIONS", "schedules", name):
            task = _import(options.pop("task", None))
            self._name, self._path = name, task.module_path
            self._args, self._kwargs = to_json(options.pop("args", [])), to_json(options.pop("kwargs", {}))
            if not isinstance(self._args, list) or not isinstance(self._kwargs, dict):
                raise ValueError("args must be a list, and kwargs a dict")
            if reason := mismatch(task, self._args, self._kwargs):
                raise ValueError(f"the arguments do not fit {self._path}: {reason}")
            self.queue = settings.expect_allowed(options.pop("queue", task.queue_name))
            headers = {"flota-task": self._path} if NAME.fullmatch(self._path) else None
            self._recurring = settings.queue(self.queue).topic.recur(name, headers=headers, **options)
        declared.setdefault(self._path, task)

    def handler(self) -> Callable[[datetime], Call]:
        return self._recurring.handler(self._call)

    def _call(self, tick: datetime) -> Call:
        """Every worker builds the same body for a tick."""
        micros = (tick - _EPOCH) // timedelta(microseconds=1)
        id = f"{route(self.queue, self._path)}-{micros:016}-{_suffix(self._name)}"
        return Call(id, self._path, self._args, self._kwargs)


def message_id(settings: Settings, result_id: str) -> str:
    """The scheduler chooses the id of a tick's message. The end of the result's id tells which schedule it was."""
    for name in settings.schedules:
        if result_id.endswith(_suffix(name)):
            tick = _EPOCH + timedelta(microseconds=micros_of(result_id))
            text = tick.isoformat(timespec="milliseconds" if tick.microsecond else "seconds")
            return flota.unique_id(f"{name}@{text.removesuffix('+00:00')}Z")
    return flota.unique_id(result_id)


def _suffix(name: str) -> str:
    return hashlib.sha256(name.encode(errors="surrogatepass")).hexdigest()[:24]


def _import(path: object) -> Task[..., Any]:
    if not isinstance(path, str):
        raise ValueError(f"task must be a path such as 'shop.tasks.report', not {describe(path)}")
    try:
        task = import_string(path)
    except ImportError as error:
        raise ValueError(f"cannot import the task {path!r}: {error}") from error
    if not isinstance(task, Task):
        raise ValueError(f"{path} is not a task; decorate it with django.tasks.task")
    return task
