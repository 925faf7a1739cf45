{{/* Refuses combinations of values. values.schema.json checks each value alone. */}}
{{- define "flota.checks" -}}
{{- $name := include "flota.name" . -}}
{{- if not (regexMatch "^[a-z]([-a-z0-9]*[a-z0-9])?$" $name) -}}
{{- fail (printf "%q cannot name a Service: set fullnameOverride to a name that starts with a letter and has only a-z, 0-9 and -" $name) -}}
{{- end -}}
{{- if regexMatch "[:@][^/]*$" .Values.image.repository -}}
{{- fail (printf "image.repository=%q includes a tag or digest: move that to image.tag or image.digest" .Values.image.repository) -}}
{{- end -}}
{{- if regexMatch "(?im)^\\s*maxmemory\\s" (.Values.serverConfig | default "") -}}
{{- fail "serverConfig sets maxmemory, which the chart would override: use the value maxmemory instead" -}}
{{- end -}}
{{- range .Values.discovery.extraTargets -}}
{{- if not (regexMatch "^([-._A-Za-z0-9]+|\\[[0-9A-Fa-f:.]+\\]):[0-9]{1,5}$" .) -}}
{{- fail (printf "discovery.extraTargets has %q: write each target as HOST:PORT, such as listeners.billing.svc:63000" .) -}}
{{- end -}}
{{- end -}}
{{- if and .Values.persistence.enabled (not (regexMatch "^[0-9.]+[MGT]i?$" .Values.persistence.size)) -}}
{{- fail (printf "persistence.size=%q is not a size: write it like 8Gi" .Values.persistence.size) -}}
{{- end -}}
{{- with dig "limits" "memory" "" (.Values.resources | default dict) -}}
{{- if regexMatch "[bB]$" (toString .) -}}
{{- fail (printf "resources.limits.memory=%q is not a Kubernetes quantity: write it like 512Mi or 2Gi" .) -}}
{{- end -}}
{{- end -}}
{{- if and .Values.drain.enabled (lt (int .Values.drain.timeoutSeconds) 30) -}}
{{- fail (printf "drain.timeoutSeconds=%v is too short, because messages are moved only after 20 s: use at least 30, or set drain.enabled=false" .Values.drain.timeoutSeconds) -}}
{{- end -}}
{{- if and .Values.persistence.enabled (not .Values.drain.enabled) (eq .Values.persistence.whenScaled "Delete") -}}
{{- fail "persistence.whenScaled=Delete without a drain deletes the messages of every removed broker: set drain.enabled=true or persistence.whenScaled=Retain" -}}
{{- end -}}
{{- if not (or .Values.serviceAccount.create .Values.serviceAccount.name) -}}
{{- fail "serviceAccount.create is false: set serviceAccount.name to an existing service account" -}}
{{- end -}}
{{- range $section := list "auth" "signing" "tls" -}}
{{- with index $.Values $section -}}
{{- if and .existingSecret (not .enabled) -}}
{{- fail (printf "%s.existingSecret=%q would be ignored: set %s.enabled=true, or remove it" $section .existingSecret $section) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- if and .Values.tls.existingSecret (not .Values.tls.serverName) -}}
{{- fail "tls.existingSecret needs tls.serverName: set it to a DNS name in the certificate's subjectAltName" -}}
{{- end -}}
{{- with .Values.metrics -}}
{{- if and .enabled (eq (int .port) (int $.Values.port)) -}}
{{- fail (printf "metrics.port=%v is the brokers' own port: choose another" .port) -}}
{{- end -}}
{{- if and .podMonitor.enabled (not .enabled) -}}
{{- fail "metrics.podMonitor would have nothing to scrape: set metrics.enabled=true" -}}
{{- end -}}
{{- end -}}

{{- if .Values.autoscaling.enabled -}}
{{- if not .Values.drain.enabled -}}
{{- fail "autoscaling without a drain leaves messages on removed brokers: set drain.enabled=true" -}}
{{- end -}}
{{- if gt (int .Values.autoscaling.minReplicas) (int .Values.autoscaling.maxReplicas) -}}
{{- fail (printf "autoscaling.minReplicas=%v is more than autoscaling.maxReplicas=%v: raise the maximum" .Values.autoscaling.minReplicas .Values.autoscaling.maxReplicas) -}}
{{- end -}}
{{- if and (include "flota.memoryTarget" .) (not (include "flota.metricsPort" .)) -}}
{{- fail "autoscaling.memory needs the brokers' metrics: set metrics.enabled=true" -}}
{{- end -}}
{{- $cpu := toString .Values.autoscaling.targetCPU -}}
{{- if not (regexMatch "^([1-9][0-9]{0,2}m|0\\.[0-9]*[1-9][0-9]*)$" $cpu) -}}
{{- fail (printf "autoscaling.targetCPU=%s must be a part of the one core that a server uses, not a percentage: write it like 600m" $cpu) -}}
{{- end -}}
{{- if gt (include "flota.gracePeriod" . | int) 1800 -}}
{{- fail (printf "drain.timeoutSeconds=%v is longer than an autoscaler can wait between two removals: use at most 1770" .Values.drain.timeoutSeconds) -}}
{{- end -}}
{{- end -}}

{{- with .Values.networkPolicy -}}
{{- if and .enabled .egress.enabled $.Values.discovery.extraTargets (not .egress.extraListeners) -}}
{{- fail "the egress policy would block discovery.extraTargets: add their pods or networks to networkPolicy.egress.extraListeners" -}}
{{- end -}}
{{- end -}}

{{- $labels := include "flota.selectorLabels" . | fromYaml -}}
{{- if or (hasKey $labels .Values.discovery.label.key) (eq .Values.discovery.label.key .Values.networkPolicy.serviceLabel) -}}
{{- fail (printf "discovery.label.key=%q is a label that the chart uses for another purpose: choose another key" .Values.discovery.label.key) -}}
{{- end -}}
{{- range $key := keys $labels | concat (list .Values.discovery.label.key .Values.networkPolicy.serviceLabel) -}}
{{- if hasKey ($.Values.podLabels | default dict) $key -}}
{{- fail (printf "podLabels sets %q, which the chart's selectors use: remove it" $key) -}}
{{- end -}}
{{- end -}}
{{- range $own := include "flota.env" . | fromYamlArray -}}
{{- range $.Values.extraEnv -}}
{{- if eq .name $own.name -}}
{{- fail (printf "extraEnv sets %s, which the chart sets too: remove it, and use the matching setting in values.yaml" .name) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
