"""Enqueues tasks, and looks up their results."""

from __future__ import annotations

from dataclasses import replace
from functools import cache
from typing import Any

from django.tasks import Task, TaskResult
from django.tasks.backends.base import BaseTaskBackend
from django.tasks.exceptions import InvalidTaskBackend, TaskResultDoesNotExist
from django.tasks.signals import task_enqueued

import flota

from ._registry import declared, discover
from ._results import ID, Call, from_call, from_status, new_id, route, to_datetime, to_json

_GROUP_DEFAULTS = {"track": "24h", "handler_timeout": "1h", "grace": "1h"}

# Django creates a backend for each thread or context. Those with equal settings share one client.
_clients: dict[str, tuple[dict[str, flota.Topic[Call]], dict[str, flota.Group[Call]]]] = {}
_discover_once = cache(discover)


class Backend(BaseTaskBackend):
    """Sends each task to the topic that is named after its queue, for the group `django`.

    The `OPTIONS` are `connect`, `topic` and `group`: the keyword arguments of `flota.connect`, `Fleet.topic` and
    `Topic.group`. The group's `track` defaults to a day, and `None` turns results off. Its `handler_timeout` and
    `grace` default to an hour. The message id of a result is `flota.unique_id(result.id)`.
    """

    supports_defer = True
    supports_async_task = True

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        super().__init__(alias, params)
        key = repr((alias, params))
        try:
            self._group_options: dict[str, Any] = {**_GROUP_DEFAULTS, **self.options.get("group", {})}
            # A fleet is lazy, so the one that loses a race has started nothing.
            self._topics, self._groups = _clients.get(key) or _clients.setdefault(key, self._connect(params))
        except (TypeError, ValueError, flota.InvalidInput) as error:
            raise InvalidTaskBackend(f"TASKS[{alias!r}]: {error}") from error
        self.supports_get_result = self._group_options["track"] is not None

    def _connect(self, params: dict[str, Any]) -> tuple[dict[str, flota.Topic[Call]], dict[str, flota.Group[Call]]]:
        for given, known in (params, ("BACKEND", "QUEUES", "OPTIONS")), (self.options, ("connect", "topic", "group")):
            if unknown := given.keys() - known:
                raise ValueError(f"unknown key {min(unknown)!r}; the keys are {', '.join(known)}")
        if not self.queues or isinstance(params.get("QUEUES"), str):
            raise ValueError(f"QUEUES must list every queue, not be {params['QUEUES']!r}")
        fleet = flota.connect(**self.options.get("connect", {}))
        topics = {queue: fleet.topic(queue, Call, **self.options.get("topic", {})) for queue in self.queues}
        return topics, {queue: topic.group("django", **self._group_options) for queue, topic in topics.items()}

    def validate_task(self, task: Task[..., Any]) -> None:
        """Also registers the task, because Django calls this for each declaration."""
        super().validate_task(task)
        declared[task.module_path] = task

    def enqueue(self, task: Task[Any, Any], args: list[Any], kwargs: dict[str, Any]) -> TaskResult[Any, Any]:
        """Returns once a broker has stored the task. Raises the errors of `Topic.send`."""
        call, options = self._message(task, args, kwargs)
        self._topics[task.queue_name].send(call, **options)
        result = from_call(task, call)
        task_enqueued.send(type(self), task_result=result)
        return result

    async def aenqueue(self, task: Task[Any, Any], args: list[Any], kwargs: dict[str, Any]) -> TaskResult[Any, Any]:
        """The asynchronous form of `enqueue`."""
        call, options = self._message(task, args, kwargs)
        await self._topics[task.queue_name].asend(call, **options)
        result = from_call(task, call)
        await task_enqueued.asend(type(self), task_result=result)
        return result

    def _message(self, task: Task[..., Any], args: list[Any], kwargs: dict[str, Any]) -> tuple[Call, dict[str, Any]]:
        self.validate_task(task)
        at = task.run_after.astimezone() if task.run_after else None
        call = Call(new_id(task), task.module_path, to_json(args), to_json(kwargs), at.timestamp() if at else None)
        # Without a unique name, a job queued before the first worker would look like one that does not exist.
        return call, {"unique": call.id, "at": at}

    def get_result(self, result_id: str) -> TaskResult[..., Any]:
        """Returns a result without `args` and `kwargs`. Only a success has times of execution and its worker's id, and
        only a task whose latest attempt has failed has an error. Its class is `FlotaError` after `Reject` or a crash.

        Raises `TaskResultDoesNotExist` for an unknown or expired id, and `FlotaError` if an unavailable broker may
        have the task.
        """
        if not self.supports_get_result:
            return super().get_result(result_id)
        task = self._task_of(result_id)
        status = self._groups[task.queue_name].status(flota.unique_id(result_id))
        if status.state != "unknown":
            return from_status(task, result_id, status)
        if status.is_partial:
            raise flota.FlotaError("no_broker", f"the task {result_id} may be on a broker that is unavailable")
        raise TaskResultDoesNotExist(result_id)

    def _task_of(self, result_id: str) -> Task[..., Any]:
        _discover_once()
        if found := ID.fullmatch(result_id):
            for path, task in declared.copy().items():
                for queue in self.queues:
                    if route(queue, path) == found["route"]:
                        return self._bind(task, queue)
        raise TaskResultDoesNotExist(result_id)

    def _bind(self, task: Task[..., Any], queue: str, run_after: float | None = None) -> Task[..., Any]:
        at = None if run_after is None else to_datetime(run_after)
        return replace(task, backend=self.alias, queue_name=queue, priority=0, run_after=at)
