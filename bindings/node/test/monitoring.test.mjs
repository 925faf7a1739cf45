import assert from 'node:assert/strict';
import test from 'node:test';
import { setTimeout } from 'node:timers/promises';

import { FlotaError, InvalidInput, Worker } from 'flota';

import { eventually, failure, freePort, script, serve, start } from './support.mjs';

/** Starts a worker in a new process, and returns it once it is ready. */
async function worker(t, fleet, group, handler) {
  const address = `127.0.0.1:${await freePort()}`;
  const child = script(t, fleet, `
    const fleet = connect();
    await new Worker(fleet.topic('t').group('g', ${group}).run(${handler})).runUntilSignal({ metrics: '${address}' });
    console.log(await fetch('http://${address}/healthz').then(() => 'serving', () => 'closed'));`);
  child.get = (path) => fetch(`http://${address}${path}`).then(async (response) => [response.status, await response.text()]);
  child.probes = async () => [(await child.get('/healthz'))[0], (await child.get('/readyz'))[0]];
  await eventually(() => child.get('/readyz').then(([status]) => status === 200, () => assert.equal(child.exitCode, null, child.errors)));
  return child;
}

test('the metrics count the outcomes of each task', async (t) => {
  const fleet = start(t);
  const tasks = fleet.tasks('counted');
  const task = tasks.task('charge', {}, () => {});
  tasks.run();
  await Promise.all([task.send(), task.send()]);
  await eventually(async () => /^flota_task_outcomes_total\{(?=.*"counted")(?=.*"charge")(?=.*"done").*\} 2$/m.test(await fleet.metrics()));
});

test('the probes and the metrics answer while the event loop is blocked', async (t) => {
  const fleet = start(t);
  const child = await worker(t, fleet, `{ handlerTimeout: '1h' }`, `() => {
    fs.writeSync(1, 'blocked');
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0);
  }`);
  await fleet.topic('t').send(1);
  await eventually(() => child.output === 'blocked');
  assert.deepEqual(await child.probes(), [200, 200]);
  await eventually(async () => /^flota_\w+\{.*topic="t".*\} 1$/m.test((await child.get('/metrics'))[1]));
});

test('the liveness probe fails for a stuck handler, and the worker still stops', async (t) => {
  const fleet = start(t);
  const child = await worker(t, fleet, `{ handlerTimeout: 100, grace: '1h' }`, '() => new Promise(() => {})');
  await fleet.topic('t').send(1);
  await eventually(async () => (await child.probes())[0] === 503);
  assert.match((await child.get('/healthz'))[1], /consumer_stuck/);
  child.kill();
  await eventually(() => child.output === 'closed\n');
});

test('the liveness probe fails if something other than a handler blocks the event loop for good', async (t) => {
  const fleet = start(t);
  const block = `() => { fs.writeSync(1, 'blocked'); Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0); }`;
  const child = await worker(t, fleet, `{ handlerTimeout: '1h' }`, `() => void setImmediate(${block})`);
  await fleet.topic('t').send(1);
  await eventually(() => child.output === 'blocked');
  await fleet.topic('t').send(2);
  await setTimeout(30_000);
  await eventually(() => child.errors.includes('[consumer_stuck]'));
  assert.match((await child.get('/healthz')).join(), /^503,failed\nconsumer_stuck: the event loop/);
});

test('a stopping worker is live but not ready, and then closes its port', async (t) => {
  const fleet = start(t);
  const handler = `() => Promise.all([events.once(process, 'SIGUSR2'), console.log('job')])`;
  const child = await worker(t, fleet, `{ handlerTimeout: '1h', grace: '1h' }`, handler);
  await fleet.topic('t').send(1);
  await eventually(() => child.output === 'job\n');
  child.kill();
  await eventually(async () => (await child.probes())[1] === 503);
  assert.deepEqual(await child.probes(), [200, 503]);
  child.kill('SIGUSR2');
  assert.deepEqual([await child.ended(), child.output], [0, 'job\nclosed\n']);
});

test('a wrong or busy address fails at once, and stops the runners', async (t) => {
  const group = start(t).topic('t').group('g');
  const busy = new URL(await serve(t, () => null)).host;
  for (const [options, expected] of [
    [{ metrics: 9464 }, failure(InvalidInput, 'invalid_input', /must be a string/)],
    [{ metrics: 'nowhere' }, failure(InvalidInput, 'invalid_input', /IP:PORT/)],
    [{ metric: busy }, failure(InvalidInput, 'invalid_input', /unknown option "metric"/)],
    [busy, failure(InvalidInput, 'invalid_input', /must be an object/)],
    [{ metrics: busy }, failure(FlotaError, 'system', /in use/)],
  ]) {
    const runner = group.run(() => {});
    await assert.rejects(new Worker(runner).runUntilSignal(options), expected);
    await runner.finished;
  }
});
