import assert from 'node:assert/strict';
import test from 'node:test';
import { setTimeout } from 'node:timers/promises';

import { Reject } from 'flota';

import { aborted, eventually, gate, logged, numbers, QUICK_RETRY, script, start } from './support.mjs';

function observed(t, others = []) {
  const outcomes = [];
  return [start(t, { middleware: [...others, { onOutcome: (outcome) => outcomes.push(outcome) }] }), outcomes];
}

test('each attempt has an outcome, and so has a job that reaches no handler', async (t) => {
  const wrapped = [];
  const [fleet, outcomes] = observed(t, [{ aroundJob: (job, next) => (wrapped.push(job.id), next()) }]);
  const topic = fleet.topic('t');
  const [good, failing, rejected] = await topic.sendAll(['good', 'failing', 'rejected']);
  const [stale, garbled] = [await topic.send('stale', { expires: 1 }), await fleet.topic('t', { format: 'text' }).send('{')];
  await setTimeout(20);
  topic.group('g', { maxDeliveries: 2, retry: QUICK_RETRY }).run(async ({ data }) => {
    if (data === 'good') return await setTimeout(30);
    throw data === 'failing' ? new Error('declined') : new Reject('no total');
  });
  await eventually(() => outcomes.length === 6);
  const of = ({ id }) => outcomes.filter((outcome) => outcome.id === id);
  assert.deepEqual([failing, rejected, stale, garbled].map((sent) => of(sent).map((it) => `${it.state} ${typeof it.duration}`)), [
    ['retrying number', 'dead number'], ['dead number'], ['expired undefined'], ['dead undefined'],
  ]);
  const { duration, ...done } = of(good)[0];
  assert.deepEqual(done, { topic: 't', group: 'g', task: undefined, id: good.id, attempt: 1, state: 'done', error: undefined });
  assert.ok(duration >= 25);
  assert.deepEqual(of(failing).map(({ attempt, error }) => [attempt, error.split(',')[0]]), [[1, 'declined'], [2, 'declined']]);
  assert.match(of(garbled)[0].error, /^the body is not JSON/);
  assert.ok(!wrapped.includes(garbled.id));
});

test('the outcome of a task has its name, also if it is cancelled or postponed', async (t) => {
  const [fleet, outcomes] = observed(t);
  const [tasks, running] = [fleet.tasks('s'), gate()];
  const slow = await tasks.task('slow', {}, async (_, { signal }) => { running.open(); throw await aborted(signal); }).send();
  await tasks.task('unknown').send();
  tasks.run();
  await running;
  await slow.cancel();
  const first = (task) => eventually(() => outcomes.find((outcome) => outcome.task === task));
  const [cancelled, postponed] = [await first('slow'), await first('unknown')];
  assert.deepEqual([cancelled.state, cancelled.id, postponed.state, postponed.duration], ['cancelled', slow.id, 'retrying', undefined]);
});

test('an error of onOutcome is logged, and affects nothing else', async (t) => {
  const [fleet, outcomes] = observed(t, [
    { onOutcome(outcome) { outcome.state = 'changed'; throw new Error('thrown'); } },
    { onOutcome: () => Promise.reject(new Error('rejected')) },
  ]);
  fleet.topic('t').group('g').run(() => {});
  await fleet.topic('t').sendAll([1, 2]);
  const failures = () => fleet.logged.filter(({ code }) => code === 'middleware_failed').map(({ message }) => message.match(/: (\w+)/)[1]);
  await eventually(() => failures().length === 4);
  assert.deepEqual(failures().sort(), ['rejected', 'rejected', 'thrown', 'thrown']);
  assert.deepEqual(outcomes.map(({ state }) => state), ['done', 'done']);
});

test('a close waits for an async onOutcome, and an exit delivers the last outcomes', async (t) => {
  await Promise.all([
    ['async ({ state }) => console.log(await timers.promises.setTimeout(50, state))', 'await fleet.close()'],
    ['({ state }) => fs.writeSync(1, state + "\\n")', 'await timers.promises.setImmediate()'],
  ].map(async ([onOutcome, beforeExit]) => {
    const child = script(t, start(t), `
      const fleet = connect({ middleware: [{ onOutcome: ${onOutcome} }] });
      await fleet.topic('t').send(1);
      await new Promise((handled) => fleet.topic('t').group('g').run(handled));
      ${beforeExit};
      process.exit(0);`);
    assert.deepEqual([await child.ended(), child.output], [0, 'done\n'], child.errors);
  }));
});

test('an onOutcome that falls behind loses outcomes with a warning, instead of using ever more memory', async (t) => {
  const caughtUp = gate();
  let calls = 0;
  const fleet = start(t, { middleware: [{ onOutcome: () => (calls++, caughtUp) }] });
  const topic = fleet.topic('t');
  topic.group('g').run(() => {});
  await topic.sendAll(numbers(10_001));
  await logged(fleet, 'outcomes_dropped');
  assert.equal(calls, 10_000);
  caughtUp.open();
  await topic.send(0);
  await eventually(() => calls === 10_001);
});
