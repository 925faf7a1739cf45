"""examples/shop with a middleware that hangs on request, and writes a ledger. soak_shop.py runs it."""

import contextlib
import contextvars
import functools
import importlib
import json
import os
import threading
import time
from unittest import mock

import flota

running = contextvars.ContextVar("running", default=None)


class Ledger:
    """Writes each line with one system call, so that SIGKILL loses none."""

    def __init__(self):
        self._file = os.open(os.environ["SHOP_LEDGER"], os.O_WRONLY | os.O_APPEND | os.O_CREAT)

    @contextlib.contextmanager
    def around_job(self, job):
        if job.headers.get("fault") == "hang" and job.attempt == 1:
            self._write("hung", job)
            threading.Event().wait()
        running.set(job.id)
        yield
        self._write("returned", job, parent=job.headers.get("parent"))

    @contextlib.contextmanager
    def around_send(self, message):
        if parent := running.get():
            message.headers["parent"] = parent
        yield

    def on_outcome(self, outcome):
        self._write(outcome.state, outcome)

    def _write(self, event, job, parent=None):
        line = {"event": event, "id": job.id, "task": job.task, "parent": parent}
        line |= {"at": time.time(), "pid": os.getpid(), "supervisor": os.getppid()}
        os.write(self._file, json.dumps(line).encode() + b"\n")


with mock.patch("flota.connect", functools.partial(flota.connect, middleware=[Ledger()])):
    tasks = importlib.import_module("shop").tasks
