// Runs the commands of the shared scenarios with this package. bindings/scenarios/README.md has the contract.

import cluster from 'node:cluster';
import { once } from 'node:events';
import { existsSync, openSync, writeSync } from 'node:fs';
import { createInterface } from 'node:readline';
import { setTimeout as sleep } from 'node:timers/promises';

import { connect, Worker } from 'flota';
import * as v from 'valibot';

const POLL_MS = 25;
const DOUBLE = { schema: v.object({ n: v.pipe(v.number(), v.integer()) }) };
const [actor, ledgerPath, connectOptions] = process.argv.slice(2);
const ledger = openSync(ledgerPath, 'a');
const fleet = connect({ ...camelCase(JSON.parse(connectOptions)), logger: (diagnostic) => record('diagnostic', diagnostic) });
const sentTasks = new Map();

const commands = {
  async send({ topic, options, bodies, results }) {
    const destination = fleet.topic(topic, camelCase(options));
    const sends = bodies.map((body) => destination.send(body, { key: body.key }));
    if (results === 'ignore') return;
    const recorded = bodies.map((body, index) => sends[index].then(
      ({ id }) => record('sent', { body, id }),
      ({ name, code, message }) => record('send_failed', { body, error: name, code, message }),
    ));
    if (results === 'await') await Promise.all(recorded);
  },

  async consume({ topic, stream, source_options, group, options, until_signal }) {
    const source = stream ? fleet.stream(stream, camelCase(source_options)) : fleet.topic(topic, camelCase(source_options));
    const runner = source.group(group, camelCase(options)).run(handle);
    if (until_signal) await new Worker(runner).runUntilSignal();
  },

  recur({ topic, name, options }) {
    fleet.topic(topic).recur(name, camelCase(options)).run((tick) => ({ name: actor, tick_ms: tick.getTime() }));
  },

  run_tasks({ name }) {
    const tasks = fleet.tasks(name);
    tasks.task('double', DOUBLE, ({ n }) => {
      record('task_handled', { n });
      return 2 * n;
    });
    tasks.run();
  },

  async send_tasks({ name, numbers }) {
    const double = fleet.tasks(name).task('double', DOUBLE);
    await Promise.all(numbers.map(async (n) => sentTasks.set(n, await double.send({ n }))));
  },

  async read_results({ timeout }) {
    for (const [n, sent] of sentTasks) record('task_result', { n, result: await sent.result({ timeout }) });
  },

  async health() {
    const { isLive, reasons } = await fleet.health();
    record('health', { is_live: isLive, reasons: reasons.map(({ code }) => code) });
  },

  async fork({ children }) {
    const exits = await Promise.all(children.map((command) => once(cluster.fork({ ACTOR_COMMAND: JSON.stringify(command) }), 'exit')));
    record('children_exited', { statuses: exits.map(([status]) => status) });
  },

  block: ({ until }) => block(until),
  close: async ({ options }) => record('closed', await fleet.close(camelCase(options))),
  exit: () => process.exit(),
};

for await (const line of cluster.isPrimary ? createInterface(process.stdin) : [process.env.ACTOR_COMMAND]) {
  const command = JSON.parse(line);
  await commands[command.do](command);
}
cluster.worker?.disconnect();

async function handle({ data: body, id, attempt, fence, signal }) {
  const job = { body, id, attempt, store: fence?.store };
  record('start', job);
  signal.addEventListener('abort', () => record('abort', { ...job, code: signal.reason.code }));
  if (body.crash) await crash();
  if (body.block_until) block(body.block_until);
  while (body.wait_until && !existsSync(body.wait_until)) await sleep(POLL_MS);
  if (body.sleep_ms) await sleep(body.sleep_ms);
  record('end', job);
  return body;
}

/** Throws outside the handler's promise, where the package cannot catch the error. */
function crash() {
  return new Promise(() => setImmediate(() => {
    throw new Error('crashed on purpose');
  }));
}

function block(until) {
  record('blocked');
  const cell = new Int32Array(new SharedArrayBuffer(4));
  while (!existsSync(until)) Atomics.wait(cell, 0, 0, POLL_MS);
}

function record(event, fields) {
  writeSync(ledger, `${JSON.stringify({ event, actor, ...fields })}\n`);
}

function camelCase(value) {
  if (Array.isArray(value)) return value.map(camelCase);
  if (typeof value !== 'object' || value === null) return value;
  const rename = (name) => name.replace(/_(.)/g, (_, letter) => letter.toUpperCase());
  return Object.fromEntries(Object.entries(value).map(([name, item]) => [rename(name), camelCase(item)]));
}
