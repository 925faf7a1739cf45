"""OpenTelemetry and Sentry. Their SDKs change the whole process, so each test has its own."""

import json
from pathlib import Path

import pytest
from processes import Program, python

TESTS = Path(__file__).parent
NODE_PACKAGE = TESTS.parents[1] / "node"


@pytest.mark.parametrize("name", ["cases_otel.py", "cases_sentry.py"])
def test_cases(name):
    command = "-m", "pytest", "-p", "flota.testing", "-p", "no:cacheprovider", name
    with python(*command, brokers="not an address", env={"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}, cwd=TESTS) as tests:
        tests.finish()


def test_only_the_optional_modules_import_an_sdk(flota_brokers):
    source = """if True:
        import sys, flota
        from flota import *

        fleet = connect()
        group = fleet.topic("t").group("g", track="1h")
        with Worker(group.handler(lambda job: None)):
            assert group.wait(fleet.topic("t").send(1).id).state == "done"
        assert not {"opentelemetry", "sentry_sdk"} & set(sys.modules)
        assert not hasattr(flota, "other")

        sys.modules.update(opentelemetry=None, sentry_sdk=None)
        for name in "otel", "sentry":
            try:
                getattr(flota, name)
            except ImportError as error:
                print(error)

        # Without a setup of the SDKs, the middleware does nothing.
        del sys.modules["opentelemetry"], sys.modules["sentry_sdk"]
        fleet = connect(middleware=[flota.otel, flota.sentry])
        group = fleet.topic("u").group("g", track="1h")
        with Worker(group.handler(lambda job: job.headers)):
            print(group.wait(fleet.topic("u").send(1).id).result)
    """
    with python("-c", source, brokers=flota_brokers.addresses[0]) as program:
        assert program.finish().splitlines() == [
            "flota.otel needs the package opentelemetry-api",
            "flota.sentry needs the package sentry-sdk",
            "{}",
        ]


def test_a_trace_continues_from_python_to_node_and_back(flota_brokers):
    relay = """
        import { trace } from '@opentelemetry/api';
        import { NodeTracerProvider } from '@opentelemetry/sdk-trace-node';
        import * as Sentry from '@sentry/node';
        import { connect, Worker } from 'flota';
        import * as otel from 'flota/otel';
        import * as sentry from 'flota/sentry';

        new NodeTracerProvider().register();
        const transport = () => ({ send: async () => ({}), flush: async () => true });
        Sentry.init({ dsn: 'http://key@127.0.0.1:1/1', transport, tracesSampleRate: 1 });
        const fleet = connect({ middleware: [otel, sentry] });
        const relay = () => fleet.topic('back').send(trace.getActiveSpan().parentSpanContext.spanId);
        await new Worker(fleet.topic('there').group('g').run(relay)).runUntilSignal();
    """
    source = """if True:
        import json, sentry_sdk, flota
        from cases_otel import baggage, in_request, spans
        from cases_sentry import serve

        class Silent(sentry_sdk.Transport):
            def capture_envelope(self, envelope): ...

        sentry_sdk.init(dsn="http://key@127.0.0.1:1/1", transport=Silent, auto_enabling_integrations=False)
        fleet, seen = flota.connect(middleware=[flota.otel, flota.sentry]), []

        def handle(job):
            seen.extend((job.data, baggage.get_baggage("tenant"), sentry_sdk.get_traceparent().split("-")[0]))

        with flota.Worker(fleet.topic("back").group("g").handler(handle)):
            _, sentry_id = serve(lambda: in_request(lambda: fleet.topic("there").send(1)))
            there, back = spans("send there")[0].context, spans("handle back")[0].context
        print(json.dumps([[*seen, back.trace_id], [f"{there.span_id:016x}", "acme", sentry_id, there.trace_id]]))
    """
    brokers = flota_brokers.addresses[0]
    node = "node", "--input-type=module", "--eval", relay
    with (
        Program(*node, env={"FLOTA_BROKERS": brokers}, cwd=NODE_PACKAGE) as relaying,
        python("-c", source, brokers=brokers, cwd=TESTS) as program,
    ):
        assert program.wait() == 0, program.output + relaying.output
        found, expected = json.loads(program.output.splitlines()[-1])
    assert found == expected
