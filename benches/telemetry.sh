#!/usr/bin/env bash
# Measures what the feature `metrics` costs, in instructions per message through the real client and one Redis server.
#
#     benches/telemetry.sh [WORKLOAD...]    prints the table; fails if metrics add more than 5% to a workload
#
# Needs valgrind and redis-server. Each workload runs with two message counts, and the difference between the runs is free
# of startup and shutdown. Batch sizes depend on timing, so each figure is the median of ROUNDS (default 3) such pairs.
#
# Bodies have 100 bytes, handlers are empty, and the exporter's work is included. Without the feature, the metrics code
# is not compiled.
#
# These workloads are fast enough for the histograms to be sampled. Below 256 messages a second, the duration of every
# message is recorded, so the ratio can exceed the limit.
set -euo pipefail
shopt -s inherit_errexit
cd "$(dirname "$0")/.."

readonly ROUNDS=${ROUNDS:-3} LIMIT_PERCENT=5
readonly RELEASE=${CARGO_TARGET_DIR:-target}/release

# The same C library settings as in costs.sh.
export GLIBC_TUNABLES=glibc.cpu.hwcaps=-AVX2,-AVX_Fast_Unaligned_Load,-ERMS

main() {
  local workloads=("$@") workload off unused on note status=0
  ((${#workloads[@]} > 0)) || workloads=(send send_all send_serial run subscribe)
  command -v valgrind >/dev/null || { echo "telemetry.sh: valgrind is not installed" >&2; exit 2; }
  build off ''
  build on metrics
  printf '%-12s %12s %12s %6s %12s %6s\n' workload 'feature off' 'no recorder' ratio Prometheus ratio
  for workload in "${workloads[@]}"; do
    off=$(per_message off none "$workload")
    unused=$(per_message on none "$workload")
    on=$(per_message on prometheus "$workload")
    note=
    if ((on * 100 > off * (100 + LIMIT_PERCENT))); then note="  more than $LIMIT_PERCENT%" status=1; fi
    printf '%-12s %12d %12d %6s %12d %6s%s\n' \
      "$workload" "$off" "$unused" "$(ratio "$unused" "$off")" "$on" "$(ratio "$on" "$off")" "$note"
  done
  return $status
}

# build NAME FEATURES
build() {
  "${CARGO:-cargo}" build --quiet --release -p flota-benches --bin telemetry --features "$2"
  cp "$RELEASE/telemetry" "$RELEASE/telemetry-$1"
}

# per_message BUILD RECORDER WORKLOAD
per_message() {
  local fewer=10000 more=40000 round low high results=()
  if [[ $3 == send_serial ]]; then fewer=1000 more=7000; fi
  for ((round = 0; round < ROUNDS; round++)); do
    low=$(instructions "$@" $fewer)
    high=$(instructions "$@" $more)
    results+=($(((high - low) / (more - fewer))))
  done
  printf '%s\n' "${results[@]}" | sort -n | sed -n "$(((ROUNDS + 1) / 2))p"
}

# instructions BUILD RECORDER WORKLOAD MESSAGES
instructions() {
  local log
  # The program forks to start the server, and the child's count must not appear in the log.
  log=$(valgrind --tool=callgrind --callgrind-out-file=/dev/null --child-silent-after-fork=yes \
    "$RELEASE/telemetry-$1" "${@:2}" 2>&1) || { echo "$log" >&2; return 2; }
  sed -n 's/.*Collected : \([0-9]*\).*/\1/p' <<<"$log"
}

ratio() {
  local thousandths=$((($1 * 1000 + $2 / 2) / $2))
  printf '%d.%03d' $((thousandths / 1000)) $((thousandths % 1000))
}

main "$@"
