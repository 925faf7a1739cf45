# shellcheck shell=bash disable=SC2154 # server.sh and tls.sh assign the server's settings.
# Builds the announcer's command and environment.

# Empty if IMQ_BROKER_MODE is none.
announcer_command=()
# NAME=VALUE pairs. Secrets go here, because other users can read a command line.
announcer_variables=()
drain_time=off data_volume=''

configure_announcer() {
  local mode
  read_choice mode IMQ_BROKER_MODE promoter unicaster none
  read_text data_volume FLOTA_DATA_VOLUME
  [[ -z $data_volume || $mode == unicaster ]] ||
    refuse "$(shown FLOTA_DATA_VOLUME) names a volume of a pod, but IMQ_BROKER_MODE is $mode" \
      "set IMQ_BROKER_MODE=unicaster, or unset FLOTA_DATA_VOLUME"
  if [[ $mode == none ]]; then
    [[ -z ${FLOTA_METRICS:-} ]] || refuse "$(shown FLOTA_METRICS) needs the announcer, but IMQ_BROKER_MODE is none" \
      "choose another mode, or unset FLOTA_METRICS"
    log "IMQ_BROKER_MODE is none: the broker is not announced, and is not drained when it stops"
    return
  fi
  require_program flota "install it, or set IMQ_BROKER_MODE=none"
  announcer_command=(flota announce)
  check_announcement_variables
  configure_connection
  configure_advertised_address
  configure_destinations "$mode"
  configure_drain
  configure_metrics
}

print_announcer_command() {
  ((${#announcer_command[@]} == 0)) || echo "# announcer: ${announcer_command[*]}"
}

# announcer_flag FLAG VALUE VARIABLE REMEDY: adds the flag if the announcer's own parser accepts the value.
announcer_flag() {
  local output
  output=$(flota announce "$1=$2" --help 2>&1) || {
    output=${output%%$'\n'*}
    refuse "$(shown "$3") is invalid: ${output#error: }" "$4"
  }
  announcer_command+=("$1=$2")
}

# The announcer replaces an invalid port or interval with its default, which would hide the mistake.
check_announcement_variables() {
  local value
  read_text value REDIS_BROADCAST_NAME
  announcer_variables+=("REDIS_BROADCAST_NAME=$value")
  read_port value REDIS_BROADCAST_PORT 63000
  announcer_variables+=("REDIS_BROADCAST_PORT=$value")
  read_text value REDIS_BROADCAST_INTERVAL 1
  [[ $value =~ ^[1-9][0-9]{0,5}$ ]] ||
    refuse "$(shown REDIS_BROADCAST_INTERVAL) is invalid" "use a whole number of seconds, at least 1, without a unit"
  announcer_variables+=("REDIS_BROADCAST_INTERVAL=$value")
  read_file_path value FLOTA_ANNOUNCE_KEY_FILE
}

# The announcer connects to the listener that it announces, because a drain reaches other brokers in the same way.
configure_connection() {
  local host=$listen_host port=$listen_port announce_tls
  case $host in 0.0.0.0) host=127.0.0.1 ;; ::) host=::1 ;; esac
  read_choice announce_tls REDIS_BROADCAST_TLS auto on off
  case $announce_tls:$tls:$tls_plaintext in
    on:off:*)
      refuse "$(shown REDIS_BROADCAST_TLS) announces the TLS port, but TLS is off" \
        "set IMQ_TLS_CERT_FILE and IMQ_TLS_KEY_FILE, or unset REDIS_BROADCAST_TLS"
      ;;
    off:on:off)
      refuse "$(shown REDIS_BROADCAST_TLS) announces the plaintext port, but the server has only TLS" \
        "set IMQ_TLS_PLAINTEXT=on, or unset REDIS_BROADCAST_TLS"
      ;;
    on:on:* | auto:on:off)
      port=$tls_port
      configure_announcer_tls "$host"
      announcer_variables+=(REDIS_BROADCAST_TLS=1)
      ;;
    *) announcer_variables+=(FLOTA_TLS=off REDIS_BROADCAST_TLS=0) ;;
  esac
  [[ $host != *:* ]] || host=[$host]
  announcer_command+=("--redis=$host:$port")
  # The password itself, not its file: the server keeps this password even if the file changes.
  [[ -z $password ]] || announcer_variables+=("FLOTA_PASSWORD=$password" FLOTA_PASSWORD_FILE= FLOTA_USER=)
}

configure_advertised_address() {
  local address
  read_text address FLOTA_ADVERTISE
  if [[ -z $address && $listen_host != 0.0.0.0 && $listen_host != :: ]]; then address=$listen_host; fi
  # Kubernetes gives a pod's IPv6 address without brackets.
  [[ $address != *:*:* || $address == \[* ]] || address=[$address]
  [[ -z $address ]] ||
    announcer_flag --advertise "$address" FLOTA_ADVERTISE "use the address that services connect to: IP or IP:PORT"
}

configure_destinations() {
  local list destinations destination selector
  read_text list FLOTA_ANNOUNCE_TO
  IFS=', ' read -r -a destinations <<<"$list"
  for destination in "${destinations[@]}"; do
    [[ -z $destination ]] ||
      announcer_flag --to "$destination" FLOTA_ANNOUNCE_TO "use HOST:PORT, with commas between destinations"
  done
  read_text selector FLOTA_SELECTOR
  if [[ $1 == promoter ]]; then
    [[ -z $selector ]] || refuse "$(shown FLOTA_SELECTOR) selects pods, but IMQ_BROKER_MODE is promoter" \
      "set IMQ_BROKER_MODE=unicaster, or unset FLOTA_SELECTOR"
    if [[ -n ${KUBERNETES_SERVICE_HOST:-} && -z $list${FLOTA_BOOTSTRAP:-} ]]; then
      log "warning: most Kubernetes networks drop broadcasts; set IMQ_BROKER_MODE=unicaster or FLOTA_BOOTSTRAP"
    fi
    return
  fi
  local token=/var/run/secrets/kubernetes.io/serviceaccount/token
  [[ -n ${KUBECONFIG:-} || -r $token || -r ${HOME:-}/.kube/config ]] ||
    refuse "IMQ_BROKER_MODE is unicaster, but user $EUID cannot read a service account token at $token" \
      "set automountServiceAccountToken: true in the pod; outside Kubernetes, set KUBECONFIG or use promoter"
  announcer_command+=(--kubernetes)
  [[ -z $selector ]] || announcer_flag --selector "$selector" FLOTA_SELECTOR "use a label selector, such as app=shop"
  [[ -z $data_volume ]] ||
    announcer_flag --data-volume "$data_volume" FLOTA_DATA_VOLUME "use the name of the pod's volume that holds the data"
}

configure_drain() {
  read_text drain_time FLOTA_DRAIN_ON_STOP 60s
  case ${drain_time,,} in
    off | no | false | 0) drain_time=off announcer_variables+=(FLOTA_DRAIN_ON_STOP=) ;;
    *) announcer_flag --drain-on-stop "$drain_time" FLOTA_DRAIN_ON_STOP "use a duration, such as 60s or 5m, or off" ;;
  esac
}

configure_metrics() {
  local address
  read_text address FLOTA_METRICS
  [[ -z $address ]] || announcer_flag --metrics "$address" FLOTA_METRICS "use IP:PORT, such as 0.0.0.0:9464"
}
