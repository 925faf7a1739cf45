// Prints the brokers that the UDP listener of @imqueue/core adds and removes.
//
//   node discover.mjs UDP_PORT
//
// Each line on standard output is a JSON object, {"add": PORT} or {"remove": PORT}. Brokers do not expire, so only a `down`
// removes one.
import imqueue from '@imqueue/core';

const say = what => process.stdout.write(JSON.stringify(what) + '\n');
const servers = new Map();

new imqueue.UDPClusterManager({ port: Number(process.argv[2]), useAliveCheck: false }).init({
  add(server) { servers.set(server.port, server); say({ add: server.port }); return server; },
  remove(server) { servers.delete(server.port); say({ remove: server.port }); },
  find: server => servers.get(server.port),
});
setTimeout(() => process.exit(1), 60_000);
