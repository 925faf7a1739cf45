{{/* The parts of replication.yaml and sentinel.yaml. deploy/entrypoint/pair.sh explains how a server gets its role. */}}

{{/* "true" or nothing. `helm upgrade --reuse-values` of an older release has no `replication`. */}}
{{- define "flota.replicated" -}}
{{- if dig "enabled" false (.Values.replication | default dict) }}true{{ end -}}
{{- end -}}

{{/*
Takes (list ROOT COMMAND BROKER_NUMBERS), and gives the entrypoint's arguments. The hosts are Services; a pod's bare name
would resolve to its own address. An older image fails on these arguments, whereas it would ignore variables.
*/}}
{{- define "flota.replicationArgs" -}}
{{- $name := include "flota.name" (first .) -}}
{{- $domain := printf "%s.svc" (first .).Release.Namespace -}}
- {{ index . 1 }}
- $(OWN_POD).{{ $domain }}
- {{ range until 3 }}{{ if . }},{{ end }}{{ $name }}-sentinel-{{ . }}.{{ $domain }}{{ end }}
{{- range last . }}
- {{ $name }}-{{ . }}={{ $name }}-{{ . }}-0.{{ $domain }},{{ $name }}-{{ . }}-1.{{ $domain }}
{{- end }}
{{- end -}}

{{/* A broker's pod without a drain, which a failover makes unnecessary. Servers and Sentinels adapt it. */}}
{{- define "flota.replicationPod" -}}
{{- $values := set (omit .Values "drain") "drain" (set (deepCopy .Values.drain) "enabled" false) -}}
{{- $pod := include "flota.pod" (dict "Values" $values "Release" .Release "Chart" .Chart) | fromYaml -}}
{{- $container := first $pod.spec.containers -}}
{{- $env := list (dict "name" "OWN_POD" "valueFrom" (dict "fieldRef" (dict "fieldPath" "metadata.name"))) -}}
{{- range $container.env }}{{ if ne .name "FLOTA_DATA_VOLUME" }}{{ $env = append $env . }}{{ end }}{{ end -}}
{{- $_ := set $container "env" $env -}}
{{- $_ := unset $container.readinessProbe "httpGet" -}}
{{- toYaml $pod -}}
{{- end -}}

{{/*
Takes a dict of root, name, selector, pod, replicas, size and strategy. Gives a StatefulSet whose pods run on different
nodes, and a Service for each pod.

Sentinel needs the fixed addresses of those Services. A pod's own address can pass to a server of another broker. With
host names, Sentinel blocks on DNS and suspends failovers, and a lost node can take a DNS server with it.
*/}}
{{- define "flota.replicationSet" -}}
{{- $values := .root.Values -}}
{{- $labels := merge (deepCopy .selector) (include "flota.labels" .root | fromYaml) -}}
{{- with $values.replication.topologyKey -}}
  {{- $required := "requiredDuringSchedulingIgnoredDuringExecution" -}}
  {{- $terms := dig "affinity" "podAntiAffinity" $required list $.pod.spec -}}
  {{- $terms = append $terms (dict "topologyKey" . "labelSelector" (dict "matchLabels" $.selector)) -}}
  {{- $_ := mergeOverwrite $.pod.spec (dict "affinity" (dict "podAntiAffinity" (dict $required $terms))) -}}
{{- end -}}
{{- $running := dig "spec" "template" dict (lookup "apps/v1" "StatefulSet" .root.Release.Namespace .name) -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- dict "name" .name "namespace" .root.Release.Namespace "labels" $labels | toYaml | nindent 2 }}
spec:
  replicas: {{ .replicas }}
  serviceName: {{ include "flota.name" .root | quote }}
  # No pod of a new set becomes ready alone.
  podManagementPolicy: Parallel
  minReadySeconds: {{ include "flota.minReadySeconds" .root }}
  updateStrategy:
    type: {{ .strategy }}
  selector:
    matchLabels:
      {{- toYaml .selector | nindent 6 }}
  template:
    {{- include "flota.delayReadiness" (list (toYaml .pod) $running) | nindent 4 }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $values.persistence.storageClass }}
        storageClassName: {{ ternary "" . (eq . "-") | quote }}
        {{- end }}
        resources:
          requests:
            storage: {{ quote .size }}
{{- range until .replicas }}
{{- $pod := printf "%s-%d" $.name . }}
---
apiVersion: v1
kind: Service
metadata:
  {{- dict "name" $pod "namespace" $.root.Release.Namespace "labels" $labels | toYaml | nindent 2 }}
spec:
  publishNotReadyAddresses: true
  ipFamilies: [{{ $values.ipFamily }}]
  selector:
    statefulset.kubernetes.io/pod-name: {{ quote $pod }}
  ports:
    - {name: redis, port: {{ $values.port }}, targetPort: redis, protocol: TCP}
{{- end }}
{{- end -}}

{{- define "flota.replicationNotes" -}}
{{- if not .Values.replication.topologyKey }}

WARNING: replication.topologyKey is empty, so one lost node can take a primary and its replica.
{{- else }}

Pods stay Pending unless three nodes differ in the label {{ .Values.replication.topologyKey }}.
{{- end }}
{{- end -}}
