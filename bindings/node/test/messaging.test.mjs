import assert from 'node:assert/strict';
import { getEventListeners } from 'node:events';
import test from 'node:test';

import { Ambiguous, CallFailed } from 'flota';

import { aborted, eventually, failure, logged, numbers, start } from './support.mjs';

async function take(listener, count) {
  const messages = [];
  for await (const { data } of listener) if (messages.push(data) === count) break;
  return messages;
}

test('every listener gets every message in order, however late it reads', async (t) => {
  const channel = start(t, { brokers: 2 }).broadcast('c', { buffer: 10 });
  const [early, late] = [take(await channel.subscribe(), 500), await channel.subscribe()];
  await channel.publishAll(numbers(500), { key: 'k' });
  assert.deepEqual(await early, numbers(500));
  await eventually(() => late.lag > 0);
  assert.deepEqual(await take(late, 500), numbers(500));
  assert.deepEqual([late.gaps, late.dropped, (await late.next()).done], [0, 0, true]);
});

test('a listener reports a message that it cannot decode, and goes on', async (t) => {
  const fleet = start(t);
  const listener = await fleet.broadcast('c').subscribe();
  await fleet.broadcast('c', { format: 'text' }).publishAll(['\x1b[2J\n', '7']);
  assert.deepEqual([await take(listener, 1), listener.dropped], [[7], 1]);
  assert.match((await logged(fleet, 'body_unreadable')).message, /^[ -~]+$/);
});

test('a waiting loop ends with its listener, its signal or its fleet', async (t) => {
  const fleet = start(t);
  for (const end of [(listener) => listener.close(), (_, controller) => controller.abort(), () => fleet.close()]) {
    const controller = new AbortController();
    const listener = await fleet.broadcast('c').subscribe({ signal: controller.signal });
    const taken = take(listener, 1);
    await fleet.health();
    await end(listener, controller);
    assert.deepEqual([await taken, getEventListeners(controller.signal, 'abort')], [[], []]);
  }
});

test('a call returns the reply, or an error that tells whether it was handled', async (t) => {
  const fleet = start(t, { brokers: 2, slowWhenFailing: false });
  const service = (name, options) => fleet.service(name, { timeout: '2m', ...options });
  service('s', { handlerTimeout: '1s' }).serve(async ({ data, headers, signal }) => {
    if (data === 'hang') throw await aborted(signal);
    if (data === 'fail') throw new Error('out of stock');
    return data === 'nothing' ? undefined : [data, headers];
  });
  assert.deepEqual(await service('s').call(7, { headers: { a: 'b' } }), [7, { a: 'b' }]);
  assert.equal(await service('s').call('nothing'), null);
  await assert.rejects(service('s').call('fail'), failure(CallFailed, 'failed', /out of stock$/));
  await assert.rejects(service('s').call('hang'), failure(CallFailed, 'failed', /handler timeout/));
  await assert.rejects(service('s', { format: 'text' }).call('{'), failure(CallFailed, 'failed', /not JSON/));
  await assert.rejects(service('none').call(1, { timeout: '2s' }), failure(Ambiguous, 'no_answer'));
  await assert.rejects(service('none').call(1, { signal: AbortSignal.timeout(10) }), { name: 'TimeoutError' });

  service('reverse', { format: 'bytes' }).serve(({ data }) => data.reverse());
  assert.deepEqual(await service('reverse', { format: 'bytes' }).call(Uint8Array.of(255, 0)), Buffer.of(0, 255));
  await assert.rejects(service('reverse').call([]), failure(Ambiguous, 'invalid_reply'));
});
