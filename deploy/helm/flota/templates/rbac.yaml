{{- if .Values.serviceAccount.create }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "flota.serviceAccount" . | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "flota.labels" . | nindent 4 }}
  {{- with .Values.serviceAccount.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end }}
{{- if .Values.rbac.create }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "flota.metadata" . | nindent 2 }}
rules:
  - apiGroups: [""]
    resources: [pods]
    verbs: [list{{ if .Values.rbac.watch }}, watch{{ end }}]
  {{- if and .Values.persistence.enabled (not (include "flota.replicated" .)) }}
  # A stopping broker tells a restart from a removal, and records the result of its drain on its claim.
  {{- $name := include "flota.name" . }}
  - apiGroups: [apps]
    resources: [statefulsets]
    resourceNames: [{{ quote $name }}]
    verbs: [get]
  {{- /* Names have no wildcard. The spare ones cover `kubectl scale`, and removals that this rendering cannot see. */}}
  {{- $count := max .Values.replicaCount .Values.autoscaling.maxReplicas 32 | mul 2 }}
  {{- range (include "flota.fleet" . | fromJson).brokers }}{{ $count = add1 .ordinal | max $count }}{{ end }}
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    resourceNames: [{{ range until (int $count) }}{{ if . }}, {{ end }}data-{{ $name }}-{{ . }}{{ end }}]
    verbs: [get, patch]
  - apiGroups: [""]
    resources: [events]
    verbs: [create]
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "flota.metadata" . | nindent 2 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ include "flota.name" . | quote }}
subjects:
  - kind: ServiceAccount
    name: {{ include "flota.serviceAccount" . | quote }}
    namespace: {{ .Release.Namespace | quote }}
{{- end }}
