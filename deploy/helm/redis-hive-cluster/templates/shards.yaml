{{- include "redis-hive.defaults" . }}
{{- include "redis-hive-cluster.checks" . }}
{{- $values := .Values }}
{{- $name := include "redis-hive.fullname" . }}
{{- range $shard := include "redis-hive-cluster.shardCount" . | int | until }}
{{- $this := dict "root" $ "shard" $shard }}
{{- $metadata := include "redis-hive.metadata" (dict "root" $ "suffix" (printf "-%d" $shard) "component" "data") }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- $metadata | nindent 2 }}
spec:
  replicas: {{ int $values.nodesPerShard }}
  serviceName: {{ $name }}-peers
  # No pod is ready until all members of its shard have compared their data.
  podManagementPolicy: Parallel
  minReadySeconds: 5
  selector:
    matchLabels:
      {{- include "redis-hive-cluster.shardLabels" $this | nindent 6 }}
  {{- with $values.persistence }}
  {{- if .enabled }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .size }}
  {{- end }}
  {{- end }}
  template:
    metadata:
      labels:
        {{- $labels := include "redis-hive-cluster.shardLabels" $this | fromYaml }}
        {{- merge $labels (include "redis-hive.podLabels" $ | fromYaml) $values.podLabels $values.commonLabels | toYaml | nindent 8 }}
      annotations:
        {{- $own := dict "kubectl.kubernetes.io/default-container" "hive" "checksum/config" (include "redis-hive-cluster.config" $ | sha256sum) }}
        {{- merge (dict) $values.podAnnotations $own $values.commonAnnotations | toYaml | nindent 8 }}
    spec:
      {{- $affinity := include "redis-hive-cluster.affinity" $this | fromYaml }}
      {{- include "redis-hive.podSettings" (merge (dict "root" $ "affinity" $affinity) (pick $values "nodeSelector" "tolerations")) | nindent 6 }}
      initContainers:
        # A native sidecar: it starts before redis-hive and stops after it.
        - name: redis
          {{- include "redis-hive.imageLines" (dict "image" $values.redis.image) | nindent 10 }}
          restartPolicy: Always
          command: [/bin/sh, /etc/redis-hive/start-redis.sh]
          env:
            {{- include "redis-hive-cluster.nodeEnv" $this | nindent 12 }}
            - {name: REDIS_PASSWORD_FILE, value: /etc/redis-hive-secrets/redis-password}
            {{- if $values.persistence.enabled }}
            - {name: REDIS_APPENDFSYNC, value: {{ $values.persistence.appendfsync }}}
            {{- end }}
            {{- with $values.backup.restoreFrom }}
            - {name: REDIS_RESTORE_FROM, value: {{ print "/backup/" . | quote }}}
            {{- end }}
          ports:
            - {name: tcp-redis, containerPort: 6379, protocol: TCP}
            - {name: tcp-bus, containerPort: {{ include "redis-hive-cluster.busPort" $ }}, protocol: TCP}
          # Only a restart helps a Redis that has answered nothing for five minutes. An error is an answer, and so is the
          # refusal of a closed Redis.
          livenessProbe:
            exec:
              command: [/bin/sh, -c, "$(command -v redis-cli || command -v valkey-cli) ping; true"]
            periodSeconds: 30
            timeoutSeconds: 20
            failureThreshold: 11
            terminationGracePeriodSeconds: 5
          resources:
            {{- toYaml $values.redis.resources | nindent 12 }}
          {{- include "redis-hive.containerSecurity" $ | nindent 10 }}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: config, mountPath: /etc/redis-hive, readOnly: true}
            - {name: shards, mountPath: /etc/redis-hive-shards, readOnly: true}
            {{- include "redis-hive-cluster.secretMounts" (dict "root" $ "secrets" "redis-secrets") | nindent 12 }}
            {{- if $values.backup.restoreFrom }}
            - {name: backup, mountPath: /backup, readOnly: true}
            {{- end }}
      containers:
        - name: hive
          {{- include "redis-hive-cluster.program" $ | nindent 10 }}
          args: [cluster]
          env:
            {{- include "redis-hive-cluster.nodeEnv" $this | nindent 12 }}
            - {name: HIVE_NODES_PER_SHARD, value: {{ int $values.nodesPerShard | quote }}}
            - {name: HIVE_LAST_COPY_TIMEOUT, value: {{ sub $values.terminationGracePeriodSeconds 30 }}s}
            {{- with concat (include "redis-hive.usersEnv" $ | fromYamlArray) $values.hive.extraEnv }}
            {{- toYaml . | nindent 12 }}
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
            {{- include "redis-hive-cluster.secretMounts" (dict "root" $ "secrets" "hive-secrets") | nindent 12 }}
            {{- with include "redis-hive.usersMounts" $ }}
            {{- . | nindent 12 }}
            {{- end }}
      volumes:
        {{- if not $values.persistence.enabled }}
        - {name: data, emptyDir: {}}
        {{- end }}
        - {name: config, configMap: {name: {{ $name }}, defaultMode: 0444}}
        - {name: shards, configMap: {name: {{ $name }}-shards, defaultMode: 0444}}
        {{- include "redis-hive.secretVolume" (dict "root" $ "name" "redis-secrets" "files" (list "redis-password")) | nindent 8 }}
        {{- include "redis-hive-cluster.secretVolumes" $ | nindent 8 }}
        {{- if $values.backup.restoreFrom }}
        - name: backup
          {{- toYaml $values.backup.volume | nindent 10 }}
        {{- end }}
        {{- with include "redis-hive.usersVolumes" $ }}
        {{- . | nindent 8 }}
        {{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- $metadata | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "redis-hive-cluster.shardLabels" $this | nindent 6 }}
{{- end }}
