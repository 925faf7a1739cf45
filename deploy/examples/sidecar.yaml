# An application in any language, with two sidecars for the fleet of `helm install flota deploy/helm/flota` in the same
# namespace. Replace the last container with your own; examples/http has two. Needs Kubernetes 1.29.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: billing-http
spec:
  replicas: 2
  selector:
    matchLabels:
      app: billing-http
  template:
    metadata:
      labels:
        app: billing-http
        # service.yaml explains these labels and the pod's settings.
        flota-fleet: flota
        flota-ingress: isolated
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # Longer than the consumer's --handler-timeout and the gateway's --wait together.
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 999
        seccompProfile:
          type: RuntimeDefault
      # Sidecars start before the application and stop after it, so it can send until it exits.
      initContainers:
        # The application posts to http://127.0.0.1:8640. Only this pod can reach that address.
        - name: gateway
          image: flota-broker:0.1.2
          restartPolicy: Always
          command: [flota, gateway, "--listen=127.0.0.1:8640", --wait=15s, "--metrics=0.0.0.0:9465"]
          ports:
            - {name: gateway-metrics, containerPort: 9465}
          livenessProbe:
            httpGet: {path: /healthz, port: gateway-metrics}
            timeoutSeconds: 3
          env: &fleet
            # The chart's headless Service. Any broker behind it names the others.
            - {name: FLOTA_BOOTSTRAP, value: "flota:6379"}
            - {name: FLOTA_PASSWORD_FILE, value: /etc/flota/password}
            - {name: FLOTA_ANNOUNCE_KEY_FILE, value: /etc/flota/keys}
          resources:
            requests: {cpu: 50m, memory: 32Mi}
            limits: {memory: 512Mi}
          securityContext: &restricted
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - {name: flota, mountPath: /etc/flota, readOnly: true}
        - name: consumer
          image: flota-broker:0.1.2
          restartPolicy: Always
          command:
            - flota
            - consume
            - orders
            - --group=billing
            - --post=http://127.0.0.1:3000/orders
            - --content-type=auto
            - --concurrency=8
            - --metrics=0.0.0.0:9464
          ports:
            - {name: metrics, containerPort: 9464}
          livenessProbe:
            httpGet: {path: /healthz, port: metrics}
            timeoutSeconds: 3
          # Fails while the application is down or no broker can be read, which stops a broken rollout. Remove it if
          # the pod also serves users.
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            timeoutSeconds: 3
          env: *fleet
          resources:
            requests: {cpu: 50m, memory: 32Mi}
            limits: {memory: 256Mi}
          securityContext: *restricted
          volumeMounts:
            - {name: flota, mountPath: /etc/flota, readOnly: true}
      containers:
        - name: billing
          image: billing:1.0.0
          securityContext: *restricted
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
  name: billing-http-metrics
spec:
  podSelector:
    matchLabels:
      app: billing-http
  policyTypes: [Ingress]
  ingress:
    - from:
        - namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}
      ports:
        - {protocol: TCP, port: 9464}
        - {protocol: TCP, port: 9465}
