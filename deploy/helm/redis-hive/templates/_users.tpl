{{/* The users of applications, and the login of the exporter. Each template takes the root. */}}

{{/* The users as JSON, by name, with the defaults filled in. A null removes a user of an earlier values file. */}}
{{- define "redis-hive.users" -}}
{{- $users := dict -}}
{{- range $name, $user := .Values.users -}}
{{- if $user -}}
{{- $secret := include "redis-hive.expandName" (dict "root" $ "place" (printf "users.%s.secret" $name) "name" $user.secret) -}}
{{- $secret = default (printf "%s-users" (include "redis-hive.fullname" $)) $secret -}}
{{- /* The rules become one line, in which a comment would hide the rules of the lines below it. */ -}}
{{- $rules := regexReplaceAll `(?m)(^|[ \t])#+([ \t\r].*)?$` $user.rules "" -}}
{{- $_ := set $users $name (dict "rules" (regexReplaceAll `\s+` (trim $rules) " ") "secret" $secret "key" (default $name $user.key)) -}}
{{- end -}}
{{- end -}}
{{- toJson $users -}}
{{- end -}}

{{/* The names of the Secrets with the users' passwords, as a JSON list; empty without users. */}}
{{- define "redis-hive.userSecrets" -}}
{{- $secrets := list -}}
{{- range include "redis-hive.users" . | fromJson }}{{ $secrets = append $secrets .secret }}{{ end -}}
{{- with $secrets }}{{ uniq . | sortAlpha | toJson }}{{ end -}}
{{- end -}}

{{- define "redis-hive.usersEnv" -}}
{{- if include "redis-hive.userSecrets" . -}}
- name: HIVE_USERS_FILE
  value: /etc/redis-hive-users/users.acl
{{- end -}}
{{- end -}}

{{/* Each Secret is mounted whole, and no checksum covers the ConfigMap. So a change of the users leaves the pods as
they are, unless it needs another Secret. */}}
{{- define "redis-hive.usersVolumes" -}}
{{- with include "redis-hive.userSecrets" . -}}
- name: users
  configMap:
    name: {{ include "redis-hive.fullname" $ }}-users
    defaultMode: 0444
{{- range $index, $secret := fromJsonArray . }}
- name: user-passwords-{{ $index }}
  secret:
    secretName: {{ $secret | quote }}
    defaultMode: 0440
{{- end }}
{{- end -}}
{{- end -}}

{{- define "redis-hive.usersMounts" -}}
{{- with include "redis-hive.userSecrets" . -}}
- {name: users, mountPath: /etc/redis-hive-users, readOnly: true}
{{- range $index, $secret := fromJsonArray . }}
- {name: user-passwords-{{ $index }}, mountPath: /etc/redis-hive-passwords/{{ $secret }}, readOnly: true}
{{- end }}
{{- end -}}
{{- end -}}

{{- define "redis-hive.checks.users" -}}
{{- if not .Values.auth.enabled -}}
{{- fail "users: without auth.enabled, every client has all rights as the user default" -}}
{{- end -}}
{{- range $name, $user := include "redis-hive.users" . | fromJson -}}
{{- range splitList " " (lower $user.rules) -}}
{{- if has . (list "nopass" "reset" "resetpass") -}}
{{- fail (printf "users.%s.rules: `%s` would cancel the password of the Secret; remove it" $name .) -}}
{{- end -}}
{{- end -}}
{{- if has $name (list "default" "redis-hive-exporter" "redis-hive-trial" $.Values.auth.username) -}}
{{- fail (printf "users.%s: the hive manages this user itself; choose another name" $name) -}}
{{- end -}}
{{- end -}}
{{- range regexFindAll `(?im)^[ \t]*(aclfile|user[ \t]+\S+)` .Values.redis.config -1 -}}
{{- if ne (last (splitList " " (replace "\t" " " .))) "default" -}}
{{- fail (printf "redis.config: '%s': the value `users` removes every user that it does not list; move all users there" (trim .)) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* The key of the Secret with the exporter's passwords. Empty: start-redis.sh creates a user for the exporter. It cannot
do that beside an aclfile, and must not where the values give the exporter another login. */}}
{{- define "redis-hive.exporterPasswordsKey" -}}
{{- $hasOwnLogin := regexMatch `(?im)^[ \t]*["']?aclfile` .Values.redis.config -}}
{{- range .Values.exporter.extraEnv -}}
{{- $hasOwnLogin = or $hasOwnLogin (regexMatch "^REDIS_(USER|PASSWORD|ADDR)" (toString .name)) -}}
{{- end -}}
{{- .Values.exporter.passwordsKey | default (ternary "exporter-passwords.json" "" $hasOwnLogin) -}}
{{- end -}}

{{/* Not empty if start-redis.sh creates a user for the exporter. */}}
{{- define "redis-hive.createsExporterUser" -}}
{{- if and .Values.exporter.enabled .Values.auth.enabled (not (include "redis-hive.exporterPasswordsKey" .)) }}true{{ end -}}
{{- end -}}
