{{- include "redis-hive.defaults" . }}
{{- with include "redis-hive.users" . | fromJson }}
{{- include "redis-hive.checks.users" $ }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "redis-hive.metadata" (dict "root" $ "suffix" "-users") | nindent 2 }}
data:
  users.acl: |
    {{- range $name, $user := . }}
    user {{ $name }} on password-file=/etc/redis-hive-passwords/{{ $user.secret }}/{{ $user.key }} {{ $user.rules }}
    {{- end }}
{{- end }}
