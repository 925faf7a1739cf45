// Checks that the manifests agree. npm cannot install a folder of a git repository, so the root has a package.json too.

import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';

const read = (/** @type {string} */ path) => readFileSync(new URL(`../../../${path}`, import.meta.url), 'utf8');
const inner = JSON.parse(read('bindings/node/package.json'));
const root = JSON.parse(read('package.json').replaceAll('bindings/node/', ''));
const lock = read('bindings/node/package-lock.json');

const FIELDS = ['name', 'version', 'license', 'engines', 'bin', 'main', 'exports', 'typesVersions', 'files'];
for (const field of [...FIELDS, 'dependencies', 'peerDependencies', 'peerDependenciesMeta']) {
  assert.deepEqual(root[field], inner[field], `package.json and bindings/node/package.json differ in "${field}"`);
}
assert(!lock.includes('"resolved"'), 'package-lock.json names a registry; run `npm install --omit-lockfile-registry-resolved`');
