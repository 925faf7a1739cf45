import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { createConnection } from 'node:net';
import { tmpdir } from 'node:os';
import test from 'node:test';
import { setTimeout } from 'node:timers/promises';

import { connect, InvalidInput } from 'flota';

import { eventually, failure, freePort } from './support.mjs';

/** Starts a real server, because the embedded broker has no users. Returns its address, and a function that runs a command. */
async function redis(t, password) {
  const port = await freePort();
  const user = ['--user', 'app', 'on', `>${password}`, '~*', '&*', '+@all', '--requirepass', 'admin'];
  const args = ['--port', port, '--bind', '127.0.0.1', '--save', '', ...user];
  const server = spawn(process.env.FLOTA_REDIS_SERVER ?? 'redis-server', args, { cwd: tmpdir() });
  t.after(() => server.kill('SIGKILL'));
  let output = '';
  server.stdout.on('data', (data) => (output += data));
  await once(server, 'spawn');
  await eventually(() => (assert.equal(server.exitCode, null, output), output.includes('Ready to accept')));
  const run = async (command) => {
    const replies = await createConnection(port, '127.0.0.1').end(`AUTH admin\r\n${command}\r\n`).toArray();
    assert.match(replies.join(''), /^\+OK\r\n[+:]/);
  };
  return { address: `127.0.0.1:${port}`, run };
}

function open(t, brokers, credentials) {
  const logged = [];
  const fleet = connect({ brokers, credentials, wait: '2m', logger: ({ message }) => logged.push(message) });
  t.after(() => fleet.close({ grace: 0 }));
  return [fleet, logged];
}

test('each broker gets its own password, and a rotated one is fetched again', async (t) => {
  const servers = await Promise.all([redis(t, 'first'), redis(t, 'second')]);
  const passwords = { [servers[0].address]: 'first', [servers[1].address]: 'second' };
  const [fleet] = open(t, Object.keys(passwords), (broker) => setTimeout(10, { user: 'app', password: passwords[broker] }));
  await fleet.topic('t').send(1);
  await eventually(async () => !(await fleet.topic('t').group('g').counts()).isPartial);

  for (const { address, run } of servers) {
    passwords[address] += '-rotated';
    await run(`ACL SETUSER app resetpass >${passwords[address]}`);
    await run('CLIENT KILL USER app');
  }
  await fleet.topic('t').send(2);
});

test('a callback that fails or answers wrongly is reported without the secret, and is called again', async (t) => {
  const { address } = await redis(t, 'hunter2');
  await Promise.all([
    [() => { throw new Error('vault is sealed'); }, /vault is sealed/],
    [() => Promise.reject(new Error('vault is sealed')), /vault is sealed/],
    [() => 'hunter2', /must return an object/],
    [() => ({ pasword: 'hunter2' }), /must return an object/],
  ].map(async ([wrong, report]) => {
    let credentials = wrong;
    const [fleet, logged] = open(t, address, () => credentials());
    await eventually(() => report.test(logged.join()));
    credentials = () => ({ user: 'app', password: 'hunter2' });
    await fleet.topic('t').send(1);
    assert.doesNotMatch(logged.join(), /hunter2/);
  }));
});

test('the option credentials is a function, and excludes a password', () => {
  for (const [options, message] of [
    [{ credentials: { password: 'p' } }, /must be a function/],
    [{ credentials() {}, password: 'p' }, /credentials.*password|password.*credentials/],
  ]) assert.throws(() => connect('127.0.0.1:1', options), failure(InvalidInput, 'invalid_input', message));
});
