// Builds the package: the addon with Cargo, and dist/ with tsc. Usage: npm run build -- [OPTION]...
//
//   --dev            use Cargo's dev profile, which compiles sooner and runs much slower
//   --target TRIPLE  build the addon for this Rust target, which needs its own C compiler and linker
//   --no-addon       do not run Cargo, and keep the addons that were built elsewhere
//   --clean          first delete dist/ and every addon that --dev has built, as `npm pack` does

import { spawnSync } from 'node:child_process';
import { copyFileSync, mkdirSync, readdirSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { env } from 'node:process';
import { fileURLToPath } from 'node:url';
import { parseArgs } from 'node:util';

/** The names that src/native.ts loads, by Rust target without its vendor. */
const ADDONS = new Map([
  ['x86_64-linux-gnu', 'linux-x64'],
  ['aarch64-linux-gnu', 'linux-arm64'],
  ['x86_64-linux-musl', 'linux-x64-musl'],
  ['aarch64-linux-musl', 'linux-arm64-musl'],
  ['x86_64-darwin', 'darwin-x64'],
  ['aarch64-darwin', 'darwin-arm64'],
]);
/** An empty file with this suffix marks the addon beside it as a dev build. */
const DEV = '.dev';

try {
  main();
} catch (error) {
  console.error(`cannot build flota: ${error instanceof Error ? error.message : error}`);
  process.exitCode = 1;
}

function main() {
  const flag = /** @type {const} */ ({ type: 'boolean', default: false });
  const { values } = parseArgs({ options: { dev: flag, target: { type: 'string' }, 'no-addon': flag, clean: flag } });
  if (process.platform === 'win32') throw new Error('Windows is not supported; use WSL or a Linux container');
  // npm has left the folder that a relative path refers to.
  if (env.CARGO_TARGET_DIR) env.CARGO_TARGET_DIR = resolve(env.INIT_CWD ?? '', env.CARGO_TARGET_DIR);
  process.chdir(fileURLToPath(new URL('..', import.meta.url)));

  mkdirSync('addons', { recursive: true });
  if (values.clean) clean();
  run('tsc', [], 'run `npm ci`, then `npm run build`');
  for (const name of ['LICENSE-APACHE', 'LICENSE-MIT']) copyFileSync(join('../..', name), name);
  if (!values['no-addon']) buildAddon(values.target ?? env.CARGO_BUILD_TARGET, values.dev);
}

function clean() {
  rmSync('dist', { recursive: true, force: true });
  for (const marker of readdirSync('addons').filter((name) => name.endsWith(DEV))) {
    rmSync(join('addons', marker.slice(0, -DEV.length)), { force: true });
    rmSync(join('addons', marker));
  }
}

/**
 * @param {string | undefined} target
 * @param {boolean} isDev
 */
function buildAddon(target, isDev) {
  const triple = target ?? /^host: (.*)$/m.exec(cargo('-vV'))?.[1] ?? '';
  const name = ADDONS.get(triple.replace(/-\w+/, ''));
  if (!name) throw new Error(`the target ${triple} is not supported; choose Linux or macOS, on x86_64 or aarch64`);
  // Rust links musl statically by default, and then cannot build a shared library.
  if (name.endsWith('-musl')) env.RUSTFLAGS = `${env.RUSTFLAGS ?? ''} -C target-feature=-crt-static`;

  const options = ['--profile', isDev ? 'dev' : 'release', ...(target ? ['--target', target] : [])];
  const messages = cargo('build', '--locked', '--package=flota-node', '--message-format=json-render-diagnostics', ...options);
  const files = messages.trim().split('\n').flatMap((line) => JSON.parse(line).filenames ?? []);
  const library = files.find((file) => /libflota_node\.(so|dylib)$/.test(file));

  const addon = `addons/${name}.node`;
  if (isDev) writeFileSync(addon + DEV, '');
  // Writing in place would crash the processes that have loaded the addon.
  copyFileSync(library, `${addon}.${process.pid}`);
  renameSync(`${addon}.${process.pid}`, addon);
  if (!isDev) rmSync(addon + DEV, { force: true });
}

/** @param {string[]} args */
function cargo(...args) {
  return run('cargo', args, 'install Rust (https://rustup.rs) and a C compiler, or install the package from a tarball', 'pipe');
}

/**
 * @param {string} program
 * @param {string[]} args
 * @param {string} remedy what to do if the program is missing
 * @param {'inherit' | 'pipe'} output
 */
function run(program, args, remedy, output = 'inherit') {
  const { error, status, stdout } = spawnSync(program, args, { stdio: ['ignore', output, 'inherit'], encoding: 'utf8', maxBuffer: 1e8 });
  if (error) throw new Error(`cannot run ${program} (${error.message}); ${remedy}`);
  if (status !== 0) throw new Error(`${program} failed`);
  return stdout;
}
