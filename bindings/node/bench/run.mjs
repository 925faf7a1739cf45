// Compares this package with BullMQ and bee-queue, and prints JSON lines:
//
//   node bench/run.mjs [--rounds 3] [--millions 1] [--only ROW,ROW] [--quick]
//
// Each measurement has a new process and a new server, which share all cores. The libraries take turns to go first.
// Build the package, put `flota-benches` in PATH, and keep the machine idle. --millions is the number of jobs in the memory
// row, and --quick uses so few jobs that it only tests the benchmark. A ROW is a key of `ROWS` or `VARIANTS`, or `memory`.

import { execFileSync, spawn, spawnSync } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';
import { parseArgs } from 'node:util';

/** @typedef {import('./contender.mjs').Workload} Workload */

const text = /** @type {const} */ ({ type: 'string' });
const { values } = parseArgs({ options: { rounds: text, millions: text, only: text, quick: { type: 'boolean' } } });
const { rounds = '3', millions = '1', only, quick } = values;
const here = fileURLToPath(new URL('.', import.meta.url));

/**
 * The counts are those of the `LIBRARIES`, and give each measurement about a second. A `far` server is a round trip of 1 ms away.
 * @typedef {Omit<Workload, 'count'> & { title: string, counts: number[], far?: boolean }} Row
 * @type {Record<string, Row>}
 */
const ROWS = {
  'jobs-1': { title: 'Jobs, concurrency 1', kind: 'jobs', concurrency: 1, counts: [30_000, 6000, 8000] },
  'jobs-64': { title: 'Jobs, concurrency 64', kind: 'jobs', concurrency: 64, counts: [100_000, 12_000, 30_000] },
  'jobs-64-far': { title: 'Jobs, concurrency 64, 1 ms away', kind: 'jobs', concurrency: 64, counts: [60_000, 12_000, 2000], far: true },
  'tracked-64': { title: 'Tracked jobs, concurrency 64', kind: 'jobs', concurrency: 64, counts: [40_000, 12_000], track: true },
  'cpu-64': { title: 'CPU time per job of 20 ms, concurrency 64', kind: 'cpu', concurrency: 64, counts: [6000, 6000, 6000] },
  'sends-1': { title: 'Sends, one at a time', kind: 'sends', concurrency: 1, counts: [14_000, 8000, 14_000] },
  'sends-64': { title: 'Sends, 64 at once', kind: 'sends', concurrency: 64, counts: [80_000, 20_000, 50_000] },
  bulk: { title: 'Sends in bulks of 1,000', kind: 'bulk', concurrency: 1, counts: [100_000, 16_000, 50_000] },
  'bulk-far': { title: 'Sends in bulks of 1,000, 1 ms away', kind: 'bulk', concurrency: 1, counts: [80_000, 16_000, 50_000], far: true },
};
const LIBRARIES = ['Flota', 'BullMQ', 'bee-queue'];
const WITH_RESULTS = { track: true, hasResults: true };
/**
 * Each of these rows measures its turns in each round, and compares the pairs.
 * @typedef {Partial<Workload> & { library?: string, count: number }} Turn
 * @type {Record<string, { turns: Record<string, Turn>, pairs: [string, string, string][] }>}
 */
const VARIANTS = {
  tasks: {
    turns: {
      hundred: { ...WITH_RESULTS, count: 60_000, tasks: 100 },
      one: { ...WITH_RESULTS, count: 60_000, tasks: 1 },
      plain: { ...WITH_RESULTS, count: 60_000 },
      BullMQ: { ...WITH_RESULTS, count: 16_000, library: 'BullMQ' },
    },
    pairs: [
      ['one', 'BullMQ', 'Tasks with results, concurrency 64 / BullMQ'],
      ['one', 'plain', 'Tasks with results, concurrency 64 / a plain handler with `track`'],
      ['hundred', 'one', '100 tasks in one set, concurrency 64 / one task'],
    ],
  },
  observed: {
    turns: {
      off: { count: 200_000, metrics: 'off' },
      metrics: { count: 200_000, metrics: 'read' },
      around: { count: 200_000, metrics: 'read', middleware: 'around' },
      all: { count: 200_000, metrics: 'read', middleware: 'all' },
    },
    pairs: [
      ['metrics', 'off', 'Jobs with metrics, concurrency 64 / without'],
      ['around', 'metrics', 'Jobs with an empty `aroundJob`, concurrency 64 / without'],
      ['all', 'metrics', 'Jobs with `onOutcome` as well, concurrency 64 / neither'],
    ],
  },
};
const QUICK_COUNT = 2000;
/** A rewrite of the append-only file would slow down only the libraries that store the most messages in their second. */
const PERSISTENCE = ['--appendonly', 'yes', '--auto-aof-rewrite-percentage', '0'];

/** @param {string} library @param {Workload & { far?: boolean }} workload */
async function measure(library, workload) {
  const probe = createServer().listen(0, '127.0.0.1');
  await once(probe, 'listening');
  let port = String(/** @type {import('node:net').AddressInfo} */ (probe.address()).port);
  await once(probe.close(), 'close');
  const dir = mkdtempSync(join(tmpdir(), 'flota-bench-'));
  const settings = ['--bind', '127.0.0.1', '--port', port, '--dir', dir, '--save', '', ...(workload.kind === 'memory' ? [] : PERSISTENCE)];
  const server = spawn('redis-server', settings, { stdio: 'ignore' });
  const exited = once(server, 'exit');
  let proxy;
  try {
    for (let tries = 0; spawnSync('redis-cli', ['-e', '-p', port, 'ping']).status !== 0; tries++) {
      if (tries === 500) throw new Error('redis-server has not started');
      await setTimeout(10);
    }
    if (workload.far) {
      proxy = spawn('flota-benches', ['delay', port, '1000'], { stdio: ['ignore', 'pipe', 'inherit'] });
      await once(proxy, 'spawn');
      port = String(await once(proxy.stdout, 'data')).trim();
    }
    const command = [join(here, 'contender.mjs'), library, port, JSON.stringify(quick ? { ...workload, count: QUICK_COUNT } : workload)];
    return JSON.parse(execFileSync(process.execPath, command, { encoding: 'utf8' }));
  } finally {
    proxy?.kill();
    server.kill('SIGKILL');
    await exited;
    rmSync(dir, { recursive: true });
  }
}

/** @param {number[]} numbers */
function median(numbers) {
  return numbers.toSorted((a, b) => a - b)[numbers.length >> 1] ?? NaN;
}

/**
 * Prints a `Figure` of benches/src/fleet/figure.rs, from one value and one baseline per round.
 * @param {{ row: string, title: string, unit: string, note?: string }} labels @param {number[]} ours @param {number[]} theirs
 */
function report(labels, ours, theirs) {
  const ratios = ours.map((value, round) => value / (theirs[round] ?? NaN));
  const range = [Math.min(...ratios), Math.max(...ratios)];
  console.log(JSON.stringify({ ...labels, value: median(ours), baseline: median(theirs), ratio: median(ratios), range }));
}

execFileSync('npm', ['ci', '--no-audit', '--no-fund'], { cwd: join(here, '../../../benches/peers/node'), stdio: 'pipe' });
const isChosen = (/** @type {string} */ row) => only?.split(',').includes(row) ?? true;
for (const [row, { title, counts, ...workload }] of Object.entries(ROWS).filter(([row]) => isChosen(row))) {
  const turns = counts.map((count, at) => ({ library: String(LIBRARIES[at]), count, results: /** @type {number[]} */ ([]) }));
  const [ours, ...peers] = turns;
  for (let round = 0; round < Number(rounds); round++) {
    for (const { library, count, results } of turns.reverse()) results.push(await measure(library, { ...workload, count }));
  }
  const unit = workload.kind === 'cpu' ? 'micros' : 'per_second';
  for (const { library, results } of peers) {
    report({ row: `${row}-${library}-aof`, title: `${title} / ${library}`, unit, note: 'appendonly yes' }, ours?.results ?? [], results);
  }
}
for (const [row, variants] of Object.entries(VARIANTS).filter(([row]) => isChosen(row))) {
  const turns = Object.entries(variants.turns).map(([name, turn]) => ({ name, turn, results: /** @type {number[]} */ ([]) }));
  for (let round = 0; round < Number(rounds); round++) {
    for (const { turn: { library = 'Flota', ...workload }, results } of turns.reverse()) {
      results.push(await measure(library, { kind: 'jobs', concurrency: 64, ...workload }));
    }
  }
  const resultsOf = (/** @type {string} */ name) => turns.find((turn) => turn.name === name)?.results ?? [];
  for (const [ours, theirs, title] of variants.pairs) {
    report({ row: `${row}-${ours}-${theirs}-aof`, title, unit: 'per_second', note: 'appendonly yes' }, resultsOf(ours), resultsOf(theirs));
  }
}
if (isChosen('memory')) {
  const count = quick ? QUICK_COUNT : Number(millions) * 1e6;
  const sizes = await measure('Flota', { kind: 'memory', concurrency: 64, count, metrics: 'read', middleware: 'all' });
  const title = `Memory with metrics and middleware after ${count.toLocaleString('en')} jobs / after a tenth`;
  report({ row: 'memory', title, unit: 'mebibytes' }, [sizes[9]], [sizes[0]]);
}
