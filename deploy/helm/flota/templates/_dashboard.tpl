{{/*
Gives JSON: the dashboard's values with its `name`, `secret` and labels, or {} if it is off. After `helm upgrade
--reuse-values` of an older release, any value can be missing.
*/}}
{{- define "flota.dashboard" -}}
{{- $values := deepCopy (.Values.dashboard | default dict) -}}
{{- $enabled := dig "enabled" (ternary "auto" false (gt (len $values) 0)) $values -}}
{{- if eq (toString $enabled) "auto" -}}
  {{- $enabled = $values.existingSecret -}}
  {{- range list .Values.auth .Values.signing .Values.tls -}}
    {{- if and .enabled (not .existingSecret) }}{{ $enabled = true }}{{ end -}}
  {{- end -}}
{{- end -}}
{{- if $enabled -}}
  {{- /* Not NAME-dash: Helm refuses to replace the objects of that name that earlier releases told operators to apply. */ -}}
  {{- $name := printf "%s-dashboard" (include "flota.name" .) -}}
  {{- range $key, $default := dict "port" 8630 "secretKey" "token" "clients" (list (dict "namespaceSelector" dict)) -}}
    {{- $_ := set $values $key (dig $key $default $values) -}}
  {{- end -}}
  {{- /* Every selector of brokers includes their component. */ -}}
  {{- $selector := set (include "flota.selectorLabels" . | fromYaml) "app.kubernetes.io/component" "dashboard" -}}
  {{- $labels := set (include "flota.labels" . | fromYaml) "app.kubernetes.io/component" "dashboard" -}}
  {{- $metadata := dict "name" $name "namespace" .Release.Namespace "labels" $labels -}}
  {{- merge (dict "name" $name "secret" ($values.existingSecret | default $name) "selector" $selector "metadata" $metadata) $values | toJson -}}
{{- else -}}
  {}
{{- end -}}
{{- end -}}

{{/* Takes (list ROOT DASHBOARD), and gives the template of the dashboard's pod. */}}
{{- define "flota.dashboardPod" -}}
{{- $root := index . 0 -}}
{{- $dash := index . 1 -}}
{{- $values := $root.Values -}}
{{- $any := ternary "[::]" "0.0.0.0" (eq $values.ipFamily "IPv6") -}}
metadata:
  {{- include "flota.podMetadata" (list $root "dashboard" dict) | nindent 2 }}
spec:
  # The account can carry pull secrets. The pod gets no token for it.
  serviceAccountName: {{ include "flota.serviceAccount" $root | quote }}
  automountServiceAccountToken: false
  enableServiceLinks: false
  securityContext:
    {{- toYaml $values.podSecurityContext | nindent 4 }}
  {{- range $field := list "imagePullSecrets" "nodeSelector" "tolerations" }}
  {{- with index $values $field }}
  {{- dict $field . | toYaml | nindent 2 }}
  {{- end }}
  {{- end }}
  containers:
    - name: dashboard
      image: {{ include "flota.image" $root | quote }}
      imagePullPolicy: {{ $values.image.pullPolicy }}
      securityContext:
        {{- toYaml $values.securityContext | nindent 8 }}
      terminationMessagePolicy: FallbackToLogsOnError
      command:
        - flota
        - dash
        - "--listen={{ $any }}:{{ int $dash.port }}"
        - --token-file
        - /etc/flota/token
        {{- $domain := $root.Release.Namespace }}
        {{- range list "" (print "." $domain) (print "." $domain ".svc") (print "." $domain ".svc.cluster.local") }}
        - "--allow-host={{ $dash.name }}{{ . }}:{{ int $dash.port }}"
        {{- end }}
        {{- if $dash.allowChanges }}
        - --allow-changes
        {{- end }}
        {{- with $dash.extraArgs }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      env:
        - {name: FLOTA_DISCOVER, value: {{ include "flota.discover" $root | quote }}}
        {{- include "flota.serviceEnv" $root | nindent 8 }}
        {{- with $dash.keyNamespace }}
        - {name: FLOTA_NAMESPACE, value: {{ replace "$" "$$" . | quote }}}
        {{- end }}
      ports:
        - {name: http, containerPort: {{ int $dash.port }}, protocol: TCP}
        - {name: announce, containerPort: {{ $values.discovery.port }}, protocol: UDP}
      # Neither probe depends on a broker.
      livenessProbe:
        httpGet: {path: /healthz, port: http}
        timeoutSeconds: 5
      readinessProbe:
        httpGet: {path: /readyz, port: http}
        timeoutSeconds: 5
      resources:
        {{- toYaml ($dash.resources | default dict) | nindent 8 }}
      volumeMounts:
        - {name: flota, mountPath: /etc/flota, readOnly: true}
  volumes:
    - name: flota
      projected:
        defaultMode: {{ ternary 0440 0444 (hasKey ($values.podSecurityContext | default dict) "fsGroup") }}
        sources:
          - secret:
              name: {{ quote $dash.secret }}
              items: [{key: {{ quote $dash.secretKey }}, path: token}]
          {{- /* The brokers' own certificate also has the usage clientAuth. */}}
          {{- include "flota.serviceSecrets" (list $root (include "flota.tlsSecret" $root)) | nindent 10 }}
{{- end -}}
