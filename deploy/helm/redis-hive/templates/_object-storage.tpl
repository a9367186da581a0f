{{/* Backups in an S3 bucket, for both charts. files/object-storage.sh does the work. */}}

{{/* All objects. Takes a dict: root, and fetch, with the args, env, volumeMounts and volumes of the container that writes a new
backup into /backup. */}}
{{- define "redis-hive.objectStorage" -}}
{{- $root := .root }}
{{- $values := $root.Values }}
{{- $storage := $values.backup.objectStorage }}
{{- if or $storage.enabled $storage.restoreFrom }}
{{- include "redis-hive.checks.objectStorage" $root }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "redis-hive.metadata" (dict "root" $root "suffix" "-object-storage") | nindent 2 }}
data:
  object-storage.sh: |
    {{- $root.Files.Get "files/object-storage.sh" | trim | nindent 4 }}
{{- end }}
{{- if $storage.enabled }}
---
{{ include "redis-hive.uploadJob" . }}
{{- if $values.networkPolicy.enabled }}
---
{{ include "redis-hive.uploadPolicy" $root }}
{{- end }}
{{- if or $values.monitoring.podMonitor.enabled $values.monitoring.rules.enabled }}
---
{{ include "redis-hive.uploadAlert" $root }}
{{- end }}
{{- end }}
{{- end -}}

{{- define "redis-hive.checks.objectStorage" -}}
{{- $values := .Values -}}
{{- $storage := $values.backup.objectStorage -}}
{{- if not (and $storage.endpoint $storage.bucket $storage.existingSecret) -}}
{{- fail "backup.objectStorage: set endpoint, bucket and existingSecret. See docs/operate/backup.md#to-object-storage" -}}
{{- else if and $storage.enabled (not $values.auth.enabled) -}}
{{- fail "backup.objectStorage.enabled: set auth.enabled, because a sidecar sends its data only to a pod that knows the hive's secret" -}}
{{- end -}}
{{- with $storage.restoreFrom -}}
{{- $disk := dig "limits" "ephemeral-storage" "" $values.redis.resources -}}
{{- $diskName := "redis.resources.limits.ephemeral-storage" -}}
{{- $maxmemory := include "redis-hive.maxmemory" $ | int64 -}}
{{- if or $values.backup.restore $values.backup.restoreFrom (get $values.hive.settings "standby-of") -}}
{{- fail "backup.objectStorage.restoreFrom: the first data can have only one source. Leave out backup.restore, backup.restoreFrom and hive.settings.standby-of while you restore from the bucket" -}}
{{- else if and $values.shards (not $values.persistence.enabled) -}}
{{- fail "backup.objectStorage.restoreFrom: set persistence.enabled, because a cluster loads a backup only onto new volumes" -}}
{{- else if and $values.shards (not (regexMatch "/backup-[0-9]{8}T[0-9]{6}Z/?$" .)) -}}
{{- fail (printf "backup.objectStorage.restoreFrom: name one backup, such as %s/backup-20260131T060000Z, so that all shards load the same one. See docs/operate/restore.md#from-object-storage" (trimSuffix "/" .)) -}}
{{- else if and $disk (lt (include "redis-hive.bytes" (dict "name" $diskName "quantity" $disk) | int64) $maxmemory) -}}
{{- fail (printf "%s: %v may be too little for the downloaded backup, and Kubernetes would evict the pod. Give at least %dMi while backup.objectStorage.restoreFrom is set" $diskName $disk (div (add $maxmemory 1048575) 1048576)) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* The folder of this release in the bucket. It has the whole name of the release, because the names of objects are cut. One
release can have several hives as subcharts, which only the names of their objects tell apart. */}}
{{- define "redis-hive.bucketFolder" -}}
{{- $name := .Release.Name -}}
{{- if or (contains "/charts/" .Template.BasePath) .Values.nameOverride .Values.fullnameOverride -}}
{{- $name = printf "%s_%s" $name (include "redis-hive.fullname" .) -}}
{{- end -}}
{{- list (trimSuffix "/" .Values.backup.objectStorage.prefix) .Release.Namespace $name | compact | join "/" -}}
{{- end -}}

{{/* The labels of the pods that upload backups. No Service selects them. */}}
{{- define "redis-hive.uploadLabels" -}}
app.kubernetes.io/name: {{ default .Chart.Name .Values.nameOverride | trunc 56 }}-upload
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/component: upload
{{- end -}}

{{/* A container that runs the script. Takes a dict: root; action, which is also its name; dir, the name and the path of its
working volume; and env, further variables. Further mounts can follow it. */}}
{{- define "redis-hive.rclone" -}}
{{- $storage := .root.Values.backup.objectStorage -}}
{{- $secret := include "redis-hive.expandName" (dict "root" .root "place" "backup.objectStorage.existingSecret" "name" $storage.existingSecret) -}}
- name: {{ .action }}
  {{- include "redis-hive.imageLines" (dict "image" $storage.image) | nindent 2 }}
  command: [/bin/sh, /etc/object-storage/object-storage.sh, {{ .action }}]
  terminationMessagePolicy: FallbackToLogsOnError
  envFrom:
    # Optional, so that a pod which needs no backup starts without the Secret. Otherwise the script reports that it is missing.
    - secretRef: {name: {{ quote $secret }}, optional: true}
  env:
    - {name: SECRET_NAME, value: {{ quote $secret }}}
    - {name: RCLONE_CONFIG_STORE_ENDPOINT, value: {{ quote $storage.endpoint }}}
    {{- with $storage.region }}
    - {name: RCLONE_CONFIG_STORE_REGION, value: {{ quote . }}}
    {{- end }}
    - {name: BUCKET, value: {{ quote $storage.bucket }}}
    - {name: WORK_DIR, value: /{{ .dir }}}
    {{- range $name, $value := .env }}
    - {name: {{ $name }}, value: {{ quote $value }}}
    {{- end }}
    {{- if hasKey .env "SHARD" }}
    - {name: POD_NAME, valueFrom: {fieldRef: {apiVersion: v1, fieldPath: metadata.name}}}
    {{- end }}
  resources:
    {{- toYaml $storage.resources | nindent 4 }}
  {{- include "redis-hive.containerSecurity" .root | nindent 2 }}
  volumeMounts:
    - {name: object-storage, mountPath: /etc/object-storage, readOnly: true}
    - {name: {{ .dir }}, mountPath: /{{ .dir }}}
{{- end -}}

{{/* The volumes of that container. Takes a dict: root, dir. */}}
{{- define "redis-hive.rcloneVolumes" -}}
- {name: object-storage, configMap: {name: {{ include "redis-hive.fullname" .root }}-object-storage, defaultMode: 0444}}
- {name: {{ .dir }}, emptyDir: {}}
{{- end -}}

{{/* The init container that puts the backup into /restore. Takes a dict: root, and in a cluster shard. */}}
{{- define "redis-hive.download" -}}
{{- $env := dict
    "FOLDER" (trimSuffix "/" .root.Values.backup.objectStorage.restoreFrom)
    "DATA_DIR" "/data"
    "PEERS_URL" (printf "http://%s-peers:6391" (include "redis-hive.fullname" .root)) -}}
{{- if hasKey . "shard" }}{{ $_ := set $env "SHARD" .shard }}{{ end -}}
{{ include "redis-hive.rclone" (dict "root" .root "action" "download" "dir" "restore" "env" $env) }}
    - {name: data, mountPath: /data, readOnly: true}
{{- end -}}

{{/* Takes what redis-hive.objectStorage takes. */}}
{{- define "redis-hive.uploadJob" -}}
{{- $root := .root -}}
{{- $values := $root.Values -}}
{{- $storage := $values.backup.objectStorage -}}
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "redis-hive.metadata" (dict "root" $root "suffix" "-upload" "component" "upload") | nindent 2 }}
spec:
  schedule: {{ quote $storage.schedule }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      # Enough to outlast a failover, and few enough that wrong credentials fail the job soon.
      backoffLimit: 2
      # A job that hangs would keep all later ones from starting.
      activeDeadlineSeconds: {{ mul $storage.alertAfterHours 3600 }}
      template:
        metadata:
          labels:
            {{- merge (include "redis-hive.uploadLabels" $root | fromYaml) $values.commonLabels | toYaml | nindent 12 }}
          annotations:
            {{- /* The proxy of a service mesh may never end, and then the job would not either. */}}
            {{- $own := dict "sidecar.istio.io/inject" "false" "linkerd.io/inject" "disabled" "kubectl.kubernetes.io/default-container" "upload" }}
            {{- mergeOverwrite (dict) $values.commonAnnotations $own $storage.podAnnotations | toYaml | nindent 12 }}
        spec:
          restartPolicy: Never
          {{- include "redis-hive.podSettings" (merge (dict "root" $root) (pick $values "nodeSelector" "tolerations")) | nindent 10 }}
          initContainers:
            - name: fetch
              {{- include "redis-hive.imageLines" (dict "image" $values.hive.image "tag" $root.Chart.AppVersion) | nindent 14 }}
              {{- pick .fetch "args" "env" | toYaml | nindent 14 }}
              terminationMessagePolicy: FallbackToLogsOnError
              resources:
                {{- toYaml $storage.resources | nindent 16 }}
              {{- include "redis-hive.containerSecurity" $root | nindent 14 }}
              volumeMounts:
                - {name: backup, mountPath: /backup}
                {{- toYaml .fetch.volumeMounts | nindent 16 }}
          containers:
            {{- $env := dict "FOLDER" (include "redis-hive.bucketFolder" $root) "KEEP" (int $storage.keep) }}
            {{- include "redis-hive.rclone" (dict "root" $root "action" "upload" "dir" "backup" "env" $env) | nindent 12 }}
          volumes:
            {{- include "redis-hive.rcloneVolumes" (dict "root" $root "dir" "backup") | nindent 12 }}
            {{- toYaml .fetch.volumes | nindent 12 }}
{{- end -}}

{{/* The egress rule for the bucket. A NetworkPolicy cannot name a host, so it only has the port. */}}
{{- define "redis-hive.bucketEgress" -}}
{{- $url := urlParse .Values.backup.objectStorage.endpoint -}}
{{- $port := regexFind ":[0-9]+$" $url.host | trimPrefix ":" | default (ternary 80 443 (eq $url.scheme "http")) -}}
- ports:
    {{- include "redis-hive.tcp" (list $port) | nindent 4 }}
{{- end -}}

{{/* Lets the job work in a namespace that denies all traffic by default. */}}
{{- define "redis-hive.uploadPolicy" -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "redis-hive.metadata" (dict "root" . "suffix" "-upload" "component" "upload") | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "redis-hive.uploadLabels" . | nindent 6 }}
  policyTypes: [Ingress, Egress]
  egress:
    - to:
        - podSelector:
            matchLabels:
              {{- include "redis-hive.selectorLabels" . | nindent 14 }}
      ports:
        {{- include "redis-hive.tcp" (list 6379 6391) | nindent 8 }}
    - ports:
        {{- range list 53 5353 }}
        - {protocol: UDP, port: {{ . }}}
        - {protocol: TCP, port: {{ . }}}
        {{- end }}
    {{- include "redis-hive.bucketEgress" . | nindent 4 }}
    {{- with .Values.networkPolicy.extraEgress }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end -}}

{{/* The other alerts cover all releases. This one belongs to its release, because it has to know that a backup is expected, and
how often. It fires unless there is proof of a backup, so a missing kube-state-metrics cannot hide failures. */}}
{{- define "redis-hive.uploadAlert" -}}
{{- $rules := .Values.monitoring.rules -}}
{{- $hours := int .Values.backup.objectStorage.alertAfterHours -}}
{{- $name := printf "%s-upload" (include "redis-hive.fullname" .) -}}
{{- $selector := printf "{namespace=%q, cronjob=%q}" .Release.Namespace $name -}}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- $labels := $rules.labels | default .Values.monitoring.podMonitor.labels }}
  {{- include "redis-hive.metadata" (dict "root" . "suffix" "-upload" "labels" $labels) | nindent 2 }}
spec:
  groups:
    - name: {{ $name }}
      rules:
        - alert: RedisHiveBucketBackupOld
          expr: |-
            absent(
              time() - (
                max(kube_cronjob_status_last_successful_time{{ $selector }})
                or max(kube_cronjob_created{{ $selector }})
              ) < {{ $hours }} * 3600
            )
          for: 15m
          labels: {severity: warning, namespace: {{ quote .Release.Namespace }}, cronjob: {{ $name }}}
          annotations:
            summary: {{ .Release.Namespace }}/{{ .Release.Name }} has no recent backup in its bucket
            description: The CronJob {{ $name }} has not succeeded for {{ $hours }} h, or kube-state-metrics does not report it.
            {{- /* The other alerts of a cluster are explained on a page of their own. */}}
            runbook_url: {{ $rules.runbook | default "docs/runbook.md" | replace "docs/reference/cluster.md" "docs/runbook.md" }}#redishivebucketbackupold
{{- end -}}
