{{- include "redis-hive.defaults" . }}
{{- $monitoring := .Values.monitoring }}
{{- with $monitoring.podMonitor }}
{{- if .enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- include "redis-hive.metadata" (dict "root" $ "labels" .labels) | nindent 2 }}
spec:
  jobLabel: app.kubernetes.io/instance
  selector:
    matchLabels:
      {{- include "redis-hive.selectorLabels" $ | nindent 6 }}
  podMetricsEndpoints:
    {{- range $port := ternary (list "http" "http-metrics") (list "http") $.Values.exporter.enabled }}
    - port: {{ $port }}
      path: /metrics
      interval: {{ $monitoring.podMonitor.interval }}
      {{- if ne $.Chart.Name "redis-hive" }}
      # One release has several hives, each under an alias: their pods have the same instance.
      relabelings:
        - targetLabel: job
          replacement: {{ include "redis-hive.fullname" $ }}
      {{- end }}
    {{- end }}
{{- end }}
{{- end }}
{{- with $monitoring.rules }}
{{- if .enabled }}
---
{{- $file := $.Files.Get "files/monitoring/prometheusrule.yaml" }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "redis-hive.metadata" (dict "root" $ "labels" .labels) | nindent 2 }}
spec:
  {{- $file | replace "runbook_url: docs/runbook.md" (print "runbook_url: " (default "docs/runbook.md" .runbook)) | fromYaml | dig "spec" dict | toYaml | nindent 2 }}
{{- end }}
{{- end }}
{{- with $monitoring.dashboard }}
{{- if .enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "redis-hive.metadata" (dict "root" $ "suffix" "-dashboard" "labels" .labels "annotations" .annotations) | nindent 2 }}
data:
  redis-hive.json: |
    {{- $.Files.Get "files/monitoring/dashboard.json" | nindent 4 }}
{{- end }}
{{- end }}
