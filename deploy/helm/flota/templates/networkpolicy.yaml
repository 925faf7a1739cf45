{{- if .Values.networkPolicy.enabled }}
{{- $policy := .Values.networkPolicy }}
{{- $udp := int .Values.discovery.port }}
{{- $brokers := dict "podSelector" (dict "matchLabels" (include "flota.selectorLabels" . | fromYaml)) }}
{{- $fleet := dict "podSelector" (dict "matchLabels" (include "flota.fleetLabel" . | fromYaml)) }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "flota.metadata" . | nindent 2 }}
spec:
  {{- toYaml $brokers | nindent 2 }}
  policyTypes: [Ingress{{ if $policy.egress.enabled }}, Egress{{ end }}]
  ingress:
    # A draining broker is a client of the others, so it connects to them and receives their announcements.
    - from:
        {{- concat (list $brokers $fleet) $policy.extraClients | toYaml | nindent 8 }}
      ports:
        - {protocol: TCP, port: {{ .Values.port }}}
    - from:
        {{- list $brokers | toYaml | nindent 8 }}
      ports:
        - {protocol: UDP, port: {{ $udp }}}
    {{- if and (include "flota.metricsPort" .) .Values.metrics.scrapers }}
    - from:
        {{- toYaml .Values.metrics.scrapers | nindent 8 }}
      ports:
        - {protocol: TCP, port: {{ include "flota.metricsPort" . }}}
    {{- end }}
  {{- if $policy.egress.enabled }}
  egress:
    - to:
        {{- list $brokers | toYaml | nindent 8 }}
      ports:
        - {protocol: TCP, port: {{ .Values.port }}}
    - to:
        {{- concat (list $fleet) $policy.egress.extraListeners | toYaml | nindent 8 }}
      ports:
        {{- $ports := list $udp }}
        {{- range .Values.discovery.extraTargets }}
        {{- $ports = splitList ":" . | last | atoi | append $ports }}
        {{- end }}
        {{- range uniq $ports }}
        - {protocol: UDP, port: {{ . }}}
        {{- end }}
    - ports:
        - {protocol: UDP, port: 53}
        - {protocol: TCP, port: 53}
    - ports:
        {{- range $policy.egress.apiServer.ports }}
        - {protocol: TCP, port: {{ . }}}
        {{- end }}
      {{- with $policy.egress.apiServer.cidrs }}
      to:
        {{- range . }}
        - ipBlock: {cidr: {{ quote . }}}
        {{- end }}
      {{- end }}
  {{- end }}
{{- range $choice := list "isolated" "open" }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "flota.name" $ }}-services-{{ $choice }}
  namespace: {{ $.Release.Namespace | quote }}
  labels:
    {{- include "flota.labels" $ | nindent 4 }}
spec:
  podSelector:
    matchLabels:
      {{- include "flota.fleetLabel" $ | nindent 6 }}
      {{ quote $policy.serviceLabel }}: {{ $choice }}
  policyTypes: [Ingress]
  ingress:
    - from:
        {{- list $brokers | toYaml | nindent 8 }}
      ports:
        - {protocol: UDP, port: {{ $udp }}}
    {{- if eq $choice "open" }}
    # A policy cannot deny a port, so this rule allows all the others.
    - ports:
        - {protocol: TCP}
        - {protocol: SCTP}
        - {protocol: UDP, port: 1, endPort: {{ sub $udp 1 }}}
        {{- if lt $udp 65535 }}
        - {protocol: UDP, port: {{ add1 $udp }}, endPort: 65535}
        {{- end }}
    {{- end }}
{{- end }}
{{- end }}
