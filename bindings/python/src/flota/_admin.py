"""The methods with which an operator counts, pauses and repairs a group or a set of tasks."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Unpack

from ._arguments import encode_options
from ._client import Client
from ._codec import decode_result
from ._connection import Connection, Start
from ._events import Event, value_of
from ._messages import to_headers
from ._native import Handle
from .options import DeadLetterOptions, ReplayOptions


@dataclass(frozen=True)
class Counts:
    """The jobs of a group on all brokers."""

    waiting: int
    running: int
    """The jobs that workers have fetched and not yet settled."""
    retrying: int
    scheduled: int
    """Counts the whole topic."""
    dead: int
    """Counts the whole topic."""
    is_paused: bool
    is_partial: bool
    """Whether a broker could not be read, so that the numbers may be too low."""


@dataclass(frozen=True)
class DeadLetter:
    """A job that has failed for good."""

    id: str
    task: str | None
    data: Any
    """The body as JSON values, whatever the topic's type is. Other bodies are str, or bytes if not UTF-8."""
    headers: Mapping[str, str]
    reason: str
    """The last failure, with its traceback, or `deliveries` after crashes."""
    attempts: int


class Administered:
    """These methods act on the brokers, so they need no worker in this process."""

    _connection: Connection

    def counts(self) -> Counts:
        """Counts the jobs in each state, on the brokers that are available."""
        return Counts(*value_of(self._connection.request(self._count())))

    async def acounts(self) -> Counts:
        """The async form of `counts`."""
        return Counts(*value_of(await self._connection.arequest(self._count())))

    def dead_letters(self, **options: Unpack[DeadLetterOptions]) -> list[DeadLetter]:
        """Returns the dead letters that match all filters. Raises `FlotaError` while a broker is unavailable."""
        return _dead_letters(self._connection.request(self._list(options)))

    async def adead_letters(self, **options: Unpack[DeadLetterOptions]) -> list[DeadLetter]:
        """The async form of `dead_letters`."""
        return _dead_letters(await self._connection.arequest(self._list(options)))

    def replay(self, **options: Unpack[ReplayOptions]) -> int:
        """Delivers the dead letters that match all filters again, and returns their number.

        It needs a filter, or `all=True`. While a broker is unavailable, it does what it can, and raises `FlotaError`.
        """
        return int(value_of(self._connection.request(self._replay(options))))

    async def areplay(self, **options: Unpack[ReplayOptions]) -> int:
        """The async form of `replay`."""
        return int(value_of(await self._connection.arequest(self._replay(options))))

    def pause(self) -> None:
        """Makes the workers of all processes stop fetching, within about a second. Fails if none has ever run."""
        value_of(self._connection.request(self._set_paused(True)))

    async def apause(self) -> None:
        """The async form of `pause`."""
        value_of(await self._connection.arequest(self._set_paused(True)))

    def resume(self) -> None:
        """Ends a pause."""
        value_of(self._connection.request(self._set_paused(False)))

    async def aresume(self) -> None:
        """The async form of `resume`."""
        value_of(await self._connection.arequest(self._set_paused(False)))

    def _group_handle(self, client: Client) -> Handle:
        raise NotImplementedError

    def _count(self) -> Start:
        return lambda client, queue: queue.counts(self._group_handle(client))

    def _list(self, options: DeadLetterOptions) -> Start:
        encoded = encode_options(options)
        return lambda client, queue: queue.dead_letters(self._group_handle(client), encoded)

    def _replay(self, options: ReplayOptions) -> Start:
        encoded = encode_options(options)
        return lambda client, queue: queue.replay(self._group_handle(client), encoded)

    def _set_paused(self, is_paused: bool) -> Start:
        return lambda client, queue: queue.set_paused(self._group_handle(client), is_paused)


def _dead_letters(event: Event) -> list[DeadLetter]:
    letters, at = [], 0
    for id, task, headers, reason, attempts, size in value_of(event):
        data = decode_result(event[3][at : at + size])
        letters.append(DeadLetter(id, task, data, to_headers(headers), reason, attempts))
        at += size
    return letters
