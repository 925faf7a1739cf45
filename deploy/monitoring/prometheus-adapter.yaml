# Values for the chart prometheus-community/prometheus-adapter, which serve the metric that autoscaling.memory.enabled needs.
# Prometheus must scrape the broker pods with the labels namespace and pod, as metrics.podMonitor does. Check the result with:
#
#   kubectl get --raw '/apis/custom.metrics.k8s.io/v1beta1/namespaces/NAMESPACE/pods/*/flota_announcer_used_memory_bytes'
rules:
  custom:
    - seriesQuery: flota_announcer_used_memory_bytes{namespace!="",pod!=""}
      resources:
        overrides:
          namespace: {resource: namespace}
          pod: {resource: pod}
      # Not a sum, which would double a pod that two jobs scrape.
      metricsQuery: max(<<.Series>>{<<.LabelMatchers>>}) by (<<.GroupBy>>)
