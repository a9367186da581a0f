{{- include "redis-hive.defaults" . }}
{{- define "redis-hive-cluster.fetch" -}}
args: [cluster, backup, /backup]
env:
  {{- include "redis-hive-cluster.env" . | nindent 2 }}
volumeMounts:
  {{- include "redis-hive-cluster.secretMounts" (dict "root" . "secrets" "hive-secrets") | nindent 2 }}
volumes:
  {{- include "redis-hive-cluster.secretVolumes" . | nindent 2 }}
{{- end }}
{{- include "redis-hive.objectStorage" (dict "root" . "fetch" (include "redis-hive-cluster.fetch" . | fromYaml)) }}
