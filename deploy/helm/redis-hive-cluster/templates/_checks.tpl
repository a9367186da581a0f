{{/* What the schema cannot say. Each refusal names the value and the reason. */}}
{{- define "redis-hive-cluster.checks" -}}
{{- include "redis-hive.checks.changes" . -}}
{{- include "redis-hive.checks.memory" . -}}
{{- $backup := .Values.backup -}}
{{- if and (or $backup.schedule $backup.restoreFrom) (not $backup.volume) -}}
{{- fail "backup.volume: give the volume of the backups, such as `persistentVolumeClaim: {claimName: backups}`" -}}
{{- else if and $backup.restoreFrom (not .Values.persistence.enabled) -}}
{{- fail "backup.restoreFrom: set persistence.enabled, or every restart would load the backup again" -}}
{{- else if ne (empty .Values.auth.redisPassword) (empty .Values.auth.hiveSecret) -}}
{{- fail "auth: give both redisPassword and hiveSecret, or neither and a Secret" -}}
{{- end -}}
{{- with regexFind `(?im)^[ \t]*["']?(aclfile|requirepass|replicaof|slaveof|rename-command)["']?[ \t]` .Values.redis.config -}}
{{- fail (printf "redis.config: remove %s: the sidecar needs the servers as the chart starts them" (trim .)) -}}
{{- end -}}
{{- include "redis-hive.checks.certificate" . -}}
{{- include "redis-hive.checks.monitoring" . -}}
{{- include "redis-hive-cluster.checks.hostnames" . -}}
{{- if .Values.persistence.enabled }}{{ include "redis-hive.checks.claimOwner" . }}{{ end -}}
{{- with include "redis-hive-cluster.findings" . -}}
{{- /* Argo CD renders each upgrade as an installation, but without `lookup`. */ -}}
{{- if and $.Release.IsInstall (include "redis-hive.seesKubernetes" $) (include "redis-hive.changes" $ | fromJson).isNew }}{{ trim . | fail }}{{ end -}}
{{- end -}}
{{- end -}}

{{/* Mistakes with which a cluster may already run, one a line. A first installation is refused, and an upgrade warns. */}}
{{- define "redis-hive-cluster.findings" -}}
{{- include "redis-hive.findings" . -}}
{{- if and .Values.persistence.enabled (include "redis-hive.volumeIsTooSmall" .) -}}
{{- printf "persistence.size: %s is too little for two append-only files and a full sync: give %s\n" .Values.persistence.size (include "redis-hive.advisedVolume" .) -}}
{{- end -}}
{{- range $name := list "commonLabels" "podLabels" -}}
{{- if hasKey (get $.Values $name) "redis-hive/shard" -}}
{{- printf "%s: redis-hive/shard is set by the chart; selectors go by such labels\n" $name -}}
{{- end -}}
{{- end -}}
{{- $pod := (include "redis-hive-cluster.pod" (dict "root" . "shard" 0) | fromYaml).spec -}}
{{- range $container := list (first $pod.containers) (last $pod.initContainers) -}}
{{- $names := list -}}
{{- range .env -}}
{{- if has .name $names }}{{ printf "%s.extraEnv: %s is already set; remove it\n" $container.name .name }}{{ end -}}
{{- $names = append $names .name -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* All warnings, one a line. */}}
{{- define "redis-hive-cluster.warnings" -}}
{{- include "redis-hive-cluster.findings" . -}}
{{- with include "redis-hive.warnings.volumes" . }}{{ println . }}{{ end -}}
{{- if and (eq (int .Values.nodesPerShard) 1) (not .Values.persistence.enabled) -}}
{{- println "each shard has one copy: when its pod is gone, the data is lost." -}}
{{- end -}}
{{- if .Values.auth.redisPassword -}}
{{- println "the password and the secret are in the values of this release. Anybody who can read its Secrets can read them." -}}
{{- end -}}
{{- if and .Values.persistence.enabled (eq .Values.persistence.retention.whenScaled "Delete") -}}
{{- println "persistence.retention.whenScaled is Delete. Scaling a StatefulSet to 0 deletes all data of its shard." -}}
{{- end -}}
{{- include "redis-hive-cluster.warnings.external" . -}}
{{- if not .Values.networkPolicy.enabled -}}
{{- println "networkPolicy.enabled is false. Every pod of Kubernetes reaches every port, also the bus, which has no login." -}}
{{- end -}}
{{- if and (not .Values.security.fsGroup) (not (.Capabilities.APIVersions.Has "security.openshift.io/v1")) -}}
{{- println "security.fsGroup is null, and this is no OpenShift. Unless something else sets one, no container can read the Secret." -}}
{{- end -}}
{{- end -}}
