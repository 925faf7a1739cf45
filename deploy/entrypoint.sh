#!/usr/bin/env bash
# Runs a broker: a Redis or Valkey server and its announcer. docs/broker-image.md lists the variables.
#
#   entrypoint.sh [redis-server | valkey-server] [--SETTING VALUE]...   run a broker
#   entrypoint.sh health                                                exit 0 if the broker is ready
#   entrypoint.sh alive                                                 exit 0 also while it loads or is busy
#   entrypoint.sh paired SELF SENTINELS NAME=SERVER,SERVER              run one server of a pair; see pair.sh
#   entrypoint.sh sentinel SELF SENTINELS NAME=SERVER,SERVER...         run a Sentinel; see sentinel.sh
#   entrypoint.sh paired-health | sentinel-health                       exit 0 if that server or Sentinel is ready
#   entrypoint.sh backup DIRECTORY KEEP                                 save all brokers; see backup.sh
#   entrypoint.sh restore FILE                                          copy a snapshot to an empty data directory
#   entrypoint.sh COMMAND [ARGUMENT]...                                 run any other command unchanged
#
# A server argument is refused if a variable controls its setting, except --maxmemory. The IMQ_REDIS_CONF file can set
# appendfsync and maxmemory. Give Docker --no-healthcheck for another command that runs for long. As PID 1, the script
# reaps orphans, so it needs no --init.
#
# IMQ_PERSISTENCE=rdb and off are refused while an append-only file exists. A switch to aof or both converts dump.rdb, and
# needs room for a copy of it. A changed password file fails `health` until the broker restarts.
#
# It also runs on a Linux host, as any user. It needs the folder entrypoint/ beside it, bash 4.4, util-linux 2.33,
# flota, the server and its CLI, and openssl for TLS.
#
#   Event                Effect                                             Exit status
#   SIGTERM              drains and withdraws the broker, stops the server  1 if the drain left messages, else 0
#   SIGINT, SIGQUIT      the same without a drain                           130, or 0 with IMQ_BROKER_MODE=none
#   SIGHUP, 2nd SIGTERM  none
#   the server exits     withdraws the broker                               the server's, or 1 if that is 0
#   the announcer exits  stops the server                                   the announcer's, or 1 if that is 0
#
# The variables are named as in the @imqueue broker image, whose volumes open with Redis 7.4 or later. The differences:
#
#                                     @imqueue image                         this image
#   Announcer                         a Redis module                         a process, so --loadmodule is allowed
#   SIGTERM                           leaves the messages on the broker      drains the broker first
#   Persistence                       rdb; writes outlast a failed snapshot  aof; with rdb, that stops writes
#   Default maxmemory                 none                                   half of the container's limit
#   Announced addresses               every matching interface               one
#   unicaster without DEPLOYMENT_ENV  refused                                uses the pod's namespace
#   Invalid port or interval          replaced by the default                refused
#   White space in a password         refused                                spaces are allowed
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
# shellcheck source=entrypoint/client.sh
source "$parts/client.sh"
# shellcheck source=entrypoint/sentinel.sh
source "$parts/sentinel.sh"
# shellcheck source=entrypoint/pair.sh
source "$parts/pair.sh"
# shellcheck source=entrypoint/backup.sh
source "$parts/backup.sh"

main() {
  case ${1:-} in
    health | alive) probe "$1" ;;
    paired-health) probe_paired ;;
    sentinel-health) probe_sentinel ;;
    paired | sentinel | backup | restore) "run_$1" "${@:2}" ;;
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
  [[ -z $peer_ip ]] || prepare_pair
  supervise
}

main "$@"
