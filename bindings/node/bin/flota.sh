#!/bin/sh
# Runs the flota command. The shell replaces itself with the command, which then has this process id and receives its signals.
set -euf

# npx cannot pass on SIGKILL, and on Debian it passes SIGTERM only to a shell between itself and this script.
stop_with_npx() {
  npx=$PPID
  if read -r _ name _ parent _ <"/proc/$PPID/stat" && [ "$name" = "(sh)" ]; then npx=$parent; fi
  while kill -0 $$; do
    if ! kill -0 "$npx" || ! kill -0 "$PPID"; then
      kill $$
      return
    fi
    sleep 1
  done
}

case ${npm_lifecycle_event:-}:${npm_lifecycle_script:-} in
  npx:flota | 'npx:"flota"' | "npx:'flota'")
    # A handler that runs this script again is not a child of npx.
    unset npm_lifecycle_script
    (stop_with_npx &) </dev/null >/dev/null 2>&1
    ;;
esac

# A module that NODE_OPTIONS preloads could print too.
packaged=$(NODE_OPTIONS='' node -e 'require(path.join(fs.realpathSync(process.argv[1]), "../locate.cjs"))' "$0" </dev/null)
if [ -n "$packaged" ]; then exec "$packaged" "$@"; fi

# npm puts this script first in PATH. The probe fails for it, and for any copy or wrapper of it.
if [ -n "${FLOTA_LAUNCHER_PROBE:-}" ]; then exit 127; fi
IFS=:
for folder in $PATH; do
  if FLOTA_LAUNCHER_PROBE=1 "${folder:-.}/flota" --version </dev/null >/dev/null 2>&1; then exec "${folder:-.}/flota" "$@"; fi
done

echo "flota: the command is neither in this installation of the npm package nor in PATH." >&2
echo "Install a release of the package with its optional dependency flota-cli-PLATFORM," >&2
echo "or run \`cargo install --locked --path cli\` in a checkout of Flota." >&2
exit 127
