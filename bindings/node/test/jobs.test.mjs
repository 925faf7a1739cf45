import assert from 'node:assert/strict';
import { AsyncLocalStorage } from 'node:async_hooks';
import test from 'node:test';
import { setTimeout } from 'node:timers/promises';

import { Aborted, Reject, Retry, Worker } from 'flota';

import { aborted, eventually, failure, logged, numbers, QUICK_RETRY, start } from './support.mjs';

test('what a handler returns or throws decides the state of its job', async (t) => {
  const fleet = start(t, { slowWhenFailing: false });
  const group = fleet.topic('t').group('g', { track: '1h', maxDeliveries: 2, retry: QUICK_RETRY });
  const raise = (value) => () => { throw value; };
  let snoozes = 0;
  const cases = [
    [() => ({ ok: true }), 'done', 1, { ok: true }],
    [() => '7', 'done', 1, '7'],
    [() => Buffer.of(255), 'done', 1, Buffer.of(255)],
    [() => 1n, 'done', 1, undefined],
    [() => 'x'.repeat(70_000), 'done', 1, undefined],
    [(job) => (snoozes++ < 3 ? job.snooze(1) : snoozes), 'done', 1, 4],
    [raise(new Reject('no id')), 'dead', 1, /^no id$/],
    [raise(new Error('outer', { cause: new Reject('inner') })), 'dead', 1, /^outer: inner$/],
    [() => Promise.reject(new RangeError('far')), 'dead', 2, /^RangeError: far, at .*jobs.test.mjs/],
    [raise(undefined), 'dead', 2, /^undefined$/],
    [raise(Object.defineProperty(new Error(), 'cause', { get: raise(1) })), 'dead', 2, /cannot be printed/],
  ];
  group.run((job) => cases[job.data][0](job));
  for (const [n, { id }] of (await fleet.topic('t').sendAll(numbers(cases.length))).entries()) {
    const [status, [, state, attempt, detail]] = [await group.wait(id), cases[n]];
    assert.deepEqual([n, status.state, status.attempt], [n, state, attempt]);
    if (state === 'done') assert.deepEqual(status.result, detail);
    else assert.match(status.error, detail);
  }
  assert.equal(fleet.logged.filter(({ code }) => code === 'result_not_stored').length, 2);
});

test('Retry replaces the backoff', async (t) => {
  const topic = start(t).topic('t');
  const group = topic.group('g', { track: '1h', retry: { base: '1h' } });
  group.run((job) => (job.attempt === 1 ? Promise.reject(new Retry('busy', { after: 10 })) : job.attempt));
  assert.equal((await group.wait((await topic.send(1)).id)).result, 2);
});

test('a body that cannot be decoded or parsed is a dead letter, without a call of the handler', async (t) => {
  const fleet = start(t);
  const group = fleet.topic('t', { parse: (value) => value.toFixed(1) }).group('g', { track: '1h' });
  const handled = [];
  group.run((job) => handled.push(job.data));
  for (const [body, error] of [['{', /not JSON/], ['', /not JSON/], [[34, 255, 34], /not UTF-8/], ['"a"', /invalid: TypeError/]]) {
    const status = await group.wait((await fleet.topic('t', { format: 'bytes' }).send(Buffer.from(body))).id);
    assert.deepEqual([status.state, status.attempt], ['dead', 1]);
    assert.match(status.error, error);
  }
  await group.wait((await fleet.topic('t', { format: 'text' }).send('\ufeff7\r\n')).id);
  assert.deepEqual(handled, ['7.0']);
});

test('a running job shows its progress, and a cancellation aborts its signal', async (t) => {
  const fleet = start(t, { brokers: 2, namespace: 'shop' });
  const topic = fleet.topic('t');
  const group = topic.group('g', { track: '1h', handlerTimeout: '1h' });
  let reason;
  group.run(async ({ signal }) => { throw (reason = await aborted(signal)); });
  topic.group('other', { track: '1h', handlerTimeout: '1h' }).run((job) => (job.progress(40), aborted(job.signal)));
  const { id } = await topic.send(1);
  await eventually(async () => (await topic.group('other').status(id)).progress === 40 && (await group.status(id)).state === 'running');
  assert.equal((await group.wait(id, { timeout: 10 })).isFinal, false);
  await assert.rejects(group.wait(id, { signal: AbortSignal.timeout(10) }), { name: 'TimeoutError' });
  assert.equal(await topic.cancel(id), 'marked');
  assert.equal((await group.wait(id)).state, 'cancelled');
  failure(Aborted, 'cancelled')(reason);
  assert.match((await logged(fleet, 'job_cancelled')).message, /asked to stop/);
  assert.deepEqual(fleet.logged.filter(({ code }) => code === 'handler_failed'), []);
});

test('a handler that goes on after a stop keeps its job, and close waits for it', async (t) => {
  const fleet = start(t);
  const group = fleet.topic('t').group('g', { grace: 10, handlerTimeout: '1h', claimPeriod: 50, track: '1h' });
  const ends = [];
  const handler = () => new Promise((resolve) => ends.push(resolve));
  const runner = group.run(handler);
  const { id } = await fleet.topic('t').send(1);
  await eventually(() => ends.length === 1);
  await runner.stop();
  group.run(handler);
  await setTimeout(500);
  ends[0]('late');
  assert.deepEqual([(await group.wait(id)).result, ends.length], ['late', 1]);

  await fleet.topic('t').send(2);
  await eventually(() => ends.length === 2);
  const closed = fleet.close();
  await setTimeout(1000);
  ends[1]();
  assert.deepEqual(await closed, { failed: 0 });
});

test('the end of the grace period aborts the signal, and uses no attempt', async (t) => {
  const fleet = start(t);
  const group = fleet.topic('t').group('g', { grace: 10, handlerTimeout: '1h' });
  const jobs = [];
  const hang = (job) => new Promise(() => jobs.push(job));
  const runner = group.run((job) => new Promise((_, reject) => {
    jobs.push(job);
    job.signal.addEventListener('abort', reject);
  }));
  await fleet.topic('t').send(1);
  await eventually(() => jobs.length === 1);
  await runner.stop();
  failure(Aborted, 'stopped')(jobs[0].signal.reason);
  await logged(fleet, 'handlers_interrupted');
  const { finished } = group.run(hang);
  assert.equal((await eventually(() => jobs[1])).attempt, 1);
  assert.deepEqual(await fleet.close({ grace: 10 }), { failed: 1 });
  failure(Aborted, 'stopped')(jobs[1].signal.reason);
  await finished;
});

test('handlers can still send and call while their worker stops or their fleet closes', async (t) => {
  for (const stop of [(_, worker) => worker.runUntil(AbortSignal.abort()), (fleet) => fleet.close({ grace: '2m' })]) {
    const fleet = start(t);
    const service = fleet.service('s', { timeout: '2m' });
    let stopped, reply;
    const worker = new Worker(service.serve(() => 'served'), fleet.topic('t').group('g', { grace: '2m' }).run(async () => {
      stopped = stop(fleet, worker);
      await setTimeout(200);
      await fleet.topic('out').send(1);
      reply = await service.call(null);
    }));
    await fleet.topic('t').send(1);
    await eventually(() => stopped !== undefined);
    await stopped;
    assert.equal(reply, 'served');
  }
});

test('handlers that compute let timers run, and a stop releases the jobs that have not begun', async (t) => {
  const topic = start(t).topic('t');
  await topic.sendAll(numbers(100));
  const handled = [];
  const runner = topic.group('g').run((job) => {
    if (handled.push([job.data, job.attempt]) === 1) void setTimeout(1).then(() => runner.stop());
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 20);
  });
  await runner.finished;
  assert.ok(handled.length <= 2, `${handled.length} jobs began`);
  topic.group('g').run((job) => handled.push([job.data, job.attempt]));
  await eventually(() => handled.length >= 100);
  assert.deepEqual(handled.sort(([a], [b]) => a - b), numbers(100).map((n) => [n, 1]));
});

test('groups share the slots of a pool by their weight', async (t) => {
  const fleet = start(t);
  const [pool, order] = [fleet.pool({ slots: 1, strict: true }), []];
  let [running, most] = [0, 0];
  for (const name of ['low', 'high']) await fleet.topic(name).sendAll(numbers(20));
  for (const [name, weight] of [['low', 1], ['high', 2]]) {
    fleet.topic(name).group('g', { pool, weight, inFlight: 20 }).run(async () => {
      most = Math.max(most, ++running);
      await setTimeout(order.includes('high') ? 10 : 1000);
      running -= 1;
      order.push(name);
    });
  }
  await eventually(() => order.length === 40);
  assert.equal(most, 1);
  assert.ok(order.lastIndexOf('high') - order.indexOf('high') < 30 && order.at(-1) === 'low', order.join());
});

test('with fairness, a small tenant does not wait for the backlog of a large one', async (t) => {
  const [topic, keys] = [start(t).topic('t'), []];
  await topic.sendAll(numbers(301), (n) => ({ key: n < 300 ? 'large' : 'small' }));
  topic.group('g', { fairByKey: true, concurrency: 1 }).run((job) => setTimeout(50, keys.push(job.key)));
  await eventually(() => keys.includes('small'));
  assert.ok(keys.indexOf('small') < 250);
});

test('each handler has its own copy of the async context of run', async (t) => {
  const [storage, stores] = [new AsyncLocalStorage(), []];
  const topic = storage.run('connect', () => start(t)).topic('t');
  await topic.sendAll(numbers(3));
  storage.run('run', () => topic.group('g').run(() => storage.enterWith(stores.push(storage.getStore()))));
  await eventually(() => stores.length === 3);
  assert.deepEqual(stores, ['run', 'run', 'run']);
});

test('close waits for a grace period that is longer than its own', async (t) => {
  const fleet = start(t);
  await fleet.topic('t').send(1);
  const closed = new Promise((resolve) => fleet.topic('t').group('g', { grace: '5m' }).run(async (job) => {
    resolve(fleet.close());
    await setTimeout(11_000);
    await fleet.topic('t').group('g').status(job.id);
  }));
  assert.deepEqual(await closed, { failed: 0 });
});
