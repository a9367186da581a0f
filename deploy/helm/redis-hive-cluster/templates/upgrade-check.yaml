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
    {{- if .checksRollout }}
    # An older image would refuse the flag, and ignores the variable.
    env:
      - {name: HIVE_BEFORE_ROLLOUT, value: "true"}
      - {name: HIVE_NODES_PER_SHARD, value: {{ int .root.Values.nodesPerShard | quote }}}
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
