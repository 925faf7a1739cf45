{{- include "flota.replicationChecks" . -}}
{{- include "flota.checks" . -}}
{{- if not (include "flota.replicated" .) -}}
{{- $policy := include "flota.podManagementPolicy" . -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "flota.metadata" . | nindent 2 }}
  {{- $replicas := include "flota.replicas" . }}
  {{- if and .Values.autoscaling.enabled $replicas }}
  annotations:
    flota/repeats-replicas: "true"
  {{- end }}
spec:
  {{- with $replicas }}
  replicas: {{ . }}
  {{- end }}
  serviceName: {{ include "flota.name" . | quote }}
  podManagementPolicy: {{ $policy }}
  # In a rolling update, clients return to the restarted broker before the next one drains.
  minReadySeconds: {{ include "flota.minReadySeconds" . }}
  selector:
    matchLabels:
      {{- include "flota.selectorLabels" . | nindent 6 }}
  template:
    {{- include (ternary "flota.parallelPod" "flota.pod" (eq $policy "Parallel")) . | nindent 4 }}
  {{- if .Values.persistence.enabled }}
  persistentVolumeClaimRetentionPolicy:
    whenScaled: {{ .Values.persistence.whenScaled }}
    whenDeleted: {{ .Values.persistence.whenDeleted }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ ternary "" . (eq . "-") | quote }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.persistence.size | quote }}
  {{- end }}
{{- end }}
