"""`flota.sentry` with the real SDK. test_tracing.py runs these cases in another process."""

import asyncio
import logging
import socket
from types import SimpleNamespace
from wsgiref.util import setup_testing_defaults

import pytest
import sentry_sdk
from cases_otel import in_request
from processes import until
from sentry_sdk.integrations.logging import LoggingIntegration
from sentry_sdk.integrations.wsgi import SentryWsgiMiddleware

import flota

ONCE = {"track": "1h", "max_deliveries": 1}


@pytest.fixture
def events(flota_brokers):
    """Returns the list of error events. Version 2 of the SDK has this logging integration by default."""
    events = []

    class Recorder(sentry_sdk.Transport):
        def capture_envelope(self, envelope):
            events.extend(item.payload.json for item in envelope.items if item.type == "event")

    integrations = [LoggingIntegration(event_level=logging.ERROR)]
    options = {"auto_enabling_integrations": False, "traces_sample_rate": 1.0, "release": "r1", "server_name": "test"}
    sentry_sdk.init(dsn="http://key@127.0.0.1:1/1", transport=Recorder, integrations=integrations, **options)
    sentry_sdk.set_tag("region", "eu")
    return events


@pytest.fixture
def fleet(events):
    return flota.connect(middleware=[flota.sentry], slow_when_failing=False)


def text_of(event):
    return event.get("message") or event["exception"]["values"][-1]["type"]


def serve(view):
    """Calls the view in a web request, and returns its result and the request's trace id."""
    results, environ = [], {}

    def application(environ, start_response):
        sentry_sdk.set_user({"id": "visitor"})
        results.extend((view(), sentry_sdk.get_traceparent().split("-")[0]))
        start_response("200 OK", [])
        return []

    setup_testing_defaults(environ)
    list(SentryWsgiMiddleware(application)(environ, lambda *_: None))
    return results


def test_a_failure_is_one_event_in_the_trace_of_the_request(fleet, events, kind):
    tasks = fleet.tasks("shop", max_deliveries=1)
    charge = tasks.task(kind(lambda job: 1 / 0), name="charge")
    with fleet, flota.Worker(tasks):
        sent, trace_id = serve(lambda: charge.send(None))
        assert tasks.wait(sent.id).state == "dead"
    [event] = events
    assert (text_of(event), event["transaction"], event.get("user")) == ("ZeroDivisionError", "charge", None)
    assert event["contexts"]["trace"]["trace_id"] == trace_id
    assert event["exception"]["values"][-1]["mechanism"]["handled"] is False
    tags = {"topic": "shop", "group": "tasks", "task": "charge", "id": sent.id, "attempt": "1"}
    assert event["tags"] == {"region": "eu"} | {f"flota.{name}": value for name, value in tags.items()}


@pytest.mark.parametrize("has_middleware", [True, False])
def test_no_job_sees_the_scope_of_another(events, kind, has_middleware):
    fleet = flota.connect(middleware=[flota.sentry] * has_middleware)
    group = fleet.topic("t").group("g", concurrency=1, **ONCE)

    def handle(job):
        if job.data == "second":
            raise KeyError
        sentry_sdk.set_user({"id": "first"})
        sentry_sdk.get_current_scope().set_tag("first", "yes")
        logging.getLogger("shop").warning("the first line")

    with fleet, flota.Worker(group.handler(kind(handle))):
        for data in "first", "second":
            group.wait(fleet.topic("t").send(data).id)
    sentry_sdk.capture_message("outside")
    assert len(events) == 2
    for event in events:
        assert (event.get("user"), event["tags"].get("first"), event["tags"]["region"]) == (None, None, "eu")
        assert "the first line" not in str(event.get("breadcrumbs"))


def test_concurrent_jobs_have_their_own_scopes_and_traces(fleet, events):
    begun = []

    async def handle(job):
        sentry_sdk.set_user({"id": job.id})
        begun.append(job.id)
        while len(begun) < 5:
            await asyncio.sleep(0.01)
        raise KeyError

    with fleet, flota.Worker(fleet.topic("t").group("g", **ONCE).handler(handle)):
        flota.connect().topic("t").send_all(range(5))
        until(lambda: len(events) >= 5)
    assert sorted((it["user"]["id"], it["tags"]["flota.id"]) for it in events) == [(id, id) for id in sorted(begun)]
    assert len({event["contexts"]["trace"]["trace_id"] for event in events}) == 5


def test_each_dead_letter_has_one_event_and_a_retry_or_a_cancellation_has_none(fleet, events):
    topic, begun = fleet.topic("t", str), []
    group = topic.group("g", track="1h", max_deliveries=2, retry={"base": 0.01})

    async def handle(job):
        if job.data == "rejected":
            raise flota.Reject("no")
        if job.data == "cancelled":
            begun.append(job.id)
            await asyncio.Event().wait()
        if job.data == "exhausted" or job.attempt == 1:
            raise flota.Retry("busy") from KeyError()

    names = {topic.send(data).id: data for data in ("rejected", "cancelled", "exhausted", "recovers")}
    names[fleet.topic("t").send(7).id] = "garbled"
    with fleet, flota.Worker(group.handler(handle)):
        topic.cancel(until(lambda: begun)[0])
        assert all(group.wait(id).is_final for id in names)
    found = {names[event["tags"]["flota.id"]]: text_of(event) for event in events}
    assert (len(events), set(found)) == (3, {"rejected", "exhausted", "garbled"})
    assert found["rejected"] == "Reject"
    assert "is a dead letter: busy" in found["exhausted"]
    assert "is a dead letter: the body is invalid" in found["garbled"]
    assert {event["tags"]["region"] for event in events} == {"eu"}


def test_entries_without_an_id_have_one_event_each(events, flota_brokers):
    outcomes = []
    fleet = flota.connect(middleware=[flota.sentry, SimpleNamespace(on_outcome=outcomes.append)])
    with socket.create_connection(flota_brokers.addresses[0].split(":")) as broker:
        for _ in range(5):
            broker.sendall(b"*5\r\n$4\r\nXADD\r\n$3\r\nold\r\n$1\r\n*\r\n$1\r\na\r\n$1\r\n1\r\n")
            broker.recv(100)
    with flota.Worker(fleet.stream("old").group("g", max_deliveries=1).handler(lambda job: 1 / 0)):
        until(lambda: len(outcomes) == 5)
    assert [text_of(event) for event in events] == ["ZeroDivisionError"] * 5


def test_a_timeout_is_one_event(fleet, events):
    group = fleet.topic("t").group("g", handler_timeout=0.2, **ONCE)

    async def handle(job):
        await asyncio.Event().wait()

    with fleet, flota.Worker(group.handler(handle)):
        group.wait(fleet.topic("t").send(1).id)
    assert [text_of(event) for event in events] == ["CancelledError"]


@pytest.mark.parametrize("order", [1, -1])
def test_sentry_and_opentelemetry_share_the_baggage_over_two_hops(events, order):
    fleet, seen = flota.connect(middleware=[flota.otel, flota.sentry][::order]), []

    def handle(job):
        seen.append(job.headers)
        if job.data == 1:
            fleet.topic("t").send(2, headers={"baggage": "own=1"})

    with flota.Worker(fleet.topic("t").group("g").handler(handle)):
        _, trace_id = serve(lambda: in_request(lambda: fleet.topic("t").send(1, headers={"baggage": "own=1"})))
        until(lambda: len(seen) == 2)
    for headers in seen:
        members = headers["baggage"].split(",")
        assert {"own=1", "tenant=acme", f"sentry-trace_id={trace_id}", "sentry-release=r1"} <= set(members)
        assert len({member.partition("=")[0] for member in members}) == len(members)
        assert headers["sentry-trace"].startswith(trace_id) and "traceparent" in headers
