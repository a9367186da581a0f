{{- include "redis-hive.defaults" . }}
{{- /* `helm template` does not print NOTES.txt. */}}
{{- range include "redis-hive-cluster.warnings" . | splitList "\n" | compact }}
# WARNING: {{ . }}
{{- end }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "redis-hive.metadata" (dict "root" .) | nindent 2 }}
data:
  # The check before a rollback reads this.
  helm-volumes: {{ include "redis-hive.describeClaimTemplates" . | quote }}
  {{- include "redis-hive-cluster.config" . | nindent 2 }}
---
# No checksum covers this one, so a resize restarts no pod.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "redis-hive.metadata" (dict "root" . "suffix" "-shards") | nindent 2 }}
data:
  shards: {{ int .Values.shards | quote }}
  draining: {{ int .Values.drainingShards | quote }}
