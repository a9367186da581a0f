{{- include "redis-hive.defaults" . }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "redis-hive.metadata" (dict "root" .) | nindent 2 }}
data:
  # The next upgrade or rollback compares its values with these.
  helm-mode: {{ quote .Values.mode }}
  helm-volumes: {{ include "redis-hive.describeClaimTemplates" . | quote }}
  {{- include "redis-hive.configData" . | nindent 2 }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "redis-hive.metadata" (dict "root" . "suffix" "-settings") | nindent 2 }}
data:
  {{- include "redis-hive.settings" . | trim | nindent 2 }}
