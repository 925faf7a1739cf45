{{/* The template of a broker's pod. */}}
{{- define "flota.pod" -}}
{{- $metricsPort := include "flota.metricsPort" . -}}
{{- $annotations := dict "kubectl.kubernetes.io/default-container" "broker" -}}
{{- with .Values.serverConfig }}{{ $_ := set $annotations "checksum/config" (sha256sum .) }}{{ end -}}
{{- /* Annotations can name only one port, so those in podAnnotations take precedence. */ -}}
{{- if and $metricsPort .Values.metrics.annotations (not (.Values.podAnnotations | default dict | keys | join " " | contains "prometheus.io/")) -}}
  {{- $annotations = merge $annotations (dict "prometheus.io/scrape" "true" "prometheus.io/port" $metricsPort) -}}
{{- end -}}
metadata:
  {{- include "flota.podMetadata" (list . "broker" $annotations) | nindent 2 }}
spec:
  serviceAccountName: {{ include "flota.serviceAccount" . | quote }}
  automountServiceAccountToken: true
  # Otherwise each Service of the namespace adds variables, which can collide with FLOTA_*, IMQ_* and REDIS_*.
  enableServiceLinks: false
  terminationGracePeriodSeconds: {{ include "flota.gracePeriod" . }}
  securityContext:
    {{- toYaml .Values.podSecurityContext | nindent 4 }}
  {{- range $field := list "imagePullSecrets" "priorityClassName" "nodeSelector" "affinity" "tolerations" "topologySpreadConstraints" }}
  {{- with index $.Values $field }}
  {{- dict $field . | toYaml | nindent 2 }}
  {{- end }}
  {{- end }}
  {{- if not .Values.topologySpreadConstraints }}
  topologySpreadConstraints:
    {{- range list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
    - topologyKey: {{ . }}
      maxSkew: 1
      whenUnsatisfiable: ScheduleAnyway
      labelSelector:
        matchLabels:
          {{- include "flota.selectorLabels" $ | nindent 10 }}
    {{- end }}
  {{- end }}
  containers:
    - name: broker
      image: {{ include "flota.image" . | quote }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      securityContext:
        {{- toYaml .Values.securityContext | nindent 8 }}
      terminationMessagePolicy: FallbackToLogsOnError
      env:
        {{- include "flota.env" . | nindent 8 }}
        {{- with .Values.extraEnv }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      ports:
        - name: redis
          containerPort: {{ .Values.port }}
          protocol: TCP
        - name: announce
          containerPort: {{ .Values.discovery.port }}
          protocol: UDP
        {{- with $metricsPort }}
        - name: metrics
          containerPort: {{ . }}
          protocol: TCP
        {{- end }}
      {{- /* Liveness must cover the server too, and a container has one probe of each kind, so `alive` asks /healthz. */}}
      {{- range $probe, $check := dict "startupProbe" "alive" "livenessProbe" "alive" "readinessProbe" "health" }}
      {{ $probe }}:
        {{- if and $metricsPort (eq $check "health") }}
        httpGet: {path: /readyz, port: metrics}
        {{- else }}
        exec:
          command: [/usr/local/bin/entrypoint.sh, {{ $check }}]
        {{- end }}
        {{- $timing := deepCopy (index $.Values $probe | default dict) }}
        {{- /* A frozen broker cannot drain, and would otherwise get the pod's whole grace period. */}}
        {{- if and (eq $probe "livenessProbe") (include "flota.bootstrapSource" $) }}
        {{- $timing = merge $timing (dict "terminationGracePeriodSeconds" 10) }}
        {{- end }}
        {{- with $timing }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- end }}
      resources:
        {{- toYaml .Values.resources | nindent 8 }}
      volumeMounts:
        - name: data
          mountPath: /data
        - name: tmp
          mountPath: /tmp
        {{- range $name, $used := dict "auth" .Values.auth.enabled "signing" .Values.signing.enabled "tls" .Values.tls.enabled "config" .Values.serverConfig }}
        {{- if $used }}
        - name: {{ $name }}
          mountPath: /etc/flota/{{ $name }}
          readOnly: true
        {{- end }}
        {{- end }}
        {{- with .Values.extraVolumeMounts }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    {{- with .Values.extraContainers }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  {{- /* Secret files belong to root and to fsGroup. Without that group, the server reads them as any user. */}}
  {{- $mode := ternary 0440 0444 (hasKey (.Values.podSecurityContext | default dict) "fsGroup") }}
  volumes:
    - name: tmp
      emptyDir:
        medium: Memory
        sizeLimit: 16Mi
    {{- if not .Values.persistence.enabled }}
    - name: data
      emptyDir: {}
    {{- end }}
    {{- if .Values.auth.enabled }}
    - name: auth
      secret:
        secretName: {{ include "flota.authSecret" . | quote }}
        defaultMode: {{ $mode }}
        items:
          - {key: {{ .Values.auth.secretKey | quote }}, path: password}
    {{- end }}
    {{- if .Values.signing.enabled }}
    - name: signing
      secret:
        secretName: {{ include "flota.signingSecret" . | quote }}
        defaultMode: {{ $mode }}
        items:
          - {key: {{ .Values.signing.secretKey | quote }}, path: keys}
    {{- end }}
    {{- if .Values.tls.enabled }}
    - name: tls
      secret:
        secretName: {{ include "flota.tlsSecret" . | quote }}
        defaultMode: {{ $mode }}
        items:
          - {key: tls.crt, path: tls.crt}
          - {key: tls.key, path: tls.key}
          - {key: ca.crt, path: ca.crt}
    {{- end }}
    {{- if .Values.serverConfig }}
    - name: config
      configMap:
        name: {{ include "flota.name" . | quote }}
    {{- end }}
    {{- with .Values.extraVolumes }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end -}}
