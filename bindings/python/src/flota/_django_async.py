"""Gives Django's connections to the calls of async handlers.

A database connection belongs to a thread. By default, asgiref runs the `sync_to_async` and ORM calls of all handlers on
one thread, which is never between two requests. A thread for each call, as under ASGI, would exhaust the database.
"""

from __future__ import annotations

import asyncio
import functools
import threading
import time
from collections.abc import Callable
from concurrent.futures import Executor, Future
from queue import SimpleQueue
from typing import Any, TypeVar

from asgiref.sync import SyncToAsync, ThreadSensitiveContext

from ._django_connections import Caches, close_broken_databases, close_databases, close_old_databases, watch_executor
from ._handlers import Call

T = TypeVar("T")

SHARING_SECONDS = 1.0


class AsyncRequests:
    """The threads and the caches that the async handlers of a worker borrow.

    If all threads are taken, a call shares one that was idle within `SHARING_SECONDS`, or else the one that was idle
    last. So the others get no new calls, and become idle even under constant load. Only then can their connections be
    closed for their age, or go back to a pool.
    """

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._lock = threading.Lock()
        self._threads: list[_Thread] = []
        self._caches: list[Caches] = []
        self._is_closed = False

    async def run(self, call: Call, function: Callable[[Any], Any]) -> None:
        watch_executor(asyncio.get_running_loop())
        caches = self._caches.pop() if self._caches else Caches()
        caches.install()
        # Only recent versions of asgiref take an executor as a parameter.
        key, loan = ThreadSensitiveContext(), _Loan(self)
        SyncToAsync.context_to_thread_executor[key] = loan
        SyncToAsync.thread_sensitive_context.set(key)
        try:
            await call.arun(function)
        finally:
            is_unused = loan.release()
            # A cancelled call may have left a thread that still uses them.
            if is_unused and not call.aborted:
                caches.close()
                self._caches.append(caches)

    def close(self) -> None:
        """From now on, each thread ends once it is idle."""
        with self._lock:
            self._is_closed = True
            for thread in self._threads.copy():
                self._end_if_idle(thread)

    def borrow(self) -> _Thread:
        with self._lock:
            thread = self._choose()
            if not thread.users:
                thread.busy_since = time.monotonic()
            thread.work.put(close_broken_databases if thread.users else close_old_databases)
            thread.users += 1
            return thread

    def give_back(self, thread: _Thread) -> None:
        with self._lock:
            thread.users -= 1
            thread.work.put(close_broken_databases if thread.users else close_old_databases)
            if self._is_closed:
                self._end_if_idle(thread)

    def _choose(self) -> _Thread:
        if idle := next((it for it in self._threads if not it.users), None):
            return idle
        if len(self._threads) < self._limit:
            self._threads.append(_Thread())
            return self._threads[-1]
        since = min(time.monotonic() - SHARING_SECONDS, max(it.busy_since for it in self._threads))
        return min((it for it in self._threads if it.busy_since >= since), key=lambda it: it.users)

    def _end_if_idle(self, thread: _Thread) -> None:
        if not thread.users:
            self._threads.remove(thread)
            thread.work.put(None)


class _Loan(Executor):
    """Borrows a thread on first use, and keeps it until the handler and all that it has submitted have ended."""

    def __init__(self, lender: AsyncRequests) -> None:
        self._lender = lender
        self._lock = threading.Lock()
        self._thread: _Thread | None = None
        self._holders = 1

    def submit(self, function: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        future: Future[T] = Future()
        with self._lock:
            self._thread = self._thread or self._lender.borrow()
            self._holders += 1
            self._thread.work.put(functools.partial(self._run, future, functools.partial(function, *args, **kwargs)))
        return future

    def release(self) -> bool:
        """Returns whether this was the last holder."""
        with self._lock:
            self._holders -= 1
            if not self._holders and self._thread:
                self._lender.give_back(self._thread)
                self._thread = None
            return not self._holders

    def _run(self, future: Future[T], function: Callable[[], T]) -> None:
        try:
            try:
                if not future.set_running_or_notify_cancel():
                    return
                result = function()
            finally:
                # Before the handler resumes, so that the thread is idle for the next job.
                self.release()
        except BaseException as error:
            future.set_exception(error)
            # The traceback refers to this frame, and a cycle would keep the job's data until a garbage collection.
            del future
        else:
            future.set_result(result)


class _Thread:
    """A daemon, unlike the thread of a `ThreadPoolExecutor`, so that a hung query cannot keep the process alive."""

    def __init__(self) -> None:
        self.users, self.busy_since = 0, 0.0
        self.work: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        threading.Thread(target=self._run, name="flota-django", daemon=True).start()

    def _run(self) -> None:
        while function := self.work.get():
            function()
            del function
        close_databases()
