# shellcheck shell=bash disable=SC2154 # server.sh assigns persistence, and pair.sh peer_ip.
# Chooses and locks the data directory, and makes sure that the server loads the data in it.
# A switch to aof or both converts dump.rdb, after a trial load of it.

readonly MAX_SLOTS=1000
# Marks a slot whose broker was empty when it stopped.
readonly DRAINED=.drained
data_root='' data_dir='' data_slots='' data_lock=''

configure_data_dir() {
  read_path data_root FLOTA_DATA_DIR /data
  read_switch data_slots FLOTA_DATA_SLOTS off
}

open_data_dir() {
  mkdir -p "$data_root" 2>/dev/null || true
  require_writable "$data_root" "mount a volume there, or set FLOTA_DATA_DIR"
  require_writable "${TMPDIR:-/tmp}" "mount a tmpfs or an emptyDir there, or set TMPDIR"
  require_program flock "install util-linux"
  require_program setpriv "install util-linux"
  if [[ $data_slots == on ]]; then
    ! has_files "$data_root" 'appendonly*' dump.rdb ||
      refuse "FLOTA_DATA_SLOTS is on, so the server would ignore the data in ${data_root@Q}" \
        "move the files into the subdirectory slot-1, or unset FLOTA_DATA_SLOTS"
    claim_slot
  elif has_files "$data_root" 'slot-*'; then
    refuse "the server would ignore the slots in ${data_root@Q}" "set FLOTA_DATA_SLOTS=on, or use another volume"
  elif ! lock_data_dir "$data_root" 2; then
    refuse "another broker is using the data directory ${data_root@Q}" \
      "give each broker its own volume, or set FLOTA_DATA_SLOTS=on to share one"
  fi
  check_stored_format
  setting dir "$data_dir"
}

mark_drained() {
  [[ $data_slots == off ]] || touch "$data_dir/$DRAINED" || true
}

require_writable() {
  [[ -d $1 && -w $1 && -x $1 ]] || refuse "user $EUID cannot write to the directory ${1@Q}" \
    "$2; to give this user a volume, chown it or set fsGroup in Kubernetes"
}

# lock_data_dir DIRECTORY SECONDS: two servers would corrupt each other's files. The server inherits the lock.
lock_data_dir() {
  local status=0
  { exec {data_lock}>>"$1/.lock"; } 2>/dev/null ||
    refuse "user $EUID cannot write to ${1@Q}/.lock" "run chown -R $EUID on the directory"
  flock --wait "$2" --conflict-exit-code 99 "$data_lock" || status=$?
  if ((status == 99)); then
    exec {data_lock}>&-
    return 1
  fi
  [[ $status == 0 || $data_slots == off ]] ||
    refuse "the file system of ${1@Q} does not support locks" "give each broker its own volume, and unset FLOTA_DATA_SLOTS"
  data_dir=$1
}

# Takes a free subdirectory. Slots that may hold messages come first, so that a smaller fleet still serves them.
claim_slot() {
  local slot number
  for slot in "$data_root"/slot-*; do
    if [[ -d $slot && ! -e $slot/$DRAINED ]] && lock_data_dir "$slot" 0; then break; fi
  done
  for ((number = 1; number <= MAX_SLOTS; number++)); do
    [[ -z $data_dir ]] || break
    mkdir -p "$data_root/slot-$number"
    lock_data_dir "$data_root/slot-$number" 0 || true
  done
  [[ -n $data_dir ]] || refuse "all $MAX_SLOTS slots of ${data_root@Q} are in use" "use another volume"
  rm -f "$data_dir/$DRAINED"
  log "using the data directory $data_dir"
}

# The server loads either the append-only file or the snapshot, and ignores the other without a warning.
check_stored_format() {
  local has_aof=no
  if has_files "$data_dir" appendonly.aof 'appendonlydir/*'; then has_aof=yes; fi
  case $persistence:$has_aof in
    rdb:yes | off:yes)
      refuse "IMQ_PERSISTENCE is $persistence, so the server would ignore the append-only file in ${data_dir@Q}" \
        "set IMQ_PERSISTENCE=aof; to switch, run and stop the broker once with both, then delete appendonly* there"
      ;;
    aof:yes)
      # A replica keeps the snapshot of its last synchronisation.
      [[ ! -s $data_dir/dump.rdb || -n $peer_ip ]] || log "warning: ignoring ${data_dir@Q}/dump.rdb, because the server loads its \
append-only file; restore a snapshot onto an empty volume"
      ;;
    aof:no | both:no)
      [[ -s $data_dir/dump.rdb ]] || return 0
      convert_snapshot
      ;;
  esac
  if has_files "$data_dir" 'appendonlydir/*' && [[ $("${server_command[0]}" --version) == *' v=6.'* ]]; then
    refuse "Redis 6 would ignore the append-only files in ${data_dir@Q}/appendonlydir" "$OTHER_SERVER_REMEDY"
  fi
}

# has_files DIRECTORY PATTERN...
has_files() {
  local pattern file
  for pattern in "${@:2}"; do
    for file in "$1"/$pattern; do
      [[ ! -e $file ]] || return 0
    done
  done
  return 1
}
