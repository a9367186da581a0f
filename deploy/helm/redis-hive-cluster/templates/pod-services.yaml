{{- include "redis-hive.defaults" . }}
{{- $isExternal := .Values.external.enabled }}
{{- $service := ternary .Values.external (dict "type" "ClusterIP") $isExternal }}
{{- if or $isExternal (include "redis-hive-cluster.needsPodServices" .) }}
{{- range $shard := include "redis-hive-cluster.shardCount" . | int | until }}
{{- $firstPort := include "redis-hive-cluster.firstPort" (dict "root" $ "shard" $shard) }}
{{- range $ordinal := int $.Values.nodesPerShard | until }}
{{- $suffix := printf "-%d-%d" $shard $ordinal }}
{{- $pod := print (include "redis-hive.fullname" $) $suffix }}
{{- $annotations := dict }}
{{- range $key, $text := $service.annotations }}
{{- $_ := replace "{hostname}" $service.hostname $text | replace "{pod}" $pod | set $annotations $key }}
{{- end }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "redis-hive.metadata" (dict "root" $ "suffix" $suffix "component" (ternary "external" "data" $isExternal) "annotations" $annotations) | nindent 2 }}
spec:
  {{- include "redis-hive.serviceType" (dict "root" $ "service" $service) | nindent 2 }}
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
      {{- if eq $service.type "NodePort" }}
      nodePort: {{ add $firstPort $ordinal }}
      {{- end }}
{{- end }}
{{- end }}
{{- end }}
