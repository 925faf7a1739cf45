// Runs the recipes of docs/node-production.md as they stand, and Jest, with the packed package in a temporary project.
// It needs the npm registry, and takes a few minutes. Usage: npm run test:frameworks

import assert from 'node:assert/strict';
import { execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { setPriority, tmpdir } from 'node:os';
import { dirname } from 'node:path';
import test, { after } from 'node:test';

import { eventually, filesOf, freePort, node, PACKAGE, start } from './support.mjs';

// Jest 30 ignores the handle that napi can leave open, so the older version is the stricter test.
const PACKAGES = [
  '@nestjs/common@12.9.0', '@nestjs/core@12.9.0', '@nestjs/platform-express@12.9.0', 'reflect-metadata@0.2.2', 'rxjs@7.8.2',
  'next@16.5.3', 'react@19.3.1', 'react-dom@19.3.1', 'jest@29.7.0',
];
const recipes = filesOf('../../docs/node-production.md');

// The programs inherit the priority.
setPriority(19);
const root = mkdtempSync(`${tmpdir()}/flota-frameworks-`);
after(() => rmSync(root, { recursive: true }));
writeFileSync(`${root}/package.json`, '{}');
const npm = (cwd, ...args) => execFileSync('npm', [...args, '--ignore-scripts', '--loglevel=error'], { cwd, encoding: 'utf8' }).trim();
npm(root, 'install', '--no-audit', '--no-fund', `./${npm(PACKAGE, 'pack', '--pack-destination', root)}`, ...PACKAGES);

function write(folder, files) {
  for (const [name, text] of Object.entries(files)) {
    mkdirSync(dirname(`${folder}/${name}`), { recursive: true });
    writeFileSync(`${folder}/${name}`, text);
  }
  return folder;
}

const pick = (...names) => Object.fromEntries(names.map((name) => [name, recipes[name]]));

/** Starts a program that has children of its own, in a process group that ends with the test. */
function launch(t, args, fleet, cwd, env) {
  const child = spawn(process.execPath, args, {
    cwd, detached: true, stdio: ['ignore', 'ignore', 'inherit'],
    env: { PATH: process.env.PATH, HOME: root, FLOTA_BROKERS: fleet?.addresses.join(), NEXT_TELEMETRY_DISABLED: '1', ...env },
  });
  const exited = once(child, 'exit');
  t.after(() => (child.exitCode === null && child.signalCode === null && process.kill(-child.pid, 'SIGKILL'), exited));
  return exited;
}

function post(port, path, body) {
  const options = { method: 'POST', body: JSON.stringify(body), headers: { 'content-type': 'application/json' } };
  return eventually(() => fetch(`http://127.0.0.1:${port}/${path}`, options).catch(() => undefined)).then(async (response) => {
    assert.ok(response.ok, await response.clone().text());
    return await response.json();
  });
}

test('NestJS runs a task with an injected provider, and finishes it before that provider is destroyed', async (t) => {
  const cwd = write(`${root}/nest`, {
    ...pick('jobs.service.ts'),
    'package.json': '{ "type": "module" }',
    'mailer.ts': `
      import { once } from 'node:events';
      import { setTimeout } from 'node:timers/promises';
      export class Mailer {
        isOpen = true;
        onModuleDestroy() { this.isOpen = false; }
        async send(to: string) {
          await Promise.all([once(process, 'SIGTERM'), console.log('sending')]);
          await setTimeout(500);
          return [to, this.isOpen];
        }
      }`,
    'main.ts': `
      import { Body, Controller, Module, Post } from '@nestjs/common';
      import { NestFactory } from '@nestjs/core';
      import { Jobs } from './jobs.service.js';
      import { Mailer } from './mailer.js';
      @Controller() class Users {
        constructor(private readonly jobs: Jobs) {}
        @Post('users') create(@Body() body: { to: string }) { return this.jobs.welcome.send(body); }
      }
      @Module({ providers: [Mailer], exports: [Mailer] }) class Mail {}
      @Module({ imports: [Mail], controllers: [Users], providers: [Jobs] }) class App {}
      await (await NestFactory.create(App)).enableShutdownHooks().listen(process.env.PORT!, '127.0.0.1');`,
  });
  const flags = '--strict --skipLibCheck --module nodenext --target es2023 --experimentalDecorators --emitDecoratorMetadata --types node';
  const tsc = [`${PACKAGE}/node_modules/typescript/bin/tsc`, ...flags.split(' '), '--typeRoots', `${PACKAGE}/node_modules/@types`];
  const build = node(t, [...tsc, 'main.ts'], undefined, { cwd });
  assert.equal(await build.ended(), 0, build.output);

  const [fleet, PORT] = [start(t), await freePort()];
  const app = node(t, ['main.js'], fleet, { cwd, env: { PORT } });
  const { id } = await post(PORT, 'users', { to: 'ana' });
  await eventually(() => app.output.includes('sending'));
  app.kill();
  assert.equal(await app.ended(), 'SIGTERM', app.errors);
  assert.deepEqual((await fleet.tasks('mail').status(id)).result, ['ana', true]);
});

test('Next.js sends tasks from a build, and keeps one client across edits in development', async (t) => {
  write(root, pick('next.config.mjs', 'lib/tasks.js', 'app/resize/route.js', 'worker.mjs'));
  const [fleet, next] = [start(t), 'node_modules/next/dist/bin/next'];
  node(t, ['worker.mjs'], fleet, { cwd: root });
  const serve = async (t, command) => {
    const port = await freePort();
    launch(t, [next, command, '--hostname', '127.0.0.1', '--port', port], fleet, root);
    const { id } = await post(port, 'resize', { name: command });
    assert.equal((await fleet.tasks('shop').wait(id)).result, `800/${command}`);
    return port;
  };

  await t.test('build', async (t) => {
    assert.deepEqual(await launch(t, [next, 'build'], fleet, root), [0, null]);
    await serve(t, 'start');
  });
  await t.test('development', async (t) => {
    const edit = (number) => write(root, { 'lib/tasks.js': `${recipes['lib/tasks.js']}export const edit = ${number};` });
    edit(0);
    write(root, { 'app/client/route.js': `
      import { edit, shop } from '../../lib/tasks.js';
      export const POST = () => (shop(), Response.json({ edit, createdIn: (globalThis.fleet.createdIn ??= edit) }));` });
    const port = await serve(t, 'dev');
    for (const number of [0, 1, 2]) {
      if (number > 0) edit(number);
      await eventually(async () => (await post(port, 'client')).edit === number);
    }
    assert.equal((await post(port, 'client')).createdIn, 0);
  });
});

test('the watch command restarts the worker with the new code', async (t) => {
  const [fleet, cwd] = [start(t), write(`${root}/watched`, pick('worker.mjs'))];
  const [command] = readFileSync(`${PACKAGE}/../../docs/node-production.md`, 'utf8').match(/(?<=^node )--watch.*/m);
  launch(t, command.split(' '), fleet, cwd);
  const resize = async () => await (await fleet.tasks('shop').task('resize').send({ name: 'a' })).result();
  assert.equal(await resize(), '800/a');
  write(cwd, { 'worker.mjs': recipes['worker.mjs'].replace('800', '1600') });
  await eventually(async () => (await resize()) === '1600/a');
  assert.equal(await resize(), '1600/a');
});

test('Jest reports no open handle after a close', async (t) => {
  const cwd = write(`${root}/jest`, {
    'package.json': '{}',
    'task.test.js': `
      const fleet = require('flota/testing').testFleet({ middleware: [{ onOutcome() {} }] });
      afterAll(() => fleet.close(), 100000);
      test('a task runs', async () => {
        const tasks = fleet.tasks('s');
        const sent = await tasks.task('double', {}, ({ n }) => 2 * n).send({ n: 2 });
        tasks.run();
        expect(await sent.result()).toBe(4);
      }, 100000);`,
  });
  const flags = ['--detectOpenHandles', '--no-watchman', `--cacheDirectory=${cwd}/cache`];
  const jest = node(t, [`${root}/node_modules/jest/bin/jest.js`, ...flags], undefined, { cwd });
  assert.equal(await jest.ended(), 0, jest.errors);
  assert.doesNotMatch(jest.errors, /open handle/);
});
