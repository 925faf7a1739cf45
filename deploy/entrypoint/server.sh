# shellcheck shell=bash
# Builds the server's command and configuration. The server reads the configuration from its standard input, so no secret
# is written to a file or passed as an argument.

server_command=()
server_config=()
# The same lines with secrets masked.
printable_config=()
listen_host='' listen_port='' password='' persistence='' acl_lock='' included_file=''

# configure_server SERVER [ARGUMENT]...
configure_server() {
  require_program "$1" "install Redis or Valkey 6.2 or later"
  server_command=("$1" - "${@:2}")
  read_listen_address
  read_password password
  read_choice persistence IMQ_PERSISTENCE aof rdb both off
  read_choice acl_lock IMQ_ACL auto on off
  read_file_path included_file IMQ_REDIS_CONF
  check_arguments "${@:2}"
  check_included_file
  check_probe_socket

  # The last line for a setting wins, so the included file overrides only these defaults.
  setting appendfsync everysec
  # Otherwise a backup of Redis 6 leaves a dump.rdb on the volume.
  setting repl-diskless-sync yes
  configure_default_memory
  [[ -z $included_file ]] || setting include "$included_file"

  setting daemonize no
  setting protected-mode no
  setting bind "$listen_host"
  setting unixsocket "$(probe_socket)"
  setting unixsocketperm 700
  configure_listeners
  configure_memory
  configure_persistence
  configure_keyspace_events
  configure_access
}

print_server_config() {
  printf '%s\n' "${printable_config[@]}"
  # The arguments may hold secrets, such as --masterauth.
  local argument names=()
  for argument in "${server_command[@]:2}"; do
    [[ $argument != --* ]] || names+=("${argument%%[[:space:]=]*}")
  done
  ((${#names[@]} == 0)) || echo "# overridden by server arguments: ${names[*]@Q}"
}

# setting NAME VALUE...
setting() {
  local line=$1 value
  for value in "${@:2}"; do line+=" $(quoted "$value")"; done
  server_config+=("$line")
  printable_config+=("$line")
}

# secret_setting NAME VALUE
secret_setting() {
  server_config+=("$1 $(quoted "$2")")
  printable_config+=("$1 ********")
}

# Prints a value as one word of redis.conf. The read_* functions have refused line breaks.
quoted() {
  if [[ $1 =~ ^[A-Za-z0-9_./:-]+$ ]]; then
    printf %s "$1"
  else
    printf '"%s"' "$(printf %s "$1" | LC_ALL=C sed 's/[\\"]/\\&/g')"
  fi
}

read_listen_address() {
  local listen byte='(25[0-5]|2[0-4][0-9]|1[0-9][0-9]|[1-9]?[0-9])'
  read_text listen FLOTA_LISTEN 0.0.0.0:6379
  listen_host=${listen%:*} listen_port=${listen##*:}
  if ! [[ $listen_host =~ ^(($byte\.){3}$byte|\[[0-9A-Fa-f.]*:[0-9A-Fa-f:.]+\])$ ]] || ! is_port "$listen_port"; then
    refuse "$(shown FLOTA_LISTEN) is invalid" "use IP:PORT, such as 0.0.0.0:6379 or [::]:6379"
  fi
  listen_host=${listen_host//[][]/}
}

# Arguments override the configuration, so they must not change a setting that the announcer or the probes depend on.
check_arguments() {
  [[ $# == 0 || $1 == --* ]] || refuse "the first server argument is not a --setting" \
    "name a configuration file in IMQ_REDIS_CONF, and pass other settings as --NAME VALUE"
  local argument name remedy
  for argument in "$@"; do
    [[ $argument == --* ]] || continue
    name=${argument#--}
    name=${name%%[[:space:]=]*}
    case ${name,,} in
      port | bind) remedy="set FLOTA_LISTEN" ;;
      dir) remedy="set FLOTA_DATA_DIR" ;;
      include) remedy="set IMQ_REDIS_CONF" ;;
      appendonly) remedy="set IMQ_PERSISTENCE; its default is aof" ;;
      requirepass) remedy="set IMQ_REQUIREPASS_FILE or IMQ_REQUIREPASS" ;;
      notify-keyspace-events) remedy="set IMQ_KEYSPACE_EVENTS" ;;
      maxmemory-policy) remedy="remove it; the policy is always noeviction, because eviction deletes messages" ;;
      tls-port | tls-cert-file | tls-key-file | tls-key-file-pass | tls-ca-cert-file | tls-auth-clients)
        remedy="set the IMQ_TLS_* variables"
        ;;
      daemonize | unixsocket | unixsocketperm) remedy="remove it; the entrypoint needs it to supervise the server" ;;
      cluster-enabled | sentinel) remedy="remove it; a broker is a standalone server" ;;
      user | aclfile | rename-command)
        [[ $acl_lock != off ]] || continue
        remedy="set IMQ_ACL=off to manage users and commands yourself"
        ;;
      *) continue ;;
    esac
    refuse "the server argument --$name is not allowed" "$remedy"
  done
}

check_included_file() {
  [[ -n $included_file ]] || return 0
  [[ $included_file != *[*?[]* ]] ||
    refuse "$(shown IMQ_REDIS_CONF) contains *, ? or [, which the server reads as a pattern" "rename the file"
  # The ACL lock would replace that password, and leave the server open.
  ! is_included requirepass || refuse "the file $(shown IMQ_REDIS_CONF) sets requirepass" \
    "remove that line, and set IMQ_REQUIREPASS_FILE or IMQ_REQUIREPASS"
  if [[ $acl_lock != off ]] && is_included 'aclfile|rename-command|user[[:space:]]+"?default"?'; then
    refuse "the file $(shown IMQ_REDIS_CONF) sets aclfile, rename-command or the default user" \
      "set IMQ_ACL=off to manage users and commands yourself"
  fi
}

# Whether the included file has a setting that matches the regular expression.
is_included() {
  [[ -n $included_file ]] && grep -Eiq "^[[:space:]]*($1)[[:space:]]" "$included_file"
}

configure_persistence() {
  case $persistence in
    aof | both) setting appendonly yes ;;
    *) setting appendonly no ;;
  esac
  case $persistence in
    aof | off) setting save '' ;;
    # A failed snapshot is no reason to refuse messages that the append-only file stores.
    both) setting stop-writes-on-bgsave-error no ;;
  esac
}

# @imqueue services need `Ex` for delayed messages, and cannot set it under the ACL lock.
configure_keyspace_events() {
  local flags
  read_text flags IMQ_KEYSPACE_EVENTS
  [[ $flags =~ ^[KEA\$glshzxetmdn]*$ ]] ||
    refuse "$(shown IMQ_KEYSPACE_EVENTS) has an unknown flag" "use flags of notify-keyspace-events: KEA\$glshzxetmdn"
  setting notify-keyspace-events "Ex$flags"
}

configure_access() {
  [[ $password != ' '* && $password != *' ' ]] || log "warning: the password starts or ends with a space, which is part of it"
  if [[ -z $password && -n ${FLOTA_PASSWORD:-}${FLOTA_PASSWORD_FILE:-} ]]; then
    [[ $acl_lock == off ]] ||
      refuse "FLOTA_PASSWORD or FLOTA_PASSWORD_FILE is set, but the server has no password" \
        "these variables are for clients; set IMQ_REQUIREPASS_FILE or IMQ_REQUIREPASS"
  elif [[ -z $password ]] && ! requires_client_certificates; then
    log "warning: the server has no password, so any client can read and delete messages; set IMQ_REQUIREPASS_FILE"
  fi
  if [[ $acl_lock == off ]]; then
    [[ -z $password ]] || secret_setting requirepass "$password"
    return
  fi
  local rules='~* &* +@all -config +config|get -module +module|list' digest
  if [[ -z $password ]]; then
    server_config+=("user default on nopass $rules")
    printable_config+=("${server_config[-1]}")
  else
    digest=$(printf %s "$password" | sha256sum)
    server_config+=("user default on #${digest%% *} $rules")
    printable_config+=("user default on ******** $rules")
  fi
}
