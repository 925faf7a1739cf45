"""Sending, for topics and channels."""

import logging
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from ._arguments import describe, encode_options
from ._codec import Codec
from ._connection import LazyHandle, Start
from ._errors import BulkError, FlotaError, failure_of, invalid, to_error
from ._events import Event, value_of
from ._gevent import has_green_threads
from ._hooks import Sending
from ._log import log
from ._messages import Stored
from ._middleware import Outgoing
from ._native import Refused, is_traceparent

Options = Mapping[str, object]
Each = Callable[[Any], Options] | None


class Sender:
    def __init__(
        self, name: str, to: LazyHandle, codec: Codec, *, task: str | None = None, is_topic: bool = True
    ) -> None:
        self._name, self._to, self._codec, self._task = name, to, codec, task
        self._connection = to.connection
        self._hooks = to.connection.hooks.around_send if is_topic else ()

    def send(self, data: object, options: Options) -> Stored:
        body = self._codec.encode(data)
        if not self._hooks:
            return self._send(body, encode_options(options))
        message, others = self._outgoing(options)
        with Sending(self._hooks, message):
            stored = self._send(body, _encode(others, message.headers))
            message._id = stored.id
        return stored

    async def asend(self, data: object, options: Options) -> Stored:
        body = self._codec.encode(data)
        if not self._hooks:
            return await self._asend(body, encode_options(options))
        message, others = self._outgoing(options)
        with Sending(self._hooks, message):
            stored = await self._asend(body, _encode(others, message.headers))
            message._id = stored.id
        return stored

    def send_all(self, items: Iterable[object], each: Each, options: Options) -> list[Stored]:
        with self._sending_all(items, each, options) as start:
            return _all_stored(self._connection.request(start))

    async def asend_all(self, items: Iterable[object], each: Each, options: Options) -> list[Stored]:
        with self._sending_all(items, each, options) as start:
            return _all_stored(await self._connection.arequest(start, self._on_unseen))

    def _send(self, body: bytes, encoded: str) -> Stored:
        if has_green_threads():
            event = self._connection.request(lambda client, queue: queue.send(self._to.get(client), body, encoded))
            return Stored(value_of(event, is_send=True))
        try:
            client = self._connection.client()
            return Stored(client.background.queue.send_blocking(self._to.get(client), body, encoded))
        except Refused as refused:
            raise to_error(failure_of(refused), is_send=True) from None

    async def _asend(self, body: bytes, encoded: str) -> Stored:
        event = await self._connection.arequest(
            lambda client, queue: queue.send(self._to.get(client), body, encoded), self._on_unseen
        )
        return Stored(value_of(event, is_send=True))

    def _outgoing(self, options: Options) -> tuple[Outgoing, Options]:
        """Returns the message for the hooks, and the options that are not part of it."""
        if not options:
            return Outgoing(self._name, self._task), options
        others = dict(options)
        headers, trace = _texts(others.pop("headers", None), "headers"), _texts(others.pop("trace", None), "trace")
        if "traceparent" in trace and not is_traceparent(trace["traceparent"]):
            raise invalid("the option trace needs a valid W3C traceparent")
        return Outgoing(self._name, self._task, headers | trace), others

    @contextmanager
    def _sending_all(self, items: Iterable[object], each: Each, options: Options) -> Iterator[Start]:
        bodies, owns = self._encode_all(items, each, options)

        def start(encoded: list[str]) -> Start:
            return lambda client, queue: queue.send_all(self._to.get(client), bodies, encoded)

        if not self._hooks or not bodies:
            yield start([encode_options({**options, **own}) for own in owns])
            return
        message, others = self._outgoing(options)
        given = message.headers.copy()
        # As without hooks, a message's own option replaces the common one.
        singles = [self._outgoing({**options, **own}) if own else (message, others) for own in owns]
        message._count = len(bodies)
        message._room -= max(len(it.headers.keys() - given.keys()) for it, _ in singles)
        with Sending(self._hooks, message):
            yield start([_encode(rest, _apply(given, message.headers, it.headers)) for it, rest in singles])

    def _encode_all(self, items: Iterable[object], each: Each, options: Options) -> tuple[list[bytes], list[Options]]:
        """Returns the bodies, and the further options of each one, or once for all."""
        # These would become a message for each character, byte or key.
        is_single = isinstance(items, (str, bytes, bytearray, memoryview, Mapping)) or hasattr(items, "model_dump")
        if is_single or not isinstance(items, Iterable):
            raise invalid(f"the messages must be a list or another synchronous iterable, not {describe(items)}")
        if options.get("id") is not None or options.get("unique") is not None:
            raise invalid(
                "one id or unique name would make all messages duplicates; return it from the function `each`"
            )
        bodies: list[bytes] = []
        owns: list[Options] = [{}] if each is None else []
        for data in items:
            bodies.append(self._codec.encode(data))
            if each is not None:
                if not callable(each) or not isinstance(own := each(data), Mapping):
                    raise invalid("the option each must be a function that returns a dict of options")
                # The function may return the same dicts each time.
                owns.append({name: dict(it) if isinstance(it, Mapping) else it for name, it in own.items()})
        return bodies, owns

    def _on_unseen(self, event: Event) -> None:
        try:
            if not isinstance(event[2], str):
                _all_stored(event)
        except FlotaError as error:
            self._connection.note_loss(error)
            to = f"the task {self._task} of {self._name}" if self._task else self._name
            log(logging.ERROR, "cancelled_send_failed", f"a send to {to} failed after its task had ended: {error}")


def _texts(value: object, name: str) -> dict[str, str]:
    if value is not None and not isinstance(value, Mapping):
        raise invalid(f"the option {name} must be a dict of strings, not {describe(value)}")
    return {key: it for key, it in (value or {}).items() if it is not None}


def _encode(options: Options, headers: Mapping[str, str]) -> str:
    return encode_options({**options, "headers": headers} if headers else options)


def _apply(before: Mapping[str, str], after: Mapping[str, str], own: Mapping[str, str]) -> Mapping[str, str]:
    """Makes the hooks' changes to the common headers in those of one message, except where it has its own value."""
    changed = {name: value for name, value in after.items() if before.get(name) != value}
    kept = {name: value for name, value in own.items() if name in after and name not in changed}
    return changed | kept | {name: value for name, value in own.items() if before.get(name) != value}


def _all_stored(event: Event) -> list[Stored]:
    results = [
        Stored(it) if isinstance(it, str) else to_error(it, is_send=True) for it in value_of(event, is_send=True)
    ]
    if failed := [result for result in results if isinstance(result, FlotaError)]:
        error = BulkError(
            failed[0].code, f"{len(failed)} of {len(results)} messages failed, the first with: {failed[0]}"
        )
        error.results = results
        raise error
    return [result for result in results if isinstance(result, Stored)]
