"""Stops a worker on SIGTERM or Ctrl-C."""

import logging
import os
import signal
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Protocol

# Launchers forward a Ctrl-C that the terminal has delivered too. Such a copy comes within this time.
REPEAT_SECONDS = 1.0
DEFAULTS: dict[int, Any] = {signal.SIGINT: signal.default_int_handler, signal.SIGTERM: signal.SIG_DFL}

_forking = threading.local()
_repeats_ignored: set[int] = set()


class SecondSignal(SystemExit):
    """Ends the process without waiting for handlers. A handler's own `SystemExit` only fails its job."""


class Stoppable(Protocol):
    def stop(self) -> None: ...
    def give_up(self, error: BaseException) -> None: ...


class _Handler:
    """One handler of both signals, for all the workers that run on the main thread."""

    def __init__(self) -> None:
        self._previous = {number: signal.getsignal(number) or signal.SIG_DFL for number in DEFAULTS}
        self._workers: list[Stoppable] = []
        self._first_at: float | None = None

    def __call__(self, number: int, _: object) -> None:
        if self._first_at is None:
            self._first_at = time.monotonic()
            for worker in self._workers:
                worker.stop()
        elif not self._expects_copy(number):
            self._restore()
            # Under gevent, the exception can land in the greenlet of a handler.
            for worker in self._workers:
                worker.give_up(SecondSignal(128 + number))
            if self._workers:
                logging.getLogger("asyncio").addFilter(_is_not_second_signal)
                raise SecondSignal(128 + number)
            signal.raise_signal(number)

    def add(self, worker: Stoppable) -> None:
        if not self._workers:
            self._first_at = None
        self._workers.append(worker)
        if self._first_at is not None:
            worker.stop()
        for number in DEFAULTS:
            signal.signal(number, self)

    def remove(self, worker: Stoppable) -> None:
        self._workers.remove(worker)
        # An idle worker can stop before the copy of a signal arrives.
        if not self._workers and not self._expects_copy(signal.SIGTERM):
            self._restore()

    def _expects_copy(self, number: int) -> bool:
        if self._first_at is None:
            return False
        return number in _repeats_ignored or time.monotonic() - self._first_at <= REPEAT_SECONDS

    def _restore(self) -> None:
        for number in filter(_is_ours, DEFAULTS):
            signal.signal(number, self._previous[number])


@contextmanager
def stop_on_signal(worker: Stoppable) -> Iterator[None]:
    """Does nothing outside the main thread."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    installed = signal.getsignal(signal.SIGTERM)
    handler = installed if isinstance(installed, _Handler) else _Handler()
    handler.add(worker)
    try:
        yield
    finally:
        handler.remove(worker)


@contextmanager
def on_signal(handle: Callable[[int], None]) -> Iterator[None]:
    previous = {n: signal.signal(n, lambda number, _: handle(number)) for n in DEFAULTS}
    try:
        yield
    finally:
        for number, handler in previous.items():
            signal.signal(number, handler)


def ignore_repeated_sigterm() -> None:
    """A retiring child has had its first SIGTERM long before systemd sends one to every process of the service."""
    _repeats_ignored.add(signal.SIGTERM)


def is_handled_by_application() -> bool:
    return callable(signal.getsignal(signal.SIGTERM)) and not _is_ours(signal.SIGTERM)


def _is_not_second_signal(record: logging.LogRecord) -> bool:
    """The exception can land in any task, which asyncio then reports as failed."""
    return not (record.exc_info and isinstance(record.exc_info[1], SecondSignal))


def _is_ours(number: int) -> bool:
    return isinstance(signal.getsignal(number), _Handler)


def _before_fork() -> None:
    ours = set(filter(_is_ours, DEFAULTS))
    _forking.blocked = ours - signal.pthread_sigmask(signal.SIG_BLOCK, ours)


def _after_fork() -> None:
    signal.pthread_sigmask(signal.SIG_UNBLOCK, getattr(_forking, "blocked", ()))


def _in_child() -> None:
    _repeats_ignored.clear()
    for number in filter(_is_ours, DEFAULTS):
        signal.signal(number, DEFAULTS[number])
    _after_fork()


# A handler that forks must be able to terminate its child, even before the child has reset the signals.
os.register_at_fork(before=_before_fork, after_in_parent=_after_fork, after_in_child=_in_child)
