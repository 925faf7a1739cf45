"""The event loop that all async tasks of a process share, so that they can share clients and connection pools."""

from __future__ import annotations

import asyncio
import logging
import os
import threading
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar

from asgiref.sync import SyncToAsync, async_to_sync

import flota

from .._django_connections import watch_executor
from .._gevent import has_green_threads
from .._log import log
from .._loops import DaemonExecutor

T = TypeVar("T")

_ABORT_CHECK_SECONDS = 0.1

_loops: dict[int, asyncio.AbstractEventLoop] = {}
_starting = threading.Lock()


def run_async(function: Callable[[], Awaitable[T]], job: flota.Job[Any]) -> T:
    """Waits for the function, and cancels it if the job is aborted.

    Meanwhile this thread runs the function's `sync_to_async` calls, which thus use its database connections.
    """

    async def run() -> T:
        watch_executor(asyncio.get_running_loop())
        watcher = asyncio.create_task(_cancel_on_abort(job, asyncio.current_task()))
        try:
            return await function()
        except asyncio.CancelledError as error:
            if job.aborted:
                raise job.aborted from error
            raise
        finally:
            watcher.cancel()

    # Under gevent, a loop that kept running would count as the running loop of every greenlet.
    if has_green_threads():
        return async_to_sync(run)()
    # This is how asgiref tells `async_to_sync` of the loop of an ASGI server. It has no parameter for a loop.
    outer = vars(SyncToAsync.threadlocal)
    with _starting:
        outer.update(main_event_loop=_shared_loop(), main_event_loop_pid=os.getpid())
    try:
        return async_to_sync(run)()
    finally:
        outer.clear()


async def _cancel_on_abort(job: flota.Job[Any], task: asyncio.Task[Any] | None) -> None:
    while not job.aborted:
        await asyncio.sleep(_ABORT_CHECK_SECONDS)
    if task:
        task.cancel()


def _shared_loop() -> asyncio.AbstractEventLoop:
    """The loop lasts as long as the process, like the module-level clients that are bound to it."""
    if (pid := os.getpid()) not in _loops:
        loop = asyncio.new_event_loop()
        loop.set_default_executor(DaemonExecutor(thread_name_prefix="flota-loop"))
        threading.Thread(target=_run, args=(loop,), name="flota-loop", daemon=True).start()
        _loops[pid] = loop
    return _loops[pid]


def _run(loop: asyncio.AbstractEventLoop) -> None:
    while not loop.is_closed():
        try:
            loop.run_forever()
        except (SystemExit, KeyboardInterrupt) as error:
            # asyncio stops the loop for these, which would leave all other tasks waiting.
            log(logging.ERROR, "handler_failed", f"a child of an async task has raised {error!r}", error)
