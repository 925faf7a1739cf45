{{/* The variables that the chart sets for deploy/entrypoint.sh. */}}
{{- define "flota.env" -}}
{{- $ipv6 := eq .Values.ipFamily "IPv6" -}}
{{- $any := ternary "[::]" "0.0.0.0" $ipv6 -}}
- name: POD_IP
  valueFrom:
    fieldRef:
      fieldPath: status.podIP
- name: DEPLOYMENT_ENV
  valueFrom:
    fieldRef:
      fieldPath: metadata.namespace
- name: IMQ_BROKER_MODE
  value: unicaster
- name: IMQ_MAXMEMORY
  value: {{ include "flota.maxmemory" . | quote }}
- name: FLOTA_DATA_DIR
  value: /data
- name: FLOTA_LISTEN
  value: "{{ $any }}:{{ .Values.port }}"
- name: FLOTA_ADVERTISE
  value: {{ ternary "[$(POD_IP)]" "$(POD_IP)" $ipv6 | quote }}
- name: FLOTA_SELECTOR
  value: "{{ .Values.discovery.label.key }}={{ include "flota.fleetLabelValue" . }}"
{{- if eq (include "flota.bootstrapSource" .) "chart" }}
- name: FLOTA_BOOTSTRAP
  value: {{ include "flota.bootstrap" . | quote }}
{{- end }}
{{- if and .Values.persistence.enabled (include "flota.bootstrapSource" .) }}
- name: FLOTA_DATA_VOLUME
  value: data
{{- end }}
- name: REDIS_BROADCAST_NAME
  value: {{ .Values.discovery.name | quote }}
- name: REDIS_BROADCAST_PORT
  value: {{ .Values.discovery.port | quote }}
{{- with .Values.discovery.extraTargets }}
- name: FLOTA_ANNOUNCE_TO
  value: {{ join "," . | quote }}
{{- end }}
{{- if .Values.drain.enabled }}
- name: FLOTA_DRAIN_ON_STOP
  value: "{{ .Values.drain.timeoutSeconds }}s"
- name: FLOTA_DISCOVER
  value: {{ include "flota.discover" . | quote }}
{{- else }}
- name: FLOTA_DRAIN_ON_STOP
  value: "off"
{{- end }}
{{- with include "flota.metricsPort" . }}
- name: FLOTA_METRICS
  value: "{{ $any }}:{{ . }}"
{{- end }}
{{- if .Values.serverConfig }}
- name: IMQ_REDIS_CONF
  value: /etc/flota/config/redis.conf
{{- end }}
{{- if .Values.auth.enabled }}
- name: IMQ_REQUIREPASS_FILE
  value: /etc/flota/auth/password
{{- end }}
{{- if .Values.signing.enabled }}
- name: FLOTA_ANNOUNCE_KEY_FILE
  value: /etc/flota/signing/keys
{{- end }}
{{- if .Values.tls.enabled }}
- name: IMQ_TLS_CERT_FILE
  value: /etc/flota/tls/tls.crt
- name: IMQ_TLS_KEY_FILE
  value: /etc/flota/tls/tls.key
- name: IMQ_TLS_CA_FILE
  value: /etc/flota/tls/ca.crt
- name: IMQ_TLS_AUTH_CLIENTS
  value: {{ ternary "yes" "no" .Values.tls.authClients | quote }}
- name: FLOTA_TLS_SERVER_NAME
  value: {{ include "flota.tlsServerName" . | quote }}
{{- end }}
{{- end -}}
