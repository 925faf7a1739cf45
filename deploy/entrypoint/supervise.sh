# shellcheck shell=bash disable=SC2154 # The other parts assign the commands and the configuration.
# Starts the server and the announcer, and stops them in order: the announcer first, because its drain needs the server.
# As PID 1, bash also reaps orphans.

# Each child gets its own session, so a signal to the entrypoint's process group does not stop the server early. The kernel
# kills the children if the entrypoint is killed.
readonly DETACHED=(setpriv --pdeathsig KILL setsid)
server_pid='' announcer_pid='' idle_pipe=''
# The signal that the announcer is to receive: TERM to drain, INT to stop at once.
stop_signal=''
# The value of SECONDS at the last signal to the announcer, and that signal.
last_signal=''

supervise() {
  export -n IMQ_REQUIREPASS
  exec {idle_pipe}<> <(:)
  trap 'stop_signal=${stop_signal:-TERM}' TERM
  trap 'stop_signal=INT' INT QUIT
  # The server ignores SIGHUP too. A closed log must not stop the supervisor.
  trap : HUP PIPE

  start_server
  if [[ -n $peer_ip ]]; then join_pair {data_lock}>&- & fi
  if is_running "$server_pid" && ((${#announcer_command[@]} > 0)); then start_announcer; fi
  wait_for_an_exit
  if is_running "$server_pid"; then stop_server; else withdraw_dead_server; fi
}

# Returns when the server listens. Until then, another server might answer the announcer on that port.
start_server() {
  local socket config
  socket=$(probe_socket)
  rm -f "$socket"
  # As a redirection of the server's command, the writer would be a child of the server, which never reaps it.
  exec {config}< <(printf '%s\n' "${server_config[@]}")
  "${DETACHED[@]}" "${server_command[@]}" <&"$config" {config}<&- {idle_pipe}>&- &
  server_pid=$!
  exec {config}<&-
  while [[ ! -S $socket ]] && is_running "$server_pid"; do pause; done
}

start_announcer() {
  (
    export "${announcer_variables[@]}"
    exec "${DETACHED[@]}" "${announcer_command[@]}" {idle_pipe}>&- {data_lock}>&-
  ) &
  announcer_pid=$!
  # A signal that arrived before the announcer's handlers would kill it without a drain.
  local tries
  for ((tries = 0; tries < 500; tries++)); do
    if ! is_running "$announcer_pid" || catches_sigterm "$announcer_pid"; then break; fi
    pause 0.02
  done
}

catches_sigterm() {
  local status
  IFS= read -r -d '' status 2>/dev/null <"/proc/$1/status" || true
  [[ ${status:-} =~ ^Name:.flota.*SigCgt:.[0-9a-f]*([0-9a-f]{4})$'\n' ]] && ((16#${BASH_REMATCH[1]} & 1 << 14))
}

# Forwards stop signals to the announcer. Returns when a child has exited, or on a signal if there is no announcer.
wait_for_an_exit() {
  local forwarded=''
  while is_running "$server_pid"; do
    if [[ -z $announcer_pid ]]; then
      [[ -z $stop_signal ]] || return 0
    elif ! is_running "$announcer_pid"; then
      return 0
    elif [[ $stop_signal != "$forwarded" ]]; then
      forwarded=$stop_signal
      log "stopping the announcer with SIG$forwarded; the server runs until it has exited"
    fi
    [[ -z $forwarded ]] || signal_announcer "$forwarded"
    pause
  done
}

# Sends the signal at most once a second. Callers repeat it until the announcer exits, because the announcer loses a signal
# that arrives while it installs its handlers. A repeated signal does not shorten its drain.
signal_announcer() {
  [[ $last_signal != "$SECONDS $1" ]] || return 0
  last_signal="$SECONDS $1"
  kill -s "$1" "$announcer_pid" 2>/dev/null || true
}

stop_server() {
  local status=0 server_status
  if [[ -n $announcer_pid ]]; then
    wait_for_status status "$announcer_pid"
    if [[ -z $stop_signal ]]; then
      log "error: the announcer exited with status $status"
      ((status != 0)) || status=1
    fi
  fi
  log "stopping the server"
  kill -s TERM "$server_pid" 2>/dev/null || true
  wait_for_status server_status "$server_pid"
  ((server_status == 0)) || log "error: the server exited with status $server_status"
  # With a data volume, the announcer also exits 0 after it has skipped the drain for a restart.
  if [[ $status == 0 && $drain_time != off && -z $data_volume ]]; then mark_drained; fi
  exit $((status != 0 ? status : server_status))
}

withdraw_dead_server() {
  local status
  wait_for_status status "$server_pid"
  log "error: the server exited with status $status"
  while [[ -n $announcer_pid ]] && is_running "$announcer_pid"; do
    signal_announcer INT
    pause
  done
  rm -f "$(probe_socket)"
  explain_unknown_format
  exit $((status != 0 ? status : 1))
}

# wait_for_status RESULT PID: unlike `wait` alone, this is not interrupted by a signal.
wait_for_status() {
  local _status=0
  while is_running "$2"; do pause; done
  wait "$2" || _status=$?
  printf -v "$1" %s "$_status"
}

is_running() {
  kill -0 "$1" 2>/dev/null
}

# Sleeps without starting a process. The loops poll, because `wait -n` misses a child that exited before the call.
pause() {
  read -r -t "${1:-0.1}" -u "$idle_pipe" || true
}
