{{/* The objects of cert-manager. Takes a dict: root, services (the suffixes of the Services for clients), and names
(further ones for the certificate). */}}
{{- define "redis-hive.certificates" -}}
{{- $this := . }}
{{- with .root }}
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
{{- range $this.services }}
{{- $host := print $name . }}
{{- $names = append $names $host }}
{{- range list $this.root.Release.Namespace "svc" $given.clusterDomain }}
{{- $host = printf "%s.%s" $host . }}
{{- $names = append $names $host }}
{{- end }}
{{- end }}
{{- $lists := dict }}
{{- range concat $names $this.names $given.extraNames | uniq }}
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
{{- end -}}

{{- define "redis-hive.checks.certificate" -}}
{{- with .Values.tls -}}
{{- if .certManager.enabled -}}
{{- if or .existingSecret (ne (join " " (list .keys.ca .keys.cert .keys.key)) "ca.crt tls.crt tls.key") -}}
{{- fail "tls.certManager.enabled: cert-manager writes a Secret of its own; leave tls.existingSecret and tls.keys out" -}}
{{- else if and .certManager.issuerRef (not .certManager.issuerRef.name) -}}
{{- fail "tls.certManager.issuerRef: give the name of the issuer, or leave it empty to get a CA for this hive" -}}
{{- end -}}
{{- else if or .certManager.issuerRef .certManager.extraNames -}}
{{- fail "tls.certManager: issuerRef and extraNames are not used; set tls.certManager.enabled" -}}
{{- end -}}
{{- end -}}
{{- end -}}
