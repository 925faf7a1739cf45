"""Starting and stopping handlers."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import inspect
import os
import threading
from collections.abc import Callable
from typing import Any

from ._arguments import describe
from ._errors import invalid
from ._gevent import has_green_threads
from ._handlers import is_async, sources_of, unwrap
from ._promise import Promise
from ._runners import Handler, Runners
from ._signals import is_handled_by_application, stop_on_signal

# The time for cancelled async handlers to clean up, before the worker's own loop closes.
CLEANUP_SECONDS = 1.0


class Worker:
    """Runs functions that `handler` has decorated. Servers stop last, because the other handlers may call them.

    `with worker:` and `async with worker:` run it in the background, and stop it at the end of the block. Async
    handlers use the running loop under `async with` and `arun`, and otherwise a loop on a new thread.
    """

    def __init__(self, *handlers: Callable[[Any], object]) -> None:
        if not handlers:
            raise invalid("a Worker needs at least one handler")
        self._handlers = list({(source, id(f)): (source, f) for it in handlers for source, f in _read(it)}.values())
        self._runners: dict[int, Runners] = {}
        self._is_stop_wanted = False
        self._loop_thread: threading.Thread | None = None

    def run(self) -> None:
        """Runs until SIGTERM, Ctrl-C, `stop` or the close of the fleet. A second signal does not wait for handlers."""
        runners = self._prepare()
        with stop_on_signal(runners.stop, runners.give_up):
            try:
                self._start(runners)
                runners.stopped.wait()
            finally:
                runners.stop()
            self._finish(runners)

    async def arun(self) -> None:
        """Like `run`, and also stops when cancelled. It leaves the signals to a server that handles SIGTERM."""
        runners = self._prepare()
        signals = stop_on_signal(runners.stop, runners.give_up)
        with contextlib.nullcontext() if is_handled_by_application() else signals:
            runners.start()
            try:
                await runners.stopped.await_()
            except asyncio.CancelledError:
                if not runners.is_stopping:
                    runners.stop()
                    await runners.stopped.await_()
                raise
        _check(runners)

    def stop(self) -> None:
        """Asks the worker to take no more jobs, and returns at once. Running handlers have their `grace` period."""
        self._is_stop_wanted = True
        if runners := self._runners.get(os.getpid()):
            runners.stop()

    def __enter__(self) -> Worker:
        self._start(self._prepare())
        return self

    def __exit__(self, *_: object) -> None:
        if runners := self._runners.get(os.getpid()):
            runners.stop()
            self._finish(runners)

    async def __aenter__(self) -> Worker:
        runners = self._prepare()
        runners.start()
        _check(runners)
        return self

    async def __aexit__(self, *_: object) -> None:
        if runners := self._runners.get(os.getpid()):
            runners.stop()
            await runners.stopped.await_()
            _check(runners)

    def _prepare(self) -> Runners:
        previous = self._runners.get(os.getpid())
        if previous and not previous.is_stopping:
            raise invalid("this worker is running already")
        if self._has_async() and has_green_threads():
            raise invalid("async def handlers cannot run under gevent; use def, which runs on a greenlet")
        runners = self._runners[os.getpid()] = Runners(self._handlers)
        # `stop` can overtake a `run` on a new thread.
        if self._is_stop_wanted and not previous:
            runners.stop()
        return runners

    def _has_async(self) -> bool:
        return any(is_async(function) for _, function in self._handlers)

    def _start(self, runners: Runners) -> None:
        if self._has_async():
            started: Promise[None] = Promise()
            run, args = contextvars.copy_context().run, (asyncio.run, _serve(runners, started))
            self._loop_thread = threading.Thread(target=run, args=args, name="flota-loop", daemon=True)
            self._loop_thread.start()
            started.wait()
        else:
            runners.start()
        _check(runners)

    def _finish(self, runners: Runners) -> None:
        runners.stopped.wait()
        if self._loop_thread:
            self._loop_thread.join(2 * CLEANUP_SECONDS)
        _check(runners)


async def _serve(runners: Runners, started: Promise[None]) -> None:
    runners.start()
    started.set(None)
    try:
        await runners.stopped.await_()
    except asyncio.CancelledError:
        runners.error = RuntimeError("the worker's event loop was ended by a task, for example with sys.exit()")
        runners.stop()
    if tasks := asyncio.all_tasks() - {asyncio.current_task()}:
        await asyncio.wait(tasks, timeout=CLEANUP_SECONDS)


def _check(runners: Runners) -> None:
    if runners.error:
        raise runners.error


def _read(handler: Callable[[Any], object]) -> list[Handler]:
    name = getattr(handler, "__qualname__", None) or describe(handler)
    if not sources_of(handler):
        raise invalid(
            f"{name} is not a handler; decorate a function with the `handler` of a group, service or schedule"
        )
    function = unwrap(handler)
    try:
        with contextlib.suppress(ValueError):  # A built-in function may have no signature.
            inspect.signature(function, follow_wrapped=False).bind(None)
    except TypeError as error:
        raise invalid(f"the handler {name} must take one argument: {error}") from None
    except NameError:
        pass  # From Python 3.14, `signature` evaluates annotations, which may exist only for type checkers.
    return [(source, function) for source in sources_of(handler)]
