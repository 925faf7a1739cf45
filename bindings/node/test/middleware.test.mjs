import assert from 'node:assert/strict';
import { AsyncLocalStorage } from 'node:async_hooks';
import { Readable } from 'node:stream';
import { finished, pipeline } from 'node:stream/promises';
import test from 'node:test';
import { setImmediate, setTimeout } from 'node:timers/promises';

import { connect, InvalidInput, NotSent, Reject } from 'flota';

import { eventually, failure, gate, logged, numbers, QUICK_RETRY, receive, script, start } from './support.mjs';

const TRACEPARENT = '00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01';
const boom = () => { throw new Error('boom'); };

/** Runs one job with one attempt, and returns its final status. */
async function runOne(t, aroundJob, handler) {
  const topic = start(t, { middleware: [{ aroundJob }] }).topic('t');
  const group = topic.group('g', { track: '1h', maxDeliveries: 1 });
  group.run(handler);
  return await group.wait((await topic.send(1)).id, { timeout: '2m' });
}

test('a wrong middleware fails at once', () => {
  for (const [middleware, message] of [
    [{ aroundJob() {} }, /must be an array/],
    [null, /must be an array/],
    [[null], /middleware\[0\] must be an object with aroundJob/],
    [[{ aroundJob() {} }, { around_job() {} }], /middleware\[1\] must be an object with/],
    [[(job, next) => next()], /not a function/],
    [[{ aroundSend: true }], /middleware\[0\].aroundSend must be a function/],
  ]) assert.throws(() => connect({ brokers: '127.0.0.1:1', middleware }), failure(InvalidInput, 'invalid_input', message));
});

test('the first middleware is outermost, for topics and tasks', async (t) => {
  const calls = [];
  class Layer {
    constructor(name) { this.name = name; }
    async aroundJob(job, next) { await this.#around(`job ${job.topic} ${job.task} ${job.data.n}`, next); }
    async aroundSend({ topic, task }, next) { await this.#around(`send ${topic} ${task}`, next); }
    async #around(what, next) {
      calls.push(`${this.name} ${what}`);
      await next();
      calls.push(`/${this.name}`);
    }
  }
  const fleet = start(t, { middleware: [new Layer('a'), new Layer('b')] });
  const nested = (what) => [`a ${what}`, `b ${what}`, '/b', '/a'];
  await fleet.topic('t').send({ n: 1 });
  await receive(fleet.topic('t'), 1);
  const tasks = fleet.tasks('s');
  const sent = await tasks.task('double', {}, ({ n }) => 2 * n).send({ n: 2 });
  tasks.run();
  assert.equal(await sent.result(), 4);
  await fleet.broadcast('c').publish(1);
  assert.deepEqual(calls, ['send t undefined', 'job t undefined 1', 'send s double', 'job s double 2'].flatMap(nested));
});

test('only the handler makes a job succeed', async (t) => {
  const slowly = (handler) => () => setTimeout(20).then(handler);
  const cases = {
    'never calls next': [() => {}, () => 1, /without calling next/],
    'calls next too late': [(job, next) => void setImmediate().then(() => void next()), () => assert.fail(), /without calling next/],
    'throws first': [() => { throw new Reject('no tenant'); }, () => 1, /^no tenant$/],
    'throws afterwards': [(job, next) => next().then(boom), () => 1, /^boom/],
    'swallows the error': [(job, next) => next().catch(() => {}), boom, /^boom/],
    'replaces the error': [(job, next) => next().catch(() => { throw new Reject('other'); }), boom, /^other$/],
    'ignores an early failure': [(job, next) => void next(), boom, /^boom/],
    'ignores a late failure': [async (job, next) => { await setImmediate(); next(); await setImmediate(); }, slowly(boom), /^boom/],
    'ignores a success': [(job, next) => void next(), slowly(() => 7), 7],
    'returns something else': [(job, next) => next().then(() => 8), () => 7, 7],
  };
  await Promise.all(Object.entries(cases).map(async ([name, [aroundJob, handler, expected]]) => {
    const { state, error, result } = await runOne(t, aroundJob, handler);
    if (expected instanceof RegExp) assert.match(`${state === 'dead' && error}`, expected, name);
    else assert.deepEqual([state, result], ['done', expected], name);
  }));
});

test('a second call of next repeats nothing', async (t) => {
  let runs = 0;
  const { error } = await runOne(t, (job, next) => next().then(next), () => void runs++);
  assert.deepEqual([runs, /only once/.test(error)], [1, true]);

  const fleet = start(t, { middleware: [{ aroundSend: (message, next) => next().then(next) }] });
  const topic = fleet.topic('t', { partitions: 1 });
  for (const body of [1, 2]) await topic.send(body);
  assert.deepEqual((await receive(topic, 2)).map((job) => job.data), [1, 2]);
  assert.match((await logged(fleet, 'middleware_failed')).message, /only once/);
});

test('a middleware can snooze a job, instead of the handler or after its error', async (t) => {
  let [calls, runs] = [0, 0];
  const aroundJob = (job, next) => (++calls === 1 ? job.snooze(1) : next().catch(() => job.snooze(1)));
  const { state, attempt } = await runOne(t, aroundJob, () => (++runs === 1 ? boom() : 0));
  assert.deepEqual([state, attempt, calls, runs], ['done', 1, 3, 2]);
});

test('a job keeps its slot until its handler ends, even if a middleware gives up', async (t) => {
  const topic = start(t, { middleware: [{ aroundJob: (job, next) => (next(), boom()) }] }).topic('t');
  const steps = [];
  topic.group('g', { concurrency: 1, maxDeliveries: 2, retry: QUICK_RETRY }).run(async () => {
    steps.push('start');
    await setTimeout(100);
    steps.push('end');
  });
  await topic.sendAll([1, 2]);
  await eventually(() => steps.length >= 4);
  assert.deepEqual(steps.slice(0, 4), ['start', 'end', 'start', 'end']);
});

test('aroundSend changes the headers of every kind of send, and wraps a bulk send once', async (t) => {
  const seen = [];
  const aroundSend = (message, next) => {
    seen.push({ ...message.headers });
    message.headers = { ...message.headers, secret: undefined, tenant: 'acme' };
    return next();
  };
  const topic = start(t, { middleware: [{ aroundSend }] }).topic('t', { partitions: 1 });
  const headers = Object.freeze({ secret: 's', a: 'b' });
  await topic.send(0, { headers, trace: { traceparent: TRACEPARENT } });
  await topic.sendAll([1, 2], { headers });
  await topic.sendAll([3, 4], (n) => ({ headers: { tenant: n === 3 ? 'own' : undefined } }));
  await pipeline(Readable.from([5]), topic.writable({ headers }));
  assert.deepEqual(seen, [{ ...headers, traceparent: TRACEPARENT }, headers, {}, headers]);
  const shared = { a: 'b', tenant: 'acme' };
  assert.deepEqual(
    (await receive(topic, 6)).map((job) => job.headers),
    [{ ...shared, traceparent: TRACEPARENT }, shared, shared, { tenant: 'own' }, { tenant: 'acme' }, shared],
  );
});

test("wrong options, and a middleware's wrong changes, are refused", async (t) => {
  const changes = { number: { headers: { n: 7 } }, none: { headers: null }, topic: { topic: 'other' } };
  const aroundSend = (message, next) => (Object.assign(message, changes[message.headers.change]), next());
  const topic = start(t, { middleware: [{ aroundSend }] }).topic('t');
  const wrong = ['x', { headers: new Map() }, { trace: { traceparent: 'x' } }, { trace: 1 }, { kye: 1 }];
  for (const options of [...wrong, ...Object.keys(changes).map((change) => ({ headers: { change } }))]) {
    await assert.rejects(topic.send(1, options), failure(InvalidInput, 'invalid_input'));
    await assert.rejects(topic.sendAll([1], options), failure(InvalidInput, 'invalid_input'));
  }
});

test('a sender learns what became of its message, whatever the middleware does', async (t) => {
  let hook;
  const fleet = start(t, { middleware: [{ aroundSend: (message, next) => hook(next) }] });
  const topic = fleet.topic('t', { partitions: 1 });
  const send = (body, given, to = topic) => ((hook = given), to.send(body));
  await assert.rejects(send('lost', boom), /^Error: boom$/);
  await assert.rejects(send('lost', () => {}), failure(InvalidInput, 'invalid_input', /not sent.*without calling next/));
  assert.equal((await send(1, (next) => void next())).id.length, 36);
  assert.equal((await send(2, (next) => next().then(boom))).id.length, 36);
  assert.match((await logged(fleet, 'middleware_failed')).message, /keeps its result: boom/);
  assert.deepEqual((await receive(topic, 2)).map((job) => job.data), [1, 2]);

  await fleet.close();
  for (const given of [(next) => next().catch(() => {}), (next) => next().catch(boom), (next) => void next()]) {
    await assert.rejects(send(3, given), failure(NotSent, 'closed'));
  }
});

test('sends keep their order and their bytes while a middleware waits', async (t) => {
  let calls = 0;
  const aroundSend = (message, next) => {
    const call = calls++;
    if (call === 4) return setTimeout(5).then(boom);
    return call % 3 === 2 ? next() : setTimeout(40 - call).then(next);
  };
  const topic = start(t, { middleware: [{ aroundSend }] }).topic('t', { format: 'bytes' });
  const [buffer, options] = [Buffer.alloc(1), { key: 'k' }];
  const sends = numbers(20).map((n) => (n % 5 === 0 ? topic.sendAll([buffer.fill(n)], options) : topic.send(buffer.fill(n), options)));
  options.key = 'changed';
  await Promise.allSettled(sends);
  const jobs = await receive(topic, 19);
  assert.deepEqual(jobs.map((job) => job.key + job.data[0]), numbers(20).filter((n) => n !== 4).map((n) => `k${n}`));
});

test('a middleware that waits for a later send is reported, and does not block it for ever', async (t) => {
  const later = gate();
  const fleet = start(t, { middleware: [{ aroundSend: ({ headers }, next) => (headers.wait ? later.then(next) : next()) }] });
  const topic = fleet.topic('t');
  t.mock.timers.enable({ apis: ['setTimeout'] });
  const sends = [topic.send(1, { headers: { wait: 'yes' } }), topic.send(2).then(later.open)];
  t.mock.timers.tick(5000);
  t.mock.timers.reset();
  await Promise.all(sends);
  await logged(fleet, 'middleware_slow');
});

test('a close waits for the sends that a middleware holds, and an exit reports them', async (t) => {
  const fleet = start(t);
  const held = `const fleet = connect({ middleware: [{ aroundSend: (message, next) => timers.promises.setTimeout(50).then(next) }] });`;
  const closing = script(t, fleet, `${held} fleet.topic('t').send('closed'); await fleet.close(); process.exit(0);`);
  const exiting = script(t, fleet, `${held} fleet.topic('t').send('exited'); process.exit(0);`);
  assert.deepEqual([await closing.ended(), await exiting.ended()], [0, 1]);
  assert.match(exiting.errors, /1 send.* lost.*aroundSend.*\[sends_failed_at_exit\]/);
  assert.deepEqual((await receive(fleet.topic('t'), 1)).map((job) => job.data), ['closed']);
});

test('an async context passes from a request to its job, and to no other', async (t) => {
  const tenant = new AsyncLocalStorage();
  const middleware = {
    async aroundSend(message, next) {
      await setImmediate();
      message.headers.tenant = tenant.getStore();
      await next();
    },
    aroundJob(job, next) {
      if (job.headers.tenant) tenant.enterWith(job.headers.tenant);
      return next();
    },
  };
  const topic = start(t, { middleware: [middleware] }).topic('t');
  const seen = [];
  topic.group('g', { concurrency: 4 }).run((job) => setImmediate().then(() => seen.push([job.data, tenant.getStore() ?? null])));
  await Promise.all(numbers(40).map((n) => (n % 2 ? tenant.run(`t${n}`, () => topic.send(`t${n}`)) : topic.send(null))));
  const stream = tenant.run('owner', () => topic.writable());
  for (const n of numbers(600)) tenant.run(`t${n}`, () => stream.write('owner'));
  await finished(stream.end());
  await eventually(() => seen.length === 640);
  assert.deepEqual(seen.filter(([sent, found]) => sent !== found), []);
});
