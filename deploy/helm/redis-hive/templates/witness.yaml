{{- include "redis-hive.defaults" . }}
{{- if .Values.witness.enabled }}
{{- $values := .Values }}
apiVersion: apps/v1
# Never a second one while the first is still listed: it would be a node too many for the quorum.
kind: StatefulSet
metadata:
  {{- include "redis-hive.metadata" (dict "root" . "suffix" "-witness" "component" "witness" "annotations" $values.workloadAnnotations) | nindent 2 }}
spec:
  replicas: 1
  revisionHistoryLimit: {{ int $values.revisionHistoryLimit }}
  minReadySeconds: {{ int $values.minReadySeconds }}
  {{- include "redis-hive.statefulSet" . | nindent 2 }}
  selector:
    matchLabels:
      {{- include "redis-hive.selectorLabels" . | nindent 6 }}
      app.kubernetes.io/component: witness
  template:
    metadata:
      {{- include "redis-hive.podMetadata" (dict "root" . "component" "witness") | nindent 6 }}
    spec:
      {{- $place := dict }}
      {{- range $key := list "nodeSelector" "tolerations" "affinity" }}
      {{- $_ := set $place $key (default (get $values $key) (get $values.witness $key)) }}
      {{- end }}
      {{- $_ := set $place "affinity" (include "redis-hive.affinity" (dict "root" . "affinity" $place.affinity) | fromYaml) }}
      {{- include "redis-hive.podSettings" (merge (dict "root" .) $place) | nindent 6 }}
      containers:
        {{- include "redis-hive.hive" (dict "root" . "component" "witness" "resources" $values.witness.resources) | nindent 8 }}
      {{- $hasClientSecret := include "redis-hive.hasClientSecret" . }}
      {{- if or $values.auth.enabled $hasClientSecret }}
      volumes:
        {{- if $values.auth.enabled }}
        {{- include "redis-hive.hiveSecretVolumes" (dict "root" . "files" (list "hive-secret")) | nindent 8 }}
        {{- end }}
        {{- if $hasClientSecret }}
        {{- include "redis-hive.clientSecretVolume" . | nindent 8 }}
        {{- end }}
      {{- end }}
{{- end }}
