// A user's program, which smoke.mjs compiles and runs against the installed package.

import assert from 'node:assert/strict';

import * as flota from 'flota';
import { testFleet } from 'flota/testing';

import * as required from './required.cjs';

for (const [name, value] of Object.entries(required.flota)) assert.equal(Reflect.get(flota, name), value, name);
assert.equal(testFleet, required.testing.testFleet);

const fleet = testFleet({ brokers: 2 });
const orders = fleet.topic<{ id: number }>('orders');
// @ts-expect-error: the option is misspelt.
assert.throws(() => orders.group('billing', { concurency: 2 }), required.flota.InvalidInput);

await orders.send({ id: 7 });
const handled = await new Promise<number[]>((resolve) => {
  orders.group('billing').run((job) => {
    // A retry runs Lua, and so the addon's C code.
    if (job.attempt === 1) throw new Error('the first attempt fails on purpose');
    resolve([job.data.id, job.attempt]);
  });
});
assert.deepEqual(handled, [7, 2]);
await fleet.close();
console.log(`flota works on Node ${process.version}, ${process.platform}-${process.arch}`);
