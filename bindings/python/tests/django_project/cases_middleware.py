"""Middleware in `OPTIONS["connect"]`."""

import asyncio
import gc
import weakref
from contextlib import contextmanager, suppress

from conftest import act, count_orders, finish
from django.tasks import task
from processes import until

import flota

variables = weakref.WeakSet()


class Large:
    pass


@task
async def hang():
    variables.add(large := Large())
    await asyncio.Event().wait()
    return repr(large)


class Audit:
    def __init__(self):
        self.sent, self.handled, self.outcomes = [], [], []

    @contextmanager
    def around_send(self, message):
        self.sent.append((message.topic, message.task))
        message.headers["tenant"] = "acme"
        yield

    @contextmanager
    def around_job(self, job):
        self.handled.append((job.task, job.headers["tenant"]))
        with suppress(Exception):
            yield

    def on_outcome(self, outcome):
        self.outcomes.append((outcome.task, outcome.state))


def test_tasks_pass_every_hook(action, configure, transactional_db):
    audit = Audit()
    configure(connect={"middleware": [audit]}, group={"max_deliveries": 1})
    action.side_effect = KeyError
    assert finish(act.enqueue()).status == "FAILED"
    assert finish(asyncio.run(count_orders.aenqueue())).status == "SUCCESSFUL"
    until(lambda: len(audit.outcomes) == 2)
    paths = act.module_path, count_orders.module_path
    assert audit.handled == [(path, "acme") for path in paths]
    assert audit.outcomes == list(zip(paths, ["dead", "done"], strict=True))
    assert audit.sent == [("default", path) for path in paths]
    assert [it.task for it in flota.connect().topic("default").group("django").dead_letters()] == [paths[0]]


def test_an_aborted_async_task_frees_its_variables(flota_brokers, configure, monkeypatch):
    # pytest keeps each log record, with its traceback.
    monkeypatch.setattr("logging.Logger.callHandlers", lambda *_: None)
    configure(group={"max_deliveries": 1, "handler_timeout": 0.2})
    gc.disable()
    try:
        assert finish(hang.enqueue()).status == "FAILED"
        until(lambda: not variables)
    finally:
        gc.enable()
