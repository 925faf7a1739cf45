"""Runs the application's code for the client's thread, which must go on delivering jobs."""

import contextlib
from collections import deque
from collections.abc import Callable
from typing import Any

from . import _django
from ._receiver import Receiver

# How long a close or an exit waits for the errands.
PATIENCE_SECONDS = 5.0
IDLE_SECONDS = 1.0


class Errands:
    """Runs functions in order. Its thread ends when there are none, so nothing has to stop it."""

    def __init__(self, receiver: Receiver) -> None:
        self._receiver = receiver
        self._functions: deque[Callable[[], object]] = deque()
        # The first is held while the thread runs, and the second is released to wake it.
        self._locks: tuple[Any, Any] | None = None
        self._new_lock: object = None

    @property
    def is_busy(self) -> bool:
        return self._locks is not None and self._locks[0].locked()

    def add(self, function: Callable[[], object]) -> None:
        self._functions.append(function)
        # The receiver can become a greenlet, which must not wait for a native lock.
        if self._locks is None or self._new_lock is not self._receiver.new_lock:
            self._new_lock = self._receiver.new_lock
            self._locks = self._receiver.new_lock(), self._receiver.new_lock()
        running, alarm = self._locks
        if running.acquire(blocking=False):
            self._receiver.spawn(lambda: self._work(running, alarm))
        else:
            with contextlib.suppress(RuntimeError):  # The thread is awake.
                alarm.release()

    def catch_up(self) -> bool:
        """Returns whether the present errands have ended in time."""
        if not self.is_busy:
            return True
        reached = self._receiver.new_lock()
        reached.acquire()
        self.add(reached.release)
        return reached.acquire(timeout=PATIENCE_SECONDS)

    def _work(self, running: Any, alarm: Any) -> None:
        while True:
            with contextlib.suppress(IndexError):
                while True:
                    self._receiver.context.copy().run(self._functions.popleft())
            if not alarm.acquire(timeout=IDLE_SECONDS):
                running.release()
                if not self._functions or not running.acquire(blocking=False):
                    return _django.on_thread_end()
