#!/usr/bin/env bash
# Runs a broker: a Redis or Valkey server and its announcer. docs/broker-image.md lists the variables.
#
#   entrypoint.sh [redis-server | valkey-server] [--SETTING VALUE]...   run a broker
#   entrypoint.sh health                                                exit 0 if the broker is ready
#   entrypoint.sh alive                                                 exit 0 also while it loads or is busy
#   entrypoint.sh COMMAND [ARGUMENT]...                                 run any other command unchanged
#
# shellcheck source-path=SCRIPTDIR
set -euo pipefail
# The kernel discards signals that PID 1 does not handle.
trap 'exit 143' TERM
trap 'exit 130' INT

parts=$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")/entrypoint
# shellcheck source=entrypoint/values.sh
source "$parts/values.sh"
# shellcheck source=entrypoint/server.sh
source "$parts/server.sh"
# shellcheck source=entrypoint/memory.sh
source "$parts/memory.sh"
# shellcheck source=entrypoint/tls.sh
source "$parts/tls.sh"
# shellcheck source=entrypoint/announcer.sh
source "$parts/announcer.sh"
# shellcheck source=entrypoint/data.sh
source "$parts/data.sh"
# shellcheck source=entrypoint/snapshot.sh
source "$parts/snapshot.sh"
# shellcheck source=entrypoint/probe.sh
source "$parts/probe.sh"
# shellcheck source=entrypoint/supervise.sh
source "$parts/supervise.sh"

main() {
  case ${1:-} in
    health | alive) probe "$1" ;;
    redis-server | valkey-server | */redis-server | */valkey-server) run_broker "$@" ;;
    '' | -* | *.conf) run_broker "$(first_program redis-server valkey-server)" "$@" ;;
    *) exec "$@" ;;
  esac
}

# run_broker SERVER [ARGUMENT]...
run_broker() {
  case ${2:-} in -v | --version | -h | --help) exec "$@" ;; esac
  local print
  read_switch print IMQ_PRINT_CONFIG off
  warn_of_unknown_variables
  configure_server "$@"
  configure_data_dir
  configure_announcer
  if [[ $print == on ]]; then
    print_server_config
    print_announcer_command
    return
  fi
  open_data_dir
  supervise
}

main "$@"
