"""Detects gevent, whose patches turn this package's threads into greenlets."""

import sys


def has_green_threads() -> bool:
    if "gevent.monkey" not in sys.modules:
        return False
    # Another thread may be in the middle of importing the module.
    is_patched = getattr(sys.modules["gevent.monkey"], "is_module_patched", None)
    return bool(is_patched and is_patched("threading"))
