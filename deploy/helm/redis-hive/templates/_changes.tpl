{{/* The rule of both charts: no installation or upgrade abandons data or removes a protection unless the user says so.

Helm resets each value that a command does not repeat, and a template cannot tell that from a value that equals the default. So
the templates below compare the new values with what _existing.tpl finds, and print a line for each loss. Its first word is:

  refuse   no rollout can make this change
  confirm  the change needs `confirmChange`
  warn     a procedure of the manual makes this change by leaving the value out, so only the notes report it */}}

{{/* As JSON: the lines for each of those words, `isNew`, and `code`, the `confirmChange` for these lines. Several templates need
the result, so it is kept in `.Release`. */}}
{{- define "redis-hive.changes" -}}
{{- $key := print "redis-hive/changes/" .Template.BasePath -}}
{{- if not (hasKey .Release $key) -}}
{{- $this := set (include "redis-hive.existing" . | fromJson) "root" . -}}
{{- $lines := include (ternary "redis-hive.changes.installation" "redis-hive.changes.name" $this.isNew) $this -}}
{{- if not (or $this.isNew $lines) -}}
{{- if $this.pod -}}
{{- $_ := set $this "old" (include "redis-hive.existing.values" $this | fromJson) -}}
{{- range list "mode" "shards" "memory" "password" "values" }}{{ $lines = print $lines (include (print "redis-hive.changes." .) $this) }}{{ end -}}
{{- end -}}
{{- $lines = print $lines (include "redis-hive.changes.volumes" $this) -}}
{{- end -}}
{{- $changes := dict "refuse" list "confirm" list "warn" list "isNew" $this.isNew "workloads" (len $this.workloads) -}}
{{- range splitList "\n" $lines | compact -}}
{{- $parts := splitn " " 2 . -}}
{{- $_ := append (get $changes $parts._0) $parts._1 | set $changes $parts._0 -}}
{{- end -}}
{{- /* The hook takes the same code, so the error has to say that. */ -}}
{{- if and $changes.confirm .Values.shards (gt $changes.workloads (max (dig "old" "shards" 0 $this) (add .Values.shards .Values.drainingShards))) -}}
{{- $_ := append $changes.confirm "drainingShards: this upgrade also removes a draining shard. If the cluster does not answer, nothing checks that its keys have moved." | set $changes "confirm" -}}
{{- end -}}
{{- /* A code stays in the values, and must not confirm a later mistake. So it depends on the state that it was printed for. */ -}}
{{- $state := list $changes.confirm (include "redis-hive.workloadNames" .) -}}
{{- range $this.claims }}{{ $state = append $state .metadata.uid }}{{ end -}}
{{- range list "" (empty .Values.shards | ternary "-settings" "-shards") -}}
{{- $state = lookup "v1" "ConfigMap" $.Release.Namespace (print (include "redis-hive.fullname" $) .) | dig "metadata" "resourceVersion" "" | append $state -}}
{{- end -}}
{{- $_ := toJson $state | sha256sum | trunc 6 | print "change-" | set $changes "code" -}}
{{- $_ := set .Release $key (toJson $changes) -}}
{{- end -}}
{{- get .Release $key -}}
{{- end -}}

{{/* Empty if the values confirm the change, and otherwise the flag of Helm that would. */}}
{{- define "redis-hive.missingConfirmation" -}}
{{- $code := (include "redis-hive.changes" . | fromJson).code -}}
{{- if not (has .Values.confirmChange (list $code "always")) -}}
{{- include "redis-hive.setFlag" (list . (print "confirmChange=" $code)) -}}
{{- end -}}
{{- end -}}

{{/* Takes a list: the root, and assignments. The values of a subchart are below its name. */}}
{{- define "redis-hive.setFlag" -}}
{{- $parents := dir (first .).Template.BasePath | splitList "/charts/" | rest -}}
--set {{ range $index, $assignment := rest . }}{{ if $index }},{{ end }}{{ append $parents $assignment | join "." }}{{ end }}
{{- end -}}

{{- define "redis-hive.checks.changes" -}}
{{- $changes := include "redis-hive.changes" . | fromJson -}}
{{- $confirmation := and $changes.confirm (include "redis-hive.missingConfirmation" .) -}}
{{- if or $changes.refuse $confirmation -}}
{{- $text := printf "This %s could lose data or a protection, so nothing was changed.\n" (ternary "installation" "upgrade" $changes.isNew) -}}
{{- range concat (and $confirmation $changes.confirm | default list) $changes.refuse }}{{ $text = printf "%s\n- %s\n" $text . }}{{ end -}}
{{- if not $changes.isNew -}}
{{- $text = printf "%s\nHelm resets every value that an upgrade does not repeat. If you have forgotten values, keep them all, and add only your changes:\n\n  helm upgrade %s CHART --namespace %s --reuse-values\n" $text .Release.Name .Release.Namespace -}}
{{- end -}}
{{- if not $changes.refuse }}{{ $text = printf "%s\nTo go ahead and accept these consequences, run your command again with %s" $text $confirmation }}{{ end -}}
{{- fail (print $text "\nMore: docs/operate/forgotten-values.md") -}}
{{- end -}}
{{- end -}}

{{- define "redis-hive.notes.changes" -}}
{{- range (include "redis-hive.changes" . | fromJson).warn }}

WARNING: {{ . }}
{{- if $.Release.IsUpgrade }}
If you have only forgotten a value, upgrade again with it. This command shows the earlier values:

  helm get values {{ $.Release.Name }} --namespace {{ $.Release.Namespace }} --revision {{ sub $.Release.Revision 1 }}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Each of the following templates takes the result of redis-hive.existing, with root, and old, the values that run. */}}

{{/* A claim without a pod may have the only copy of the data, or the newest one. */}}
{{- define "redis-hive.changes.installation" -}}
{{- $new := .root.Values -}}
{{- $name := include "redis-hive.fullname" .root -}}
{{- $sets := include "redis-hive.workloadNames" .root | fromJsonArray -}}
{{- $podsPerSet := $new.nodesPerShard | default $new.replicas | int -}}
{{- $used := list }}{{ $unused := list }}{{ $needed := dict }}{{ $size := 0 -}}
{{- range .claims -}}
{{- $ordinal := splitList "-" .metadata.name | last | int -}}
{{- $set := regexReplaceAll `^data-|-[0-9]+$` .metadata.name "" -}}
{{- /* The size of a claim that was made by hand says nothing about earlier values. */ -}}
{{- if dig "metadata" "labels" "app.kubernetes.io/name" "" . -}}
{{- $size = include "redis-hive.bytes" (dict "name" .metadata.name "quantity" .spec.resources.requests.storage) | max $size -}}
{{- end -}}
{{- if and $new.persistence.enabled (has $set $sets) (lt $ordinal $podsPerSet) -}}
{{- $used = append $used .metadata.name -}}
{{- else -}}
{{- $unused = append $unused .metadata.name -}}
{{- if not $new.persistence.enabled }}{{ $_ := empty $new.shards | ternary (dict "mode" "persistent") (dict "persistence.enabled" true) | merge $needed }}{{ end -}}
{{- $count := empty $new.shards | ternary "replicas" "nodesPerShard" -}}
{{- if ge $ordinal $podsPerSet }}{{ $_ := max (add1 $ordinal) (get $needed $count) | set $needed $count }}{{ end -}}
{{- if $new.shards -}}
{{- $shard := splitList "-" $set | last | int -}}
{{- if ge $shard (len $sets) }}{{ $_ := max (add1 $shard) $needed.shards | set $needed "shards" }}{{ end -}}
{{- $set = regexReplaceAll `-[0-9]+$` $set "" -}}
{{- end -}}
{{- if ne $set $name }}{{ $_ := set $needed "fullnameOverride" $set }}{{ end -}}
{{- end -}}
{{- end -}}
{{- if $unused -}}
{{- $flag := list .root }}{{ range $value, $setting := $needed }}{{ $flag = append $flag (print $value "=" $setting) }}{{ end -}}
{{- printf "confirm %s: an earlier installation has left the PersistentVolumeClaims %s, and no pod would use them. They may hold your only copy of the data. To continue with that data, add `%s`, and repeat the other values of that installation, above all its memory%s. Otherwise the PersistentVolumeClaims stay as they are, and the pods start without their data.\n" (keys $needed | sortAlpha | join ", ") (join " " $unused) (include "redis-hive.setFlag" $flag) (empty $new.shards | ternary "" " and podServices.enabled") -}}
{{- end -}}
{{- if and (gt $size (include "redis-hive.volumeBytes" .root | int64)) (eq (toString $new.redis.resources.limits.memory) "1Gi") -}}
{{- $mebibytes := div (add $size 1048575) 1048576 -}}
{{- $flag := include "redis-hive.setFlag" (list .root (printf "persistence.size=%dMi" $mebibytes)) -}}
{{- printf "confirm persistence.size, redis.resources: the volumes of the earlier installation are larger than these values say, so it probably had more memory too. With the default of 1Gi, Redis may evict keys or be killed. Add `%s`, and set redis.resources.requests.memory and redis.resources.limits.memory as before. Such volumes are meant for up to %dMi of memory.\n" $flag (div $mebibytes 4) -}}
{{- end -}}
{{- $certificate := and .claims (lookup "v1" "Secret" .root.Release.Namespace (include "redis-hive.tlsSecretName" .root)) | default dict -}}
{{- $issuer := dig "metadata" "annotations" "cert-manager.io/issuer-name" "" $certificate -}}
{{- if and $new.tls.certManager.enabled (not $new.tls.certManager.issuerRef) (not (has $issuer (list "" (print $name "-ca")))) -}}
{{- printf "confirm tls.certManager.issuerRef: the earlier certificate came from the issuer %s. Without this value it would come from a new CA, which no client trusts.\n" $issuer -}}
{{- else if and $certificate (not $new.tls.enabled) -}}
{{- printf "confirm tls.enabled: the Secret %s suggests that the earlier installation used TLS, and this one would serve its data without encryption. To keep TLS, add `%s`, or set tls.certManager.enabled if cert-manager has issued the certificate.\n" (include "redis-hive.tlsSecretName" .root) (include "redis-hive.setFlag" (list .root "tls.enabled=true")) -}}
{{- end -}}
{{- $restore := coalesce (and $new.backup.objectStorage.restoreFrom "backup.objectStorage.restoreFrom") (and $new.backup.restoreFrom "backup.restoreFrom") -}}
{{- $wait := printf "`kubectl wait --for=delete --timeout 15m --namespace %s pods --selector %s`" .root.Release.Namespace (include "redis-hive.selectorLabels" .root | replace ": " "=" | replace `"` "" | replace "\n" ",") -}}
{{- $stopping := list }}{{ range .pods }}{{ if eq (dig "status" "phase" "" .) "Running" }}{{ $stopping = append $stopping . }}{{ end }}{{ end -}}
{{- $isOwnBackup := contains (include "redis-hive.bucketFolder" .root | base | printf "/%s/%s/" .root.Release.Namespace) (printf "/%s/" $new.backup.objectStorage.restoreFrom) -}}
{{- if and $restore $used (not (or $new.shards $isOwnBackup $stopping)) -}}
{{- /* The manual repeats a failed download in this way, and the volumes of that attempt are empty. */ -}}
{{- printf "warn the backup is not loaded if the PersistentVolumeClaims %s already have data. `redis-hive status` says whether it was.\n" (join " " $used) -}}
{{- else if and $restore $used -}}
{{- printf "confirm %s: the backup would not be loaded, because the pods would continue with the data on the PersistentVolumeClaims %s. To restore the backup, install under another release name, which leaves those volumes untouched. To continue with their data, leave %s out. You can still get the backup's data afterwards: docs/operate/restore.md#after-a-flushall\n" $restore (join " " $used) $restore -}}
{{- else if and $restore $stopping -}}
{{- printf "confirm %s: the backup would not be loaded, because pods of the earlier installation are still stopping, and would hand their data to the new pods. Install under another release name, or wait until they are gone: %s\n" $restore $wait -}}
{{- else if and $used $stopping (not (include "redis-hive.existing.hasClaim" (first $stopping))) -}}
{{- printf "confirm persistence: pods without volumes are still stopping, and their data would compete with the data on the PersistentVolumeClaims. Wait until they are gone: %s\n" $wait -}}
{{- end -}}
{{- end -}}

{{/* Helm deletes a workload whose name or kind has changed, with all its pods at once. */}}
{{- define "redis-hive.changes.name" -}}
{{- $new := .root.Values -}}
{{- $names := include "redis-hive.workloadNames" .root | fromJsonArray -}}
{{- $named := dict }}{{ range .workloads }}{{ if has .metadata.name $names }}{{ $_ := set $named .kind . }}{{ end }}{{ end -}}
{{- $kind := "StatefulSet" }}{{ if not $new.shards }}{{ $kind = include "redis-hive.kind" .root }}{{ end -}}
{{- $label := include "redis-hive.selectorLabels" .root | fromYaml | dig "app.kubernetes.io/name" "" -}}
{{- with get $named $kind -}}
{{- $old := dig "spec" "selector" "matchLabels" "app.kubernetes.io/name" $label . -}}
{{- if ne $old $label -}}
{{- printf "refuse nameOverride (now %s): Kubernetes cannot change the selector of the pods, so the Services would no longer lead to them.\n" $old -}}
{{- end -}}
{{- else -}}
{{- range $other, $workload := $named -}}
{{- if dig "spec" "replicas" 1 $workload -}}
{{- $advice := has $new.mode (list "durable" "persistent") | ternary (printf "The %s mode needs a StatefulSet, so first" $new.mode) "Leave kind out to keep it, or" -}}
{{- printf "refuse kind: this release has a %s, and Helm would stop all its pods at once, with the data. %s move the pods one at a time: docs/operate/upgrade.md#from-a-deployment-to-a-statefulset\n" $other $advice -}}
{{- end -}}
{{- else -}}
{{- with first .workloads -}}
{{- printf "confirm nameOverride, fullnameOverride: Helm would delete the %s %s with all its pods, and start %s without their data.\n" .kind .metadata.name (first $names) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* The manuals leave the durable mode in two upgrades, of which the first keeps the quorum. They also replace `mode: persistent`
with individual values, to get `everysec`. */}}
{{- define "redis-hive.changes.mode" -}}
{{- $new := .root.Values }}{{ $old := .old -}}
{{- $hasQuorum := gt (int $new.quorum) 1 -}}
{{- $syncsAlways := get $old "persistence.appendfsync" -}}
{{- $losesCopies := and $old.syncReplicas (not (int $new.syncReplicas)) -}}
{{- if and $losesCopies (not $new.mode) (or $old.mode (not $hasQuorum)) -}}
{{- printf "confirm mode (now %s): without `mode`, or `quorum` and `syncReplicas`, the hive would change to the available mode, in which a crash can lose acknowledged writes.\n" ($old.mode | default (empty $syncsAlways | ternary "durable" "persistent")) -}}
{{- else if and $losesCopies (not $new.mode) -}}
{{- println "warn syncReplicas is no longer set, so a crash can lose acknowledged writes." -}}
{{- else if and $old.quorum (not $hasQuorum) -}}
{{- println "warn the hive no longer has a quorum, so a network partition can produce two masters." -}}
{{- else if and $new.mode (eq (int $new.syncReplicas) 1) (gt (int $old.syncReplicas) 1) -}}
{{- printf "confirm syncReplicas (now %s): acknowledged writes would only survive the loss of one pod.\n" $old.syncReplicas -}}
{{- end -}}
{{- if and $syncsAlways $new.persistence.enabled (not (include "redis-hive.syncsAlways" (list $new.persistence.appendfsync $new.redis.config))) -}}
{{- $level := or (not (empty $new.shards)) (eq (toString $old.mode) "") | ternary "confirm" "warn" -}}
{{- println $level "persistence.appendfsync changes from always to everysec, so the last seconds of writes can be lost if all pods crash." -}}
{{- end -}}
{{- end -}}

{{/* Only the hook can see whether a draining shard is empty. */}}
{{- define "redis-hive.changes.shards" -}}
{{- $new := .root.Values -}}
{{- if lt (add $new.shards $new.drainingShards) (int64 .old.shards) -}}
{{- $flag := include "redis-hive.setFlag" (list .root (print "drainingShards=" (sub .old.shards $new.shards))) -}}
{{- printf "confirm shards (now %s): Helm would delete the pods of shards that may have keys, or get some at any moment. To shrink the cluster, first drain them with `%s`: docs/cluster/resize.md#remove-shards\n" .old.shards $flag -}}
{{- end -}}
{{- if lt (int $new.nodesPerShard) (int .old.nodesPerShard) -}}
{{- printf "warn nodesPerShard falls from %s to %d, so each shard has fewer copies of its data.\n" .old.nodesPerShard (int $new.nodesPerShard) -}}
{{- end -}}
{{- end -}}

{{/* A lower limit need not be the default: a values file may lack what was raised with `--set` in an emergency. */}}
{{- define "redis-hive.changes.memory" -}}
{{- $redis := .root.Values.redis -}}
{{- $limits := dict "old" (include "redis-hive.existing.memoryLimit" .pod) "template" (include "redis-hive.existing.memoryLimit" .template) "new" $redis.resources.limits.memory -}}
{{- $bytes := dict -}}
{{- range $which, $limit := $limits -}}
{{- $_ := include "redis-hive.bytes" (dict "name" "redis.resources.limits.memory" "quantity" (default "1Pi" $limit)) | int64 | set $bytes $which -}}
{{- end -}}
{{- $old := include "redis-hive.givenMaxmemory" (dict "Values" (dict "redis" (dict "config" (get .old "redis.config")))) | int64 | default $bytes.template -}}
{{- $new := include "redis-hive.maxmemory" .root | int64 -}}
{{- $isDefault := and (eq (int $redis.maxmemoryPercent) 50) (not (include "redis-hive.givenMaxmemory" .root)) -}}
{{- /* An autoscaler may have raised the limit in the pod alone. */ -}}
{{- if lt $bytes.new (min $bytes.old $bytes.template) -}}
{{- /* A release that cannot start because no Kubernetes node has room needs less memory. */ -}}
{{- $lacksRoom := false }}{{ $isReady := false -}}
{{- range .pods }}{{ range .status.conditions -}}
{{- $lacksRoom = or $lacksRoom (contains "Insufficient" (toString .message)) -}}
{{- $isReady = or $isReady (and (eq .type "Ready") (eq .status "True")) -}}
{{- end }}{{ end -}}
{{- $level := and $lacksRoom (not $isReady) | ternary "warn" "confirm" -}}
{{- printf "%s redis.resources.limits.memory falls from %s to %v. If the data does not fit, Redis evicts keys, refuses writes, or is killed.\n" $level (default "no limit" $limits.old) $limits.new -}}
{{- else if and $isDefault (trim (get .old "redis.config")) (lt $new $old) (gt (mul 2 $old) $bytes.template) -}}
{{- printf "confirm redis.config, redis.maxmemoryPercent: maxmemory would fall from %dMi to %dMi. If the data does not fit, Redis evicts keys or refuses writes.\n" (div $old 1048576) (div $new 1048576) -}}
{{- end -}}
{{- end -}}

{{/* Pods without a common password cannot replicate, and sidecars without a common secret elect two masters. In a rotation,
the old and the new lines overlap. */}}
{{- define "redis-hive.changes.password" -}}
{{- $root := .root }}{{ $auth := $root.Values.auth }}{{ $volume := .old.secret -}}
{{- $name := include "redis-hive.secretName" $root -}}
{{- $secret := and $volume (lookup "v1" "Secret" $root.Release.Namespace $volume.secretName) -}}
{{- if and $secret (not $auth.enabled) -}}
{{- println "confirm auth.enabled (now true): Redis would have no password. The new pods could not join the old ones, so a hive without volumes could lose its data." -}}
{{- else if and .pod.status (not $volume) $auth.enabled (not (or $auth.generate $auth.existingSecret $auth.redisPassword)) -}}
{{- println "confirm auth.enabled (now false): the new pods would have a password, and could not join the old ones, so a hive without volumes could lose its data." -}}
{{- else if and $secret (eq $volume.secretName $name) (not (or $auth.redisPassword $auth.generate)) (include "redis-hive.isRendered" (dict "root" $root "object" $secret)) -}}
{{- printf "confirm auth.redisPassword, auth.hiveSecret: without these values Helm would delete the Secret %s, and no pod could start again. To keep the Secret without them, first run: kubectl annotate secret %s --namespace %s helm.sh/resource-policy=keep\n" $name $name $root.Release.Namespace -}}
{{- else if and $secret .pod.status -}}
{{- $next := lookup "v1" "Secret" $root.Release.Namespace $name -}}
{{- range $item := $volume.items -}}
{{- with get (dict "redis-password" "redisPassword" "hive-secret" "hiveSecret") $item.path -}}
{{- $line := `[^\r\n\x{feff}]+` -}}
{{- $oldLines := regexFindAll $line (dig "data" $item.key "" $secret | b64dec) -1 -}}
{{- $isReplaced := $oldLines -}}
{{- range regexFindAll $line (get $auth . | default (dig "data" (get $auth.keys .) "" $next | b64dec)) -1 -}}
{{- if has . $oldLines }}{{ $isReplaced = false }}{{ end -}}
{{- end -}}
{{- if $isReplaced -}}
{{- $value := empty (get $auth .) | ternary (eq $volume.secretName $name | ternary (print "keys." .) "existingSecret") . -}}
{{- printf "confirm auth.%s: the running pods use the key %s of the Secret %s. The new values do not lead to its contents, so the pods would lock each other out. To change the contents, see docs/operate/rotation.md\n" $value $item.key $volume.secretName -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Values that are set now, and would have their default. Each row has the value, whether it would, and the consequence. */}}
{{- define "redis-hive.changes.values" -}}
{{- $new := .root.Values }}{{ $old := .old }}{{ $tls := $new.tls }}{{ $backup := $new.backup }}{{ $settings := $new.hive.settings -}}
{{- $runsWithTls := and .pod.status $tls.enabled -}}
{{- $apart := "the new pods would not form one hive with the others, so there could be two masters, or an empty one" -}}
{{- $untrusted := "the new pods would not accept the certificate of the old ones, so the rollout would stop halfway" -}}
{{- range list
    (list "minReplicasToWrite" (not (or (int $new.minReplicasToWrite) (int $new.syncReplicas))) "a master without replicas would accept writes")
    (list "hive.settings.sync-reads" (and (int $new.syncReplicas) (not (hasKey $settings "sync-reads"))) "clients could read writes that a failover then loses")
    (list "hive.settings.rescue-dir" (not (or (get $settings "rescue-dir") $backup.enabled)) "the data of a former master would be overwritten without being saved")
    (list "quorum" (and $new.sites.members (eq (int $new.quorum) 1)) "sites.members would have no effect, so this site could elect a master of its own")
    (list "sites.name" (not $new.sites.name) $apart)
    (list "sites.prefix" (not $new.sites.prefix) $apart)
    (list "sites.peers" (not (or $new.sites.peers $new.sites.services)) $apart)
    (list "sites.services" (not (or $new.sites.peers $new.sites.services)) $apart)
    (list "sites.members" (and (or $new.sites.peers $new.sites.services) (gt (int $new.quorum) 1) (not $new.sites.members)) "votes would be counted by address, so a replaced pod could vote twice")
    (list "auth.username" (and .pod.status (not $new.auth.username)) "the old pods could not log in to the new ones")
    (list "applicationProxies.secret" (not (include "redis-hive.hasClientSecret" .root)) "without it or applicationProxies.enabled, the sidecars would no longer ask proxies for a secret")
    (list "networkPolicy.clients" (has (dict "podSelector" dict) $new.networkPolicy.clients) "every pod in the namespace could connect to Redis")
    (list "tls.enabled" (not $tls.enabled) "connections would no longer be encrypted. The rollout would also stop halfway, because pods with and without TLS cannot replicate")
    (list "tls.existingSecret" (and $runsWithTls (not (or $tls.existingSecret $tls.certManager.enabled))) $untrusted)
    (list "tls.serverName" (and $runsWithTls (not $tls.serverName)) $untrusted)
    (list "tls.clientCertificates" (and $tls.enabled (eq $tls.clientCertificates "optional") (not (contains "tls-auth-clients" $new.redis.config))) "Redis would accept clients without a certificate")
    (list "tls.certManager.enabled" (not (or $tls.certManager.enabled $tls.existingSecret)) "the certificate would no longer be renewed")
    (list "tls.certManager.issuerRef" (and $tls.certManager.enabled (not $tls.certManager.issuerRef)) "the certificate would come from a new CA, which no client trusts")
    (list "backup.enabled" (not $backup.enabled) "no more backups would be written to the volume")
    (list "backup.schedule" (not $backup.schedule) "no more backups would be written to the volume")
    (list "backup.keep" (and (or $backup.enabled $backup.schedule) (eq (int $backup.keep) 28) (gt (get $old "backup.keep" | int) 28)) "all but the newest 28 backups would be deleted")
    (list "backup.objectStorage.enabled" (not $backup.objectStorage.enabled) "no more backups would be uploaded")
    (list "backup.objectStorage.prefix" (and $backup.objectStorage.enabled (not $backup.objectStorage.prefix)) "backups would go to another folder, where they could replace those of another release") -}}
{{- $value := get $old (first .) -}}
{{- if and $value (index . 1) }}{{ printf "confirm %s (now %s): %s.\n" (first .) (kindIs "bool" $value | ternary "set" $value) (last .) }}{{ end -}}
{{- end -}}
{{- if and $runsWithTls (not (get $old "tls.enabled")) -}}
{{- println "confirm tls.enabled (now false): the rollout would stop halfway, because pods with and without TLS cannot replicate. Move the data to a new release with TLS instead: docs/connect/tls.md" -}}
{{- end -}}
{{- range list
    (list "backup.restore" $backup.restore "the hive starts empty if all its pods lose their data")
    (list "hive.settings.standby-of" (get $settings "standby-of") "this hive does not copy another site, and may accept writes of its own")
    (list "persistence.waitForAllVolumes" $new.persistence.waitForAllVolumes "the hive may start from a quorum of its volumes") -}}
{{- if and (get $old (first .)) (not (index . 1)) }}{{ printf "warn %s is no longer set, so %s.\n" (first .) (last .) }}{{ end -}}
{{- end -}}
{{- range $old.users }}{{ if not (get $new.users .) }}{{ printf "warn users.%s is no longer set, so that user cannot log in any more.\n" . }}{{ end }}{{ end -}}
{{- end -}}

{{/* Kubernetes would refuse another claim template, but only after Helm has changed the other objects. */}}
{{- define "redis-hive.changes.volumes" -}}
{{- $new := .root.Values -}}
{{- $names := include "redis-hive.workloadNames" .root | fromJsonArray -}}
{{- $set := dict }}{{ range reverse .workloads }}{{ if has .metadata.name $names }}{{ $set = . }}{{ end }}{{ end -}}
{{- $claim := dig "spec" "volumeClaimTemplates" list $set | first | default dict | dig "spec" dict -}}
{{- $hasVolumes := or $claim (and .pod (include "redis-hive.existing.hasClaim" .pod)) | empty | not -}}
{{- if and $new.shards (or $set .pod) (ne $hasVolumes $new.persistence.enabled) -}}
{{- printf "refuse persistence.enabled (now %t): a running cluster cannot switch its volumes on or off. To make that change, restore a backup into a new cluster: docs/cluster/backup.md#restore\n" $hasVolumes -}}
{{- else if eq (toString $set.kind) "StatefulSet" -}}
{{- $old := include "redis-hive.describeClaim" $claim -}}
{{- $wanted := include "redis-hive.describeVolumes" .root -}}
{{- if ne $old $wanted -}}
{{- printf "refuse persistence: the pods have %s, and Kubernetes cannot change that to %s in an upgrade. If you mean to make that change, put `%s` before your command, and leave out --wait: docs/operate/volumes.md\n" $old $wanted (include "redis-hive.changeVolumes" .root) -}}
{{- end -}}
{{- end -}}
{{- end -}}
