{{/* What the schema cannot say. Each refusal names the value and the reason. */}}
{{- define "redis-hive-cluster.checks" -}}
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
{{- include "redis-hive-cluster.checks.claim" . -}}
{{- if .Values.persistence.enabled -}}
{{- $sets := list -}}
{{- range include "redis-hive-cluster.shardCount" . | int | until }}{{ $sets = append $sets (printf "%s-%d" (include "redis-hive.fullname" $) .) }}{{ end -}}
{{- include "redis-hive.checks.claimOwner" (dict "root" . "sets" $sets "replicas" .Values.nodesPerShard) -}}
{{- end -}}
{{- include "redis-hive-cluster.checks.oldClaims" . -}}
{{- with include "redis-hive-cluster.findings" . -}}
{{- if include "redis-hive-cluster.isNew" $ }}{{ trim . | fail }}{{ end -}}
{{- end -}}
{{- end -}}

{{/* Not empty for a first installation. Argo CD renders each upgrade as an installation, but without `lookup`, which then
returns no list at all. */}}
{{- define "redis-hive-cluster.isNew" -}}
{{- if .Release.IsInstall -}}
{{- if include "redis-hive.seesKubernetes" . -}}
{{- if not (include "redis-hive-cluster.runningShard" . | fromJson) }}true{{ end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Kubernetes would refuse the StatefulSets, but only after Helm has changed the other objects. While change-volumes has
removed the StatefulSets, a pod shows whether the cluster has volumes. */}}
{{- define "redis-hive-cluster.checks.claim" -}}
{{- $isWanted := .Values.persistence.enabled -}}
{{- $hasVolumes := $isWanted -}}
{{- $running := include "redis-hive-cluster.runningShard" . | fromJson -}}
{{- $claim := dig "spec" "volumeClaimTemplates" list $running | first | default dict | dig "spec" dict -}}
{{- if $running -}}
{{- $hasVolumes = not (empty $claim) -}}
{{- else if .Release.IsUpgrade -}}
{{- range lookup "v1" "Pod" .Release.Namespace (printf "%s-0-0" (include "redis-hive.fullname" .)) | dig "spec" "volumes" list -}}
{{- if eq .name "data" }}{{ $hasVolumes = hasKey . "persistentVolumeClaim" }}{{ end -}}
{{- end -}}
{{- end -}}
{{- if ne $hasVolumes $isWanted -}}
{{- fail "persistence.enabled: a running cluster cannot switch its volumes on or off. Keep the value, or restore a backup into a new cluster: docs/cluster/backup.md#restore" -}}
{{- else if and $claim (include "redis-hive-cluster.hasPlainSize" .) -}}
{{- $old := include "redis-hive.describeClaim" $claim -}}
{{- $new := include "redis-hive-cluster.claim" . | fromYaml | include "redis-hive.describeClaim" -}}
{{- if ne $old $new -}}
{{- fail (printf "persistence: the cluster has %s, and Kubernetes cannot change that to %s in an upgrade. Run this upgrade through deploy/kubernetes/change-volumes: docs/operate/volumes.md#make-the-volumes-of-a-cluster-larger" $old $new) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* A new installation continues with the claims of an earlier one. A claim without a pod may have the only copy of some slots,
or the newest one. */}}
{{- define "redis-hive-cluster.checks.oldClaims" -}}
{{- if and .Values.persistence.enabled (include "redis-hive-cluster.isNew" .) -}}
{{- $prefix := printf "data-%s-" (include "redis-hive.fullname" .) -}}
{{- $shards := include "redis-hive-cluster.shardCount" . | int -}}
{{- $nodes := int .Values.nodesPerShard -}}
{{- $neededShards := $shards -}}
{{- $neededNodes := $nodes -}}
{{- $unused := list -}}
{{- range (lookup "v1" "PersistentVolumeClaim" .Release.Namespace "").items -}}
{{- $claim := .metadata -}}
{{- if and (regexMatch (printf "^%s[0-9]+-[0-9]$" $prefix) $claim.name) (hasKey (default dict $claim.labels) "redis-hive/shard") (not $claim.deletionTimestamp) -}}
{{- $place := trimPrefix $prefix $claim.name | split "-" -}}
{{- if or (ge (int $place._0) $shards) (ge (int $place._1) $nodes) }}{{ $unused = append $unused $claim.name }}{{ end -}}
{{- $neededShards = max $neededShards (add1 $place._0) -}}
{{- $neededNodes = max $neededNodes (add1 $place._1) -}}
{{- end -}}
{{- end -}}
{{- with join " " $unused -}}
{{- fail (printf "shards: an earlier installation has left claims that no pod would use, and they may have data that no other claim has. Install with drainingShards=%d,nodesPerShard=%d, and shrink afterwards: docs/cluster/install.md#volumes-of-an-earlier-installation. If you know that they have no such data: kubectl delete pvc --namespace %s %s" (sub $neededShards $.Values.shards) $neededNodes $.Release.Namespace .) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Empty for a size such as 1e10, which Kubernetes accepts and redis-hive.bytes refuses. */}}
{{- define "redis-hive-cluster.hasPlainSize" -}}
{{- if regexMatch `^[0-9]+(\.[0-9]+)?([kMGTP]|[KMGTP]i)?$` (toString .Values.persistence.size) }}true{{ end -}}
{{- end -}}

{{/* Mistakes with which a cluster may already run, one a line. A first installation is refused, and an upgrade warns. */}}
{{- define "redis-hive-cluster.findings" -}}
{{- include "redis-hive.findings" . -}}
{{- if and .Values.persistence.enabled (include "redis-hive-cluster.hasPlainSize" .) -}}
{{- if include "redis-hive.volumeIsTooSmall" . -}}
{{- printf "persistence.size: %s is too little for two append-only files and a full sync: give %s\n" .Values.persistence.size (include "redis-hive.advisedVolume" .) -}}
{{- end -}}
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
{{- if and .Values.persistence.enabled (include "redis-hive-cluster.hasPlainSize" .) -}}
{{- with and (not (include "redis-hive.volumeIsTooSmall" .)) (include "redis-hive.advisedVolume" .) -}}
{{- printf "persistence.size is %s, which a full Redis can fill after a crash. Give %s.\n" $.Values.persistence.size . -}}
{{- end -}}
{{- end -}}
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
