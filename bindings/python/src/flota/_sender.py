"""Sending, for topics and channels."""

import logging
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from ._arguments import describe, encode_options
from ._codec import Codec
from ._connection import LazyHandle, Start
from ._errors import BulkError, FlotaError, failure_of, invalid, to_error
from ._events import Event, value_of
from ._gevent import has_green_threads
from ._log import log
from ._messages import Stored
from ._native import Refused

Options = Mapping[str, object]
Each = Callable[[Any], Options] | None


class Sender:
    def __init__(self, name: str, to: LazyHandle, codec: Codec) -> None:
        self._name, self._to, self._codec = name, to, codec
        self._connection = to.connection

    def send(self, data: object, options: Options) -> Stored:
        body, encoded = self._codec.encode(data), encode_options(options)
        if has_green_threads():
            event = self._connection.request(lambda client, queue: queue.send(self._to.get(client), body, encoded))
            return Stored(value_of(event, is_send=True))
        try:
            client = self._connection.client()
            return Stored(client.background.queue.send_blocking(self._to.get(client), body, encoded))
        except Refused as refused:
            raise to_error(failure_of(refused), is_send=True) from None

    async def asend(self, data: object, options: Options) -> Stored:
        body, encoded = self._codec.encode(data), encode_options(options)
        event = await self._connection.arequest(
            lambda client, queue: queue.send(self._to.get(client), body, encoded), self._on_unseen
        )
        return Stored(value_of(event, is_send=True))

    def send_all(self, items: Iterable[object], each: Each, options: Options) -> list[Stored]:
        return _all_stored(self._connection.request(self._start_all(items, each, options)))

    async def asend_all(self, items: Iterable[object], each: Each, options: Options) -> list[Stored]:
        return _all_stored(await self._connection.arequest(self._start_all(items, each, options), self._on_unseen))

    def _start_all(self, items: Iterable[object], each: Each, options: Options) -> Start:
        # These would become a message for each character, byte or key.
        is_single = isinstance(items, (str, bytes, bytearray, memoryview, Mapping)) or hasattr(items, "model_dump")
        if is_single or not isinstance(items, Iterable):
            raise invalid(f"the messages must be a list or another synchronous iterable, not {describe(items)}")
        if options.get("id") is not None or options.get("unique") is not None:
            raise invalid(
                "one id or unique name would make all messages duplicates; return it from the function `each`"
            )
        bodies, encoded = [], [encode_options(options)] if each is None else []
        for data in items:
            bodies.append(self._codec.encode(data))
            if each is not None:
                if not callable(each) or not isinstance(own := each(data), Mapping):
                    raise invalid("the option each must be a function that returns a dict of options")
                encoded.append(encode_options({**options, **own}))
        return lambda client, queue: queue.send_all(self._to.get(client), bodies, encoded)

    def _on_unseen(self, event: Event) -> None:
        try:
            if not isinstance(event[2], str):
                _all_stored(event)
        except FlotaError as error:
            self._connection.note_loss(error)
            log(
                logging.ERROR,
                "cancelled_send_failed",
                f"a send to {self._name} failed after its task had ended: {error}",
            )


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
