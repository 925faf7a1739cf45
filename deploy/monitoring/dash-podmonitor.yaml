# Lets the Prometheus Operator scrape dash.yaml, with its token. Apply it in the same namespace.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: flota-dash
  labels:
    # Replace this with the labels that your Prometheus selects in its podMonitorSelector.
    release: kube-prometheus-stack
spec:
  selector:
    matchLabels:
      app: flota-dash
  podMetricsEndpoints:
    - port: http
      path: /metrics
      authorization:
        credentials:
          name: flota-dash
          key: token
