import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import test from 'node:test';

import { connect, InvalidInput, Retry, Worker } from 'flota';
import { testFleet } from 'flota/testing';
import ts from 'typescript';

import { eventually, failure, logged, PACKAGE, start } from './support.mjs';

test('a wrong option throws at once, and names itself', (t) => {
  const fleet = start(t);
  const topic = fleet.topic('t');
  const group = (options) => () => topic.group('g', options);
  for (const [call, message] of [
    [group({ concurency: 1 }), /"concurency"; did you mean concurrency\?/],
    [group({ max_deliveries: 1 }), /did you mean maxDeliveries\?/],
    [group({ attempts: 1 }), /the options are .*maxDeliveries/],
    [group({ onFailed() {} }), /unknown option "onFailed"/],
    ...[0, -1, 1.5, '8', NaN, Infinity, null, 8n, [8]].map((concurrency) => [group({ concurrency }), /concurrency must be a whole/]),
    ...[0, -1, '500', 'soon', '5M', true, new Date(), Date.now()].map((it) => [group({ handlerTimeout: it }), /handlerTimeout must be/]),
    [group({ claimAfter: 30 }), /from 1 s .* milliseconds/],
    [group({ order: 'keys' }), /"none" or "key" or "partition", not "keys"/],
    [group({ retry: { bsae: 1 } }), /"retry.bsae"; did you mean base/],
    [group({ retry: { base: 2, cap: 1 } }), /retry.cap/],
    [group({ limit: { rate: 1 } }), /limit.name is required/],
    [group({ limit: { name: 'l' } }), /rate/],
    [group({ limit: { name: 'l', concurrencyEach: 1 } }), /limit/],
    [group({ limit: [{ name: 'l', concurrency: 1, perKey: true }] }), /limit/],
    [group({ weight: 2 }), /weight needs the option pool/],
    [group({ onRetry: 'block' }), /onRetry needs the option order/],
    [group({ order: 'key', partitioned: false }), /order needs the option partitioned/],
    [group({ pool: { slots: 1 } }), /fleet.pool/],
    [group(() => {}), /options must be an object, not a function/],
    [() => topic.group('g').run(), /handler must be a function/],
    [() => topic.group('g').run(() => {}, { concurrency: 1 }), /pass the options to group/],
    [() => fleet.topic(), /must be a string, not undefined/],
    [() => fleet.topic('t', { prase: Number }), /did you mean parse/],
    [() => fleet.topic('t', { parse: async () => 1 }), /async/],
    [() => fleet.topic('t', { partitions: 1001 }), /from 1 to 1000/],
    [() => topic.recur('r', {}), /every or cron is required/],
    [() => topic.recur('r', { cron: '* * * * *', zone: 'Mars' }), /Mars/],
    [() => new Retry('later', { afer: 1 }), /did you mean after/],
    [() => new Worker('queue', () => {}), /results of run or serve/],
    [() => connect([]), /at least one address/],
    [() => connect('http://127.0.0.1:1'), /brokers/],
    [() => connect(fleet.addresses, { password: 1234 }), /password must be a string$/],
    [() => connect(fleet.addresses, { user: 'app' }), /passwordFile/],
    [() => connect(fleet.addresses, { tls: { caFile: '/nonexistent' } }), /tls.caFile/],
    [() => connect(fleet.addresses, { logger: {} }), /logger must be/],
    [() => connect(fleet.addresses, { placement: 'fixed' }), /placement must be "rehome" or "strict", not "fixed"/],
    ...[-1, '6', true].map((rehomeAfter) => [() => connect(fleet.addresses, { rehomeAfter }), /rehomeAfter must be a duration/]),
    [() => connect({ bootstrap: fleet.addresses, placement: 'strict' }), /placement="strict" .* instead of bootstrap/],
    [() => connect(fleet.addresses, { discover: '127.0.0.1:63000', placement: 'strict' }), /placement="strict" .* discovery off/],
    [() => testFleet({ brokers: 0 }), /from 1 to 64/],
  ]) assert.throws(call, failure(InvalidInput, 'invalid_input', message));
  for (const open of [(name) => topic.group(name), ...['topic', 'broadcast', 'service'].map((kind) => fleet[kind].bind(fleet))]) {
    assert.throws(() => open('a b'), failure(InvalidInput, 'invalid_name', /a b/));
  }
});

test('a wrong message is rejected, and nothing is sent', async (t) => {
  const topic = start(t, { bodyBytes: 1000 }).topic('t');
  const cyclic = {};
  cyclic.self = cyclic;
  for (const data of [undefined, () => {}, 1n, NaN, cyclic, Promise.resolve(1), new Map([[1, 2]]), Buffer.from('1')]) {
    await assert.rejects(topic.sendAll([1, data]), failure(InvalidInput, 'invalid_input', /cannot encode/));
  }
  for (const options of [
    { dealy: 1 }, { key: 7 }, { key: '\ud800' }, { at: Date.now() }, { at: new Date(NaN) }, { delay: 1, at: new Date() }, { id: '7' },
    { headers: { n: 1 } }, { headers: new Map() }, { headers: cyclic }, { trace: { traceparent: 'x' } }, 'data', null,
  ]) await assert.rejects(topic.send(1, options), failure(InvalidInput, 'invalid_input', /option/));
  await assert.rejects(topic.sendAll([1, 2], (n) => ({ delay: 1 - n })), InvalidInput);
  await assert.rejects(topic.sendAll([1, 2], { unique: 'u' }), /duplicates/);
  await assert.rejects(topic.sendAll('text'), /iterable/);
  await assert.rejects(topic.send('x'.repeat(1000)), failure(InvalidInput, 'too_large', /option bodyBytes/));
  await assert.rejects(topic.cancel('7'), failure(InvalidInput, 'invalid_input'));
  await topic.send('first', { key: undefined, trace: {} });
  assert.equal((await new Promise((resolve) => topic.group('g').run(resolve))).data, 'first');
});

test('the types declare exactly the options that the bridge reads', async (t) => {
  const fleet = start(t);
  const topic = fleet.topic('t');
  const program = ts.createProgram([`${PACKAGE}/dist/index.d.ts`], { types: [], lib: ['lib.es5.d.ts'] });
  const checker = program.getTypeChecker();
  const types = checker.getExportsOfModule(checker.getSymbolAtLocation(program.getSourceFile(program.getRootFileNames()[0])));
  for (const [name, call] of Object.entries({
    ConnectOptions: (options) => connect(fleet.addresses, options),
    TlsOptions: (tls) => connect(fleet.addresses, { tls }),
    TopicOptions: (options) => fleet.topic('t', options),
    Retention: (retention) => fleet.topic('t', { retention }),
    StreamOptions: (options) => fleet.stream('s', options),
    BroadcastOptions: (options) => fleet.broadcast('b', options),
    MessageOptions: (options) => fleet.broadcast('b').publish(1, options),
    ServiceOptions: (options) => fleet.service('s', options),
    CallOptions: (options) => fleet.service('s').call(1, options),
    WaitOptions: (options) => fleet.ready(options),
    SendOptions: (options) => topic.send(1, options),
    RecurOptions: (options) => topic.recur('r', options),
    GroupOptions: (options) => topic.group('g', options),
    TasksOptions: (options) => fleet.tasks('s', options),
    TaskOptions: (options) => fleet.tasks('s').task('t', options),
    Limit: (limit) => topic.group('g', { limit }),
  })) {
    const declared = checker.getDeclaredTypeOfSymbol(types.find((type) => type.name === name)).getProperties().map((it) => it.name);
    await assert.rejects(async () => call({ '?': 1 }), new RegExp(`the options are ${declared.sort().join(', ')}$`));
  }
});

test("the type of an error's code has every kind of the client", () => {
  const codes = readFileSync(`${PACKAGE}/../../core/src/driver/error.rs`, 'utf8').match(/(?<==> ")\w+/g);
  assert.deepEqual(codes.filter((code) => !readFileSync(`${PACKAGE}/dist/errors.d.ts`, 'utf8').includes(`'${code}'`)), []);
});

test('diagnostics name options, and reach a logger object', async (t) => {
  const fleet = start(t, { namespace: '"shop"' });
  await logged(fleet, 'quoted_namespace');
  await fleet.topic('t', { debounce: '1s' }).send(1);
  assert.match((await logged(fleet, 'debounce_without_key')).message, /set a key with the option key$/);

  const logger = { lines: [], info() {}, error() {}, warn(line) { this.lines.push(line); } };
  const topic = start(t, { logger }).topic('t');
  topic.group('g').run(() => Promise.reject(new TypeError('two\n\x1b[1mlines')));
  await topic.send(1);
  const line = await eventually(() => logger.lines.find((line) => line.endsWith('[handler_failed]')));
  assert.match(line, /^flota: [ -~]*TypeError: two[ -~]*lines, at .*input.test.mjs:\d+/);
});
