"""The declared tasks. A message only selects one of them, and never causes an import."""

import sys
from importlib import import_module
from typing import Any

from django.conf import settings
from django.tasks import Task
from django.utils.module_loading import autodiscover_modules

declared: "dict[str, Task[..., Any]]" = {}


def discover() -> None:
    """Imports the apps' `tasks` modules and the URLconf, and registers the tasks of all loaded modules."""
    autodiscover_modules("tasks")
    if isinstance(urls := getattr(settings, "ROOT_URLCONF", None), str):
        import_module(urls)
    # `Backend.validate_task` misses the tasks of other backends, which can arrive through `Task.using`.
    for module in sys.modules.copy().values():
        # `isinstance` would evaluate lazy objects, and `vars` would load lazy modules.
        for value in list(vars(module).values()) if type(module) is type(sys) else ():
            if issubclass(type(value), Task):
                declared.setdefault(value.module_path, value)
