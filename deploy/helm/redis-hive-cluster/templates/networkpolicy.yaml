{{- include "redis-hive.defaults" . }}
{{- if .Values.networkPolicy.enabled }}
{{- $own := dict "podSelector" (dict "matchLabels" (include "redis-hive.selectorLabels" . | fromYaml)) }}
{{- $backup := dict "podSelector" (dict "matchLabels" (include "redis-hive-cluster.backupLabels" . | fromYaml)) }}
{{- $check := dict "podSelector" (dict "matchLabels" (include "redis-hive.upgradeCheckLabels" . | fromYaml)) }}
{{- $clients := append .Values.networkPolicy.clients $backup }}
{{- if .Values.test.enabled }}
{{- $clients = append $clients (dict "podSelector" (dict "matchLabels" (include "redis-hive.testLabels" . | fromYaml))) }}
{{- end }}
{{- $nodePorts := list 6379 6391 (include "redis-hive-cluster.busPort" .) }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "redis-hive.metadata" (dict "root" .) | nindent 2 }}
spec:
  {{- toYaml $own | nindent 2 }}
  policyTypes: [Ingress, Egress]
  ingress:
    - from: [{{ toJson $own }}]
      ports:
        {{- include "redis-hive.tcp" $nodePorts | nindent 8 }}
    - from: {{ toJson $clients }}
      ports:
        {{- include "redis-hive.tcp" (list 6379) | nindent 8 }}
    {{- with and .Values.external.enabled .Values.external.loadBalancerSourceRanges }}
    - from:
        {{- include "redis-hive.blocks" . | nindent 8 }}
      ports:
        {{- include "redis-hive.tcp" (list 6379) | nindent 8 }}
    {{- end }}
    - from: {{ concat .Values.networkPolicy.metrics (list $backup $check) | toJson }}
      ports:
        {{- include "redis-hive.tcp" (list 6391) | nindent 8 }}
    {{- with and .Values.exporter.enabled .Values.networkPolicy.metrics }}
    - from: {{ toJson . }}
      ports:
        {{- include "redis-hive.tcp" (list 9121) | nindent 8 }}
    {{- end }}
    {{- if .Values.backup.objectStorage.enabled }}
    # The job that uploads backups.
    - from:
        - podSelector:
            matchLabels:
              {{- include "redis-hive.uploadLabels" . | nindent 14 }}
      ports:
        {{- include "redis-hive.tcp" (list 6379 6391) | nindent 8 }}
    {{- end }}
    {{- with .Values.networkPolicy.extraIngress }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  egress:
    - to: [{{ toJson $own }}]
      ports:
        {{- include "redis-hive.tcp" $nodePorts | nindent 8 }}
    {{- include "redis-hive.dnsEgress" . | nindent 4 }}
    {{- if .Values.backup.objectStorage.restoreFrom }}
    {{- include "redis-hive.bucketEgress" . | nindent 4 }}
    {{- end }}
    {{- with .Values.networkPolicy.extraEgress }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
---
{{ include "redis-hive.checkPolicy" (dict "root" .) }}
{{- if .Values.test.enabled }}
{{- $test := dict "root" . "suffix" "-test-egress" "pods" (include "redis-hive.testLabels" .) "ports" (list 6379) }}
{{- if .Values.external.enabled }}
{{- /* The test follows redirects to the load balancers, whose addresses the chart does not know. */}}
{{- $ports := dict "protocol" "TCP" "port" (int .Values.external.firstPort | default 6379) }}
{{- if .Values.external.firstPort }}{{ $_ := set $ports "endPort" (include "redis-hive-cluster.lastPort" . | int) }}{{ end }}
{{- $_ := set $test "egress" (dict "ports" (list $ports) | list | toYaml) }}
{{- end }}
---
{{ include "redis-hive.jobPolicy" $test }}
{{- end }}
{{- if .Values.backup.schedule }}
---
{{ include "redis-hive.jobPolicy" (dict "root" . "suffix" "-backup-egress" "pods" (include "redis-hive-cluster.backupLabels" .) "ports" (list 6379 6391)) }}
{{- end }}
{{- end }}
