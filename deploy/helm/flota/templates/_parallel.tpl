{{/*
For podManagementPolicy Parallel, whose controller restarts a broker whatever the brokers with lower ordinals, or those
being removed, are doing.
*/}}

{{/* The pod template of brokers without replicas. */}}
{{- define "flota.parallelPod" -}}
{{- $fleet := include "flota.fleet" . | fromJson -}}
{{- $running := dig "spec" "template" dict $fleet.set -}}
{{- $pod := include "flota.delayReadiness" (list (include "flota.pod" .) $running) -}}
{{- if $running -}}
  {{- include "flota.checkParallelUpgrade" (list . $fleet (include "flota.podDiffers" (list $pod $running))) -}}
{{- end -}}
{{- $pod -}}
{{- end -}}

{{/*
Takes (list YAML RUNNING_TEMPLATE), and gives the pod template. Kubernetes 1.33 ignores minReadySeconds with Parallel, so
the readiness probe must pass for that long. That change alone restarts no pod: it waits for another change to the pod.
*/}}
{{- define "flota.delayReadiness" -}}
{{- $pod := first . | fromYaml -}}
{{- if include "flota.podDiffers" . -}}
  {{- $probe := (first $pod.spec.containers).readinessProbe -}}
  {{- $passes := divf (include "flota.minReadySeconds" .) ($probe.periodSeconds | default 10) | ceil | add1 -}}
  {{- $_ := set $probe "successThreshold" (max $passes ($probe.successThreshold | default 1)) -}}
{{- end -}}
{{- toYaml $pod -}}
{{- end -}}

{{/* Takes (list ROOT FLEET POD_CHANGES). Refuses an upgrade that would stop brokers which others must drain into. */}}
{{- define "flota.checkParallelUpgrade" -}}
{{- $root := index . 0 -}}
{{- $fleet := index . 1 -}}
{{- $podChanges := index . 2 -}}
{{- $scaler := $root.Values.autoscaling -}}
{{- $size := int $fleet.size -}}
{{- $wanted := ternary (min $size $scaler.maxReplicas) $root.Values.replicaCount $scaler.enabled | int -}}
{{- $restarts := $podChanges -}}
{{- $shrinks := lt $wanted $size -}}
{{- $ready := list -}}
{{- range $fleet.brokers -}}
  {{- if ge (int .ordinal) $wanted }}{{ $shrinks = true }}{{ end -}}
  {{- if .outdated }}{{ $restarts = true }}{{ end -}}
  {{- if .ready }}{{ $ready = append $ready (int .ordinal) }}{{ end -}}
{{- end -}}
{{- $problem := "" -}}
{{- /* The highest ordinal restarts first, so an upgrade can repair that broker. */ -}}
{{- range until (sub $size 1 | max 0 | int) -}}
  {{- if and $podChanges $ready (not (has . $ready)) -}}
    {{- $problem = printf "restarts brokers while %s-%d is not ready. Wait for that broker, or repair it" (include "flota.name" $root) . -}}
  {{- end -}}
{{- end -}}
{{- if and $restarts $scaler.enabled (lt (int $scaler.minReplicas) 2) (gt $size 1) -}}
  {{- $problem = "restarts brokers while the autoscaler may remove all but one. Set autoscaling.minReplicas to 2 or more" -}}
{{- end -}}
{{- if and $restarts $shrinks -}}
  {{- $problem = "restarts brokers while others are being removed. Scale in and change the pod in separate upgrades, and let the first finish" -}}
{{- end -}}
{{- if and $problem $wanted -}}
  {{- fail (printf "this upgrade %s. With podManagementPolicy Parallel, messages could stay on removed or stopped brokers. To make such upgrades safe, run `%s`, which stops no broker, and upgrade with podManagementPolicy=OrderedReady" $problem (include "flota.orphanCommand" $root)) -}}
{{- end -}}
{{- end -}}

{{/*
Takes (list YAML RUNNING_TEMPLATE), and gives "true" if they differ in more than the API server's defaults. A default that
is missing here, or a quantity that the server writes differently, counts as a difference. That can only cause a refusal,
or one rollout for the longer readiness probe.
*/}}
{{- define "flota.podDiffers" -}}
{{- $wanted := include "flota.leaves" (list "" (first . | fromYaml)) | splitList "\n" -}}
{{- $running := include "flota.leaves" (list "" (last .)) | splitList "\n" -}}
{{- $defaults := list
  "/(serviceAccount|imagePullPolicy|kubectl.kubernetes.io/restartedAt)=.*"
  "/(dnsPolicy=.ClusterFirst|restartPolicy=.Always|schedulerName=.default-scheduler|apiVersion=.v1|scheme=.HTTP|protocol=.TCP)."
  "/terminationMessage(Path=./dev/termination-log|Policy=.File)."
  "/(successThreshold=1|timeoutSeconds=1|periodSeconds=10|failureThreshold=3|defaultMode=420)"
-}}
{{- $differs := false -}}
{{- range $wanted }}{{ if not (has . $running) }}{{ $differs = true }}{{ end }}{{ end -}}
{{- range $running -}}
  {{- if not (or (has . $wanted) (regexMatch (printf "(%s)$" (join "|" $defaults)) .)) }}{{ $differs = true }}{{ end -}}
{{- end -}}
{{- if $differs }}true{{ end -}}
{{- end -}}

{{/* Takes (list PATH VALUE), and gives a line PATH=JSON for each scalar in the value. */}}
{{- define "flota.leaves" -}}
{{- $path := first . -}}
{{- $value := last . -}}
{{- if or (kindIs "map" $value) (kindIs "slice" $value) -}}
  {{- range $key, $item := $value }}{{ include "flota.leaves" (list (printf "%s/%v" $path $key) $item) }}{{ end -}}
{{- else if not (kindIs "invalid" $value) -}}
  {{- printf "%s=%s\n" $path (toJson $value) -}}
{{- end -}}
{{- end -}}
