# shellcheck shell=bash
# Sends commands to other servers with redis-cli.

readonly REPLY_SECONDS=3
client_command=() client_password=''

# configure_client PASSWORD CA CERTIFICATE KEY: any of them may be empty. A CA or a certificate turns TLS on.
configure_client() {
  client_command=("$(first_program redis-cli valkey-cli)") client_password=$1
  require_program "${client_command[0]}" "install it with the server"
  [[ -z $2$3 ]] || client_command+=(--tls ${2:+--cacert "$2"} ${3:+--cert "$3" --key "$4"})
}

# client SECONDS IP:PORT ARGUMENT...: 0 seconds is no limit. An error reply is printed like any other.
client() (
  local host=${2%:*}
  unset REDISCLI_AUTH VALKEYCLI_AUTH
  [[ -z $client_password ]] || export REDISCLI_AUTH=$client_password
  exec timeout --foreground "$1" "${client_command[@]}" -h "${host//[][]/}" -p "${2##*:}" "${@:3}"
)

# ask IP:PORT ARGUMENT...: prints the reply, or nothing.
ask() {
  client "$REPLY_SECONDS" "$@" 2>/dev/null || true
}

# has_line INFO REGEX: whether a whole line of a reply to INFO matches.
has_line() {
  [[ $1 =~ $'\n'($2)$'\r' ]]
}
