# shellcheck shell=bash disable=SC2154 # server.sh, tls.sh and sentinel.sh assign the settings.
# Runs a broker's server as one of a pair that Sentinel manages. Every failover is Sentinel's; this file only covers the start.
#
# A server starts as a replica of the other, so that an empty disk never replaces the other's data. Its replica-priority is 0
# until it has synchronised, so that Sentinel never promotes an empty or outdated disk. After an installation or a restart of
# both servers, Sentinel therefore has nothing to promote, and the server that it names as the primary decides:
#
#   The named server   The other server           Result
#   any                has synchronised           Sentinel promotes the other
#   has data           has restarted, or is down  the named server resumes
#   is empty           has restarted empty        the named server resumes
#   is empty           has restarted with data    the other raises its priority, and Sentinel promotes it
#   is empty or down   is down                    both wait
#   is down            has restarted              both wait, because the named server may have newer messages
#
# Sentinel does not promote a replica whose link broke more than 40 s before it saw the primary fail, as when the Sentinels
# were down too. An operator must then run REPLICAOF NO ONE on that replica.

readonly REPORT_SECONDS=30
peer_ip=''

# run_paired SELF SENTINELS BROKER
run_paired() {
  (($# == 3)) || refuse "paired needs three arguments" "pass SELF SENTINEL,SENTINEL,SENTINEL NAME=SERVER,SERVER"
  read_sentinels "$2"
  read_broker "$3"
  read_own_ip "$1" "${server_hosts[@]}"
  peer_ip=${ip_of[${server_hosts[0]}]}
  [[ $peer_ip != "$own_ip" ]] || peer_ip=${ip_of[${server_hosts[1]}]}
  watch_addresses &
  run_broker "$(first_program redis-server valkey-server)"
}

# Runs after the trial load of a snapshot, whose server must not replicate.
prepare_pair() {
  local login=nopass
  [[ -z $password ]] || login=#$(printf %s "$password" | sha256sum | cut -c 1-64)
  server_config+=("user $replication_user on $login ~* &* +@all -module")
  setting masteruser "$replication_user"
  secret_setting masterauth "${password:-none}"
  setting replicaof "$peer_ip" "$listen_port"
  setting replica-priority 0
  setting replica-announce-ip "$own_ip"
  # Replicated sends wait during a synchronisation, and no second replica could share it.
  setting repl-diskless-sync-delay 0
  [[ $tls == off ]] || setting tls-replication yes
  configure_client "$password" "$tls_ca" "$tls_cert" "$tls_key"

  # Sentinel replaces a silent primary 20 s sooner than one that answers as a replica. It also trusts the priority of this
  # server's last run for 5 s.
  local end=$((SECONDS + DOWN_AFTER_SECONDS + 4))
  while ((SECONDS < end)) && ! has_line "$(ask "$peer_ip:$listen_port" INFO replication)" role:master; do sleep 0.5; done
}

# Runs beside the server until that is a primary or a synchronised replica.
join_pair() {
  local own waits_for report_at=$((SECONDS + 5))
  while is_running "$server_pid"; do
    own=$(ask_own INFO) waits_for='this server to load its data'
    if has_line "$own" 'role:master|master_link_status:up'; then
      ! allow_promotion || return 0
    elif has_line "$own" loading:0; then
      apply_start_rules "$own" "$(ask "$peer_ip:$listen_port" INFO)"
    fi
    if ((SECONDS >= report_at)); then
      log "waiting for $waits_for"
      report_at=$((SECONDS + REPORT_SECONDS))
    fi
    pause 1
  done
}

# apply_start_rules OWN_INFO PEER_INFO: sets waits_for.
apply_start_rules() {
  if has_line "$2" role:master; then
    waits_for="the synchronisation with the primary $peer_ip"
  elif has_line "$2" loading:1; then
    waits_for="$peer_ip to load its data"
  elif has_line "$2" 'slave_priority:[1-9][0-9]*'; then
    waits_for="Sentinel to promote $peer_ip; if it keeps logging no-good-slave, run REPLICAOF NO ONE on that server"
  elif ! has_line "$2" slave_priority:0; then
    waits_for="$peer_ip, which may have newer messages; if its volume is lost, delete its claim and its pod"
    if has_data "$1" && is_peer_down; then resume_if_named; fi
  else
    waits_for="the server that two Sentinels name as the primary; check that they are ready"
    if has_data "$1" || ! has_data "$2"; then resume_if_named; fi
    if has_data "$1" && ! has_data "$2"; then allow_promotion || true; fi
  fi
}

# Only the peer's entry counts. Sentinel lists a backup, `redis-cli --rdb`, as a replica with port 0 that stays down for ever.
is_peer_down() {
  sentinels_reply REPLICAS " ip ${peer_ip//./[.]} port $listen_port runid [^ ]* flags [^ ]*s_down"
}

resume_if_named() {
  sentinels_reply GET-MASTER-ADDR-BY-NAME "^${own_ip//./[.]} " || return 0
  log "starting as the primary, because the Sentinels name this server and have none to promote: $(ask_own REPLICAOF NO ONE)"
}

allow_promotion() {
  [[ $(ask_own CONFIG SET replica-priority 100) == OK ]]
}

has_data() {
  has_line "$1" 'db[0-9]+:keys=[[:graph:]]+'
}

# sentinels_reply SUBCOMMAND REGEX: whether the replies of a quorum match, with spaces between their elements.
sentinels_reply() {
  local host reply count=0
  for host in "${sentinel_hosts[@]}"; do
    reply=$(ask "${ip_of[$host]}:$listen_port" SENTINEL "$1" "$broker_name")
    [[ ! ${reply//$'\n'/ } =~ $2 ]] || count=$((count + 1))
    ((count < QUORUM)) || return 0
  done
  return 1
}

ask_own() {
  REDISCLI_AUTH=${password:-none} timeout "$REPLY_SECONDS" "${client_command[0]}" -s "$(probe_socket)" \
    --user "$replication_user" "$@" 2>/dev/null || true
}
