import assert from 'node:assert/strict';
import test from 'node:test';

import { InvalidInput } from 'flota';
import * as v from 'valibot';
import { z } from 'zod';

import { eventually, failure, logged, node, numbers, start } from './support.mjs';

const custom = (validate) => ({ '~standard': { version: 1, vendor: 'test', validate } });
const toDate = (text) => new Date(text);
const isKnown = async (order) => order !== 'gone';
const zodOrder = z.object({ order: z.string(), at: z.string().transform(toDate), tries: z.number().default(1) });
const valibotFields = { order: v.string(), at: v.pipe(v.string(), v.transform(toDate)), tries: v.optional(v.number(), 1) };
const ORDER_SCHEMAS = {
  zod: zodOrder,
  'async zod': zodOrder.extend({ order: z.string().refine(isKnown) }),
  valibot: v.object(valibotFields),
  'async valibot': v.objectAsync({ ...valibotFields, order: v.pipeAsync(v.string(), v.checkAsync(isKnown)) }),
};

/** Sends a body that no schema has checked, and returns its status once a worker has seen it. */
async function outcome(fleet, name, body) {
  const { id } = await fleet.topic('shop', { format: 'bytes' }).send(Buffer.from(body, 'latin1'), { headers: { 'flota-task': name } });
  return await eventually(async () => {
    const status = await fleet.tasks('shop').status(id);
    return (status.error || status.isFinal) && status;
  });
}

async function postponement(fleet, name, body) {
  const { isFinal, error } = await outcome(fleet, name, body);
  assert.equal(isFinal, false, error);
  return error;
}

for (const [library, schema] of Object.entries(ORDER_SCHEMAS)) {
  test(`${library} checks the JSON in the sender and in the worker, and the handler gets its output`, async (t) => {
    const fleet = start(t);
    const tasks = fleet.tasks('shop');
    let calls = 0;
    const charge = tasks.task('charge', { schema, maxDeliveries: 1 }, ({ order, at, tries }) => [order, at.getTime(), tries, ++calls]);
    tasks.run();
    for (const [args, reason] of [
      [{ order: 7, at: '' }, /order: .*string/],
      [{ order: 'a' }, /at: /],
      [{ order: 'a', at: '', coupon: null }, /coupon: unknown key/],
      [JSON.parse('{ "order": "a", "at": "", "__proto__": 1 }'), /__proto__: unknown key/],
    ]) {
      for (const call of [charge, charge.send]) await assert.rejects(call(args), failure(InvalidInput, 'invalid_input', reason));
      assert.match(await postponement(fleet, 'charge', JSON.stringify(args)), reason);
    }
    await logged(fleet, 'task_unknown');
    const args = { order: 'a', at: new Date(5), coupon: undefined };
    assert.deepEqual([await (await charge.send(args)).result(), await charge(args)], [['a', 5, 1, 1], ['a', 5, 1, 2]]);
    assert.deepEqual(fleet.logged.filter(({ code }) => code === 'handler_failed'), []);
  });
}

test('a key that the schema renames, merges or discards on purpose is known, and any other is not', async (t) => {
  const fleet = start(t);
  const tasks = fleet.tasks('shop');
  const fields = { user_id: z.number(), dry: z.boolean().default(false) };
  const declared = [
    z.object(fields).transform(({ user_id, dry }) => ({ userId: user_id, isDry: dry })),
    z.object(fields).transform(async ({ user_id }) => ({ userId: user_id })),
    v.pipe(v.object({ user_id: v.number(), dry: v.unknown() }), v.transform(({ user_id }) => user_id)),
    custom((input) => ({ value: { userId: input.user_id, isDry: 'dry' in input } })),
    custom((input) => (Object.keys(input).forEach((key) => key in fields || delete input[key]), { value: input })),
    z.preprocess((input) => ({ ...input }), z.object(fields)),
    z.preprocess((input) => structuredClone(input), z.object(fields)),
  ].map((schema, n) => tasks.task(`t${n}`, { schema }, (args) => args.userId ?? args.user_id ?? args));
  tasks.run();
  const [known, unknown] = [{ user_id: 7, dry: false }, { user_id: 7, dry: false, locale: 'es' }];
  for (const task of declared) {
    assert.equal(await (await task.send(known)).result(), 7);
    await assert.rejects(task.send(unknown), failure(InvalidInput, 'invalid_input', /": locale: unknown key, which .* drop$/));
    assert.match(await postponement(fleet, task.name, JSON.stringify(unknown)), /locale: unknown key/);
  }
});

test('a schema that keeps or names all keys accepts them, and its output is plain data', async (t) => {
  const tasks = start(t).tasks('shop');
  const args = { a: 1, then: 2, nested: { b: 3 } };
  for (const [n, [schema, output]] of [
    [z.looseObject({ a: z.number() }), args],
    [v.record(v.string(), v.unknown()), args],
    [custom((input) => ({ value: structuredClone(input) })), args],
    [z.strictObject({ a: z.number(), then: z.number(), nested: z.unknown() }).transform(({ a }) => ({ b: a })), { b: 1 }],
    [v.pipe(v.strictObject({ a: v.number(), then: v.number(), nested: v.unknown() }), v.transform(({ a }) => ({ b: a }))), { b: 1 }],
    [z.object({ a: z.number(), then: z.number(), nested: z.object({}) }), { ...args, nested: {} }],
  ].entries()) assert.deepEqual(await tasks.task(`t${n}`, { schema }, (parsed) => structuredClone(parsed))(args), output);
});

test('a schema that throws makes a task unreadable', async (t) => {
  const fleet = start(t);
  const tasks = fleet.tasks('shop', { maxDeliveries: 1 });
  const declared = [z.object({ url: z.string().transform((text) => new URL(text)) }), custom(({ url }) => ({ value: new URL(url) }))]
    .map((schema, n) => tasks.task(`t${n}`, { schema }, () => {}));
  tasks.run();
  for (const task of declared) {
    await assert.rejects(task.send({ url: 'nowhere' }), failure(InvalidInput, 'invalid_input', /Invalid URL/));
    assert.match(await postponement(fleet, task.name, '{"url":"nowhere"}'), /Invalid URL/);
  }
});

test('a body that is no JSON object in UTF-8 never reaches the handler', async (t) => {
  const fleet = start(t);
  const tasks = fleet.tasks('shop');
  tasks.task('plain', {}, () => {});
  tasks.run();
  for (const body of ['{"a":', '[1]', 'null', '']) {
    const { state, error } = await outcome(fleet, 'plain', body);
    assert.equal(state, 'dead', body);
    assert.match(error, /"plain" are not (JSON|a JSON object)/);
  }
  assert.match((await outcome(fleet, 'plain', '{"a":"\xff"}')).error, /not (UTF-8|JSON)/);
});

test('wrong arguments for another task are a failure of the handler that gives them', async (t) => {
  const tasks = start(t).tasks('shop');
  const inner = tasks.task('inner', { schema: zodOrder });
  const outer = tasks.task('outer', { maxDeliveries: 1 }, () => inner.send({}));
  tasks.run();
  const { state, error } = await tasks.wait((await outer.send()).id);
  assert.equal(state, 'dead');
  assert.match(error, /invalid arguments for the task "inner"/);
});

test('arguments that are no JSON object are refused, and nothing is sent', async (t) => {
  const fleet = start(t);
  const task = fleet.tasks('shop').task('t');
  for (const args of [null, 7, '{}', [1], new Date(), new Map(), Buffer.of(1), Promise.resolve({}), { toJSON: () => 7 }, { n: 1n }]) {
    await assert.rejects(task.send(args), failure(InvalidInput, 'invalid_input', /must be an object|cannot encode/));
  }
  await assert.rejects(task.send({}, { dealy: 1 }), failure(InvalidInput, 'invalid_input', /did you mean delay/));
  const dated = fleet.tasks('shop').task('t', { schema: z.object({ at: z.date(), tags: z.array(z.string()) }) });
  await assert.rejects(dated.send({ at: new Date(), tags: numbers(9) }), /"t": at: .*expected date, received string; tags.0: .* 5 more$/);
  await task.send({ first: true });
  assert.deepEqual((await new Promise((resolve) => fleet.topic('shop').group('g').run(resolve))).data, { first: true });
});

test('a scheduled task cannot require an argument', (t) => {
  const tasks = start(t).tasks('shop');
  const declare = (days) => tasks.task('report', { cron: '0 3 * * *', schema: z.object({ days }) }, () => {});
  assert.throws(() => declare(z.number()), failure(InvalidInput, 'invalid_input', /give them defaults: days: /));
  assert.equal(declare(z.number().default(7)).name, 'report');
});

test('an exit waits for the sends that a synchronous schema has passed, and reports the others', async (t) => {
  const fleet = start(t);
  const child = node(t, ['-e', `
    const task = require('flota').connect().tasks('shop').task('t', { schema: require('zod').object({ n: require('zod').number() }) });
    for (const n of [1, 'two', 3]) task.send({ n });
    process.exit();`], fleet);
  assert.equal(await child.ended(), 1);
  assert.match(child.errors, /1 send\(s\) were refused .* invalid arguments for the task "t"/);
  const received = [];
  fleet.topic('shop').group('g').run((job) => received.push(job.data.n));
  await eventually(() => received.length === 2);
  assert.deepEqual(received.sort(), [1, 3]);
});
