"""Treats the database and cache connections of a task's thread as Django treats those of a request's thread."""

import contextlib
import threading
from collections.abc import Iterator

from django.core.cache import caches, close_caches
from django.db import close_old_connections

_thread = threading.local()


@contextlib.contextmanager
def fresh_databases() -> Iterator[None]:
    close_old_connections()
    try:
        yield
    finally:
        close_old_connections()


@contextlib.contextmanager
def caches_of_thread() -> Iterator[None]:
    """Django keeps caches in `contextvars`, and each task has a new context, so each would otherwise connect anew."""
    if getattr(_thread, "settings", None) is not caches.settings:
        _thread.settings, _thread.caches = caches.settings, {}
        for alias in caches:
            # A cache that cannot be created must fail only the tasks that use it.
            with contextlib.suppress(Exception):
                _thread.caches[alias] = caches[alias]
    for alias, cache in _thread.caches.items():
        caches[alias] = cache
    try:
        yield
    finally:
        # The task has run, and must not be repeated for this.
        with contextlib.suppress(Exception):
            close_caches()
