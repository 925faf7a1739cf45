"""A backend for the tasks of Django 6, and its worker."""

from ._backend import Backend
from ._worker import worker

__all__ = ["Backend", "worker"]
