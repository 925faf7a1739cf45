"""Hooks into the end of an event loop."""

import asyncio
import inspect
import sys
import traceback
from collections.abc import Callable, Coroutine
from concurrent.futures import Future, ThreadPoolExecutor, thread
from typing import Any, TypeVar

T = TypeVar("T")


class Sentinel(asyncio.Task[None]):
    """Reports that all tasks are being cancelled, as at the end of `asyncio.run`, before any of them resumes.

    A handler's `CancelledError` does not show that, because the handler itself can be the cause.
    """

    def __init__(self, lifetime: Coroutine[Any, Any, None], on_cancel: Callable[[], None]) -> None:
        super().__init__(lifetime, name="flota-sentinel")
        self._on_cancel = on_cancel

    def cancel(self, msg: object = None) -> bool:
        self._on_cancel()
        return super().cancel(msg)


def is_task_exiting() -> bool:
    """Whether this thread is unwinding from a `sys.exit()` in a task. asyncio ends the whole loop for that."""
    kind, _, frames = sys.exc_info()
    return kind is SystemExit and any(it.f_code.co_flags & inspect.CO_COROUTINE for it, _ in traceback.walk_tb(frames))


class DaemonExecutor(ThreadPoolExecutor):
    """For a loop on a daemon thread. A hung `asyncio.to_thread` then cannot keep the process alive."""

    def submit(self, function: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        future = super().submit(function, *args, **kwargs)
        # At exit, Python joins even the daemon threads in this registry, and has no public way to opt out.
        for started in getattr(self, "_threads", ()):
            getattr(thread, "_threads_queues", {}).pop(started, None)
        return future
