{{/* Takes a CronJob or {}, and gives the claim that it writes backups to, if it is one of this chart. */}}
{{- define "flota.backupClaim" -}}
{{- if eq (dig "metadata" "labels" "app.kubernetes.io/name" "" .) "flota" -}}
  {{- range .spec.jobTemplate.spec.template.spec.volumes -}}
    {{- if eq .name "backup" }}{{ dig "persistentVolumeClaim" "claimName" "" . }}{{ end -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{- /* After `helm upgrade --reuse-values` of an older release, any value can be missing. */ -}}
{{- $backup := .Values.backup | default dict -}}
{{- if $backup.existingClaim }}
{{- $selector := set (include "flota.selectorLabels" . | fromYaml) "app.kubernetes.io/component" "backup" }}
{{- $name := include "flota.name" . }}
{{- /* The name of a CronJob has at most 52 characters. */}}
{{- if gt (len $name) 45 }}{{ $name = printf "%s-%s" (trunc 36 $name) (sha256sum $name | trunc 8) }}{{ end }}
{{- $metadata := dict "name" (print $name "-backup") "namespace" .Release.Namespace "labels" (merge (deepCopy $selector) (include "flota.labels" . | fromYaml)) }}
{{- if not (include "flota.bootstrapSource" .) }}
{{- fail "backups need a newer broker image: set image.tag, or add FLOTA_BOOTSTRAP to extraEnv if you reuse the tag" }}
{{- end }}
{{- /* The Job checks the volume's owner too, but an image of 0.1.1 records none. */}}
{{- if ne (lookup "batch/v1" "CronJob" .Release.Namespace $metadata.name | include "flota.backupClaim") $backup.existingClaim }}
  {{- range (lookup "batch/v1" "CronJob" .Release.Namespace "").items }}
    {{- if and (eq (include "flota.backupClaim" .) $backup.existingClaim) (ne (dig "metadata" "labels" "app.kubernetes.io/instance" "" .) $.Release.Name) }}
      {{- fail (printf "the CronJob %s already writes to backup.existingClaim=%s, and this release would delete its backups: give this release a claim of its own, or none" .metadata.name $backup.existingClaim) }}
    {{- end }}
  {{- end }}
{{- end }}
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- toYaml $metadata | nindent 2 }}
spec:
  schedule: {{ $backup.schedule | default "0 * * * *" | quote }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      # The retries span about ten minutes, which outlasts a drain or a restart.
      backoffLimit: 6
      activeDeadlineSeconds: {{ $backup.timeoutSeconds | default 1800 | int }}
      template:
        metadata:
          {{- include "flota.podMetadata" (list . "backup" dict) | nindent 10 }}
        spec:
          restartPolicy: Never
          # The account can carry pull secrets. The pod gets no token for it.
          serviceAccountName: {{ include "flota.serviceAccount" . | quote }}
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext:
            {{- toYaml .Values.podSecurityContext | nindent 12 }}
          {{- range $field := list "imagePullSecrets" "nodeSelector" "tolerations" }}
          {{- with index $.Values $field }}
          {{- dict $field . | toYaml | nindent 10 }}
          {{- end }}
          {{- end }}
          containers:
            - name: backup
              image: {{ include "flota.image" . | quote }}
              imagePullPolicy: {{ .Values.image.pullPolicy }}
              securityContext:
                {{- toYaml .Values.securityContext | nindent 16 }}
              terminationMessagePolicy: FallbackToLogsOnError
              args: [backup, /backup, {{ $backup.keep | default 24 | int | quote }}]
              env:
                - {name: FLOTA_BACKUP_OWNER, value: "{{ .Release.Namespace }}/{{ include "flota.name" . }}"}
                - {name: FLOTA_BOOTSTRAP, value: {{ include "flota.bootstrap" . | quote }}}
                {{- include "flota.serviceEnv" . | nindent 16 }}
              resources:
                {{- toYaml ($backup.resources | default dict) | nindent 16 }}
              volumeMounts:
                - {name: backup, mountPath: /backup}
                - {name: tmp, mountPath: /tmp}
                - {name: flota, mountPath: /etc/flota, readOnly: true}
          volumes:
            - name: backup
              persistentVolumeClaim: {claimName: {{ quote $backup.existingClaim }}}
            - name: tmp
              emptyDir: {medium: Memory, sizeLimit: 16Mi}
            - name: flota
              projected:
                defaultMode: {{ ternary 0440 0444 (hasKey (.Values.podSecurityContext | default dict) "fsGroup") }}
                sources:
                  {{- include "flota.serviceSecrets" (list . (include "flota.tlsSecret" .)) | default "[]" | nindent 18 }}
{{- if and .Values.networkPolicy.enabled .Values.networkPolicy.egress.enabled }}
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
              {{- include "flota.selectorLabels" . | nindent 14 }}
      ports:
        - {protocol: TCP, port: {{ .Values.port }}}
    - ports:
        - {protocol: UDP, port: 53}
        - {protocol: TCP, port: 53}
{{- end }}
{{- end }}
