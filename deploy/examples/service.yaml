# A service that consumes from the fleet of `helm install flota deploy/helm/flota`, in the same namespace.
# Replace the image and the command with your own. A Rust service reads the same variables with `Options::from_env`.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: billing
spec:
  replicas: 2
  selector:
    matchLabels:
      app: billing
  template:
    metadata:
      labels:
        app: billing
        # Brokers announce themselves to pods with this label, and accept connections from them.
        flota-fleet: flota
        # The pod accepts announcements from brokers, and only what your own NetworkPolicies allow besides.
        # A service that takes requests and has no policy of its own needs "open" instead.
        flota-ingress: isolated
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "9464"
    spec:
      automountServiceAccountToken: false
      # Otherwise each Service of the namespace adds variables, which can collide with FLOTA_* and REDIS_*.
      enableServiceLinks: false
      # Longer than the consumer's own grace period, so that handlers can finish.
      terminationGracePeriodSeconds: 45
      securityContext:
        runAsNonRoot: true
        runAsUser: 999
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: billing
          # The broker image includes the flota command.
          image: flota-broker:0.1.2
          command: [flota, consume, orders, --group, billing, "--metrics=0.0.0.0:9464"]
          ports:
            - {name: metrics, containerPort: 9464}
          # Fails only if the process is stuck, so an outage of the brokers restarts no pod.
          livenessProbe:
            httpGet: {path: /healthz, port: metrics}
            timeoutSeconds: 3
          # Also fails without a broker, or if reads are refused. That stops a rollout with wrong settings.
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            timeoutSeconds: 3
          env:
            - name: FLOTA_PASSWORD_FILE
              value: /etc/flota/password
            - name: FLOTA_ANNOUNCE_KEY_FILE
              value: /etc/flota/keys
          resources:
            requests:
              cpu: 100m
            limits:
              memory: 256Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            # No subPath: Kubernetes would not update the files when a Secret changes.
            - name: flota
              mountPath: /etc/flota
              readOnly: true
      volumes:
        - name: flota
          projected:
            sources:
              - secret:
                  name: flota-auth
              - secret:
                  name: flota-signing
---
# Lets Prometheus scrape the isolated pods. Replace "monitoring" with its namespace.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: billing-metrics
spec:
  podSelector:
    matchLabels:
      app: billing
  policyTypes: [Ingress]
  ingress:
    - from:
        - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}
      ports:
        - {protocol: TCP, port: metrics}
