"""Runs a worker in this process, or in child processes that repeat its command line."""

from __future__ import annotations

import fcntl
import logging
import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING

from ._log import log
from ._supervision import Policy

if TYPE_CHECKING:
    from . import Worker

# This variable marks a child. It holds the file descriptor of a socket to the parent, for the reports below.
_PARENT = "_FLOTA_SUPERVISOR"
_LOADED = b"L"
_RAISED = b"R"
_POLL_INTERVAL = 0.1


def run(make_worker: Callable[[], Worker], processes: int | None) -> int:
    """Returns the exit status. With `processes`, only the children call `make_worker`."""
    if is_supervisor(processes):
        return _supervise(processes or 1)
    if _PARENT not in os.environ:
        _work(make_worker, lambda _: None)
        return 0
    parent = int(os.environ.pop(_PARENT))
    os.set_inheritable(parent, False)
    _die_with_parent(parent)
    try:
        _work(make_worker, lambda report: os.write(parent, report))
    finally:
        # A service manager may signal every process. The parent's copy must not interrupt the exit hooks.
        signal.signal(signal.SIGTERM, lambda *_: None)
    return 0


def is_supervisor(processes: int | None) -> bool:
    return processes is not None and _PARENT not in os.environ


@contextmanager
def _on_signal(handle: Callable[[int], None]) -> Iterator[None]:
    previous = {n: signal.signal(n, lambda number, _: handle(number)) for n in (signal.SIGINT, signal.SIGTERM)}
    try:
        yield
    finally:
        for number, handler in previous.items():
            signal.signal(number, handler)


def _work(make_worker: Callable[[], Worker], report: Callable[[bytes], object]) -> None:
    signals = []

    def interrupt(number: int) -> None:
        signals.append(number)  # The application may swallow the exception.
        sys.exit(0)

    with _on_signal(interrupt):
        worker = make_worker()
    if signals:
        return
    report(_LOADED)
    try:
        worker.run()
    except Exception:
        report(_RAISED)
        raise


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


class _Child:
    def __init__(self) -> None:
        self.reports = b""
        self._socket, theirs = socket.socketpair()
        self._socket.setblocking(False)
        with theirs:
            # The new session keeps Ctrl-C from the processes that a handler has started and is waiting for.
            self.process = subprocess.Popen(
                [sys.executable, *sys.orig_argv[1:]],
                env={**os.environ, _PARENT: str(theirs.fileno())},
                stdin=subprocess.DEVNULL,
                pass_fds=[theirs.fileno()],
                start_new_session=True,
            )

    def read(self) -> bytes:
        """Returns the new reports, and adds them to `reports`."""
        try:
            new = self._socket.recv(16)
        except BlockingIOError:
            return b""
        self.reports += new
        return new

    def close(self) -> None:
        """Kills the processes that the child has left behind."""
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self._socket.close()


def _supervise(processes: int) -> int:
    policy = Policy(processes)
    children: dict[int, _Child] = {}
    signals: list[int] = []

    def exited(index: int, code: int, has_raised: bool, event: str) -> None:
        was_stopping = policy.is_stopping
        delay = policy.exited(index, code, has_raised, time.monotonic())
        if delay is not None:
            log(logging.WARNING, "process_ended", f"worker process {event}; replacing it in {delay:g} s")
        elif not was_stopping:
            log(logging.ERROR, "worker_failed", f"worker process {event}; giving up, because the program cannot start")
        elif code not in (0, -signal.SIGTERM):
            log(logging.WARNING, "process_ended", f"worker process {event}")

    with _on_signal(signals.append):
        while not policy.is_done:
            for action, index in policy.poll(time.monotonic()):
                if action != "start":
                    children[index].process.send_signal(signal.SIGKILL if action == "kill" else signal.SIGTERM)
                    continue
                try:
                    children[index] = _Child()
                except OSError as error:
                    exited(index, 1, False, f"was not created: {error}")
            time.sleep(_POLL_INTERVAL)
            while signals:
                was_stopping = policy.is_stopping
                policy.signalled(signals.pop(0), time.monotonic())
                if not was_stopping:
                    log(
                        logging.INFO,
                        "worker_stopping",
                        "stopping the worker processes; a second signal abandons their running jobs",
                    )
            for index, child in list(children.items()):
                code = child.process.poll()  # Before reading, so that the reports of a dead child are complete.
                if _LOADED in child.read():
                    policy.loaded(index, time.monotonic())
                    log(
                        logging.INFO,
                        "process_started",
                        f"worker process {child.process.pid} started ({index + 1} of {processes})",
                    )
                if code is not None:
                    children.pop(index).close()
                    how = f"exited with status {code}" if code >= 0 else f"was killed by signal {-code}"
                    exited(index, code, _RAISED in child.reports, f"{child.process.pid} {how}")
    return policy.status
