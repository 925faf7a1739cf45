"""`flota.otel` with the real SDK. test_tracing.py runs these cases in another process."""

import asyncio

import pytest
from opentelemetry import baggage, context, propagate, trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from processes import until

import flota

TRACE_ID = "0af7651916cd43dd8448eb211c80319c"
REQUEST = {"traceparent": f"00-{TRACE_ID}-b7ad6b7169203331-01", "tracestate": "a=b", "baggage": "tenant=acme"}

exporter, provider = InMemorySpanExporter(), TracerProvider()
provider.add_span_processor(SimpleSpanProcessor(exporter))
trace.set_tracer_provider(provider)
tracer = trace.get_tracer("test")


@pytest.fixture
def fleet(flota_brokers):
    exporter.clear()
    return flota.connect(middleware=[flota.otel], slow_when_failing=False)


def spans(name, count=1):
    def named():
        return [span for span in exporter.get_finished_spans() if span.name == name]

    until(lambda: len(named()) >= count)
    return named()


def in_request(function):
    token = context.attach(propagate.extract(REQUEST))
    try:
        with tracer.start_as_current_span("POST"):
            return function()
    finally:
        context.detach(token)


def test_a_trace_continues_from_a_request_into_a_task(fleet, kind):
    tasks = fleet.tasks("shop", partitions=1)

    def charge(job):
        tracer.start_span("query").end()
        return baggage.get_baggage("tenant")

    task = tasks.task(kind(charge), name="charge")
    with flota.Worker(tasks):
        sent = in_request(lambda: asyncio.run(task.asend(None)))
        assert sent.result() == "acme"
    chain = [spans(name)[0] for name in ("POST", "send shop", "handle shop", "query")]
    assert [span.parent.span_id for span in chain[1:]] == [span.context.span_id for span in chain[:-1]]
    _, send, handle, _ = chain
    assert (f"{handle.context.trace_id:032x}", handle.context.trace_state["a"]) == (TRACE_ID, "b")
    assert (send.kind, handle.kind) == (trace.SpanKind.PRODUCER, trace.SpanKind.CONSUMER)
    assert [link.context.span_id for link in handle.links] == [send.context.span_id]
    shared = {
        "messaging.system": "flota",
        "messaging.destination.name": "shop",
        "messaging.message.id": sent.id,
        "messaging.flota.task": "charge",
    }
    assert send.attributes == shared | {"messaging.operation.name": "send", "messaging.operation.type": "send"}
    assert handle.attributes == shared | {
        "messaging.operation.name": "handle",
        "messaging.operation.type": "process",
        "messaging.consumer.group.name": "tasks",
        "messaging.destination.partition.id": "0",
        "messaging.flota.attempt": 1,
    }


def test_a_job_without_a_trace_joins_neither_that_of_the_worker_nor_another_job(fleet, kind):
    seen = []

    def work():
        group = fleet.topic("t").group("g", concurrency=1)
        with flota.Worker(group.handler(kind(lambda job: seen.append(baggage.get_all())))):
            fleet.topic("t").send(1)
            spans("handle t")
            flota.connect().topic("t").send(2)
            return spans("handle t", 2)

    assert [span.parent is None for span in in_request(work)] == [False, True]
    assert seen == [{"tenant": "acme"}, {}]


def test_each_attempt_is_a_child_of_the_send_and_has_its_error(fleet, kind):
    def handle(job):
        raise KeyError("declined") if job.attempt == 1 else flota.Reject("hopeless")

    with flota.Worker(fleet.topic("t").group("g", retry={"base": 0.01}).handler(kind(handle))):
        fleet.topic("t").send(1)
        attempts = spans("handle t", 2)
    assert {span.parent.span_id for span in attempts} == {spans("send t")[0].context.span_id}
    assert [(it.attributes["error.type"], it.status.description, len(it.events)) for it in attempts] == [
        ("retry", "KeyError: 'declined'", 1),
        ("reject", "hopeless", 0),
    ]


def test_a_bulk_send_has_one_span_and_a_failed_send_has_its_error(fleet):
    with flota.Worker(fleet.topic("t").group("g").handler(lambda job: None)):
        fleet.topic("t").send_all(range(3), each=lambda n: {"headers": {"n": str(n)}})
        [send] = spans("send t")
        assert [span.parent.span_id for span in spans("handle t", 3)] == [send.context.span_id] * 3
    assert send.attributes["messaging.batch.message_count"] == 3
    with pytest.raises(flota.InvalidInput):
        fleet.topic("bad").send(1, delay="soon")
    assert spans("send bad")[0].attributes["error.type"] == "rejected"


def test_a_message_keeps_its_own_trace_and_its_room_for_headers(fleet):
    seen, full = {}, {str(n): "" for n in range(100)}
    with flota.Worker(fleet.topic("t").group("g").handler(lambda job: seen.update({job.data: job.headers}))):
        fleet.topic("t").send("own", trace=REQUEST)
        fleet.topic("t").send("full", headers=full)
        fleet.topic("t").send_all(["bulk"], each=lambda _: {"headers": full})
        until(lambda: len(seen) == 3)
    assert seen == {"own": REQUEST, "full": full, "bulk": full}
    assert f"{spans('send t')[0].links[0].context.trace_id:032x}" == TRACE_ID
