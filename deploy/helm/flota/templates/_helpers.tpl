{{/*
The name of the chart's objects. Kubernetes appends 11 characters to a StatefulSet's name in a label of at most 63, so
a longer name than 52 is cut. A hash keeps the cut names of two releases apart.
*/}}
{{- define "flota.name" -}}
{{- $name := .Values.fullnameOverride | default (ternary .Release.Name (printf "%s-flota" .Release.Name) (contains "flota" .Release.Name)) -}}
{{- if gt (len $name) 52 -}}
{{- printf "%s-%s" ($name | trunc 43 | trimAll "-") ($name | sha256sum | trunc 8) -}}
{{- else -}}
{{- $name -}}
{{- end -}}
{{- end -}}

{{- define "flota.selectorLabels" -}}
app.kubernetes.io/name: flota
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/component: broker
{{- end -}}

{{- define "flota.labels" -}}
{{ include "flota.selectorLabels" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end -}}

{{/* The metadata of an object that has the chart's name. */}}
{{- define "flota.metadata" -}}
name: {{ include "flota.name" . | quote }}
namespace: {{ .Release.Namespace | quote }}
labels:
  {{- include "flota.labels" . | nindent 2 }}
{{- end -}}

{{- define "flota.fleetLabelValue" -}}
{{ .Values.discovery.label.value | default (include "flota.name" .) }}
{{- end -}}

{{/* The label of every pod that receives announcements: services and brokers. */}}
{{- define "flota.fleetLabel" -}}
{{ .Values.discovery.label.key | quote }}: {{ include "flota.fleetLabelValue" . | quote }}
{{- end -}}

{{/*
Takes (list ROOT COMPONENT DEFAULT_ANNOTATIONS), and gives the metadata of any pod of the chart. The chart's version is left
out, because a change here restarts the pod.
*/}}
{{- define "flota.podMetadata" -}}
{{- $root := index . 0 -}}
{{- $component := index . 1 -}}
{{- $labels := set (include "flota.selectorLabels" $root | fromYaml) "app.kubernetes.io/component" $component -}}
{{- /* A Sentinel is no client of the fleet, and has a network policy of its own. */ -}}
{{- if ne $component "sentinel" }}{{ $labels = merge $labels (include "flota.fleetLabel" $root | fromYaml) }}{{ end -}}
labels:
  {{- merge $labels ($root.Values.podLabels | default dict) | toYaml | nindent 2 }}
{{- with mergeOverwrite (dict) (index . 2) ($root.Values.podAnnotations | default dict) }}
annotations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end -}}

{{- define "flota.serviceAccount" -}}
{{ .Values.serviceAccount.name | default (include "flota.name" .) }}
{{- end -}}

{{- define "flota.authSecret" -}}
{{ .Values.auth.existingSecret | default (printf "%s-auth" (include "flota.name" .)) }}
{{- end -}}

{{- define "flota.signingSecret" -}}
{{ .Values.signing.existingSecret | default (printf "%s-signing" (include "flota.name" .)) }}
{{- end -}}

{{- define "flota.tlsSecret" -}}
{{ .Values.tls.existingSecret | default (printf "%s-tls" (include "flota.name" .)) }}
{{- end -}}

{{- define "flota.tlsServerName" -}}
{{ .Values.tls.serverName | default (printf "%s.%s.svc" (include "flota.name" .) .Release.Namespace) }}
{{- end -}}

{{/* The announcer's HTTP port, or nothing. `helm upgrade --reuse-values` of an older release has no `metrics`. */}}
{{- define "flota.metricsPort" -}}
{{- with .Values.metrics }}{{ if .enabled }}{{ int .port }}{{ end }}{{ end -}}
{{- end -}}

{{/* The percentage of maxmemory that the autoscaler aims for, or nothing. Older releases have no `autoscaling.memory`. */}}
{{- define "flota.memoryTarget" -}}
{{- with .Values.autoscaling.memory }}{{ if .enabled }}{{ .targetPercent | default 50 }}{{ end }}{{ end -}}
{{- end -}}

{{- define "flota.image" -}}
{{- with .Values.image -}}
{{- if .digest -}}
{{ .repository }}@{{ .digest }}
{{- else -}}
{{ .repository }}:{{ .tag | default $.Chart.AppVersion | include "flota.text" }}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* A string or a whole number as text. Helm reads numbers as floats, and would print 20261231 with an exponent. */}}
{{- define "flota.text" -}}
{{ if kindIs "string" . }}{{ . }}{{ else }}{{ int64 . }}{{ end }}
{{- end -}}

{{/* The announcer exits at most 16 s after the drain's time limit. The server then syncs its append-only file. */}}
{{- define "flota.gracePeriod" -}}
{{ add 30 (ternary (int .Values.drain.timeoutSeconds) 0 .Values.drain.enabled) }}
{{- end -}}

{{/* Takes (list SETTING SIZE) and gives the size in bytes. Reads the units of Kubernetes, and kb, mb and gb of Redis. */}}
{{- define "flota.bytes" -}}
{{- $size := include "flota.text" (index . 1) -}}
{{- $number := regexFind "^[0-9]+(\\.[0-9]+)?" $size -}}
{{- $unit := trimPrefix $number $size -}}
{{- $kubernetes := dict "" 1 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "Ki" 1024 "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 -}}
{{- $factor := get $kubernetes $unit | default (get (dict "kb" 1024 "mb" 1048576 "gb" 1073741824) (lower $unit)) -}}
{{- if not (and $number $factor) -}}
{{- fail (printf "%s=%q is not a size: write it like 512Mi or 2Gi" (first .) $size) -}}
{{- end -}}
{{- mulf $number $factor | int64 -}}
{{- end -}}

{{/* The server's maxmemory in bytes. */}}
{{- define "flota.maxmemory" -}}
{{- $limit := dig "limits" "memory" "" (.Values.resources | default dict) -}}
{{- $limitBytes := include "flota.bytes" (list "resources.limits.memory" ($limit | default 0)) | int64 -}}
{{- $bytes := div $limitBytes 2 -}}
{{- if include "flota.text" .Values.maxmemory -}}
{{- $bytes = include "flota.bytes" (list "maxmemory" .Values.maxmemory) | int64 -}}
{{- else if not $limit -}}
{{- fail "brokers have no memory limit: set resources.limits.memory or maxmemory" -}}
{{- end -}}
{{- if lt $bytes 16777216 -}}
{{- fail (printf "maxmemory would be %d bytes: set it to at least 16Mi, or raise resources.limits.memory" $bytes) -}}
{{- end -}}
{{- if and $limit (gt (mul $bytes 5) (mul $limitBytes 4)) -}}
{{- fail (printf "maxmemory=%s is more than 80%% of resources.limits.memory=%s, so the kernel could kill a full broker: lower maxmemory or raise the limit" (include "flota.text" .Values.maxmemory) (include "flota.text" $limit)) -}}
{{- end -}}
{{- $bytes -}}
{{- end -}}
