// Compares this package with BullMQ, and prints JSON lines: node bench/run.mjs [--rounds 5] [--millions 1] [--only TEXT] [--quick]
//
// Each measurement has a new process and a new server, which share all cores. The libraries take turns to go first.
// Build the package first, and keep the machine idle. --millions is the number of jobs in the memory row, and --quick uses
// so few jobs that it only tests the benchmark.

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
const { rounds = '5', millions = '1', only = '', quick } = values;
const here = fileURLToPath(new URL('.', import.meta.url));

/** The counts are Flota's, and give each measurement about a second. @type {Record<string, Workload>} */
const WORKLOADS = {
  'Jobs, concurrency 1': { kind: 'jobs', concurrency: 1, count: 20_000 },
  'Jobs, concurrency 8': { kind: 'jobs', concurrency: 8, count: 80_000 },
  'Jobs, concurrency 64': { kind: 'jobs', concurrency: 64, count: 200_000 },
  'Tracked jobs, concurrency 64': { kind: 'jobs', concurrency: 64, count: 50_000, track: true },
  'Sends, one at a time': { kind: 'sends', concurrency: 1, count: 14_000 },
  'Sends, 64 at once': { kind: 'sends', concurrency: 64, count: 150_000 },
  'Sends in bulks of 1,000': { kind: 'bulk', concurrency: 1, count: 300_000 },
};
const BULLMQ_COUNT = 12_000;
const QUICK_COUNT = 2_000;

/** @param {string} library @param {Workload} workload @param {string} appendonly */
async function measure(library, workload, appendonly) {
  const probe = createServer().listen(0, '127.0.0.1');
  await once(probe, 'listening');
  const port = String(/** @type {import('node:net').AddressInfo} */ (probe.address()).port);
  await once(probe.close(), 'close');
  const dir = mkdtempSync(join(tmpdir(), 'flota-bench-'));
  const settings = ['--bind', '127.0.0.1', '--port', port, '--dir', dir, '--save', '', '--appendonly', appendonly];
  const server = spawn('redis-server', settings, { stdio: 'ignore' });
  const exited = once(server, 'exit');
  try {
    for (let tries = 0; spawnSync('redis-cli', ['-e', '-p', port, 'ping']).status !== 0; tries++) {
      if (tries === 500) throw new Error('redis-server has not started');
      await setTimeout(10);
    }
    const command = [join(here, 'contender.mjs'), library, port, JSON.stringify(quick ? { ...workload, count: QUICK_COUNT } : workload)];
    return JSON.parse(execFileSync(process.execPath, command, { encoding: 'utf8' }));
  } finally {
    server.kill();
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
for (const appendonly of ['no', 'yes']) {
  for (const [title, workload] of Object.entries(WORKLOADS).filter(([title]) => `${title} ${appendonly}`.includes(only))) {
    /** @type {[number[], number[]]} */
    const [ours, theirs] = [[], []];
    const turns = [
      async () => ours.push(await measure('flota', workload, appendonly)),
      async () => theirs.push(await measure('bullmq', { ...workload, count: BULLMQ_COUNT }, appendonly)),
    ];
    for (let round = 0; round < Number(rounds); round++) for (const turn of turns.reverse()) await turn();
    const row = `${workload.track ? 'tracked' : workload.kind}-${workload.concurrency}${appendonly === 'yes' ? '-aof' : ''}`;
    report({ row, title: `${title} / BullMQ`, unit: 'per_second', note: `appendonly ${appendonly}` }, ours, theirs);
  }
}
if ('memory'.includes(only)) {
  const count = quick ? QUICK_COUNT : Number(millions) * 1e6;
  const sizes = await measure('flota', { kind: 'memory', concurrency: 64, count }, 'no');
  const title = `Memory after ${count.toLocaleString('en')} jobs / after a tenth`;
  report({ row: 'memory', title, unit: 'mebibytes' }, [sizes[9]], [sizes[0]]);
}
