// Compares this package with BullMQ: node bench/run.mjs [--rounds 5] [--only TEXT]
//
// Each measurement has a new process and a new server, which share all cores. The libraries take turns to go first.
// Build the package first, and keep the machine idle.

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

const { values: { rounds = '5', only = '' } } = parseArgs({ options: { rounds: { type: 'string' }, only: { type: 'string' } } });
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
    const command = [join(here, 'contender.mjs'), library, port, JSON.stringify(workload)];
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

execFileSync('npm', ['ci', '--no-audit', '--no-fund'], { cwd: join(here, '../../../benches/peers/node'), stdio: 'pipe' });
console.log('| Workload | appendonly | Flota, per second | BullMQ | Ratio | Range |\n| --- | --- | --: | --: | --: | --: |');
for (const appendonly of ['no', 'yes']) {
  for (const [title, workload] of Object.entries(WORKLOADS).filter(([title]) => `${title} ${appendonly}`.includes(only))) {
    /** @type {[number[], number[]]} */
    const [ours, theirs] = [[], []];
    const turns = [
      async () => ours.push(await measure('flota', workload, appendonly)),
      async () => theirs.push(await measure('bullmq', { ...workload, count: BULLMQ_COUNT }, appendonly)),
    ];
    for (let round = 0; round < Number(rounds); round++) for (const turn of turns.reverse()) await turn();
    const ratios = ours.map((rate, round) => rate / (theirs[round] ?? NaN));
    const rates = [ours, theirs].map((all) => Math.round(median(all)).toLocaleString('en')).join(' | ');
    const range = `${Math.min(...ratios).toFixed(1)}–${Math.max(...ratios).toFixed(1)}`;
    console.log(`| ${title} | ${appendonly} | ${rates} | ${median(ratios).toFixed(1)} | ${range} |`);
  }
}
if ('memory'.includes(only)) {
  const sizes = await measure('flota', { kind: 'memory', concurrency: 64, count: 10_000_000 }, 'no');
  console.log(`\nResident MiB after each million jobs: ${sizes.join(', ')}. Last over first: ${(sizes[9] / sizes[0]).toFixed(2)}.`);
}
