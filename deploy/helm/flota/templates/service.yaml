# Headless: clients connect to each broker, never through a load balancer.
apiVersion: v1
kind: Service
metadata:
  {{- include "flota.metadata" . | nindent 2 }}
spec:
  clusterIP: None
  # A draining broker stays in DNS, so that clients which use this name keep reading from it.
  publishNotReadyAddresses: true
  {{- if eq .Values.ipFamily "IPv6" }}
  ipFamilies: [IPv6]
  {{- end }}
  selector:
    {{- include "flota.selectorLabels" . | nindent 4 }}
  ports:
    - name: redis
      port: {{ .Values.port }}
      targetPort: redis
      protocol: TCP
