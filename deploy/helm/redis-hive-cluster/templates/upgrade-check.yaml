{{- include "redis-hive.defaults" . }}
{{- /* Takes a dict: root, action, checksRollout. */}}
{{- define "redis-hive-cluster.checkSpec" -}}
containers:
  - name: check
    {{- include "redis-hive-cluster.program" .root | nindent 4 }}
    args:
      - cluster
      - check-drained
      - {{ include "redis-hive-cluster.shardCount" .root | quote }}
      - --http={{ include "redis-hive.fullname" .root }}
    # An older image would refuse these as flags, and ignores the variables.
    env:
      {{- if .checksRollout }}
      - {name: HIVE_BEFORE_ROLLOUT, value: "true"}
      - {name: HIVE_NODES_PER_SHARD, value: {{ int .root.Values.nodesPerShard | quote }}}
      {{- end }}
      - {name: HIVE_RETRY_FOR, value: 30s}
      {{- $isUpgrade := eq .action "upgrade" }}
      {{- with ternary (include "redis-hive.missingConfirmation" .root) "--no-hooks" $isUpgrade }}
      - {name: HIVE_CONFIRMATION, value: {{ quote . }}}
      {{- with and $isUpgrade (include "redis-hive.changes" $.root | fromJson).workloads }}
      - {name: HIVE_PRESENT_SHARDS, value: {{ quote . }}}
      {{- else }}
      # The hook runs before this ConfigMap changes, and the kubelet reads it even if the pod reaches nothing.
      {{- range $name, $key := dict "HIVE_PRESENT_SHARDS" "shards" "HIVE_DRAINING_SHARDS" "draining" }}
      - {name: {{ $name }}, valueFrom: {configMapKeyRef: {name: {{ include "redis-hive.fullname" $.root }}-shards, key: {{ $key }}, optional: true}}}
      {{- end }}
      {{- end }}
      {{- end }}
  {{- if eq .action "rollback" }}
  {{- include "redis-hive.volumesCheck" .root | nindent 2 }}
  {{- end }}
{{- end }}
{{- /* Each rollout stops the single node of a shard, and its volume keeps the data. */}}
{{- $isHarmless := and .Values.persistence.enabled (eq (int .Values.nodesPerShard) 1) }}
{{- $checksRollout := and .Values.upgradeCheck.enabled (not $isHarmless) (include "redis-hive-cluster.mayChangePods" .) }}
{{- /* A rollback runs the hook that was stored with its target, so it cannot know whether the pods change, and no value could
switch the check of the rollout off. It must stay possible after a broken upgrade, and only checks the slots. */}}
{{- range $action := list "upgrade" "rollback" }}
---
# Fails if the {{ $action }} would lose data. Its log says why.
{{- $spec := include "redis-hive-cluster.checkSpec" (dict "root" $ "action" $action "checksRollout" (and $checksRollout (eq $action "upgrade"))) }}
{{ include "redis-hive.checkPod" (dict "root" $ "action" $action "spec" $spec) }}
{{- end }}
