# shellcheck shell=bash
# The health checks. They reach the server by a Unix socket, so they need no client certificate and do not fail when one
# expires. With FLOTA_METRICS, they also ask the announcer.

readonly PROBE_SECONDS=4
# Longer than the announcer waits for its own I/O task.
readonly HTTP_SECONDS=3

# The name depends on the settings, because brokers outside containers share /tmp.
probe_socket() {
  local directory sum
  read_path directory TMPDIR /tmp
  sum=$(printf '%s\n' "${FLOTA_LISTEN:-}" "${FLOTA_DATA_DIR:-}" | cksum)
  echo "$directory/flota-broker-${sum%% *}.sock"
}

# Older servers truncate a socket's path at 107 bytes without an error.
check_probe_socket() {
  local directory LC_ALL=C
  read_path directory TMPDIR /tmp
  ((${#directory} <= 75)) || refuse "$(shown TMPDIR) is too long for a Unix socket" "use a path of at most 75 bytes"
}

# probe health|alive: exits 0 or 1, because Docker reserves other statuses.
probe() {
  local reply
  check_announcer "$1" || exit 1
  reply=$(ask_server "$1" PING 2>&1) || true
  [[ $reply != PONG && $reply != *$'\n'PONG ]] || exit 0
  if [[ $1 == alive && $reply =~ LOADING|BUSY|MISCONF|NOAUTH|WRONGPASS|NOPERM|max\ number\ of\ clients ]]; then exit 0; fi
  log "the server is not ready: ${reply:-no reply to PING within $PROBE_SECONDS s}"
  if [[ $reply == *WRONGPASS* ]]; then log "if the password has changed, restart the broker"; fi
  exit 1
}

# A replica is ready when it can replace its primary, because a rollout or an eviction stops that next.
probe_paired() {
  local info
  info=$(ask_server health INFO 2>&1) || true
  has_line "$info" role:slave || probe health
  if has_line "$info" 'master_link_status:down|slave_priority:0'; then
    log "the server is a replica that is not synchronised; see its log, and docs/replication.md if its primary is gone"
    exit 1
  fi
}

probe_sentinel() {
  local reply
  reply=$(ask_server health INFO sentinel 2>&1) || true
  if has_line "$reply" sentinel_tilt:1; then
    reply="it has suspended failovers after a stall (TILT)"
  elif [[ $reply =~ master0:name=([^,]+) ]]; then
    reply=$(ask_server health SENTINEL CKQUORUM "${BASH_REMATCH[1]}" 2>&1) || true
  fi
  [[ $reply != OK* ]] || exit 0
  log "the Sentinel is not ready: ${reply:-no reply within $PROBE_SECONDS s}"
  exit 1
}

# check_announcer health|alive
check_announcer() {
  local address host path=/readyz reply status=0
  read_text address FLOTA_METRICS
  [[ -n $address && $address != *:0 ]] || return 0
  [[ $1 == health ]] || path=/healthz
  host=${address%:*}
  case $host in 0.0.0.0) host=127.0.0.1 ;; '[::]') host=::1 ;; *) host=${host//[][]/} ;; esac
  # shellcheck disable=SC2016 # The inner shell expands the arguments.
  reply=$(timeout "$HTTP_SECONDS" bash -c 'exec 3<>"/dev/tcp/$1/$2" && printf "GET %s HTTP/1.0\r\n\r\n" "$3" >&3 && cat <&3' \
    _ "$host" "${address##*:}" "$path" 2>/dev/null) || status=$?
  [[ $reply != HTTP/1.?\ 200* ]] || return 0
  # The announcer starts after the server and exits before it. The entrypoint itself notices an announcer that has died.
  [[ $1 == health || -n $reply || $status == 124 ]] || return 0
  reply=${reply#*$'\r\n\r\n'}
  reply=${reply//$'\n'/; }
  log "the announcer fails $path: ${reply:-no reply}"
  return 1
}

# ask_server health|alive COMMAND...
ask_server() {
  local secret='' user=()
  unset REDISCLI_AUTH VALKEYCLI_AUTH
  # Any reply shows that the server is alive, so liveness does not depend on the password.
  if [[ $1 == health ]]; then
    read_password secret
    if [[ -z $secret ]]; then
      # With IMQ_ACL=off, the operator may have given the announcer a user of its own.
      read_secret_file secret FLOTA_PASSWORD_FILE
      secret=${secret:-${FLOTA_PASSWORD:-}}
      [[ -z ${FLOTA_USER:-} ]] || user=(--user "$FLOTA_USER")
    fi
  fi
  [[ -z $secret ]] || export REDISCLI_AUTH=$secret
  timeout "$PROBE_SECONDS" "$(first_program redis-cli valkey-cli)" -s "$(probe_socket)" "${user[@]}" "${@:2}"
}
