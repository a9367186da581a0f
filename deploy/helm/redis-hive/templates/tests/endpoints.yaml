{{- include "redis-hive.defaults" . }}
{{- if .Values.test.enabled }}
{{- $name := include "redis-hive.fullname" . }}
{{- $services := .Values.services }}
{{- $env := list (dict "name" "WRITE_AT" "value" (printf "%s-write:%d" $name (int $services.write.port))) }}
{{- if $services.read.enabled }}
{{- $env = append $env (dict "name" "READ_AT" "value" (printf "%s-read:%d" $name (int $services.read.port))) }}
{{- end }}
{{ include "redis-hive.test" (dict "root" . "env" $env) }}
{{- end }}
