{{/* Files of the Secret with passwords. Takes a dict: root, name (of the volume), files (a list of their names). */}}
{{- define "redis-hive.secretVolume" -}}
{{- $keys := dict
    "redis-password" .root.Values.auth.keys.redisPassword
    "hive-secret" .root.Values.auth.keys.hiveSecret
    "view-secret" .root.Values.auth.keys.viewSecret
    "exporter-passwords.json" (include "redis-hive.exporterPasswordsKey" .root) -}}
- name: {{ .name }}
  secret:
    secretName: {{ include "redis-hive.secretName" .root | quote }}
    defaultMode: 0440
    items:
      {{- range .files }}
      - key: {{ get $keys . | quote }}
        path: {{ . }}
      {{- end }}
{{- end -}}

{{/* The Secret's files for a hive. Takes a dict: root, files. A key that is missing keeps Kubernetes from updating its whole
volume, so the view secret, which is added later, has one of its own. */}}
{{- define "redis-hive.hiveSecretVolumes" -}}
{{ include "redis-hive.secretVolume" (dict "root" .root "name" "hive-secrets" "files" .files) }}
{{- if .root.Values.auth.keys.viewSecret }}
{{ include "redis-hive.secretVolume" (dict "root" .root "name" "view-secrets" "files" (list "view-secret")) }}
{{- end }}
{{- end -}}

{{- define "redis-hive.tlsVolume" -}}
{{- $keys := .Values.tls.keys -}}
- name: tls
  secret:
    secretName: {{ include "redis-hive.tlsSecretName" . | quote }}
    defaultMode: 0440
    {{- if ne (join " " (list $keys.ca $keys.cert $keys.key)) "ca.crt tls.crt tls.key" }}
    items:
      - key: {{ $keys.ca | quote }}
        path: ca.crt
      - key: {{ $keys.cert | quote }}
        path: tls.crt
      - key: {{ $keys.key | quote }}
        path: tls.key
    {{- end }}
{{- end -}}

{{- define "redis-hive.tlsMount" -}}
{{- if .Values.tls.enabled -}}
- name: tls
  mountPath: /etc/redis-hive-tls
  readOnly: true
{{- end -}}
{{- end -}}

{{/* Not empty where proxies beside applications need a secret. */}}
{{- define "redis-hive.hasClientSecret" -}}
{{- if .Values.applicationProxies.enabled -}}{{ .Values.applicationProxies.secret }}{{- end -}}
{{- end -}}

{{- define "redis-hive.clientSecretVolume" -}}
- name: client-secrets
  secret:
    secretName: {{ .Values.applicationProxies.secret | quote }}
    defaultMode: 0440
    items:
      - key: {{ .Values.applicationProxies.key | quote }}
        path: client-secret
{{- end -}}
