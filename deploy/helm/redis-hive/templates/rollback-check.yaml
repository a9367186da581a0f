{{- include "redis-hive.defaults" . }}
{{- define "redis-hive.rollbackCheckSpec" -}}
{{- $name := include "redis-hive.fullname" . -}}
{{- $pods := list }}{{ $nodes := list -}}
{{- range until (int .Values.replicas) -}}
{{- $pods = append $pods (printf "%s%s-%d" $.Values.sites.prefix $name .) -}}
{{- $nodes = append $nodes (printf "%s-%d.%s-peers:6391" $name . $name) -}}
{{- end -}}
{{- if .Values.witness.enabled }}{{ $pods = append $pods (printf "%s%s-witness-0" .Values.sites.prefix $name) }}{{ end -}}
volumes: []
containers:
  - name: check
    {{- include "redis-hive.imageLines" (dict "image" .Values.redis.image) | nindent 4 }}
    command:
      - /bin/sh
      - -c
      - |
        {{- .Files.Get "files/check-rollback.sh" | trim | nindent 8 }}
    env:
      - {name: MEMBERS, value: {{ include "redis-hive.members" . | quote }}}
      - {name: PODS, value: {{ join "," $pods | quote }}}
      - {name: NODES, value: {{ join " " $nodes | quote }}}
      - {name: RETRY_SECONDS, value: "30"}
    resources:
      {{- toYaml .Values.test.resources | nindent 6 }}
    {{- include "redis-hive.containerSecurity" . | nindent 4 }}
  {{- include "redis-hive.volumesCheck" . | nindent 2 }}
{{- end }}
{{- if include "redis-hive.checksRollback" . }}
# Fails if a rollback to this revision would leave the hive without a leader. Its log says what to do.
{{ include "redis-hive.checkPod" (dict "root" . "action" "rollback" "spec" (include "redis-hive.rollbackCheckSpec" .)) }}
{{- end }}
