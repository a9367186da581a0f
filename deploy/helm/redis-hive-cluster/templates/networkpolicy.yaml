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
    # DNS, wherever it is.
    - ports:
        {{- range list 53 5353 }}
        - {protocol: UDP, port: {{ . }}}
        - {protocol: TCP, port: {{ . }}}
        {{- end }}
    {{- if .Values.backup.objectStorage.restoreFrom }}
    {{- include "redis-hive.bucketEgress" . | nindent 4 }}
    {{- end }}
    {{- with .Values.networkPolicy.extraEgress }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end }}
