{{- include "redis-hive.defaults" . }}
{{- include "redis-hive.checks.members" . }}
{{- $values := .Values }}
{{- $kind := include "redis-hive.kind" . }}
{{- $isNative := eq (include "redis-hive.nativeSidecar" .) "true" }}
apiVersion: apps/v1
kind: {{ $kind }}
metadata:
  {{- include "redis-hive.metadata" (dict "root" . "component" "data" "annotations" $values.workloadAnnotations) | nindent 2 }}
spec:
  replicas: {{ int $values.replicas }}
  revisionHistoryLimit: {{ int $values.revisionHistoryLimit }}
  minReadySeconds: {{ int $values.minReadySeconds }}
  {{- include (ternary "redis-hive.statefulSet" "redis-hive.strategy" (eq $kind "StatefulSet")) . | nindent 2 }}
  {{- if $values.persistence.enabled }}
  {{- include "redis-hive.claimTemplates" (dict "root" . "set" (include "redis-hive.fullname" .)) | nindent 2 }}
  {{- end }}
  selector:
    matchLabels:
      {{- include "redis-hive.selectorLabels" . | nindent 6 }}
      app.kubernetes.io/component: data
  template:
    metadata:
      {{- include "redis-hive.podMetadata" (dict "root" . "component" "data") | nindent 6 }}
    spec:
      {{- $place := pick $values "nodeSelector" "tolerations" }}
      {{- $affinity := include "redis-hive.affinity" (dict "root" . "affinity" $values.affinity "surges" (include "redis-hive.surge" .)) }}
      {{- $_ := set $place "affinity" (fromYaml $affinity) }}
      {{- if and (eq $kind "Deployment") (gt (int $values.quorum) 1) }}
      {{- $_ := set $place "tolerations" (include "redis-hive.stay" . | fromYamlArray | concat $values.tolerations) }}
      {{- end }}
      {{- include "redis-hive.podSettings" (merge (dict "root" . "surges" (include "redis-hive.surge" .)) $place) | nindent 6 }}
      {{- if or $isNative $values.extraInitContainers $values.backup.objectStorage.restoreFrom }}
      initContainers:
        {{- with $values.extraInitContainers }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        {{- if $values.backup.objectStorage.restoreFrom }}
        {{- include "redis-hive.download" (dict "root" .) | nindent 8 }}
        {{- end }}
        {{- if $isNative }}
        # A native sidecar: it starts before the hive and stops after it.
        {{- include "redis-hive.redis" . | nindent 8 }}
        {{- end }}
      {{- end }}
      containers:
        {{- include "redis-hive.hive" (dict "root" . "component" "data" "resources" $values.hive.resources) | nindent 8 }}
        {{- if not $isNative }}
        {{- include "redis-hive.redis" . | nindent 8 }}
        {{- end }}
        {{- if $values.exporter.enabled }}
        {{- include "redis-hive.exporter" . | nindent 8 }}
        {{- end }}
        {{- with $values.extraContainers }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      volumes:
        {{- if not $values.persistence.enabled }}
        # Without sizeLimit: a pod over its limit is evicted, and its copy with it.
        - name: data
          emptyDir: {}
        {{- end }}
        - name: config
          configMap:
            name: {{ include "redis-hive.fullname" . | quote }}
            defaultMode: 0444
        {{- if $values.auth.enabled }}
        {{- include "redis-hive.secretVolume" (dict "root" . "name" "redis-secrets" "files" (list "redis-password")) | nindent 8 }}
        {{- include "redis-hive.hiveSecretVolumes" (dict "root" . "files" (list "redis-password" "hive-secret")) | nindent 8 }}
        {{- with include "redis-hive.exporterVolume" . }}
        {{- . | nindent 8 }}
        {{- end }}
        {{- end }}
        {{- if include "redis-hive.hasClientSecret" . }}
        {{- include "redis-hive.clientSecretVolume" . | nindent 8 }}
        {{- end }}
        {{- if $values.tls.enabled }}
        {{- include "redis-hive.tlsVolume" . | nindent 8 }}
        {{- end }}
        {{- if or $values.backup.enabled $values.backup.restore }}
        - name: backup
          {{- toYaml $values.backup.volume | nindent 10 }}
        {{- end }}
        {{- if $values.backup.objectStorage.restoreFrom }}
        {{- include "redis-hive.rcloneVolumes" (dict "root" . "dir" "restore") | nindent 8 }}
        {{- end }}
        {{- with include "redis-hive.usersVolumes" . }}
        {{- . | nindent 8 }}
        {{- end }}
        {{- with $values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
