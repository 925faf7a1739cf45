"""The types of the keyword arguments. `None` always selects the default, and later releases can add options."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from datetime import datetime, timedelta
from os import PathLike
from typing import TYPE_CHECKING, Literal, Required, TypedDict
from uuid import UUID

from ._middleware import Middleware

if TYPE_CHECKING:
    from ._group import Pool

Duration = float | timedelta | str
"""Seconds, a timedelta, or a text with a unit: "250ms", "30s", "1h 30m", "7d"."""

_Path = str | PathLike[str]


class Tls(TypedDict, total=False):
    """Paths of PEM files, which are read again when they change."""

    ca_file: _Path | None
    """The certificates to trust instead of the system's roots."""
    cert_file: _Path | None
    key_file: _Path | None
    key_passphrase: str | None
    server_name: str | None
    """The name to expect in every broker's certificate."""


class ConnectOptions(TypedDict, total=False):
    """Each option overrides its environment variable."""

    bootstrap: str | Sequence[str] | None
    """Brokers to ask for a changing fleet (FLOTA_BOOTSTRAP)."""
    discover: bool | str | None
    """Listens for UDP announcements, on `IP:PORT` or the default port (FLOTA_DISCOVER)."""
    name: str | None
    """The fleet name to accept, or `*` (REDIS_BROADCAST_NAME)."""
    allow: str | Sequence[str] | None
    """The networks that discovered brokers must be in (FLOTA_ALLOW)."""
    announce_key_file: _Path | None
    """The keys that verify announcements (FLOTA_ANNOUNCE_KEY_FILE)."""
    user: str | None
    password: str | None
    password_file: _Path | None
    """A file that is read again when it changes (FLOTA_PASSWORD_FILE).

    In a folder, each broker has its own file: `HOST_PORT`, or else `HOST`.
    """
    credentials: Callable[[str], Mapping[str, str | None]] | None
    """Returns the `password`, and optionally the `user`, for a broker's `host:port`. It excludes the two options above.

    A background thread calls it before the first connection, every minute and after a refusal, and waits for 15 s.
    """
    namespace: str | None
    """A prefix for every key (FLOTA_NAMESPACE)."""
    tls: bool | Tls | None
    """TLS for every broker (FLOTA_TLS and FLOTA_TLS_*). A `rediss://` URL always uses TLS."""
    service: str | None
    """This program's name, as operators see it in the names of connections and consumers."""
    wait: Duration | None
    """How long a send waits for a broker. Default: 30 s."""
    placement: Literal["rehome", "strict"] | None
    """Where keyed messages go while their key's broker is unavailable. Default: "rehome".

    With "rehome", the key moves to another broker after `rehome_after`, which can reorder its messages. With "strict",
    it never moves, and its sends fail after `wait`. Strict placement excludes `bootstrap` and `discover`, and every
    producer must use it with the same addresses.
    """
    rehome_after: Duration | None
    """How long a broker must be unavailable before its keys move, and available before they return. Default: 6 s."""
    body_bytes: int | None
    """The size of the largest body. Default: 16 MiB."""
    pending_bytes: int | None
    """The size of unfinished sends, plus 1 KiB each, at which further ones fail as `overloaded`. Default: 256 MiB."""
    slow_when_failing: bool | None
    """Whether a worker that fails many jobs in a row slows down, so that others get them. Default: True."""
    middleware: Sequence[Middleware] | None
    """Wraps handlers and sends, and receives outcomes. The first is outermost."""


class _BodyOptions(TypedDict, total=False):
    format: Literal["json", "text", "bytes"] | None
    """How bodies are stored. Default: JSON, unless their type is `bytes`."""


class Retention(TypedDict, total=False):
    """Which messages each partition of each broker keeps. `max_len` and `max_age` delete even unhandled ones."""

    acked: bool | None
    """Whether a message is deleted once every group has handled it. Default: True."""
    max_len: int | None
    max_age: Duration | None


class StreamOptions(_BodyOptions, total=False):
    body_field: str | None
    """The field that is the body of another program's entries. Default: a dict of all fields."""
    retention: Retention | None


class _StorageOptions(TypedDict, total=False):
    partitions: int | None
    """The partitions on each broker, from 1 to 1,000. The first service that gives a count sets it."""
    replicas: int | None
    """How many replicas of its broker must confirm each send. Default: 0."""
    policy: Literal["at-least-once", "at-most-once"] | None
    """Whether a send whose confirmation is lost is repeated (the default), or fails as `Ambiguous`."""
    wait: Duration | None
    """How long a send waits for a broker. Default: that of the fleet."""


class TopicOptions(StreamOptions, _StorageOptions, total=False):
    debounce: Duration | None
    """Each message with a key waits this long, and replaces the waiting message of that key."""


class _HeaderOptions(TypedDict, total=False):
    headers: Mapping[str, str | None] | None
    trace: Mapping[str, str] | None
    """A W3C trace context, as OpenTelemetry's `inject` writes it. Pass `job.trace` to continue a trace."""


class MessageOptions(_HeaderOptions, total=False):
    key: str | UUID | None
    """Messages with the same key go to the same partition of the same broker, in order, while the fleet is stable."""


class SendOptions(MessageOptions, total=False):
    delay: Duration | None
    at: datetime | None
    """Delivers the message at this time on the broker's clock. It needs a time zone."""
    expires: Duration | None
    """Consumers skip the message this long after it was stored or, if it is delayed, has entered the topic."""
    expires_at: datetime | None
    unique: str | None
    """Derives the id from this name. Tasks, and groups with the option `dedupe`, skip a second message of the name."""
    id: str | UUID | None
    """The message's id. Default: a new UUID."""


class _TickOptions(TypedDict, total=False):
    every: Duration | None
    """Ticks at each multiple of this period since 1970, from 100 ms to 366 days."""
    cron: str | None
    """Five fields, or six with seconds first."""
    zone: str | None
    """The time zone of `cron`, such as `Europe/Madrid`. Default: UTC."""
    catch_up: Duration | None
    """How old the latest missed tick may be to still be sent. Default: 1 hour."""
    no_overlap: bool | None
    """Skips a tick while the previous one waits or runs."""


class RecurOptions(MessageOptions, _TickOptions, total=False):
    """Give `every` or `cron`."""


class Limit(TypedDict, total=False):
    """A limit that all workers with the same `name` share, whatever their topic, group and language."""

    name: Required[str]
    rate: float | None
    """Jobs that start per second, evenly spaced."""
    concurrency: int | None
    """Jobs that run at once."""
    concurrency_each: int | None
    """Jobs of each tenant that run at once. It needs `per_key` or `per_header`."""
    per_key: bool | None
    """Applies `rate` and `concurrency_each` to each message key separately."""
    per_header: str | None
    """Applies `rate` and `concurrency_each` to each value of this header separately."""


class Backoff(TypedDict, total=False):
    """The delay of the first retry, which doubles up to `cap`. Default: 1 s, and 5 minutes or for tasks 1 hour."""

    base: Duration | None
    cap: Duration | None


class _HandlerOptions(TypedDict, total=False):
    concurrency: int | None
    """Handlers that run at once. Default: 8 for `def`, 256 for `async def`, or the slots of the `pool`."""
    in_flight: int | None
    """Messages that are fetched and not yet settled. By default, it adapts to the handlers' speed."""
    handler_timeout: Duration | None
    """Sets `aborted` and cancels an async handler after this time. Default: 25 s."""
    grace: Duration | None
    """How long running handlers may continue after a stop. Default: 10 s."""


class _ConsumerOptions(_HandlerOptions, total=False):
    prefetch_bytes: int | None
    """Stops fetching ahead at this size. Default: 32 MiB."""
    claim_after: Duration | None
    """How long a dead worker keeps its messages. Default: 30 s, or 15 s if `partitioned`."""
    claim_period: Duration | None
    """How often this worker looks for the messages of dead ones. Default: 5 s."""
    max_deliveries: int | None
    """The attempts after which a job becomes a dead letter. Default: 5."""
    retry: Backoff | None
    partitioned: bool | None
    """Leases each partition to one worker at a time. An `order` implies it."""
    order: Literal["none", "key", "partition"] | None
    """Handles the messages of each key, or of each partition, one at a time."""
    on_retry: Literal["requeue", "block"] | None
    """Whether later messages of an ordered key overtake a retry (the default), or wait for it."""
    per_key: int | None
    """Jobs of one key that this worker runs at once."""
    rate: float | None
    """Jobs that this worker starts per second."""
    limit: Limit | Sequence[Limit] | None
    fair_by_key: bool | None
    """Lets the message keys take turns, so that one with a large backlog does not delay the others."""
    fair_by_header: str | None
    """Lets the values of this header take turns."""
    pool: Pool | None
    """Takes the handler slots from a pool of `fleet.pool`."""
    weight: int | None
    """The priority in the `pool`; a higher one gets more slots. Default: 1."""
    track: Duration | None
    """Keeps the status, progress and result of each job for this time, and obeys `topic.cancel`."""


class GroupOptions(_ConsumerOptions, total=False):
    start: Literal["oldest", "now"] | None
    """Where a new group starts. Default: `oldest`."""
    dedupe: Duration | None
    """Skips a message whose id this group has handled within this time."""


class TasksOptions(_ConsumerOptions, _StorageOptions, total=False):
    """The options of a set of tasks. These defaults differ from those of a group.

    `concurrency` is 8, for all tasks together. `track` is 1 hour, and `grace` is the longest timeout.
    `max_deliveries`, `retry` and `handler_timeout` are the defaults of each task; see `TaskOptions`.
    """

    retention: Retention | None


class TaskOptions(_TickOptions, total=False):
    """The options of one task. With `every` or `cron`, its workers also send it on that schedule, without arguments."""

    name: str | None
    """1 to 100 of `A-Z a-z 0-9 . _ -`. Default: the function's name, without its module."""
    max_deliveries: int | None
    """The attempts after which the task becomes a dead letter. Default: that of the set, or 20."""
    retry: Backoff | None
    """Default: that of the set, or from 1 s to 1 hour."""
    handler_timeout: Duration | None
    """Sets `aborted` and cancels an async task after this time. Default: that of the set, or 10 minutes."""


class _DeadLetterFilters(TypedDict, total=False):
    ids: Sequence[str | UUID] | None
    task: str | None
    reason: str | None
    """A text that the reason contains."""
    since: Duration | datetime | None
    """How long ago, or when, the job became a dead letter at the earliest."""


class DeadLetterOptions(_DeadLetterFilters, total=False):
    limit: int | None
    """The most dead letters to return. Default: 100."""


class ReplayOptions(_DeadLetterFilters, total=False):
    all: bool | None
    """Selects every dead letter of the group. It excludes the filters."""


class BroadcastOptions(_BodyOptions, total=False):
    keep: int | None
    """The messages that each broker keeps for slow or disconnected listeners, at least 100. Default: 100,000."""
    buffer: int | None
    """The messages that a listener buffers. Default: 1,024."""
    overflow: Literal["block", "drop-oldest"] | None
    """Whether a full buffer leaves further messages on the brokers (the default), or drops its oldest."""


class ServiceOptions(_BodyOptions, _HandlerOptions, total=False):
    timeout: Duration | None
    """How long a call waits for its reply. Default: 10 s."""
    compatible: bool | None
    """Uses a reply list for each call, so that servers without Flota can reply."""


class CallOptions(_HeaderOptions, total=False):
    timeout: Duration | None
    """How long this call waits for its reply. Default: that of the service."""
