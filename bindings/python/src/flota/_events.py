"""Reads the bridge's events, and passes each to the request that it belongs to."""

import asyncio
import contextvars
import importlib
import logging
import threading
import time
import weakref
from collections.abc import Callable
from select import POLLIN, poll
from typing import Any

import msgspec

from ._errors import to_error
from ._log import log, log_diagnostic
from ._native import Queue

RESOLVED, REJECTED, HANDLE, INTERRUPT, LOG, ITEM, OUTCOMES, CREDENTIALS = range(8)

Event = tuple[int, int, Any, bytes]
"""The kind, the token, the value and the body."""
Start = Callable[[Queue], int]
"""Starts a request, and returns its token."""

CLOSED: Event = (REJECTED, 0, ("closed", "the client is closed", True), b"")
# Handlers that never yield make one turn of a loop long, and their acknowledgements must not wait for its end.
MAX_FLUSH_DELAY = 0.005
# A loop that is never idle frees the GIL so briefly that other threads neither get it nor ask for it.
SHARING_PERIOD = 0.005
SHARING_SECONDS = 0.00001


def decode_batch(batch: bytes) -> list[Event]:
    events, at = [], 0
    if batch:
        for kind, token, size, value in msgspec.json.decode(batch[-4 - int.from_bytes(batch[-4:], "little") : -4]):
            events.append((kind, token, value, batch[at : at + size]))
            at += size
    return events


def value_of(event: Event, *, is_send: bool = False) -> Any:
    if event[0] == REJECTED:
        raise to_error(event[2], is_send=is_send)
    return event[2]


def wait_for_events(queue: Queue, seconds: float, is_green: bool) -> None:
    # A greenlet must let the others run, even if `select` is not patched.
    poller = importlib.import_module("gevent.select").poll() if is_green else poll()
    poller.register(queue.fileno(), POLLIN)
    poller.poll(seconds * 1000)


class Dispatcher:
    """A queue with a callback for each pending request. Any thread can submit, and one at a time receives."""

    def __init__(self, queue: Queue) -> None:
        self.queue = queue
        self.interrupts: dict[int, Callable[[str, str], None]] = {}
        self.listeners: dict[int, Callable[[int, Any], None]] = {LOG: lambda _, value: log_diagnostic(value)}
        """For each kind of event that belongs to no request, the function that takes its token and its value."""
        self._pending: dict[int, Callable[[Event], None]] = {}
        # Keeps a result from being taken before its callback is known. A signal handler can enter it again.
        self._lock = threading.RLock()
        self._is_frozen = False

    @property
    def is_idle(self) -> bool:
        return not self._pending

    def submit(self, start: Start, callback: Callable[[Event], None]) -> int:
        with self._lock:
            token = start(self.queue)
            self._pending[token] = callback
        self.flush()
        return token

    def flush(self) -> None:
        self.queue.flush()

    def abort(self, token: int) -> None:
        self._pending.pop(token, None)
        self.queue.abort(token)

    def receive(self) -> bool:
        """Dispatches one batch. Returns whether more can come."""
        with self._lock:
            if self._is_frozen:
                return False
            batch = self.queue.take()
        if batch is None:
            self.stop_handlers("the client has closed, and the grace period is over")
            for token in list(self._pending):
                if callback := self._pending.pop(token, None):
                    callback(CLOSED)
            return False
        for event in decode_batch(batch):
            try:
                self._dispatch(event)
            except Exception as error:
                log(logging.ERROR, "internal", "cannot dispatch an event", error)
        return True

    def stop_handlers(self, reason: str) -> None:
        for interrupt in list(self.interrupts.values()):
            interrupt("stopped", reason)

    def freeze(self) -> None:
        """Leaves further events in the queue, where the bridge counts the failed sends among them."""
        self._is_frozen = True

    def thaw(self) -> None:
        self._is_frozen = False

    def _dispatch(self, event: Event) -> None:
        kind, token, value, _ = event
        if kind == HANDLE:
            self._pending[value[0]](event)
        elif kind == INTERRUPT:
            if interrupt := self.interrupts.get(token):
                interrupt(*value)
        elif kind in self.listeners:
            self.listeners[kind](token, value)
        elif callback := self._pending.get(token) if kind == ITEM else self._pending.pop(token, None):
            callback(event)


class LoopDispatcher(Dispatcher):
    """Receives on an event loop, and wakes the client's thread once for each turn of it."""

    def __init__(self, queue: Queue, loop: asyncio.AbstractEventLoop, shares_gil: bool) -> None:
        super().__init__(queue)
        self._share_at = 0.0 if shares_gil else None
        # A loop that is dropped without being closed must still be freed.
        self._loop = weakref.proxy(loop)
        self._flush_by: float | None = None
        # The reader must not keep the context of the request that happens to be first.
        contextvars.Context().run(loop.add_reader, queue.fileno(), self._on_readable)

    def flush(self) -> None:
        if self._flush_by is None and len(self._pending) == 1 and not self.interrupts:
            # With no other request or running handler, nothing is likely to share this turn.
            self.queue.flush()
        elif self._flush_by is None:
            self._flush_by = time.monotonic() + MAX_FLUSH_DELAY
            self._loop.call_soon(self._flush_now)
        elif time.monotonic() > self._flush_by:
            self._flush_now()

    def _flush_now(self) -> None:
        self._flush_by = None
        self.queue.flush()

    def _on_readable(self) -> None:
        if self._share_at is not None and time.monotonic() >= self._share_at:
            time.sleep(SHARING_SECONDS)
            self._share_at = time.monotonic() + SHARING_PERIOD
        if not self.receive():
            self._loop.remove_reader(self.queue.fileno())
