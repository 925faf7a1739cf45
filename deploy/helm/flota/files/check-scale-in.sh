#!/usr/bin/env bash
# The hook of templates/scale-in.yaml. Exits 1 unless the messages of the brokers to be removed fit on the others.
#
#   check-scale-in.sh NAME NAMESPACE PORT SIZE [ORDINAL]...
#   check-scale-in.sh NAME NAMESPACE PORT SIZE replicated
#
# SIZE is the new number of brokers, and the ordinals are those to be removed. Without ordinals, it finds them in DNS.
# Brokers with replicas do not drain, so none of them may be removed.
set -euo pipefail
name=$1 domain=$1.$2.svc port=$3 size=$4
ordinals=("${@:5}")

refuse() {
  echo "Refused to scale $name to $size: $1"
  echo "Nothing has changed. Helm's --no-hooks skips this check; messages that are not moved then stay on the removed volumes."
  exit 1
}

# addresses ORDINAL...
addresses() {
  printf "$name-%s.$domain:$port\n" "$@" | paste -s -d ,
}

require_dns() {
  getent ahosts kubernetes.default.svc >/dev/null || refuse "the cluster's DNS does not answer, so the brokers are unknown."
}

if [[ ${5:-} == replicated ]]; then
  require_dns
  # The Service of a server has a record even while its pod is down.
  ! getent ahosts "$name-$size-0.$2.svc" >/dev/null || refuse "that would strand the messages of $name-$size, because brokers \
with replicas do not drain when they stop. Keep the number of brokers, or remove that one as values.yaml describes."
  exit 0
fi

if [[ $(flota drain --help) != *--check* ]]; then
  echo "This image is too old to check a scale-in."
  exit 0
fi

if ((${#ordinals[@]} == 0)); then
  require_dns
  # A pod has no record while it is being replaced, so the search continues past a gap.
  for ((ordinal = size, gap = 0; gap < 4; ordinal++, gap++)); do
    if getent ahosts "$name-$ordinal.$domain" >/dev/null; then ordinals+=("$ordinal") gap=0; fi
  done
  ((${#ordinals[@]} > 0)) || exit 0
fi

mapfile -t staying < <(seq 0 $((size - 1)))
check=(flota drain "$(addresses "${ordinals[0]}")" --check --broker "$(addresses "${staying[@]}" "${ordinals[@]}")")
((${#ordinals[@]} == 1)) || check+=(--with "$(addresses "${ordinals[@]:1}")")
"${check[@]}" 2>&1 || refuse "the check above failed.
If a broker cannot be read, repair it. Change maxmemory, ports, TLS and Secrets in a separate upgrade."
