{{/* The names and ports under which clients reach the pods. A pattern of names has `{pod}` for the name of the pod. */}}

{{- define "redis-hive-cluster.innerHostname" -}}
{pod}.{{ include "redis-hive.fullname" . }}-peers.{{ .Release.Namespace }}.svc.{{ .Values.tls.certManager.clusterDomain }}
{{- end -}}

{{- define "redis-hive-cluster.serviceHostname" -}}
{pod}.{{ .Release.Namespace }}.svc.{{ .Values.tls.certManager.clusterDomain }}
{{- end -}}

{{/* Empty unless the pods need the Services of `podServices`. After that value is switched off, old pods still announce them
until the rollout ends, so a later upgrade removes them. A rollout replaces the pod with the ordinal 0 last. */}}
{{- define "redis-hive-cluster.needsPodServices" -}}
{{- if .Values.podServices.enabled -}}
true
{{- else if and (not .Values.external.enabled) (lookup "v1" "Service" .Release.Namespace (printf "%s-0-0" (include "redis-hive.fullname" .))) -}}
{{- $announced := include "redis-hive-cluster.serviceHostname" . | replace "{pod}" "$(HIVE_POD_NAME)" | quote -}}
{{- range include "redis-hive-cluster.shardCount" . | int | until -}}
{{- $pod := lookup "v1" "Pod" $.Release.Namespace (printf "%s-%d-0" (include "redis-hive.fullname" $) .) -}}
{{- if contains $announced (toJson $pod) }}true{{ end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* The pattern of the names in redirects; empty if they have addresses. */}}
{{- define "redis-hive-cluster.hostname" -}}
{{- if .Values.external.enabled -}}
{{- .Values.external.hostname -}}
{{- else if .Values.podServices.enabled -}}
{{- include "redis-hive-cluster.serviceHostname" . -}}
{{- else if .Values.hostnames.enabled -}}
{{- include "redis-hive-cluster.innerHostname" . -}}
{{- end -}}
{{- end -}}

{{/* The port of the pod with the ordinal 0; empty without a port for each pod. Takes a dict: root, shard. */}}
{{- define "redis-hive-cluster.firstPort" -}}
{{- with .root.Values.external -}}
{{- if and .enabled .firstPort }}{{ add .firstPort (mul 10 $.shard) }}{{ end -}}
{{- end -}}
{{- end -}}

{{/* The highest port of a pod. */}}
{{- define "redis-hive-cluster.lastPort" -}}
{{- add .Values.external.firstPort (mul 10 (sub (include "redis-hive-cluster.shardCount" .) 1)) .Values.nodesPerShard -1 -}}
{{- end -}}

{{- define "redis-hive-cluster.checks.hostnames" -}}
{{- $config := .Values.redis.config -}}
{{- with regexFind `(?im)^[ \t]*["']?cluster-announce-client-ipv[46]` $config -}}
{{- fail (printf "redis.config: remove %s: the cluster never forms with it. For clients outside of Kubernetes, set external.enabled" (trim .)) -}}
{{- end -}}
{{- if or .Values.external.enabled .Values.podServices.enabled .Values.hostnames.enabled -}}
{{- with regexFind `(?im)^[ \t]*["']?cluster-(preferred-endpoint-type|announce-(hostname|(client-)?(tls-)?port))` $config -}}
{{- fail (printf "redis.config: remove %s: with podServices.enabled, hostnames.enabled or external.enabled, the chart decides what redirects contain" (trim .)) -}}
{{- end -}}
{{- end -}}
{{- with .Values.external.hostname -}}
{{- $longest := replace "{pod}" (printf "%s-63-8" (include "redis-hive.fullname" $)) . -}}
{{- $label := "[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?" -}}
{{- if or (gt (len $longest) 253) (not (regexMatch (printf `^%s(\.%s)*$` $label $label) $longest)) -}}
{{- fail (printf "external.hostname: '%s' gives names like '%s', which DNS does not allow. Give small letters, digits, '-' and {pod}, at most 63 characters between dots, and no port" . $longest) -}}
{{- else if and $.Values.tls.certManager.enabled (regexMatch `\..*\{pod\}|^[^.]*\{pod\}[^.]*$` .) -}}
{{- fail (printf "external.hostname: no wildcard certificate covers '%s'. Put {pod} before the first dot, as in {pod}.redis.example.com" .) -}}
{{- end -}}
{{- end -}}
{{- if .Values.external.enabled }}{{ include "redis-hive-cluster.checks.external" . }}{{ end -}}
{{- include "redis-hive-cluster.checks.redirects" . -}}
{{- end -}}

{{- define "redis-hive-cluster.checks.external" -}}
{{- $external := .Values.external -}}
{{- include "redis-hive.checks.service" (dict "place" "external" "service" $external) -}}
{{- if not $external.hostname -}}
{{- fail "external.hostname: give the name under which clients reach a pod, such as {pod}.redis.example.com" -}}
{{- else if $external.firstPort -}}
{{- /* The start script refuses a server whose image has another name. */ -}}
{{- $image := .Values.redis.image -}}
{{- $isValkey := contains "valkey" (base $image.repository) -}}
{{- $isOld := and (not $image.digest) (regexMatch `^v?[1-8]([.-]|$)` $image.tag) -}}
{{- if ternary $isOld (contains "redis" (base $image.repository)) $isValkey -}}
{{- fail (printf "external.firstPort: only Valkey 9 or later can announce a port for each pod, and redis.image is %s. Change the image, or leave firstPort out and put {pod} into external.hostname" (include "redis-hive.image" (dict "image" $image))) -}}
{{- else if gt (include "redis-hive-cluster.lastPort" . | int) 65535 -}}
{{- fail (printf "external.firstPort: the last pod would get the port %s, and 65535 is the highest. Each shard takes ten ports" (include "redis-hive-cluster.lastPort" .)) -}}
{{- end -}}
{{- else if not (contains "{pod}" $external.hostname) -}}
{{- fail (printf "external.hostname: all pods would be %s:6379, so no redirect could lead to one of them. Put {pod} into the name, or set external.firstPort" $external.hostname) -}}
{{- else if eq $external.type "NodePort" -}}
{{- fail "external.type: a pod cannot announce a node port that Kubernetes chooses. Set external.firstPort, such as 30000" -}}
{{- end -}}
{{- end -}}

{{/* What a pod announces: addresses, names or ports. Takes its `spec`. */}}
{{- define "redis-hive-cluster.announces" -}}
{{- $names := list -}}
{{- range .initContainers }}{{ range .env }}{{ $names = append $names .name }}{{ end }}{{ end -}}
{{- if has "REDIS_ANNOUNCE_PORT" $names }}ports{{ else if has "HIVE_ANNOUNCE_HOSTNAME" $names }}names{{ else }}addresses{{ end -}}
{{- end -}}

{{/* Valkey puts the port of a pod behind its address too, where nothing listens. So no pod may have such a port while another
pod has no name. A rollout replaces the pod with the ordinal 0 last. */}}
{{- define "redis-hive-cluster.checks.redirects" -}}
{{- with dig "spec" "template" "spec" dict (include "redis-hive-cluster.runningShard" . | fromJson) -}}
{{- $new := (include "redis-hive-cluster.pod" (dict "root" $ "shard" 0) | fromYaml).spec | include "redis-hive-cluster.announces" -}}
{{- $old := include "redis-hive-cluster.announces" . -}}
{{- $clashing := get (dict "ports" "addresses" "addresses" "ports") $new -}}
{{- if eq $old $clashing -}}
{{- fail "external.firstPort: a running cluster cannot change directly between addresses and a port for each pod, because redirects would lead to closed ports. First upgrade with hostnames.enabled=true and external.enabled=false, and wait for that rollout" -}}
{{- else if and $clashing (eq $old "names") -}}
{{- range include "redis-hive-cluster.shardCount" $ | int | until -}}
{{- $pod := lookup "v1" "Pod" $.Release.Namespace (printf "%s-%d-0" (include "redis-hive.fullname" $) .) -}}
{{- if and $pod (eq (include "redis-hive-cluster.announces" $pod.spec) $clashing) -}}
{{- fail (printf "external.firstPort: the pod %s still announces %s, so redirects would lead to closed ports. Wait until the last rollout has ended" $pod.metadata.name $clashing) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{- define "redis-hive-cluster.warnings.external" -}}
{{- $external := .Values.external -}}
{{- include "redis-hive.warnings.service" (dict "root" . "service" $external "place" "external" "purpose" "each pod") -}}
{{- if and $external.enabled (eq $external.type "NodePort") -}}
{{- $last := include "redis-hive-cluster.lastPort" . | int -}}
{{- if or (lt (int $external.firstPort) 30000) (gt $last 32767) -}}
{{- printf "external.firstPort: the node ports are %d to %d. By default, Kubernetes only allows 30000 to 32767.\n" (int $external.firstPort) $last -}}
{{- end -}}
{{- if eq $external.externalTrafficPolicy "Local" -}}
{{- println "external.externalTrafficPolicy is Local, so a node port only answers on the machine of its pod. The name must lead there." -}}
{{- end -}}
{{- end -}}
{{- end -}}
