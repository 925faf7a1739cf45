import assert from 'node:assert/strict';
import { pipeline } from 'node:stream/promises';
import test from 'node:test';
import { setTimeout } from 'node:timers/promises';

import { BulkError, FlotaError, NotSent, uniqueId } from 'flota';

import { eventually, failure, logged, numbers, start } from './support.mjs';

async function receive(topic, count, options) {
  const jobs = [];
  const runner = topic.group('g', options).run((job) => void jobs.push(job));
  await eventually(() => jobs.length >= count);
  await runner.stop();
  return jobs;
}

const bodies = async (...args) => (await receive(...args)).map((job) => job.data);

test('a job has the body, key, headers and trace of its message', async (t) => {
  const topic = start(t).topic('t');
  const trace = { traceparent: `00-${'1'.repeat(32)}-${'2'.repeat(16)}-01`, tracestate: 'a=b' };
  const [data, headers] = [{ text: 'ñ😀\ufffd\0\ud800', list: [null] }, JSON.parse('{"__proto__":"a","ñ":""}')];
  const { id } = await topic.send(data, { key: 'ñ', headers, trace });
  const [job] = await receive(topic, 1, { partitioned: true });
  assert.deepEqual({ ...job }, {
    id, data, key: 'ñ', headers: { ...headers, ...trace }, attempt: 1, topic: 't', group: 'g', task: undefined, partition: 0,
  });
  assert.deepEqual(job.trace, trace);
  assert.ok(job.fence.token > 0n);
});

test('bytes of every size arrive unchanged', async (t) => {
  const topic = start(t).topic('t', { format: 'bytes' });
  const sent = [0, 1, 40_000, 40_000, 3 << 20, 7].map((size, n) => Buffer.alloc(size + 1, Buffer.of(255, n, 0)).subarray(1));
  await topic.sendAll(sent);
  assert.deepEqual(await bodies(topic, sent.length), sent);
});

test('sends that nobody awaits keep their order', async (t) => {
  const fleet = start(t, { brokers: 2 });
  for (const n of numbers(3000)) void fleet.topic('t').send(n, { key: 'k' });
  assert.deepEqual(await bodies(fleet.topic('t'), 3000), numbers(3000));
});

test('messages are delayed, deduplicated, debounced and expired', async (t) => {
  const fleet = start(t);
  const topic = fleet.topic('t');
  for (const n of [1, 2]) assert.equal((await topic.send(n, { unique: 'u' })).id, uniqueId('u'));
  const expired = await topic.send('expired', { expires: '2s' });
  await setTimeout(2100);
  const [replaced] = await fleet.topic('t', { debounce: '1h' }).sendAll(['old', 'new'], { key: 'k' });
  const began = Date.now();
  await topic.send('delay', { delay: '300ms' });
  await topic.send('at', { at: new Date(Date.now() + 600) });
  assert.deepEqual(await bodies(topic, 3, { dedupe: '1m', track: '1h', concurrency: 1 }), [1, 'delay', 'at']);
  assert.ok(Date.now() - began >= 600);
  assert.equal((await topic.group('g').status(replaced.id)).state, 'replaced');
  assert.equal((await topic.group('g').status(expired.id)).state, 'expired');
});

test('a bulk send that partly fails has the result of each message', async (t) => {
  const topic = start(t, { bodyBytes: 100 }).topic('t');
  const error = await topic.sendAll(new Set([1, 'x'.repeat(100), 3])).catch((error) => error);
  failure(BulkError, 'too_large', /^1 of 3/)(error);
  const [first, last] = await receive(topic, 2);
  assert.deepEqual(error.results.map((it) => it.id ?? it.code), [first.id, 'too_large', last.id]);
  assert.deepEqual(await topic.sendAll([]), []);
});

test('a stream stops reading its source while no broker takes messages', async (t) => {
  const fleet = start(t, { wait: '5m' });
  fleet.killBroker(0);
  let read = 0;
  const piped = pipeline(function* () { while (read < 3000) yield read++; }, fleet.topic('t').writable({ key: 'k' }));
  await logged(fleet, 'broker_unavailable');
  assert.ok(read > 0 && read < 1000, `read ${read}`);
  fleet.restartBroker(0);
  await piped;
  assert.deepEqual(await bodies(fleet.topic('t'), 3000), numbers(3000));
});

test('errors and health tell of a dead broker and a closed client', async (t) => {
  const fleet = start(t);
  await fleet.ready({ timeout: '2m' });
  assert.deepEqual(await fleet.health(), { status: 'healthy', isLive: true, isReady: true, reasons: [] });
  fleet.killBroker(0);
  await eventually(async () => !(await fleet.health()).isReady);
  await assert.rejects(fleet.topic('t', { wait: 10 }).send(1), failure(NotSent, 'no_broker', /127\.0\.0\.1/));
  await assert.rejects(fleet.ready({ timeout: 10 }), failure(FlotaError, 'no_broker', /127\.0\.0\.1/));
  const unsent = assert.rejects(fleet.topic('t').send(1), failure(NotSent, 'closed'));
  assert.deepEqual(await fleet.close({ grace: 10 }), { failed: 1 });
  await unsent;
  await assert.rejects(fleet.topic('t').send(1), failure(NotSent, 'closed'));
  assert.throws(() => fleet.topic('t').group('g').run(() => {}), failure(FlotaError, 'closed'));
  assert.equal((await fleet.health()).isLive, false);
});

test('a recurring job sends what its function returns, also after a failure', async (t) => {
  const fleet = start(t);
  let calls = 0;
  const runner = fleet.topic('t').recur('r', { every: 200, key: 'k' }).run(async (tick) => (calls++ ? +tick : assert.fail('not yet')));
  for (const job of await receive(fleet.topic('t'), 2)) assert.deepEqual([job.data, job.key], [Date.parse(job.headers['flota-tick']), 'k']);
  assert.match((await logged(fleet, 'recur_failed')).message, /not yet/);
  await runner.stop();
});

test('a bulk send copies a buffer that its generator reuses', async (t) => {
  const [topic, buffer] = [start(t).topic('t', { format: 'bytes' }), Buffer.alloc(1)];
  await topic.sendAll(function* () { for (const n of [1, 2]) yield buffer.fill(n); }());
  assert.deepEqual(await bodies(topic, 2), [Buffer.of(1), Buffer.of(2)]);
});

test('a failed send ends a stream with its error', async (t) => {
  const topic = start(t, { bodyBytes: 100 }).topic('t');
  await assert.rejects(pipeline([1, 'x'.repeat(100), 3], topic.writable()), { code: 'too_large' });
  await assert.rejects(pipeline([1, 2n], topic.writable()), { code: 'invalid_input' });
});
