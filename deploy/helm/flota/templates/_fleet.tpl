{{/* Reads the running fleet. Under `helm template`, `lookup` finds nothing, as in a first installation. */}}

{{- define "flota.minReadySeconds" -}}
15
{{- end -}}

{{/*
Gives JSON: `set` is the StatefulSet or {}, `brokers` describes its pods, `size` is the number that it should have, and
`containers` are those of a pod.
*/}}
{{- define "flota.fleet" -}}
{{- $name := include "flota.name" . -}}
{{- $set := lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
{{- $brokers := list -}}
{{- $size := 0 -}}
{{- $containers := dig "spec" "template" "spec" "containers" list $set -}}
{{- range (lookup "v1" "Pod" .Release.Namespace "").items -}}
  {{- $labels := .metadata.labels | default dict -}}
  {{- if and (regexMatch (printf "^%s-[0-9]+$" $name) .metadata.name) (eq (get $labels "app.kubernetes.io/instance") $.Release.Name) -}}
    {{- $ordinal := regexFind "[0-9]+$" .metadata.name | atoi -}}
    {{- $stopping := hasKey .metadata "deletionTimestamp" -}}
    {{- $ready := false -}}
    {{- range dig "status" "conditions" list . -}}
      {{- if and (eq .type "Ready") (eq .status "True") }}{{ $ready = not $stopping }}{{ end -}}
    {{- end -}}
    {{- $outdated := ne (get $labels "controller-revision-hash") (dig "status" "updateRevision" "" $set) -}}
    {{- $running := and (eq .status.phase "Running") (hasKey .status "podIP") -}}
    {{- $brokers = append $brokers (dict "name" .metadata.name "ordinal" $ordinal "running" $running "ready" $ready "stopping" $stopping "outdated" $outdated) -}}
    {{- /* After `kubectl delete --cascade=orphan`, only the pods show the size. */ -}}
    {{- if not $stopping }}{{ $size = add1 $ordinal | max $size }}{{ end -}}
    {{- $containers = $containers | default .spec.containers -}}
  {{- end -}}
{{- end -}}
{{- dict "set" $set "brokers" $brokers "size" (dig "spec" "replicas" $size $set) "containers" $containers | toJson -}}
{{- end -}}

{{/*
Takes (list ROOT SIZE), and gives JSON: the ordinals that a scale-in to SIZE removes and that may hold messages. Brokers
that never started are left out, so that a failed scale-out can be undone.
*/}}
{{- define "flota.leaving" -}}
{{- $root := first . -}}
{{- $size := last . -}}
{{- $fleet := include "flota.fleet" $root | fromJson -}}
{{- $leaving := list -}}
{{- if lt $size (int $fleet.size) -}}
  {{- range $fleet.brokers -}}
    {{- if and .running (ge (int .ordinal) $size) }}{{ $leaving = append $leaving (int .ordinal) }}{{ end -}}
  {{- end -}}
  {{- range untilStep $size (int $fleet.size) 1 -}}
    {{- $claim := lookup "v1" "PersistentVolumeClaim" $root.Release.Namespace (printf "data-%s-%d" (include "flota.name" $root) .) -}}
    {{- if ne (dig "metadata" "labels" "flota/state" "drained" $claim) "drained" }}{{ $leaving = append $leaving . }}{{ end -}}
  {{- end -}}
{{- end -}}
{{- uniq $leaving | toJson -}}
{{- end -}}

{{/*
Who gives the brokers FLOTA_BOOTSTRAP: "chart", "extraEnv" or nothing. A running fleet gets it with its next image, because
the variable would restart every broker, and an image of 0.1.0 ignores it. The pod's other additions since 0.1.0 come with it.
*/}}
{{- define "flota.bootstrapSource" -}}
{{- $source := "chart" -}}
{{- range (include "flota.fleet" . | fromJson).containers -}}
  {{- if and (eq .name "broker") (eq .image (include "flota.image" $)) -}}
    {{- $source = "" -}}
    {{- range .env }}{{ if eq .name "FLOTA_BOOTSTRAP" }}{{ $source = "chart" }}{{ end }}{{ end -}}
  {{- end -}}
{{- end -}}
{{- range .Values.extraEnv }}{{ if eq .name "FLOTA_BOOTSTRAP" }}{{ $source = "extraEnv" }}{{ end }}{{ end -}}
{{- $source -}}
{{- end -}}

{{/*
Only with OrderedReady does the controller stop one broker at a time, finish a scale-in before it restarts a broker, and
wait for unready ones. The field is immutable, so a StatefulSet keeps its policy until it is created again.
*/}}
{{- define "flota.podManagementPolicy" -}}
{{- $name := include "flota.name" . -}}
{{- $running := dig "spec" "podManagementPolicy" "" (lookup "apps/v1" "StatefulSet" .Release.Namespace $name) -}}
{{- $policy := .Values.podManagementPolicy | default $running | default "OrderedReady" -}}
{{- if and $running (ne $running $policy) -}}
  {{- fail (printf "podManagementPolicy cannot change from %s to %s in place: run `%s`, which stops no broker, and repeat this upgrade" $running $policy (include "flota.orphanCommand" .)) -}}
{{- end -}}
{{- $policy -}}
{{- end -}}

{{- define "flota.orphanCommand" -}}
kubectl --namespace {{ .Release.Namespace }} delete statefulset {{ include "flota.name" . }} --cascade=orphan
{{- end -}}

{{/*
The StatefulSet's `replicas`, or nothing if the field is left to the autoscaler. Kubernetes resets the field to 1 when Helm
stops setting it, so a fleet that began with a fixed size repeats its current size.
*/}}
{{- define "flota.replicas" -}}
{{- if not .Values.autoscaling.enabled -}}
  {{- .Values.replicaCount -}}
{{- else -}}
  {{- $fleet := include "flota.fleet" . | fromJson -}}
  {{- $autoscaler := lookup "autoscaling/v2" "HorizontalPodAutoscaler" .Release.Namespace (include "flota.name" .) -}}
  {{- $repeats := or (not $autoscaler) (not $fleet.set) (dig "metadata" "annotations" "flota/repeats-replicas" "" $fleet.set) -}}
  {{- /* With server-side apply, Helm can omit the field once the autoscaler has taken it. */ -}}
  {{- range dig "metadata" "managedFields" list $fleet.set -}}
    {{- if and (eq .manager "helm") (eq .operation "Apply") -}}
      {{- $repeats = hasKey (dig "fieldsV1" "f:spec" dict .) "f:replicas" -}}
    {{- end -}}
  {{- end -}}
  {{- if and $repeats $fleet.size }}{{ int $fleet.size }}{{ end -}}
{{- end -}}
{{- end -}}
