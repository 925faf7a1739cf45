import assert from 'node:assert/strict';
import { once } from 'node:events';
import test from 'node:test';
import { setTimeout } from 'node:timers/promises';
import { Worker as Thread } from 'node:worker_threads';

import { eventually, node, PACKAGE, script, start } from './support.mjs';

test('idle clients let the process exit, also without a broker', async (t) => {
  const fleet = start(t, { brokers: 2 });
  fleet.killBroker(1);
  const child = script(t, fleet, `
    for (let n = 0; n < 12; n++) connect('${fleet.addresses[1]}', { logger() {} });
    const fleet = connect('${fleet.addresses[0]}', { logger() {} });
    await fleet.topic('t').group('g').run(() => {}).stop();
    await fleet.broadcast('c').subscribe();
    console.log(typeof (await fleet.topic('t').send(1)).id);`);
  assert.deepEqual([await child.ended(), child.output, child.errors], [0, 'string\n', '']);
});

test('options override the environment, as it is at the time of connect', async (t) => {
  const fleet = start(t, { namespace: 'late' });
  const code = `process.env.FLOTA_NAMESPACE = 'late'; await connect('${fleet.addresses}').topic('t').send(7);`;
  const child = script(t, undefined, code, { FLOTA_BOOTSTRAP: 'not an address!' });
  assert.equal(await child.ended(), 0, child.errors);
  const jobs = [];
  fleet.topic('t').group('g').run((job) => jobs.push(job.data));
  assert.equal(await eventually(() => jobs[0]), 7);
});

test('a logger that throws neither hides a report nor stops the client', async (t) => {
  const child = script(t, start(t), `await connect({ logger() { throw 'broken'; } }).topic('t', { debounce: 1 }).send(1);`);
  assert.equal(await child.ended(), 0);
  assert.match(child.errors, /\[debounce_without_key\] \(the logger failed: broken\)/);
});

test('a second signal ends a worker whose handler hangs, and hands over its job', async (t) => {
  const fleet = start(t);
  await fleet.topic('t').send(1);
  const child = script(t, fleet, `
    process.on('SIGINT', () => setImmediate(console.log, 'signal'));
    const runner = connect().topic('t').group('g', { grace: '1h', claimAfter: '1h' }).run(() => new Promise(() => console.log('job')));
    await new Worker(runner).runUntilSignal();`);
  await eventually(() => child.output.includes('job'));
  child.kill('SIGINT');
  await eventually(() => child.output.includes('signal'));
  await setTimeout(1100);
  assert.ok(child.kill('SIGINT'));
  assert.equal(await child.ended(), 130);
  const jobs = [];
  fleet.topic('t').group('g', { claimAfter: '1h' }).run((job) => jobs.push(job));
  assert.equal((await eventually(() => jobs[0])).attempt, 2);
});

test('a terminated thread stores its sends, and hands over its job', async (t) => {
  const fleet = start(t);
  await fleet.topic('t').send('held');
  const thread = new Thread(`
    const topic = require(${JSON.stringify(PACKAGE)}).connect('${fleet.addresses}').topic('t');
    topic.group('g', { concurrency: 1, claimAfter: '1h' }).run(() => {
      topic.send('sent');
      require('node:worker_threads').parentPort.postMessage(null);
      for (;;);
    });`, { eval: true });
  await once(thread, 'message');
  await thread.terminate();
  const bodies = [];
  fleet.topic('t').group('g', { claimAfter: '1h' }).run((job) => bodies.push(job.data));
  await eventually(() => bodies.length === 2);
  assert.deepEqual(bodies.sort(), ['held', 'sent']);
});

test('a handler that never returns is reported, even if it blocks the event loop', async (t) => {
  const fleet = start(t);
  await fleet.topic('t').send(1);
  const handlers = ['new Promise(() => {})', 'Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0)'];
  const run = (handler, n) => script(t, fleet, `connect().topic('t').group('g${n}', { handlerTimeout: 200 }).run(() => ${handler})`);
  for (const child of handlers.map(run)) await eventually(() => /has not returned .*\[consumer_stuck\]/.test(child.errors));
});

test('an exit reports every send whose failure the program cannot have seen', async (t) => {
  const fleet = start(t, { brokers: 2 });
  fleet.killBroker(1);
  const [live, dead] = fleet.addresses.map((address) => `require('flota').connect('${address}', { wait: '1h' })`);
  const thread = JSON.stringify(`${dead}.topic('t').send(1); require('worker_threads').parentPort.postMessage(1)`);
  await Promise.all([
    [`${live}.topic('t').send(1n)`, 1, /1 send.* refused .*BigInt/],
    [`await ${live}.topic('t').send(1n).catch(() => {})`, 0, /^$/],
    [`await ${dead}.topic('t', { wait: 1 }).send(1).catch(() => {})`, 0, /^$/],
    [`const t = ${live}.topic('t'); process.on('exit', () => t.send(1).catch(() => {}))`, 1, /1 send.* refused .*closed/],
    [`${dead}.topic('t').sendAll([1, 2]); process.exit('0')`, 1, /2 send.* failed/],
    [`const w = ${dead}.topic('t').writable(); for (let n = 0; n < 600; n++) w.write(n)`, 1, /512 send.* failed.* 88 message/],
    [`const f = ${dead}; f.topic('t').send(1); f.close({ grace: '1h' })`, 1, /1 send.* failed/],
    [`await events.once(new worker_threads.Worker(${thread}, { eval: true }), 'message')`, 0, /1 send.* failed/],
  ].map(async ([code, status, report]) => {
    const child = script(t, fleet, `${code}; process.exit(0);`);
    assert.equal(await child.ended(), status, code + child.errors);
    assert.match(child.errors.match(/.*sends_failed_at_exit/g)?.join() ?? '', report, code);
  }));
});

test('fake timers do not stop the client, even if they come first', async (t) => {
  const child = node(t, ['-e', `
    process.nextTick = globalThis.queueMicrotask = () => {};
    for (const name of ['setTimeout', 'setImmediate', 'setInterval']) globalThis[name] = timers[name] = () => {};
    const topic = require('flota').connect().topic('t');
    topic.send(7).then(() => topic.group('g').run((job) => process.exit(job.data)));`], start(t));
  assert.equal(await child.ended(), 7);
});
