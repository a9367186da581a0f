{{- include "redis-hive.defaults" . }}
{{- if .Values.upgradeCheck.enabled }}
{{- $name := include "redis-hive.fullname" . }}
# Fails while a member is missing or not in sync: the rollout would stop a second one. Its log says which.
apiVersion: v1
kind: Pod
metadata:
  name: {{ $name }}-upgrade-check
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "redis-hive.upgradeCheckLabels" . | nindent 4 }}
    {{- with .Values.commonLabels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  annotations:
    {{- $hook := dict "helm.sh/hook" "pre-upgrade" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
    {{- mergeOverwrite (dict) .Values.commonAnnotations $hook | toYaml | nindent 4 }}
spec:
  restartPolicy: Never
  volumes: []
  {{- $place := pick .Values "nodeSelector" "tolerations" }}
  {{- include "redis-hive.podSettings" (merge (dict "root" .) $place) | nindent 2 }}
  containers:
    - name: check
      {{- include "redis-hive.imageLines" (dict "image" .Values.hive.image "tag" .Chart.AppVersion) | nindent 6 }}
      args: [status, --before-rollout, --http={{ $name }}-peers]
      resources:
        {{- toYaml .Values.test.resources | nindent 8 }}
      {{- include "redis-hive.containerSecurity" . | nindent 6 }}
{{- end }}
