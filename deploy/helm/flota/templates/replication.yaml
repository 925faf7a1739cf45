{{- if include "flota.replicated" . }}
{{- range $number := until (int .Values.replicaCount) }}
{{- $selector := set (include "flota.selectorLabels" $ | fromYaml) "flota/broker" (toString $number) }}
{{- $pod := include "flota.replicationPod" $ | fromYaml }}
{{- $_ := mergeOverwrite $pod.metadata.labels $selector }}
{{- $server := first $pod.spec.containers }}
{{- /* An older image fails on these arguments. It would ignore variables, and run two primaries. */}}
{{- $_ := set $server "args" (list "paired" "$(OWN_POD)" (include "flota.sentinels" $) (include "flota.pair" (list $ $number))) }}
{{- $_ := set $server.readinessProbe "exec" (dict "command" (list "/usr/local/bin/entrypoint.sh" "paired-health")) }}
{{- $name := printf "%s-%d" (include "flota.name" $) $number }}
---
{{ include "flota.replicationSet" (dict "root" $ "name" $name "selector" $selector "pod" $pod "replicas" 2 "size" $.Values.persistence.size "strategy" $.Values.replication.updateStrategy) }}
{{- end }}
{{- end }}
