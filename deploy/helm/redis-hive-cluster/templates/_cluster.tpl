{{/* What only this chart has. The files that are links belong to the chart redis-hive. */}}

{{- define "redis-hive-cluster.name" -}}
{{ include "redis-hive.fullname" . }}.{{ .Release.Namespace }}
{{- end -}}

{{/* As start-redis.sh and the sidecar derive it. Hex digits become a number one at a time. */}}
{{- define "redis-hive-cluster.busPort" -}}
{{- $number := 0 -}}
{{- range include "redis-hive-cluster.name" . | sha1sum | trunc 4 | splitList "" -}}
{{- $number = add (mul $number 16) (splitList . "0123456789abcdef" | first | len) -}}
{{- end -}}
{{- add 16384 (mod $number 16384) -}}
{{- end -}}

{{/* The shards that have pods. */}}
{{- define "redis-hive-cluster.shardCount" -}}
{{- $count := add .Values.shards .Values.drainingShards -}}
{{- if gt $count 64 }}{{ fail "drainingShards: together with shards, at most 64" }}{{ end -}}
{{- $count -}}
{{- end -}}

{{/* Takes a dict: root, shard. */}}
{{- define "redis-hive-cluster.shardLabels" -}}
{{ include "redis-hive.selectorLabels" .root }}
redis-hive/shard: {{ .shard | quote }}
{{- end -}}

{{/* The labels of the pods that write backups. No Service selects them. */}}
{{- define "redis-hive-cluster.backupLabels" -}}
app.kubernetes.io/name: {{ default .Chart.Name .Values.nameOverride | trunc 56 }}-backup
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "redis-hive-cluster.config" -}}
redis.conf: |
  maxmemory {{ include "redis-hive.maxmemory" . }}
  {{- if .Values.tls.enabled }}
  tls-auth-clients {{ get (dict "required" "yes" "optional" "optional" "none" "no") .Values.tls.clientCertificates }}
  {{- end }}
  {{- .Values.redis.config | trim | nindent 2 }}
start-redis.sh: |
  {{- .Files.Get "files/start-redis.sh" | trim | nindent 2 }}
{{- end -}}

{{/* The variables with which any process finds the nodes, and logs in there. */}}
{{- define "redis-hive-cluster.env" -}}
{{- $name := include "redis-hive.fullname" . -}}
- {name: HIVE_NAME, value: {{ include "redis-hive-cluster.name" . | quote }}}
- {name: HIVE_SERVICE, value: {{ $name }}-peers}
- {name: HIVE_SECRET_FILE, value: /etc/redis-hive-secrets/hive-secret}
- {name: HIVE_REDIS_PASSWORD_FILE, value: /etc/redis-hive-secrets/redis-password}
{{- with .Values.auth.username }}
- {name: HIVE_REDIS_USERNAME, value: {{ quote . }}}
{{- end }}
{{- if .Values.tls.enabled }}
- {name: HIVE_REDIS_TLS, value: "true"}
- {name: HIVE_REDIS_CA, value: /etc/redis-hive-tls/ca.crt}
- {name: HIVE_REDIS_CERT, value: /etc/redis-hive-tls/tls.crt}
- {name: HIVE_REDIS_KEY, value: /etc/redis-hive-tls/tls.key}
- {name: HIVE_REDIS_TLS_SERVER_NAME, value: {{ default $name .Values.tls.serverName | quote }}}
{{- end }}
{{- end -}}

{{/* The variables of both containers of a node. Takes a dict: root, shard. */}}
{{- define "redis-hive-cluster.nodeEnv" -}}
{{ include "redis-hive-cluster.env" .root }}
- {name: HIVE_SHARD, value: {{ .shard | quote }}}
- {name: HIVE_SHARDS_FILE, value: /etc/redis-hive-shards/shards}
{{- range $name, $field := dict "POD_IP" "status.podIP" "HIVE_POD_NAME" "metadata.name" "HIVE_MACHINE_NAME" "spec.nodeName" }}
- {name: {{ $name }}, valueFrom: {fieldRef: {apiVersion: v1, fieldPath: {{ $field }}}}}
{{- end }}
{{- with include "redis-hive-cluster.hostname" .root }}
- {name: HIVE_ANNOUNCE_HOSTNAME, value: {{ replace "{pod}" "$(HIVE_POD_NAME)" . | quote }}}
{{- end }}
{{- end -}}

{{/* Takes a dict: root, and secrets, the name of the volume with the passwords. */}}
{{- define "redis-hive-cluster.secretMounts" -}}
- {name: {{ .secrets }}, mountPath: /etc/redis-hive-secrets, readOnly: true}
{{- if .root.Values.tls.enabled }}
- {name: tls, mountPath: /etc/redis-hive-tls, readOnly: true}
{{- end }}
{{- end -}}

{{- define "redis-hive-cluster.secretVolumes" -}}
{{ include "redis-hive.hiveSecretVolumes" (dict "root" . "files" (list "redis-password" "hive-secret")) }}
{{- if .Values.tls.enabled }}
{{ include "redis-hive.tlsVolume" . }}
{{- end }}
{{- end -}}

{{/* The lines that every container of redis-hive has. */}}
{{- define "redis-hive-cluster.program" -}}
{{ include "redis-hive.imageLines" (dict "image" .Values.hive.image "tag" .Chart.AppVersion) }}
resources:
  {{- toYaml .Values.hive.resources | nindent 2 }}
{{ include "redis-hive.containerSecurity" . }}
{{- end -}}

{{/* The StatefulSet of shard 0 as JSON; `{}` if there is none, or without `lookup`. */}}
{{- define "redis-hive-cluster.runningShard" -}}
{{- lookup "apps/v1" "StatefulSet" .Release.Namespace (printf "%s-0" (include "redis-hive.fullname" .)) | toJson -}}
{{- end -}}
