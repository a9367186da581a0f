{{- include "redis-hive.defaults" . }}
{{- if .Values.tls.certManager.enabled }}
{{- $given := .Values.tls.certManager }}
{{- $name := include "redis-hive.fullname" . }}
{{- if not $given.issuerRef }}
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  {{- include "redis-hive.metadata" (dict "root" . "suffix" "-self-signed") | nindent 2 }}
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "redis-hive.metadata" (dict "root" . "suffix" "-ca") | nindent 2 }}
spec:
  secretName: {{ $name }}-ca
  commonName: {{ $name }}-ca
  isCA: true
  duration: 87600h0m0s
  # With a new key, the CA that clients have would no longer fit the certificate of the servers.
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Never}
  issuerRef: {kind: Issuer, name: {{ $name }}-self-signed}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  {{- include "redis-hive.metadata" (dict "root" . "suffix" "-ca") | nindent 2 }}
spec:
  ca: {secretName: {{ $name }}-ca}
---
{{- end }}
{{- $names := list (default $name .Values.tls.serverName) }}
{{- range ternary (list "write" "read") (list "write") .Values.services.read.enabled }}
{{- $host := printf "%s-%s" $name . }}
{{- $names = append $names $host }}
{{- range list $.Release.Namespace "svc" $given.clusterDomain }}
{{- $host = printf "%s.%s" $host . }}
{{- $names = append $names $host }}
{{- end }}
{{- end }}
{{- $lists := dict }}
{{- range concat $names $given.extraNames | uniq }}
{{- $field := ternary "ipAddresses" "dnsNames" (regexMatch `:|^[0-9]+(\.[0-9]+){3}$` .) }}
{{- $_ := set $lists $field (append (get $lists $field | default list) .) }}
{{- end }}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "redis-hive.metadata" (dict "root" .) | nindent 2 }}
spec:
  secretName: {{ include "redis-hive.tlsSecretName" . }}
  {{- toYaml $lists | nindent 2 }}
  # Replicas and sidecars present it as clients.
  usages: [digital signature, server auth, client auth]
  privateKey: {algorithm: ECDSA, size: 256, encoding: PKCS8, rotationPolicy: Always}
  issuerRef:
    {{- $given.issuerRef | default (dict "kind" "Issuer" "name" (printf "%s-ca" $name)) | toYaml | nindent 4 }}
{{- end }}
