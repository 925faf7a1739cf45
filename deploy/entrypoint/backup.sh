# shellcheck shell=bash disable=SC2154 # data.sh assigns the data directory.
# Saves a snapshot of every broker as DIRECTORY/TIME/STORE_ID.rdb, and puts one onto an empty volume. See docs/kubernetes.md.
# The backup finds the fleet as a service does. redis-cli gets FLOTA_PASSWORD or FLOTA_PASSWORD_FILE, and FLOTA_TLS_CA,
# FLOTA_TLS_CERT and FLOTA_TLS_KEY. FLOTA_BACKUP_OWNER reserves the directory for one fleet.
#
# A message that a drain moves can miss the snapshots of both brokers. So a connection to each broker WATCHes its drain marks
# from before the first snapshot until after the last, which also reveals a drain that was cancelled in between.

readonly STORE_KEY=streaming:mq:store DRAIN_MARK=streaming:mq:draining
readonly BACKUP_REPLY_SECONDS=60
backup_scratch=''
# By a broker's address.
declare -A store_of=() watcher_of=()
declare -A namespaces=()

# run_backup DIRECTORY KEEP
run_backup() {
  [[ $# == 2 && $2 =~ ^[1-9][0-9]{0,4}$ ]] ||
    refuse "backup needs a directory and the number of backups to keep" "use arguments such as: backup /backup 24"
  require_writable "$1" "mount a volume there"
  configure_backup_client
  lock_data_dir "$(realpath -- "$1")" 0 || fail_backup "another backup is writing to ${1@Q}" "wait until it has ended"
  reserve_backup_dir
  local name address namespace
  name=$(date --utc +%Y%m%dT%H%M%S.%3NZ) backup_scratch=$data_dir/.partial
  rm -rf "$backup_scratch"
  trap 'rm -rf "$backup_scratch"' EXIT
  trap '' PIPE
  umask 007
  mkdir -p "$backup_scratch/$name"

  read_roster ''
  ((${#store_of[@]} > 0)) || fail_backup "the roster is empty" "set FLOTA_BOOTSTRAP here and on the brokers"
  for address in "${!store_of[@]}"; do watch_drain_marks "$address"; done
  # A stopped broker stays only in the rosters of the namespaces in which it has messages.
  for namespace in "${!namespaces[@]}"; do read_roster "$namespace"; done
  for address in "${!store_of[@]}"; do save_snapshot "$address" "$name/${store_of[$address]}.rdb"; done
  for address in "${!store_of[@]}"; do check_watcher "$address" after; done
  # The first answer may have come from a new broker, whose copy of the roster was not complete yet.
  read_roster ''
  publish_backup "$name" "$2"
}

# run_restore FILE
run_restore() {
  (($# == 1)) || refuse "restore needs one snapshot" "use an argument such as: restore /backup/latest/STORE_ID.rdb"
  if ! format_of "$1" >/dev/null; then
    compgen -G "${1%/*/*}/*/*.rdb" >&2 || true
    refuse "${1@Q} is not a snapshot that user $EUID can read" "choose a file of a backup; any that exist are listed above"
  fi
  configure_data_dir
  require_writable "$data_root" "mount a volume there, or set FLOTA_DATA_DIR"
  if ! lock_data_dir "$data_root" 0 || has_files "$data_root" 'appendonly*' dump.rdb 'slot-*'; then
    refuse "the volume ${data_root@Q} belongs to a broker, whose messages would be lost" "restore onto a new volume"
  fi
  cp -- "$1" "$data_root/.restoring"
  sync "$data_root/.restoring"
  mv "$data_root/.restoring" "$data_root/dump.rdb"
  log "restored ${1@Q}; start a broker on this volume"
}

configure_backup_client() {
  local secret ca cert key
  read_secret_file secret FLOTA_PASSWORD_FILE
  read_file_path ca FLOTA_TLS_CA
  read_file_path cert FLOTA_TLS_CERT
  read_file_path key FLOTA_TLS_KEY
  configure_client "${secret:-${FLOTA_PASSWORD:-}}" "$ca" "$cert" "$key"
}

# A copy of a fleet has the original's name and store ids, so only the operator can say whose backups these are.
reserve_backup_dir() {
  local owner recorded file=$data_dir/.owner
  read_text owner FLOTA_BACKUP_OWNER
  if [[ -s $file ]]; then
    recorded=$(<"$file")
    [[ $recorded == "$owner" ]] ||
      fail_backup "${data_dir@Q} holds the backups of ${recorded@Q}, but $(shown FLOTA_BACKUP_OWNER)" \
        "give this fleet a backup volume of its own; if it replaces that fleet, delete ${file@Q}"
  elif [[ -n $owner ]]; then
    echo "$owner" >"$file"
  fi
}

# read_roster NAMESPACE: fails unless every member is in service. The first call fills store_of.
read_roster() {
  local lines line address state store known=${#store_of[@]}
  lines=$(FLOTA_NAMESPACE=$1 flota roster --json) || fail_backup "cannot read the roster: $lines" "run flota doctor"
  [[ -n $lines ]] || return 0
  while IFS= read -r line; do
    address=$(json_text "$line" address) state=$(json_text "$line" state) store=$(json_text "$line" store_id)
    [[ $state != draining ]] || fail_drained "$address"
    [[ $state == ready || $state == full ]] || fail_backup "the broker $address is $state" \
      "start or restore it; if it is gone for good, run: flota roster remove $address${1:+ --namespace ${1@Q}}"
    if ((known > 0)); then
      [[ -n ${store_of[$address]:-} ]] || fail_backup "the broker $address has just joined" "repeat the backup"
    else
      [[ $store =~ ^[A-Za-z0-9-]+$ && " ${store_of[*]} " != *" $store "* ]] ||
        fail_backup "the broker $address has no store id of its own: ${store@Q}" "see docs/identity.md"
      store_of[$address]=$store
    fi
  done <<<"$lines"
}

# json_text OBJECT FIELD
json_text() {
  [[ ! $1 =~ [{,]\"$2\":\"([^\"]*)\" ]] || echo "${BASH_REMATCH[1]}"
}

# watch_drain_marks ADDRESS: in every database and namespace.
watch_drain_marks() {
  local watcher info database stores store mark
  : >"$backup_scratch/$1"
  exec {watcher}> >(exec {data_lock}>&- && client 0 "$1" &>>"$backup_scratch/$1")
  watcher_of[$1]=$watcher
  tell_watcher "$1" 'CLIENT SETNAME flota-backup'
  info=$(client "$BACKUP_REPLY_SECONDS" "$1" INFO 2>&1) || true
  has_line "$info" role:master || fail_backup "$1 does not answer as a primary: ${info%%$'\n'*}" "run flota doctor"
  while read -r database; do
    stores=$(scan_stores "$1" "$database") || fail_backup "cannot list the namespaces of $1" "run flota doctor"
    tell_watcher "$1" "SELECT $database"
    while IFS= read -r store; do
      mark=$(quoted "${store%"$STORE_KEY"}$DRAIN_MARK")
      tell_watcher "$1" "WATCH $mark" "EXISTS $mark"
      [[ $database != 0 || $store != ?*":$STORE_KEY" ]] || namespaces[${store%":$STORE_KEY"}]=1
    done <<<"$stores"
  done < <(sed -n 's/^db\([0-9]*\):keys=.*/\1/p' <<<"$info")
  check_watcher "$1" before
}

# scan_stores ADDRESS DATABASE: redis-cli --scan would need a round trip for every ten keys.
scan_stores() {
  local cursor='' reply
  until [[ $cursor == 0 ]]; do
    mapfile -t reply < <(client "$BACKUP_REPLY_SECONDS" "$1" -n "$2" SCAN "${cursor:-0}" MATCH "*$STORE_KEY" COUNT 10000)
    cursor=${reply[0]:-}
    [[ $cursor =~ ^[0-9]+$ ]] || return 1
    [[ -z ${reply[1]:-} ]] || printf '%s\n' "${reply[@]:1}"
  done
}

# tell_watcher ADDRESS COMMAND...
tell_watcher() {
  printf '%s\n' "${@:2}" >&"${watcher_of[$1]}" || fail_backup "lost the connection to $1" "repeat the backup"
}

# check_watcher ADDRESS LABEL: the flag d shows that a watched key has changed. A full server would refuse MULTI and EXEC.
check_watcher() {
  local line replies=$backup_scratch/$1 end=$((SECONDS + BACKUP_REPLY_SECONDS))
  tell_watcher "$1" 'CLIENT INFO' "ECHO $2"
  while ((SECONDS < end)); do
    while IFS= read -r line; do
      [[ $line != 1 && ! $line =~ \ flags=[A-Za-z]*d ]] || fail_drained "$1"
      case $line in
        "$2") return 0 ;;
        '' | OK | 0 | before | id=*' name=flota-backup '*) ;;
        # redis-cli reconnects silently, without the name.
        *) fail_backup "lost the connection that watches $1 for drains: $line" "repeat the backup when no broker restarts" ;;
      esac
    done <"$replies"
    sleep 0.1
  done
  fail_backup "$1 did not answer within $BACKUP_REPLY_SECONDS s" "run flota doctor"
}

# save_snapshot ADDRESS FILE
save_snapshot() {
  local output
  log "saving $1 as $2"
  output=$(client 0 "$1" --rdb "$backup_scratch/$2" 2>&1) ||
    fail_backup "cannot save $1: ${output##*$'\n'}" "check the broker's log, and the free space in ${data_dir@Q}"
}

# publish_backup NAME KEEP
publish_backup() {
  local old index
  shopt -s nullglob
  old=("$data_dir"/2[0-9][0-9][0-9][01][0-9][0-3][0-9]T??????.???Z)
  mv -T "$backup_scratch/$1" "$data_dir/$1"
  ln -sfT "$1" "$data_dir/latest"
  sync --file-system "$data_dir"
  # The exit trap deletes them, so that no half-deleted backup has a name.
  for ((index = 0; index <= ${#old[@]} - $2; index++)); do mv "${old[index]}" "$backup_scratch/"; done
  log "the backup $1 is complete"
}

fail_drained() {
  fail_backup "a drain of $1 can move messages past the snapshots" "repeat the backup when that broker is stopped or back in service"
}

# fail_backup PROBLEM REMEDY
fail_backup() {
  (refuse "no backup was made: $1" "$2") || exit 1
}
