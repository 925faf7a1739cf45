import assert from 'node:assert/strict';
import test from 'node:test';
import { setTimeout } from 'node:timers/promises';

import { FlotaError, InvalidInput, Reject, Retry } from 'flota';

import { eventually, failure, gate, logged, start } from './support.mjs';

const NONE = { waiting: 0, running: 0, retrying: 0, scheduled: 0, dead: 0, isPaused: false, isPartial: false };
const counted = (group, some) => eventually(async () => JSON.stringify(await group.counts()) === JSON.stringify({ ...NONE, ...some }));

test('counts follow the jobs of a group', async (t) => {
  const [topic, end] = [start(t, { brokers: 2 }).topic('t'), gate()];
  const group = topic.group('g');
  assert.deepEqual(await group.counts(), NONE);
  await topic.sendAll(['slow', 'retry', 'retry', 'reject', 'reject', 'reject']);
  await topic.send('later', { delay: '1h' });
  assert.deepEqual(await group.counts(), { ...NONE, waiting: 6, scheduled: 1 });
  group.run(({ data }) => (data === 'slow' ? end : Promise.reject(data === 'retry' ? new Retry('', { after: '1h' }) : new Reject())));
  await counted(group, { running: 1, retrying: 2, scheduled: 1, dead: 3 });
  end.open();
});

test("a group lists its own dead letters, whatever their bodies", async (t) => {
  const fleet = start(t);
  const topic = fleet.topic('t', { format: 'bytes', partitions: 1 });
  const [first] = await topic.sendAll(['{"a":"ñ"}', '{', '', [255]].map((body) => Buffer.from(body)), { headers: { tenant: 'acme' } });
  for (const name of ['g', 'other']) topic.group(name).run(() => { throw new Reject(`no from ${name}`); });
  const group = fleet.topic('t').group('g');
  await counted(group, { dead: 8 });
  const letters = await group.deadLetters();
  assert.deepEqual(new Set(letters.map(({ data }) => data)), new Set([{ a: 'ñ' }, '{', undefined, Buffer.of(255)]));
  assert.deepEqual(await group.deadLetters({ ids: [first.id] }), [
    { id: first.id, task: undefined, data: { a: 'ñ' }, headers: { tenant: 'acme' }, reason: 'no from g', attempts: 1 },
  ]);
  const filters = [{ limit: 3 }, { reason: 'other' }, { since: '1h' }, { since: new Date(Date.now() + 3600_000) }, { ids: [] }];
  assert.deepEqual(await Promise.all(filters.map(async (filter) => (await group.deadLetters(filter)).length)), [3, 0, 4, 0, 0]);
});

test('a set of tasks replays the dead letters that are selected, and none without a selection', async (t) => {
  const tasks = start(t).tasks('s');
  let isBroken = true;
  const declare = (name) => tasks.task(name, {}, () => (isBroken ? Promise.reject(new Reject('down')) : name));
  const [charge, refund] = [await declare('charge').send({ n: 1 }), await declare('refund').send()];
  tasks.run();
  await counted(tasks, { dead: 2 });
  const letters = await tasks.deadLetters({ task: 'charge' });
  assert.deepEqual(letters.map(({ id, task, data }) => [id, task, data]), [[charge.id, 'charge', { n: 1 }]]);
  for (const options of [undefined, {}, { all: false }, { ids: undefined }, { id: charge.id }, { ids: charge.id }, [charge.id]]) {
    await assert.rejects(tasks.replay(options), failure(InvalidInput, 'invalid_input'));
  }
  isBroken = false;
  assert.deepEqual([await tasks.replay({ ids: [] }), await tasks.replay({ task: 'charge' }), await tasks.replay({ all: true })], [0, 1, 1]);
  await eventually(async () => (await charge.status()).result === 'charge' && (await refund.status()).result === 'refund');
});

test('a paused set starts no task until it is resumed', async (t) => {
  const fleet = start(t);
  const tasks = fleet.tasks('s');
  const task = tasks.task('a', {}, () => 7);
  await assert.rejects(tasks.pause(), failure(FlotaError, 'not_found'));
  tasks.run();
  await (await task.send()).result();
  await fleet.tasks('s').pause();
  await logged(fleet, 'group_paused');
  const held = await task.send();
  await setTimeout(200);
  await counted(tasks, { waiting: 1, isPaused: true });
  await tasks.resume();
  assert.equal(await held.result(), 7);
});

test('while a broker is unavailable, counts are partial, and dead letters are not listed', async (t) => {
  const fleet = start(t, { brokers: 2 });
  const group = fleet.topic('t').group('g');
  await fleet.topic('t').sendAll([1, 2, 3, 4]);
  fleet.killBroker(1);
  await logged(fleet, 'broker_unavailable');
  assert.equal((await group.counts()).isPartial, true);
  await Promise.all([group.deadLetters(), group.replay({ all: true })].map((call) => assert.rejects(call, FlotaError)));
});
