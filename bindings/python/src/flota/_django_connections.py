"""Treats database and cache connections around a call as Django treats them around a request.

It sends no `request_started` or `request_finished`, whose other receivers expect HTTP.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import logging
import threading
from collections.abc import Callable
from contextvars import Context
from typing import TYPE_CHECKING, Any

from django.core.cache import caches
from django.db import connections

from ._client import handling
from ._log import log

if TYPE_CHECKING:
    from django.core.cache import BaseCache
    from django.db.backends.base.base import BaseDatabaseWrapper


class Caches:
    """Django keeps cache backends in `contextvars`. Each call has a new context, and would otherwise connect anew."""

    def __init__(self) -> None:
        self._settings: object = None
        self._backends: dict[str, BaseCache] = {}

    def install(self) -> None:
        """Lends the backends to the current context."""
        # A cache that cannot be created must fail only the handlers that use it.
        with contextlib.suppress(Exception):
            if self._settings is not caches.settings:
                self._settings, self._backends = caches.settings, {}
                for alias in caches:
                    with contextlib.suppress(Exception):
                        self._backends[alias] = caches.create_connection(alias)
        for alias, backend in self._backends.items():
            caches[alias] = backend

    def close(self) -> None:
        """Each backend decides whether it keeps its connections."""
        for alias, backend in self._backends.items():
            try:
                backend.close()
            except Exception as error:
                _report(f"the cache {alias!r}", error)


class OfThread(threading.local):
    """The connections of the current thread."""

    def __init__(self) -> None:
        self._caches = Caches()

    def begin(self) -> None:
        close_old_databases()
        self._caches.install()

    def end(self) -> None:
        close_old_databases()
        self._caches.close()

    def close(self) -> None:
        close_databases()


of_thread = OfThread()


def close_old_databases() -> None:
    """Applies `CONN_MAX_AGE`, arms `CONN_HEALTH_CHECKS`, and returns pooled connections."""
    _for_each_database(_close_if_old)


def close_broken_databases() -> None:
    """For a thread whose connections other calls are using, which may have a cursor open."""
    _for_each_database(_close_if_broken)


def close_databases() -> None:
    _for_each_database(lambda database: database.close())


def watch_executor(loop: asyncio.AbstractEventLoop) -> None:
    """Makes a request of each call that a handler passes to the loop's default executor, as `to_thread` does.

    The executor may be the application's, and a loop offers no way to get and wrap it.
    """
    if (attributes := getattr(loop, "__dict__", None)) is not None and "_flota_is_watched" not in attributes:
        wrapper = functools.partial(_run_in_executor, loop.run_in_executor)
        attributes.update(run_in_executor=wrapper, _flota_is_watched=True)


def _run_in_executor(original: Callable[..., Any], executor: object, func: Callable[..., Any], *args: Any) -> Any:
    if executor is None and handling.get(False):
        return original(None, _run_as_request, func, *args)
    return original(executor, func, *args)


def _run_as_request(function: Callable[..., Any], *args: Any) -> Any:
    # `to_thread` passes a partial of `Context.run`. Its function sees only the caches of that context.
    context = getattr(getattr(function, "func", None), "__self__", None)
    if isinstance(context, Context):
        context.run(of_thread.begin)
    else:
        of_thread.begin()
    try:
        return function(*args)
    finally:
        of_thread.end()


def _close_if_old(database: BaseDatabaseWrapper) -> None:
    database.queries_log.clear()
    database.close_if_unusable_or_obsolete()


def _close_if_broken(database: BaseDatabaseWrapper) -> None:
    if database.connection is not None and not database.in_atomic_block:
        database.health_check_done = False
        if database.errors_occurred and not database.is_usable():
            database.close()
        database.errors_occurred = False


def _for_each_database(action: Callable[[BaseDatabaseWrapper], None]) -> None:
    """A failure must neither end the thread nor repeat a job that has run."""
    try:
        databases = connections.all(initialized_only=True)
    except Exception as error:
        return _report("the databases", error)
    for database in databases:
        try:
            action(database)
        except Exception as error:
            _report(f"the database {database.alias!r}", error)


def _report(what: str, error: Exception) -> None:
    log(logging.WARNING, "django_cleanup_failed", f"cannot clean up Django's connection to {what}: {error!r}", error)
