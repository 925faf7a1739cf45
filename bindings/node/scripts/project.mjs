// An empty project outside the checkout, in which a package manager installs the package and runs its programs.

import assert from 'node:assert/strict';
import { execFileSync, spawn, spawnSync } from 'node:child_process';
import { existsSync, mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';

export const MANAGERS = ['npm', 'pnpm', 'yarn-pnp', 'yarn-node-modules'];
const NODE = process.execPath;
const NPM = process.env.npm_execpath ?? 'start this script with `npm run`';
const PNPM = join(import.meta.dirname, 'tools/node_modules/pnpm/bin/pnpm.mjs');
const YARN = join(import.meta.dirname, 'tools/node_modules/@yarnpkg/cli-dist/bin/yarn.js');
const TIMEOUT_MS = 300_000;

/** @typedef {{ input?: string, env?: Record<string, string> }} Options */

export class Project {
  #manager;
  #env;
  /** @readonly */ folder;
  /** The only folder in PATH. It has Node and a shell, but no Rust or Redis. @readonly */ programs;

  /**
   * @param {string} manager one of MANAGERS
   * @param {string} [registry] its URL; without one, the package manager is offline
   */
  constructor(manager, registry) {
    assert(MANAGERS.includes(manager), `no package manager is named ${manager}; choose from ${MANAGERS.join(', ')}`);
    assert(manager === 'npm' || existsSync(YARN), `${manager} is missing; run \`npm ci --ignore-scripts\` in scripts/tools`);
    const home = mkdtempSync(join(tmpdir(), `flota-${manager}-`));
    process.on('exit', () => rmSync(home, { recursive: true }));
    this.#manager = manager;
    this.folder = join(home, 'project');
    this.programs = join(home, 'other programs');
    for (const folder of [this.folder, this.programs]) mkdirSync(folder);
    symlinkSync(NODE, join(this.programs, 'node'));
    symlinkSync('/bin/sh', join(this.programs, 'sh'));
    // Without the type, Yarn's Plug'n'Play resolves no `import`.
    writeFileSync(join(this.folder, 'package.json'), '{"type": "module"}');
    this.#env = { PATH: this.programs, HOME: home, ...settings(manager, registry) };
  }

  /**
   * @param {string} source a path, a git URL or a version
   * @param {string[]} more flags or other packages
   */
  install(source, ...more) {
    const program = this.#manager === 'npm' ? NPM : this.#manager === 'pnpm' ? PNPM : YARN;
    // An install from a git URL compiles the addon with the caller's tools.
    const options = source.startsWith('git+') ? {} : { env: this.#env, timeout: TIMEOUT_MS };
    execFileSync(NODE, [program, 'add', `flota@${source}`, ...more], { cwd: this.folder, stdio: 'inherit', ...options });
  }

  /**
   * Runs a program to its end, as a user of the package manager does.
   * @param {'node' | 'flota'} program
   * @param {string[]} args
   * @param {Options} options
   */
  run(program, args, { input = '', env } = {}) {
    const [file, ...first] = this.#command(program);
    const options = { cwd: this.folder, env: { ...this.#env, ...env }, input, timeout: TIMEOUT_MS };
    const { error, status, stdout, stderr } = spawnSync(file, [...first, ...args], { ...options, encoding: 'utf8' });
    assert.ifError(error);
    return { status, stdout, stderr };
  }

  /**
   * Returns the output of a program that must succeed.
   * @param {Parameters<Project['run']>} args
   */
  output(...args) {
    const { status, stdout, stderr } = this.run(...args);
    assert.equal(status, 0, `${args[0]} ${args[1].join(' ')} failed with ${this.#manager}:\n${stdout}${stderr}`);
    return stdout;
  }

  /**
   * Starts the command, which gets SIGTERM if this process exits first.
   * @param {string[]} args
   */
  start(...args) {
    const [file, ...first] = this.#command('flota');
    const options = { cwd: this.folder, env: this.#env, timeout: TIMEOUT_MS };
    const child = spawn(file, [...first, ...args], { ...options, stdio: ['ignore', 'pipe', 'inherit'] });
    process.on('exit', () => child.kill());
    return child;
  }

  /** @param {'node' | 'flota'} program */
  #command(program) {
    if (this.#manager.startsWith('yarn')) return [NODE, YARN, program];
    if (program === 'node') return [NODE];
    return this.#manager === 'pnpm' ? [NODE, PNPM, 'exec', 'flota'] : [join(this.folder, 'node_modules/.bin/flota')];
  }
}

/**
 * @param {string} manager
 * @param {string | undefined} registry
 * @returns {Record<string, string>}
 */
function settings(manager, registry) {
  // By default, pnpm and Yarn refuse a version that was published moments ago.
  if (manager.startsWith('yarn')) {
    return {
      YARN_NODE_LINKER: manager.slice('yarn-'.length),
      YARN_ENABLE_TELEMETRY: 'false',
      YARN_NPM_MINIMAL_AGE_GATE: '0',
      ...(registry ? { YARN_NPM_REGISTRY_SERVER: registry, YARN_UNSAFE_HTTP_WHITELIST: '127.0.0.1' } : { YARN_ENABLE_NETWORK: 'false' }),
    };
  }
  const values = {
    update_notifier: 'false',
    ...(manager === 'npm' ? { audit: 'false', fund: 'false' } : { minimum_release_age: '0' }),
    ...(registry ? { registry } : { offline: 'true' }),
  };
  return Object.fromEntries(Object.entries(values).map(([name, value]) => [`${manager}_config_${name}`, value]));
}
