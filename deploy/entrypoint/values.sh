# shellcheck shell=bash
# Reads and checks variables. Each read_* function stores its result in the variable that its first argument names.
# An empty variable counts as unset.

log() {
  printf 'entrypoint: %s\n' "$1" >&2 || true
}

# refuse PROBLEM REMEDY
refuse() {
  printf 'error: %s\nhint: %s\n' "$1" "$2" >&2
  exit 2
}

# A misspelt variable would silently leave the password, the key or the drain at its default.
warn_of_unknown_variables() {
  local name known=(
    IMQ_{ACL,BROKER_MODE,KEYSPACE_EVENTS,MAXMEMORY,PERSISTENCE,PRINT_CONFIG,REDIS_CONF,REQUIREPASS{,_FILE},SEND_INIT_TIMEOUT}
    IMQ_TLS{,_AUTH_CLIENTS,_{CA,CERT,KEY,KEY_PASSPHRASE}_FILE,_PLAINTEXT,_PORT}
    FLOTA_{ADVERTISE,ALLOW,ANNOUNCE_{KEY_FILE,TO},BROKERS,DATA_{DIR,SLOTS,VOLUME},DISCOVER,DRAIN_ON_STOP,LISTEN,METRICS}
    FLOTA_{BOOTSTRAP,NAMESPACE,SELECTOR,PASSWORD{,_FILE},USER,TLS{,_CA,_CERT,_KEY,_KEY_PASSPHRASE,_SERVER_NAME}}
  )
  for name in "${!IMQ_@}" "${!FLOTA_@}"; do
    # Kubernetes sets variables like these for each Service.
    [[ " ${known[*]} " == *" $name "* || $name =~ ^IMQ_REDIS_TLS|_SERVICE_(HOST|PORT)|_PORT_[0-9] || ${!name:-} == tcp://* ]] ||
      log "warning: ignoring the unknown variable $name; check its spelling in docs/broker-image.md"
  done
}

# Prints NAME=VALUE, with control characters escaped.
shown() {
  local value=${!1:-}
  printf '%s=%s' "$1" "${value@Q}"
}

# Prints the first of the named programs that is in PATH, or else the first name.
first_program() {
  local name
  for name in "$@"; do
    if command -v "$name" >/dev/null; then
      echo "$name"
      return
    fi
  done
  echo "$1"
}

# require_program PROGRAM REMEDY
require_program() {
  command -v "$1" >/dev/null || refuse "$1 is not in PATH" "$2"
}

# read_text RESULT NAME [DEFAULT]: the value without surrounding white space, such as the CR of a Windows env file.
read_text() {
  local _text=${!2:-}
  _text=${_text#"${_text%%[![:space:]]*}"}
  _text=${_text%"${_text##*[![:space:]]}"}
  [[ $_text != *[[:cntrl:]]* ]] || refuse "$(shown "$2") contains a control character" "write the value on one line"
  printf -v "$1" %s "${_text:-${3:-}}"
}

# read_choice RESULT NAME DEFAULT [OTHER]...: in any letter case. A choice `on` or `yes` accepts the usual spellings of
# true, and `off` or `no` those of false.
read_choice() {
  local _given _choice _choices=${*:3}
  read_text _given "$2" "$3"
  for _choice in "${@:3}"; do
    case $_choice:${_given,,} in
      "$_choice:$_choice" | on:1 | on:yes | on:true | yes:1 | yes:on | yes:true) ;;
      off:0 | off:no | off:false | no:0 | no:off | no:false) ;;
      *) continue ;;
    esac
    printf -v "$1" %s "$_choice"
    return
  done
  refuse "$(shown "$2") is invalid" "use one of: ${_choices// /, }"
}

# read_switch RESULT NAME DEFAULT: `on` or `off`.
read_switch() {
  if [[ $3 == on ]]; then read_choice "$1" "$2" on off; else read_choice "$1" "$2" off on; fi
}

is_port() {
  [[ $1 =~ ^[1-9][0-9]{0,4}$ ]] && (($1 <= 65535))
}

# read_port RESULT NAME DEFAULT
read_port() {
  read_text "$@"
  is_port "${!1}" || refuse "$(shown "$2") is not a port" "use a number from 1 to 65535"
}

# read_path RESULT NAME [DEFAULT]: an absolute path, because the server changes its directory.
read_path() {
  local _path
  [[ ${!2:-} != *-----BEGIN* ]] || refuse "$2 contains PEM data" "set it to the path of a file"
  read_text _path "$2" "${3:-}"
  [[ -z $_path || $_path == /* ]] || _path=$PWD/$_path
  printf -v "$1" %s "$_path"
}

# read_file_path RESULT NAME: the path of a readable file, or nothing.
read_file_path() {
  read_path "$1" "$2"
  [[ -n ${!1} ]] || return 0
  [[ -f ${!1} && -r ${!1} ]] || refuse "$(shown "$2") is not a file that user $EUID can read" \
    "mount the file, and let this user read it: chmod or chown it, or set fsGroup in Kubernetes"
}

# read_secret_file RESULT NAME: the secret in the file that NAME names, or nothing.
read_secret_file() {
  local _file _content=
  read_file_path _file "$2"
  # `read` succeeds only if it finds a zero byte.
  if [[ -n $_file ]] && IFS= read -r -d '' _content <"$_file"; then
    refuse "the file $(shown "$2") is not UTF-8 text" "save it as UTF-8, not as UTF-16"
  fi
  clean_secret "$1" "the file $(shown "$2")" "$_content"
  [[ -z $_file || -n ${!1} ]] || refuse "the file $(shown "$2") is empty" "write the secret into it, or unset $2"
}

# clean_secret RESULT SOURCE TEXT: drops a byte order mark and final line ends, as Flota's clients do.
clean_secret() {
  local _secret=${3#$'\xef\xbb\xbf'}
  while [[ $_secret == *[$'\r\n'] ]]; do _secret=${_secret%?}; done
  [[ $_secret != *[[:cntrl:]]* ]] ||
    refuse "$2 contains a line break or another control character" "use a secret of one line, without tabs"
  if [[ $_secret == *[![:ascii:]]* ]] && ! printf %s "$_secret" | iconv -f UTF-8 -t UTF-8 &>/dev/null; then
    refuse "$2 is not UTF-8 text" "use a text secret, such as the output of: openssl rand -hex 32"
  fi
  printf -v "$1" %s "$_secret"
}

# read_password RESULT
read_password() {
  local _direct _filed
  clean_secret _direct IMQ_REQUIREPASS "${IMQ_REQUIREPASS:-}"
  read_secret_file _filed IMQ_REQUIREPASS_FILE
  [[ -z $_direct || -z $_filed || $_direct == "$_filed" ]] ||
    refuse "IMQ_REQUIREPASS and IMQ_REQUIREPASS_FILE give different passwords" "set only one of them"
  printf -v "$1" %s "${_filed:-$_direct}"
}
