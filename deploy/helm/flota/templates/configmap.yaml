{{- if .Values.serverConfig }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "flota.metadata" . | nindent 2 }}
data:
  redis.conf: {{ printf "%s\n" .Values.serverConfig | toJson }}
{{- end }}
