{{- if include "flota.replicated" . }}
{{- $name := printf "%s-sentinel" (include "flota.name" .) }}
{{- $brokers := include "flota.selectorLabels" . | fromYaml }}
{{- $selector := set (deepCopy $brokers) "app.kubernetes.io/component" "sentinel" }}
{{- $metadata := dict "name" $name "namespace" .Release.Namespace "labels" (merge (deepCopy $selector) (include "flota.labels" . | fromYaml)) }}

{{- $values := omit .Values "affinity" "serverConfig" "extraEnv" "extraContainers" "extraVolumes" "extraVolumeMounts" "metrics" }}
{{- $_ := set $values "signing" (dict "enabled" false) }}
{{- $spec := (include "flota.replicationPod" (dict "Values" $values "Release" .Release "Chart" .Chart) | fromYaml).spec }}
{{- $spec = set (omit $spec "topologySpreadConstraints" "initContainers") "automountServiceAccountToken" false }}
{{- with dig "nodeAffinity" dict (.Values.affinity | default dict) }}{{ $_ := set $spec "affinity" (dict "nodeAffinity" .) }}{{ end }}
{{- $sentinel := first $spec.containers }}
{{- $env := list }}
{{- range $sentinel.env }}
  {{- if regexMatch "^(OWN_POD|FLOTA_LISTEN|FLOTA_DATA_DIR|IMQ_REQUIREPASS_FILE|IMQ_TLS_.*)$" .name }}{{ $env = append $env . }}{{ end }}
{{- end }}
{{- $args := include "flota.replicationArgs" (list . "sentinel" (until (int .Values.replicaCount))) | fromYamlArray }}
{{- range $field, $value := dict "name" "sentinel" "args" $args "env" $env "ports" (slice $sentinel.ports 0 1) "resources" .Values.replication.sentinel.resources }}
  {{- $_ := set $sentinel $field $value }}
{{- end }}
{{- $_ := set $sentinel.readinessProbe "exec" (dict "command" (list "/usr/local/bin/entrypoint.sh" "sentinel-health")) }}
{{- $pod := dict "metadata" (include "flota.podMetadata" (list . "sentinel" dict) | fromYaml) "spec" $spec }}
{{ include "flota.replicationSet" (dict "root" . "name" $name "selector" $selector "pod" $pod "replicas" 3 "size" .Values.replication.sentinel.size "strategy" "RollingUpdate") }}
{{- if .Values.podDisruptionBudget.enabled }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- toYaml $metadata | nindent 2 }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      {{- toYaml $selector | nindent 6 }}
{{- end }}
{{- if .Values.networkPolicy.enabled }}
{{- $components := dict "key" "app.kubernetes.io/component" "operator" "In" "values" (list "broker" "sentinel") }}
{{- $both := dict "podSelector" (dict "matchLabels" (omit $brokers $components.key) "matchExpressions" (list $components)) }}
---
# Servers and Sentinels reach each other. Services do not reach Sentinels.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- toYaml $metadata | nindent 2 }}
spec:
  {{- toYaml $both | nindent 2 }}
  policyTypes: [Ingress{{ if .Values.networkPolicy.egress.enabled }}, Egress{{ end }}]
  ingress:
    - from:
        {{- list $both | toYaml | nindent 8 }}
      ports:
        - {protocol: TCP, port: {{ .Values.port }}}
  {{- if .Values.networkPolicy.egress.enabled }}
  egress:
    - to:
        {{- list $both | toYaml | nindent 8 }}
      ports:
        - {protocol: TCP, port: {{ .Values.port }}}
    - ports:
        - {protocol: UDP, port: 53}
        - {protocol: TCP, port: 53}
  {{- end }}
{{- end }}
{{- end }}
