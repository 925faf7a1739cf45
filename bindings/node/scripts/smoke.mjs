// Installs the package in an empty project outside the checkout, then compiles and runs consumer/ there, without Rust or Redis.
// Usage: npm run smoke -- [OPTION]... TARBALL|GIT_URL|VERSION
//
//   --manager NAME  npm (the default), pnpm, yarn-pnp or yarn-node-modules; all but npm need `npm ci` in scripts/tools
//   --registry URL  install VERSION from this registry; a tarball is installed offline
//   --has-command   the package is from a release, and so includes the flota command

import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { createSocket } from 'node:dgram';
import { once } from 'node:events';
import { cpSync, existsSync, readFileSync, writeFileSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { createInterface } from 'node:readline';
import { parseArgs } from 'node:util';

import { Project } from './project.mjs';

const { values: { manager, registry, 'has-command': hasCommand }, positionals: [source] } = parseArgs({
  options: { manager: { type: 'string', default: 'npm' }, registry: { type: 'string' }, 'has-command': { type: 'boolean' } },
  allowPositionals: true,
});
assert(process.env.npm_execpath && source, 'usage: npm run smoke -- [OPTION]... TARBALL|GIT_URL|VERSION');

const project = new Project(manager, registry);
project.install(registry || source.startsWith('git+') ? source : resolve(process.env.INIT_CWD ?? '', source));
if (manager === 'npm') checkContents();
checkLibrary();
if (hasCommand) await checkCommand();
else checkCommandInPath();
if (manager === 'npm') checkInheritance();
console.log(`the package works with ${manager}`);

function checkContents() {
  const { packages } = JSON.parse(readFileSync(join(project.folder, 'package-lock.json'), 'utf8'));
  const isPlatform = (/** @type {string} */ path) => registry && /^node_modules\/flota-(linux|darwin)-/.test(path);
  assert.deepEqual(Object.keys(packages).filter((path) => !isPlatform(path)), ['', 'node_modules/flota']);
  assert(!Object.values(packages).some((entry) => entry.hasInstallScript), 'a package has an install script');
  for (const name of ['LICENSE-APACHE', 'LICENSE-MIT', 'README.md']) {
    assert(existsSync(join(project.folder, 'node_modules/flota', name)), `the package has no ${name}`);
  }
}

function checkLibrary() {
  cpSync(join(import.meta.dirname, 'consumer'), project.folder, { recursive: true });
  const modules = join(import.meta.dirname, '../node_modules');
  // Without skipLibCheck, tsc finds declarations that refer to a stripped internal type.
  const common = [join(modules, 'typescript/bin/tsc'), 'main.mts', '--strict', '--target', 'es2022', '--lib', 'es2022'];
  common.push('--typeRoots', join(modules, '@types'), '--types', 'node');
  const tsc = (/** @type {string[]} */ ...args) => {
    execFileSync(process.execPath, [...common, ...args], { cwd: project.folder, stdio: 'inherit' });
  };
  if (manager === 'npm') tsc('--module', 'preserve', '--moduleResolution', 'bundler', '--noEmit');
  // Only Yarn's patched copy of TypeScript finds the declarations under Plug'n'Play.
  tsc('--module', 'node16', ...(manager === 'yarn-pnp' ? ['--noCheck'] : []));
  process.stdout.write(project.output('node', ['main.mjs']));
}

async function checkCommand() {
  assert.match(project.output('flota', ['--version']), /^flota \d\S+\n$/);
  const refused = project.run('flota', ['--no-such-flag']);
  assert.equal(refused.status, 2);
  assert.match(refused.stderr, /--no-such-flag/);

  // With the default address, the caller's services would discover the broker.
  const announcements = createSocket('udp4').bind(0, '127.0.0.1').unref();
  await once(announcements, 'listening');
  const dev = project.start('dev', '--json', '--brokers', '1', '--to', `127.0.0.1:${announcements.address().port}`);
  const exit = once(dev, 'exit');
  const env = { FLOTA_BROKERS: await firstAddress(dev.stdout) };
  project.output('flota', ['send', 'lines'], { env, input: 'two words *\n' });
  assert.equal(project.output('flota', ['consume', 'lines', '--group', 'smoke', '--max', '1', '--idle', '60s'], { env }), 'two words *\n');
  dev.kill('SIGTERM');
  assert.deepEqual(await exit, [0, null]);
  assert.equal(project.run('flota', ['send', 'lines', 'orphan', '--wait', '1s'], { env }).status, 1, 'the broker still runs');
}

/** @param {import('node:stream').Readable} events the output of `flota dev --json` */
async function firstAddress(events) {
  for await (const line of createInterface(events)) {
    const { address } = JSON.parse(line);
    if (address) return String(address);
  }
  assert.fail('flota dev has exited');
}

/** Without a command of its own, the package runs the one in PATH. */
function checkCommandInPath() {
  // Package managers put the launcher itself first in PATH.
  const env = { PATH: `${project.folder}/node_modules/.bin:${project.programs}` };
  const launch = () => project.run('flota', ['two words', '*'], { env, input: 'input\n' });
  const missing = launch();
  assert.equal(missing.status, 127);
  assert.match(missing.stderr, /cargo install/);

  const command = '#!/bin/sh\n[ "$1" = --version ] && exit\nread line; echo "$1|$2|$line"; exit 7';
  writeFileSync(join(project.programs, 'flota'), command, { mode: 0o755 });
  const { status, stdout } = launch();
  assert.deepEqual([status, stdout], [7, 'two words|*|input\n']);
}

/** A launcher that ran in Node would load the modules of NODE_OPTIONS, which may print. */
function checkInheritance() {
  const preload = join(project.folder, 'preload.cjs');
  writeFileSync(preload, 'console.log("preloaded")');
  assert.doesNotMatch(project.output('flota', ['--version'], { env: { NODE_OPTIONS: `--require "${preload}"` } }), /preloaded/);
  if (hasCommand) return;

  // Node would also undo `nohup`, and close the other file descriptors.
  writeFileSync(join(project.programs, 'flota'), '#!/bin/sh\n[ "$1" = --version ] && exit\nkill -HUP $$; echo alive >&3');
  const options = { cwd: project.folder, env: { PATH: project.programs } };
  assert.equal(execFileSync('sh', ['-c', 'trap "" HUP; node_modules/.bin/flota 3>&1'], options).toString(), 'alive\n');
}
