// Publishes a release's npm packages to a registry on loopback, and installs them from there with each package manager.
// Usage: npm run smoke:registry -- RELEASE_FOLDER PLATFORM, after `npm ci` in scripts/tools

import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, readdirSync, readFileSync, realpathSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { tmpdir } from 'node:os';
import { basename, join, resolve } from 'node:path';

import { MANAGERS, Project } from './project.mjs';

const [folder, platform] = process.argv.slice(2);
assert(folder && platform, 'usage: npm run smoke:registry -- RELEASE_FOLDER PLATFORM');
const release = resolve(process.env.INIT_CWD ?? '', folder);
const { version } = JSON.parse(readFileSync(join(import.meta.dirname, '../package.json'), 'utf8'));
const requireTool = createRequire(join(import.meta.dirname, 'tools/package.json'));
const scratch = mkdtempSync(join(tmpdir(), 'flota-registry-'));
process.on('exit', () => rmSync(scratch, { recursive: true }));

/** @type {string[]} the names of the packages that were published, in order */
const published = [];
/** @type {Set<string>} */
const downloaded = new Set();
const registry = await startRegistry();

await checkPublishing();
for (const manager of MANAGERS) {
  downloaded.clear();
  const smoke = [join(import.meta.dirname, 'smoke.mjs'), '--manager', manager, '--registry', registry, '--has-command', version];
  assert.equal(await run(process.execPath, smoke, process.env), 0);
  assert.deepEqual(downloaded, new Set([`flota-${version}.tgz`, `flota-${platform}-${version}.tgz`]));
}
checkWithoutPlatformPackage();
await checkTracing();
console.log('the packages work from a registry');

/** The registry has no uplink, so it knows only what is published here. */
async function startRegistry() {
  const { runServer } = requireTool('verdaccio');
  const config = {
    storage: join(scratch, 'storage'),
    packages: { '**': { access: '$all', publish: '$all' } },
    max_body_size: '200mb',
    web: { enable: false },
    log: { type: 'stdout', level: 'fatal' },
  };
  writeFileSync(join(scratch, 'config.yaml'), JSON.stringify(config));
  /** @type {import('node:http').Server} */
  const server = await runServer(join(scratch, 'config.yaml'));
  server.prependListener('request', ({ method, url = '' }) => {
    if (method === 'PUT') published.push(basename(url));
    else if (url.endsWith('.tgz')) downloaded.add(basename(url));
  });
  await once(server.listen(0, '127.0.0.1').unref(), 'listening');
  return `http://127.0.0.1:${Object(server.address()).port}/`;
}

async function checkPublishing() {
  // The caller's settings could lead to a real registry.
  const env = { PATH: process.env.PATH, HOME: scratch, npm_config_registry: registry, npm_config_update_notifier: 'false' };
  writeFileSync(join(scratch, '.npmrc'), `${registry.slice('http:'.length)}:_authToken=anonymous\n`);
  const publish = (/** @type {string} */ from) => run(join(import.meta.dirname, '../../../release/publish-npm.sh'), [from], env);

  const incomplete = mkdtempSync(join(scratch, 'incomplete-'));
  const tarballs = readdirSync(release).filter((name) => name.startsWith('registry-'));
  for (const name of tarballs) {
    if (name !== `registry-flota-${platform}-${version}.tgz`) symlinkSync(join(release, name), join(incomplete, name));
  }
  console.log(`publishing without flota-${platform}, which must fail`);
  assert.notEqual(await publish(incomplete), 0);
  assert(!published.includes('flota'), 'the main package was published without a platform');

  assert.equal(await publish(release), 0);
  assert.equal(await publish(release), 0);
  assert.deepEqual(published.map((name) => `registry-${name}-${version}.tgz`).sort(), tarballs.sort());
  assert.equal(published.at(-1), 'flota');
}

function checkWithoutPlatformPackage() {
  const project = new Project('npm');
  project.install(join(release, `registry-flota-${version}.tgz`), '--omit=optional');
  const remedy = new RegExp(`optional dependency .*flota-${platform}`);
  const library = project.run('node', ['--eval', 'require("flota")']);
  assert.equal(library.status, 1);
  assert.match(library.stderr, remedy);
  const command = project.run('flota', ['--version']);
  assert.equal(command.status, 127);
  assert.match(command.stderr, remedy);
}

/** Next.js's standalone output and Vercel deploy only the files that this tracer finds. */
async function checkTracing() {
  const project = new Project('npm');
  project.install(join(release, `registry-flota-${version}.tgz`), join(release, `registry-flota-${platform}-${version}.tgz`));
  const program = join(project.folder, 'main.cjs');
  writeFileSync(program, 'require("flota")');
  const { fileList } = await requireTool('@vercel/nft').nodeFileTrace([realpathSync(program)], { base: realpathSync(project.folder) });
  assert(fileList.has(`node_modules/flota-${platform}/flota.node`), 'the tracer misses the addon');
}

/**
 * Returns the exit status. A synchronous call would block the registry.
 * @param {string} program
 * @param {string[]} args
 * @param {NodeJS.ProcessEnv} env
 */
async function run(program, args, env) {
  const [status] = await once(spawn(program, args, { env, stdio: 'inherit' }), 'exit');
  return status;
}
