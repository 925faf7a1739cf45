"""The thread that receives a dispatcher's events."""

import _thread
import contextlib
import contextvars
from collections.abc import Callable

from ._events import Dispatcher, wait_for_events
from ._gevent import has_green_threads
from ._native import Refused

IDLE_SECONDS = 1.0
HANDOVER_SECONDS = 5.0


class Receiver:
    """Under gevent, it is a greenlet, which a forked child inherits.

    A thread that has started before gevent's patches does not use gevent. Two threads that load gevent's hub at the
    same time, or wait for one of its locks, can both hang.
    """

    def __init__(
        self,
        dispatcher: Dispatcher,
        after_each: Callable[[], None] = lambda: None,
        on_end: Callable[[], None] = lambda: None,
    ) -> None:
        self._dispatcher, self._after_each, self._on_end = dispatcher, after_each, on_end
        # The lock that a native thread holds until it ends. The thread ends early if this changes.
        self._native: _thread.LockType | None = None
        self._start_thread, self.new_lock = _thread.start_new_thread, _thread.allocate_lock
        self.context = contextvars.Context()
        """That of the latest caller that has started a handler."""

    def start(self) -> None:
        native = None if has_green_threads() else _thread.allocate_lock()
        if native:
            native.acquire()
        self._native = native
        self._start_thread, self.new_lock = _thread.start_new_thread, _thread.allocate_lock
        try:
            # `threading` prints an error when one of its threads ends after gevent's patches or a greenlet's fork.
            _thread.start_new_thread(self.run, (native,))
        except RuntimeError:
            self._native = None
            raise

    def spawn(self, function: Callable[[], object]) -> None:
        """Starts another thread of the same kind, native or green, to which the locks of `new_lock` belong too."""
        try:
            self._start_thread(function, ())
        except RuntimeError:
            # Python starts no thread while it shuts down.
            function()

    def host_handlers(self) -> None:
        """After gevent's patches, replaces a native thread with a greenlet, so that handlers share the caller's hub."""
        self.context = contextvars.copy_context()
        if (native := self._native) and has_green_threads():
            self._native = None
            try:
                # The empty request wakes the thread.
                self._dispatcher.submit(lambda queue: queue.stop([]), lambda _: None)
                native.acquire(timeout=HANDOVER_SECONDS)
            finally:
                self.start()

    def run(self, native: _thread.LockType | None = None) -> None:
        with contextlib.suppress(Refused):
            while self._native is native and self._dispatcher.receive():
                self._after_each()
                if self._native is native:
                    wait_for_events(self._dispatcher.queue, IDLE_SECONDS, native is None and has_green_threads())
            self._after_each()
        if self._native is native:
            self._on_end()
            # They refer to the client, whose sockets must not wait for the garbage collector.
            self._after_each = self._on_end = lambda: None
        if native:
            native.release()
