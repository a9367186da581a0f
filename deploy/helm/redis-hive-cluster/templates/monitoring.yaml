{{- include "redis-hive.defaults" . }}
{{- $files := dict "rules" "files/alerts.yaml" "dashboard" "files/dashboard.json" }}
{{- include "redis-hive.monitoring" (merge (dict "root" . "dashboardKey" "redis-hive-cluster.json" "isJobFullname" true) $files) }}
