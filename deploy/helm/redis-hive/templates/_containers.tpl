{{/* The containers. */}}

{{/* Redis. "true" for native: an init container that goes on. Takes the root. */}}
{{- define "redis-hive.redis" -}}
{{- $native := eq (include "redis-hive.nativeSidecar" .) "true" -}}
- name: redis
  {{- include "redis-hive.imageLines" (dict "image" .Values.redis.image) | nindent 2 }}
  {{- if $native }}
  restartPolicy: Always
  {{- end }}
  command: [/bin/sh, /etc/redis-hive/start-redis.sh]
  {{- $env := list }}
  {{- if .Values.auth.enabled }}
  {{- $env = list (dict "name" "REDIS_PASSWORD_FILE" "value" "/etc/redis-hive-secrets/redis-password") }}
  {{- with .Values.auth.username }}
  {{- $env = append $env (dict "name" "HIVE_REDIS_USERNAME" "value" .) }}
  {{- end }}
  {{- end }}
  {{- $env = concat $env (include "redis-hive.memoryLimitEnv" . | fromYamlArray) }}
  {{- if include "redis-hive.createsExporterUser" . }}
  {{- $env = append $env (dict "name" "REDIS_EXPORTER_LOGIN_FILE" "value" "/run/exporter/passwords.json") }}
  {{- end }}
  {{- if .Values.persistence.enabled }}
  {{- $env = append $env (dict "name" "HIVE_PERSISTENCE" "value" "aof") }}
  {{- $env = append $env (dict "name" "REDIS_APPENDFSYNC" "value" .Values.persistence.appendfsync) }}
  {{- end }}
  env:
    {{- concat $env .Values.redis.extraEnv | toYaml | nindent 4 }}
  ports:
    - name: tcp-redis
      containerPort: 6379
      protocol: TCP
  # Its port only: the sidecar, which makes it current, starts after this. A pod that was deleted by force may use
  # the volume until its grace period ends. The script waits for that, and a restart would only add a back-off.
  startupProbe:
    tcpSocket:
      port: tcp-redis
    periodSeconds: 1
    failureThreshold: {{ add .Values.terminationGracePeriodSeconds 60 }}
    terminationGracePeriodSeconds: 5
  {{- include "redis-hive.redisLiveness" . | nindent 2 }}
  {{- if not $native }}
  lifecycle:
    preStop:
      exec:
        command: [/bin/sh, /etc/redis-hive/wait-for-hive.sh]
  {{- end }}
  resources:
    {{- toYaml .Values.redis.resources | nindent 4 }}
  {{- include "redis-hive.containerSecurity" . | nindent 2 }}
  volumeMounts:
    - name: data
      mountPath: /data
    - name: config
      mountPath: /etc/redis-hive
      readOnly: true
    {{- if .Values.auth.enabled }}
    - name: redis-secrets
      mountPath: /etc/redis-hive-secrets
      readOnly: true
    {{- end }}
    {{- include "redis-hive.tlsMount" . | nindent 4 }}
    {{- if include "redis-hive.createsExporterUser" . }}
    - name: exporter-login
      mountPath: /run/exporter
    {{- end }}
    {{- with .Values.redis.extraVolumeMounts }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end -}}

{{/* A hive. Takes a dict: root, component, resources. */}}
{{- define "redis-hive.hive" -}}
{{- $values := .root.Values -}}
{{- $isData := eq .component "data" -}}
- name: hive
  {{- include "redis-hive.imageLines" (dict "image" $values.hive.image "tag" .root.Chart.AppVersion) | nindent 2 }}
  args: [run]
  envFrom:
    - configMapRef:
        name: {{ include "redis-hive.fullname" .root }}-settings
    {{- with $values.hive.extraEnvFrom }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  env:
    - name: POD_IP
      valueFrom:
        fieldRef:
          apiVersion: v1
          fieldPath: status.podIP
    - name: HIVE_POD_NAME
      valueFrom:
        fieldRef:
          apiVersion: v1
          fieldPath: metadata.name
    - name: HIVE_MACHINE_NAME
      valueFrom:
        fieldRef:
          apiVersion: v1
          fieldPath: spec.nodeName
    - name: HIVE_NAMESPACE
      valueFrom:
        fieldRef:
          apiVersion: v1
          fieldPath: metadata.namespace
    {{- if not $isData }}
    - name: HIVE_WITNESS
      value: "true"
    {{- if $values.tls.enabled }}
    # The shared settings name files of nodes with a Redis.
    {{- range list "TLS" "CA" "CERT" "KEY" "TLS_SERVER_NAME" }}
    - name: HIVE_REDIS_{{ . }}
      value: ""
    {{- end }}
    {{- end }}
    {{- else }}
    {{- if $values.auth.enabled }}
    {{- with $values.auth.username }}
    - name: HIVE_REDIS_USERNAME
      value: {{ . | quote }}
    {{- end }}
    - name: HIVE_REDIS_PASSWORD_FILE
      value: /etc/redis-hive-secrets/redis-password
    {{- end }}
    {{- include "redis-hive.memoryLimitEnv" . | nindent 4 }}
    {{- range $flag := list "rescue-dir" "rescue-max-bytes" }}
    {{- with get $values.hive.settings $flag }}
    - name: {{ include "redis-hive.variable" $flag }}
      value: {{ include "redis-hive.setting" . | quote }}
    {{- end }}
    {{- end }}
    {{- end }}
    {{- if and $isData $values.persistence.enabled }}
    # Not among the shared settings: an older pod without a volume would read them when its container restarts.
    - name: HIVE_PERSISTENCE
      value: aof
    {{- if $values.persistence.waitForAllVolumes }}
    - name: HIVE_WAIT_FOR_ALL_VOLUMES
      value: "true"
    {{- end }}
    {{- end }}
    {{- if and $isData $values.backup.enabled }}
    - name: HIVE_BACKUP_DIR
      value: /backup
    - name: HIVE_BACKUP_EVERY
      value: {{ $values.backup.every | quote }}
    - name: HIVE_BACKUP_KEEP
      value: {{ int $values.backup.keep | quote }}
    {{- if not $values.backup.keepLargest }}
    - name: HIVE_BACKUP_KEEP_LARGEST
      value: "off"
    {{- end }}
    {{- end }}
    {{- if and $isData $values.backup.restore }}
    - name: HIVE_RESTORE_FROM
      value: /backup
    {{- end }}
    {{- if and $isData $values.backup.objectStorage.restoreFrom }}
    - name: HIVE_RESTORE_FROM
      value: /restore
    - name: HIVE_EXPECTED_BACKUP
      value: {{ quote $values.backup.objectStorage.restoreFrom }}
    {{- end }}
    {{- with $values.sites.prefix }}
    - name: HIVE_MEMBER_NAME
      value: {{ . }}$(HIVE_POD_NAME)
    {{- end }}
    {{- with and $isData (include "redis-hive.usersEnv" .root) }}
    {{- . | nindent 4 }}
    {{- end }}
    {{- with $values.hive.extraEnv }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  ports:
    - name: tcp-write
      containerPort: 6380
      protocol: TCP
    - name: tcp-read
      containerPort: 6381
      protocol: TCP
    - name: tcp-peer
      containerPort: 6390
      protocol: TCP
    - name: http
      containerPort: 6391
      protocol: TCP
    {{- if $values.sentinel.enabled }}
    - name: tcp-sentinel
      containerPort: {{ int $values.sentinel.port }}
      protocol: TCP
    {{- end }}
  readinessProbe:
    httpGet:
      path: /readyz
      port: http
    periodSeconds: 2
    timeoutSeconds: 2
  livenessProbe:
    httpGet:
      path: /livez
      port: http
    periodSeconds: 5
    timeoutSeconds: 3
    failureThreshold: 6
    # A hive that hangs has nothing to hand over.
    terminationGracePeriodSeconds: 5
  resources:
    {{- toYaml .resources | nindent 4 }}
  {{- include "redis-hive.containerSecurity" .root | nindent 2 }}
  {{- $mounts := list }}
  {{- if $values.auth.enabled }}
  {{- $mounts = append $mounts (dict "name" "hive-secrets" "mountPath" "/etc/redis-hive-secrets" "readOnly" true) }}
  {{- if $values.auth.keys.viewSecret }}
  {{- $mounts = append $mounts (dict "name" "view-secrets" "mountPath" "/etc/redis-hive-view" "readOnly" true) }}
  {{- end }}
  {{- end }}
  {{- if include "redis-hive.hasClientSecret" .root }}
  {{- $mounts = append $mounts (dict "name" "client-secrets" "mountPath" "/etc/redis-hive-client" "readOnly" true) }}
  {{- end }}
  {{- if and $isData $values.tls.enabled }}
  {{- $mounts = append $mounts (dict "name" "tls" "mountPath" "/etc/redis-hive-tls" "readOnly" true) }}
  {{- end }}
  {{- if and $isData $values.persistence.enabled }}
  {{- $mounts = append $mounts (dict "name" "data" "mountPath" "/data") }}
  {{- end }}
  {{- if and $isData (or $values.backup.enabled $values.backup.restore) }}
  {{- $mounts = append $mounts (dict "name" "backup" "mountPath" "/backup") }}
  {{- end }}
  {{- if and $isData $values.backup.objectStorage.restoreFrom }}
  {{- $mounts = append $mounts (dict "name" "restore" "mountPath" "/restore" "readOnly" true) }}
  {{- end }}
  {{- if $isData }}
  {{- $mounts = concat $mounts (include "redis-hive.usersMounts" .root | fromYamlArray) $values.hive.extraVolumeMounts }}
  {{- end }}
  {{- with $mounts }}
  volumeMounts:
    {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end -}}
