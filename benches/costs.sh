#!/usr/bin/env bash
# Instructions and allocations per stage of a message's way, against those in costs.txt. Unlike times they are the same on
# a busy machine.
#
#     benches/costs.sh             prints the table; fails if a stage has become more than a tenth dearer
#     benches/costs.sh --update    makes what is now the baseline: say in the commit why it changed
#
# Needs valgrind. Each stage runs twice; the difference between the runs is free of what comes before and after. Another
# compiler makes other instructions, so with another one than the baseline's nothing fails.
set -euo pipefail
shopt -s inherit_errexit
cd "$(dirname "$0")/.."

readonly BASELINE=benches/costs.txt
readonly FEWER=2000 MORE=6000
readonly STAGES=(parse hear submit scan_stored stored scan_entry deliver ack)

# Copying memory takes other instructions on other processors, unless it is kept from using what only some of them have.
export GLIBC_TUNABLES=glibc.cpu.hwcaps=-AVX2,-AVX_Fast_Unaligned_Load,-ERMS

main() {
  local compiler stage now before verdict=0
  command -v valgrind >/dev/null || { echo "costs.sh: valgrind is not installed" >&2; exit 2; }
  cargo build --quiet --release -p flota-benches --bin stages
  compiler="$(rustc --version) for $(rustc --version --verbose | sed -n 's/^host: //p')"
  if [[ ${1:-} == --update ]]; then
    now=$(for stage in "${STAGES[@]}"; do cost "$stage"; done)
    printf '# %s\n# stage, instructions, allocations per 1000\n%s\n' "$compiler" "$now" | tee "$BASELINE"
    return
  fi
  printf '%-12s %13s %8s %18s %8s\n' stage instructions before allocations/1000 before
  for stage in "${STAGES[@]}"; do
    now=$(cost "$stage")
    before=$(grep "^$stage " "$BASELINE") || { echo "costs.sh: $BASELINE has no $stage: run it with --update" >&2; exit 2; }
    compare "$now" "$before" || verdict=1
  done
  if [[ $verdict -ne 0 ]] && ! grep -qxF "# $compiler" "$BASELINE"; then
    echo "NOT JUDGED: the baseline was made by $(sed -n '1s/# //p' "$BASELINE"), this is $compiler"
    verdict=0
  fi
  return $verdict
}

# The stage's name and what it costs, as a line of the baseline.
cost() {
  local fewer more
  fewer=$(count "$1" $FEWER)
  more=$(count "$1" $MORE)
  read -ra fewer <<<"$fewer"
  read -ra more <<<"$more"
  echo "$1 $(((more[0] - fewer[0]) / (MORE - FEWER))) $(((more[1] - fewer[1]) * 1000 / (MORE - FEWER)))"
}

# Instructions and allocations of one run.
count() {
  local log allocations program=${CARGO_TARGET_DIR:-target}/release/stages
  log=$(mktemp)
  if ! allocations=$(valgrind --tool=callgrind --callgrind-out-file=/dev/null --log-file="$log" "$program" "$1" "$2"); then
    cat "$log" >&2
    return 2
  fi
  echo "$(sed -n 's/.*Collected : \([0-9]*\).*/\1/p' "$log") $allocations"
  rm "$log"
}

# A tenth more is let through, and two allocations in a thousand.
compare() {
  local stage instructions allocations before_instructions before_allocations over=
  read -r stage instructions allocations <<<"$1"
  read -r _ before_instructions before_allocations <<<"$2"
  if ((instructions * 10 > before_instructions * 11 || allocations * 10 > before_allocations * 11 + 20)); then over=DEARER; fi
  printf '%-12s %13d %8d %18d %8d  %s\n' \
    "$stage" "$instructions" "$before_instructions" "$allocations" "$before_allocations" "$over"
  [[ -z $over ]]
}

main "$@"
