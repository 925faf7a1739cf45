import assert from 'node:assert/strict';
import test from 'node:test';

import { node } from './support.mjs';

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
