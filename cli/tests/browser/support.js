// Real servers, `flota` processes and a browser for the tests. Every process is stopped by its id when its test ends.

import assert from 'node:assert/strict';
import { execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import { existsSync, mkdtempSync, rmSync } from 'node:fs';
import { createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { delimiter, join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { chromium } from 'playwright-core';

/** How long a wait may go without progress. */
const PATIENCE_MS = 60_000;
/** Ends a wait for a value that keeps changing, such as an age. */
const LONGEST_WAIT_MS = 10 * PATIENCE_MS;
/** Between the ports of the deployment tests and those of the Rust tests, and below those of outgoing connections. */
const PORTS = { first: 11_500, end: 12_000, perBlock: 50 };
const FLOTA = process.env.FLOTA_BIN;
const ENV = Object.fromEntries(Object.entries(process.env).filter(([name]) => !/^(FLOTA_|REDIS|IMQ_|RUST_LOG)/.test(name)));

export function launchBrowser() {
  const candidates = process.env.PATH.split(delimiter).flatMap((folder) =>
    ['chromium', 'chromium-browser', 'google-chrome'].map((name) => join(folder, name)));
  const executablePath = process.env.FLOTA_CHROMIUM ?? candidates.find(existsSync);
  assert(executablePath, 'install chromium, or set FLOTA_CHROMIUM');
  const args = ['--disable-background-networking', '--disable-component-update', '--disable-sync', '--no-first-run', '--disable-quic'];
  return chromium.launch({ executablePath, args });
}

/** Calls `look` until it stops throwing, and returns its result. A failed assertion with a new actual value is progress. */
export async function eventually(look) {
  const [began, seen] = [Date.now(), new Set()];
  let progressed = began;
  for (;;) {
    try {
      return await look();
    } catch (error) {
      const actual = JSON.stringify(error.actual);
      if (!seen.has(actual)) progressed = Date.now();
      seen.add(actual);
      if (Date.now() > Math.min(progressed + PATIENCE_MS, began + LONGEST_WAIT_MS)) throw error;
    }
    await sleep(100);
  }
}

/** Waits until `look` returns the expected value. */
export function becomes(look, expected) {
  return eventually(async () => assert.deepEqual(await look(), expected));
}

/** The rows of a table on the page, as objects keyed by column. */
export function rows(page, table) {
  return page.locator(`table[aria-label="${table}"] tbody tr`).evaluateAll((all) =>
    all.map((row) => Object.fromEntries([...row.cells].map((cell) => [cell.dataset.label, cell.textContent]))));
}

/** The values of one column of a table on the page. */
export async function column(page, table, label) {
  return (await rows(page, table)).map((row) => row[label]);
}

export function lines(count, format = String) {
  return Array.from({ length: count }, (_, index) => `${format(index)}\n`).join('');
}

const ports = reservedPorts();

/** Returns a port that no other test gets, in this process or another. */
export async function freePort() {
  const { value } = await ports.next();
  assert(value, `no free port from ${PORTS.first} to ${PORTS.end}`);
  return value;
}

/** A process reserves a block by listening on its first port until it exits. */
async function* reservedPorts() {
  for (let first = PORTS.first; first < PORTS.end; first += PORTS.perBlock) {
    if (!(await tryListen(first))) continue;
    for (let port = first + 1; port < first + PORTS.perBlock; port++) {
      const probe = await tryListen(port);
      if (!probe) continue;
      await once(probe.ref().close(), 'close');
      yield port;
    }
  }
}

function tryListen(port) {
  const server = createServer().listen(port, '127.0.0.1');
  return once(server, 'listening').then(() => server.unref(), () => null);
}

/** The processes, files and pages of one test. */
export class Lab {
  folder = mkdtempSync(join(tmpdir(), 'flota-browser-'));
  brokers = [];
  #processes = [];
  #contexts = [];
  #pageErrors = [];

  /** Cleans up after the test `t`, and fails it if a page threw an exception or violated the content security policy. */
  constructor(t) {
    t.after(async () => {
      const running = this.#processes.filter((child) => child.exitCode === null && child.signalCode === null);
      await Promise.all(running.map((child) => stop(child, 'SIGKILL')));
      await Promise.all(this.#contexts.map((context) => context.close()));
      rmSync(this.folder, { recursive: true, force: true });
      assert.deepEqual(this.#pageErrors, []);
    });
  }

  /** Starts a server and adds it to `brokers`. */
  async broker(...options) {
    const port = String(await freePort());
    const dir = mkdtempSync(join(this.folder, 'broker-'));
    const settings = ['--bind', '127.0.0.1', '--port', port, '--dir', dir, '--save', '', '--appendonly', 'yes', ...options];
    const child = this.#spawn(process.env.FLOTA_REDIS_SERVER ?? 'redis-server', settings);
    await eventually(() => assert.match(child.output, /Ready to accept connections/));
    const cli = (...words) => execFileSync('redis-cli', ['-p', port, ...words], { encoding: 'utf8', env: ENV }).trim();
    this.brokers.push({ address: `127.0.0.1:${port}`, child, cli });
    return this.brokers.at(-1);
  }

  /** The sum of a command's integer replies from all brokers. */
  total(...words) {
    return this.brokers.reduce((sum, broker) => sum + parseInt(broker.cli(...words), 10), 0);
  }

  /** Runs `flota` to its end. */
  run(args, input = '') {
    const options = { stdio: 'pipe', timeout: PATIENCE_MS, maxBuffer: 64 << 20 };
    return execFileSync(FLOTA, this.#withFleet(args), { input, env: ENV, encoding: 'utf8', ...options });
  }

  start(args) {
    return this.#spawn(FLOTA, this.#withFleet(args));
  }

  /** Has the group reject every message of the topic, until the topic has `total` dead letters. */
  async reject(topic, group, total, script = 'echo card declined >&2; exit 1') {
    const consumer = this.start(['consume', topic, '-g', group, '--max-deliveries', '1', '--concurrency', '4', '--exec', script]);
    await becomes(() => this.total('XLEN', `stream:topic:${topic}:dlq`), total);
    await stop(consumer);
  }

  async dash(...flags) {
    const listen = flags.includes('--listen') ? [] : ['--listen', '127.0.0.1:0'];
    const child = this.start(['dash', '--json', '--interval', '500ms', ...listen, ...flags]);
    const url = await eventually(() => child.output.match(/"url":"(.*?)"/)[1]);
    return { url, child };
  }

  async open(browser, url, options = {}) {
    const context = await browser.newContext({ viewport: { width: 1360, height: 900 }, ...options });
    this.#contexts.push(context);
    context.setDefaultTimeout(PATIENCE_MS);
    const page = await context.newPage();
    page.on('pageerror', (error) => this.#pageErrors.push(error.message));
    page.on('console', (message) => /Content.Security.Policy|Trusted/.test(message.text()) && this.#pageErrors.push(message.text()));
    await page.goto(url);
    return page;
  }

  #withFleet(args) {
    const hasFleet = args[0] === 'announce' || args.some((arg) => /^--(broker|discover)/.test(arg));
    return hasFleet ? args : [...args, '--broker', this.brokers.map((broker) => broker.address).join(',')];
  }

  #spawn(program, args) {
    const child = spawn(program, args, { env: ENV, cwd: this.folder });
    child.output = '';
    for (const stream of [child.stdout, child.stderr]) stream.on('data', (data) => (child.output += data));
    this.#processes.push(child);
    return child;
  }
}

export async function stop(child, signal = 'SIGTERM') {
  const exited = once(child, 'exit');
  child.kill(signal);
  await exited;
}
