#!/bin/sh
# Installs Redis 6.2, Redis 8 and Valkey 9 from conda-forge, each in a subfolder of FOLDER, and prints their paths. Servers
# that are already there are kept. Redis 7.0 comes from Debian's redis-server package, through PATH.
#
#   sim/servers.sh FOLDER
#   FLOTA_SERVERS=FOLDER cargo test --workspace --all-features --test sim differential::
#   FLOTA_SERVERS=FOLDER cargo test --workspace --all-features --test live smoke::
set -eu

folder=${1:?"usage: $0 FOLDER"}
mkdir -p "$folder"
folder=$(cd "$folder" && pwd)

install_server() { # SUBFOLDER PACKAGE VERSION
    prefix=$folder/$1
    server=$prefix/bin/$2
    if ! "$server" --version >/dev/null 2>&1; then
        if ! command -v micromamba >/dev/null; then
            echo "$0: cannot install $2 $3: micromamba is not in PATH (see https://mamba.readthedocs.io)" >&2
            exit 1
        fi
        # An interrupted installation leaves a folder that micromamba refuses.
        rm -rf "$prefix"
        micromamba create --yes --quiet --prefix "$prefix" --override-channels --channel conda-forge "$2=$3" >&2
        "$server" --version >/dev/null
    fi
    echo "$server"
}

# The differential test compares exact replies, so minor versions are fixed.
install_server redis-6.2 redis-server 6.2
install_server redis-8 redis-server 8.8
install_server valkey-9 valkey-server 9.1
