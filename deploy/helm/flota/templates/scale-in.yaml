{{/* Hooks that refuse a scale-in whose messages do not fit on the remaining brokers. A size of 0 only stops the fleet. */}}

{{/* Takes (list ROOT EVENT SIZE ORDINALS). */}}
{{- define "flota.scaleInHook" -}}
{{- $root := index . 0 -}}
{{- $values := $root.Values -}}
{{- $name := include "flota.name" $root -}}
{{- $selector := set (include "flota.selectorLabels" $root | fromYaml) "app.kubernetes.io/component" "scale-in" -}}
{{- $labels := merge (dict) $selector (include "flota.labels" $root | fromYaml) -}}
{{- $hook := dict "helm.sh/hook" (index . 1) "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" -}}
{{- $metadata := dict "name" (print $name "-scale-in") "namespace" $root.Release.Namespace "labels" $labels "annotations" $hook -}}
{{- if and $values.networkPolicy.enabled $values.networkPolicy.egress.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- toYaml $metadata | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- toYaml $selector | nindent 6 }}
  policyTypes: [Egress]
  egress:
    - to:
        - podSelector:
            matchLabels:
              {{- include "flota.selectorLabels" $root | nindent 14 }}
      ports:
        - {protocol: TCP, port: {{ $values.port }}}
    - ports:
        - {protocol: UDP, port: 53}
        - {protocol: TCP, port: 53}
{{- end }}
{{- $_ := merge $hook (dict "helm.sh/hook-weight" "1" "helm.sh/hook-output-log-policy" "hook-failed") }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- toYaml $metadata | nindent 2 }}
spec:
  backoffLimit: 0
  # Less than Helm's default timeout.
  activeDeadlineSeconds: 240
  # A failed Job is kept for its log, and `helm uninstall` does not delete hooks.
  ttlSecondsAfterFinished: 86400
  template:
    metadata:
      {{- include "flota.podMetadata" (list $root "scale-in" dict) | nindent 6 }}
    spec:
      restartPolicy: Never
      {{- /* The account can carry pull secrets, but hooks run before the release creates it. */}}
      {{- $account := include "flota.serviceAccount" $root }}
      {{- if or (not $values.serviceAccount.create) (lookup "v1" "ServiceAccount" $root.Release.Namespace $account) }}
      serviceAccountName: {{ quote $account }}
      {{- end }}
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        {{- toYaml $values.podSecurityContext | nindent 8 }}
      {{- range $field := list "imagePullSecrets" "priorityClassName" "nodeSelector" "tolerations" }}
      {{- with index $values $field }}
      {{- dict $field . | toYaml | nindent 6 }}
      {{- end }}
      {{- end }}
      containers:
        - name: check
          image: {{ include "flota.image" $root | quote }}
          imagePullPolicy: {{ $values.image.pullPolicy }}
          securityContext:
            {{- toYaml $values.securityContext | nindent 12 }}
          terminationMessagePolicy: FallbackToLogsOnError
          command:
            {{- list "bash" "-c" ($root.Files.Get "files/check-scale-in.sh" | replace "\r" "") "check-scale-in" | toYaml | nindent 12 }}
          args: {{ concat (list $name $root.Release.Namespace $values.port (index . 2)) (index . 3) | toStrings | toJson }}
          env:
            {{- include "flota.serviceEnv" $root | nindent 12 }}
          resources:
            requests: {cpu: 10m, memory: 64Mi}
            limits: {cpu: 500m, memory: 256Mi}
          volumeMounts:
            - {name: flota, mountPath: /etc/flota, readOnly: true}
      volumes:
        - name: flota
          projected:
            defaultMode: {{ ternary 0440 0444 (hasKey ($values.podSecurityContext | default dict) "fsGroup") }}
            {{- /* A Secret that the release has yet to create must fail the check, and not keep its pod from starting. */}}
            {{- $sources := include "flota.serviceSecrets" (list $root (include "flota.tlsSecret" $root)) | fromYamlArray }}
            {{- range $sources }}{{ $_ := set .secret "optional" true }}{{ end }}
            sources: {{ toJson $sources }}
{{- end -}}

{{- $mode := .Values.drain.checkScaleIn | default "auto" }}
{{- $size := ternary .Values.autoscaling.maxReplicas .Values.replicaCount .Values.autoscaling.enabled | int }}
{{- if eq $mode "never" }}
{{- else if include "flota.replicated" . }}
  {{- /* `helm upgrade` has the checks of _replication_checks.tpl, whose lookups a rollback and Argo CD do not run. */}}
  {{- if eq $mode "always" }}
    {{- include "flota.scaleInHook" (list . "pre-upgrade" $size (list "replicated")) }}
  {{- end }}
  {{- if lookup "v1" "Pod" .Release.Namespace "" }}
    {{- include "flota.scaleInHook" (list . "pre-rollback" $size (list "replicated")) }}
  {{- end }}
{{- else if and .Values.drain.enabled $size }}
  {{- $leaving := include "flota.leaving" (list . $size) | fromJsonArray }}
  {{- if $leaving }}
    {{- range (first (include "flota.fleet" . | fromJson).containers).env }}
      {{- if and (eq .name "IMQ_MAXMEMORY") (lt (include "flota.maxmemory" $ | int64) (int64 .value)) }}
        {{- fail "this upgrade removes brokers and lowers maxmemory, so their messages might not fit: lower maxmemory first, in a separate upgrade" }}
      {{- end }}
    {{- end }}
  {{- end }}
  {{- if or $leaving (eq $mode "always") }}
    {{- include "flota.scaleInHook" (list . "pre-upgrade" $size $leaving) }}
  {{- end }}
  {{- /* Helm stores this hook for a later rollback to this revision. Under `helm template`, the lookup is empty. */}}
  {{- if and (lookup "v1" "Pod" .Release.Namespace "") (include "flota.replicas" .) }}
    {{- include "flota.scaleInHook" (list . "pre-rollback" (include "flota.replicas" .) list) }}
  {{- end }}
{{- end }}
