"""Enqueues tasks, and looks up their results."""

from __future__ import annotations

import logging
import time
from collections.abc import Iterator
from dataclasses import replace
from functools import cache
from typing import Any

from django.core import checks
from django.tasks import DEFAULT_TASK_QUEUE_NAME, Task, TaskResult
from django.tasks.backends.base import BaseTaskBackend
from django.tasks.exceptions import InvalidTask, InvalidTaskBackend, TaskResultDoesNotExist
from django.tasks.signals import task_enqueued

import flota

from .._errors import invalid
from .._log import log
from ._history import History
from ._queues import Write
from ._registry import declared, declared_queues, discover, register, scan_modules
from ._results import ID, Call, from_call, from_status, new_id, route, to_datetime, to_json
from ._schedules import Schedule, message_id
from ._settings import Settings, identity

# How much longer than `track` the brokers remember the name of a queue that nothing declares.
_DIRECTORY_SECONDS = 30 * 24 * 3600.0

# Django creates a backend for each thread or context. Those with equal settings share one client.
_settings: dict[str, Settings] = {}
_discover_once = cache(discover)


class Backend(BaseTaskBackend):
    """Sends each task to the topic that is named after its queue, for the group `django`.

    The `OPTIONS` `connect`, `topic` and `group` are the keyword arguments of `flota.connect`, `Fleet.topic` and
    `Topic.group`. The group's `track` defaults to a day, and `None` turns results off. Its `handler_timeout` and
    `grace` default to an hour. `queues` maps the name of a queue to its own `topic` and `group`. `schedules` maps a
    name to a `task`, its `args`, `kwargs` and `queue`, and the timing options of `Topic.recur`. In `connect`, each
    `middleware` and the `credentials` may be a dotted path.

    The message id of an enqueued task is `flota.unique_id(result.id)`.
    """

    supports_defer = True
    supports_async_task = True

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        key = repr((alias, identity(params)))
        # A fleet is lazy, so the one that loses a race has started nothing.
        self._settings = _settings.get(key) or _settings.setdefault(key, Settings(alias, params))
        super().__init__(alias, params)
        self.supports_get_result = self._settings.has_results

    @property
    def fleet(self) -> flota.Fleet:
        """The fleet that sends and runs this backend's tasks. Its `health` covers the workers of this process."""
        return self._settings.fleet

    def group(self, queue: str = DEFAULT_TASK_QUEUE_NAME) -> flota.Group[Any]:
        """Returns the group of a queue, for its `counts`, `dead_letters`, `replay`, `pause` and `resume`.

        Raises `InvalidInput` for a queue that `QUEUES` does not allow.
        """
        try:
            self._settings.expect_allowed(queue)
        except ValueError as error:
            raise invalid(str(error)) from None
        return self._settings.queue(queue).group

    def check(self, **kwargs: Any) -> list[checks.CheckMessage]:
        """Reports wrong dotted paths and schedules to `manage.py check`."""
        try:
            _ = self.fleet
        except InvalidTaskBackend as error:
            return [checks.Error(str(error), id="flota.E002")]
        errors: list[checks.CheckMessage] = []
        for name in self._settings.schedules:
            try:
                Schedule(self._settings, name)
            except InvalidTaskBackend as error:
                errors.append(checks.Error(str(error), id="flota.E001"))
        return errors

    def validate_task(self, task: Task[..., Any]) -> None:
        """Also registers the task, because Django calls this for each declaration."""
        super().validate_task(task)
        if not isinstance(task.queue_name, str):
            raise InvalidTask(f"queue_name must be a str, not {task.queue_name!r}.")
        register(task)
        if self._settings.consumed and task.queue_name not in self._settings.consumed:
            _report_unconsumed(self.alias, task.queue_name)

    def enqueue(self, task: Task[Any, Any], args: list[Any], kwargs: dict[str, Any]) -> TaskResult[Any, Any]:
        """Returns once a broker has stored the task. Raises the errors of `Topic.send`."""
        call, options = self._message(task, args, kwargs)
        for note in self._write_notes(task.queue_name, call):
            note.wait()
        self._settings.queue(task.queue_name).sender(call.task).send(call, options)
        result = from_call(task, call)
        task_enqueued.send(type(self), task_result=result)
        return result

    async def aenqueue(self, task: Task[Any, Any], args: list[Any], kwargs: dict[str, Any]) -> TaskResult[Any, Any]:
        """The asynchronous form of `enqueue`."""
        call, options = self._message(task, args, kwargs)
        for note in self._write_notes(task.queue_name, call):
            await note.await_()
        await self._settings.queue(task.queue_name).sender(call.task).asend(call, options)
        result = from_call(task, call)
        await task_enqueued.asend(type(self), task_result=result)
        return result

    def _message(self, task: Task[..., Any], args: list[Any], kwargs: dict[str, Any]) -> tuple[Call, dict[str, Any]]:
        self.validate_task(task)
        if task.queue_name not in self._known_queues():
            _report_if_undeclared(self.alias, task.queue_name)
        at = task.run_after.astimezone() if task.run_after else None
        call = Call(new_id(task), task.module_path, to_json(args), to_json(kwargs), at.timestamp() if at else None)
        # Without a unique name, a job queued before the first worker would look like one that does not exist.
        return call, {"unique": call.id, "at": at}

    def _write_notes(self, name: str, call: Call) -> Iterator[Write]:
        """These must precede the message, or one could overwrite what a fast worker has noted."""
        if not (queue := self._settings.queue(name)).is_tracked:
            return
        delay = max((call.run_after or 0) - time.time(), 0)
        if (history := History.of(call.args, call.kwargs)).args or history.kwargs:
            yield queue.set_note(flota.unique_id(call.id), history.encode(), delay)
        if name not in self._known_queues():
            id, text = flota.unique_id(route(name, call.task)), name.encode(errors="surrogatepass")
            yield self._settings.directory.set_note(id, text, delay + _DIRECTORY_SECONDS)

    def get_result(self, result_id: str) -> TaskResult[..., Any]:
        """Returns the result. It has `args` and `kwargs` only if they take at most 4 KiB as JSON.

        Raises `TaskResultDoesNotExist` for an unknown or expired id, and `FlotaError` if an unavailable broker may
        have the task.
        """
        if not self.supports_get_result:
            return super().get_result(result_id)
        task = self._task_of(result_id)
        if not (queue := self._settings.queue(task.queue_name)).is_tracked:
            raise NotImplementedError(f"The queue {queue.name!r} keeps no results, because its track is None.")
        id = message_id(self._settings, result_id)
        status = queue.status(id)
        if status.state != "unknown":
            return from_status(task, result_id, status, History.decode(queue.note(id)))
        if status.is_partial:
            raise flota.FlotaError("no_broker", f"the task {result_id} may be on a broker that is unavailable")
        raise TaskResultDoesNotExist(result_id)

    def _task_of(self, result_id: str) -> Task[..., Any]:
        _discover_once()
        if found := ID.fullmatch(str(result_id)):
            for queue in self._queues_of(found["route"]):
                for path, task in declared.copy().items():
                    if route(queue, path) == found["route"]:
                        return self._bind(task, queue)
        raise TaskResultDoesNotExist(result_id)

    def _queues_of(self, digest: str) -> Iterator[str]:
        """Yields the queues that a route may stand for, and asks the brokers last."""
        yield from self._known_queues()
        if not self.queues and self._settings.directory.is_tracked:
            yield self._settings.directory.note(flota.unique_id(digest)).decode(errors="surrogatepass")

    def _known_queues(self) -> set[str]:
        if self.queues:
            return self.queues
        own = (queue for backend, queue in declared_queues.copy() if backend == self.alias)
        return {DEFAULT_TASK_QUEUE_NAME, *self._settings.named, *own}

    def _bind(self, task: Task[..., Any], queue: str, run_after: float | None = None) -> Task[..., Any]:
        at = None if run_after is None else to_datetime(run_after)
        return replace(task, backend=self.alias, queue_name=queue, priority=0, run_after=at)


@cache
def _report_if_undeclared(alias: str, queue: str) -> None:
    scan_modules()
    if (alias, queue) not in declared_queues:
        _report_unconsumed(alias, queue)


@cache
def _report_unconsumed(alias: str, queue: str) -> None:
    message = (
        f"workers cannot know of the queue {queue!r} when they start, and consume it only if they are given its name; "
        f"add it to TASKS[{alias!r}]['OPTIONS']['queues']"
    )
    log(logging.WARNING, "queue_undeclared", message)
