{{- include "redis-hive.defaults" . }}
{{- include "redis-hive-cluster.checks" . }}
{{- $values := .Values }}
{{- $name := include "redis-hive.fullname" . }}
{{- $annotations := merge (dict "checksum/pod" (include "redis-hive-cluster.podChecksum" .)) $values.workloadAnnotations }}
{{- range $shard := include "redis-hive-cluster.shardCount" . | int | until }}
{{- $this := dict "root" $ "shard" $shard }}
{{- $metadata := dict "root" $ "suffix" (printf "-%d" $shard) "component" "data" }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "redis-hive.metadata" (merge (dict "annotations" $annotations) $metadata) | nindent 2 }}
spec:
  replicas: {{ int $values.nodesPerShard }}
  serviceName: {{ $name }}-peers
  # No pod is ready until all members of its shard have compared their data.
  podManagementPolicy: Parallel
  minReadySeconds: {{ int $values.minReadySeconds }}
  revisionHistoryLimit: {{ int $values.revisionHistoryLimit }}
  selector:
    matchLabels:
      {{- include "redis-hive-cluster.shardLabels" $this | nindent 6 }}
  {{- if $values.persistence.enabled }}
  {{- include "redis-hive.claimTemplates" (dict "root" $ "set" (print $name $metadata.suffix)) | nindent 2 }}
  {{- end }}
  template:
    {{- include "redis-hive-cluster.pod" $this | nindent 4 }}
{{- if $values.podDisruptionBudget.enabled }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "redis-hive.metadata" $metadata | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "redis-hive-cluster.shardLabels" $this | nindent 6 }}
{{- end }}
{{- end }}
