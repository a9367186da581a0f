{{- include "redis-hive.defaults" . }}
{{- if .Values.networkPolicy.enabled }}
{{- $own := dict "podSelector" (dict "matchLabels" (include "redis-hive.selectorLabels" . | fromYaml)) }}
{{- $backup := dict "podSelector" (dict "matchLabels" (include "redis-hive-cluster.backupLabels" . | fromYaml)) }}
{{- $check := dict "podSelector" (dict "matchLabels" (include "redis-hive.upgradeCheckLabels" . | fromYaml)) }}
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
    - from: {{ append .Values.networkPolicy.clients $backup | toJson }}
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
{{- end }}
