# Unit tests of alerts.yaml: `promtool test rules alerts.test.yaml`. Each test also has series that must not fire.
rule_files: [alerts.yaml]
tests:
  - name: the dashboard stops reading, then stops
    interval: 1m
    input_series:
      - {series: 'flota_snapshot_timestamp_seconds', values: 0+60x10 600x9 stale}
    alert_rule_test:
      - {eval_time: 14m, alertname: FlotaSnapshotStale, exp_alerts: []}
      - eval_time: 18m
        alertname: FlotaSnapshotStale
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: "The fleet metrics are more than 5 minutes old"
              action: "Read the log of `flota dash`, and check its host's clock"
      - {eval_time: 22m, alertname: FlotaMetricsMissing, exp_alerts: []}
      - eval_time: 28m
        alertname: FlotaMetricsMissing
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: "No fleet metrics are being scraped, so the other fleet alerts cannot fire"
              action: "Check that `flota dash` runs and that Prometheus sends its token"

  - name: the last broker fails
    interval: 1m
    input_series:
      - {series: 'flota_fleet_brokers{state="ready"}', values: 1x4 0x9}
      - {series: 'flota_fleet_brokers{state="full"}', values: 0x14}
    alert_rule_test:
      - {eval_time: 4m, alertname: FlotaNoReadyBroker, exp_alerts: []}
      - eval_time: 7m
        alertname: FlotaNoReadyBroker
        exp_alerts:
          - exp_labels: {severity: critical, state: ready}
            exp_annotations:
              summary: "No broker accepts messages"
              action: "Run `flota doctor`"

  - name: each warning or error has one alert, and information has none
    interval: 1m
    input_series:
      - {series: 'flota_doctor_findings{code="broker_unavailable", level="error", broker="a:1"}', values: 1x62}
      - {series: 'flota_doctor_findings{code="broker_vanished", level="error", broker="a:1"}', values: 1x62}
      - {series: 'flota_doctor_findings{code="memory_nearly_full", level="warn", broker="a:1"}', values: 1x62}
      - {series: 'flota_doctor_findings{code="memory_full", level="error", broker="a:1"}', values: 1x62}
      - {series: 'flota_doctor_findings{code="connections_nearly_full", level="warn", broker="a:1"}', values: 1x62}
      - {series: 'flota_doctor_findings{code="group_behind", level="warn", topic="orders", group="billing"}', values: 1x62}
      - {series: 'flota_doctor_findings{code="no_consumers", level="error", topic="orders", group="billing"}', values: 1x62}
      - {series: 'flota_doctor_findings{code="group_paused", level="warn", topic="orders", group="billing"}', values: 1x62}
      - {series: 'flota_doctor_findings{code="dead_letters", level="warn", topic="orders"}', values: 1x62}
      - {series: 'flota_doctor_findings{code="writes_refused", level="error", broker="a:1"}', values: 1x62}
      - {series: 'flota_doctor_findings{code="service_unanswered", level="warn", topic="orders"}', values: 1x62}
      - {series: 'flota_doctor_findings{code="no_consumers", level="info", topic="deploying"}', values: 1x62}
      - {series: 'flota_doctor_findings{code="broker_unavailable", level="error", broker="restarting:1"}', values: 1 1 stale}
    alert_rule_test:
      - {eval_time: 30m, alertname: FlotaGroupPausedForLong, exp_alerts: []}
      - eval_time: 3m
        alertname: FlotaBrokerUnavailable
        exp_alerts:
          - exp_labels: {severity: critical, code: broker_unavailable, level: error, broker: "a:1"}
            exp_annotations:
              summary: "Broker a:1 does not respond"
              action: "Run `flota doctor` for the cause. The broker's messages wait until it returns"
      - eval_time: 6m
        alertname: FlotaMessagesStranded
        exp_alerts:
          - exp_labels: {severity: critical, code: broker_vanished, level: error, broker: "a:1"}
            exp_annotations:
              summary: "Broker a:1 has vanished from the fleet"
              action: "Restart it with its data. If the data is lost, run `flota roster remove` with its address"
      - eval_time: 6m
        alertname: FlotaBrokerMemoryHigh
        exp_alerts:
          - exp_labels: {severity: warning, code: memory_nearly_full, level: warn, broker: "a:1"}
            exp_annotations:
              summary: "Broker a:1 uses 80% or more of its memory"
              action: "Run `flota doctor` to find the backlog, or add a broker"
      - eval_time: 2m
        alertname: FlotaBrokerFull
        exp_alerts:
          - exp_labels: {severity: critical, code: memory_full, level: error, broker: "a:1"}
            exp_annotations:
              summary: "Broker a:1 is full and refuses new messages"
              action: "Let consumers catch up, delete abandoned groups, raise maxmemory, or add a broker"
      - eval_time: 6m
        alertname: FlotaBrokerConnectionsHigh
        exp_alerts:
          - exp_labels: {severity: warning, code: connections_nearly_full, level: warn, broker: "a:1"}
            exp_annotations:
              summary: "Broker a:1 uses 80% or more of its connections"
              action: "Raise maxclients and the server's limit on open files. Adding a broker does not help"
      - eval_time: 6m
        alertname: FlotaBacklogOld
        exp_alerts:
          - exp_labels: {severity: warning, level: warn, topic: orders, group: billing}
            exp_annotations:
              summary: "The consumers of orders/billing do not finish its messages in time"
              action: "Run `flota doctor` for the cause, and `flota jobs` for the messages"
      - eval_time: 6m
        alertname: FlotaBacklogWithoutConsumers
        exp_alerts:
          - exp_labels: {severity: critical, code: no_consumers, level: error, topic: orders, group: billing}
            exp_annotations:
              summary: "orders/billing has messages to handle and no consumer"
              action: "Start a consumer. If the group is abandoned, run `flota groups delete`, because it blocks trimming"
      - eval_time: 61m
        alertname: FlotaGroupPausedForLong
        exp_alerts:
          - exp_labels: {severity: warning, code: group_paused, level: warn, topic: orders, group: billing}
            exp_annotations:
              summary: "orders/billing is paused with messages to handle"
              action: "Run `flota groups resume`"
      - eval_time: 6m
        alertname: FlotaDeadLetters
        exp_alerts:
          - exp_labels: {severity: warning, code: dead_letters, level: warn, topic: orders}
            exp_annotations:
              summary: "orders has new dead letters"
              action: "Read the reasons with `flota dlq list`, then replay or drop them"
      - eval_time: 6m
        alertname: FlotaDoctorError
        exp_alerts:
          - exp_labels: {severity: critical, code: writes_refused, level: error, broker: "a:1"}
            exp_annotations:
              summary: "The doctor reports writes_refused"
              action: "Run `flota doctor` for the details and the fix"
      - eval_time: 6m
        alertname: FlotaDoctorWarning
        exp_alerts:
          - exp_labels: {severity: warning, code: service_unanswered, level: warn, topic: orders}
            exp_annotations:
              summary: "The doctor reports service_unanswered"
              action: "Run `flota doctor` for the details and the fix"

  - name: a service loses its brokers
    interval: 1m
    input_series:
      - {series: 'flota_client_brokers{instance="api", state="ready"}', values: 0x16}
      - {series: 'flota_client_brokers{instance="web", state="ready"}', values: 3x16}
      - {series: 'flota_messages_send_failed_total{instance="api", topic="orders"}', values: 0+5x16}
      - {series: 'flota_messages_send_failed_total{instance="web", topic="orders"}', values: 0 1x15}
    alert_rule_test:
      - eval_time: 3m
        alertname: FlotaClientWithoutBroker
        exp_alerts:
          - exp_labels: {severity: critical, instance: api, state: ready}
            exp_annotations:
              summary: "api has no ready broker"
              action: "Read its log. Check its credentials, and that announcements reach it"
      - eval_time: 15m
        alertname: FlotaSendsFailing
        exp_alerts:
          - exp_labels: {severity: critical, instance: api, topic: orders}
            exp_annotations:
              summary: "Sends of api to orders keep failing"
              action: "Read its log, and run `flota doctor`"

  - name: half of a group's attempts fail
    interval: 1m
    input_series:
      - {series: 'flota_messages_consumed_total{instance="a", topic="orders", group="billing"}', values: 0+60x16}
      - {series: 'flota_messages_retried_total{instance="a", topic="orders", group="billing"}', values: 0+60x16}
      - {series: 'flota_messages_consumed_total{instance="b", topic="orders", group="billing"}', values: 0+60x16}
      - {series: 'flota_messages_retried_total{instance="b", topic="orders", group="billing"}', values: 0+0x16}
      - {series: 'flota_messages_consumed_total{instance="c", topic="orders", group="audit"}', values: 0+60x16}
      - {series: 'flota_messages_retried_total{instance="c", topic="orders", group="audit"}', values: 0+6x16}
    alert_rule_test:
      - eval_time: 15m
        alertname: FlotaHandlersFailing
        exp_alerts:
          - exp_labels: {severity: warning, topic: orders, group: billing}
            exp_annotations:
              summary: "50% of the attempts of orders/billing are retried"
              action: "Read the `handler_failed` warnings in the consumers' logs"

  - name: one fleet is stuck, and another is in a rollout
    interval: 1m
    input_series:
      - {series: 'kube_statefulset_replicas{statefulset="flota"}', values: 3x15}
      - {series: 'kube_statefulset_status_replicas_ready{statefulset="flota"}', values: 3 2x14}
      - {series: 'kube_statefulset_replicas{statefulset="shop-flota"}', values: 5x15}
      - {series: 'kube_statefulset_status_replicas_ready{statefulset="shop-flota"}', values: 5 4 4 5 4 4 5 4 4 5 4 4 5 4 4 4}
    alert_rule_test:
      - eval_time: 15m
        alertname: FlotaBrokerPodNotReady
        exp_alerts:
          - exp_labels: {severity: critical, statefulset: flota}
            exp_annotations:
              summary: "A broker of flota is not ready, so scaling, restarts and missing pods wait"
              action: "Repair the unready pod with the lowest number, then delete it"
