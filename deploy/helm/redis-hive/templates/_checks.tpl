{{/* What the schema cannot say: values that do not go together. Each refusal names the value and the reason. */}}
{{- define "redis-hive.checks" -}}
{{- with include "redis-hive.findings" . }}{{ splitList "\n" . | first | fail }}{{ end -}}
{{- include "redis-hive.checks.changes" . -}}
{{- include "redis-hive.checks.quorum" . -}}
{{- include "redis-hive.checks.copies" . -}}
{{- include "redis-hive.checks.secrets" . -}}
{{- include "redis-hive.checks.certificate" . -}}
{{- include "redis-hive.checks.redis" . -}}
{{- include "redis-hive.checks.sentinel" . -}}
{{- include "redis-hive.checks.monitoring" . -}}
{{- include "redis-hive.checks.memory" . -}}
{{- include "redis-hive.checks.persistence" . -}}
{{- include "redis-hive.checks.env" . -}}
{{- include "redis-hive.checks.settings" . -}}
{{- include "redis-hive.checks.backup" . -}}
{{- range $name := list "write" "read" -}}
{{- include "redis-hive.checks.service" (dict "place" (print "services." $name) "service" (get $.Values.services $name)) -}}
{{- end -}}
{{- end -}}

{{- define "redis-hive.checks.quorum" -}}
{{- $quorum := int .Values.quorum -}}
{{- $nodes := add .Values.replicas (ternary 1 0 .Values.witness.enabled) | int -}}
{{- $elsewhere := or .Values.sites.peers .Values.sites.services -}}
{{- $what := "replicas and witness" -}}
{{- $members := .Values.sites.members -}}
{{- if $members -}}
{{- $nodes = len $members -}}
{{- $what = "sites.members" -}}
{{- if eq (include "redis-hive.kind" .) "Deployment" -}}
{{- fail "sites.members: the pods of a Deployment have no fixed names. Move them to a StatefulSet: docs/operate/upgrade.md#from-a-deployment-to-a-statefulset" -}}
{{- end -}}
{{- end -}}
{{- if and (or (gt $quorum 1) .Values.persistence.enabled) (or $members (not $elsewhere)) -}}
{{- if le (mul 2 $quorum | int) $nodes -}}
{{- fail (printf "quorum: %d is not more than half of %d nodes (%s), so nobody would lead: give %d" $quorum $nodes $what (add 1 (div $nodes 2))) -}}
{{- else if gt $quorum $nodes -}}
{{- fail (printf "quorum: %d nodes would have to follow, but there are only %d (%s)" $quorum $nodes $what) -}}
{{- end -}}
{{- end -}}
{{- if gt (int .Values.minReplicasToWrite) (sub .Values.replicas 1 | int) -}}
{{- if not $elsewhere -}}
{{- fail (printf "minReplicasToWrite: %d followers cannot be current with %d replicas" (int .Values.minReplicasToWrite) (int .Values.replicas)) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- define "redis-hive.checks.copies" -}}
{{- $replicas := int .Values.syncReplicas -}}
{{- if and (eq $replicas 0) (eq (include "redis-hive.setting" (index .Values.hive.settings "sync-reads")) "on") -}}
{{- fail "hive.settings.sync-reads: it needs syncReplicas 1 or more" -}}
{{- end -}}
{{- if gt $replicas 0 -}}
{{- if not (include "redis-hive.members" .) -}}
{{- fail "syncReplicas: it needs a quorum above 1 and pods of a StatefulSet, whose names are known; with nodes elsewhere also sites.members" -}}
{{- end -}}
{{- if and (not .Values.sites.members) (ge $replicas (int .Values.replicas)) -}}
{{- fail (printf "syncReplicas: %d other nodes cannot have a write with %d replicas" $replicas (int .Values.replicas)) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- define "redis-hive.checks.secrets" -}}
{{- $given := list .Values.auth.redisPassword .Values.auth.hiveSecret | compact -}}
{{- if and $given (not .Values.auth.enabled) -}}
{{- fail "auth.redisPassword and auth.hiveSecret are not used: auth.enabled is false" -}}
{{- end -}}
{{- if eq (len $given) 1 -}}
{{- fail "auth.redisPassword and auth.hiveSecret: give both, or none and a Secret that exists. For random ones, give none and set auth.generate=true" -}}
{{- end -}}
{{- if and .Values.auth.username (not .Values.auth.enabled) -}}
{{- fail "auth.username: a user needs a password, and auth.enabled is false" -}}
{{- end -}}
{{- end -}}

{{- define "redis-hive.checks.redis" -}}
{{- $renamed := regexFind `(?im)^[ \t]*["']?rename-command["']?[ \t]+["']?(acl|auth|client|config|hello|info|ping|psync|replconf|replicaof|role|script|slaveof)["']?([ \t]|$)` .Values.redis.config | trim -}}
{{- if $renamed -}}
{{- fail (printf "redis.config: '%s': the hive steers Redis by this command, and replicas copy by it; without it there is no replication. Forbid it to users by their ACL instead" $renamed) -}}
{{- end -}}
{{- /* With TLS the chart sets the ports. */ -}}
{{- $port := regexFindAll `(?im)^[ \t]*["']?port["']?[ \t]+["']?[0-9]+` .Values.redis.config -1 | last | default "port 6379" | trim -}}
{{- if not (or .Values.tls.enabled (regexMatch `[^0-9]6379$` $port)) -}}
{{- fail (printf "redis.config: '%s': redis-hive, the probes and the Services use port 6379; for another port towards clients give services.write.port and services.read.port" $port) -}}
{{- end -}}
{{- end -}}

{{- define "redis-hive.checks.sentinel" -}}
{{- if and .Values.sentinel.enabled (has (int .Values.sentinel.port) (list 6379 6380 6381 6390 6391 9121)) -}}
{{- fail (printf "sentinel.port: %d is a port of the pods already; 26379 is what clients of Sentinel expect" (int .Values.sentinel.port)) -}}
{{- end -}}
{{- end -}}

{{- define "redis-hive.checks.env" -}}
{{- range .Values.hive.extraEnv -}}
{{- if or (hasPrefix "HIVE_" .name) (eq .name "POD_IP") -}}
{{- fail (printf "hive.extraEnv: %s is set by the chart, or belongs into hive.settings" .name) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- define "redis-hive.checks.backup" -}}
{{- with .Values.backup -}}
{{- if and (or .enabled .restore) (not .volume) -}}
{{- fail "backup.volume: give a volume for the files, such as `persistentVolumeClaim: {claimName: backups}`. Without one, see docs/operate/backup.md#to-object-storage" -}}
{{- end -}}
{{- $span := include "redis-hive.ms" .every | int64 -}}
{{- if or (lt $span 10000) (gt $span 2678400000) -}}
{{- fail (printf "backup.every: %s is out of range: give 10s to 744h" .every) -}}
{{- end -}}
{{- end -}}
{{- end -}}
