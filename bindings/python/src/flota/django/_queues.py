"""One queue of a backend: its topic, and the dispatcher of its tasks."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import logging
import re
import time
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any

import flota

from .._arguments import encode_options, to_seconds
from .._connection import LazyHandle, rejection
from .._events import REJECTED, Event, value_of
from .._log import log
from .._native import Handle, Queue, Refused
from .._promise import Promise
from .._sender import Sender
from ._results import Call

NAME = re.compile(r"[A-Za-z0-9._-]{1,100}")
# A note only adds details to a result, so a slow broker must not hold up a request or a task for it.
_NOTE_WAIT_SECONDS = 1.0
# The margin by which a note outlasts the record that is written after it. It also covers the default backoff.
SLACK_SECONDS = 300.0


def topic_name(queue: str) -> str:
    """Django allows any name. One that a topic cannot have gets a digest, which keeps it apart from similar ones."""
    if NAME.fullmatch(queue):
        return queue
    digest = hashlib.sha256(queue.encode(errors="surrogatepass")).hexdigest()
    return f"{re.sub('[^A-Za-z0-9._-]', '_', queue[:80])}_{digest[:16]}"


class TaskQueue:
    """Checks its options at once, and connects on first use."""

    def __init__(self, fleet: flota.Fleet, name: str, topic: Mapping[str, Any], group: Mapping[str, Any]) -> None:
        self.name, self.is_tracked = name, group["track"] is not None
        self.topic = fleet.topic(topic_name(name), Call, **topic)
        self.group = self.topic.group("django", **group)
        self._connection = fleet._connection
        self._options = dict(group)
        self._pool: flota.Pool | None = self._options.pop("pool", None)
        self._tasks = LazyHandle(self._connection, lambda queue: self._create(queue, group.get("concurrency")))
        self.longest_backoff = max((to_seconds(it) or 0 for it in (group.get("retry") or {}).values()), default=0)
        self._senders: dict[str, Sender] = {}

    def _create(self, queue: Queue, concurrency: int | None) -> Handle:
        options = encode_options({**self._options, "concurrency": concurrency})
        pool = self._pool._handle.part(queue) if self._pool else None
        return queue.django_tasks(self.topic._handle.part(queue), options, pool)

    def sender(self, path: str) -> Sender:
        if path not in self._senders:
            to = LazyHandle(self._connection, lambda queue: queue.task_sender(self._tasks.part(queue), path))
            self._senders[path] = Sender(self.topic.name, to, self.topic._codec, task=path)
        return self._senders[path]

    def handler(self, function: Callable[[flota.Job[Call]], object]) -> Callable[[flota.Job[Call]], object]:
        """Like `Group.handler`, but the dispatcher runs the function."""

        def start(queue: Queue, concurrency: int | None) -> int:
            return queue.run_tasks(self._create(queue, concurrency), [])

        def decode(call: Any, details: Any, body: bytes) -> flota.Job[Call]:
            job = self.group._decode(call, details, body)
            # Only a path that is a valid name is also in the header.
            job.task = job.data.task
            return job

        return replace(self.group._source, start=start, decode=decode).decorate(function)

    def status(self, id: str) -> flota.JobStatus:
        return self.group.status(id)

    def note(self, id: str) -> bytes:
        """Reads every broker. The result is empty if none has a note."""
        event = self._connection.request(lambda client, queue: queue.note(self._tasks.get(client), id))
        value_of(event)
        return event[3]

    def set_note(self, id: str, body: bytes, delay_seconds: float) -> Write:
        """Starts to store a note, which lasts until `track` after the delay. A later note cannot free it sooner."""
        write, extra_seconds = Write(id), delay_seconds + SLACK_SECONDS
        try:
            client = self._connection.client()
            tasks = self._tasks.get(client)
            client.background.submit(lambda queue: queue.set_note(tasks, id, body, extra_seconds), write.ended.set)
        except Refused as refused:
            write.ended.set(rejection(refused))
        return write


class Write:
    """A note that is on its way to a broker. Waiting for it never fails."""

    def __init__(self, id: str) -> None:
        self._id = id
        self.ended: Promise[Event] = Promise()

    def wait(self) -> None:
        with contextlib.suppress(TimeoutError):
            self._report(self.ended.wait(time.monotonic() + _NOTE_WAIT_SECONDS))

    async def await_(self) -> None:
        with contextlib.suppress(TimeoutError):
            self._report(await asyncio.wait_for(self.ended.await_(), _NOTE_WAIT_SECONDS))

    def _report(self, event: Event) -> None:
        if event[0] == REJECTED:
            message = f"the result of the job {self._id} may lack its arguments or attempts: {event[2][1]}"
            log(logging.WARNING, "result_not_stored", message)
