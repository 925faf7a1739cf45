{{/* Refuses values and changes that would strand the messages of a fleet with replicas. */}}
{{- define "flota.replicationChecks" -}}
{{- $name := include "flota.name" . -}}
{{- $replicated := include "flota.replicated" . -}}
{{- $count := int .Values.replicaCount -}}
{{- $namespace := .Release.Namespace -}}

{{- /* Claims outlive `helm uninstall`. An upgrade without replicas reads none, so that it needs no further permission. */ -}}
{{- $found := list (lookup "apps/v1" "StatefulSet" $namespace (printf "%s-0" $name)) -}}
{{- if $replicated -}}
  {{- $found = (lookup "apps/v1" "StatefulSet" $namespace "").items | default list -}}
  {{- $found = (lookup "v1" "PersistentVolumeClaim" $namespace "").items | default list | concat $found -}}
{{- else if .Release.IsInstall -}}
  {{- range until 2 -}}
    {{- $found = append $found (lookup "v1" "PersistentVolumeClaim" $namespace (printf "data-%s-0-%d" $name .)) -}}
  {{- end -}}
{{- end -}}
{{- range $found -}}
  {{- $labels := dig "metadata" "labels" dict . -}}
  {{- $pattern := printf (ternary "^%s(-([0-9]+))?$" "^data-%s(-([0-9]+))?-[0-9]+$" (eq (get . "kind") "StatefulSet")) (regexQuoteMeta $name) -}}
  {{- /* A restored claim has no labels. */ -}}
  {{- if and (regexMatch $pattern (dig "metadata" "name" "" .)) (has (get $labels "app.kubernetes.io/instance") (list "" $.Release.Name)) -}}
    {{- $object := printf "the %s %s" .kind .metadata.name -}}
    {{- $number := regexReplaceAll $pattern .metadata.name "${2}" -}}
    {{- if and (ne (empty $number) (empty $replicated)) (ne (get $labels "flota/state") "drained") -}}
      {{- fail (printf "replication.enabled cannot change, because no broker would serve the messages of %s: install a second release, and remove this one and its claims when its queues are empty" $object) -}}
    {{- else if and $number (ge (atoi $number) $count) -}}
      {{- fail (printf "replicaCount=%d would strand the messages of %s, because brokers with replicas do not drain when they stop: keep the number, or first run `flota drain --move` on that broker and delete its StatefulSet, Services and claims" $count $object) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}

{{- if $replicated -}}
  {{- if .Values.autoscaling.enabled -}}
    {{- fail "brokers with replicas do not drain when they stop, so autoscaling would strand messages: set autoscaling.enabled=false" -}}
  {{- end -}}
  {{- with .Values.persistence -}}
    {{- if or (not .enabled) (has "Delete" (list .whenScaled .whenDeleted)) -}}
      {{- fail "replication needs volumes that outlive their pods: set persistence.enabled=true, and whenScaled and whenDeleted to Retain" -}}
    {{- end -}}
  {{- end -}}
  {{- with .Values.podDisruptionBudget -}}
    {{- if and .enabled (not (has (toString .maxUnavailable) (list "0" "0%" "1"))) -}}
      {{- fail (printf "podDisruptionBudget.maxUnavailable=%v could evict a primary together with its replica: use 1" .maxUnavailable) -}}
    {{- end -}}
  {{- end -}}
  {{- if lt $count 1 -}}
    {{- fail "replication needs a broker: set replicaCount to 1 or more" -}}
  {{- end -}}
  {{- if gt (len $name) 43 -}}
    {{- fail (printf "%q is too long for the names of the Sentinels: set fullnameOverride to at most 43 characters" $name) -}}
  {{- end -}}
{{- end -}}
{{- end -}}
