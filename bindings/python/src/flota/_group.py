"""Consumer groups, and the status of their jobs."""

from __future__ import annotations

import logging
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Generic, TypeVar
from uuid import UUID

from ._admin import Administered
from ._arguments import encode_options, expect_id, expect_text
from ._client import Client
from ._codec import Codec, decode_result, encode_result
from ._connection import Connection, LazyHandle, Start
from ._errors import invalid
from ._events import Event, value_of
from ._handlers import Call, Source
from ._log import log
from ._messages import Job, enter_job
from ._native import Handle, Queue
from .options import Duration, GroupOptions

T = TypeVar("T")
R = TypeVar("R")


@dataclass(frozen=True)
class JobStatus:
    """What the brokers know about a job."""

    state: str
    """`unknown`, `scheduled`, `waiting`, `running`, `stalled`, `retrying`, or the final `done`, `dead`, `cancelled`,
    `expired` or `replaced`. A queued job without a `unique` name is `unknown` until its group has had a worker with
    `track`."""
    is_final: bool
    is_partial: bool
    """Whether a broker could not be read, and may have a newer record."""
    attempt: int | None
    progress: int | None
    error: str | None
    """Why a job that is retrying or dead has failed: one line, followed by the traceback if there is one."""
    result: Any
    """What the handler has returned, as JSON values of up to 64 KiB. Other results are str, or bytes if not UTF-8."""


class Pool:
    """Handler slots that several groups of one process share. `Fleet.pool` creates one."""

    def __init__(self, connection: Connection, slots: int, strict: bool) -> None:
        options = encode_options({"slots": slots, "strict": strict})
        self._handle = LazyHandle(connection, lambda queue: queue.pool(options))
        self._slots = slots


class Group(Administered, Generic[T]):
    """A consumer group of a topic. It consumes nothing until a `Worker` runs its handler."""

    def __init__(self, topic: str, handle: LazyHandle, codec: Codec, name: str, options: GroupOptions) -> None:
        self.name = name = expect_text(name, "the name of a group")
        self._topic, self._codec, self._connection = topic, codec, handle.connection
        pool = expect_pool(options.pop("pool", None))
        self._is_tracked = options.get("track") is not None
        self._has_handler = False

        def create(queue: Queue, concurrency: int | None) -> Handle:
            encoded = encode_options({**options, "concurrency": concurrency})
            return queue.group(handle.part(queue), name, encoded, pool._handle.part(queue) if pool else None)

        self._handle = LazyHandle(self._connection, lambda queue: create(queue, options.get("concurrency")))
        self._source = Source(
            f"group {name} of {topic}",
            self._connection,
            (codec,),
            options.get("concurrency") or (pool._slots if pool else None),
            lambda queue, concurrency: queue.consume(create(queue, concurrency)),
            self._decode,
            self._encode,
            has_jobs=True,
            pool=pool,
        )

    def handler(self, function: Callable[[Job[T]], R]) -> Callable[[Job[T]], R]:
        """Decorates the function that a `Worker` calls for each job, on a thread or, if it is async, as a task.

        Returning acknowledges the job, `Reject` dead-letters it, and other exceptions retry it.
        """
        self._has_handler = True
        return self._source.decorate(function)

    def status(self, id: str | UUID) -> JobStatus:
        """Returns the status of a job. The group's workers need the option `track`, but this handle does not."""
        return to_status(self._connection.request(self._look_up(id, None)))

    async def astatus(self, id: str | UUID) -> JobStatus:
        """The async form of `status`."""
        return to_status(await self._connection.arequest(self._look_up(id, None)))

    def wait(self, id: str | UUID, timeout: Duration | None = None) -> JobStatus:
        """Returns the status once it is final, or the last one after the `timeout`, 1 minute by default."""
        return self._waited(self._connection.request(self._look_up(id, encode_options({"timeout": timeout}))))

    async def await_(self, id: str | UUID, timeout: Duration | None = None) -> JobStatus:
        """The async form of `wait`."""
        return self._waited(await self._connection.arequest(self._look_up(id, encode_options({"timeout": timeout}))))

    def _group_handle(self, client: Client) -> Handle:
        return self._handle.get(client)

    def _waited(self, event: Event) -> JobStatus:
        status = to_status(event)
        if status.state == "unknown" and self._has_handler and not self._is_tracked:
            log(logging.WARNING, "job_not_tracked", f"{self._source.title} needs the option track for `wait`")
        return status

    def _look_up(self, id: object, wait_options: str | None) -> Start:
        text = expect_id(id)
        return lambda client, queue: queue.status(self._handle.get(client), text, wait_options)

    def _decode(self, call: Call, details: Any, body: bytes) -> Job[T]:
        return enter_job(call, self._topic, self.name, details, self._codec.decode(body))

    def _encode(self, result: object) -> bytes:
        try:
            return encode_result(result) if self._is_tracked else b""
        except Exception as error:
            # The work is done, and must not be repeated.
            log(logging.WARNING, "result_not_stored", f"a job of {self._topic} is done without its result: {error}")
            return b""


def expect_pool(pool: object) -> Pool | None:
    if pool is not None and not isinstance(pool, Pool):
        raise invalid("the option pool must be the result of fleet.pool()")
    return pool


def to_status(event: Event) -> JobStatus:
    state, is_final, is_partial, attempt, progress, error = value_of(event)
    return JobStatus(state, is_final, is_partial, attempt, progress, error, decode_result(event[3]))
