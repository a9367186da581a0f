{{- include "redis-hive.defaults" . }}
{{- define "redis-hive.upgradeCheckSpec" -}}
volumes: []
containers:
  - name: check
    {{- include "redis-hive.imageLines" (dict "image" .Values.hive.image "tag" .Chart.AppVersion) | nindent 4 }}
    args: [status, --before-rollout, --http={{ include "redis-hive.fullname" . }}-peers]
    env:
      - {name: HIVE_RETRY_FOR, value: 30s}
    resources:
      {{- toYaml .Values.test.resources | nindent 6 }}
    {{- include "redis-hive.containerSecurity" . | nindent 4 }}
{{- end }}
{{- if .Values.upgradeCheck.enabled }}
# Fails while a member is missing or not in sync: the rollout would stop a second one. Its log says which.
{{ include "redis-hive.checkPod" (dict "root" . "action" "upgrade" "spec" (include "redis-hive.upgradeCheckSpec" .)) }}
{{- end }}
