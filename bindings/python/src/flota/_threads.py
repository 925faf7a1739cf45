"""The threads of a `def` handler, or of all those that share a pool."""

import _thread
import contextvars
import logging
import threading
from collections import deque
from collections.abc import Callable
from typing import Any
from weakref import WeakValueDictionary

from . import _django
from ._client import Client, handling
from ._gevent import has_green_threads
from ._handlers import Call, Source
from ._log import log

_shared: WeakValueDictionary[object, Threads] = WeakValueDictionary()


def threads_for(client: Client, source: Source, name: str, concurrency: int) -> Threads:
    if source.pool is None:
        return Threads(client, name, concurrency)
    # Each client has the pool's slots for itself, and a forked process has a new client.
    key = client, source.pool, has_green_threads()
    return _shared.setdefault(key, Threads(client, "pool", source.pool._slots))


class Threads:
    """Wakes one thread at a time, which wakes the next before it runs a call.

    A thread gets the GIL only when the previous one blocks. So one thread handles a batch of quick calls, and slow
    calls get a thread each. The threads are daemons, so that a hung handler cannot keep the process alive.
    """

    def __init__(self, client: Client, name: str, limit: int) -> None:
        self._name, self._limit, self._flush = name, limit, client.background.queue.flush
        self._context = contextvars.Context()
        self._context.run(handling.set, client)
        # A worker that has started before gevent's patches keeps native threads, as its `Receiver` does.
        self._new_lock, self._start_thread = threading.Lock, _thread.start_new_thread
        self._lock = self._new_lock()
        self._members: set[object] = set()
        self._calls: deque[tuple[Call, object, Callable[[Any], object]]] = deque()
        self._running: dict[Call, object] = {}
        self._sleepers: list[Callable[[], None]] = []
        self._count = 0
        self._is_waking = False

    def join(self, member: object) -> None:
        with self._lock:
            self._members.add(member)

    def submit(self, call: Call, member: object, function: Callable[[Any], object]) -> None:
        self._calls.append((call, member, function))
        if not self._is_waking:
            self._wake()

    def leave(self, member: object) -> None:
        """Stops counting the threads that still run the member's calls, because the core will reuse their slots."""
        with self._lock:
            self._members.discard(member)
            for call, owner in self._running.copy().items():
                if owner is member and self._running.pop(call, None):
                    self._count -= 1
            while self._sleepers and not self._members:
                self._sleepers.pop()()
        if self._calls:
            self._wake()

    def _wake(self) -> bool:
        """Returns whether a thread is on its way."""
        with self._lock:
            if not self._sleepers and self._count == self._limit:
                return False
            self._is_waking = True
            if self._sleepers:
                self._sleepers.pop()()
                return True
            self._count += 1
            name = f"flota-{self._name}-{self._count}"
        try:
            if self._start_thread is _thread.start_new_thread:
                threading.Thread(target=self._work, name=name, daemon=True).start()
            else:
                self._start_thread(self._work, ())
        except RuntimeError as error:
            with self._lock:
                self._count -= 1
                self._is_waking = False
            log(logging.ERROR, "system", f"cannot start the thread {name}, so jobs wait: {error}")
            return False
        return True

    def _work(self) -> None:
        alarm = self._new_lock()
        alarm.acquire()
        self._is_waking = False
        while self._run_calls():
            self._flush()
            with self._lock:
                if self._calls:
                    continue
                if not self._members:
                    self._count -= 1
                    break
                self._sleepers.append(alarm.release)
            alarm.acquire()
            self._is_waking = False
        _django.on_thread_end()

    def _run_calls(self) -> bool:
        """Returns whether this thread still counts."""
        while self._calls:
            try:
                call, member, function = self._calls.popleft()
            except IndexError:
                break
            # The outcomes of earlier calls must not wait for this one. A thread that is on its way will flush them.
            if not (self._is_waking or self._calls and self._wake()):
                self._flush()
            self._running[call] = member
            self._context.copy().run(_django.run, call.run, function)
            if not self._running.pop(call, None):
                self._flush()
                return False
        return True
