// Finds the flota command for flota.sh.

const { spawnSync } = require('node:child_process');
const { existsSync, writeSync } = require('node:fs');
const { delimiter, join, resolve } = require('node:path');

/**
 * Returns the path of the command, or exits with status 127, as a shell does.
 * @returns {string}
 */
exports.locate = () => {
  const { header } = /** @type {{ header: { glibcVersionRuntime?: string } }} */ (process.report.getReport());
  const platform = `${process.platform}-${process.arch}${process.platform === 'linux' && !header.glibcVersionRuntime ? '-musl' : ''}`;
  const command = inPackages(platform) ?? inPath();
  if (command) return command;
  writeSync(2, `flota: the command for ${platform} is neither in this installation of the npm package nor in PATH.
If flota came from a registry, install it again on this system with its optional dependency flota-${platform}.
Otherwise install a release's tarball, or run \`cargo install --locked --path cli\` in a checkout of Flota.
`);
  process.exit(127);
};

/**
 * A release's tarball contains the command. The package in a registry depends on a package that does.
 * @param {string} platform
 * @returns {string | undefined}
 */
function inPackages(platform) {
  const own = join(__dirname, platform, 'flota');
  if (existsSync(own)) return own;
  try {
    return require.resolve(`flota-${platform}/flota`);
  } catch (error) {
    if (Object(error).code !== 'MODULE_NOT_FOUND') throw error;
  }
}

/**
 * Package managers put flota.sh first in PATH. The probe fails for it, and for any copy or wrapper of it.
 * @returns {string | undefined}
 */
function inPath() {
  if (process.env.FLOTA_LAUNCHER_PROBE) return undefined;
  const env = { ...process.env, FLOTA_LAUNCHER_PROBE: '1' };
  const candidates = process.env.PATH?.split(delimiter).map((folder) => resolve(folder, 'flota'));
  return candidates?.find((path) => existsSync(path) && spawnSync(path, ['--version'], { env, stdio: 'ignore' }).status === 0);
}
