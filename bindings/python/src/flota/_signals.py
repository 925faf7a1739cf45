"""Stops a worker on SIGTERM or Ctrl-C."""

import os
import signal
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

# Launchers forward a Ctrl-C that the terminal has delivered too. Such a copy comes within this time.
REPEAT_SECONDS = 1.0
DEFAULTS: dict[int, Any] = {signal.SIGINT: signal.default_int_handler, signal.SIGTERM: signal.SIG_DFL}

_forking = threading.local()


class SecondSignal(SystemExit):
    """Ends the process without waiting for handlers. A handler's own `SystemExit` only fails its job."""


@contextmanager
def stop_on_signal(stop: Callable[[], None], give_up: Callable[[BaseException], None]) -> Iterator[None]:
    """Does nothing outside the main thread."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    previous = {number: signal.getsignal(number) or signal.SIG_DFL for number in DEFAULTS}
    is_running = True
    first_at: float | None = None

    def restore() -> None:
        for number, handler in previous.items():
            if signal.getsignal(number) is on_signal:
                signal.signal(number, handler)

    def on_signal(number: int, _: object) -> None:
        nonlocal first_at
        if first_at is None:
            first_at = time.monotonic()
            stop()
        elif time.monotonic() - first_at > REPEAT_SECONDS:
            restore()
            if is_running:
                # Under gevent, the exception can land in the greenlet of a handler.
                give_up(SecondSignal(128 + number))
                raise SecondSignal(128 + number)
            signal.raise_signal(number)

    for number in previous:
        signal.signal(number, on_signal)
    try:
        yield
    finally:
        is_running = False
        # An idle worker can stop before the copy of a signal arrives.
        if first_at is None or time.monotonic() - first_at > REPEAT_SECONDS:
            restore()


def is_handled_by_application() -> bool:
    return callable(signal.getsignal(signal.SIGTERM)) and not _is_ours(signal.SIGTERM)


def _is_ours(number: int) -> bool:
    return getattr(signal.getsignal(number), "__module__", None) == __name__


def _before_fork() -> None:
    ours = set(filter(_is_ours, DEFAULTS))
    _forking.blocked = ours - signal.pthread_sigmask(signal.SIG_BLOCK, ours)


def _after_fork() -> None:
    signal.pthread_sigmask(signal.SIG_UNBLOCK, getattr(_forking, "blocked", ()))


def _in_child() -> None:
    for number in filter(_is_ours, DEFAULTS):
        signal.signal(number, DEFAULTS[number])
    _after_fork()


# A handler that forks must be able to terminate its child, even before the child has reset the signals.
os.register_at_fork(before=_before_fork, after_in_parent=_after_fork, after_in_child=_in_child)
