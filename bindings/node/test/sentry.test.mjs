import assert from 'node:assert/strict';
import { createConnection } from 'node:net';
import test, { beforeEach } from 'node:test';
import { setImmediate, setTimeout } from 'node:timers/promises';

import { context, propagation } from '@opentelemetry/api';
import { NodeTracerProvider } from '@opentelemetry/sdk-trace-node';
import * as Sentry from '@sentry/node';
import { Retry } from 'flota';
import * as otel from 'flota/otel';
import * as sentry from 'flota/sentry';

import { eventually, gate, numbers, QUICK_RETRY, receive, serve, start } from './support.mjs';

let events = [];
const transport = () => ({
  send: async ([, items]) => (events.push(...items.filter(([{ type }]) => type === 'event').map(([, event]) => event)), {}),
  flush: async () => true,
});
Sentry.init({ dsn: 'http://key@127.0.0.1:1/1', transport, tracesSampleRate: 1, release: 'r1' });
Sentry.setTag('region', 'eu');
beforeEach(() => (events = []));

const textOf = (event) => event.message ?? event.exception.values.at(-1).value;

/** Returns all events, once the fleet has closed after at least `count`. */
async function captured(fleet, count) {
  await eventually(() => events.length >= count);
  await fleet.close();
  await Sentry.flush(120_000);
  return events;
}

test('a failure is one event, in the trace of the web request that has sent the task', async (t) => {
  const fleet = start(t, { middleware: [sentry] });
  const tasks = fleet.tasks('shop');
  const charge = tasks.task('charge', { maxDeliveries: 1 }, () => { throw new TypeError('declined'); });
  tasks.run();
  const url = await serve(t, async () => {
    Sentry.setUser({ id: 'visitor' });
    return { ...(await charge.send()), trace: Sentry.getActiveSpan().spanContext().traceId };
  });
  const { id, trace } = await (await fetch(url)).json();
  const [event, ...others] = await captured(fleet, 1);
  assert.deepEqual([textOf(event), event.contexts.trace.trace_id, event.transaction, others], ['declined', trace, 'charge', []]);
  assert.equal(event.user?.id, undefined);
  assert.deepEqual(event.tags, {
    region: 'eu', 'flota.topic': 'shop', 'flota.group': 'tasks', 'flota.task': 'charge', 'flota.id': id, 'flota.attempt': 1,
  });
});

test('a Retry is no event, even as a cause', async (t) => {
  const fleet = start(t, { middleware: [sentry] });
  const errors = [new Retry('busy'), new Error('wrapped', { cause: new Retry('busy') }), new Error('real')];
  fleet.topic('t').group('g', { retry: QUICK_RETRY }).run(({ attempt }) => attempt > 3 || Promise.reject(errors[attempt - 1]));
  await fleet.topic('t').send(1);
  assert.deepEqual((await captured(fleet, 1)).map(textOf), ['real']);
});

test('a timeout is an event, but obeying a cancellation or a stop is none', async (t) => {
  const fleet = start(t, { middleware: [sentry] });
  const begin = async (name, options) => {
    const [tasks, running] = [fleet.tasks(name, { maxDeliveries: 1, grace: 1, ...options }), gate()];
    const sent = await tasks.task(name, {}, (_, { signal }) => (running.open(), setTimeout(3600_000, null, { signal }))).send();
    const runner = tasks.run();
    await running;
    return { tasks, sent, runner };
  };
  const [cancelled, stopped] = [await begin('cancelled'), await begin('stopped', { maxDeliveries: 5 })];
  await Promise.all([cancelled.sent.cancel(), stopped.runner.stop(), cancelled.tasks.wait(cancelled.sent.id)]);
  await begin('slow', { handlerTimeout: 500 });
  assert.deepEqual((await captured(fleet, 1)).map((event) => event.transaction), ['slow']);
});

test('a dead letter that no exception explains is one event', async (t) => {
  const fleet = start(t, { middleware: [sentry] });
  const garbled = await fleet.topic('t', { format: 'text' }).sendAll(['{', '{']);
  const exhausted = await fleet.topic('t').send(1);
  fleet.topic('t').group('g', { maxDeliveries: 2, retry: QUICK_RETRY }).run(() => { throw new Retry('busy'); });
  const reports = Object.fromEntries((await captured(fleet, 3)).map((event) => [event.tags['flota.id'], event.message]));
  assert.equal(events.length, 3);
  for (const { id } of garbled) assert.match(reports[id], /is a dead letter: the body is not JSON/);
  assert.match(reports[exhausted.id], /is a dead letter: busy/);
});

test("the failures of an existing stream's entries, which have no ids, are one event each", async (t) => {
  const fleet = start(t, { middleware: [sentry] });
  const add = (value) => ['*5', '$4', 'XADD', '$3', 'a:b', '$1', '*', '$1', 'x', '$1', value, ''].join('\r\n');
  const [host, port] = fleet.addresses[0].split(':');
  createConnection(port, host).end(add(1) + add(2)).resume();
  const both = gate();
  fleet.stream('a:b').group('g', { maxDeliveries: 1 }).run(async ({ data }) => {
    await (data.x === '1' ? both : both.open());
    throw new Error(data.x);
  });
  assert.deepEqual((await captured(fleet, 2)).map(textOf).sort(), ['1', '2']);
});

test("no job's user, tags, breadcrumbs or trace reach another job or the process", async (t) => {
  const fleet = start(t, { middleware: [sentry], slowWhenFailing: false });
  fleet.topic('t').group('g', { concurrency: 3, maxDeliveries: 1 }).run(async ({ data }) => {
    if (data % 2) Sentry.setUser({ id: data });
    Sentry.getCurrentScope().setExtra(`e${data}`, true);
    Sentry.addBreadcrumb({ category: 'job', message: `${data}` });
    await setImmediate();
    throw new Error(`${data}`);
  });
  const untraced = { headers: { 'sentry-trace': '' } };
  await Promise.all(numbers(8).map((n) => Sentry.startNewTrace(() => fleet.topic('t').send(n, n < 4 ? {} : untraced))));
  for (const event of await captured(fleet, 8)) {
    const data = Number(textOf(event));
    assert.deepEqual(
      [event.user?.id, Object.keys(event.extra), event.breadcrumbs.filter((it) => it.category === 'job').map((it) => it.message)],
      [data % 2 ? data : undefined, [`e${data}`], [`${data}`]],
    );
  }
  assert.equal(new Set(events.map((event) => event.contexts.trace.trace_id)).size, 8);
  assert.deepEqual(Sentry.getIsolationScope().getScopeData().tags, { region: 'eu' });
});

test('OpenTelemetry and Sentry share the baggage, in either order', async (t) => {
  new NodeTracerProvider().register();
  const baggage = propagation.createBaggage({ tenant: { value: 'acme' }, 'sentry-release': { value: 'stale' } });
  for (const middleware of [[otel, sentry], [sentry, otel]]) {
    const topic = start(t, { middleware }).topic('t');
    await context.with(propagation.setBaggage(context.active(), baggage), () => topic.send(1, { headers: { baggage: 'own=1' } }));
    const [{ headers }] = await receive(topic, 1);
    assert.deepEqual(headers.baggage.match(/(own|tenant|sentry-release)=\w+/g).sort(), ['own=1', 'sentry-release=r1', 'tenant=acme']);
    assert.ok(headers.traceparent && headers['sentry-trace']);
  }
});
