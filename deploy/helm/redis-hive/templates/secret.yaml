{{- include "redis-hive.defaults" . }}
{{- if and .Values.auth.redisPassword .Values.auth.hiveSecret }}
{{- /* A file ends with a line end. Applications that get the password as a variable would take it for a part of it. */}}
{{- $password := regexReplaceAll "[\r\n]+$" .Values.auth.redisPassword "" }}
apiVersion: v1
kind: Secret
metadata:
  {{- include "redis-hive.metadata" (dict "root" .) | nindent 2 }}
type: Opaque
stringData:
  {{ .Values.auth.keys.redisPassword | quote }}: {{ $password | quote }}
  {{ .Values.auth.keys.hiveSecret | quote }}: {{ .Values.auth.hiveSecret | quote }}
  {{- if and .Values.exporter.enabled (include "redis-hive.exporterPasswordsKey" .) }}
  {{- $first := splitList "\n" $password | first | trimSuffix "\r" }}
  {{ include "redis-hive.exporterPasswordsKey" . | quote }}: {{ dict (include "redis-hive.exporterTarget" .) $first | toRawJson | quote }}
  {{- end }}
{{- end }}
