"""Middleware, credentials and administration for Django's tasks."""

import asyncio
import importlib
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field

import pytest
import sentry_sdk
from conftest import act, finish
from django.core.management import call_command
from django.core.management.base import SystemCheckError
from django.db import connections
from django.tasks import default_task_backend, task, task_backends
from django.tasks.exceptions import InvalidTaskBackend
from processes import redis_server, until
from sentry_sdk.integrations.django import DjangoIntegration
from store.models import Order
from store.tasks import echo, fail
from store.tests import refresh_until

import flota
import flota.sentry
from flota.django import worker

AT_ONCE = {"max_deliveries": 2, "retry": {"base": 0.01}}


@task
def añadir():
    """Its path is not a valid name, so no header has it."""


@task
async def fail_async(times):
    raise KeyError(times)


@dataclass
class Audit:
    seen: list = field(default_factory=list)
    outcomes: list = field(default_factory=list)

    @contextmanager
    def around_send(self, message):
        self.seen.append(("send", message.topic, message.task))
        message.headers["tenant"] = "acme"
        yield

    @contextmanager
    def around_job(self, job):
        self.seen.append(("job", job.headers["tenant"], job.task))
        try:
            yield
        except Exception as error:
            self.seen.append(repr(error))
            raise

    def on_outcome(self, outcome):
        self.outcomes.append((outcome.task, outcome.state))


def test_middleware_sees_sends_attempts_and_outcomes(flota_brokers, configure):
    configure(connect={"middleware": [audit := Audit()]}, group=AT_ONCE)
    finish(fail.enqueue(1))
    finish(asyncio.run(añadir.aenqueue()))
    failing, other = fail.module_path, añadir.module_path
    assert audit.seen == [
        *[("send", "default", failing), ("job", "acme", failing), "KeyError(1)", ("job", "acme", failing)],
        *[("send", "default", other), ("job", "acme", other)],
    ]
    until(lambda: len(audit.outcomes) == 3)
    assert audit.outcomes[:2] == [(failing, "retrying"), (failing, "done")]
    with ThreadPoolExecutor() as pool:
        assert pool.submit(lambda: task_backends["default"].fleet).result() is default_task_backend.fleet


def test_the_connection_of_a_middleware_is_closed_after_the_job(flota_brokers, configure, transactional_db):
    used = []

    class Ledger:
        @contextmanager
        def around_job(self, job):
            yield
            Order.objects.create()
            used.append(connections["default"])

    configure(connect={"middleware": [Ledger()]})
    assert finish(echo.enqueue()).status == "SUCCESSFUL"
    until(lambda: used[0].connection is None)
    assert Order.objects.count() == 1


def test_dotted_paths_are_imported_on_first_use(configure):
    with redis_server("--requirepass", "secret") as server:
        middleware = ["flota.sentry", "store.hooks.Audit", "store.hooks.audit"]
        configure(connect={"brokers": server.address, "middleware": middleware, "credentials": "store.hooks.log_in"})
        hooks = importlib.import_module("store.hooks")
        with default_task_backend.fleet:
            assert finish(hooks.early.enqueue()).status == "SUCCESSFUL"
    assert hooks.seen == ["store.hooks.early"] * 2


@pytest.mark.parametrize(
    ("connect", "text"),
    [
        ({"middleware": ["store.missing.Audit"]}, "cannot import the middleware 'store.missing.Audit'"),
        ({"middleware": ["store.tasks.Audit"]}, "cannot import the middleware 'store.tasks.Audit'"),
        ({"middleware": ["store.tasks"]}, "needs around_job"),
        ({"credentials": "hunter2"}, "dotted path"),
        ({"credentials": "store.settings.SECRET_KEY"}, "must be a function"),
    ],
)
def test_wrong_paths(configure, connect, text):
    configure(connect=connect)
    with pytest.raises(SystemCheckError, match=text):
        call_command("check")
    for use in echo.enqueue, worker:
        with pytest.raises(InvalidTaskBackend, match=rf"\['connect'\].*{text}") as raised:
            use()
        assert "hunter2" not in str(raised.getrepr(style="native"))


@pytest.mark.parametrize("failing", [fail, fail_async], ids=["def", "async def"])
def test_sentry_gets_one_event_for_each_failed_attempt(flota_brokers, configure, request, failing):
    events = []
    sentry_sdk.init(
        "http://key@127.0.0.1/1",
        before_send=lambda event, hint: events.append(event),
        transport=Discard,
        integrations=[DjangoIntegration()],
        auto_enabling_integrations=False,
    )
    request.addfinalizer(lambda: sentry_sdk.get_global_scope().set_client(None))
    configure(connect={"middleware": [flota.sentry, audit := Audit()]}, group=AT_ONCE)
    with default_task_backend.fleet:
        assert finish(failing.enqueue(9)).status == "FAILED"
        until(lambda: (failing.module_path, "dead") in audit.outcomes)
    assert [(it["tags"]["flota.task"], it["tags"]["flota.attempt"]) for it in events] == [
        (failing.module_path, attempt) for attempt in "12"
    ]
    for event in events:
        error = event["exception"]["values"][-1]
        assert (error["type"], error["mechanism"]["type"]) == ("KeyError", "flota")


class Discard(sentry_sdk.Transport):
    def capture_envelope(self, envelope):
        pass


def test_a_queue_can_be_counted_paused_and_replayed(action, configure):
    configure(["default", "emails:bulk"], group={"max_deliveries": 1})
    action.side_effect = [KeyError("card"), "sent", "later"]
    group, bulk = default_task_backend.group("emails:bulk"), act.using(queue_name="emails:bulk")
    with worker():
        result = refresh_until(bulk.enqueue(7))
        [letter] = group.dead_letters(task=act.module_path)
        assert (letter.id, letter.task, letter.data["args"]) == (flota.unique_id(result.id), act.module_path, [7])
        assert (group.counts().dead, default_task_backend.group().counts().dead) == (1, 0)
        assert group.replay(ids=[letter.id]) == 1
        assert refresh_until(result, lambda it: it.status == "SUCCESSFUL").return_value == "sent"
    group.pause()
    result = bulk.enqueue()
    assert (group.counts().waiting, group.counts().is_paused) == (1, True)
    group.resume()
    assert finish(result).return_value == "later"
    with pytest.raises(flota.InvalidInput, match="no queue 'mail'"):
        default_task_backend.group("mail")


def test_queues_share_the_threads_of_their_pool(action, configure):
    configure(["default", "mail"], group={"pool": flota.connect().pool(1)})
    action.side_effect = lambda context: threading.get_ident()
    with worker():
        results = [refresh_until(act.using(queue_name=name).enqueue()) for name in ("default", "mail")]
    assert results[0].return_value == results[1].return_value
