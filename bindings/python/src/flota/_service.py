"""Request and reply."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Generic, TypeVar, Unpack, cast

from ._arguments import encode_options, expect_text
from ._codec import Codec
from ._connection import Connection, LazyHandle, Start
from ._errors import Ambiguous
from ._events import Event, value_of
from ._handlers import Call, Source
from ._messages import Request, to_headers
from ._native import Handle, Queue
from ._verdicts import Reject
from .options import CallOptions, ServiceOptions

T = TypeVar("T")
Reply = TypeVar("Reply")
R = TypeVar("R")


class Service(Generic[T, Reply]):
    """A named function that any number of processes serve. Each call reaches one of them."""

    def __init__(
        self, connection: Connection, name: str, request: object, reply: object, options: ServiceOptions
    ) -> None:
        self.name = name = expect_text(name, "the name of a service")
        self._connection = connection
        self._requests = Codec(request, options.get("format"))
        self._replies = Codec(reply, options.get("format") if reply is not None else self._requests.format)

        def create(queue: Queue, sent: Codec, concurrency: int | None) -> Handle:
            return queue.service(name, encode_options({**options, "format": sent.format, "concurrency": concurrency}))

        self._handle = LazyHandle(connection, lambda queue: create(queue, self._requests, options.get("concurrency")))
        self._source = Source(
            f"service {name}",
            connection,
            (self._requests, self._replies),
            options.get("concurrency"),
            lambda queue, concurrency: queue.serve(create(queue, self._replies, concurrency)),
            self._decode,
            self._replies.encode_returned,
        )

    def handler(self, function: Callable[[Request[T]], R]) -> Callable[[Request[T]], R]:
        """Decorates the function that returns the reply to each request. If it raises, the caller gets `CallFailed`."""
        return self._source.decorate(function)

    def call(self, data: T, **options: Unpack[CallOptions]) -> Reply:
        """Returns the reply. Raises `CallFailed`, `NotSent`, or `Ambiguous`, with `no_answer` after the timeout."""
        return self._reply(self._connection.request(self._call(data, options)))

    async def acall(self, data: T, **options: Unpack[CallOptions]) -> Reply:
        """The async form of `call`."""
        return self._reply(await self._connection.arequest(self._call(data, options)))

    def _call(self, data: T, options: CallOptions) -> Start:
        self._replies.check()
        body, encoded = self._requests.encode(data), encode_options(options)
        return lambda client, queue: queue.call(self._handle.get(client), body, encoded)

    def _reply(self, event: Event) -> Reply:
        value_of(event, is_send=True)
        try:
            return cast(Reply, self._replies.decode(event[3]))
        except Reject as error:
            # With the `Reject` as its cause, this would dead-letter the job that has made the call.
            raise Ambiguous("invalid_reply", f"cannot decode the reply of {self.name}: {error}") from None

    def _decode(self, call: Call, headers: Any, body: bytes) -> Request[T]:
        request: Request[T] = Request(self._requests.decode(body), headers=to_headers(headers))
        request._call = call
        return request
