{{/* What a pod needs to use the fleet. The dashboard has it, and the notes print it for other services. */}}

{{- define "flota.bootstrap" -}}
{{ include "flota.name" . }}.{{ .Release.Namespace }}.svc:{{ .Values.port }}
{{- end -}}

{{- define "flota.discover" -}}
{{ ternary "[::]" "0.0.0.0" (eq .Values.ipFamily "IPv6") }}:{{ .Values.discovery.port }}
{{- end -}}

{{- define "flota.serviceEnv" -}}
- {name: REDIS_BROADCAST_NAME, value: {{ quote .Values.discovery.name }}}
{{- if .Values.auth.enabled }}
- {name: FLOTA_PASSWORD_FILE, value: /etc/flota/password}
{{- end }}
{{- if .Values.signing.enabled }}
- {name: FLOTA_ANNOUNCE_KEY_FILE, value: /etc/flota/keys}
{{- end }}
{{- if .Values.tls.enabled }}
- {name: FLOTA_TLS_SERVER_NAME, value: {{ include "flota.tlsServerName" . | quote }}}
- {name: FLOTA_TLS_CA, value: /etc/flota/ca.crt}
{{- if .Values.tls.authClients }}
- {name: FLOTA_TLS_CERT, value: /etc/flota/client.crt}
- {name: FLOTA_TLS_KEY, value: /etc/flota/client.key}
{{- end }}
{{- end }}
{{- end -}}

{{/* Takes (list ROOT SECRET), and gives the sources of /etc/flota. With tls.existingSecret, SECRET has the client's certificate. */}}
{{- define "flota.serviceSecrets" -}}
{{- $root := index . 0 -}}
{{- $sources := list -}}
{{- with $root.Values -}}
{{- if .auth.enabled -}}
  {{- $sources = append $sources (list (include "flota.authSecret" $root) (dict "password" .auth.secretKey)) -}}
{{- end -}}
{{- if .signing.enabled -}}
  {{- $sources = append $sources (list (include "flota.signingSecret" $root) (dict "keys" .signing.secretKey)) -}}
{{- end -}}
{{- if .tls.enabled -}}
  {{- $sources = append $sources (list (include "flota.tlsSecret" $root) (dict "ca.crt" "ca.crt")) -}}
  {{- if and .tls.authClients .tls.existingSecret -}}
    {{- $sources = append $sources (list (index $ 1) (dict "client.crt" "tls.crt" "client.key" "tls.key")) -}}
  {{- else if .tls.authClients -}}
    {{- $sources = append $sources (list (include "flota.tlsSecret" $root) (dict "client.crt" "client.crt" "client.key" "client.key")) -}}
  {{- end -}}
{{- end -}}
{{- end -}}
{{- range $index, $source := $sources -}}
{{ if $index }}{{ "\n" }}{{ end -}}
- secret:
    name: {{ first $source | quote }}
    items:
      {{- range $path, $key := last $source }}
      - {key: {{ quote $key }}, path: {{ $path }}}
      {{- end }}
{{- end -}}
{{- end -}}
