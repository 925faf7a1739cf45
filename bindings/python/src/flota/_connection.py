"""Starts a client on first use in each process, so that a fleet and its topics can be created at import."""

from __future__ import annotations

import functools
import json
import logging
import os
import threading
import weakref
from collections.abc import Callable
from typing import Any, NoReturn

from ._arguments import encode_options
from ._client import Client, handling
from ._errors import FlotaError, checked, failure_of, invalid
from ._events import REJECTED, RESOLVED, Event
from ._hooks import Hooks, expect_callback
from ._log import log
from ._native import Handle, Queue, Refused
from ._outcomes import reporting
from ._promise import Promise

Start = Callable[[Client, Queue], int]

# The options that still apply to the brokers of a test.
PORTABLE_OPTIONS = (
    "namespace",
    "service",
    "wait",
    "placement",
    "rehome_after",
    "body_bytes",
    "pending_bytes",
    "slow_when_failing",
    "middleware",
)
# Each client has threads, and sockets to every broker.
MANY_CLIENTS = 32

_connections: weakref.WeakValueDictionary[int, Connection] = weakref.WeakValueDictionary()
_test_brokers: list[str] | None = None
_warned_in: int | None = None


class Connection:
    """Has no lock, because a fork or a switch of greenlets could leave one held."""

    def __init__(self, options: dict[str, Any]) -> None:
        self.hooks = Hooks(options.pop("middleware", None))
        self._credentials = options.pop("credentials", None)
        if self.hooks.on_outcome:
            options["middleware"] = True
        if self._credentials is not None:
            expect_callback(self._credentials, "the option credentials")
            options["credentials"] = True
        self._options = encode_options(options)
        with checked():
            Queue.closed(self._options)
        # By process id, which is checked on each use because servers such as uWSGI fork without Python's hooks.
        self._clients: dict[int, Client] = {}
        self._closed_in: int | None = None
        self._loss: FlotaError | None = None
        _connections[id(self)] = self
        weakref.finalize(self, _abandon, self._clients).atexit = False

    def __reduce__(self) -> NoReturn:
        raise TypeError("cannot pickle a fleet or its topics; define them in a module that each process imports")

    def client(self) -> Client:
        pid = os.getpid()
        client = self._clients.get(pid)
        if client is not None and not client.is_exiting:
            return client
        if self._closed_in == pid:
            raise Refused('["closed", "the client is closed", false]')
        # An exit hook that runs after Flota's gets a new client.
        for owner, stale in self._clients.copy().items():
            if owner != pid or stale.is_exiting:
                self._clients.pop(owner, None)
        created = Client(*self._settings(), self.hooks, self._credentials)
        client = self._clients.setdefault(pid, created)
        if client is created:
            try:
                client.start()
            except BaseException:
                _abandon(self._clients)
                raise
            if sum(pid in it._clients and it._closed_in != pid for it in _all_connections()) >= MANY_CLIENTS:
                _report_many_clients(pid)
        return client

    def request(self, start: Start) -> Event:
        try:
            client = self.client()
            event = client.request(functools.partial(start, client))
        except Refused as refused:
            return rejection(refused)
        if client.is_exiting and event[0] == REJECTED and event[2][0] == "closed" and threading.current_thread().daemon:
            # The thread ends silently, as it would in any other wait.
            raise SystemExit
        return event

    async def arequest(self, start: Start, on_unseen: Callable[[Event], None] | None = None) -> Event:
        try:
            client = self.client()
            return await client.arequest(functools.partial(start, client), on_unseen)
        except Refused as refused:
            return rejection(refused)

    def close(self, grace: float | None) -> Promise[Event]:
        self._refuse_in_handler()
        self._closed_in = os.getpid()
        if (client := self._clients.get(self._closed_in)) and not client.is_exiting:
            return client.close(grace)
        unused: Promise[Event] = Promise()
        unused.set((RESOLVED, 0, 0, b""))
        return unused

    def note_loss(self, error: FlotaError) -> None:
        """Keeps the error of a send that nobody awaits, if a close was waiting for it."""
        if self._closed_in == os.getpid():
            self._loss = self._loss or error

    def raise_loss(self) -> None:
        loss, self._loss = self._loss, None
        if loss:
            raise loss

    def failed_workers(self) -> list[str]:
        client = self._clients.get(os.getpid())
        return list(client.failed_workers.values()) if client else []

    def reopen(self) -> None:
        self._refuse_in_handler()
        if self._closed_in == os.getpid():
            self._closed_in = self._loss = None
            self._clients.clear()

    def _refuse_in_handler(self) -> None:
        client = self._clients.get(os.getpid())
        if client and (handling.get(None) is client or reporting.get(None) is client.outcomes):
            raise invalid("a handler cannot close its own fleet, or use it in `with`; to stop, call worker.stop()")

    def _settings(self) -> tuple[str, dict[str, str]]:
        env = {_lossy(name): _lossy(value) for name, value in os.environb.copy().items()}
        if _test_brokers is None:
            return self._options, env
        options = {name: value for name, value in json.loads(self._options).items() if name in PORTABLE_OPTIONS}
        return json.dumps(options | {"brokers": _test_brokers}), {"FLOTA_NAMESPACE": env.get("FLOTA_NAMESPACE", "")}


class LazyHandle:
    """Checks the settings of a topic, a group or the like at once, and creates its handle for each client."""

    def __init__(self, connection: Connection, create: Callable[[Queue], Handle]) -> None:
        self.connection = connection
        self._create = create
        with checked():
            create(_checker(os.getpid()))
        self._bound: tuple[Client, Handle] | None = None

    def get(self, client: Client) -> Handle:
        bound = self._bound
        if bound is None or bound[0] is not client:
            bound = self._bound = (client, self._create(client.background.queue))
        return bound[1]

    def part(self, queue: Queue) -> Handle:
        """Returns the handle for use in the `create` of another."""
        return self._create(queue) if queue.fileno() < 0 else self.get(self.connection.client())


def redirect(brokers: list[str] | None) -> list[str] | None:
    """Closes all clients, and lets the next ones use these brokers. Returns the previous brokers."""
    global _test_brokers
    previous, _test_brokers = _test_brokers, brokers
    connections = _all_connections()
    for closed in [connection.close(1) for connection in connections]:
        closed.wait()
    for connection in connections:
        connection.reopen()
    return previous


def rejection(refused: Refused) -> Event:
    return REJECTED, 0, failure_of(refused), b""


def _all_connections() -> list[Connection]:
    return [connection for reference in _connections.valuerefs() if (connection := reference())]


def _report_many_clients(pid: int) -> None:
    global _warned_in
    if _warned_in != pid:
        _warned_in = pid
        message = (
            f"this process has {MANY_CLIENTS} open clients; call connect() once and share the fleet, or close each"
        )
        log(logging.WARNING, "many_clients", message)


@functools.lru_cache(maxsize=1)
def _checker(pid: int) -> Queue:
    return Queue.closed("")


def _abandon(clients: dict[int, Client]) -> None:
    """Ends the threads of a client that nothing can use any more, once its sends have finished."""
    if client := clients.pop(os.getpid(), None):
        client.background.queue.begin_exit()


def _lossy(text: bytes) -> str:
    return text.decode(errors="replace")
