"""Detects Django. The modules `_django_*` import it, and cannot be in `flota.django`, which needs Django 6."""

from __future__ import annotations

import functools
import sys
from collections.abc import Callable
from typing import TYPE_CHECKING, TypeVar

if TYPE_CHECKING:
    from ._django_connections import OfThread

T = TypeVar("T")

OLDEST = 4, 2


def is_set_up() -> bool:
    """Asked for each call, because an application can set Django up after its worker has started."""
    if "django.conf" not in sys.modules:
        return False
    # Another thread may be in the middle of importing the module.
    settings = getattr(sys.modules["django.conf"], "settings", None)
    return settings is not None and bool(settings.configured) and sys.modules["django"].VERSION >= OLDEST


def run(function: Callable[[T], None], argument: T) -> None:
    """Calls the function on this thread, as a request if Django is set up."""
    if not is_set_up():
        return function(argument)
    connections = _of_thread()
    connections.begin()
    try:
        function(argument)
    finally:
        connections.end()


def on_thread_end() -> None:
    if is_set_up():
        _of_thread().close()


@functools.cache
def _of_thread() -> OfThread:
    from ._django_connections import of_thread

    return of_thread
