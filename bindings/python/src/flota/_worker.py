"""Starting and stopping handlers."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import inspect
import logging
import os
import sys
import threading
from collections.abc import Callable, Iterator
from typing import Any

from ._arguments import describe
from ._errors import FlotaError, invalid
from ._gevent import has_green_threads
from ._handlers import sources_of, unwrap
from ._log import log
from ._loops import DaemonExecutor
from ._promise import Promise
from ._runners import Handler, Runners, needs_loop
from ._signals import is_handled_by_application, stop_on_signal
from ._task import Task
from ._tasks import Tasks

# The time for cancelled async handlers to clean up, before the worker's own loop closes.
CLEANUP_SECONDS = 1.0


class Worker:
    """Runs sets of tasks, and functions that `handler` has decorated. Servers stop last, as others may call them.

    `with worker:` and `async with worker:` run it in the background, and stop it at the end of the block. Async
    handlers use the running loop under `async with` and `arun`, and otherwise a loop on a new thread.
    """

    def __init__(self, *handlers: Tasks | Callable[[Any], object]) -> None:
        if not handlers:
            raise invalid("a Worker needs at least one handler or set of tasks")
        found: dict[object, Handler] = {}
        for source, function in (pair for it in handlers if not isinstance(it, Tasks) for pair in _read(it)):
            if found.setdefault((source.connection, source.title), (source, function))[1] != function:
                raise invalid(f"{source.title} has two handlers, which would split its work; give each its own topic")
        self._handlers = list(found.values())
        self._sets = list(dict.fromkeys(it for it in handlers if isinstance(it, Tasks)))
        if len({(it._connection, it.name) for it in self._sets}) < len(self._sets):
            raise invalid("two sets of tasks have one name; call fleet.tasks() once, and declare all tasks on that set")
        self._runners: dict[int, Runners] = {}
        self._loop_thread: threading.Thread | None = None

    def run(self) -> None:
        """Runs until SIGTERM, Ctrl-C, `stop` or the close of the fleet. A second signal does not wait for handlers."""
        runners = self._prepare()
        with self._ending(runners), stop_on_signal(runners):
            try:
                self._start(runners)
                runners.stopped.wait()
            finally:
                runners.stop()
            self._finish(runners)

    async def arun(self) -> None:
        """Like `run`, and also stops when cancelled. It leaves the signals to a server that handles SIGTERM."""
        runners = self._prepare()
        with (
            self._ending(runners),
            contextlib.nullcontext() if is_handled_by_application() else stop_on_signal(runners),
        ):
            runners.start()
            runners.watch_loop()
            try:
                await runners.await_stopped()
            except asyncio.CancelledError:
                await _stop_despite_cancellation(runners)
                raise
        runners.check()

    def stop(self) -> None:
        """Asks the worker to take no more jobs, and returns at once. Running handlers have their `grace` period.

        If the worker is not running, this stops its next run, so a `stop` can overtake a `run` on another thread.
        """
        self._current().stop()

    def __enter__(self) -> Worker:
        self._start(self._prepare())
        return self

    def __exit__(self, *_: object) -> None:
        if (runners := self._current()).is_claimed:
            with self._ending(runners):
                runners.stop()
                self._finish(runners)

    async def __aenter__(self) -> Worker:
        runners = self._prepare()
        runners.start()
        runners.check()
        runners.watch_loop()
        return self

    async def __aexit__(self, kind: object, *_: object) -> None:
        if (runners := self._current()).is_claimed:
            with self._ending(runners):
                if kind is asyncio.CancelledError:
                    await _stop_despite_cancellation(runners)
                runners.stop()
                await runners.await_stopped()
                runners.check()

    def _current(self) -> Runners:
        """Returns the run of this process that is in progress, or else the next one."""
        return self._runners.setdefault(os.getpid(), Runners())

    def _prepare(self) -> Runners:
        if (runners := self._current()).is_claimed:
            if not runners.is_stopping:
                raise invalid("this worker is running already")
            runners = self._runners[os.getpid()] = Runners()
        try:
            runners.handlers = [*self._handlers, *(tasks._handler(runners) for tasks in self._sets)]
            if needs_loop(runners.handlers) and has_green_threads():
                raise invalid("async def handlers cannot run under gevent; use def, which runs on a greenlet")
        except BaseException:
            for tasks in self._sets:
                tasks._runs.pop(runners, None)
            raise
        runners.is_claimed = True
        return runners

    @contextlib.contextmanager
    def _ending(self, runners: Runners) -> Iterator[None]:
        """After this block, a `stop` is meant for the next run."""
        try:
            yield
        finally:
            if self._current() is runners and runners.is_stopping:
                del self._runners[os.getpid()]

    def _start(self, runners: Runners) -> None:
        if needs_loop(runners.handlers):
            started: Promise[None] = Promise()
            run, args = contextvars.copy_context().run, (asyncio.run, _serve(runners, started))
            self._loop_thread = threading.Thread(target=run, args=args, name="flota-loop", daemon=True)
            self._loop_thread.start()
            started.wait()
        else:
            runners.start()
        runners.check()

    def _finish(self, runners: Runners) -> None:
        runners.stopped.wait()
        if self._loop_thread:
            self._loop_thread.join(2 * CLEANUP_SECONDS)
            if self._loop_thread.is_alive():
                message = "an async handler or its `to_thread` call has not ended, and the exit will not wait for it"
                log(logging.WARNING, "consumer_stuck", message)
        runners.check()


async def _serve(runners: Runners, started: Promise[None]) -> None:
    asyncio.get_running_loop().set_default_executor(DaemonExecutor(thread_name_prefix="flota-loop"))
    runners.start()
    started.set(None)
    try:
        await runners.stopped.await_()
    except asyncio.CancelledError:
        runners.fail(FlotaError("closed", "a task has ended its event loop, for example with sys.exit()"))
    if tasks := asyncio.all_tasks() - {asyncio.current_task()}:
        await asyncio.wait(tasks, timeout=CLEANUP_SECONDS)


async def _stop_despite_cancellation(runners: Runners) -> None:
    """AnyIO cancels each await of a cancelled task, which would end the loop under the running handlers."""
    runners.stop()
    anyio = sys.modules.get("anyio")
    with anyio.CancelScope(shield=True) if anyio else contextlib.nullcontext():
        while not runners.stopped.is_set:
            with contextlib.suppress(asyncio.CancelledError):
                await runners.await_stopped()


def _read(handler: Callable[[Any], object]) -> list[Handler]:
    if isinstance(handler, Task):
        raise invalid(f"{handler.name} is one task; pass its set, the result of fleet.tasks(), to the Worker")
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
        pass  # `signature` evaluates annotations, which may exist only for type checkers.
    return [(source, function) for source in sources_of(handler)]
