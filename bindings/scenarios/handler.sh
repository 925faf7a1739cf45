#!/bin/sh
# The handler of `flota consume --exec`, which records jobs as the actor "rust". Usage: handler.sh LEDGER GATE
# A job with the field wait_until waits for the file GATE.
set -eu
ledger=$1 gate=$2 body=$(cat)

record() {
  printf '{"event":"%s","actor":"rust","body":%s,"id":"%s","attempt":%s,"broker":"%s"}\n' \
    "$1" "$body" "$FLOTA_ID" "$FLOTA_ATTEMPT" "$FLOTA_BROKER" >>"$ledger"
}

record start
case $body in
*'"wait_until"'*) until [ -e "$gate" ]; do sleep 0.1; done ;;
*) sleep 0.02 ;;
esac
record end
