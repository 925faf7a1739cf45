// Runs the examples of the guide as they stand. The first line of each is a comment with its file name.

import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, readdirSync, readFileSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import test, { after } from 'node:test';

import { Reject } from 'flota';

import { eventually, examplesOf, filesOf, freePort, node, PACKAGE, start } from './support.mjs';

/** frameworks.nightly.mjs runs these. */
const RECIPES = ['jobs.service.ts', 'next.config.mjs', 'lib/tasks.js', 'app/resize/route.js'];
const examples = { ...filesOf('../../docs/node.md'), ...filesOf('../../docs/node-production.md') };
const cwd = mkdtempSync(`${tmpdir()}/flota-guide-`);
after(() => rmSync(cwd, { recursive: true }));
for (const [name, code] of Object.entries(examples)) if (!RECIPES.includes(name)) writeFileSync(`${cwd}/${name}`, code);
mkdirSync(`${cwd}/node_modules`);
symlinkSync(PACKAGE, `${cwd}/node_modules/flota`);
for (const name of ['@opentelemetry', '@sentry', '@types', 'express', 'typescript', 'vitest', 'zod']) {
  symlinkSync(`${PACKAGE}/node_modules/${name}`, `${cwd}/node_modules/${name}`);
}

async function run(t, command, fleet) {
  const child = node(t, command.split(' '), fleet, { cwd, env: { NO_COLOR: '1' } });
  assert.equal(await child.ended(), 0, child.output + child.errors);
  return child.output;
}

const promisedOutput = (name) => examples[name].match(/(?<=console\.log.* \/\/ ).*\n/g).join('');

test('the tests below cover every example', () => {
  assert.deepEqual(Object.keys(examples), [
    'first.mjs', 'shop.mjs', 'main.mjs', 'types.mts', 'shop.test.mjs', 'tour.mts', 'admin.mjs', 'worker.mjs', ...RECIPES,
    'reloaded.mjs',
  ]);
});

test('the first program needs no server', async (t) => {
  assert.equal(await run(t, 'first.mjs'), promisedOutput('first.mjs'));
});

test('the Express application bills an order, and stops on SIGTERM', async (t) => {
  const [fleet, port] = [start(t), await freePort()];
  const child = node(t, ['main.mjs'], fleet, { cwd, env: { PORT: port } });
  const request = (path, options) => fetch(`http://127.0.0.1:${port}/${path}`, options);
  await eventually(() => request('ready').then(({ ok }) => ok, () => assert.equal(child.exitCode, null, child.errors)));
  const post = (body) => request('orders', { method: 'POST', body, headers: { 'content-type': 'application/json' } });
  assert.equal((await post('{"total":49}')).status, 400);
  const { id } = await (await post('{"card":"visa","total":49}')).json();
  assert.deepEqual(await eventually(async () => (await (await request(`orders/${id}`)).json()).result), { paid: 49 });
  child.kill();
  assert.equal(await child.ended(), 0);
});

test('the Vitest tests pass', async (t) => {
  // Vitest would transform a linked package, unlike an installed one.
  const config = '{ test: { testTimeout: 100_000, hookTimeout: 100_000, server: { deps: { external: [/\\/dist\\//] } } } }';
  writeFileSync(`${cwd}/vitest.config.mjs`, `export default ${config};`);
  assert.match(await run(t, 'node_modules/vitest/vitest.mjs run'), /2 passed/);
});

test('the TypeScript examples compile in strict mode, and print what they say', async (t) => {
  await run(t, 'node_modules/typescript/bin/tsc --strict --skipLibCheck --module node16 --lib es2022 --types node types.mts tour.mts');
  for (const name of ['types', 'tour']) assert.equal(await run(t, `${name}.mjs`, start(t)), promisedOutput(`${name}.mts`));
});

test('the administration example replays a dead letter', async (t) => {
  const fleet = start(t);
  const tasks = fleet.tasks('shop');
  let runs = 0;
  await tasks.task('charge', {}, () => ++runs > 1 || Promise.reject(new Reject('timeout'))).send();
  tasks.run();
  await eventually(async () => (await tasks.counts()).dead === 1);
  assert.equal(await run(t, 'admin.mjs', fleet), promisedOutput('admin.mjs'));
  await eventually(() => runs === 2);
});

test("the production worker runs with its manifest's command, serves its probes, and stops on SIGTERM", async (t) => {
  const manifest = readFileSync(`${PACKAGE}/../../docs/node-production.md`, 'utf8').match(/```yaml[^]*?```/)[0];
  const [, variable, port] = manifest.match(/name: (\w+), value: "0\.0\.0\.0:(\d+)"/);
  assert.ok(manifest.includes(`{name: metrics, containerPort: ${port}}`));
  const paths = manifest.match(/(?<=httpGet: \{path: ).*(?=, port: metrics)/g);
  assert.equal(paths.length, 3);

  const [fleet, address] = [start(t), `127.0.0.1:${await freePort()}`];
  const child = node(t, manifest.match(/command: \[node, (.*)\]/)[1].split(', '), fleet, { cwd, env: { [variable]: address } });
  const sent = await fleet.tasks('shop').task('resize').send({ name: 'a.png' });
  assert.equal(await sent.result(), '800/a.png');
  for (const path of [...paths, '/metrics']) await eventually(() => fetch(`http://${address}${path}`).then(({ ok }) => ok));
  child.kill();
  assert.equal(await child.ended(), 0);
});

test('a module that is reloaded in place leaves no runner with its old code', async (t) => {
  writeFileSync(`${cwd}/edited.mjs`, examples['reloaded.mjs'].replace('800', '1600'));
  writeFileSync(`${cwd}/reload.mjs`, `
    const resize = async () => await (await fleet.tasks('shop').task('resize').send({ name: 'a' })).result();
    await import('./reloaded.mjs');
    console.log(await resize());
    const old = runner;
    await import('./edited.mjs');
    await old.finished;
    console.log(...new Set(await Promise.all(Array.from({ length: 20 }, resize))));
    await fleet.close();`);
  assert.equal(await run(t, 'reload.mjs', start(t)), '800/a\n1600/a\n');
});

test('the examples of middleware.md handle a job', async (t) => {
  const programs = readFileSync(`${PACKAGE}/../../docs/middleware.md`, 'utf8').match(/(?<=^```javascript\n)[^]*?(?=^```)/gm);
  const outputs = [];
  for (const program of programs) {
    writeFileSync(`${cwd}/middleware.mjs`, `${program}
      await fleet.topic('orders').send(1);
      console.log((await new Promise((handled) => fleet.topic('orders').group('g').run(handled))).headers.tenant);
      await fleet.close();`);
    outputs.push(await run(t, 'middleware.mjs', start(t)));
  }
  assert.deepEqual(outputs, ['none\norders done\n', 'undefined\n', 'undefined\n']);
});

for (const readme of ['README.md', '../../README.md']) {
  test(`the worker of ${readme} handles its task`, async (t) => {
    const child = node(t, ['--input-type=module', '-e', examplesOf(readme)[0]], start(t));
    await eventually(() => child.output === 'billing 7\n');
    child.kill();
    assert.equal(await child.ended(), 0);
  });
}

// The other pages have fragments, which use `fleet` and `handle`.
for (const page of readdirSync(`${PACKAGE}/../../docs`).filter((name) => name.endsWith('.md') && !name.startsWith('node'))) {
  for (const code of examplesOf(`../../docs/${page}`)) {
    test(`the example of ${page} runs`, async (t) => {
      const source = encodeURIComponent(`export default async (fleet, handle) => {${code}}`);
      const { default: example } = await import(`data:text/javascript,${source}`);
      const fleet = start(t);
      await example(fleet, () => 'handled');
      assert.deepEqual(fleet.logged.filter(({ code }) => code === 'handler_failed'), []);
    });
  }
}
