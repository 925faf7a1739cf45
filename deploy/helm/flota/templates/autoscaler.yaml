{{- if .Values.autoscaling.enabled }}
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  {{- include "flota.metadata" . | nindent 2 }}
spec:
  scaleTargetRef:
    apiVersion: apps/v1
    kind: StatefulSet
    name: {{ include "flota.name" . | quote }}
  minReplicas: {{ .Values.autoscaling.minReplicas }}
  maxReplicas: {{ .Values.autoscaling.maxReplicas }}
  metrics:
    # An absolute value, because the server is limited by one core and not by its CPU request.
    - type: Resource
      resource:
        name: cpu
        target:
          type: AverageValue
          averageValue: {{ .Values.autoscaling.targetCPU | quote }}
    {{- with include "flota.memoryTarget" . }}
    # The metric that asks for most brokers wins, and the autoscaler removes none while a metric is unavailable.
    - type: Pods
      pods:
        metric:
          name: flota_announcer_used_memory_bytes
        target:
          type: AverageValue
          averageValue: {{ div (mul (include "flota.maxmemory" $) .) 100 | quote }}
    {{- end }}
    {{- with .Values.autoscaling.extraMetrics }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  behavior:
    # Loading data, rewriting the append-only file and draining use CPU briefly, and must not add brokers.
    scaleUp:
      stabilizationWindowSeconds: 60
      policies:
        - {type: Pods, value: 2, periodSeconds: 60}
    # One broker has stopped before the next one starts to drain.
    scaleDown:
      {{- /* A fleet whose consumers have stopped uses little CPU, however large its backlog is. */}}
      selectPolicy: {{ if or (include "flota.memoryTarget" .) .Values.autoscaling.scaleDownWithoutMemory }}Max{{ else }}Disabled{{ end }}
      stabilizationWindowSeconds: {{ .Values.autoscaling.scaleDownAfterSeconds }}
      policies:
        - {type: Pods, value: 1, periodSeconds: {{ include "flota.gracePeriod" . | int | max 300 }}}
{{- end }}
