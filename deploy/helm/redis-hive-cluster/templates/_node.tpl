{{/* The pod template of a shard. Takes a dict: root, shard. */}}
{{- define "redis-hive-cluster.pod" -}}
{{- $this := . -}}
{{- $root := .root -}}
{{- $values := $root.Values -}}
{{- $name := include "redis-hive.fullname" $root -}}
metadata:
  labels:
    {{- $labels := include "redis-hive-cluster.shardLabels" $this | fromYaml }}
    {{- merge $labels (include "redis-hive.podLabels" $root | fromYaml) $values.podLabels $values.commonLabels (include "redis-hive.downloadLabels" $root | fromYaml) | toYaml | nindent 4 }}
  annotations:
    {{- $own := dict "kubectl.kubernetes.io/default-container" "hive" "checksum/config" (include "redis-hive-cluster.config" $root | sha256sum) }}
    {{- merge (dict) $values.podAnnotations $own (include "redis-hive.scrapeAnnotations" $root | fromYaml) $values.commonAnnotations | toYaml | nindent 4 }}
spec:
  {{- $shardLabels := include "redis-hive-cluster.shardLabels" $this | fromYaml }}
  {{- $affinity := include "redis-hive.affinity" (dict "root" $root "affinity" $values.affinity "shardLabels" $shardLabels) | fromYaml }}
  {{- include "redis-hive.podSettings" (merge (dict "root" $root "affinity" $affinity) (pick $values "nodeSelector" "tolerations")) | nindent 2 }}
  initContainers:
    {{- with $values.extraInitContainers }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
    {{- if $values.backup.objectStorage.restoreFrom }}
    {{- include "redis-hive.download" $this | nindent 4 }}
    {{- end }}
    # A native sidecar: it starts before redis-hive and stops after it.
    - name: redis
      {{- include "redis-hive.imageLines" (dict "image" $values.redis.image) | nindent 6 }}
      restartPolicy: Always
      {{- if $values.backup.objectStorage.restoreFrom }}
      # The directory exists only in a pod that has to load the backup.
      command: [/bin/sh, -c, "[ ! -d /restore/shards ] || export REDIS_RESTORE_FROM=/restore/shards; exec /bin/sh /etc/redis-hive/start-redis.sh"]
      {{- else }}
      command: [/bin/sh, /etc/redis-hive/start-redis.sh]
      {{- end }}
      env:
        {{- include "redis-hive-cluster.nodeEnv" $this | nindent 8 }}
        {{- include "redis-hive.memoryLimitEnv" $root | nindent 8 }}
        - {name: REDIS_PASSWORD_FILE, value: /etc/redis-hive-secrets/redis-password}
        {{- if $values.persistence.enabled }}
        - {name: REDIS_APPENDFSYNC, value: {{ $values.persistence.appendfsync }}}
        {{- end }}
        {{- with include "redis-hive-cluster.firstPort" $this }}
        # The ordinal of the pod is the last digit of its port.
        - {name: POD_INDEX, valueFrom: {fieldRef: {apiVersion: v1, fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}}
        - {name: REDIS_ANNOUNCE_PORT, value: "{{ div . 10 }}$(POD_INDEX)"}
        {{- end }}
        {{- with $values.backup.restoreFrom }}
        - {name: REDIS_RESTORE_FROM, value: {{ print "/backup/" . | quote }}}
        {{- end }}
        {{- if include "redis-hive.createsExporterUser" $root }}
        - {name: REDIS_EXPORTER_LOGIN_FILE, value: /run/exporter/passwords.json}
        {{- end }}
        {{- with $values.redis.extraEnv }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      ports:
        - {name: tcp-redis, containerPort: 6379, protocol: TCP}
        - {name: tcp-bus, containerPort: {{ include "redis-hive-cluster.busPort" $root }}, protocol: TCP}
      {{- include "redis-hive.redisLiveness" $root | nindent 6 }}
      resources:
        {{- toYaml $values.redis.resources | nindent 8 }}
      {{- include "redis-hive.containerSecurity" $root | nindent 6 }}
      volumeMounts:
        - {name: data, mountPath: /data}
        - {name: config, mountPath: /etc/redis-hive, readOnly: true}
        - {name: shards, mountPath: /etc/redis-hive-shards, readOnly: true}
        {{- include "redis-hive-cluster.secretMounts" (dict "root" $root "secrets" "redis-secrets") | nindent 8 }}
        {{- if $values.backup.restoreFrom }}
        - {name: backup, mountPath: /backup, readOnly: true}
        {{- end }}
        {{- if include "redis-hive.createsExporterUser" $root }}
        - {name: exporter-login, mountPath: /run/exporter}
        {{- end }}
        {{- if $values.backup.objectStorage.restoreFrom }}
        - {name: restore, mountPath: /restore, readOnly: true}
        {{- end }}
        {{- with $values.redis.extraVolumeMounts }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  containers:
    - name: hive
      {{- include "redis-hive-cluster.program" $root | nindent 6 }}
      args: [cluster]
      {{- with $values.hive.extraEnvFrom }}
      envFrom:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      env:
        {{- include "redis-hive-cluster.nodeEnv" $this | nindent 8 }}
        - {name: HIVE_NAMESPACE, valueFrom: {fieldRef: {apiVersion: v1, fieldPath: metadata.namespace}}}
        - {name: HIVE_NODES_PER_SHARD, value: {{ int $values.nodesPerShard | quote }}}
        - {name: HIVE_LAST_COPY_TIMEOUT, value: {{ sub $values.terminationGracePeriodSeconds 30 }}s}
        {{- with $values.backup.restoreFrom | default $values.backup.objectStorage.restoreFrom }}
        - {name: HIVE_EXPECTED_BACKUP, value: {{ quote . }}}
        {{- end }}
        {{- if $values.external.enabled }}
        # The name leads to a Service, which keeps its address. Only its load balancer has to learn of a new pod.
        - {name: HIVE_HOSTNAME_TTL, value: {{ int $values.external.waitSeconds }}s}
        {{- else if $values.podServices.enabled }}
        # The name leads to a Service, which keeps its address. Before a new replica takes over, kube-proxy has to learn
        # of its pod, and so has Redisson, which looks for new replicas every 5 s.
        - {name: HIVE_HOSTNAME_TTL, value: 10s}
        {{- end }}
        {{- with concat (include "redis-hive.usersEnv" $root | fromYamlArray) $values.hive.extraEnv }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      ports:
        - {name: http, containerPort: 6391, protocol: TCP}
      readinessProbe:
        httpGet: {path: /readyz, port: http}
        periodSeconds: 2
        timeoutSeconds: 2
      livenessProbe:
        httpGet: {path: /livez, port: http}
        periodSeconds: 5
        timeoutSeconds: 3
        failureThreshold: 6
        terminationGracePeriodSeconds: 5
      volumeMounts:
        {{- if $values.persistence.enabled }}
        # The sidecar records there which data the volume has.
        - {name: data, mountPath: /data}
        {{- end }}
        - {name: shards, mountPath: /etc/redis-hive-shards, readOnly: true}
        {{- include "redis-hive-cluster.secretMounts" (dict "root" $root "secrets" "hive-secrets") | nindent 8 }}
        {{- with include "redis-hive.usersMounts" $root }}
        {{- . | nindent 8 }}
        {{- end }}
        {{- with $values.hive.extraVolumeMounts }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    {{- if $values.exporter.enabled }}
    # It has no probe. While Redis is closed, port 6379 refuses it, and it reports `redis_up 0`.
    {{- include "redis-hive.exporter" $root | nindent 4 }}
    {{- end }}
    {{- with $values.extraContainers }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  volumes:
    {{- if not $values.persistence.enabled }}
    - {name: data, emptyDir: {}}
    {{- end }}
    - {name: config, configMap: {name: {{ $name }}, defaultMode: 0444}}
    - {name: shards, configMap: {name: {{ $name }}-shards, defaultMode: 0444}}
    {{- include "redis-hive.secretVolume" (dict "root" $root "name" "redis-secrets" "files" (list "redis-password")) | nindent 4 }}
    {{- include "redis-hive-cluster.secretVolumes" $root | nindent 4 }}
    {{- if $values.backup.restoreFrom }}
    - name: backup
      {{- toYaml $values.backup.volume | nindent 6 }}
    {{- end }}
    {{- if $values.backup.objectStorage.restoreFrom }}
    {{- include "redis-hive.rcloneVolumes" (dict "root" $root "dir" "restore") | nindent 4 }}
    {{- end }}
    {{- with include "redis-hive.usersVolumes" $root }}
    {{- . | nindent 4 }}
    {{- end }}
    {{- with include "redis-hive.exporterVolume" $root }}
    {{- . | nindent 4 }}
    {{- end }}
    {{- with $values.extraVolumes }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end -}}

{{/* An annotation of each StatefulSet. The pods of all shards change together, so shard 0 stands for all. */}}
{{- define "redis-hive-cluster.podChecksum" -}}
{{- include "redis-hive-cluster.pod" (dict "root" . "shard" 0) | fromYaml | toJson | sha256sum -}}
{{- end -}}

{{/* Empty if the upgrade certainly restarts no pod. Without `lookup`, as under Argo CD, it is never empty. */}}
{{- define "redis-hive-cluster.mayChangePods" -}}
{{- $running := include "redis-hive-cluster.runningShard" . | fromJson -}}
{{- if ne (dig "metadata" "annotations" "checksum/pod" "" $running) (include "redis-hive-cluster.podChecksum" .) }}true{{ end -}}
{{- end -}}
