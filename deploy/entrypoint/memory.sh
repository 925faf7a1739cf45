# shellcheck shell=bash disable=SC2154 # server.sh assigns server_command.
# Chooses maxmemory. A server that reaches it refuses sends; a server that reaches the container's limit is killed.

# Leaves room for the copy-on-write pages of an AOF rewrite, for client buffers and for the announcer.
readonly DEFAULT_MEMORY_PERCENT=50
# The container's memory limit in bytes, if it has one.
memory_limit=

configure_default_memory() {
  read_memory_limit
  local given
  read_text given IMQ_MAXMEMORY
  if [[ -n $given || " ${server_command[*],,} " == *" --maxmemory "* ]] || is_included maxmemory; then
    return
  elif [[ -n $memory_limit ]]; then
    setting maxmemory $((memory_limit * DEFAULT_MEMORY_PERCENT / 100))
  else
    log "warning: memory is not limited, so a backlog can exhaust the host; set IMQ_MAXMEMORY or a container memory limit"
  fi
}

configure_memory() {
  local given bytes
  read_text given IMQ_MAXMEMORY
  if [[ -n $given ]]; then
    parse_memory bytes "${given,,}"
    ((bytes == 0 || bytes >= 1000000)) ||
      refuse "$(shown IMQ_MAXMEMORY) is only $bytes bytes" "add a unit, as in 512mb"
    [[ -z $memory_limit ]] || ((bytes < memory_limit)) ||
      refuse "$(shown IMQ_MAXMEMORY) is not below the container's memory limit of $memory_limit bytes" \
        "raise the limit, or unset IMQ_MAXMEMORY to use $DEFAULT_MEMORY_PERCENT% of it"
    setting maxmemory "$bytes"
  fi
  setting maxmemory-policy noeviction
}

# parse_memory RESULT TEXT: accepts the units of Redis and of Kubernetes, and a percentage of the limit.
parse_memory() {
  local -A units=([b]=1 [k]=1000 [m]=1000000 [g]=1000000000
    [kb]=1024 [mb]=1048576 [gb]=1073741824 [ki]=1024 [mi]=1048576 [gi]=1073741824)
  if [[ $2 =~ ^([1-9][0-9]?)%$ ]]; then
    [[ -n $memory_limit ]] || refuse "$(shown IMQ_MAXMEMORY) is a percentage, but the container has no memory limit" \
      "set a limit, or use a size such as 512mb"
    printf -v "$1" %s $((memory_limit * BASH_REMATCH[1] / 100))
  elif [[ $2 =~ ^([0-9]{1,15})\ ?(b?)$ || $2 =~ ^([0-9]{1,9})\ ?([kmg][bi]?)$ ]]; then
    printf -v "$1" %s $((10#${BASH_REMATCH[1]} * ${units[${BASH_REMATCH[2]:-b}]}))
  else
    refuse "$(shown IMQ_MAXMEMORY) is invalid" "use a whole number with a unit (512mb, 2gb), a percentage (60%), or 0 for no limit"
  fi
}

# Finds the lowest limit of this process's cgroup and its ancestors, in cgroup v2 or v1.
read_memory_limit() {
  [[ -r /proc/self/cgroup ]] || return 0
  local controllers path root file limit
  while IFS=: read -r _ controllers path; do
    case ,$controllers, in
      ,,) root=/sys/fs/cgroup file=memory.max ;;
      *,memory,*) root=/sys/fs/cgroup/memory file=memory.limit_in_bytes ;;
      *) continue ;;
    esac
    path=${path%/}/
    while [[ $path == */* ]]; do
      path=${path%/*}
      [[ -r $root$path/$file ]] || continue
      limit=$(<"$root$path/$file")
      # No limit is `max` in v2, and a number of 19 digits in v1.
      if [[ $limit =~ ^[0-9]{1,15}$ ]] && ((limit <= ${memory_limit:-$limit})); then memory_limit=$limit; fi
    done
  done </proc/self/cgroup
}
