#!/usr/bin/env bash
# Measures the published figures, saves them in benches/results, and regenerates the pages that show them.
#
#   benches/measure.sh [SUITE...]                  builds and measures these suites, or all
#   benches/measure.sh --resume [SUITE...]         skips the suites that have results for this commit and processor
#   benches/measure.sh --build [SUITE...]          only builds and installs
#   benches/measure.sh --trial FOLDER [SUITE...]   runs the last build briefly, on any tree and machine, and writes
#                                                  the results and pages into FOLDER
#
# A suite that fails keeps its earlier results, and the other suites still run. PYTHON names the interpreter to measure.
set -euo pipefail
shopt -s inherit_errexit

readonly SUITES=(rust node python e2e peers tls nats scale fleet crowd controls http bootstrap drain order)
# What can change a result. Pages and results may be edited and committed during a run.
readonly SOURCES=(. ':!*.md' ':!docs' ':!benches/results')
readonly BUSY_PERCENT=5

main() {
  local suite suites=() failed=()
  mode=measure root=.
  case ${1:-} in
    --resume | --build) mode=${1#--}; shift ;;
    --trial) mode=trial root=$(realpath -m "${2:?give a folder}"); shift 2 ;;
    -h | --help) sed -n '2,/^set/s/^# \?//p' "$0"; echo "Suites: ${SUITES[*]}"; return ;;
  esac
  cd "$(dirname "$0")/.."
  prepare_environment
  commit=$(source_commit)
  processor=$(LC_ALL=C lscpu | sed -n 's/^Model name: *//p' | head -1)
  (($#)) || set -- "${SUITES[@]}"
  for suite; do
    [[ " ${SUITES[*]} " == *" $suite "* ]] || fail "unknown suite $suite; choose from ${SUITES[*]}"
    if [[ $mode == resume ]] && is_current "$suite"; then echo "$suite: already measured"; else suites+=("$suite"); fi
  done
  case $mode in
    build) build "${suites[@]}"; return ;;
    trial) copy_pages ;;
    *) require_commit; build "${suites[@]}" ;;
  esac
  for suite in "${suites[@]}"; do
    [[ $mode == trial ]] || { require_commit; require_idle; }
    if run "$suite"; then save "$suite"; else failed+=("$suite"); fi
  done
  ((${#failed[@]} == 0)) || echo "measure.sh: these suites failed: ${failed[*]}" >&2
  "$bench" publish --root "$root"
  ((${#failed[@]} == 0))
}

# Sets the `program`, the `arguments` and the `PATH` of a suite.
choose() {
  local full='' short='' always=''
  program=("$bench" "$1" --json) PATH=$usual_path
  # ChasquiMQ needs Redis 8.6, and both packages use the same server. Their proxy is a command of flota-benches.
  [[ $1 != node && $1 != python ]] || PATH=$target/servers/redis-8/bin:$target/release:$PATH
  case $1 in
    rust) full='--rounds 7' short='--rounds 1 --messages 1000' ;;
    node) program=(node bindings/node/bench/run.mjs) full='--rounds 3 --millions 10' short='--rounds 1 --quick' ;;
    python)
      program=("$venv/bin/python" bindings/python/bench/run.py)
      full='--rounds 3 --millions 10' short='--rounds 1 --quick' ;;
    e2e) always='--contenders raw-usual,raw-64,flota,flota-64' full='--rounds 5' short='--rounds 1 --messages 1000' ;;
    peers)
      program=("$bench" e2e --peers --json)
      always='--contenders flota,shove,apalis,bullmq,bullmq-rust,imqueue --rows send,consume,latency'
      full='--rounds 3 --messages 50000' short='--rounds 1 --messages 1000' ;;
    tls | nats | scale) full='--rounds 3' short='--rounds 1 --messages 1000' ;;
    fleet) full='--rounds 3' short='--rounds 1 --pairs 1 --seconds 0.05' ;;
    crowd)
      always='--rows topic-500,partitions-50,list-500,idle-60,p99,capped,cpu' short='--seconds 0.1 --max-workers 5' ;;
    controls)
      always='--rows binding-2000,binding-permits,loose-4,fair-latency,fair-sort,fair-1,fair-4,pool,tracked'
      full='--rounds 3' short='--rounds 1 --seconds 0.5 --workers 3' ;;
    http) program+=(--flota "$FLOTA_BIN") full='--rounds 7' short='--rounds 1 --seconds 0.2' ;;
    bootstrap) program+=(--flota "$FLOTA_BIN") always='--rows join,follow-64,send' ;;
    drain) program=(python3 deploy/bench/drain.py) always='--runs 1' full='--sizes 30000 300000' short='--sizes 500 5000' ;;
    order) program=(python3 deploy/bench/order.py) full='--runs 2' short='--runs 1' ;;
  esac
  [[ $mode != trial ]] || full=$short
  read -ra arguments <<<"$always $full"
}

prepare_environment() {
  # The caller's settings must change neither the release profile nor the clients.
  unset RUSTFLAGS CARGO_ENCODED_RUSTFLAGS "${!CARGO_PROFILE_RELEASE_@}" "${!FLOTA_@}"
  target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
  bench=$target/release/flota-benches venv=$target/bench-venv
  # Debian puts nats-server in /usr/sbin.
  export PATH=$PATH:/usr/sbin FLOTA_BIN=$target/release/flota CARGO_INCREMENTAL=0 PYTHONDONTWRITEBYTECODE=1
  usual_path=$PATH
  need cargo jq lscpu redis-cli redis-server setpriv taskset
  (($(nproc) >= 2)) || fail "the benchmarks need two cores"
  output=$(mktemp)
  trap 'rm -f "$output"' EXIT
}

build() {
  local suite peers=(cargo build --locked --release --manifest-path benches/peers/Cargo.toml --target-dir benches/peers/target)
  cargo build --locked --release -p flota-benches --bin flota-benches
  for suite; do
    case $suite in
      rust | controls) "${peers[@]}" -p flota-peers ;;
      peers) need node npm; "${peers[@]}" -p flota-peers ;;
      nats) need nats-server; "${peers[@]}" -p flota-peer-nats ;;
      # Separately, so that the command gets the same features as in a release.
      http | bootstrap | drain | order) cargo build --locked --release -p flota ;;&
      drain | order) need python3 ;;
      node | python) sim/servers.sh "$target/servers" >/dev/null ;;&
      node)
        need node npm
        [[ -d bindings/node/node_modules ]] || npm ci --prefix bindings/node --no-audit --no-fund
        CARGO_TARGET_DIR=$target/bindings npm run build --prefix bindings/node ;;
      python)
        "${PYTHON:-python3}" -m venv --clear "$venv"
        CARGO_TARGET_DIR=$target/bindings "$venv/bin/pip" install --quiet --disable-pip-version-check ./bindings/python \
          --requirement bindings/python/bench/requirements.txt
        "$venv/bin/pip" install --quiet --disable-pip-version-check --no-deps \
          --requirement bindings/python/bench/requirements-no-deps.txt ;;
    esac
  done
}

copy_pages() {
  [[ ! $root -ef . ]] || fail "a trial must not write into the checkout; give another folder"
  mkdir -p "$root"
  cp -r --parents --update README.md docs/performance.md docs/performance benches/results "$root"
}

# A rate that is not a number is `null` in JSON.
run() {
  choose "$1"
  echo "$1: measuring"
  SECONDS=0
  timeout --foreground 30m "${program[@]}" "${arguments[@]}" >"$output" &&
    jq --slurp --exit-status 'length > 0 and all(.ratio != null or (has("ratio") | not))' "$output" >/dev/null
}

save() {
  local file=$root/benches/results/$1.jsonl seconds=$SECONDS is_virtual=false
  [[ $mode == trial ]] || require_commit
  ! grep -qw hypervisor /proc/cpuinfo || is_virtual=true
  versions "$1" | jq --raw-input --null-input --compact-output --arg commit "$commit" --arg date "$(date -u +%F)" \
    --arg processor "$processor" --argjson cores "$(nproc)" --argjson is_virtual "$is_virtual" \
    --arg arguments "${arguments[*]}" --argjson seconds "$seconds" \
    '$ARGS.named + {tools: [inputs | split(" ") | {(.[0]): .[1]}] | add}' | cat - "$output" >"$file.new"
  mv "$file.new" "$file"
  echo "$1: saved after $seconds s"
}

# Prints a name and a version on each line.
versions() {
  rustc --version
  redis-server --version | sed 's/.* v=/redis-server /'
  case $1 in
    rust | peers | controls) crates shove apalis-redis bullmq-official ;;&
    node | peers)
      node --print '"node " + process.versions.node'
      jq --raw-output '.dependencies | to_entries[] | "\(.key) \(.value)"' benches/peers/node/package.json ;;
    nats) crates async-nats; nats-server --version | sed 's/: v/ /' ;;
    python) "$venv/bin/python" --version; sed -n 's/==/ /p' bindings/python/bench/requirements*.txt ;;
  esac
}

crates() {
  local name
  for name; do cargo pkgid --manifest-path benches/peers/Cargo.toml "$name" | sed 's/.*#//; s/@/ /'; done
}

is_current() {
  local file=benches/results/$1.jsonl
  [[ -f $file && $(head -1 "$file" | jq --raw-output '"\(.commit) \(.processor)"') == "$commit $processor" ]]
}

source_commit() {
  git log -1 --format=%H -- "${SOURCES[@]}"
}

require_commit() {
  local changes
  changes=$(git status --porcelain -- "${SOURCES[@]}")
  [[ -z $changes ]] || fail "commit these changes first:"$'\n'"$changes"
  [[ $(source_commit) == "$commit" ]] || fail "the sources have changed since the build; start again"
}

# The load average would still show the previous suite, so this samples the CPU time. Stolen time counts as busy.
require_idle() {
  local busy
  sync
  for _ in {1..20}; do
    busy=$({ head -1 /proc/stat; sleep 3; head -1 /proc/stat; } |
      awk '{ all = $2 + $3 + $4 + $5 + $6 + $7 + $8 + $9 - all; idle = $5 - idle } END { print int(100 - 100 * idle / all) }')
    ((busy > BUSY_PERCENT)) || return 0
  done
  fail "the machine is $busy% busy; stop other work, and continue with --resume"
}

need() {
  local name
  for name; do command -v "$name" >/dev/null || fail "$name is not installed"; done
}

fail() {
  echo "measure.sh: $1" >&2
  exit 1
}

main "$@"
