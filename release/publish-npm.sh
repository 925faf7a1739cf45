#!/bin/sh
# Publishes a release's npm packages to npm's configured registry. It skips those that are there, so it can be run again.
#
# Usage: release/publish-npm.sh FOLDER
set -eu
[ $# = 1 ] || { echo "usage: release/publish-npm.sh FOLDER, where release/build has made FOLDER" >&2; exit 2; }
cd "$1"

# Usage: field TARBALL EXPRESSION
field() {
  tar -xzOf "$1" package/package.json | node -p "const manifest = JSON.parse(fs.readFileSync(0)); $2"
}

set -- registry-flota-[0-9]*.tgz
[ -f "$1" ] || { echo "$PWD has no registry-flota-VERSION.tgz; name a folder that release/build has made" >&2; exit 1; }
version=$(field "$1" manifest.version)
platforms=$(field "$1" 'Object.keys(manifest.optionalDependencies).join(" ")')

# The main package comes last. npm ignores an optional dependency that it cannot find, and leaves it out of the user's lock file.
for name in $platforms flota; do
  if [ "$(npm view "$name@$version" version 2>/dev/null)" = "$version" ]; then
    echo "$name@$version is already published"
  else
    npm publish --loglevel warn "./registry-$name-$version.tgz"
  fi
done
