"""A result that threads, greenlets and tasks can all wait for."""

import asyncio
import contextlib
import math
import threading
import time
from collections.abc import Callable
from typing import Generic, TypeVar

T = TypeVar("T")

# A signal that another thread receives does not interrupt the main thread's wait.
SIGNAL_CHECK_SECONDS = 0.1


class Promise(Generic[T]):
    """Unlike a `concurrent.futures.Future`, it can be set in a signal handler, and forgets a waiter that gives up."""

    value: T

    def __init__(self) -> None:
        self.is_set = False
        self._waiters: set[Callable[[], object]] = set()

    def set(self, value: T) -> None:
        self.value = value
        self.is_set = True
        for wake in self._waiters.copy():
            # The waiter is awake already, or its loop has closed.
            with contextlib.suppress(RuntimeError):
                wake()

    def wait(self, deadline: float = math.inf) -> T:
        """Raises `TimeoutError` when `time.monotonic()` reaches the deadline."""
        lock = threading.Lock()
        lock.acquire()
        self._waiters.add(lock.release)
        try:
            while not self.is_set:
                if (left := deadline - time.monotonic()) <= 0:
                    raise TimeoutError("timed out")
                lock.acquire(timeout=min(left, SIGNAL_CHECK_SECONDS))
            return self.value
        finally:
            self._waiters.discard(lock.release)

    async def await_(self) -> T:
        loop, event = asyncio.get_running_loop(), asyncio.Event()

        def wake() -> None:
            loop.call_soon_threadsafe(event.set)

        self._waiters.add(wake)
        try:
            if not self.is_set:
                await event.wait()
            return self.value
        finally:
            self._waiters.discard(wake)
