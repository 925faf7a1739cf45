# shellcheck shell=bash disable=SC2154,SC2034 # Shares variables with server.sh, tls.sh, data.sh and pair.sh.
# Runs one of the three Sentinels of the chart. All Sentinels and servers have one port, password and certificate, and host
# names whose addresses rarely change. Each of them exits when one does, and its container restarts.

readonly QUORUM=2
# With less, Sentinel may never replace a primary that has restarted as a replica.
readonly DOWN_AFTER_SECONDS=4
readonly RESOLVE_SECONDS=15
# Sentinel sends CONFIG REWRITE in one transaction with REPLICAOF, so the ACL lock would abort every failover. Each broker
# has a user of its own, so that an outdated address cannot make a server copy the data of another broker.
replication_user=''
own_ip='' sentinel_hosts=() broker_name='' server_hosts=()
declare -A ip_of=()

# run_sentinel SELF SENTINELS BROKER...
run_sentinel() {
  (($# >= 3)) || refuse "sentinel needs at least three arguments" "pass SELF SENTINEL,SENTINEL,SENTINEL NAME=SERVER,SERVER"
  read_listen_address
  read_password password
  check_probe_socket
  read_sentinels "$2"
  read_own_ip "$1" "${sentinel_hosts[@]}"
  configure_data_dir
  require_writable "$data_root" "mount a volume there, or set FLOTA_DATA_DIR"
  local broker file=$data_root/sentinel.conf
  umask 077
  touch "$file"

  setting protected-mode no
  setting bind "$listen_host"
  setting unixsocket "$(probe_socket)"
  configure_listeners
  [[ $tls == off ]] || setting tls-replication yes
  [[ -z $password ]] || secret_setting requirepass "$password"
  setting sentinel myid "$(sentinel_id "$1")"
  setting sentinel announce-ip "$own_ip"
  setting sentinel current-epoch "$(stored "$file" 'sentinel current-epoch' 0)"
  for broker in "${@:3}"; do configure_monitor "$file" "$broker"; done

  printf '%s\n' "${server_config[@]}" >"$file.new"
  sync "$file.new"
  mv "$file.new" "$file"
  watch_addresses &
  exec "$(first_program redis-server valkey-server)" "$file" --sentinel
}

# configure_monitor FILE BROKER: keeps only the primary and the epochs of the last run. A new installation gives the servers
# other addresses, so comments, which Sentinel preserves, record the host behind each address.
configure_monitor() {
  local ip primary host epoch
  read_broker "$2"
  ip=$(stored "$1" "sentinel monitor $broker_name" none)
  primary=$(stored "$1" "# host $ip" none)
  # The other Sentinels may have named an address that this one had not resolved yet.
  [[ $primary != none || $ip != "${ip_of[${server_hosts[1]}]}" ]] || primary=${server_hosts[1]}
  [[ $primary == "${server_hosts[1]}" ]] || primary=${server_hosts[0]}
  setting sentinel monitor "$broker_name" "${ip_of[$primary]}" "$listen_port" "$QUORUM"
  setting sentinel auth-user "$broker_name" "$replication_user"
  secret_setting "sentinel auth-pass $broker_name" "${password:-none}"
  setting sentinel down-after-milliseconds "$broker_name" $((DOWN_AFTER_SECONDS * 1000))
  setting sentinel failover-timeout "$broker_name" 10000
  for epoch in config-epoch leader-epoch; do
    setting sentinel "$epoch" "$broker_name" "$(stored "$1" "sentinel $epoch $broker_name" 0)"
  done
  # Sentinel would learn these only from a running primary.
  for host in "${server_hosts[@]}"; do
    setting '# host' "${ip_of[$host]}" "$host"
    [[ $host == "$primary" ]] || setting sentinel known-replica "$broker_name" "${ip_of[$host]}" "$listen_port"
  done
  for host in "${sentinel_hosts[@]}"; do
    [[ ${ip_of[$host]} == "$own_ip" ]] ||
      setting sentinel known-sentinel "$broker_name" "${ip_of[$host]}" "$listen_port" "$(sentinel_id "$host")"
  done
}

# stored FILE WORDS DEFAULT: prints the word that follows WORDS at the start of a line.
stored() {
  if [[ $(<"$1") =~ $'\n'"$2 "([^[:space:]]+) ]]; then echo "${BASH_REMATCH[1]}"; else echo "$3"; fi
}

# A Sentinel that has lost its volume must not count as a fourth one.
sentinel_id() {
  printf %s "$1" | sha256sum | cut -c 1-40
}

# read_sentinels HOST,HOST,HOST
read_sentinels() {
  IFS=, read -r -a sentinel_hosts <<<"$1"
  ((${#sentinel_hosts[@]} == 3)) || refuse "${1@Q} does not name three Sentinels" "use HOST,HOST,HOST"
  resolve "${sentinel_hosts[@]}"
}

# read_broker NAME=HOST,HOST
read_broker() {
  [[ $1 =~ ^([A-Za-z0-9._-]+)=([^,]+),([^,]+)$ && ${BASH_REMATCH[2]} != "${BASH_REMATCH[3]}" ]] ||
    refuse "${1@Q} does not name a broker and its two servers" "use NAME=HOST,HOST"
  broker_name=${BASH_REMATCH[1]} server_hosts=("${BASH_REMATCH[@]:2}")
  replication_user=replication-$broker_name
  resolve "${server_hosts[@]}"
}

# read_own_ip SELF HOST...
read_own_ip() {
  [[ " ${*:2} " == *" $1 "* ]] || refuse "${1@Q} is not one of: ${*:2}" "pass the name of this host first"
  own_ip=${ip_of[$1]}
}

resolve() {
  local host found
  for host in "$@"; do
    found=$(getent --no-addrconfig ahosts -- "$host") ||
      refuse "cannot resolve ${host@Q}" "check that this Service exists, and that the pod can reach the cluster's DNS"
    ip_of[$host]=${found%% *}
  done
}

# Stops the main process when an address has changed. After a new installation, DNS caches give the old ones at first.
watch_addresses() {
  local host found turn=0
  while sleep 1 && is_running $$; do
    ((++turn % RESOLVE_SECONDS == 0)) || continue
    for host in "${!ip_of[@]}"; do
      if found=$(getent --no-addrconfig ahosts -- "$host") && [[ $'\n'$found != *$'\n'"${ip_of[$host]} "* ]]; then
        log "stopping for a restart, because the address of $host has changed from ${ip_of[$host]} to ${found%% *}"
        kill -s TERM $$
        return
      fi
    done
  done
}
