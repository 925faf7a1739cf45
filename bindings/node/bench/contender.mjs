// Runs one workload with one library, and prints its result as JSON: node contender.mjs LIBRARY PORT WORKLOAD
//
// All libraries acknowledge a job after its handler. Unless the workload is tracked, they keep no finished jobs.

import { createRequire } from 'node:module';
import { setTimeout } from 'node:timers/promises';

import { connect } from 'flota';

/**
 * @typedef {object} Workload
 * @property {'jobs' | 'cpu' | 'sends' | 'bulk' | 'memory'} kind
 * @property {number} concurrency
 * @property {number} count
 * @property {boolean} [track]
 * @property {boolean} [hasResults] Makes each handler return a number.
 * @property {number} [tasks] Makes Flota spread the jobs over this many tasks, instead of using a plain handler.
 * @property {keyof typeof MIDDLEWARE} [middleware]
 * @property {'off' | 'read'} [metrics] By default, they are recorded and nothing reads them.
 */
/**
 * @typedef {object} Library
 * @property {() => Promise<unknown>} send
 * @property {() => Promise<unknown>} sendBulk
 * @property {(handler: (job: { data: typeof BODY }) => Promise<unknown>) => () => Promise<void>} work Returns its stop function.
 * @property {() => Promise<unknown>} close
 */

const [name, port, json] = process.argv.slice(2);
const { kind, concurrency, count, track, hasResults, tasks, middleware, metrics } = /** @type {Workload} */ (JSON.parse(String(json)));
const requirePeer = createRequire(new URL('../../../benches/peers/node/', import.meta.url));
/** 1 KiB as JSON. @type {{ id: number }} */
const BODY = requirePeer('../order.json');
const BULK = 1000;
const SCRAPE_MS = 250;
/** The time for which a job of the workload `cpu` waits. */
const JOB_MS = 20;
/** @type {Record<'around' | 'all', import('flota').Middleware>} */
const MIDDLEWARE = {
  around: { aroundJob: (_, next) => next() },
  all: { aroundJob: (_, next) => next(), aroundSend: (_, next) => next(), onOutcome: () => undefined },
};

/** @returns {Library} */
function flota() {
  if (metrics === 'off') process.env._FLOTA_NO_METRICS = '1';
  const chosen = middleware ? [MIDDLEWARE[middleware]] : [];
  const fleet = connect(`127.0.0.1:${port}`, { middleware: chosen, logger: ({ level, code, message }) => {
    if (level !== 'info' && code !== 'risky_setting') console.error(message);
  } });
  if (metrics === 'read') setInterval(() => void fleet.metrics().catch(() => undefined), SCRAPE_MS).unref();
  if (tasks !== undefined) return flotaTasks(fleet, tasks);
  const topic = fleet.topic('bench', { parse: (body) => /** @type {typeof BODY} */ (body) });
  return {
    send: () => topic.send(BODY),
    sendBulk: () => topic.sendAll(Array(BULK).fill(BODY)),
    work(handler) {
      const runner = topic.group('bench', { concurrency, track: track ? '1h' : undefined }).run(handler);
      return () => runner.stop();
    },
    close: () => fleet.close(),
  };
}

/** The tasks take turns, and have no schema. @param {import('flota').Fleet} fleet @param {number} kinds @returns {Library} */
function flotaTasks(fleet, kinds) {
  const set = fleet.tasks('bench', { concurrency });
  const senders = Array.from({ length: kinds }, (_, n) => set.task(`task${n}`));
  let turn = 0;
  const send = async () => senders[turn++ % kinds]?.send(BODY);
  return {
    send,
    sendBulk: () => Promise.all(Array.from({ length: BULK }, send)),
    work(handler) {
      for (const { name } of senders) set.task(name, {}, (/** @type {typeof BODY} */ _, job) => handler(job));
      const runner = set.run();
      return () => runner.stop();
    },
    close: () => fleet.close(),
  };
}

/** @returns {Library} */
function bullmq() {
  const { Queue, Worker } = requirePeer('bullmq');
  const connection = { host: '127.0.0.1', port: Number(port), maxRetriesPerRequest: null };
  const queue = new Queue('bench', { connection, defaultJobOptions: track ? {} : { removeOnComplete: true } });
  return {
    send: () => queue.add('job', BODY),
    sendBulk: () => queue.addBulk(Array(BULK).fill({ name: 'job', data: BODY })),
    work(handler) {
      const worker = new Worker('bench', handler, { connection, concurrency });
      return () => worker.close();
    },
    close: () => queue.close(),
  };
}

/** Without the events and the job cache, which its manual says to disable if they are not needed. @returns {Library} */
function beeQueue() {
  const Queue = requirePeer('bee-queue');
  const redis = { host: '127.0.0.1', port: Number(port) };
  const settings = { redis, getEvents: false, sendEvents: false, storeJobs: false, removeOnSuccess: true };
  const queue = new Queue('bench', { ...settings, isWorker: false });
  return {
    send: () => queue.createJob(BODY).save(),
    async sendBulk() {
      const errors = await queue.saveAll(Array.from({ length: BULK }, () => queue.createJob(BODY)));
      if (errors.size > 0) throw new AggregateError(errors.values());
    },
    work(handler) {
      const worker = new Queue('bench', settings);
      worker.process(concurrency, handler);
      return () => worker.close();
    },
    close: () => queue.close(),
  };
}

/** Calls `action` `times` times, from `loops` loops. @param {number} times @param {number} loops @param {() => Promise<unknown>} action */
async function repeat(times, loops, action) {
  await Promise.all(Array.from({ length: loops }, async () => {
    while (times-- > 0) await action();
  }));
}

/** Returns messages per second, after a warm-up. @param {number} size @param {() => Promise<unknown>} send */
async function sends(size, send) {
  await repeat(count / size / 2, concurrency, send);
  const start = performance.now();
  await repeat(count / size, concurrency, send);
  return (count * 1000) / (performance.now() - start);
}

/** Returns jobs per second from a backlog, or the process's microseconds of CPU time per job, after a warm-up. @param {Library} library */
async function jobs(library) {
  await repeat((1.5 * count) / BULK, 1, library.sendBulk);
  let [handled, start, cpu] = [0, 0, process.cpuUsage()];
  return await new Promise((resolve) => {
    const stop = library.work(async ({ data }) => {
      if (kind === 'cpu') await setTimeout(JOB_MS);
      if (data.id === BODY.id) handled += 1;
      if (handled === count / 2) [start, cpu] = [performance.now(), process.cpuUsage()];
      if (handled === 1.5 * count) {
        const { user, system } = process.cpuUsage(cpu);
        const result = kind === 'cpu' ? (user + system) / count : (count * 1000) / (performance.now() - start);
        resolve(stop().then(() => result));
      }
      return hasResults ? data.id : undefined;
    });
  });
}

/** Returns the resident MiB after each tenth of the jobs, which this process also sends. @param {Library} library */
async function memory(library) {
  let [sent, handled] = [0, 0];
  /** @type {number[]} */
  const sizes = [];
  const stop = library.work(async () => {
    if (++handled % (count / 10) === 0) sizes.push(Math.round(process.memoryUsage.rss() / 2 ** 20));
  });
  while (handled < count) {
    if (sent < count && sent - handled < 20 * BULK) await repeat(BULK, concurrency, library.send).then(() => (sent += BULK));
    else await setTimeout(1);
  }
  await stop();
  return sizes;
}

const library = name === 'Flota' ? flota() : name === 'BullMQ' ? bullmq() : beeQueue();
const run = { jobs, cpu: jobs, memory, sends: () => sends(1, library.send), bulk: () => sends(BULK, library.sendBulk) }[kind];
console.log(JSON.stringify(await run(library)));
await library.close();
