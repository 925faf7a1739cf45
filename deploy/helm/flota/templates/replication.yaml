{{- if include "flota.replicated" . }}
{{- range $number := until (int .Values.replicaCount) }}
{{- $selector := set (include "flota.selectorLabels" $ | fromYaml) "flota/broker" (toString $number) }}
{{- $pod := include "flota.replicationPod" $ | fromYaml }}
{{- $_ := mergeOverwrite $pod.metadata.labels $selector }}
{{- $server := first $pod.spec.containers }}
{{- $_ := set $server "args" (include "flota.replicationArgs" (list $ "paired" (list $number)) | fromYamlArray) }}
{{- $_ := set $server.readinessProbe "exec" (dict "command" (list "/usr/local/bin/entrypoint.sh" "paired-health")) }}
{{- $name := printf "%s-%d" (include "flota.name" $) $number }}
---
{{ include "flota.replicationSet" (dict "root" $ "name" $name "selector" $selector "pod" $pod "replicas" 2 "size" $.Values.persistence.size "strategy" $.Values.replication.updateStrategy) }}
{{- end }}
{{- end }}
