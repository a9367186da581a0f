{{- include "redis-hive.defaults" . }}
{{- $files := dict "rules" "files/monitoring/prometheusrule.yaml" "dashboard" "files/monitoring/dashboard.json" }}
{{- include "redis-hive.monitoring" (merge (dict "root" . "dashboardKey" "redis-hive.json" "isJobFullname" (ne .Chart.Name "redis-hive")) $files) }}
