"""The threads of a `def` handler."""

import _thread
import contextvars
import logging
import threading
from collections import deque
from collections.abc import Callable
from typing import Any

from ._handlers import Call
from ._log import log


class Threads:
    """Wakes one thread at a time, which wakes the next before it runs a call.

    A thread gets the GIL only when the previous one blocks. So one thread handles a batch of quick calls, and slow
    calls get a thread each. The threads are daemons, so that a hung handler cannot keep the process alive.
    """

    def __init__(
        self, function: Callable[[Any], object], context: contextvars.Context, limit: int, flush: Callable[[], None]
    ) -> None:
        self._function, self._context, self._limit, self._flush = function, context, limit, flush
        # A worker that has started before gevent's patches keeps native threads, as its `Receiver` does.
        self._new_lock, self._start_thread = threading.Lock, _thread.start_new_thread
        self._lock = self._new_lock()
        self._calls: deque[Call] = deque()
        self._sleepers: list[Callable[[], None]] = []
        self._count = 0
        self._is_waking = False
        self._is_closed = False

    def submit(self, call: Call) -> None:
        self._calls.append(call)
        if not self._is_waking:
            self._wake()

    def close(self) -> None:
        with self._lock:
            self._is_closed = True
            while self._sleepers:
                self._sleepers.pop()()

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
            name = f"flota-{getattr(self._function, '__name__', 'handler')}-{self._count}"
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
        while True:
            self._run_calls()
            self._flush()
            with self._lock:
                if self._calls:
                    continue
                if self._is_closed:
                    return
                self._sleepers.append(alarm.release)
            alarm.acquire()
            self._is_waking = False

    def _run_calls(self) -> None:
        while self._calls:
            try:
                call = self._calls.popleft()
            except IndexError:
                return
            # The outcomes of earlier calls must not wait for this one. A thread that is on its way will flush them.
            if not (self._is_waking or self._calls and self._wake()):
                self._flush()
            self._context.copy().run(call.run, self._function)
