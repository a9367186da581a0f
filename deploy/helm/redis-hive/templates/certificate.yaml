{{- include "redis-hive.defaults" . }}
{{- if .Values.tls.certManager.enabled }}
{{- $services := ternary (list "-write" "-read") (list "-write") .Values.services.read.enabled }}
{{- include "redis-hive.certificates" (dict "root" . "services" $services "names" list) }}
{{- end }}
