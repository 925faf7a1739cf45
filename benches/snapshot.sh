#!/usr/bin/env bash
# Times reading 1,000 topics of 8 partitions from one local server, against an earlier build's `flota topics`.
#
#     benches/snapshot.sh BASELINE_FLOTA CURRENT_FLOTA [ROUNDS]
#
# Both should be release builds. Each partition has one group and one undelivered message. The commands take turns, and
# the table gives their medians. Needs redis-server, redis-cli, curl and python3.
set -euo pipefail
shopt -s inherit_errexit

[[ $# -ge 2 ]] || { echo "usage: $0 BASELINE_FLOTA CURRENT_FLOTA [ROUNDS]" >&2; exit 2; }
readonly BASELINE=$1 CURRENT=$2 ROUNDS=${3:-7}
folder=$(mktemp -d)
started=()
trap 'kill "${started[@]}" 2>/dev/null; wait; rm -rf "$folder"' EXIT

main() {
  local round name
  port=$(free_port)
  export FLOTA_BROKERS=127.0.0.1:$port
  redis-server --bind 127.0.0.1 --port "$port" --save "" --dir "$folder" >/dev/null &
  started+=($!)
  wait_until redis-cli -p "$port" ping
  fill
  [[ $(lag "$BASELINE") == 8000 && $(lag "$CURRENT") == 8000 ]] || { echo "a build reports a wrong lag" >&2; exit 1; }
  for ((round = 0; round < ROUNDS; round++)); do
    elapsed_ms "$BASELINE" topics >>"$folder/baseline topics"
    elapsed_ms "$CURRENT" topics >>"$folder/current topics"
    dashboard_ms >>"$folder/dashboard snapshot"
  done
  printf '%-20s %10s %8s %8s %9s\n' "" "median ms" least most speed-up
  for name in "baseline topics" "current topics" "dashboard snapshot"; do
    sort -n "$folder/$name" | awk -v name="$name" -v base="$(median "$folder/baseline topics")" \
      '{ ms[NR] = $1 } END { m = ms[int((NR + 1) / 2)]; printf "%-20s %10d %8d %8d %9.1f\n", name, m, ms[1], ms[NR], base / m }'
  done
}

fill() {
  redis-cli -p "$port" eval "
    for t = 1, 1000 do
      redis.call('HSET', 'streaming:mq:topic:t' .. t .. ':meta', 'partitions', 8, 'version', 1)
      redis.call('HSET', 'streaming:mq:topic:t' .. t .. ':groups', 'g', '1 live 0')
      for p = 0, 7 do
        local key = 'stream:topic:t' .. t .. ':p:' .. p
        redis.call('XGROUP', 'CREATE', key, 'g', '0', 'MKSTREAM')
        redis.call('XADD', key, '*', 'payload', 'x')
      end
    end" 0 >/dev/null
}

lag() {
  "$1" topics --json | python3 -c 'import json, sys; print(sum(json.loads(line)["lag"] for line in sys.stdin))'
}

# The whole process, including its start and its output.
elapsed_ms() {
  local began=${EPOCHREALTIME/[.,]/}
  "$@" >/dev/null
  echo $(((${EPOCHREALTIME/[.,]/} - began) / 1000))
}

# The first snapshot of a new dashboard, which also reads the server figures and the counters for rates.
dashboard_ms() {
  local listen
  listen=127.0.0.1:$(free_port)
  "$CURRENT" dash --listen "$listen" --interval 1m --quiet >/dev/null &
  started+=($!)
  sleep 1
  wait_until curl --noproxy '*' -sf "http://$listen/readyz"
  curl --noproxy '*' -sf "http://$listen/metrics" | awk '$1 == "flota_snapshot_duration_seconds" { print $2 * 1000 }'
  kill "${started[-1]}"
  wait "${started[-1]}" || true
  unset 'started[-1]'
}

median() {
  sort -n "$1" | sed -n "$(((ROUNDS + 1) / 2))p"
}

free_port() {
  python3 -c 'import socket; s = socket.socket(); s.bind(("127.0.0.1", 0)); print(s.getsockname()[1])'
}

wait_until() {
  for _ in {1..300}; do
    if "$@" >/dev/null 2>&1; then return; fi
    sleep 0.1
  done
  echo "timed out: $*" >&2
  return 1
}

main
