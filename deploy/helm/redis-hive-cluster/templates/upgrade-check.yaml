{{- include "redis-hive.defaults" . }}
{{- $name := include "redis-hive.fullname" . }}
{{- /* Each rollout stops the single node of a shard, and its volume keeps the data. */}}
{{- $isHarmless := and .Values.persistence.enabled (eq (int .Values.nodesPerShard) 1) }}
{{- $checksRollout := and .Values.upgradeCheck.enabled (not $isHarmless) (include "redis-hive-cluster.mayChangePods" .) }}
{{- /* A rollback runs the hook that was stored with its target, so it cannot know whether the pods change, and no value could
switch the check of the rollout off. It must stay possible after a broken upgrade, and only checks the slots. */}}
{{- range $action := list "upgrade" "rollback" }}
---
# Fails if the {{ $action }} would lose data. Its log says why.
apiVersion: v1
kind: Pod
metadata:
  {{- $hook := dict "helm.sh/hook" (print "pre-" $action) "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
  {{- $labels := include "redis-hive.upgradeCheckLabels" $ | fromYaml }}
  {{- include "redis-hive.metadata" (dict "root" $ "suffix" (printf "-%s-check" $action) "labels" $labels "annotations" $hook) | nindent 2 }}
spec:
  restartPolicy: Never
  {{- include "redis-hive.podSettings" (merge (dict "root" $) (pick $.Values "nodeSelector" "tolerations")) | nindent 2 }}
  containers:
    - name: check
      {{- include "redis-hive-cluster.program" $ | nindent 6 }}
      args:
        - cluster
        - check-drained
        - {{ include "redis-hive-cluster.shardCount" $ | quote }}
        - --http={{ $name }}
      {{- if and $checksRollout (eq $action "upgrade") }}
      # An older image would refuse the flag, and ignores the variable.
      env:
        - {name: HIVE_BEFORE_ROLLOUT, value: "true"}
        - {name: HIVE_NODES_PER_SHARD, value: {{ int $.Values.nodesPerShard | quote }}}
      {{- end }}
{{- end }}
