{{/*
Takes (list ROOT NAME DATA). A Secret that is already in the cluster keeps its data.

`helm template` cannot see that Secret and generates other data each time. The Secret is immutable, so that applying
such output fails instead of changing the credentials of a running fleet. It is kept because services mount it too.
*/}}
{{- define "flota.generatedSecret" -}}
{{- $root := index . 0 -}}
{{- $name := index . 1 -}}
{{- $data := (lookup "v1" "Secret" $root.Release.Namespace $name).data | default (index . 2) -}}
{{- range $key := keys (index . 2) -}}
{{- if not (hasKey $data $key) -}}
{{- fail (printf "the Secret %s has no entry %q: restore the previous secretKey, or create another Secret and name it in existingSecret" $name $key) -}}
{{- end -}}
{{- end -}}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name | quote }}
  namespace: {{ $root.Release.Namespace | quote }}
  labels:
    {{- include "flota.labels" $root | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
immutable: true
data:
  {{- toYaml $data | nindent 2 }}
{{- end -}}

{{- if and .Values.auth.enabled (not .Values.auth.existingSecret) }}
---
{{ include "flota.generatedSecret" (list . (include "flota.authSecret" .) (dict .Values.auth.secretKey (randAlphaNum 40 | b64enc))) }}
{{- end }}

{{- if and .Values.signing.enabled (not .Values.signing.existingSecret) }}
{{- $key := randBytes 32 | sha256sum | printf "%s\n" }}
---
{{ include "flota.generatedSecret" (list . (include "flota.signingSecret" .) (dict .Values.signing.secretKey (b64enc $key))) }}
{{- end }}

{{- $dash := include "flota.dashboard" . | fromJson }}
{{- if and $dash (not $dash.existingSecret) }}
---
{{ include "flota.generatedSecret" (list . $dash.secret (dict $dash.secretKey (randAlphaNum 40 | b64enc))) }}
{{- end }}

{{- if and .Values.tls.enabled (not .Values.tls.existingSecret) }}
{{- $name := include "flota.tlsSecret" . }}
{{- $serverName := include "flota.tlsServerName" . }}
{{- $issuedFor := dig "data" "server-name" "" (lookup "v1" "Secret" .Release.Namespace $name) | b64dec }}
{{- if and $issuedFor (ne $issuedFor $serverName) }}
{{- fail (printf "the certificate in the Secret %s is for %s, not %s: restore tls.serverName, or set tls.existingSecret" $name $issuedFor $serverName) }}
{{- end }}
{{- $ca := genCAWithKey "flota-ca" 3650 (genPrivateKey "ecdsa") }}
{{- $broker := genSignedCertWithKey "flota-broker" nil (list $serverName) 3650 $ca (genPrivateKey "ecdsa") }}
{{- $client := genSignedCertWithKey "flota-client" nil nil 3650 $ca (genPrivateKey "ecdsa") }}
{{- $data := dict }}
{{- range $key, $text := dict "ca.crt" $ca.Cert "tls.crt" $broker.Cert "tls.key" $broker.Key "client.crt" $client.Cert "client.key" $client.Key "server-name" $serverName }}
{{- $_ := set $data $key (b64enc $text) }}
{{- end }}
---
{{ include "flota.generatedSecret" (list . $name $data) }}
{{- end }}
