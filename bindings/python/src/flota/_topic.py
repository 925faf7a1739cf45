"""Topics, existing streams and recurring jobs."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from datetime import UTC, datetime
from typing import Generic, TypeVar, Unpack
from uuid import UUID

from . import _native
from ._arguments import encode_options, expect_id, expect_text
from ._codec import Codec
from ._connection import LazyHandle, Start
from ._events import value_of
from ._group import Group
from ._handlers import Source
from ._messages import Stored
from ._sender import Sender
from .options import GroupOptions, RecurOptions, SendOptions

T = TypeVar("T")
R = TypeVar("R")


def unique_id(name: str) -> str:
    """Returns the id of the messages that are sent with this `unique` name."""
    return _native.unique_id(expect_text(name, "the name"))


class Stream(Generic[T]):
    """An existing stream of another program, which Flota only consumes."""

    def __init__(self, name: str, handle: LazyHandle, codec: Codec) -> None:
        self.name, self._handle, self._codec = name, handle, codec

    def group(self, name: str, **options: Unpack[GroupOptions]) -> Group[T]:
        """Describes a consumer. Each group receives every message, and its consumers share the work."""
        return Group(self.name, self._handle, self._codec, name, options)

    def cancel(self, id: str | UUID) -> str:
        """Cancels a job for every group that has the option `track`, and returns what has happened.

        - `marked`: those groups skip the job, or abort its handler.
        - `removed`: the job was still scheduled, and has been deleted.
        - `untracked`: no consumer is known to have the option `track`, so the job may still run.
        - `finished`, `not_found`: the job has ended, or no job has this unique name. Nothing was changed.
        """
        return str(value_of(self._handle.connection.request(self._cancel(expect_id(id)))))

    async def acancel(self, id: str | UUID) -> str:
        """The async form of `cancel`."""
        return str(value_of(await self._handle.connection.arequest(self._cancel(expect_id(id)))))

    def _cancel(self, id: str) -> Start:
        return lambda client, queue: queue.cancel(self._handle.get(client), id)


class Topic(Stream[T]):
    """A work queue that spans the fleet."""

    def __init__(self, name: str, handle: LazyHandle, codec: Codec) -> None:
        super().__init__(name, handle, codec)
        self._sender = Sender(name, handle, codec)

    def send(self, data: T, **options: Unpack[SendOptions]) -> Stored:
        """Returns once a broker has stored the message. Raises `InvalidInput`, `NotSent` or `Ambiguous`.

        If Ctrl-C interrupts it, the message may still be stored.
        """
        return self._sender.send(data, options)

    async def asend(self, data: T, **options: Unpack[SendOptions]) -> Stored:
        """The async form of `send`. If its task is cancelled, the send goes on, and a failure is logged."""
        return await self._sender.asend(data, options)

    def send_all(
        self, items: Iterable[T], *, each: Callable[[T], SendOptions] | None = None, **options: Unpack[SendOptions]
    ) -> list[Stored]:
        """Sends many messages in order. `each` returns further options for one of them.

        All items are encoded first, so pass large input in batches. If a send fails, it raises `BulkError` at the end.
        """
        return self._sender.send_all(items, each, options)

    async def asend_all(
        self, items: Iterable[T], *, each: Callable[[T], SendOptions] | None = None, **options: Unpack[SendOptions]
    ) -> list[Stored]:
        """The async form of `send_all`."""
        return await self._sender.asend_all(items, each, options)

    def recur(self, name: str, **options: Unpack[RecurOptions]) -> Recurring:
        """Describes a job that is sent on a schedule. Its messages have the header `flota-tick`."""
        name, encoded = expect_text(name, "the name of a schedule"), encode_options(options)
        handle = LazyHandle(
            self._handle.connection, lambda queue: queue.recurring(self._handle.part(queue), name, encoded)
        )
        return Recurring(f"schedule {name} of {self.name}", handle, self._codec)


class Recurring:
    """A schedule. It sends nothing until a `Worker` runs its handler, and all workers together send each tick once."""

    def __init__(self, title: str, handle: LazyHandle, codec: Codec) -> None:
        self._source = Source(
            title,
            handle.connection,
            (codec,),
            None,
            lambda queue, _: queue.schedule(handle.part(queue)),
            lambda _call, tick_ms, _body: datetime.fromtimestamp(tick_ms / 1000, UTC),
            codec.encode_returned,
        )

    def handler(self, function: Callable[[datetime], R]) -> Callable[[datetime], R]:
        """Decorates the function that returns the body for the time of a tick.

        If it fails or takes over 30 s, that is logged and it is called again. A stop waits for it.
        """
        return self._source.decorate(function)
