# shellcheck shell=bash
# Runs steps and reports on them. The step NAME is the function `step_NAME`. A lane is a list of steps that run one after
# another in the background.

scratch=$(mktemp -d)
mkdir "$scratch/steps"
touch "$scratch/order"
# The process id of each running lane, which is also the id of its process group.
declare -A lanes=()

trap finish EXIT
trap 'exit 130' INT
trap 'exit 143' TERM HUP

# Runs steps in the foreground, with their output as it comes.
run_steps() {
  local name
  for name in "$@"; do
    printf '\n=== %s\n' "$name"
    run_step "$name"
  done
}

# Usage: start_lane STEP...
# The output of each step is printed when the step ends.
start_lane() {
  set -m
  run_lane "$@" </dev/null &
  lanes[$!]=$*
  set +m
}

run_lane() {
  local name
  # Without job control, everything that a step starts stays in the lane's process group.
  set +m
  for name in "$@"; do
    echo "started $name at $SECONDS s"
    run_step "$name" >"$scratch/steps/$name.log" 2>&1
    print_log "$name"
  done
}

# Call this only as a plain command: inside a condition, `set -e` would not apply to the step.
run_step() {
  step=$1
  local began=$SECONDS
  echo "$step" >>"$scratch/order"
  echo "$BASHPID $began" >"$scratch/steps/$step.began"
  times >"$scratch/steps/$step.times"
  "step_$step"
  times >>"$scratch/steps/$step.times"
  echo $((SECONDS - began)) >"$scratch/steps/$step.seconds"
}

# The processor time of a step that has passed. Every second line of `times` has the user and system time of the children.
cpu_seconds() {
  awk -F '[ms ]+' '{ total[NR] = 60 * ($1 + $3) + $2 + $4 } END { printf "%d", total[4] - total[2] }' "$scratch/steps/$1.times"
}

# Usage: skip "WHAT: REASON". The table repeats WHAT.
skip() {
  echo "SKIPPED $1"
  printf ', SKIPPED %s' "${1%%:*}" >>"$scratch/steps/$step.skipped"
}

has_passed() {
  [[ -e $scratch/steps/$1.seconds ]]
}

# Waits until step $1 has passed, or without an argument until all lanes have. Exits when any lane fails.
wait_for_lanes() {
  local lane
  while [[ ${#lanes[@]} -gt 0 ]] && ! has_passed "${1:-}"; do
    # `wait -n` would miss a lane that ended before the call.
    for lane in "${!lanes[@]}"; do
      if kill -0 "$lane" 2>/dev/null; then continue; fi
      wait "$lane" || { failed=$lane; exit 1; }
      unset "lanes[$lane]"
    done
    sleep 0.5
  done
}

print_log() {
  # The lock keeps the logs of two lanes apart.
  { flock 9; printf '\n=== %s\n' "$1"; cat "$scratch/steps/$1.log"; } 9>"$scratch/print"
}

finish() {
  local status=$? name owner began table=()
  # A lane that is stopped as it starts still has this trap, and would delete the log of the step that failed.
  [[ $BASHPID -eq $$ ]] || exit "$status"
  trap '' INT TERM HUP
  set +e
  stop_lanes
  while read -r name; do
    read -r owner began <"$scratch/steps/$name.began"
    if has_passed "$name"; then
      table+=("$name" "$began" "$(<"$scratch/steps/$name.seconds")" "$(cpu_seconds "$name")")
      table+=("ok$(cat "$scratch/steps/$name.skipped" 2>/dev/null)")
    elif [[ $status -lt 128 && $owner == "${failed:-$$}" ]]; then
      table+=("$name" "$began" $((SECONDS - began)) - FAILED)
      if [[ -n ${failed:-} ]]; then print_log "$name"; fi
    else
      table+=("$name" "$began" $((SECONDS - began)) - stopped)
      # After an interruption, the log shows where a step was stuck.
      if [[ $status -ge 128 && $owner != "$$" ]]; then print_log "$name"; fi
    fi
  done <"$scratch/order"
  printf '\n%-14s %7s %7s %7s\n' step start seconds cpu
  if [[ ${#table[@]} -gt 0 ]]; then printf '%-14s %7d %7d %7s  %s\n' "${table[@]}"; fi
  printf '%-14s %15d\n' total "$SECONDS"
  rm -rf "$scratch"
  exit "$status"
}

# Gives the tests five seconds to stop their servers. SIGKILL then ends the rest, such as servers that a test has frozen.
stop_lanes() {
  local groups=("${!lanes[@]}") tries
  [[ ${#groups[@]} -gt 0 ]] || return 0
  groups=("${groups[@]/#/-}")
  kill -TERM -- "${groups[@]}"
  for ((tries = 0; tries < 50; tries++)); do
    kill -0 -- "${groups[@]}" || return 0
    sleep 0.1
  done
  kill -KILL -- "${groups[@]}"
} 2>/dev/null
