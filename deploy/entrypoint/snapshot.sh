# shellcheck shell=bash disable=SC2154 # The other parts assign the server's command, its configuration and data_dir.
# Finds out whether the server can read a snapshot, by letting it try. redis-check-rdb cannot tell: that of Valkey 9 accepts
# snapshots that the server refuses.

readonly OTHER_SERVER_REMEDY="start the image that wrote this volume; to change the server, drain this broker into new ones \
with empty volumes. See \"Base images\" in docs/broker-image.md"

# A snapshot is a valid start of an append-only file. One that the server cannot read keeps its name, for the previous image.
# The server writes it anew, because it would read trailing bytes, such as the marker of `redis-cli --rdb -`, as commands.
convert_snapshot() {
  local output folder=$data_dir/.converting
  log "converting the snapshot dump.rdb to an append-only file"
  rm -rf "$folder"
  mkdir "$folder"
  if ! try_snapshot output "$data_dir/dump.rdb" "$folder"; then
    rm -rf "$folder"
    printf %s "$output" >&2
    [[ $output != *'DB loaded from disk'* ]] ||
      refuse "the server did not convert ${data_dir@Q}/dump.rdb, which is unchanged" \
        "see the server's log above; the volume needs room for a second copy"
    ! is_format_error "$output" || refuse "$(describe_format "$data_dir/dump.rdb")" "$OTHER_SERVER_REMEDY"
    refuse "the server did not load ${data_dir@Q}/dump.rdb, which is unchanged" \
      "see the server's log above; if the file is damaged, restore a backup"
  fi
  mv "$folder/dump.rdb" "$data_dir/appendonly.aof"
  rm -rf "$folder" "$data_dir/dump.rdb"
}

# Names the cause if the server has exited because of a snapshot's format. Append-only files start with a snapshot too.
explain_unknown_format() {
  local file format empty output files=("$data_dir/dump.rdb")
  [[ $persistence == rdb || $persistence == off ]] || files=("$data_dir"/appendonly.aof "$data_dir"/appendonlydir/*)
  for file in "${files[@]}"; do
    format=$(format_of "$file") || continue
    empty=$(mktemp) || return 0
    # A snapshot without keys: the header, the end marker, and 0 for no checksum.
    printf '%s\377\0\0\0\0\0\0\0\0' "$format" >"$empty"
    if ! try_snapshot output "$empty" && is_format_error "$output"; then
      log "error: $(describe_format "$file")"
      log "hint: $OTHER_SERVER_REMEDY"
    fi
    rm -f "$empty"
    return 0
  done
}

# try_snapshot LOG FILE [FOLDER]: loads the file in a server with the broker's settings, no port and a directory of its own,
# and saves it as FOLDER/dump.rdb.
try_snapshot() {
  local _folder _server _lines _line _log='' _status=1
  _folder=$(mktemp -d) || return 1
  ln -s "$(readlink -f "$2")" "${3:-$_folder}/dump.rdb"
  exec {_lines}< <(
    exec "${DETACHED[@]}" "${server_command[@]}" --dir "${3:-$_folder}" --dbfilename dump.rdb --appendonly no --port 0 \
      --save 86400 1 --unixsocket "$_folder/socket" --loglevel notice --logfile '' 2>&1 \
      < <(printf '%s\n' "${server_config[@]}" | grep -v '^tls-port ')
  )
  _server=$!
  # The loop ends when the server has exited, and so has released the lock that it inherited.
  while IFS= read -r -u "$_lines" _line; do
    _log+=$_line$'\n'
    case ${_line,,} in
      *'ready to accept connections'*) kill -s TERM "$_server" 2>/dev/null || true ;;
      *'db saved on disk'*) _status=0 ;;
      *'error trying to save the db'*) kill -s KILL "$_server" 2>/dev/null || true ;;
    esac
  done
  exec {_lines}<&-
  rm -rf "$_folder"
  printf -v "$1" %s "$_log"
  return "$_status"
}

is_format_error() {
  [[ $1 == *"Can't handle RDB format version"* || $1 == *'Wrong signature'* ]]
}

# Prints the header of a snapshot, such as REDIS0012. Fails for any other file.
format_of() {
  head -c 9 "$1" 2>/dev/null | grep -aEx 'REDIS[0-9]{4}|VALKEY[0-9]{3}'
}

describe_format() {
  local product version
  read -r product _ version _ < <("${server_command[0]}" --version)
  echo "$product ${version#v=} cannot read the format of ${1@Q} ($(format_of "$1" || echo 'not a snapshot'))"
}
