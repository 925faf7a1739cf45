# Prometheus alert rules for Flota. See docs/monitoring.md. Adjust the thresholds to your own latency goals.
# The rules keep all labels, so one file serves several fleets. Test a change with `promtool test rules alerts.test.yaml`.
groups:
  # From `flota dash`.
  - name: flota-fleet
    rules:
      - alert: FlotaMetricsMissing
        expr: absent(flota_snapshot_timestamp_seconds)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: No fleet metrics are being scraped, so the other fleet alerts cannot fire
          action: Check that `flota dash` runs and that Prometheus sends its token
      - alert: FlotaSnapshotStale
        expr: time() - flota_snapshot_timestamp_seconds > 300
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The fleet metrics are more than 5 minutes old
          action: Read the log of `flota dash`, and check its host's clock
      - alert: FlotaNoReadyBroker
        expr: flota_fleet_brokers{state="ready"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: No broker accepts messages
          action: Run `flota doctor`
      # The rules below add only a delay to the doctor's findings, so they agree with `flota doctor` and the page.
      - alert: FlotaBrokerUnavailable
        expr: flota_doctor_findings{level!="info", code="broker_unavailable"}
        for: 2m
        labels: &by-level
          severity: '{{ if eq $labels.level "error" }}critical{{ else }}warning{{ end }}'
        annotations:
          summary: Broker {{ $labels.broker }} does not respond
          action: Run `flota doctor` for the cause. The broker's messages wait until it returns
      - alert: FlotaMessagesStranded
        expr: flota_doctor_findings{level!="info", code="broker_vanished"}
        for: 5m
        labels: *by-level
        annotations:
          summary: Broker {{ $labels.broker }} has vanished from the fleet
          action: Restart it with its data. If the data is lost, run `flota roster remove` with its address
      - alert: FlotaBrokerMemoryHigh
        expr: flota_doctor_findings{level!="info", code="memory_nearly_full"}
        for: 5m
        labels: *by-level
        annotations:
          summary: Broker {{ $labels.broker }} uses 80% or more of its memory
          action: Run `flota doctor` to find the backlog, or add a broker
      - alert: FlotaBrokerFull
        expr: flota_doctor_findings{level!="info", code="memory_full"}
        for: 1m
        labels: *by-level
        annotations:
          summary: Broker {{ $labels.broker }} is full and refuses new messages
          action: Let consumers catch up, delete abandoned groups, raise maxmemory, or add a broker
      - alert: FlotaBrokerConnectionsHigh
        expr: flota_doctor_findings{level!="info", code="connections_nearly_full"}
        for: 5m
        labels: *by-level
        annotations:
          summary: Broker {{ $labels.broker }} uses 80% or more of its connections
          action: Raise maxclients and the server's limit on open files. Adding a broker does not help
      - alert: FlotaBacklogOld
        # A broken worker causes these findings in turn, which must not restart the delay.
        expr: >-
          max without (code)
          (flota_doctor_findings{level!="info", code=~"group_behind|group_throttled|group_stalled|retries_failing|old_pending"})
        for: 5m
        labels: *by-level
        annotations:
          summary: The consumers of {{ $labels.topic }}{{ with $labels.group }}/{{ . }}{{ end }} do not finish its messages in time
          action: Run `flota doctor` for the cause, and `flota jobs` for the messages
      - alert: FlotaBacklogWithoutConsumers
        expr: flota_doctor_findings{level!="info", code=~"no_consumers|abandoned_group|scheduled_overdue"}
        for: 5m
        labels: *by-level
        annotations:
          summary: "{{ $labels.topic }}{{ with $labels.group }}/{{ . }}{{ end }} has messages to handle and no consumer"
          action: Start a consumer. If the group is abandoned, run `flota groups delete`, because it blocks trimming
      - alert: FlotaGroupPausedForLong
        expr: flota_doctor_findings{level!="info", code="group_paused"}
        for: 1h
        labels: *by-level
        annotations:
          summary: "{{ $labels.topic }}{{ with $labels.group }}/{{ . }}{{ end }} is paused with messages to handle"
          action: Run `flota groups resume`
      - alert: FlotaDeadLetters
        expr: flota_doctor_findings{level!="info", code="dead_letters"}
        for: 5m
        labels: *by-level
        annotations:
          summary: "{{ $labels.topic }} has new dead letters"
          action: Read the reasons with `flota dlq list`, then replay or drop them
      # Findings that have no alert of their own, such as an evicting policy, refused writes or unanswered calls.
      - alert: FlotaDoctorError
        expr: >-
          flota_doctor_findings{level="error",
          code!~"no_broker|broker_unavailable|broker_vanished|memory_nearly_full|memory_full|connections_nearly_full",
          code!~"group_behind|group_throttled|group_stalled|retries_failing|old_pending|group_paused",
          code!~"no_consumers|abandoned_group|scheduled_overdue|dead_letters"}
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: The doctor reports {{ $labels.code }}
          action: Run `flota doctor` for the details and the fix
      - alert: FlotaDoctorWarning
        expr: >-
          flota_doctor_findings{level="warn",
          code!~"no_broker|broker_unavailable|broker_vanished|memory_nearly_full|memory_full|connections_nearly_full",
          code!~"group_behind|group_throttled|group_stalled|retries_failing|old_pending|group_paused",
          code!~"no_consumers|abandoned_group|scheduled_overdue|dead_letters"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The doctor reports {{ $labels.code }}
          action: Run `flota doctor` for the details and the fix

  # From kube-state-metrics. Change the pattern if fullnameOverride gives the chart's StatefulSet another name.
  - name: flota-kubernetes
    rules:
      - alert: FlotaBrokerPodNotReady
        expr: >-
          kube_statefulset_status_replicas_ready{statefulset=~".*flota.*"} < kube_statefulset_replicas
          and changes(kube_statefulset_status_replicas_ready[5m]) == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: A broker of {{ $labels.statefulset }} is not ready, so scaling, restarts and missing pods wait
          action: Repair the unready pod with the lowest number, then delete it

  # From services with the `metrics` feature, and from commands with `--metrics`.
  - name: flota-services
    rules:
      - alert: FlotaClientWithoutBroker
        expr: flota_client_brokers{state="ready"} == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no ready broker"
          action: Read its log. Check its credentials, and that announcements reach it
      - alert: FlotaSendsFailing
        expr: rate(flota_messages_send_failed_total[5m]) > 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: Sends of {{ $labels.instance }} to {{ $labels.topic }} keep failing
          action: Read its log, and run `flota doctor`
      - alert: FlotaHandlersFailing
        expr: >-
          sum without (instance, pod) (rate(flota_messages_retried_total[5m]))
          / sum without (instance, pod) (rate(flota_messages_consumed_total[5m])) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the attempts of {{ $labels.topic }}/{{ $labels.group }} are retried"
          action: Read the `handler_failed` warnings in the consumers' logs
