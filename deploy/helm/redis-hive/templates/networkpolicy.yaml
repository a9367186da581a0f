{{- include "redis-hive.defaults" . }}
{{- if .Values.networkPolicy.enabled }}
{{- $policy := .Values.networkPolicy }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "redis-hive.metadata" (dict "root" .) | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "redis-hive.selectorLabels" . | nindent 6 }}
  policyTypes: [Ingress, Egress]
  ingress:
    # The pods of this hive among themselves: replication, the peer protocol, and HTTP for restores and imports.
    - from:
        - podSelector:
            matchLabels:
              {{- include "redis-hive.selectorLabels" . | nindent 14 }}
      ports:
        {{- include "redis-hive.tcp" (list 6379 6390 6391) | nindent 8 }}
    {{- with $policy.clients }}
    - from:
        {{- toYaml . | nindent 8 }}
      ports:
        {{- include "redis-hive.clientPorts" $ | nindent 8 }}
    {{- end }}
    {{- with $policy.metrics }}
    - from:
        {{- toYaml . | nindent 8 }}
      ports:
        {{- include "redis-hive.tcp" (ternary (list 6391 9121) (list 6391) $.Values.exporter.enabled) | nindent 8 }}
    {{- end }}
    {{- if .Values.applicationProxies.enabled }}
    {{- with .Values.applicationProxies.from }}
    # Proxies beside applications.
    - from:
        {{- toYaml . | nindent 8 }}
      ports:
        {{- include "redis-hive.tcp" (list 6379 6380 6391) | nindent 8 }}
    {{- end }}
    {{- end }}
    {{- with .Values.sites.peers }}
    # The nodes of other sites.
    - from:
        {{- include "redis-hive.hosts" . | nindent 8 }}
      ports:
        {{- include "redis-hive.tcp" (list 6379 6390 6391) | nindent 8 }}
    {{- end }}
    {{- if $.Values.test.enabled }}
    # helm test
    - from:
        - podSelector:
            matchLabels:
              {{- include "redis-hive.testLabels" . | nindent 14 }}
      ports:
        {{- include "redis-hive.tcp" (list 6379 6380 6381) | nindent 8 }}
    {{- end }}
    {{- if or $.Values.upgradeCheck.enabled (include "redis-hive.checksRollback" $) }}
    # The checks before an upgrade or a rollback.
    - from:
        - podSelector:
            matchLabels:
              {{- include "redis-hive.upgradeCheckLabels" . | nindent 14 }}
      ports:
        {{- include "redis-hive.tcp" (list 6391) | nindent 8 }}
    {{- end }}
    {{- $targets := dict "write" 6380 "read" (ternary 6381 6379 $.Values.services.read.throughHive) }}
    {{- range $name, $port := $targets }}
    {{- with (get $.Values.services $name).loadBalancerSourceRanges }}
    # Who may use the load balancer for {{ $name }}s.
    - from:
        {{- include "redis-hive.blocks" . | nindent 8 }}
      ports:
        {{- include "redis-hive.tcp" (list $port) | nindent 8 }}
    {{- end }}
    {{- end }}
    {{- if .Values.backup.objectStorage.enabled }}
    # The job that uploads backups.
    - from:
        - podSelector:
            matchLabels:
              {{- include "redis-hive.uploadLabels" . | nindent 14 }}
      ports:
        {{- include "redis-hive.tcp" (list 6391) | nindent 8 }}
    {{- end }}
    {{- with $policy.extraIngress }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  egress:
    - to:
        - podSelector:
            matchLabels:
              {{- include "redis-hive.selectorLabels" . | nindent 14 }}
      ports:
        {{- include "redis-hive.tcp" (list 6379 6390 6391) | nindent 8 }}
    {{- include "redis-hive.dnsEgress" . | nindent 4 }}
    {{- with .Values.sites.peers }}
    - to:
        {{- include "redis-hive.hosts" . | nindent 8 }}
      ports:
        {{- include "redis-hive.tcp" (list 6379 6390 6391) | nindent 8 }}
    {{- end }}
    {{- if .Values.backup.objectStorage.restoreFrom }}
    {{- include "redis-hive.bucketEgress" . | nindent 4 }}
    {{- end }}
    {{- with $policy.extraEgress }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- if or .Values.upgradeCheck.enabled (include "redis-hive.checksRollback" .) }}
---
{{ include "redis-hive.checkPolicy" (dict "root" .) }}
{{- end }}
{{- if .Values.test.enabled }}
---
{{ include "redis-hive.jobPolicy" (dict "root" . "suffix" "-test-egress" "pods" (include "redis-hive.testLabels" .) "ports" (list 6379 6380 6381)) }}
{{- end }}
{{- end }}
