{{/* Deployment or StatefulSet. */}}

{{/* "true" where nodes are counted: a leader needs the votes of a quorum. */}}
{{- define "redis-hive.counted" -}}
{{- if or (gt (int .Values.quorum) 1) .Values.witness.enabled .Values.persistence.enabled }}true{{ end -}}
{{- end -}}

{{/* The kind of the data pods. While the pod of a dead machine is still listed, a Deployment starts one more: a node
too many for the quorum. A StatefulSet does not. An upgrade never changes the kind by itself: Helm would stop all old
pods at once. */}}
{{- define "redis-hive.kind" -}}
{{- $name := include "redis-hive.fullname" . -}}
{{- if ne .Values.kind "auto" -}}
{{- .Values.kind -}}
{{- else if lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
StatefulSet
{{- else if lookup "apps/v1" "Deployment" .Release.Namespace $name -}}
Deployment
{{- else if and .Release.IsUpgrade (lookup "v1" "Pod" .Release.Namespace (print $name "-0")) -}}
{{- /* change-volumes removes the StatefulSet for its upgrade, and leaves the pods. */ -}}
StatefulSet
{{- else -}}
{{- ternary "StatefulSet" "Deployment" (eq (include "redis-hive.counted" .) "true") -}}
{{- end -}}
{{- end -}}

{{/* "true" where a rollout may run one pod more than there are replicas. */}}
{{- define "redis-hive.surge" -}}
{{- if and (eq (include "redis-hive.kind" .) "Deployment") (eq (int .Values.quorum) 1) }}true{{ end -}}
{{- end -}}

{{/* What a StatefulSet has in place of a Deployment's strategy. */}}
{{- define "redis-hive.statefulSet" -}}
serviceName: {{ include "redis-hive.fullname" . }}-peers
# A rollout that hangs gives way to the next one.
podManagementPolicy: Parallel
updateStrategy:
  type: RollingUpdate
  rollingUpdate:
    partition: 0
{{- end -}}

{{/* How a Deployment is replaced. */}}
{{- define "redis-hive.strategy" -}}
{{- $surge := eq (include "redis-hive.surge" .) "true" -}}
{{- if $surge -}}
# Of three pods two keep a current copy at every moment of a rollout. maxUnavailable is not 0: old pods
# that are not ready make way for new ones.
{{- else -}}
# No surge: one more node, and the quorum would be no more than half.
{{- end }}
strategy:
  type: RollingUpdate
  rollingUpdate:
    maxSurge: {{ ternary 1 0 $surge }}
    maxUnavailable: 1
# A pod whose successor copies much data stops slowly.
progressDeadlineSeconds: {{ int .Values.progressDeadlineSeconds }}
{{- end -}}

{{/* Keeps the pods of a Deployment with a quorum on a machine that is not heard from: one that is evicted stays
listed and is replaced, which makes a node too many. */}}
{{- define "redis-hive.stay" -}}
{{- range list "not-ready" "unreachable" }}
- {key: node.kubernetes.io/{{ . }}, operator: Exists, effect: NoExecute}
{{- end }}
{{- end -}}
