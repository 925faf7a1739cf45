"""Runs a worker in this process, which may be the child of a supervisor."""

from __future__ import annotations

import fcntl
import os
import signal
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING

from . import _exit, _signals
from ._errors import checked
from ._handlers import has_overdue_call, stop_listeners
from ._native import Reporter

if TYPE_CHECKING:
    from . import Worker

# This variable marks a child. It holds the file descriptor of a socket to the parent, for the events below.
PARENT = "_FLOTA_SUPERVISOR"
# The descriptor for the periodic reports. On the socket, a report that fills the buffer would kill the child.
REPORTS = "_FLOTA_REPORTS"
LOADED = b"L"
RAISED = b"R"
INTERRUPTED = b"I"


def work(make_worker: Callable[[], Worker], on_loaded: Callable[[], object]) -> None:
    signals = []

    def interrupt(number: int) -> None:
        signals.append(number)  # The application may swallow the exception.
        sys.exit(0)

    with _signals.on_signal(interrupt):
        worker = make_worker()
    if not signals:
        on_loaded()
        worker.run()


def work_as_child(make_worker: Callable[[], Worker]) -> None:
    parent = int(os.environ.pop(PARENT))
    os.set_inheritable(parent, False)
    _die_with_parent(parent)
    # The supervisor may have started before an upgrade of the package, and then takes no reports.
    if reports := os.environ.pop(REPORTS, None):
        with checked():
            _exit.after_clients(Reporter(int(reports)).close)
        os.close(int(reports))
    _signals.ignore_repeated_sigterm()
    told: set[bytes] = set()

    def tell(event: bytes) -> None:
        if event not in told:
            told.add(event)
            os.write(parent, event)

    stop_listeners.append(lambda: tell(INTERRUPTED))
    try:
        work(make_worker, lambda: tell(LOADED))
    except Exception:
        if LOADED in told:
            tell(RAISED)
        raise
    finally:
        # Neither the parent's signals nor a service manager's may interrupt the exit hooks.
        for number in _signals.DEFAULTS:
            signal.signal(number, lambda *_: None)
    exit_if_stuck()


def exit_if_stuck() -> None:
    """After a stop, a handler that is stuck on another thread must not keep the process and its job."""
    if has_overdue_call():
        _exit.exit_without_threads()


def _die_with_parent(parent: int) -> None:
    """Kills this process group when the other end of the socket closes."""

    def check(*_: object) -> None:
        with suppress(BlockingIOError):
            os.read(parent, 1)
            os.killpg(0, signal.SIGKILL)

    if sys.platform == "linux":
        # The kernel sends the signal, so this works while a handler holds the GIL.
        fcntl.fcntl(parent, fcntl.F_SETSIG, signal.SIGKILL)
    else:
        signal.signal(signal.SIGIO, check)
    fcntl.fcntl(parent, fcntl.F_SETOWN, -os.getpgrp())
    fcntl.fcntl(parent, fcntl.F_SETFL, os.O_ASYNC | os.O_NONBLOCK)
    check()
