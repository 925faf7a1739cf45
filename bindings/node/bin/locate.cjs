// Prints the path of this platform's command for flota.sh, or nothing if its package is not installed.

const { header } = /** @type {{ header: { glibcVersionRuntime?: string } }} */ (process.report.getReport());
const libc = process.platform === 'linux' && !header.glibcVersionRuntime ? '-musl' : '';

try {
  console.log(require.resolve(`flota-cli-${process.platform}-${process.arch}${libc}/flota`));
} catch (error) {
  if (Object(error).code !== 'MODULE_NOT_FOUND') throw error;
}
