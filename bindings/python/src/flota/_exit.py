"""The end of the process. No caller can see a failed send then, so standard error and the exit status report it."""

from __future__ import annotations

import atexit
import os
import sys
import time
import weakref
from collections.abc import Callable
from typing import TYPE_CHECKING

from ._log import print_error

if TYPE_CHECKING:
    from ._client import Client

POLL_SECONDS = 0.002

_clients: weakref.WeakValueDictionary[int, Client] = weakref.WeakValueDictionary()
_last_hooks: dict[int, Callable[[], None]] = {}


def close_at_exit(client: Client) -> None:
    _clients[id(client)] = client
    # A forked child of multiprocessing skips the hooks of atexit.
    if (util := sys.modules.get("multiprocessing.util")) and sys.modules["multiprocessing"].parent_process():
        util.Finalize(None, _on_child_exit, exitpriority=-1000)


def after_clients(hook: Callable[[], None]) -> None:
    """Sets the function to call once the clients have closed at the exit of this process, but not of a fork."""
    _last_hooks[os.getpid()] = hook


def exit_without_threads() -> None:
    """Runs the exit hooks and ends the process. Python would first wait for the threads of every executor."""
    atexit._run_exitfuncs()
    _exit_now(1 if "flota_exit_status" in vars(sys) else 0)


def _close_all() -> int:
    """Returns the exit status that the clients call for."""
    clients = [client for reference in _clients.valuerefs() if (client := reference()) and client.pid == os.getpid()]
    try:
        for client in clients:
            client.begin_exit()
        while not all(client.background.queue.has_exited() for client in clients):
            time.sleep(POLL_SECONDS)
        reports = [report for client in clients for report in client.finish_exit()]
    except KeyboardInterrupt:
        print_error("sends_failed_at_exit", "interrupted while closing, so unfinished sends may be lost")
        # Dropping a client would wait again.
        _exit_now(130)
    for report in reports:
        print_error("sends_failed_at_exit", report)
    return 1 if reports else 0


def _on_child_exit() -> None:
    if status := _close_all():
        _exit_now(status)


@atexit.register
def _on_exit() -> None:
    status = _close_all()
    if hook := _last_hooks.pop(os.getpid(), None):
        hook()
    if status:
        # A hook cannot set the exit status. Python clears `sys` last, after all hooks have run and files have closed.
        vars(sys)["flota_exit_status"] = _FailureStatus()


def _exit_now(status: int) -> None:
    try:
        sys.stdout.flush()
    finally:
        os._exit(status)


class _FailureStatus:
    _exit = staticmethod(os._exit)

    def __del__(self) -> None:
        self._exit(1)
