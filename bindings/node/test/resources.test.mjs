import assert from 'node:assert/strict';
import test from 'node:test';

import { node, script, start } from './support.mjs';

// Jest's option --detectOpenHandles makes the same check.
test('a closed client leaves no handle open', async (t) => {
  const child = node(t, ['--expose-gc', '-e', `
    process.stderr; // Node opens it when a socket closes.
    const open = new Map();
    async_hooks.createHook({
      init: (id, type, trigger, resource) => type === 'PROMISE' || open.set(id, [type, resource.hasRef && new WeakRef(resource)]),
      destroy: (id) => open.delete(id),
    }).enable();
    const middleware = [{ aroundSend: async (message, next) => (await null, next()), async onOutcome() {} }];
    globalThis.fleet = require('flota/testing').testFleet({ middleware, logger() {} });
    (async () => {
      await fleet.topic('t').send(1);
      await new Promise((handled) => (globalThis.runner = fleet.topic('t').group('g').run(handled)));
      await fleet.close();
      const remaining = () => [...open.values()].filter(([, weak]) => !weak || weak.deref()?.hasRef()).map(([type]) => type);
      for (let turn = 0; turn < 20; turn++) await timers.promises.setImmediate(gc());
      console.log(remaining().filter((type) => type !== 'Immediate').join());
    })();`]);
  assert.deepEqual([await child.ended(), child.output], [0, '\n'], child.errors);
});

test('a process gets one warning when 32 clients are open at once', async (t) => {
  const child = script(t, start(t), `
    let open = 0;
    const logger = ({ code }) => code === 'many_clients' && console.log(open);
    for (let n = 0; n < 3; n++) await connect({ logger }).close();
    while (++open < 35) connect({ logger });`);
  assert.deepEqual([await child.ended(), child.output], [0, '32\n'], child.errors);
});

test('an aborted job frees its variables, although its worker goes on', async (t) => {
  const child = script(t, start(t), `
    const held = [];
    let onDead;
    const middleware = [require('flota/otel'), require('flota/sentry'), { onOutcome: () => onDead() }];
    for (const fleet of [connect({ middleware: middleware.slice(2) }), connect({ middleware })]) {
      const topic = fleet.topic('t' + held.length);
      topic.group('g', { handlerTimeout: 500, maxDeliveries: 1 }).run(async (job) => {
        const large = new Array(1e6).fill(0);
        held.push(new WeakRef(large), new WeakRef(job));
        await new Promise((resolve) => job.signal.addEventListener('abort', () => resolve(large.length)));
        job.signal.throwIfAborted();
      });
      await Promise.all([new Promise((resolve) => (onDead = resolve)), topic.send(1)]);
    }
    await timers.promises.setImmediate();
    gc();
    console.log(held.map((reference) => typeof reference.deref()).join());
    process.exit(0);`, {}, ['--expose-gc']);
  assert.deepEqual([await child.ended(), child.output], [0, 'undefined,undefined,undefined,undefined\n'], child.errors);
});
