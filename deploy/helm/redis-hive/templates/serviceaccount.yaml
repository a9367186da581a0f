{{- include "redis-hive.defaults" . }}
{{- include "redis-hive.serviceAccount" (dict "root" . "account" .Values.serviceAccount) }}
