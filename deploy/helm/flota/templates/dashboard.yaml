{{- with $dash := include "flota.dashboard" . | fromJson }}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- toYaml .metadata | nindent 2 }}
spec:
  # Each replica would read all brokers and export the same figures.
  replicas: 1
  selector:
    matchLabels:
      {{- toYaml .selector | nindent 6 }}
  template:
    {{- include "flota.dashboardPod" (list $ $dash) | nindent 4 }}
---
apiVersion: v1
kind: Service
metadata:
  {{- toYaml .metadata | nindent 2 }}
spec:
  {{- if eq $.Values.ipFamily "IPv6" }}
  ipFamilies: [IPv6]
  {{- end }}
  selector:
    {{- toYaml .selector | nindent 4 }}
  ports:
    - {name: http, port: {{ int .port }}, targetPort: http, protocol: TCP}
{{- if $.Values.networkPolicy.enabled }}
{{- $brokers := list (dict "podSelector" (dict "matchLabels" (include "flota.selectorLabels" $ | fromYaml))) }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- toYaml .metadata | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- toYaml .selector | nindent 6 }}
  policyTypes: [Ingress{{ if $.Values.networkPolicy.egress.enabled }}, Egress{{ end }}]
  ingress:
    - from:
        {{- toYaml $brokers | nindent 8 }}
      ports:
        - {protocol: UDP, port: {{ $.Values.discovery.port }}}
    {{- with .clients }}
    - from:
        {{- toYaml . | nindent 8 }}
      ports:
        - {protocol: TCP, port: {{ int $dash.port }}}
    {{- end }}
  {{- if $.Values.networkPolicy.egress.enabled }}
  egress:
    - to:
        {{- toYaml $brokers | nindent 8 }}
      ports:
        - {protocol: TCP, port: {{ $.Values.port }}}
  {{- end }}
{{- end }}
{{- end }}
