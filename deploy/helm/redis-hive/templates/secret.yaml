{{- include "redis-hive.defaults" . }}
{{- $secrets := pick .Values.auth "redisPassword" "hiveSecret" }}
{{- $annotations := dict }}
{{- if include "redis-hive.generatesSecret" . }}
{{- $secrets = dict "redisPassword" (randAlphaNum 48) "hiveSecret" (randAlphaNum 48) "viewSecret" (randAlphaNum 48) }}
{{- /* As a hook, the Secret belongs to no revision, so no upgrade, rollback or uninstall touches it. It comes before the hooks
that may mount it. Under the default policy, Helm would first delete a Secret of this name. */}}
{{- $annotations = dict "helm.sh/hook" "pre-install,pre-upgrade" "helm.sh/hook-weight" "-10" "helm.sh/hook-delete-policy" "hook-failed" }}
{{- end }}
{{- if and $secrets.redisPassword $secrets.hiveSecret }}
{{- /* A file ends with a line end. Applications that get the password as a variable would take it for a part of it. */}}
{{- $password := regexReplaceAll "[\r\n]+$" $secrets.redisPassword "" }}
{{- /* During a rotation there are several lines, and clients need the first one, as start-redis.sh reads it. */}}
{{- $lineEnd := contains "\n" $password | ternary "\n" "\r" }}
{{- $first := splitList $lineEnd $password | first | trimSuffix "\r" | trimPrefix "\ufeff" }}
{{- $usedKeys := append (values .Values.auth.keys) (include "redis-hive.exporterPasswordsKey" .) }}
apiVersion: v1
kind: Secret
metadata:
  {{- include "redis-hive.metadata" (dict "root" . "annotations" $annotations) | nindent 2 }}
type: Opaque
stringData:
  {{ .Values.auth.keys.redisPassword | quote }}: {{ $password | quote }}
  {{ .Values.auth.keys.hiveSecret | quote }}: {{ $secrets.hiveSecret | quote }}
  {{- if and .Values.auth.keys.viewSecret $secrets.viewSecret }}
  {{ .Values.auth.keys.viewSecret | quote }}: {{ $secrets.viewSecret | quote }}
  {{- end }}
  {{- if not (has "application-password" $usedKeys) }}
  "application-password": {{ $first | quote }}
  {{- end }}
  {{- if and .Values.exporter.enabled (include "redis-hive.exporterPasswordsKey" .) }}
  {{ include "redis-hive.exporterPasswordsKey" . | quote }}: {{ dict (include "redis-hive.exporterTarget" .) $first | toRawJson | quote }}
  {{- end }}
{{- end }}
