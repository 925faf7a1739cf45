"""Middleware in `OPTIONS["connect"]`."""

import asyncio
import gc
import logging
import weakref
from contextlib import contextmanager, suppress

import sentry_sdk
from conftest import act, count_orders, finish
from django.tasks import task
from processes import until
from sentry_sdk.integrations.logging import LoggingIntegration

import flota
from flota.django import worker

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


def test_sentry_gets_one_event_for_each_failed_attempt(action, configure):
    events = []

    class Recorder(sentry_sdk.Transport):
        def capture_envelope(self, envelope):
            events.extend(item.payload.json for item in envelope.items if item.type == "event")

    options = {"auto_enabling_integrations": False, "integrations": [LoggingIntegration(event_level=logging.ERROR)]}
    sentry_sdk.init(dsn="http://key@127.0.0.1:1/1", transport=Recorder, **options)
    audit = Audit()
    configure(connect={"middleware": [flota.sentry, audit]}, group={"max_deliveries": 2, "retry": {"base": 0.01}})
    action.side_effect = KeyError
    with worker():
        act.enqueue()
        until(lambda: len(audit.outcomes) == 2)
    tags = [(event["tags"]["flota.task"], event["tags"]["flota.attempt"]) for event in events]
    assert tags == [(act.module_path, "1"), (act.module_path, "2")]
