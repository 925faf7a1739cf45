"""Tasks, work queues, broadcast and request-reply on a fleet of Redis or Valkey servers. Start with `connect`."""

import importlib
from typing import TYPE_CHECKING

from . import _native, options
from ._admin import Counts, DeadLetter
from ._broadcast import Broadcast, Listener
from ._errors import Aborted, Ambiguous, BulkError, CallFailed, FlotaError, InvalidInput, NotSent
from ._fleet import CloseReport, Diagnostic, Fleet, Health, connect
from ._group import Group, JobStatus, Pool
from ._messages import Fence, Job, Published, Request, Stored, current_job
from ._middleware import Middleware, Outcome, Outgoing
from ._service import Service
from ._task import Sent, Task
from ._tasks import Tasks
from ._topic import Recurring, Stream, Topic, unique_id
from ._verdicts import Reject, Retry
from ._worker import Worker

if TYPE_CHECKING:
    from . import otel as otel
    from . import sentry as sentry
else:

    def __getattr__(name: str) -> object:
        """Imports these modules on first use, because their SDKs are optional."""
        if name in ("otel", "sentry"):
            return importlib.import_module(f"{__name__}.{name}")
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")


__version__: str = _native.VERSION
__all__ = [
    "Aborted",
    "Ambiguous",
    "Broadcast",
    "BulkError",
    "CallFailed",
    "CloseReport",
    "Counts",
    "DeadLetter",
    "Diagnostic",
    "Fence",
    "Fleet",
    "FlotaError",
    "Group",
    "Health",
    "InvalidInput",
    "Job",
    "JobStatus",
    "Listener",
    "Middleware",
    "NotSent",
    "Outcome",
    "Outgoing",
    "Pool",
    "Published",
    "Recurring",
    "Reject",
    "Request",
    "Retry",
    "Sent",
    "Service",
    "Stored",
    "Stream",
    "Task",
    "Tasks",
    "Topic",
    "Worker",
    "connect",
    "current_job",
    "options",
    "unique_id",
]

# Tracebacks and dead letters show the public names.
for _error in (FlotaError, *FlotaError.__subclasses__(), Reject, Retry):
    _error.__module__ = __name__
