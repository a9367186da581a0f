{{- include "redis-hive.defaults" . }}
{{- if .Values.test.enabled }}
{{- $address := dict "name" "WRITE_AT" "value" (printf "%s:6379" (include "redis-hive.fullname" .)) }}
{{ include "redis-hive.test" (dict "root" . "env" (list $address (dict "name" "SHARDS" "value" (int .Values.shards | toString)))) }}
{{- end }}
