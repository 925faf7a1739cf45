# Scales the Deployment of deploy/examples/service.yaml between 0 and 20 workers with KEDA. Prometheus must scrape the
# chart's dashboard: set metrics.podMonitor.enabled and metrics.podMonitor.labels. If Prometheus scrapes several fleets, add
# job="NAMESPACE/flota-dashboard" to each selector of the query. See docs/monitoring.md.
# Once work is due, a worker starts within the sum of the snapshot, scrape and polling intervals.
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: billing
spec:
  scaleTargetRef:
    name: billing
  minReplicaCount: 0
  maxReplicaCount: 20
  pollingInterval: 15
  # Seconds without work before the last worker stops.
  cooldownPeriod: 300
  triggers:
    - type: prometheus
      metadata:
        # The Prometheus Operator's Service, if your Prometheus is in the namespace "monitoring".
        serverAddress: http://prometheus-operated.monitoring:9090
        # Messages per worker.
        threshold: "100"
        # A missing value is an error, which leaves the number of workers unchanged.
        ignoreNullValues: "false"
        # The first term is the group's backlog, unless it is paused. Messages that wait for a limit count as one, which keeps
        # a worker running. The second applies until the first worker has created the group. The third gives 0 for a topic
        # that does not exist, but only if all brokers were read.
        query: >-
          max((flota_group_backlog{topic="orders", group="billing"} - clamp_min(flota_group_throttled - 1, 0))
          * (1 - flota_group_paused))
          or max(flota_topic_length{topic="orders"} + flota_topic_overdue)
          or max(flota_snapshot_partial == 0)
