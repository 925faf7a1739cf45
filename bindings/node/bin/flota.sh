#!/bin/sh
':' /*
# Runs the flota command. The shell replaces itself with the command, which then has this process id and receives its signals.
#
# Yarn runs a `bin` with Node, whatever its first line says. To Node, everything from line 2 to the last line is a comment.
# Node is not the interpreter for all, because it would undo `nohup`, close inherited files, and run the preloads of NODE_OPTIONS.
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
script='console.log(require(path.join(fs.realpathSync(process.argv[1]), "../locate.cjs")).locate())'
command=$(NODE_OPTIONS='' node -e "$script" "$0" </dev/null)
exec "$command" "$@"

# */; const command = require('./locate.cjs').locate(); process.execve(command, [command, ...process.argv.slice(2)]);
