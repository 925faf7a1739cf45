"""Connecting, health and closing."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, TypeVar, Unpack, overload

from ._arguments import encode_options, expect_text, to_seconds
from ._broadcast import Broadcast
from ._codec import Codec
from ._connection import Connection, LazyHandle
from ._events import REJECTED, Event, value_of
from ._group import Pool
from ._log import without_traceback
from ._native import Handle, Queue
from ._promise import Promise
from ._service import Service
from ._tasks import Tasks
from ._topic import Stream, Topic
from .options import (
    BroadcastOptions,
    ConnectOptions,
    Duration,
    ServiceOptions,
    StreamOptions,
    TasksOptions,
    TopicOptions,
)

T = TypeVar("T")
Reply = TypeVar("Reply")


@dataclass(frozen=True)
class Diagnostic:
    """A report for an operator."""

    level: str
    """`info`, `warn` or `error`."""
    code: str
    """A stable identifier, such as `broker_unavailable`."""
    message: str
    broker: str | None = None


@dataclass(frozen=True)
class Health:
    """Whether a client can send and consume."""

    status: str
    """`healthy`, `degraded`, `not ready` or `failed`."""
    is_live: bool
    """The answer to a liveness probe: False if the process should be restarted. It never depends on a broker."""
    is_ready: bool
    """The answer to a readiness probe: True if sends and all handlers can use a broker."""
    reasons: Sequence[Diagnostic]
    """Why the client is not healthy, worst first."""


@dataclass(frozen=True)
class CloseReport:
    """The result of `Fleet.close`."""

    failed: int
    """The sends, handlers and acknowledgements that did not finish during the close."""


def connect(brokers: str | Sequence[str] | None = None, **options: Unpack[ConnectOptions]) -> Fleet:
    """Returns a fleet that connects on first use in each process, so it is safe at import and before a fork.

    `brokers` is a fixed fleet, as `host:port` or `redis://` URLs (FLOTA_BROKERS). Any of `brokers`, `bootstrap` and
    `discover` replaces the variables of all three. Without any, the client listens for announcements.
    """
    return Fleet(Connection({**options, "brokers": brokers}))


class Fleet:
    """A client of a fleet of brokers, for any number of threads and event loops. It reconnects by itself.

    It closes when the process exits, or at the end of `with` or `async with`. Entering such a block opens it again.

    The `type` of bodies is `bytes`, a Pydantic model, or any that msgspec can read from JSON, such as a dataclass or
    `list[int]`. Each body is checked against it when it is sent and when it is received.
    """

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    def tasks(self, name: str, **options: Unpack[TasksOptions]) -> Tasks:
        """Returns a set of tasks, which is stored as the topic of this name. Its workers are the group `tasks`."""
        return Tasks(self._connection, name, options)

    @overload
    def topic(self, name: str, type: type[T], **options: Unpack[TopicOptions]) -> Topic[T]: ...
    @overload
    def topic(self, name: str, type: object = None, **options: Unpack[TopicOptions]) -> Topic[Any]: ...
    def topic(self, name: str, type: object = None, **options: Unpack[TopicOptions]) -> Topic[Any]:
        """Returns a work queue, which is created on first use. A name has 1 to 100 of `A-Z a-z 0-9 . _ -`."""
        return Topic(*self._open(Queue.topic, name, type, options))

    @overload
    def stream(self, key: str, type: type[T], **options: Unpack[StreamOptions]) -> Stream[T]: ...
    @overload
    def stream(self, key: str, type: object = None, **options: Unpack[StreamOptions]) -> Stream[Any]: ...
    def stream(self, key: str, type: object = None, **options: Unpack[StreamOptions]) -> Stream[Any]:
        """Returns the stream that another program writes under this exact key, on every broker."""
        return Stream(*self._open(Queue.stream, key, type, options))

    @overload
    def broadcast(self, name: str, type: type[T], **options: Unpack[BroadcastOptions]) -> Broadcast[T]: ...
    @overload
    def broadcast(self, name: str, type: object = None, **options: Unpack[BroadcastOptions]) -> Broadcast[Any]: ...
    def broadcast(self, name: str, type: object = None, **options: Unpack[BroadcastOptions]) -> Broadcast[Any]:
        """Returns a channel on which every listener receives every message."""
        return Broadcast(*self._open(Queue.channel, name, type, options))

    @overload
    def service(
        self, name: str, request: type[T], reply: type[Reply], **options: Unpack[ServiceOptions]
    ) -> Service[T, Reply]: ...
    @overload
    def service(
        self, name: str, request: type[T], reply: object = None, **options: Unpack[ServiceOptions]
    ) -> Service[T, Any]: ...
    @overload
    def service(
        self, name: str, request: object = None, reply: object = None, **options: Unpack[ServiceOptions]
    ) -> Service[Any, Any]: ...
    def service(
        self, name: str, request: object = None, reply: object = None, **options: Unpack[ServiceOptions]
    ) -> Service[Any, Any]:
        """Returns a service to call or to serve, with the types of its requests and replies."""
        return Service(self._connection, name, request, reply, options)

    def pool(self, slots: int, *, strict: bool = False) -> Pool:
        """Returns slots that groups share in proportion to their `weight`. If `strict`, the highest goes first."""
        return Pool(self._connection, slots, strict)

    def ready(self, timeout: Duration | None = None) -> None:
        """Waits for a broker, and raises the causes after the `timeout`, 10 s by default. Sends wait by themselves."""
        options = encode_options({"timeout": timeout})
        value_of(self._connection.request(lambda _, queue: queue.ready(options)))

    async def aready(self, timeout: Duration | None = None) -> None:
        """The async form of `ready`."""
        options = encode_options({"timeout": timeout})
        value_of(await self._connection.arequest(lambda _, queue: queue.ready(options)))

    def health(self) -> Health:
        """Reports whether this process can send and consume, without a command to a broker."""
        return _health(self._connection.request(lambda _, queue: queue.health()), self._connection)

    async def ahealth(self) -> Health:
        """The async form of `health`."""
        return _health(await self._connection.arequest(lambda _, queue: queue.health()), self._connection)

    def metrics(self) -> str:
        """Returns the metrics of all fleets of this process, in Prometheus's text format. Counts lag by up to 0.5 s."""
        return str(value_of(self._connection.request(lambda _, queue: queue.metrics())))

    async def ametrics(self) -> str:
        """The async form of `metrics`."""
        return str(value_of(await self._connection.arequest(lambda _, queue: queue.metrics())))

    def close(self, grace: Duration | None = None) -> CloseReport:
        """Stops the workers and listeners of this process, and finishes its sends.

        It waits for running handlers, up to their timeouts, and then gives sends 10 s or the longest grace of a group.
        `grace` limits both; other workers then get the jobs that are still running. Raises `Ambiguous` if a
        failed primary may have lost messages that it had confirmed, and the error of a send that nobody awaits.
        """
        return self._report(self._close(grace).wait())

    async def aclose(self, grace: Duration | None = None) -> CloseReport:
        """The async form of `close`."""
        return self._report(await self._close(grace).await_())

    def __enter__(self) -> Fleet:
        self._connection.reopen()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    async def __aenter__(self) -> Fleet:
        return self.__enter__()

    async def __aexit__(self, *_: object) -> None:
        await self.aclose()

    def _close(self, grace: Duration | None) -> Promise[Event]:
        return self._connection.close(to_seconds(grace, "grace"))

    def _report(self, closed: Event) -> CloseReport:
        self._connection.raise_loss()
        return CloseReport(value_of(closed, is_send=True))

    def _open(
        self, create: Callable[[Queue, str, str], Handle], name: str, type: object, options: Mapping[str, Any]
    ) -> tuple[str, LazyHandle, Codec]:
        name, encoded = expect_text(name, f"the name of a {create.__name__}"), encode_options(options)
        return (
            name,
            LazyHandle(self._connection, lambda queue: create(queue, name, encoded)),
            Codec(type, options.get("format")),
        )


def _health(event: Event, connection: Connection) -> Health:
    if event[0] == REJECTED and event[2][0] == "closed":
        return Health("failed", False, False, [Diagnostic("warn", "client_stopped", "the client is closed")])
    status, is_live, is_ready, reasons = value_of(event)
    reasons = [Diagnostic(**reason | {"message": without_traceback(reason["message"])}) for reason in reasons]
    if failed := [Diagnostic("error", "worker_failed", message) for message in connection.failed_workers()]:
        return Health("failed", False, False, failed + reasons)
    return Health(status, is_live, is_ready, reasons)
