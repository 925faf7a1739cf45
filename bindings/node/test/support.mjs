import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { createServer } from 'node:http';
import { setTimeout } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';

import { testFleet } from 'flota/testing';

export const PACKAGE = fileURLToPath(new URL('..', import.meta.url));
export const QUICK_RETRY = { base: 1, cap: 1 };
const RUST_NAME = /::|\b[a-z]+_[a-z]+\b|driver|\brust\b|napi/i;

/** Returns a fleet that ends with the test, and whose diagnostics are in `logged`. */
export function start(t, options) {
  const logged = [];
  const fleet = testFleet({ logger: (diagnostic) => logged.push(diagnostic), ...options });
  t.after(() => fleet.close({ grace: 0 }));
  return Object.assign(fleet, { logged });
}

/** Returns the first truthy value of `check`. */
export async function eventually(check) {
  for (const deadline = Date.now() + 120_000; Date.now() < deadline; await setTimeout(10)) {
    const value = await check();
    if (value) return value;
  }
  assert.fail(`never true: ${check}`);
}

export const logged = (fleet, code) => eventually(() => fleet.logged.find((diagnostic) => diagnostic.code === code));
export const numbers = (count) => Array.from({ length: count }, (_, number) => number);
export const aborted = async (signal) => (signal.aborted || (await once(signal, 'abort'))) && signal.reason;

/** Returns a validator for `assert.throws` and `assert.rejects`. */
export function failure(Class, code, message = /./) {
  return (error) => {
    assert.equal(error.constructor, Class, error.stack);
    assert.equal(error.code, code);
    assert.match(error.message, message);
    assert.doesNotMatch(error.message.replace(/"[^"]*"|FLOTA_\w+/g, ''), RUST_NAME);
    return true;
  };
}

/** Returns a promise, with the function `open` that resolves it. */
export function gate() {
  let open;
  const promise = new Promise((resolve) => (open = resolve));
  return Object.assign(promise, { open });
}

/** Returns the jobs that a new group of the topic receives, once there are `count`. */
export async function receive(topic, count) {
  const jobs = [];
  const runner = topic.group('receiver', { concurrency: 1 }).run((job) => void jobs.push(job));
  await eventually(() => jobs.length >= count);
  await runner.stop();
  return jobs;
}

/** Starts a web server that answers with the JSON of what `handle` returns. Returns its URL. */
export async function serve(t, handle) {
  const server = createServer(async (request, response) => response.end(JSON.stringify(await handle(request)))).listen(0, '127.0.0.1');
  t.after(() => server.close());
  await once(server, 'listening');
  return `http://127.0.0.1:${server.address().port}`;
}

/** Returns the JavaScript and TypeScript examples of a page, whose path is relative to the package. */
export const examplesOf = (page) => readFileSync(`${PACKAGE}/${page}`, 'utf8').match(/(?<=^```[jt]s\n)[^]*?(?=^```)/gm) ?? [];
/** Returns the examples of a page by their file names, which are comments in their first lines. */
export const filesOf = (page) => Object.fromEntries(examplesOf(page).map((code) => [code.match(/^\/\/ (.*)/)[1], code]));

export async function freePort() {
  const probe = createServer().listen(0, '127.0.0.1');
  await once(probe, 'listening');
  const { port } = probe.address();
  await once(probe.close(), 'close');
  return port;
}

/** Runs `code` in an async function of a new process, which has `connect` and `Worker`. */
export const script = (t, fleet, code, env, flags = []) =>
  node(t, [...flags, '-e', `const { connect, Worker } = require('flota'); (async () => { ${code} })()`], fleet, { env });

/** Starts Node. Its `output` grows, and `ended` resolves to its exit status or signal. */
export function node(t, args, fleet, { cwd = PACKAGE, env } = {}) {
  const child = spawn(process.execPath, args, { cwd, env: { PATH: process.env.PATH, FLOTA_BROKERS: fleet?.addresses.join(), ...env } });
  const closed = once(child, 'close');
  t.after(() => child.kill('SIGKILL'));
  Object.assign(child, { output: '', errors: '' });
  child.stdout.on('data', (data) => (child.output += data));
  child.stderr.on('data', (data) => (child.errors += data));
  child.ended = async () => {
    await eventually(() => child.exitCode !== null || child.signalCode !== null);
    return (await closed).find((status) => status !== null);
  };
  return child;
}
