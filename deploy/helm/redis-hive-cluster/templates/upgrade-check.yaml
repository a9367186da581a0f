{{- include "redis-hive.defaults" . }}
{{- $name := include "redis-hive.fullname" . }}
# Fails if the upgrade would remove a shard that has slots. Its log says which.
apiVersion: v1
kind: Pod
metadata:
  {{- $hook := dict "helm.sh/hook" "pre-upgrade,pre-rollback" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
  {{- $labels := include "redis-hive.upgradeCheckLabels" . | fromYaml }}
  {{- include "redis-hive.metadata" (dict "root" . "suffix" "-upgrade-check" "labels" $labels "annotations" $hook) | nindent 2 }}
spec:
  restartPolicy: Never
  {{- include "redis-hive.podSettings" (merge (dict "root" .) (pick .Values "nodeSelector" "tolerations")) | nindent 2 }}
  containers:
    - name: check
      {{- include "redis-hive-cluster.program" . | nindent 6 }}
      args: [cluster, check-drained, {{ include "redis-hive-cluster.shardCount" . | quote }}, --http={{ $name }}]
