"""Reads one entry of the setting `TASKS`."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from django.tasks import DEFAULT_TASK_QUEUE_NAME
from django.tasks.exceptions import InvalidTask, InvalidTaskBackend

import flota

from .._arguments import describe
from ._queues import TaskQueue

_GROUP_DEFAULTS = {"track": "24h", "handler_timeout": "1h", "grace": "1h"}
_SCHEDULE_KEYS = ("task", "args", "kwargs", "queue", "every", "cron", "zone", "catch_up", "no_overlap")


class Settings:
    """The checked settings, with their client. Raises `InvalidTaskBackend`. It connects only on first use."""

    def __init__(self, alias: str, params: Mapping[str, Any]) -> None:
        self._alias = alias
        with self.at():
            _expect_dict(params, ("BACKEND", "QUEUES", "OPTIONS"))
        with self.at("QUEUES"):
            self.listed = _expect_names(params.get("QUEUES", [DEFAULT_TASK_QUEUE_NAME]))
        with self.at("OPTIONS"):
            options = _expect_dict(params.get("OPTIONS", {}), ("connect", "topic", "group", "queues", "schedules"))
        with self.at("OPTIONS", "connect"):
            self.fleet = flota.connect(**_expect_dict(options.get("connect", {})))
        self._topic, self._group = self._merge({}, _GROUP_DEFAULTS, options, "OPTIONS")
        with self.at("OPTIONS"):
            # Its notes name the queues that only an `enqueue` has mentioned. It carries no messages.
            self.directory = TaskQueue(self.fleet, DEFAULT_TASK_QUEUE_NAME, self._topic, self._group)
        self._queues: dict[str, TaskQueue] = {}
        for name, own in self._entries(options, "queues", ("topic", "group")).items():
            topic, group = self._merge(self._topic, self._group, own, "OPTIONS", "queues", name)
            with self.at("OPTIONS", "queues", name):
                self.expect_allowed(name)
                self._queues[name] = TaskQueue(self.fleet, name, topic, group)
        self.schedules = self._entries(options, "schedules", _SCHEDULE_KEYS)
        possible = [self.queue(name) for name in self.listed] or [self.directory, *self._queues.values()]
        self.has_results = any(queue.is_tracked for queue in possible)
        self.consumed: set[str] = set()
        """The queues of this process's worker, if it is meant to consume all."""
        self.named = {*self.listed, *self._queues}
        for name, schedule in self.schedules.items():
            with self.at("OPTIONS", "schedules", name):
                if schedule.get("queue") is not None:
                    self.named.add(self.expect_allowed(schedule["queue"]))

    def queue(self, name: str) -> TaskQueue:
        if name not in self._queues:
            self._queues.setdefault(name, TaskQueue(self.fleet, name, self._topic, self._group))
        return self._queues[name]

    def expect_allowed(self, queue: object) -> str:
        if not isinstance(queue, str):
            raise ValueError(f"the name of a queue must be a str, not {describe(queue)}")
        if self.listed and queue not in self.listed:
            raise ValueError(f"there is no queue {queue!r}, only {sorted(self.listed)}; add it to QUEUES")
        return queue

    @contextmanager
    def at(self, *keys: str) -> Iterator[None]:
        """Gives an error the place of its setting."""
        try:
            yield
        except (TypeError, ValueError, InvalidTask) as error:
            place = "".join(f"[{key!r}]" for key in (self._alias, *keys))
            raise InvalidTaskBackend(f"TASKS{place}: {error}") from error

    def _merge(
        self, topic: Mapping[str, Any], group: Mapping[str, Any], own: Mapping[str, Any], *place: str
    ) -> tuple[dict[str, Any], dict[str, Any]]:
        with self.at(*place, "topic"):
            topic = {**topic, **_expect_dict(own.get("topic", {}))}
        with self.at(*place, "group"):
            return topic, {**group, **_expect_dict(own.get("group", {}))}

    def _entries(self, options: Mapping[str, Any], key: str, known: Collection[str]) -> Mapping[str, Mapping[str, Any]]:
        with self.at("OPTIONS", key):
            entries = _expect_dict(options.get(key, {}))
        for name, entry in entries.items():
            with self.at("OPTIONS", key, name):
                _expect_dict(entry, known)
        return entries


def _expect_dict(value: object, known: Collection[str] = ()) -> Mapping[str, Any]:
    if not isinstance(value, Mapping):
        raise ValueError(f"must be a dict, not {describe(value)}")
    for key in value:
        if not isinstance(key, str):
            raise ValueError(f"each key must be a str, not {describe(key)}")
        if known and key not in known:
            raise ValueError(f"unknown key {key!r}; the keys are {', '.join(known)}")
    return value


def _expect_names(value: Any) -> frozenset[str]:
    if isinstance(value, str) or not all(isinstance(name, str) for name in value):
        raise ValueError(f"must be a list of names, or [] to allow every name, not {value!r}")
    return frozenset(value)
