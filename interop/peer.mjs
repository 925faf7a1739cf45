// A service that uses @imqueue/core: finds brokers by their announcements, and sends to a queue or takes from one.
//
//   node peer.mjs send|take|delay QUEUE --port UDP --brokers N --count N [--gzip] [--safe] [--ms DELAY] [--prefix PREFIX]
//
// Messages are {n, text}. Each line on standard output is a JSON object that says how far it is; the last one counts.
// `take` ends when its standard input does: what comes twice must have the time to come.
import imqueue from '@imqueue/core';
import { parseArgs } from 'node:util';

const flag = { type: 'boolean', default: false };
const { positionals: [mode, queue], values: options } = parseArgs({
  allowPositionals: true,
  options: {
    port: { type: 'string' }, brokers: { type: 'string' }, count: { type: 'string' }, ms: { type: 'string', default: '0' },
    prefix: { type: 'string', default: 'imq' }, gzip: flag, safe: flag,
  },
});
const [port, brokers, count, delay] = [options.port, options.brokers, options.count, options.ms].map(Number);
const say = what => process.stdout.write(JSON.stringify(what) + '\n');
const quiet = { log() {}, info() {}, warn: console.error, error: console.error };

const imq = imqueue.default.create(mode === 'take' ? queue : 'Peer', {
  clusterManagers: [new imqueue.UDPClusterManager({ port })],
  prefix: options.prefix, safeDelivery: options.safe, useGzip: options.gzip, logger: quiet,
  // Each time this is over, version 2 puts back what somebody has in hand, and a reader that meets that stops for good.
  safeDeliveryTtl: 600_000,
});
// Without a listener an error ends the process without a word.
imq.on('error', error => { console.error(error); process.exit(1); });

const seen = new Set();
let taken = 0;
if (mode === 'take') {
  imq.on('message', ({ n, text }, id, from) => {
    taken += 1;
    seen.add(n);
    if (text !== `message ${n}: größer` || !id) throw new Error(`not as it was sent: ${n} ${text} ${id} ${from}`);
    if (seen.size === count) say({ distinct: seen.size, from });
  });
}
const connected = new Promise(resolve => {
  let there = 0;
  imq.clusterEmitter.on('initialized', () => { if (++there === brokers) resolve(); });
});
await imq.start();
await connected;
say({ connected: brokers });

if (mode === 'take') {
  process.stdin.resume().on('end', () => { say({ taken, distinct: seen.size }); process.exit(0); });
} else {
  for (let n = 0; n < count; n++) await imq.send(queue, { n, text: `message ${n}: größer` }, delay);
  // A send resolves before it is answered. What is asked now is answered after it.
  await imq.queueLength();
  say({ sent: count });
  process.exit(0);
}
