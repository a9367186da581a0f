{{/* Reads from Kubernetes what this release runs, or what an earlier installation of it has left, for _changes.tpl. It only
relies on objects that every released chart has. Without `lookup` it finds nothing. */}}

{{/* The workloads, pods or claims of this release's Redis servers, as a JSON list, also those with other names than the values
give now. Takes a dict: root, apiVersion, kind, and pattern, which matches the names that the values give. */}}
{{- define "redis-hive.existing.objects" -}}
{{- $root := .root -}}
{{- $found := list }}{{ $renamed := list -}}
{{- range (lookup .apiVersion .kind $root.Release.Namespace "").items -}}
{{- $labels := .metadata.labels | default dict -}}
{{- $release := get $labels "app.kubernetes.io/instance" -}}
{{- $hasData := and (eq $release $root.Release.Name) (or (eq (get $labels "app.kubernetes.io/component") "data") (hasKey $labels "redis-hive/shard")) -}}
{{- /* The release of a parent chart also has the objects of other charts, and of other hives. */ -}}
{{- $isOfChart := or (not (contains "/charts/" $root.Template.BasePath)) (eq (get $labels "app.kubernetes.io/name") (default $root.Chart.Name $root.Values.nameOverride)) -}}
{{- /* A claim that was made by hand, for example from a snapshot, has no labels. */ -}}
{{- if or (and $hasData $isOfChart) (and (has $release (list "" $root.Release.Name)) (regexMatch $.pattern .metadata.name)) -}}
{{- $found = append $found . -}}
{{- else if and $hasData (not $root.Values.nameOverride) (regexMatch (printf `^%s-[0-9]+\.` $root.Chart.Name) (get $labels "helm.sh/chart")) -}}
{{- $renamed = append $renamed . -}}
{{- end -}}
{{- end -}}
{{- $found | default $renamed | toJson -}}
{{- end -}}

{{/* The names of the workloads that the values give, as a JSON list. */}}
{{- define "redis-hive.workloadNames" -}}
{{- $name := include "redis-hive.fullname" . -}}
{{- $names := list -}}
{{- range add .Values.shards .Values.drainingShards | int | until }}{{ $names = append $names (printf "%s-%d" $name .) }}{{ end -}}
{{- $names | default (list $name) | toJson -}}
{{- end -}}

{{/* As JSON:
  workloads  the Deployments and StatefulSets
  pods       all pods, also those that are stopping
  isNew      whether nothing runs that the release would adopt, also in an upgrade that switches a subchart on
  claims     in that case, the claims that may have data
  pod        otherwise the oldest pod that has started, or else the template of the pods
  template   the template of the pods, or else that pod
A rollout that is stuck has a template with which nothing has ever run, so going back from it changes nothing. And while
change-volumes has removed the StatefulSets, there are only pods. */}}
{{- define "redis-hive.existing" -}}
{{- $sets := include "redis-hive.workloadNames" . | fromJsonArray | join "|" -}}
{{- $query := dict "root" . "apiVersion" "apps/v1" "pattern" (printf "^(%s)$" $sets) -}}
{{- $workloads := list -}}
{{- range list "StatefulSet" "Deployment" -}}
{{- $workloads = include "redis-hive.existing.objects" (set $query "kind" .) | fromJsonArray | concat $workloads -}}
{{- end -}}
{{- $query = dict "root" . "apiVersion" "v1" "kind" "Pod" "pattern" (printf "^(%s)-[0-9]+$" $sets) -}}
{{- $pods := include "redis-hive.existing.objects" $query | fromJsonArray -}}
{{- $isNew := and (not $workloads) (or .Release.IsInstall (not $pods)) -}}
{{- $claims := list }}{{ $pod := dict -}}
{{- if $isNew -}}
{{- $query = dict "root" . "apiVersion" "v1" "kind" "PersistentVolumeClaim" "pattern" (printf "^data-(%s)-[0-9]+$" $sets) -}}
{{- range include "redis-hive.existing.objects" $query | fromJsonArray -}}
{{- if not (or .metadata.deletionTimestamp (eq (dig "status" "phase" "" .) "Pending")) }}{{ $claims = append $claims . }}{{ end -}}
{{- end -}}
{{- else -}}
{{- range $pods -}}
{{- if and (eq (dig "status" "phase" "" .) "Running") (not .metadata.deletionTimestamp) -}}
{{- if or (not $pod) (lt .metadata.creationTimestamp $pod.metadata.creationTimestamp) }}{{ $pod = . }}{{ end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- $template := first $workloads | default dict | dig "spec" "template" dict | default $pod | default (and (not $isNew) (first $pods)) -}}
{{- dict "workloads" (default list $workloads) "pods" $pods "isNew" $isNew "claims" $claims "pod" (default $template $pod) "template" $template | toJson -}}
{{- end -}}

{{/* The values of the chart with which a pod was made, as JSON with their paths as keys. A value that has its default is empty.
`secret` and `mode` are explained below. Takes a dict: root, pod. */}}
{{- define "redis-hive.existing.values" -}}
{{- $name := include "redis-hive.fullname" .root -}}
{{- $namespace := .root.Release.Namespace -}}
{{- $files := lookup "v1" "ConfigMap" $namespace $name | dig "data" dict -}}
{{- $config := printf "%s\n%s" (get $files "redis.conf") (get $files "tls.conf") -}}
{{- $env := lookup "v1" "ConfigMap" $namespace (print $name "-settings") | dig "data" dict -}}
{{- range concat (.pod.spec.containers | default list) (.pod.spec.initContainers | default list) -}}
{{- if has .name (list "hive" "redis") }}{{ range .env }}{{ $_ := set $env .name .value }}{{ end }}{{ end -}}
{{- end -}}
{{- $volumes := dict }}{{ range .pod.spec.volumes }}{{ $_ := set $volumes .name . }}{{ end -}}
{{- $tls := dig "tls" "secret" dict $volumes -}}
{{- $certificate := dict -}}
{{- if and $tls (.root.Capabilities.APIVersions.Has "cert-manager.io/v1") -}}
{{- /* Only a release with such a Secret needs the right to read Certificates. */ -}}
{{- if lookup "v1" "Secret" $namespace $tls.secretName | dig "metadata" "annotations" "cert-manager.io/certificate-name" "" | eq $name -}}
{{- $certificate = lookup "cert-manager.io/v1" "Certificate" $namespace $name -}}
{{- end -}}
{{- end -}}
{{- $issuer := and (include "redis-hive.isRendered" (dict "root" .root "object" $certificate)) $certificate.spec.issuerRef.name -}}
{{- $upload := lookup "batch/v1" "CronJob" $namespace (print $name "-upload") -}}
{{- $backup := lookup "batch/v1" "CronJob" $namespace (print $name "-backup") -}}
{{- range $job := list $upload $backup -}}
{{- if not (include "redis-hive.isRendered" (dict "root" $.root "object" $job)) }}{{ $_ := unset $job "spec" }}{{ end -}}
{{- end -}}
{{- $folder := regexFind `"name":"FOLDER","value":"[^"]*` (toJson $upload.spec) | splitList `"` | last -}}
{{- $policy := and .root.Values.networkPolicy.enabled (lookup "networking.k8s.io/v1" "NetworkPolicy" $namespace $name) -}}
{{- $users := list -}}
{{- range regexFindAll `(?m)^user \S+` (lookup "v1" "ConfigMap" $namespace (print $name "-users") | dig "data" "users.acl" "") -1 -}}
{{- $users = append $users (trimPrefix "user " .) -}}
{{- end -}}
{{- $values := dict
    "quorum" $env.HIVE_QUORUM
    "syncReplicas" $env.HIVE_SYNC_REPLICAS
    "minReplicasToWrite" $env.HIVE_MIN_REPLICAS_TO_WRITE
    "hive.settings.sync-reads" (and (eq (toString $env.HIVE_SYNC_READS) "on") "on")
    "hive.settings.rescue-dir" $env.HIVE_RESCUE_DIR
    "hive.settings.standby-of" (not (empty $env.HIVE_STANDBY_OF))
    "persistence.appendfsync" (and $env.REDIS_APPENDFSYNC (include "redis-hive.syncsAlways" (list $env.REDIS_APPENDFSYNC $config)))
    "persistence.waitForAllVolumes" $env.HIVE_WAIT_FOR_ALL_VOLUMES
    "shards" (lookup "v1" "ConfigMap" $namespace (print $name "-shards") | dig "data" "shards" "")
    "nodesPerShard" $env.HIVE_NODES_PER_SHARD
    "sites.name" (and (not $env.HIVE_SHARD) $env.HIVE_NAME)
    "sites.prefix" (get $env "HIVE_MEMBER_NAME" | toString | trimSuffix "$(HIVE_POD_NAME)")
    "sites.peers" $env.HIVE_PEER
    "sites.services" (get $env "HIVE_SERVICE" | splitList "," | rest | join ",")
    "sites.members" $env.HIVE_MEMBERS
    "auth.username" (and (ne (toString $env.HIVE_REDIS_USERNAME) "default") $env.HIVE_REDIS_USERNAME)
    "users" $users
    "applicationProxies.secret" (dig "client-secrets" "secret" "secretName" "" $volumes)
    "networkPolicy.clients" (and $policy (not (contains `{"podSelector":{}}` (toJson $policy.spec.ingress))))
    "tls.enabled" (not (empty $tls))
    "tls.existingSecret" (and $tls (ne $tls.secretName (print $name "-tls")) $tls.secretName)
    "tls.serverName" (and (ne (toString $env.HIVE_REDIS_TLS_SERVER_NAME) $name) $env.HIVE_REDIS_TLS_SERVER_NAME)
    "tls.clientCertificates" (and (regexMatch `(?m)^tls-auth-clients yes$` $config) "required")
    "tls.certManager.enabled" (not (empty $issuer))
    "tls.certManager.issuerRef" (and (ne $issuer (print $name "-ca")) $issuer)
    "backup.enabled" (not (empty $env.HIVE_BACKUP_DIR))
    "backup.restore" (eq (toString $env.HIVE_RESTORE_FROM) "/backup")
    "backup.schedule" (dig "spec" "schedule" "" $backup)
    "backup.keep" ($env.HIVE_BACKUP_KEEP | default (regexFind `--keep=[0-9]+` (toJson $backup.spec) | trimPrefix "--keep="))
    "backup.objectStorage.enabled" (hasKey $upload "spec")
    "backup.objectStorage.prefix" (splitList "/" $folder | initial | initial | join "/")
    "redis.config" $config -}}
{{- /* The volume with the password and the sidecars' secret. */ -}}
{{- $_ := set $values "secret" (dig "hive-secrets" "secret" dict $volumes) -}}
{{- /* Charts before 0.5.0 do not note their `mode`, and then this key is missing. */ -}}
{{- if hasKey $files "helm-mode" }}{{ $_ := set $values "mode" (get $files "helm-mode") }}{{ end -}}
{{- toJson $values -}}
{{- end -}}

{{/* Not empty if this chart has made the object, so that Helm deletes it once the values no longer render it. Takes a dict: root,
object. */}}
{{- define "redis-hive.isRendered" -}}
{{- $annotations := dig "metadata" "annotations" dict .object -}}
{{- $isOwn := eq (dig "metadata" "labels" "app.kubernetes.io/part-of" "" .object) "redis-hive" -}}
{{- if and $isOwn (eq (get $annotations "meta.helm.sh/release-name") .root.Release.Name) (ne (get $annotations "helm.sh/resource-policy") "keep") }}true{{ end -}}
{{- end -}}

{{/* "always" if Redis syncs each write. Takes a list: the value of persistence.appendfsync, and the configuration of Redis. */}}
{{- define "redis-hive.syncsAlways" -}}
{{- if or (eq (first .) "always") (regexMatch `(?im)^[ \t]*appendfsync[ \t]+["']?always` (last .)) }}always{{ end -}}
{{- end -}}

{{/* The memory limit of Redis in a pod or its template; empty if it has none. */}}
{{- define "redis-hive.existing.memoryLimit" -}}
{{- range concat (.spec.containers | default list) (.spec.initContainers | default list) -}}
{{- if eq .name "redis" }}{{ dig "resources" "limits" "memory" "" . }}{{ end -}}
{{- end -}}
{{- end -}}

{{/* Not empty if this pod keeps its data on a claim. */}}
{{- define "redis-hive.existing.hasClaim" -}}
{{- range .spec.volumes }}{{ if and (eq .name "data") (hasKey . "persistentVolumeClaim") }}true{{ end }}{{ end -}}
{{- end -}}
