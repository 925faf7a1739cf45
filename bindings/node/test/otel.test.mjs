import assert from 'node:assert/strict';
import { createRequire } from 'node:module';
import test, { beforeEach } from 'node:test';
import { setImmediate } from 'node:timers/promises';

import { context, propagation, SpanKind, SpanStatusCode, trace } from '@opentelemetry/api';
import { InMemorySpanExporter, NodeTracerProvider, SimpleSpanProcessor } from '@opentelemetry/sdk-trace-node';
import { Reject } from 'flota';
import * as otel from 'flota/otel';

import { eventually, numbers, QUICK_RETRY, receive, script, serve, start } from './support.mjs';

const TRACE_ID = '0af7651916cd43dd8448eb211c80319c';
const TRACEPARENT = `00-${TRACE_ID}-b7ad6b7169203331-01`;

const exporter = new InMemorySpanExporter();
new NodeTracerProvider({ spanProcessors: [new SimpleSpanProcessor(exporter)] }).register();
const tracer = trace.getTracer('test');
beforeEach(() => exporter.reset());

const named = (name) => exporter.getFinishedSpans().filter((span) => span.name === name);
const spans = (name, count = 1) => eventually(() => named(name).length >= count && named(name));
const idOf = (span) => span.spanContext().spanId;

test('only the optional modules load an SDK', async (t) => {
  const child = script(t, undefined, `require('flota/testing'); console.log(/@sentry|@opentelemetry/.test(Object.keys(require.cache)))`);
  assert.deepEqual([await child.ended(), child.output], [0, 'false\n']);
});

test('a trace continues from a web request into a task', async (t) => {
  const tasks = start(t, { middleware: [otel] }).tasks('shop', { partitions: 1 });
  const charge = tasks.task('charge', {}, async () => {
    await setImmediate();
    tracer.startSpan('query').end();
    return propagation.getActiveBaggage().getEntry('tenant').value;
  });
  tasks.run();
  const url = await serve(t, ({ headers }) => {
    const parent = propagation.extract(context.active(), headers);
    return tracer.startActiveSpan('POST', {}, parent, (span) => charge.send().finally(() => span.end()));
  });
  const { id } = await (await fetch(url, { headers: { traceparent: TRACEPARENT, tracestate: 'a=b', baggage: 'tenant=acme' } })).json();
  assert.equal((await tasks.wait(id)).result, 'acme');

  const chain = (await Promise.all(['POST', 'send shop', 'handle shop', 'query'].map((name) => spans(name)))).flat();
  const [, send, handle] = chain;
  assert.deepEqual(chain.slice(1).map((span) => span.parentSpanContext.spanId), chain.slice(0, -1).map(idOf));
  assert.deepEqual([handle.spanContext().traceId, handle.spanContext().traceState.get('a')], [TRACE_ID, 'b']);
  assert.deepEqual([send.kind, handle.kind, handle.links[0].context.spanId], [SpanKind.PRODUCER, SpanKind.CONSUMER, idOf(send)]);
  const shared = {
    'messaging.system': 'flota', 'messaging.destination.name': 'shop', 'messaging.flota.task': 'charge', 'messaging.message.id': id,
  };
  assert.deepEqual(send.attributes, { ...shared, 'messaging.operation.name': 'send', 'messaging.operation.type': 'send' });
  assert.deepEqual(handle.attributes, {
    ...shared, 'messaging.operation.name': 'handle', 'messaging.operation.type': 'process', 'messaging.consumer.group.name': 'tasks',
    'messaging.destination.partition.id': '0', 'messaging.flota.attempt': 1,
  });
});

test('each attempt is a child of the send, and records its failure', async (t) => {
  const fleet = start(t, { middleware: [createRequire(import.meta.url)('flota/otel')] });
  fleet.topic('t').group('g', { retry: QUICK_RETRY }).run(({ attempt }) => {
    throw attempt === 1 ? new Error('declined') : new Reject('no card');
  });
  await fleet.topic('t').send(1);
  const parent = idOf(named('send t')[0]);
  assert.deepEqual((await spans('handle t', 2)).map((it) => [it.parentSpanContext.spanId, it.attributes['error.type'], it.status]), [
    [parent, 'retry', { code: SpanStatusCode.ERROR, message: 'declined' }],
    [parent, 'reject', { code: SpanStatusCode.ERROR, message: 'no card' }],
  ]);
});

test("a job is in its sender's trace or in a new one, and never in that of the worker or of another job", async (t) => {
  const fleet = start(t, { middleware: [otel] });
  const seen = [];
  const worker = tracer.startActiveSpan('startup', (span) => {
    fleet.topic('t').group('g').run(async (job) => seen.push([job.data, await setImmediate().then(() => trace.getActiveSpan())]));
    return span.spanContext().traceId;
  });
  await Promise.all(numbers(20).map((n) => tracer.startActiveSpan('request', (span) => {
    return n % 2 ? fleet.topic('t').send(span.spanContext().traceId) : fleet.topic('t').send(null, { headers: { traceparent: 'broken' } });
  })));
  await eventually(() => seen.length === 20);
  for (const [sent, span] of seen) assert.equal(span.parentSpanContext?.traceId ?? null, sent);
  assert.equal(new Set([worker, ...seen.map(([, span]) => span.spanContext().traceId)]).size, 21);
});

test('a bulk send has one span, an explicit trace is kept, and a failed send is recorded', async (t) => {
  const fleet = start(t, { middleware: [otel] });
  const topic = fleet.topic('t', { partitions: 1 });
  await topic.sendAll([1, 2], () => ({}));
  await topic.send(3, { trace: { traceparent: TRACEPARENT } });
  await topic.send(4, { headers: Object.fromEntries(numbers(100).map((n) => [`h${n}`, 'full'])) });
  const jobs = await receive(topic, 4);
  fleet.killBroker(0);
  await assert.rejects(fleet.topic('u', { wait: 1 }).send(5));

  const [bulk, explicit] = named('send t');
  assert.equal(bulk.attributes['messaging.batch.message_count'], 2);
  assert.deepEqual(jobs.map((job) => job.trace?.traceparent.split('-')[2]), [idOf(bulk), idOf(bulk), 'b7ad6b7169203331', undefined]);
  assert.equal(explicit.links[0].context.traceId, TRACE_ID);
  assert.equal(named('send u')[0].attributes['error.type'], 'not_sent');
});

test('a trace continues through the W3C headers, whatever the global propagator is', async (t) => {
  const child = script(t, start(t), `
    new (require('@opentelemetry/sdk-trace-node').NodeTracerProvider)().register({ propagator: null });
    const topic = connect({ middleware: [require('flota/otel')] }).topic('t');
    await topic.send('first', { trace: { traceparent: '${TRACEPARENT}', tracestate: 'a=b' } });
    topic.group('g').run((job) => (job.data === 'first' ? topic.send('second') : process.exit(console.log(JSON.stringify(job.trace)))));`);
  assert.equal(await child.ended(), 0, child.errors);
  assert.match(child.output, new RegExp(`"00-${TRACE_ID}-(?!b7ad6b7169203331)[0-9a-f]{16}-01","tracestate":"a=b"`));
});
