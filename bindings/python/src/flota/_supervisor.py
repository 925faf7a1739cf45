"""Runs a worker in this process, or in child processes that repeat its command line."""

from __future__ import annotations

import logging
import math
import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from typing import TYPE_CHECKING

from ._errors import FlotaError, checked
from ._flags import FlagError, Flags
from ._log import log
from ._native import Children, MetricsServer
from ._signals import on_signal
from ._supervised import INTERRUPTED, LOADED, PARENT, RAISED, REPORTS, work, work_as_child
from ._supervision import EXIT_MARGIN, MAX_SILENCE, Action, Cause, Policy, Report

if TYPE_CHECKING:
    from . import Worker

_POLL_INTERVAL = 0.1
# The first process of a container inherits the processes that a child leaves behind.
_ADOPTS_ORPHANS = os.getpid() == 1


def run(make_worker: Callable[[], Worker], flags: Flags) -> int:
    """Returns the exit status, or raises `FlagError`. With `processes`, only the children call `make_worker`."""
    if PARENT in os.environ:
        work_as_child(make_worker)
        return 0
    if flags.processes is None:
        with _serving(flags.metrics, None) as server:
            # The application's import sets up logging.
            work(make_worker, lambda: _announce(server))
        return 0
    reports = Children()
    with _serving(flags.metrics, reports) as server:
        _announce(server)
        return _Supervisor(flags, reports, server).run()


def is_supervisor(flags: Flags) -> bool:
    return flags.processes is not None and PARENT not in os.environ


@contextmanager
def _serving(address: str | None, reports: Children | None) -> Iterator[MetricsServer | None]:
    if address is None:
        yield None
        return
    try:
        with checked():
            server = MetricsServer(address, reports)
    except FlotaError as error:
        raise FlagError(f"--metrics: {error}") from None
    with closing(server):
        yield server


def _announce(server: MetricsServer | None) -> None:
    if server:
        log(logging.INFO, "metrics_serving", f"serving /metrics, /healthz and /readyz on http://{server.address()}")


class _Supervisor:
    """Carries out the decisions of the policy, and logs them."""

    def __init__(self, flags: Flags, reports: Children, server: MetricsServer | None) -> None:
        self._flags, self._reports, self._server = flags, reports, server
        self._policy = Policy(flags.processes or 1, flags.max_jobs, flags.max_memory)
        self._children: dict[int, _Child] = {}
        self._has_warned_of_size = False

    def run(self) -> int:
        signals: list[int] = []
        with on_signal(signals.append):
            while not self._policy.is_done:
                if self._server and self._policy.is_stopping:
                    self._server.on_shutdown()
                for action, number in self._policy.poll(time.monotonic()):
                    self._act(action, number)
                time.sleep(_POLL_INTERVAL)
                while signals:
                    self._on_signal(signals.pop(0))
                for number, child in list(self._children.items()):
                    self._watch(number, child)
                if _ADOPTS_ORPHANS:
                    self._reap_orphans()
        return self._policy.status

    def _act(self, action: Action, number: int) -> None:
        if action == "start":
            try:
                self._children[number] = _Child(self._reports)
            except (OSError, FlotaError) as error:
                self._on_exit(number, 1, False, f"was not created: {error}")
            return
        child = self._children[number]
        if action == "kill_silent":
            log(logging.WARNING, "process_killed", f"killing {child}: it has reported nothing for {MAX_SILENCE:g} s")
        elif action == "kill_overdue":
            why = f"it has not exited {EXIT_MARGIN:g} s after its grace period; a handler may be holding the GIL"
            log(logging.WARNING, "process_killed", f"killing {child}: {why}")
        signals = {"terminate": signal.SIGTERM, "interrupt": signal.SIGINT}
        child.process.send_signal(signals.get(action, signal.SIGKILL))

    def _on_signal(self, number: int) -> None:
        if not self._policy.is_stopping:
            message = "stopping the worker processes; a second signal abandons their running jobs"
            log(logging.INFO, "worker_stopping", message)
        self._policy.signalled(number, time.monotonic())

    def _watch(self, number: int, child: _Child) -> None:
        code = child.process.poll()  # Before reading, so that the events of a dead child are complete.
        events = child.read_events()
        if LOADED in events:
            index = self._policy.loaded(number, time.monotonic())
            log(logging.INFO, "process_started", f"{child} started ({index + 1} of {self._flags.processes})")
        if LOADED not in child.events and time.monotonic() >= child.slow_at:
            child.slow_at = math.inf
            message = f"{child} has not loaded the application within {MAX_SILENCE:g} s, and takes no jobs until it has"
            log(logging.WARNING, "process_slow", message)
        if INTERRUPTED in events and child.cause in ("worn", "oversized"):
            # The job uses no attempt, so it never becomes a dead letter, and nothing else would show a repetition.
            flag = "--max-jobs" if child.cause == "worn" else "--max-memory"
            message = (
                f"{flag} has interrupted a job of {child}, which ran longer than the grace period. The job starts "
                f"again, and may never finish; raise the option grace to its handler_timeout, or raise {flag}"
            )
            log(logging.ERROR, "retirement_interrupted", message)
        if code is not None:
            self._children.pop(number).close()
            how = f"exited with status {code}" if code >= 0 else f"was killed by signal {-code}"
            self._on_exit(number, code, RAISED in child.events, f"{child.process.pid} {how}")
        elif report := child.read_report():
            self._check_size(child, report)
            if cause := self._policy.reported(number, report, time.monotonic()):
                self._on_retirement(child, cause, report)

    def _reap_orphans(self) -> None:
        ours = {child.process.pid for child in self._children.values()}
        with suppress(ChildProcessError):
            while (ended := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)) and ended.si_pid not in ours:
                os.waitpid(ended.si_pid, 0)

    def _check_size(self, child: _Child, report: Report) -> None:
        limit = self._flags.max_memory
        if limit and report.memory > limit and not report.attempts and not self._has_warned_of_size:
            self._has_warned_of_size = True
            message = (
                f"{child} uses {_size(report.memory)} before it has finished a job, but --max-memory is "
                f"{_size(limit)}; raise the limit, or each process may be replaced after its first job"
            )
            log(logging.WARNING, "memory_limit_low", message)

    def _on_retirement(self, child: _Child, cause: Cause, report: Report) -> None:
        child.cause = cause
        why = {
            "stuck": "a handler is stuck",
            "worn": f"it has made {report.attempts} attempts, and --max-jobs is {self._flags.max_jobs}",
            "oversized": f"it uses {_size(report.memory)}, and --max-memory is {_size(self._flags.max_memory or 0)}",
        }[cause]
        level = logging.INFO if cause == "worn" else logging.WARNING
        message = f"retiring {child}: {why}; its running jobs have at most {report.grace:g} s to finish"
        log(level, "process_retiring", message)
        if self._policy.is_full and not self._policy.is_stopping:
            message = f"the replacement of {child} waits until a retiring process has finished its running jobs"
            log(logging.WARNING, "replacement_delayed", message)

    def _on_exit(self, number: int, code: int, has_raised: bool, event: str) -> None:
        was_stopping = self._policy.is_stopping
        delay = self._policy.exited(number, code, has_raised, time.monotonic())
        if delay is not None:
            log(logging.WARNING, "process_ended", f"worker process {event}; replacing it in {delay:g} s")
        elif self._policy.is_stopping and not was_stopping:
            log(logging.ERROR, "worker_failed", f"worker process {event}; giving up, because the program cannot start")
        elif code not in (0, -signal.SIGTERM):
            log(logging.WARNING, "process_ended", f"worker process {event}")


class _Child:
    def __init__(self, reports: Children) -> None:
        self.events = b""
        self.cause: Cause | None = None
        self.slow_at = time.monotonic() + MAX_SILENCE
        self._report_count = 0
        with ExitStack() as resources, checked():
            self._reports = resources.enter_context(closing(reports.add()))
            self._socket, theirs = map(resources.enter_context, socket.socketpair())
            self._socket.setblocking(False)
            descriptors = {PARENT: theirs.fileno(), REPORTS: self._reports.fileno()}
            # The new session keeps Ctrl-C from the processes that a handler has started and is waiting for.
            self.process = subprocess.Popen(
                [sys.executable, *sys.orig_argv[1:]],
                env={**os.environ, **{name: str(fd) for name, fd in descriptors.items()}},
                stdin=subprocess.DEVNULL,
                pass_fds=list(descriptors.values()),
                start_new_session=True,
            )
            theirs.close()
            self._reports.spawned()
            self._resources = resources.pop_all()

    def __str__(self) -> str:
        return f"worker process {self.process.pid}"

    def read_events(self) -> bytes:
        """Returns the new events, and adds them to `events`."""
        try:
            new = self._socket.recv(16)
        except BlockingIOError:
            return b""
        self.events += new
        return new

    def read_report(self) -> Report | None:
        """Returns the latest report, if it is new."""
        count, is_stuck, attempts, memory, grace = self._reports.status()
        if count == self._report_count:
            return None
        self._report_count = count
        return Report(is_stuck, attempts, memory, grace)

    def close(self) -> None:
        """Kills the processes that the child has left behind."""
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self._resources.close()


def _size(size: int) -> str:
    return f"{size / (1 << 20):.1f} MiB" if size >= 1 << 20 else f"{size} bytes"
