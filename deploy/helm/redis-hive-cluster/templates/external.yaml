{{- include "redis-hive.defaults" . }}
{{- $external := .Values.external }}
{{- if $external.enabled }}
{{- range $shard := include "redis-hive-cluster.shardCount" . | int | until }}
{{- $firstPort := include "redis-hive-cluster.firstPort" (dict "root" $ "shard" $shard) }}
{{- range $ordinal := int $.Values.nodesPerShard | until }}
{{- $suffix := printf "-%d-%d" $shard $ordinal }}
{{- $pod := print (include "redis-hive.fullname" $) $suffix }}
{{- $annotations := dict }}
{{- range $key, $text := $external.annotations }}
{{- $_ := replace "{hostname}" $external.hostname $text | replace "{pod}" $pod | set $annotations $key }}
{{- end }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "redis-hive.metadata" (dict "root" $ "suffix" $suffix "component" "external" "annotations" $annotations) | nindent 2 }}
spec:
  {{- include "redis-hive.serviceType" (dict "root" $ "service" $external) | nindent 2 }}
  # Redirects lead to a master whether its pod is ready or not.
  publishNotReadyAddresses: true
  selector:
    {{- include "redis-hive.selectorLabels" $ | nindent 4 }}
    statefulset.kubernetes.io/pod-name: {{ $pod }}
  ports:
    - name: tcp-redis
      port: {{ if $firstPort }}{{ add $firstPort $ordinal }}{{ else }}6379{{ end }}
      targetPort: 6379
      protocol: TCP
      {{- if eq $external.type "NodePort" }}
      nodePort: {{ add $firstPort $ordinal }}
      {{- end }}
{{- end }}
{{- end }}
{{- end }}
