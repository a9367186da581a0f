{{- include "redis-hive.defaults" . }}
{{- if and .Values.auth.redisPassword .Values.auth.hiveSecret }}
{{- /* A file ends with a line end. Applications that get the password as a variable would take it for a part of it. */}}
{{- $password := regexReplaceAll "[\r\n]+$" .Values.auth.redisPassword "" }}
{{- /* During a rotation there are several lines, and clients need the first one, as start-redis.sh reads it. */}}
{{- $lineEnd := contains "\n" $password | ternary "\n" "\r" }}
{{- $first := splitList $lineEnd $password | first | trimSuffix "\r" | trimPrefix "\ufeff" }}
{{- $usedKeys := append (values .Values.auth.keys) (include "redis-hive.exporterPasswordsKey" .) }}
apiVersion: v1
kind: Secret
metadata:
  {{- include "redis-hive.metadata" (dict "root" .) | nindent 2 }}
type: Opaque
stringData:
  {{ .Values.auth.keys.redisPassword | quote }}: {{ $password | quote }}
  {{ .Values.auth.keys.hiveSecret | quote }}: {{ .Values.auth.hiveSecret | quote }}
  {{- if not (has "application-password" $usedKeys) }}
  "application-password": {{ $first | quote }}
  {{- end }}
  {{- if and .Values.exporter.enabled (include "redis-hive.exporterPasswordsKey" .) }}
  {{ include "redis-hive.exporterPasswordsKey" . | quote }}: {{ dict (include "redis-hive.exporterTarget" .) $first | toRawJson | quote }}
  {{- end }}
{{- end }}
