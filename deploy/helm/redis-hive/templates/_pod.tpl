{{/* What data pods and the witness have in common. */}}

{{/* Metadata of a pod. Takes a dict: root, component. */}}
{{- define "redis-hive.podMetadata" -}}
labels:
  {{- include "redis-hive.podLabels" .root | nindent 2 }}
  app.kubernetes.io/component: {{ .component }}
  {{- $download := ternary (include "redis-hive.downloadLabels" .root) "" (eq .component "data") | fromYaml }}
  {{- with mergeOverwrite (dict) $download .root.Values.commonLabels .root.Values.podLabels }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
annotations:
  {{- $isData := eq .component "data" }}
  {{- $opaque := ternary "6379,6380,6381,6390" "6380,6381,6390" $isData }}
  {{- if .root.Values.sentinel.enabled }}
  {{- $opaque = printf "%s,%d" $opaque (int .root.Values.sentinel.port) }}
  {{- end }}
  {{- $own := dict
      "kubectl.kubernetes.io/default-container" (ternary "redis" "hive" $isData)
      "config.linkerd.io/opaque-ports" $opaque
      "checksum/settings" (include "redis-hive.settings" .root | sha256sum) }}
  {{- $own = merge $own (include "redis-hive.scrapeAnnotations" .root | fromYaml) }}
  {{- if $isData }}
  {{- $_ := set $own "checksum/config" (include "redis-hive.configData" .root | sha256sum) }}
  {{- end }}
  {{- mergeOverwrite (dict) .root.Values.commonAnnotations $own .root.Values.podAnnotations | toYaml | nindent 2 }}
{{- end -}}

{{/* The settings of a pod around its containers and volumes. Takes a dict: root, component, and the
values nodeSelector, tolerations, affinity. */}}
{{- define "redis-hive.podSettings" -}}
{{- $values := .root.Values -}}
{{ include "redis-hive.podAccount" . }}
enableServiceLinks: false
# Nearly always unused: it keeps the last copy alive while a big one is being copied.
terminationGracePeriodSeconds: {{ int64 $values.terminationGracePeriodSeconds }}
securityContext:
  runAsNonRoot: true
  {{- range $key := list "runAsUser" "runAsGroup" "fsGroup" }}
  {{- with get $values.security $key }}
  {{ $key }}: {{ int64 . }}
  {{- end }}
  {{- end }}
  {{- if $values.security.fsGroup }}
  fsGroupChangePolicy: OnRootMismatch
  {{- end }}
  seccompProfile:
    type: RuntimeDefault
{{- with $values.imagePullSecrets }}
imagePullSecrets:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- range $key := list "priorityClassName" "runtimeClassName" "schedulerName" }}
{{- with get $values $key }}
{{ $key }}: {{ . | quote }}
{{- end }}
{{- end }}
{{- with $values.hostAliases }}
hostAliases:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with $values.dnsConfig }}
dnsConfig:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .nodeSelector }}
nodeSelector:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .tolerations }}
tolerations:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- with .affinity }}
affinity:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- include "redis-hive.topologySpread" . }}
{{- end -}}

{{/* Adds the terms of `antiAffinity`, which keep the pods of a hive or of a shard on different machines. The topology spread alone
is too weak for that: the scheduler ignores it on machines without a zone, and lets uneven zones or the load of other pods
outweigh it. Takes a dict: root, affinity (the user's), and perhaps surges or shardLabels. */}}
{{- define "redis-hive.affinity" -}}
{{- $affinity := deepCopy .affinity -}}
{{- if ne .root.Values.antiAffinity "none" -}}
{{- $labels := include "redis-hive.selectorLabels" .root | fromYaml -}}
{{- $machine := dict "topologyKey" "kubernetes.io/hostname" -}}
{{- $copies := merge (dict "labelSelector" (dict "matchLabels" (.shardLabels | default $labels))) $machine -}}
{{- $apart := $affinity.podAntiAffinity | default dict -}}
{{- $required := $apart.requiredDuringSchedulingIgnoredDuringExecution | default list -}}
{{- $preferred := $apart.preferredDuringSchedulingIgnoredDuringExecution | default list -}}
{{- if .shardLabels -}}
{{- /* A cluster only survives the death of a machine if most nodes are elsewhere. That is no requirement, which could leave a pod
pending beside a dead machine or a local volume. The scheduler scales the sums of the weights to its full range, so 1 is not weak. */ -}}
{{- $all := merge (dict "labelSelector" (dict "matchLabels" $labels)) $machine -}}
{{- $preferred = prepend $preferred (dict "weight" 1 "podAffinityTerm" $all) -}}
{{- end -}}
{{- if eq .root.Values.antiAffinity "required" -}}
{{- $_ := set $apart "requiredDuringSchedulingIgnoredDuringExecution" (prepend $required $copies) -}}
{{- else -}}
{{- /* As in redis-hive.topologySpread, the old pods of a rollout must not push two new ones onto one machine. */ -}}
{{- if and .surges (semverCompare ">=1.31.0-0" .root.Capabilities.KubeVersion.Version) -}}
{{- $_ := set $copies "matchLabelKeys" (list "pod-template-hash") -}}
{{- end -}}
{{- $preferred = append $preferred (dict "weight" 100 "podAffinityTerm" $copies) -}}
{{- end -}}
{{- with $preferred }}{{ $_ := set $apart "preferredDuringSchedulingIgnoredDuringExecution" . }}{{ end -}}
{{- $_ := set $affinity "podAntiAffinity" $apart -}}
{{- end -}}
{{- toYaml $affinity -}}
{{- end -}}

{{/* Softly over machines and zones, unless the values say otherwise. With one pod more during a rollout only pods of
the new revision count: the old ones, which go, would push two new ones onto one machine. A rollout without such a pod
fills the place that it emptied, and there all nodes count, so that a witness stays apart from the data. */}}
{{- define "redis-hive.topologySpread" -}}
{{- $given := .root.Values.topologySpreadConstraints -}}
{{- $isNew := semverCompare ">=1.29.0-0" .root.Capabilities.KubeVersion.Version -}}
{{- $keys := and $isNew .surges -}}
{{- if kindIs "invalid" $given }}
topologySpreadConstraints:
{{- range list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
  - maxSkew: 1
    topologyKey: {{ . }}
    whenUnsatisfiable: ScheduleAnyway
    labelSelector:
      matchLabels:
        {{- include "redis-hive.selectorLabels" $.root | nindent 8 }}
    {{- if $keys }}
    matchLabelKeys: [pod-template-hash]
    {{- end }}
{{- end }}
{{- else if $given }}
topologySpreadConstraints:
  {{- toYaml $given | nindent 2 }}
{{- end }}
{{- end -}}

{{/* No container may do more than its work. Takes the root. */}}
{{- define "redis-hive.containerSecurity" -}}
{{- $own := dict "allowPrivilegeEscalation" false "readOnlyRootFilesystem" true "capabilities" (dict "drop" (list "ALL")) -}}
securityContext:
  {{- mergeOverwrite $own .Values.containerSecurityContext | toYaml | nindent 2 }}
{{- end -}}

{{/* Redis logs an error for each failed TLS handshake, so the probe speaks TLS too. It sends no secret, and need not verify the
server of its own container. Takes the root. */}}
{{- define "redis-hive.redisLiveness" -}}
{{- $tls := ternary "--tls --insecure --cert /etc/redis-hive-tls/tls.crt --key /etc/redis-hive-tls/tls.key " "" .Values.tls.enabled -}}
# The sidecar watches Redis, and only a restart helps one that hangs: it has not answered anything for five
# minutes. An error is an answer, and so is a closed or refused connection: then this command ends in time.
livenessProbe:
  exec:
    command: [/bin/sh, -c, "$(command -v redis-cli || command -v valkey-cli) {{ $tls }}ping; true"]
  periodSeconds: 30
  timeoutSeconds: 20
  failureThreshold: 11
  terminationGracePeriodSeconds: 5
{{- end -}}

{{/* Image and pull policy of a container. Takes what redis-hive.image takes. */}}
{{- define "redis-hive.imageLines" -}}
image: {{ include "redis-hive.image" . | quote }}
{{- with .image.pullPolicy }}
imagePullPolicy: {{ . }}
{{- end }}
{{- end -}}
