"""Reads one entry of the setting `TASKS`."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from functools import cached_property
from importlib import import_module
from typing import Any

from django.tasks import DEFAULT_TASK_QUEUE_NAME
from django.tasks.exceptions import InvalidTask, InvalidTaskBackend
from django.utils.module_loading import import_string

import flota

from .._arguments import describe
from ._queues import TaskQueue

_GROUP_DEFAULTS = {"track": "24h", "handler_timeout": "1h", "grace": "1h"}
_SCHEDULE_KEYS = ("task", "args", "kwargs", "queue", "every", "cron", "zone", "catch_up", "no_overlap")


class Settings:
    """The checked settings, with their client. Raises `InvalidTaskBackend`. It connects only on first use.

    Django creates a backend at the first `@task`. A middleware's module may be the one that is being imported then, or
    need the models, so dotted paths are imported on first use too.
    """

    def __init__(self, alias: str, params: Mapping[str, Any]) -> None:
        self._alias = alias
        with self.at():
            _expect_dict(params, ("BACKEND", "QUEUES", "OPTIONS"))
        with self.at("QUEUES"):
            self.listed = _expect_names(params.get("QUEUES", [DEFAULT_TASK_QUEUE_NAME]))
        with self.at("OPTIONS"):
            options = _expect_dict(params.get("OPTIONS", {}), ("connect", "topic", "group", "queues", "schedules"))
        with self.at("OPTIONS", "connect"):
            self._connect = _expect_dict(options.get("connect", {}))
            without_paths = {name: value for name, value in self._connect.items() if not _has_path(name, value)}
            checker = flota.connect(**without_paths)
        if len(without_paths) == len(self._connect):
            self.fleet = checker
        self._shared = self._merge({}, _GROUP_DEFAULTS, options, "OPTIONS")
        with self.at("OPTIONS"):
            TaskQueue(checker, DEFAULT_TASK_QUEUE_NAME, *self._shared)
        self._own: dict[str, tuple[dict[str, Any], dict[str, Any]]] = {}
        for name, own in self._entries(options, "queues", ("topic", "group")).items():
            self._own[name] = self._merge(*self._shared, own, "OPTIONS", "queues", name)
            with self.at("OPTIONS", "queues", name):
                TaskQueue(checker, self.expect_allowed(name), *self._own[name])
        self._queues: dict[str, TaskQueue] = {}
        self.schedules = self._entries(options, "schedules", _SCHEDULE_KEYS)
        possible = [self._own.get(name, self._shared) for name in self.listed] or [self._shared, *self._own.values()]
        self.has_results = any(group["track"] is not None for _, group in possible)
        self.consumed: set[str] = set()
        """The queues of this process's worker, if it is meant to consume all."""
        self.named = {*self.listed, *self._own}
        for name, schedule in self.schedules.items():
            with self.at("OPTIONS", "schedules", name):
                if schedule.get("queue") is not None:
                    self.named.add(self.expect_allowed(schedule["queue"]))

    @cached_property
    def fleet(self) -> flota.Fleet:
        options = dict(self._connect)
        with self.at("OPTIONS", "connect"):
            if isinstance(layers := options.get("middleware"), (list, tuple)):
                options["middleware"] = [_import_layer(it) if isinstance(it, str) else it for it in layers]
            if isinstance(path := options.get("credentials"), str):
                options["credentials"] = _import_credentials(path)
            # Of two threads that get here, both must use the same one.
            fleet: flota.Fleet = vars(self).setdefault("fleet", flota.connect(**options))
        return fleet

    @cached_property
    def directory(self) -> TaskQueue:
        """Its notes name the queues that only an `enqueue` has mentioned. It carries no messages."""
        return TaskQueue(self.fleet, DEFAULT_TASK_QUEUE_NAME, *self._shared)

    def queue(self, name: str) -> TaskQueue:
        if name not in self._queues:
            self._queues.setdefault(name, TaskQueue(self.fleet, name, *self._own.get(name, self._shared)))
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


def identity(value: object, key: object = None) -> object:
    """Returns what tells settings apart, by its `repr`. That of a middleware may change, or equal another one's."""
    if isinstance(value, Mapping):
        return {name: identity(it, name) for name, it in value.items()}
    if key == "middleware" and isinstance(value, (list, tuple)):
        return [identity(it, key) for it in value]
    return id(value) if key in ("middleware", "credentials") and not isinstance(value, str) else value


def _has_path(name: str, value: object) -> bool:
    if name == "middleware" and isinstance(value, (list, tuple)):
        return any(isinstance(it, str) for it in value)
    return name == "credentials" and isinstance(value, str)


def _import_layer(path: str) -> object:
    """The path names a module, an object, or a class that takes no arguments."""
    try:
        try:
            return import_module(path)
        except ModuleNotFoundError as error:
            if error.name != path:
                raise
        found = import_string(path)
    except ImportError as error:
        raise ValueError(f"cannot import the middleware {path!r}: {error}") from error
    return found() if isinstance(found, type) else found


def _import_credentials(path: str) -> object:
    try:
        return import_string(path)
    except (ImportError, TypeError, ValueError) as error:
        # The text may be a password, so neither this error nor its cause repeats it.
        reason = f"its import has raised {type(error).__name__}"
    raise ValueError(f"credentials must be a function, or the dotted path of one; {reason}")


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
