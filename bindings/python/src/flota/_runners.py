"""One run of a worker: a runner of the bridge for each of its handlers."""

from __future__ import annotations

import asyncio
import contextvars
import logging
import threading
from collections.abc import Callable, Coroutine, Sequence
from typing import TYPE_CHECKING, Any

from . import _django
from ._client import Client, handling
from ._errors import FlotaError, checked
from ._events import CLOSED, HANDLE, REJECTED, Dispatcher, Event
from ._handlers import Call, Source, is_async
from ._log import log
from ._loops import Sentinel
from ._native import Queue, Refused
from ._promise import Promise
from ._threads import threads_for

if TYPE_CHECKING:
    from ._django_async import AsyncRequests

Handler = tuple[Source, Callable[[Any], Any]]

# Each thread usually holds a database connection, so the default of async handlers would be too many.
DEFAULT_THREADS = 8
# The position of a task's name in the details of its event.
TASK_NAME = 7


class Runners:
    """They stop together, when asked, when one fails, or when all have ended."""

    def __init__(self) -> None:
        self.stopped: Promise[None] = Promise()
        self._error: BaseException | None = None
        self.handlers: Sequence[Handler] = ()
        self._tokens: dict[Client, list[int]] = {}
        self._ended: list[Event] = []
        self._stopping: set[Client] = set()
        self._loop_dispatchers: set[Dispatcher] = set()
        self._sentinel: Sentinel | None = None
        self._django: AsyncRequests | None = None
        self.is_claimed = False
        self.is_stopping = False
        # Free from the end of `start` until the first `stop`.
        self._may_stop = threading.Lock()
        self._may_stop.acquire()

    def start(self) -> None:
        """Async handlers run on the loop of the caller."""
        try:
            for source, _ in self.handlers:
                for codec in source.codecs:
                    codec.check()
            with checked():
                for source, function in self.handlers:
                    self._start(source, function)
        except BaseException as error:
            self._error = error
        self._may_stop.release()
        if self.is_stopping or self._error:
            self.stop()

    def watch_loop(self) -> None:
        """Keeps the end of the application's loop from counting as a failure of the running handlers."""

        def on_cancel() -> None:
            for dispatcher in self._loop_dispatchers:
                dispatcher.stop_handlers("its event loop is ending")

        if self._loop_dispatchers:
            self._sentinel = Sentinel(self.stopped.await_(), on_cancel)

    async def await_stopped(self) -> None:
        await self.stopped.await_()
        if self._sentinel and not self._sentinel.done():
            await asyncio.wait([self._sentinel])

    def stop(self) -> None:
        """Does not wait. The background thread sets `stopped`, even if a handler blocks its loop."""
        self.is_stopping = True
        if self._may_stop.acquire(blocking=False):
            self._stopping.update(self._tokens)
            for client in self._tokens:
                self._stop(client)
            if not self._tokens:
                self.stopped.set(None)

    def fail(self, error: FlotaError) -> None:
        """Stops, and fails the clients' health until `check` has told the application."""
        if self._error is None:
            self._error, message = error, f"a worker has stopped, because {error}"
            for client in list(self._tokens):
                client.failed_workers[self] = message
            log(logging.ERROR, "worker_failed", message)
        self.stop()

    def check(self) -> None:
        if self._error:
            for client in self._tokens:
                client.failed_workers.pop(self, None)
            raise self._error

    def give_up(self, error: BaseException) -> None:
        """Ends the wait for running handlers."""
        self._error = error
        self.stopped.set(None)

    def _start(self, source: Source, function: Callable[[Any], Any]) -> None:
        client, concurrency = source.connection.client(), source.concurrency
        dispatcher, loop, threads, member = client.background, None, None, object()
        client.receiver.host_handlers()
        kinds, routes, default = _kinds(source, function), source.routes, (source, is_async(function))
        if True in kinds:
            # The loop also receives the jobs of a set's `def` tasks, because one runner has one queue.
            loop, context = asyncio.get_running_loop(), contextvars.copy_context()
            context.run(handling.set, client)
            dispatcher = client.dispatcher_of(loop)
            self._loop_dispatchers.add(dispatcher)
        if False in kinds:
            concurrency = concurrency or DEFAULT_THREADS
            threads = threads_for(client, source, getattr(function, "__name__", "handler"), concurrency)

        def on_event(event: Event) -> None:
            if event[0] != HANDLE:
                if threads:
                    threads.leave(member)
                if loop and self._django:
                    self._django.close()
                return self._on_end(source, event)
            route, is_on_loop = routes.get(event[2][1][TASK_NAME], default) if routes else default
            if loop and loop.is_closed():
                self.fail(FlotaError("closed", "its event loop has closed"))
                dispatcher.queue.begin(event[1])  # Releases the message.
            elif loop and is_on_loop:
                call = Call(dispatcher, route, event)
                call.task = context.run(loop.create_task, self._arun(call, function))
            elif threads:
                threads.submit(Call(dispatcher, route, event), member, function)

        def start(queue: Queue) -> int:
            token = source.start(queue, concurrency)
            if threads:
                threads.join(member)
            return token

        token = dispatcher.submit(start, on_event)
        self._tokens.setdefault(client, []).append(token)
        dispatcher.queue.flush()
        log(logging.INFO, "handler_started", f"started the handler of {source.title}")

    def _arun(self, call: Call, function: Callable[[Any], Any]) -> Coroutine[Any, Any, None]:
        if self._django is None:
            if not _django.is_set_up():
                return call.arun(function)
            from ._django_async import AsyncRequests

            self._django = AsyncRequests(DEFAULT_THREADS)
        return self._django.run(call, function)

    def _on_end(self, source: Source, event: Event) -> None:
        if event[0] == REJECTED:
            self.fail(FlotaError(event[2][0], f"{source.title} has failed: {event[2][1]}"))
        self._ended.append(event)
        if len(self._ended) == len(self.handlers):
            self.stop()

    def _stop(self, client: Client) -> None:
        def on_stopped(_: Event) -> None:
            self._stopping.discard(client)
            if not self._stopping:
                self.stopped.set(None)

        def announce(_: Event) -> None:
            log(logging.INFO, "worker_stopping", "stopping once running handlers end, or after the option grace")

        try:
            # The empty request moves the report to the background thread, because a signal handler must not log.
            client.background.submit(lambda queue: queue.stop([]), announce)
            client.background.submit(lambda queue: queue.stop(self._tokens[client]), on_stopped)
        except Refused:
            # The client has closed, which has ended its runners.
            on_stopped(CLOSED)


def needs_loop(handlers: Sequence[Handler]) -> bool:
    return any(True in _kinds(*handler) for handler in handlers)


def _kinds(source: Source, function: Callable[[Any], Any]) -> set[bool]:
    """Returns whether each kind of call is async."""
    return {is_async(function), *(is_on_loop for _, is_on_loop in (source.routes or {}).values())}
