"""The declared tasks. A message only selects one of them, and never causes an import."""

from __future__ import annotations

import inspect
import sys
from annotationlib import Format
from collections.abc import Callable
from functools import lru_cache
from importlib import import_module
from typing import Any

from django.conf import settings
from django.tasks import Task
from django.utils.module_loading import autodiscover_modules

declared: dict[str, Task[..., Any]] = {}
declared_queues: set[tuple[str, str]] = set()
"""The backend and the queue of each declaration, and of each `Task.using` that a module has bound to a name."""


def register(task: Task[..., Any]) -> None:
    known = declared.get(task.module_path)
    if known is None or known.func is not task.func:
        declared[task.module_path] = task
        declared_queues.add((task.backend, task.queue_name))


def discover() -> None:
    """Imports the apps' `tasks` modules and the URLconf, and registers the tasks of all loaded modules."""
    autodiscover_modules("tasks")
    if isinstance(urls := getattr(settings, "ROOT_URLCONF", None), str):
        import_module(urls)
    scan_modules()


def scan_modules() -> None:
    # `Backend.validate_task` misses the tasks of other backends, which can arrive through `Task.using`.
    for module in sys.modules.copy().values():
        # `isinstance` would evaluate lazy objects, and `vars` would load lazy modules.
        for value in list(vars(module).values()) if type(module) is type(sys) else ():
            if issubclass(type(value), Task):
                declared.setdefault(value.module_path, value)
                declared_queues.add((value.backend, value.queue_name))


def mismatch(task: Task[..., Any], args: list[Any], kwargs: dict[str, Any], *, unwrap: bool = False) -> str | None:
    """Returns why the task's function cannot take these arguments.

    A decorator may add or remove arguments, so only `unwrap` checks the function inside it.
    """
    try:
        _signature(task.func, unwrap).bind(*[None] * bool(task.takes_context), *args, **kwargs)
    except TypeError as error:
        return str(error)
    return None


@lru_cache(maxsize=4096)
def _signature(function: Callable[..., Any], unwrap: bool) -> inspect.Signature:
    # An annotation may name a type that only type checkers import.
    return inspect.signature(function, follow_wrapped=unwrap, annotation_format=Format.FORWARDREF)
