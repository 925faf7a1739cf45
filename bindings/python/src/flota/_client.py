"""The running client of one process, and the ways of waiting for its results."""

import asyncio
import contextlib
import os
import threading
import weakref
from collections.abc import Callable
from contextvars import ContextVar

from ._arguments import encode_options
from ._credentials import Credentials
from ._errands import Errands
from ._events import (
    CLOSED,
    CREDENTIALS,
    LOG,
    OUTCOMES,
    Dispatcher,
    Event,
    LoopDispatcher,
    Start,
    decode_batch,
    wait_for_events,
)
from ._exit import close_at_exit
from ._gevent import has_green_threads
from ._hooks import Hooks
from ._log import log_diagnostic
from ._native import Queue, Refused
from ._outcomes import Outcomes
from ._promise import SIGNAL_CHECK_SECONDS, Promise
from ._receiver import Receiver

# This many waiting threads get their results directly, each through two file descriptors. Further ones share a queue.
DIRECT_QUEUES = 16

handling: ContextVar[Client] = ContextVar("handling")
"""In a handler, the client that has called it."""


class Client:
    """Its background thread receives diagnostics and the jobs of `def` handlers. Its methods raise `Refused`."""

    def __init__(
        self, options: str, env: dict[str, str], hooks: Hooks, credentials: Callable[[str], object] | None
    ) -> None:
        self.pid = os.getpid()
        self.is_exiting = False
        self.failed_workers: dict[object, str] = {}
        self.background = Dispatcher(Queue(options, env))
        self.receiver = Receiver(self.background, self._sweep, self._on_end)
        self.outcomes = Outcomes(hooks.on_outcome, self.receiver)
        self._logs = logs = Errands(self.receiver)
        listeners = self.background.listeners
        listeners[OUTCOMES] = self.outcomes.add
        if credentials is not None:
            listeners[CREDENTIALS] = Credentials(credentials, self.background.queue, self.receiver).ask
            # A log handler that sends would otherwise block the thread that must fetch the password for its send.
            listeners[LOG] = lambda _, value: logs.add(lambda: log_diagnostic(value))
        self._has_thread = False
        self._loops: dict[weakref.ref[asyncio.AbstractEventLoop], LoopDispatcher] = {}
        self._direct: list[Queue | None] = [None] * DIRECT_QUEUES
        self._crowd: Dispatcher | None = None
        self._is_closing = False
        self._close_result = CLOSED
        self._closed: Promise[Event] = Promise()

    def start(self) -> None:
        close_at_exit(self)
        try:
            self.receiver.start()
            self._has_thread = True
        except RuntimeError:
            # Python starts no thread while it shuts down. Sends work without it.
            if threading.main_thread().is_alive():
                raise

    def request(self, start: Start) -> Event:
        """Blocks until the request has ended. An exception, such as that of Ctrl-C, aborts it."""
        try:
            spare = self._direct.pop()
        except IndexError:
            return self._request_in_crowd(start)
        try:
            spare = spare or self.background.queue.another()
            return _request_directly(spare, start)
        finally:
            self._direct.append(spare)

    async def arequest(self, start: Start, on_unseen: Callable[[Event], None] | None) -> Event:
        """A cancellation aborts the request, unless there is an `on_unseen` to take its result."""
        loop = asyncio.get_running_loop()
        dispatcher = self.dispatcher_of(loop)
        future: asyncio.Future[Event] = loop.create_future()

        def finish(event: Event) -> None:
            if not future.cancelled() and not loop.is_closed():
                future.set_result(event)
            elif on_unseen:
                on_unseen(event)

        token = dispatcher.submit(start, finish)
        try:
            return await future
        except asyncio.CancelledError:
            if on_unseen is None:
                dispatcher.abort(token)
            elif not future.cancelled():
                on_unseen(future.result())
            raise

    def dispatcher_of(self, loop: asyncio.AbstractEventLoop) -> LoopDispatcher:
        dispatcher = self._loops.get(weakref.ref(loop))
        if dispatcher is None:
            self._sweep()
            # The threads that report outcomes must keep up with the loop's handlers.
            dispatcher = LoopDispatcher(self.background.queue.another(), loop, shares_gil=self.outcomes.has_hooks)
            self._loops[weakref.ref(loop)] = dispatcher
        return dispatcher

    def close(self, grace: float | None) -> Promise[Event]:
        """Starts to close, which goes on whether or not anybody waits."""

        def close() -> None:
            self.background.submit(lambda queue: queue.close(encode_options({"grace": grace})), self._on_closed)

        def close_after_outcomes() -> None:
            # Their hooks may send.
            self.outcomes.errands.catch_up()
            with contextlib.suppress(Refused):  # The process is exiting.
                close()

        if not self._is_closing:
            self._is_closing = True
            if grace is None and self.outcomes.errands.is_busy:
                self.receiver.spawn(close_after_outcomes)
            else:
                close()
            if not self._has_thread:
                self.receiver.run()
        return self._closed

    def begin_exit(self) -> None:
        self.is_exiting = True
        self.background.freeze()
        for _, dispatcher in self._closed_loops():
            dispatcher.stop_handlers("its event loop has closed")
        self.background.queue.begin_exit()

    def finish_exit(self) -> list[str]:
        """Returns the reports of failed sends that no caller has seen."""
        reports = [dispatcher.queue.exit() for dispatcher in (self.background, *self._loops.values())]
        self.background.thaw()
        while self.background.receive():
            pass
        self._finish_errands()
        return [report for report in reports if report]

    def _on_closed(self, event: Event) -> None:
        self._close_result = event
        self.background.queue.begin_exit()

    def _on_end(self) -> None:
        if not self.is_exiting:
            self._finish_errands()
            # They refer back to the dispatcher, whose sockets must not wait for the garbage collector.
            self.background.listeners.clear()
        self._closed.set(self._close_result)

    def _finish_errands(self) -> None:
        self.outcomes.finish()
        self._logs.catch_up()

    def _request_in_crowd(self, start: Start) -> Event:
        # The background thread cannot serve these: it logs, and the sender may be a log handler that holds its lock.
        if (crowd := self._crowd) is None:
            crowd = Dispatcher(self.background.queue.another())
            Receiver(crowd).start()
            self._crowd = crowd
        result: Promise[Event] = Promise()
        token = crowd.submit(start, result.set)
        try:
            return result.wait()
        finally:
            crowd.abort(token)

    def _sweep(self) -> None:
        """Releases the jobs of each closed loop, takes the results of its sends, and then frees its queue."""
        for reference, dispatcher in self._closed_loops():
            if not self.is_exiting:
                dispatcher.stop_handlers("its event loop has closed")
                dispatcher.queue.flush()
                dispatcher.receive()
                if dispatcher.is_idle:
                    self._loops.pop(reference, None)

    def _closed_loops(self) -> list[tuple[weakref.ref[asyncio.AbstractEventLoop], LoopDispatcher]]:
        return [(key, it) for key, it in self._loops.copy().items() if (loop := key()) is None or loop.is_closed()]


def _request_directly(queue: Queue, start: Start) -> Event:
    token = start(queue)
    try:
        queue.flush()
        while True:
            wait_for_events(queue, SIGNAL_CHECK_SECONDS, has_green_threads())
            if (batch := queue.take()) is None:
                return CLOSED
            for event in decode_batch(batch):
                # The others are results of aborted requests.
                if event[1] == token:
                    return event
    except BaseException:
        queue.abort(token)
        raise
