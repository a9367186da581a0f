{{/* Backups in a bucket, for both charts. files/object-storage.sh does the work. */}}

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
{{- include "redis-hive.serviceAccount" (dict "root" $root "account" $storage.serviceAccount "suffix" "-upload") }}
---
{{ include "redis-hive.uploadJob" . }}
{{- if $values.networkPolicy.enabled }}
---
{{- $policy := dict "root" $root "suffix" "-upload" "component" "upload" "pods" (include "redis-hive.uploadLabels" $root) "ports" (list 6379 6391) }}
{{ include "redis-hive.jobPolicy" (set $policy "egress" (include "redis-hive.bucketEgress" $root)) }}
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
{{- $reader := include "redis-hive.serviceAccountName" (dict "root" . "account" $values.serviceAccount) -}}
{{- $uploader := include "redis-hive.uploadAccountName" . -}}
{{- if not (and $storage.endpoint $storage.bucket (or $storage.existingSecret $storage.workloadIdentity)) -}}
{{- fail "backup.objectStorage: set endpoint, bucket, and either existingSecret or workloadIdentity. See docs/operate/backup.md#to-object-storage" -}}
{{- else if and (not $values.hive.image.digest) (has $values.hive.image.tag (list "0.2.0" "0.3.0" "0.4.0")) -}}
{{- fail (printf "hive.image.tag: the upload and the download of backup.objectStorage need a newer program than %s. Remove the tag to get the image of this chart, or keep the chart of that version" $values.hive.image.tag) -}}
{{- else if and $storage.enabled (not $values.auth.enabled) -}}
{{- fail "backup.objectStorage.enabled: set auth.enabled, because a sidecar sends its data only to a pod that knows the hive's secret" -}}
{{- else if and $storage.workloadIdentity $storage.enabled (not $uploader) -}}
{{- fail "backup.objectStorage.workloadIdentity: the upload needs a ServiceAccount of its own. Set backup.objectStorage.serviceAccount.create or .name. See docs/operate/bucket-access.md" -}}
{{- else if and $storage.workloadIdentity $storage.restoreFrom (not $reader) -}}
{{- fail "backup.objectStorage.workloadIdentity: the Redis pods download the backup of restoreFrom, so they need a ServiceAccount that may read the bucket. Set serviceAccount.create or serviceAccount.name. See docs/operate/bucket-access.md" -}}
{{- else if and $storage.enabled $storage.serviceAccount.create (eq $uploader $reader) -}}
{{- fail (printf "backup.objectStorage.serviceAccount.name: '%s' is the ServiceAccount of the Redis pods. Choose another name, or leave it empty" $uploader) -}}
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

{{/* Empty if the upload has no ServiceAccount of its own. */}}
{{- define "redis-hive.uploadAccountName" -}}
{{- include "redis-hive.serviceAccountName" (dict "root" . "account" .Values.backup.objectStorage.serviceAccount "suffix" "-upload") -}}
{{- end -}}

{{/* Azure gives a token only to pods with this label. */}}
{{- define "redis-hive.identityLabels" -}}
{{- $storage := .Values.backup.objectStorage -}}
{{- if and $storage.workloadIdentity (eq $storage.type "azureblob") }}azure.workload.identity/use: "true"{{ end -}}
{{- end -}}

{{/* Further labels of the Redis pods. */}}
{{- define "redis-hive.downloadLabels" -}}
{{- if .Values.backup.objectStorage.restoreFrom }}{{ include "redis-hive.identityLabels" . }}{{ end -}}
{{- end -}}

{{/* The resources of a container that holds a backup. GKE Autopilot evicts a pod that uses more disk than it has requested,
which is 1 GiB by default, and refuses a pod that requests more than 10 GiB. Takes a dict: root, and files, their number. */}}
{{- define "redis-hive.rcloneResources" -}}
{{- $resources := deepCopy .root.Values.backup.objectStorage.resources -}}
{{- $requests := $resources.requests | default dict -}}
{{- $isGiven := or (hasKey $requests "ephemeral-storage") (hasKey ($resources.limits | default dict) "ephemeral-storage") -}}
{{- /* 64 MiB are for the program and the logs. */ -}}
{{- $mebibytes := div (include "redis-hive.maxmemory" .root | int64 | mul .files) 1048576 | add 64 -}}
{{- if and (not $isGiven) (gt $mebibytes 1024) -}}
{{- $_ := set $resources "requests" (set $requests "ephemeral-storage" (printf "%dMi" (min $mebibytes 10240))) -}}
{{- end -}}
{{- toYaml $resources -}}
{{- end -}}

{{/* An init container with the program. Takes a dict: root, name, args, perhaps env, and dir, the name and the path of its
working volume. Further mounts can follow it. */}}
{{- define "redis-hive.storageInitContainer" -}}
- name: {{ .name }}
  {{- include "redis-hive.imageLines" (dict "image" .root.Values.hive.image "tag" .root.Chart.AppVersion) | nindent 2 }}
  {{- pick . "args" "env" | toYaml | nindent 2 }}
  terminationMessagePolicy: FallbackToLogsOnError
  resources:
    {{- toYaml .root.Values.backup.objectStorage.resources | nindent 4 }}
  {{- include "redis-hive.containerSecurity" .root | nindent 2 }}
  volumeMounts:
    - {name: {{ .dir }}, mountPath: /{{ .dir }}}
{{- end -}}

{{/* The script needs the program, which the image of rclone lacks. Takes a dict: root, dir. */}}
{{- define "redis-hive.copyProgram" -}}
{{- $args := list "object-storage" "install" (printf "/%s/.redis-hive" .dir) -}}
{{- include "redis-hive.storageInitContainer" (dict "root" .root "dir" .dir "name" "copy-program" "args" $args) -}}
{{- end -}}

{{/* A container that runs the script. Takes a dict: root; action, which is also its name; dir, the name and the path of its
working volume; files, how many RDB files it holds; and env, further variables. Further mounts can follow it. */}}
{{- define "redis-hive.rclone" -}}
{{- $storage := .root.Values.backup.objectStorage -}}
{{- $secret := include "redis-hive.expandName" (dict "root" .root "place" "backup.objectStorage.existingSecret" "name" $storage.existingSecret) -}}
- name: {{ .action }}
  {{- include "redis-hive.imageLines" (dict "image" $storage.image) | nindent 2 }}
  command: [/bin/sh, /etc/object-storage/object-storage.sh, {{ .action }}]
  terminationMessagePolicy: FallbackToLogsOnError
  {{- if $secret }}
  envFrom:
    # Optional, so that a pod which needs no backup starts without the Secret. Otherwise the script reports that it is missing.
    - secretRef: {name: {{ quote $secret }}, optional: true}
  {{- end }}
  env:
    - {name: SECRET_NAME, value: {{ default "backup.objectStorage.existingSecret" $secret | quote }}}
    - {name: WORKLOAD_IDENTITY, value: {{ quote $storage.workloadIdentity }}}
    - {name: RCLONE_CONFIG_STORE_TYPE, value: {{ $storage.type }}}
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
    {{- include "redis-hive.rcloneResources" . | nindent 4 }}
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

{{/* The init containers that put the backup into /restore. Takes a dict: root, and in a cluster shard. */}}
{{- define "redis-hive.download" -}}
{{- $env := dict
    "FOLDER" (trimSuffix "/" .root.Values.backup.objectStorage.restoreFrom)
    "DATA_DIR" "/data"
    "PEERS_URL" (printf "http://%s-peers:6391" (include "redis-hive.fullname" .root)) -}}
{{- if hasKey . "shard" }}{{ $_ := set $env "SHARD" .shard }}{{ end -}}
{{ include "redis-hive.copyProgram" (dict "root" .root "dir" "restore") }}
{{ include "redis-hive.rclone" (dict "root" .root "action" "download" "dir" "restore" "files" 1 "env" $env) }}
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
            {{- merge (include "redis-hive.uploadLabels" $root | fromYaml) (include "redis-hive.identityLabels" $root | fromYaml) $values.commonLabels | toYaml | nindent 12 }}
          annotations:
            {{- /* The proxy of a service mesh may never end, and then the job would not either. */}}
            {{- $own := dict "sidecar.istio.io/inject" "false" "linkerd.io/inject" "disabled" "kubectl.kubernetes.io/default-container" "upload" }}
            {{- mergeOverwrite (dict) $values.commonAnnotations $own $storage.podAnnotations | toYaml | nindent 12 }}
        spec:
          restartPolicy: Never
          {{- $account := dict "name" (include "redis-hive.uploadAccountName" $root) "mountsToken" $storage.serviceAccount.automountServiceAccountToken }}
          {{- include "redis-hive.podSettings" (merge (dict "root" $root "account" $account) (pick $values "nodeSelector" "tolerations")) | nindent 10 }}
          initContainers:
            {{- include "redis-hive.copyProgram" (dict "root" $root "dir" "backup") | nindent 12 }}
            {{- $fetchEnv := append .fetch.env (dict "name" "HIVE_RETRY_FOR" "value" "30s") }}
            {{- include "redis-hive.storageInitContainer" (dict "root" $root "dir" "backup" "name" "fetch" "args" .fetch.args "env" $fetchEnv) | nindent 12 }}
                {{- toYaml .fetch.volumeMounts | nindent 16 }}
          containers:
            {{- $env := dict "FOLDER" (include "redis-hive.bucketFolder" $root) "KEEP" (int $storage.keep) "KEEP_LARGEST" $values.backup.keepLargest }}
            {{- include "redis-hive.rclone" (dict "root" $root "action" "upload" "dir" "backup" "files" (default 1 $values.shards) "env" $env) | nindent 12 }}
          volumes:
            {{- include "redis-hive.rcloneVolumes" (dict "root" $root "dir" "backup") | nindent 12 }}
            {{- toYaml .fetch.volumes | nindent 12 }}
{{- end -}}

{{/* The egress rules for the bucket, and for the service that issues the token of a workload identity. A NetworkPolicy cannot
name a host, so most only have a port. */}}
{{- define "redis-hive.bucketEgress" -}}
{{- $url := urlParse .Values.backup.objectStorage.endpoint -}}
{{- $port := regexFind ":[0-9]+$" $url.host | trimPrefix ":" | default (ternary 80 443 (eq $url.scheme "http")) -}}
- ports:
    {{- include "redis-hive.tcp" (list $port) | nindent 4 }}
{{- if .Values.backup.objectStorage.workloadIdentity }}
- ports:
    {{- include "redis-hive.tcp" (list 443) | nindent 4 }}
{{- /* The agent of EKS Pod Identity, and GKE's metadata server with and without Dataplane V2. */}}
{{- $agents := dict
    "s3" (dict "169.254.170.23/32" (list 80) "fd00:ec2::23/128" (list 80))
    "gcs" (dict "169.254.169.254/32" (list 80 8080) "169.254.169.252/32" (list 987 988)) }}
{{- range $cidr, $ports := index $agents .Values.backup.objectStorage.type }}
- to:
    - ipBlock: {cidr: {{ quote $cidr }}}
  ports:
    {{- include "redis-hive.tcp" $ports | nindent 4 }}
{{- end }}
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
