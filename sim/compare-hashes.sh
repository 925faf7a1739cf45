#!/usr/bin/env bash
# Compares the trace hashes of two builds of flota-sim, in both fidelities. A refactoring must not change any.
#
# Usage: sim/compare-hashes.sh OLD_BINARY NEW_BINARY [SCENARIO...]
# The default is every scenario of OLD_BINARY except `large`. SEEDS sets the range of seeds (default 0..20).
# Exit status: 0 if all hashes are equal, 1 if any differ, 2 if a comparison could not be made.
set -euo pipefail

if [[ $# -lt 2 ]]; then
  echo "usage: $0 OLD_BINARY NEW_BINARY [SCENARIO...]" >&2
  exit 2
fi
old=$1 new=$2
shift 2
scenarios=("$@")
if [[ ${#scenarios[@]} -eq 0 ]]; then
  listed=$("$old" scenarios) || exit 2
  mapfile -t scenarios < <(awk '$1 != "large" { print $1 }' <<<"$listed")
fi

# Prints one line per seed. A run that violates an invariant (status 1) still has a hash.
hashes() {
  local output status=0
  output=$("$@" --seeds "${SEEDS:-0..20}" --json) || status=$?
  if [[ $status -gt 1 ]] || ! grep -o '"seed".*"hash":"[0-9a-f]*"' <<<"$output"; then
    echo "no hashes from: $*" >&2
    return 2
  fi
}

result=0
for scenario in "${scenarios[@]}"; do
  for full in "" --full; do
    arguments=("$scenario" ${full:+"$full"})
    before=$(hashes "$old" run "${arguments[@]}")
    after=$(hashes "$new" run "${arguments[@]}")
    if diff <(echo "$before") <(echo "$after"); then
      echo "equal      ${arguments[*]}"
    else
      echo "DIFFERENT  ${arguments[*]}"
      result=1
    fi
  done
done
exit "$result"
