{{/* The objects for Prometheus and Grafana. Takes a dict: root; rules and dashboard, two files of the chart; dashboardKey,
the name of the file for Grafana; and isJobFullname, for a label `job` that is not the name of the release. */}}
{{- define "redis-hive.monitoring" -}}
{{- $root := .root }}
{{- $monitoring := $root.Values.monitoring }}
{{- with $monitoring.podMonitor }}
{{- if .enabled }}
{{- $relabelings := .relabelings }}
{{- if $.isJobFullname }}
{{- /* One release may have several hives or clusters, each under an alias: their pods have the same instance. */}}
{{- $relabelings = prepend $relabelings (dict "targetLabel" "job" "replacement" (include "redis-hive.fullname" $root)) }}
{{- end }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- include "redis-hive.metadata" (dict "root" $root "labels" .labels) | nindent 2 }}
spec:
  jobLabel: app.kubernetes.io/instance
  selector:
    matchLabels:
      {{- include "redis-hive.selectorLabels" $root | nindent 6 }}
  podMetricsEndpoints:
    {{- range $port := ternary (list "http" "http-metrics") (list "http") $root.Values.exporter.enabled }}
    - port: {{ $port }}
      path: /metrics
      interval: {{ $monitoring.podMonitor.interval }}
      {{- with $relabelings }}
      relabelings:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with $monitoring.podMonitor.metricRelabelings }}
      metricRelabelings:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    {{- end }}
{{- end }}
{{- end }}
{{- with $monitoring.rules }}
{{- if .enabled }}
---
{{- $rules := $root.Files.Get $.rules }}
{{- with .runbook }}{{ $rules = regexReplaceAllLiteral "runbook_url: [^#\n]*" $rules (print "runbook_url: " .) }}{{ end }}
{{- $rules = fromYaml $rules }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "redis-hive.metadata" (dict "root" $root "labels" .labels) | nindent 2 }}
spec:
  {{- $rules.spec | default $rules | toYaml | nindent 2 }}
{{- end }}
{{- end }}
{{- with $monitoring.dashboard }}
{{- if .enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "redis-hive.metadata" (dict "root" $root "suffix" "-dashboard" "labels" .labels "annotations" .annotations) | nindent 2 }}
data:
  {{ $.dashboardKey }}: |
    {{- $root.Files.Get $.dashboard | nindent 4 }}
{{- end }}
{{- end }}
{{- end -}}

{{- define "redis-hive.scrapeAnnotations" -}}
{{- if .Values.monitoring.scrapeAnnotations -}}
{prometheus.io/scrape: "true", prometheus.io/port: "6391", prometheus.io/path: /metrics}
{{- end -}}
{{- end -}}

{{- define "redis-hive.checks.monitoring" -}}
{{- if and .Values.monitoring.scrapeAnnotations .Values.monitoring.podMonitor.enabled -}}
{{- fail "monitoring.scrapeAnnotations: a Prometheus that also has the PodMonitor would read all metrics twice; choose one" -}}
{{- end -}}
{{- end -}}

{{/* redis_exporter. Its file of passwords is JSON, which start-redis.sh writes, or a key of the Secret holds. */}}
{{- define "redis-hive.exporter" -}}
- name: exporter
  {{- include "redis-hive.imageLines" (dict "image" .Values.exporter.image) | nindent 2 }}
  env:
    - name: REDIS_ADDR
      value: {{ include "redis-hive.exporterTarget" . }}
    {{- if include "redis-hive.closesScrape" . }}
    # Without a login, /scrape shows the keys that a request names, and their values.
    - name: REDIS_EXPORTER_DISABLE_SCRAPE_ENDPOINT
      value: "true"
    {{- end }}
    {{- if .Values.tls.enabled }}
    # It is the Redis of this pod; the certificate names no loopback address.
    - name: REDIS_EXPORTER_SKIP_TLS_VERIFICATION
      value: "true"
    - name: REDIS_EXPORTER_TLS_CLIENT_CERT_FILE
      value: /etc/redis-hive-tls/tls.crt
    - name: REDIS_EXPORTER_TLS_CLIENT_KEY_FILE
      value: /etc/redis-hive-tls/tls.key
    {{- end }}
    {{- if include "redis-hive.createsExporterUser" . }}
    - name: REDIS_USER
      value: redis-hive-exporter
    - name: REDIS_PASSWORD_FILE
      value: /run/exporter/passwords.json
    {{- else if .Values.auth.enabled }}
    - name: REDIS_PASSWORD_FILE
      value: /etc/redis-hive-secrets/exporter-passwords.json
    {{- end }}
    {{- with .Values.exporter.extraEnv }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  ports:
    - name: http-metrics
      containerPort: 9121
      protocol: TCP
  resources:
    {{- toYaml .Values.exporter.resources | nindent 4 }}
  {{- include "redis-hive.containerSecurity" . | nindent 2 }}
  {{- if or .Values.auth.enabled .Values.tls.enabled }}
  volumeMounts:
    {{- if include "redis-hive.createsExporterUser" . }}
    - name: exporter-login
      mountPath: /run/exporter
      readOnly: true
    {{- else if .Values.auth.enabled }}
    - name: exporter-secrets
      mountPath: /etc/redis-hive-secrets
      readOnly: true
    {{- end }}
    {{- include "redis-hive.tlsMount" . | nindent 4 }}
  {{- end }}
{{- end -}}

{{/* Empty if the user sets the variable, because server-side apply refuses a container that has it twice. */}}
{{- define "redis-hive.closesScrape" -}}
{{- if not (toJson .Values.exporter.extraEnv | contains (quote "REDIS_EXPORTER_DISABLE_SCRAPE_ENDPOINT")) }}true{{ end -}}
{{- end -}}

{{/* `--reuse-values` keeps the tag of an older chart. It is not replaced here, because a mirror may have no other. */}}
{{- define "redis-hive.notes.exporter" -}}
{{- $image := .Values.exporter.image -}}
{{- $version := regexFind `[0-9]+\.[0-9]+\.[0-9]+` (toString $image.tag) -}}
{{- if and .Values.exporter.enabled (include "redis-hive.closesScrape" .) (not $image.digest) (regexMatch `^1\.([0-7]?[0-9]|8[0-2])\.` $version) }}

WARNING: redis_exporter {{ $version }} lets everybody who reaches port 9121 read keys and their values through its path /scrape.
The chart can close that path from version 1.83 on. Repeat this upgrade with:

  --set exporter.image.tag={{ (.Files.Get "files/defaults.yaml" | fromYaml).exporter.image.tag }}
{{- end -}}
{{- end -}}

{{- define "redis-hive.exporterTarget" -}}
{{ ternary "rediss" "redis" .Values.tls.enabled }}://127.0.0.1:6379
{{- end -}}

{{/* The volume with the exporter's password; empty if it needs none. */}}
{{- define "redis-hive.exporterVolume" -}}
{{- if include "redis-hive.createsExporterUser" . -}}
- name: exporter-login
  emptyDir:
    medium: Memory
{{- else if and .Values.exporter.enabled .Values.auth.enabled -}}
{{- include "redis-hive.secretVolume" (dict "root" . "name" "exporter-secrets" "files" (list "exporter-passwords.json")) -}}
{{- end -}}
{{- end -}}
