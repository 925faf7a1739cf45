"""Broadcast channels and their listeners."""

from __future__ import annotations

import logging
import math
import threading
import time
import weakref
from collections import deque
from collections.abc import Callable, Iterable
from typing import Generic, TypeVar, Unpack

from . import _native
from ._arguments import to_seconds
from ._client import Client
from ._codec import Codec
from ._connection import LazyHandle
from ._errors import checked
from ._events import ITEM, Event, value_of
from ._log import log
from ._messages import Published, Stored, to_headers
from ._promise import Promise
from ._sender import Sender
from .options import Duration, MessageOptions

T = TypeVar("T")


class Broadcast(Generic[T]):
    """A channel on which every listener receives every message. It has no retries and no dead letters."""

    def __init__(self, name: str, handle: LazyHandle, codec: Codec) -> None:
        self.name, self._handle, self._codec = name, handle, codec
        self._sender = Sender(name, handle, codec, is_topic=False)

    def publish(self, data: T, **options: Unpack[MessageOptions]) -> Stored:
        """Returns once a broker has stored the message. It fails like `Topic.send`."""
        return self._sender.send(data, options)

    async def apublish(self, data: T, **options: Unpack[MessageOptions]) -> Stored:
        """The async form of `publish`."""
        return await self._sender.asend(data, options)

    def publish_all(
        self,
        items: Iterable[T],
        *,
        each: Callable[[T], MessageOptions] | None = None,
        **options: Unpack[MessageOptions],
    ) -> list[Stored]:
        """Publishes many messages, like `Topic.send_all`."""
        return self._sender.send_all(items, each, options)

    async def apublish_all(
        self,
        items: Iterable[T],
        *,
        each: Callable[[T], MessageOptions] | None = None,
        **options: Unpack[MessageOptions],
    ) -> list[Stored]:
        """The async form of `publish_all`."""
        return await self._sender.asend_all(items, each, options)

    def subscribe(self) -> Listener[T]:
        """Returns a listener for the messages that are published from now on."""
        listener: Listener[T] = Listener(self.name, self._handle, self._codec)
        value_of(self._handle.connection.request(listener._subscribe))
        return listener

    async def asubscribe(self) -> Listener[T]:
        """The async form of `subscribe`."""
        listener: Listener[T] = Listener(self.name, self._handle, self._codec)
        value_of(await self._handle.connection.arequest(listener._subscribe))
        return listener


class Listener(Generic[T]):
    """The messages of a channel, for `for` or `async for`. The loop ends when the listener or its fleet closes.

    `with` and `async with` close it. A wait that times out or is cancelled loses no message.
    """

    _client: Client

    def __init__(self, channel: str, handle: LazyHandle, codec: Codec) -> None:
        codec.check()
        self._channel, self._handle, self._codec = channel, handle, codec
        self._native = _native.Listener()
        self._received: deque[Event] = deque()
        self._undecodable = 0
        self._lock = threading.Lock()
        self._read: Promise[bool] | None = None
        self._close = weakref.finalize(self, self._native.close)

    @property
    def lag(self) -> int:
        """How many messages this listener is behind."""
        return self._counters()[0] + len(self._received)

    @property
    def gaps(self) -> int:
        """How often it may have missed messages that a broker has trimmed or lost. Rebuild a cache when this grows."""
        return self._counters()[1]

    @property
    def dropped(self) -> int:
        """The messages that it has skipped because of `drop-oldest`, or could not decode."""
        return self._counters()[2] + self._undecodable

    def get(self, timeout: Duration | None = None) -> Published[T] | None:
        """Returns the next message, or None once the listener is closed. Raises `TimeoutError` after the `timeout`."""
        seconds = None if timeout is None else to_seconds(timeout, "timeout")
        deadline = math.inf if seconds is None else time.monotonic() + seconds
        while (message := self._take()) is None and self._fill().wait(deadline):
            pass
        return message

    def close(self) -> None:
        """Unsubscribes. Any thread can call it."""
        self._close()

    def __iter__(self) -> Listener[T]:
        return self

    def __next__(self) -> Published[T]:
        if message := self.get():
            return message
        raise StopIteration

    def __aiter__(self) -> Listener[T]:
        return self

    async def __anext__(self) -> Published[T]:
        while (message := self._take()) is None:
            if not await self._fill().await_():
                raise StopAsyncIteration
        return message

    def __enter__(self) -> Listener[T]:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    async def __aenter__(self) -> Listener[T]:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()

    def _subscribe(self, client: Client, queue: _native.Queue) -> int:
        self._client = client
        return queue.subscribe(self._handle.get(client), self._native)

    def _counters(self) -> list[int]:
        with checked():
            return self._native.counters()

    def _take(self) -> Published[T] | None:
        while self._close.alive:
            try:
                _, _, (id, key, headers), body = self._received.popleft()
            except IndexError:
                break
            try:
                return Published(
                    self._codec.decode(body), headers=to_headers(headers), id=id, key=key, channel=self._channel
                )
            except Exception as error:
                self._undecodable += 1
                log(logging.WARNING, "body_unreadable", f"skipped a message of the channel {self._channel}: {error}")
        return None

    def _fill(self) -> Promise[bool]:
        """Returns the one pending read, which tells whether more messages can come."""
        self._counters()  # Fails in a forked child.
        with self._lock:
            if self._read is not None and not self._read.is_set:
                return self._read
            # The callback must not keep an unused listener alive.
            read = self._read = Promise()
            received = self._received

            def on_event(event: Event) -> None:
                if event[0] == ITEM:
                    received.append(event)
                else:
                    read.set(event[2] is True)

            # The previous read may have ended since the caller has looked.
            if received:
                read.set(self._close.alive)
                return read
            try:
                self._client.background.submit(lambda queue: queue.read(self._native), on_event)
            except _native.Refused:
                read.set(False)
            return read
