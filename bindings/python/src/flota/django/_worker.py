"""Builds the worker of a backend."""

from __future__ import annotations

import logging
from functools import partial

import django
from django.apps import apps
from django.tasks import task_backends
from django.tasks.exceptions import InvalidTaskBackend

import flota

from ._attempt import LOGGED, handle
from ._backend import Backend
from ._queues import TaskQueue
from ._registry import discover
from ._schedules import Schedule


def worker(*queues: str, backend: str = "default") -> flota.Worker:
    """Returns a worker for these queues of a backend in `TASKS`, or for all of them. Sets Django up if necessary.

    The worker also runs the schedules of its queues. If `QUEUES` is empty, "all" means `default` and the queues that
    the options or the declared tasks name. Each attempt sends `task_started`, and the last one sends `task_finished`.
    """
    if not apps.ready:
        django.setup()
    source = task_backends[backend]
    if not isinstance(source, Backend):
        raise InvalidTaskBackend(f"the BACKEND of TASKS[{backend!r}] is not flota.django.Backend")
    settings = source._settings
    with settings.at():
        names = {settings.expect_allowed(name) for name in queues}
    settings.consumed = set()
    discover()
    schedules = [Schedule(settings, name) for name in settings.schedules]
    if not names:
        names = settings.consumed = source._known_queues() | {schedule.queue for schedule in schedules}
    by_topic: dict[str, TaskQueue] = {}
    for queue in map(settings.queue, sorted(names)):
        if (other := by_topic.setdefault(queue.topic.name, queue)) is not queue:
            raise InvalidTaskBackend(f"the queues {other.name!r} and {queue.name!r} have the same topic; rename one")
    logging.getLogger("flota").addFilter(_is_new)
    return flota.Worker(
        *(queue.handler(partial(handle, source, queue)) for queue in by_topic.values()),
        *(schedule.handler() for schedule in schedules if schedule.queue in names),
    )


def _is_new(record: logging.LogRecord) -> bool:
    """Drops Flota's report of a task's last failure, which Django logs on `task_finished`."""
    return not (record.exc_info and getattr(record.exc_info[1], LOGGED, False))
