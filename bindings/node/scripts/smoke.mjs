// Installs the package in an empty project outside the checkout, then compiles and runs consumer/ there, without Rust or Redis.
// Usage: npm run smoke -- TARBALL|GIT_URL

import assert from 'node:assert/strict';
import { execFileSync, spawnSync } from 'node:child_process';
import { cpSync, existsSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join, resolve } from 'node:path';
import { fileURLToPath } from 'node:url';

const { npm_execpath: npm, INIT_CWD: callerFolder = '' } = process.env;
const source = process.argv[2];
assert(npm && source, 'usage: npm run smoke -- TARBALL|GIT_URL');
const scripts = fileURLToPath(new URL('.', import.meta.url));
const project = mkdtempSync(join(tmpdir(), 'flota-smoke-'));
process.on('exit', () => rmSync(project, { recursive: true }));

cpSync(join(scripts, 'consumer'), project, { recursive: true });
writeFileSync(join(project, 'package.json'), '{}');
const install = [npm, 'install', '--no-audit', '--no-fund', '--no-update-notifier'];
if (source.startsWith('git+')) {
  execFileSync(process.execPath, [...install, source], { cwd: project, stdio: 'inherit' });
} else {
  node(...install, '--offline', resolve(callerFolder, source));
}

const { packages } = JSON.parse(readFileSync(join(project, 'package-lock.json'), 'utf8'));
assert.deepEqual(Object.keys(packages).filter((path) => !path.includes('/flota-cli-')), ['', 'node_modules/flota']);
assert(!packages['node_modules/flota'].hasInstallScript, 'the package has an install script');
for (const name of ['LICENSE-APACHE', 'LICENSE-MIT', 'README.md']) {
  assert(existsSync(join(project, 'node_modules/flota', name)), `the package has no ${name}`);
}

// Without skipLibCheck, tsc finds declarations that refer to a stripped internal type.
const tsc = [join(scripts, '../node_modules/typescript/bin/tsc'), 'main.mts', '--strict', '--target', 'es2022', '--lib', 'es2022'];
tsc.push('--typeRoots', join(scripts, '../node_modules/@types'), '--types', 'node');
node(...tsc, '--module', 'preserve', '--moduleResolution', 'bundler', '--noEmit');
node(...tsc, '--module', 'node16');
node('main.mjs');
if (!packages['node_modules/flota'].optionalDependencies) checkLauncherWithoutCommand();

/** Only a release has the command, which release/test runs. */
function checkLauncherWithoutCommand() {
  const programs = mkdtempSync(join(project, 'other programs '));
  symlinkSync(process.execPath, join(programs, 'node'));
  const env = { PATH: `${project}/node_modules/.bin:${programs}` };
  const launch = () => spawnSync('flota', ['two words', '*'], { env, input: 'input\n', encoding: 'utf8', timeout: 300_000 });

  const missing = launch();
  assert.equal(missing.status, 127);
  assert.match(missing.stderr, /cargo install/);

  const command = '#!/bin/sh\nread line; echo "$1|$2|$line"; [ "$1" = --version ] || exit 7';
  writeFileSync(join(programs, 'flota'), command, { mode: 0o755 });
  const { status, stdout } = launch();
  assert.deepEqual([status, stdout], [7, 'two words|*|input\n']);
}

/**
 * Runs Node in the project, with no program in PATH.
 * @param {string[]} args
 */
function node(...args) {
  execFileSync(process.execPath, args, { cwd: project, env: { PATH: project, HOME: project }, stdio: 'inherit', timeout: 300_000 });
}
