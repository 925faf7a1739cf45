# The dashboard and the fleet's metrics, for `helm install flota deploy/helm/flota` in the same namespace.
#   kubectl create secret generic flota-dash --from-literal=token="$(openssl rand -hex 32)"
#   sed "s|image: flota-broker|image: $REGISTRY/flota-broker|" dash.yaml | kubectl apply -f -
#   kubectl apply -f dash-podmonitor.yaml            # lets the Prometheus Operator scrape it
#   kubectl port-forward deployment/flota-dash 8630  # opens the page
apiVersion: apps/v1
kind: Deployment
metadata:
  name: flota-dash
spec:
  # Each replica reads all brokers and exports the same figures.
  replicas: 1
  selector:
    matchLabels:
      app: flota-dash
  template:
    metadata:
      labels:
        app: flota-dash
        flota-fleet: flota
        flota-ingress: open
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 999
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: dash
          image: flota-broker:0.1.0
          # Add `--expect-brokers, "N"` with the fleet's smallest size, to be alerted when an empty broker is lost.
          command: [flota, dash, --listen, "0.0.0.0:8630", --token-file, /etc/flota/token]
          env:
            - name: FLOTA_PASSWORD_FILE
              value: /etc/flota/password
            - name: FLOTA_ANNOUNCE_KEY_FILE
              value: /etc/flota/keys
          ports:
            - name: http
              containerPort: 8630
          livenessProbe:
            httpGet: {path: /healthz, port: http}
          readinessProbe:
            httpGet: {path: /readyz, port: http}
          resources:
            requests:
              cpu: 100m
            limits:
              memory: 512Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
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
              - secret:
                  name: flota-dash
