import assert from 'node:assert/strict';
import test from 'node:test';

import { Aborted, Ambiguous, CallFailed, FlotaError, InvalidInput, Reject, Retry } from 'flota';

import { aborted, eventually, failure, logged, node, numbers, QUICK_RETRY, start } from './support.mjs';

test('one runner handles every task of a set, and each sender gets its result', async (t) => {
  const tasks = start(t, { brokers: 2, namespace: 'shop' }).tasks('shop');
  const kinds = numbers(100).map((n) => tasks.task(`kind${n}`, {}, ({ add }) => n + add));
  const sent = await Promise.all(kinds.map((task) => task.send({ add: 1 })));
  assert.equal((await tasks.status(sent[0].id)).state, 'waiting');
  tasks.run();
  assert.deepEqual(await Promise.all(sent.map((it) => it.result())), numbers(100).map((n) => n + 1));
  const { state, attempt, result } = await sent[7].status();
  assert.deepEqual([state, attempt, result, JSON.stringify(sent[7])], ['done', 1, 8, `{"id":"${sent[7].id}"}`]);
});

test('a task is an ordinary message, and its handler gets the job', async (t) => {
  const fleet = start(t);
  const tasks = fleet.tasks('shop');
  const echo = tasks.task('echo', {}, (args, job) => [args, job.data, job.id, job.key, job.topic, job.group, job.headers]);
  tasks.run();
  const plain = await fleet.topic('shop').send({ n: 1 }, { key: 'eu', headers: { 'flota-task': 'echo', tenant: 'a' } });
  for (const { id } of [plain, await echo.send({ n: 1 }, { key: 'eu', headers: { tenant: 'a' } })]) {
    assert.deepEqual((await tasks.wait(id)).result, [{ n: 1 }, { n: 1 }, id, 'eu', 'shop', 'tasks', { 'flota-task': 'echo', tenant: 'a' }]);
  }
});

test('a result is JSON, and one that cannot be stored does not repeat its task', async (t) => {
  const fleet = start(t);
  const tasks = fleet.tasks('shop');
  const stored = [[undefined, null], ['', ''], ['7', '7'], [false, false], [{ at: new Date(0) }, { at: '1970-01-01T00:00:00.000Z' }]];
  const lost = [1n, Buffer.of(1), new Map([[1, 2]]), 'x'.repeat(70_000)];
  const good = tasks.task('good', {}, ({ n }) => stored[n][0]);
  const bad = tasks.task('bad', {}, ({ n }) => lost[n]);
  tasks.run();
  for (const [n, [, result]] of stored.entries()) assert.deepEqual(await (await good.send({ n })).result(), result);
  for (const n of lost.keys()) {
    const sent = await bad.send({ n });
    await assert.rejects(sent.result(), failure(FlotaError, 'not_found'));
    const { state, attempt } = await sent.status();
    assert.deepEqual([state, attempt], ['done', 1]);
  }
  const warnings = fleet.logged.filter(({ code }) => code === 'result_not_stored');
  assert.equal(warnings.length, lost.length);
  assert.match(warnings[1].message, /"bad" of shop .* Base64/);
});

test('attempts and timeouts are per task, and the set gives their defaults', async (t) => {
  const tasks = start(t).tasks('shop', { maxDeliveries: 2, retry: QUICK_RETRY });
  const decline = () => Promise.reject(new Error('declined'));
  const cases = [
    [tasks.task('twice', {}, decline), 2, /declined/],
    [tasks.task('thrice', { maxDeliveries: 3 }, decline), 3, /declined/],
    [tasks.task('rejected', {}, () => Promise.reject(new Error('outer', { cause: new Reject('no card') }))), 1, /no card/],
    [tasks.task('busy', { retry: { base: '1h' } }, () => Promise.reject(new Retry('busy', { after: 1 }))), 2, /busy/],
    [tasks.task('slow', { maxDeliveries: 1, handlerTimeout: 50 }, async (_, job) => { throw await aborted(job.signal); }), 1, /time/],
  ];
  tasks.run();
  for (const [task, attempts, reason] of cases) {
    const sent = await task.send();
    await assert.rejects(sent.result(), failure(CallFailed, 'failed', reason));
    const { state, attempt } = await sent.status();
    assert.deepEqual([task.name, state, attempt], [task.name, 'dead', attempts]);
  }
});

test('each failed attempt is logged once, with the name of its task', async (t) => {
  const fleet = start(t);
  const tasks = fleet.tasks('shop');
  const charge = tasks.task('charge', { maxDeliveries: 2, retry: QUICK_RETRY }, () => Promise.reject(new Error('declined')));
  tasks.run();
  await charge.send();
  await logged(fleet, 'dead_lettered');
  const reports = fleet.logged.filter(({ message }) => message.includes('declined'));
  assert.deepEqual(reports.map(({ code }) => code), ['handler_failed', 'handler_failed', 'dead_lettered']);
  for (const n of [0, 1]) assert.match(reports[n].message, new RegExp(`"charge" .* attempt ${n + 1}.*declined, at .*tasks.test.mjs`));
});

test('a snooze uses no attempt', async (t) => {
  const tasks = start(t).tasks('shop');
  let calls = 0;
  const poll = tasks.task('poll', { maxDeliveries: 1 }, (_, job) => (++calls < 3 ? job.snooze(1) : [calls, job.attempt]));
  tasks.run();
  assert.deepEqual(await (await poll.send()).result(), [3, 1]);
});

test('a task with a unique name succeeds once, and two tasks can share the name', async (t) => {
  const tasks = start(t).tasks('shop');
  const calls = [];
  const [mail, text] = ['mail', 'text'].map((name) => tasks.task(name, {}, () => (calls.push(name), name)));
  tasks.run();
  for (const task of [mail, mail, text]) assert.equal(await (await task.send({}, { unique: 'order-7' })).result(), task.name);
  await (await text.send()).result();
  assert.deepEqual(calls, ['mail', 'text', 'text']);
});

test('a waiting, a scheduled and a running task can be cancelled', async (t) => {
  const tasks = start(t).tasks('shop');
  const reasons = [];
  const hang = tasks.task('hang', {}, async (_, job) => {
    job.progress(40);
    reasons.push(await aborted(job.signal));
    job.signal.throwIfAborted();
  });
  const [waiting, scheduled, running] = [await hang.send(), await hang.send({}, { delay: '1h' }), await hang.send()];
  assert.deepEqual([await waiting.cancel(), await tasks.cancel(scheduled.id)], ['marked', 'removed']);
  tasks.run();
  await eventually(async () => (await running.status()).progress === 40);
  assert.equal(await running.cancel(), 'marked');
  for (const sent of [waiting, scheduled, running]) await assert.rejects(sent.result(), failure(CallFailed, 'failed', /cancelled/));
  assert.equal(reasons.length, 1);
  failure(Aborted, 'cancelled')(reasons[0]);
});

test('a wait ends at its timeout, on its signal and when the fleet closes', async (t) => {
  const fleet = start(t);
  const tasks = fleet.tasks('shop');
  const sent = await tasks.task('idle').send();
  await assert.rejects(sent.result({ timeout: 10 }), failure(Ambiguous, 'no_answer'));
  assert.equal((await tasks.wait(sent.id, { timeout: 10 })).isFinal, false);
  for (const wait of [(options) => sent.result(options), (options) => tasks.wait(sent.id, options)]) {
    await assert.rejects(wait({ signal: AbortSignal.timeout(10) }), { name: 'TimeoutError' });
    await assert.rejects(wait({ signal: AbortSignal.abort() }), { name: 'AbortError' });
    await assert.rejects(wait({ timout: 1 }), failure(InvalidInput, 'invalid_input', /did you mean timeout/));
  }
  for (const method of ['status', 'wait', 'cancel']) {
    for (const id of ['7', sent]) await assert.rejects(tasks[method](id), failure(InvalidInput, 'invalid_input'));
  }
  // `NotSent` would invite a second send.
  await Promise.all([assert.rejects(sent.result(), failure(FlotaError, 'closed')), fleet.close()]);
});

test('a schedule sends its task without arguments', async (t) => {
  const tasks = start(t).tasks('shop');
  const ticks = [];
  tasks.task('tick', { every: 100 }, (args, job) => ticks.push([args, 'flota-tick' in job.headers]));
  tasks.run();
  assert.deepEqual(await eventually(() => ticks[1]), [{}, true]);
});

test('a worker postpones a task that it does not know, until a newer one runs it', async (t) => {
  const fleet = start(t);
  const [older, newer] = [fleet.tasks('shop'), fleet.tasks('shop')];
  older.task('old', {}, () => {});
  const runner = older.run();
  const sent = await newer.task('new', { maxDeliveries: 1 }, (_, job) => job.attempt).send();
  assert.match((await logged(fleet, 'task_unknown')).message, /new/);
  await runner.stop();
  newer.run();
  assert.equal(await sent.result(), 1);
});

test('a name has one handler, which precedes run, and any number of senders', async (t) => {
  const tasks = start(t).tasks('shop');
  const before = tasks.task('mail');
  assert.throws(() => tasks.run(), failure(InvalidInput, 'invalid_input', /task/));
  tasks.task('mail', {}, () => 'first');
  assert.throws(() => tasks.task('mail', {}, () => 'second'), failure(InvalidInput, 'invalid_input', /"mail" already has a handler/));
  tasks.run();
  assert.throws(() => tasks.task('late', {}, () => {}), failure(InvalidInput, 'invalid_input', /"late" is declared too late/));
  for (const task of [before, tasks.task('mail', {})]) assert.equal(await (await task.send()).result(), 'first');
});

test('a wrong declaration throws at once, and leaves its name free', (t) => {
  const fleet = start(t);
  const tasks = fleet.tasks('shop');
  const handler = () => {};
  for (const [call, message] of [
    [() => fleet.tasks(), /must be a string/],
    [() => fleet.tasks('shop', { dedupe: '1h' }), /dedupe/],
    [() => fleet.tasks('shop', { pool: {} }), /fleet.pool/],
    [() => tasks.task(handler), /name of a task must be a string/],
    [() => tasks.task('t', handler), /options must be an object, not a function/],
    [() => tasks.task('t', {}, null), /handler must be a function/],
    [() => tasks.task('t', { shema: {} }, handler), /did you mean schema/],
    [() => tasks.task('t', { maxDeliveries: 0 }, handler), /maxDeliveries/],
    [() => tasks.task('t', { cron: 'daily' }, handler), /cron/],
    [() => tasks.task('t', { every: '1h' }), /schedule but no handler/],
    ...[null, {}, JSON.parse].map((schema) => [() => tasks.task('t', { schema }, handler), /must be a Standard Schema/]),
    [() => tasks.run(handler), /run takes no arguments/],
  ]) assert.throws(call, failure(InvalidInput, 'invalid_input', message));
  for (const open of [fleet.tasks.bind(fleet), tasks.task.bind(tasks)]) {
    assert.throws(() => open('a b'), failure(InvalidInput, 'invalid_name', /a b/));
  }
  assert.equal(tasks.task('t', {}, handler).name, 't');
});

test('a direct call runs the handler once, through JSON and without a broker', async (t) => {
  const fleet = start(t);
  fleet.killBroker(0);
  const tasks = fleet.tasks('shop');
  const stamp = tasks.task('stamp', {}, ({ at }, job) => (job.progress(50), [typeof at, new Date(at), job.attempt, job.signal.aborted]));
  assert.deepEqual(await stamp({ at: new Date(0) }), ['string', '1970-01-01T00:00:00.000Z', 1, false]);
  assert.equal(await tasks.task('snooze', {}, (_, job) => job.snooze('1h'))(), null);
  await assert.rejects(tasks.task('fail', {}, () => Promise.reject(new Reject('no card')))(), Reject);
  await assert.rejects(tasks.task('remote')(), failure(InvalidInput, 'invalid_input', /no handler here; use its method send/));
});

test('tsc infers the types of tasks, and refuses wrong calls', async (t) => {
  const flags = '--ignoreConfig --strict --declaration --noEmit --skipLibCheck --module node16 --target es2022 --types node --rootDir test';
  for (const more of [[], ['--exactOptionalPropertyTypes']]) {
    const child = node(t, ['node_modules/typescript/bin/tsc', ...flags.split(' '), ...more, 'test/task-types.mts']);
    assert.deepEqual([await child.ended(), child.output], [0, '']);
  }
});
