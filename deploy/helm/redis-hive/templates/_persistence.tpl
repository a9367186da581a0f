{{/* A volume for each data pod. */}}

{{/* The `spec` of each claim. A cluster ignores the class of `global`, because its running claims could not change to it. */}}
{{- define "redis-hive.claim" -}}
{{- $global := empty .Values.shards | ternary .Values.global dict -}}
{{- $class := coalesce .Values.persistence.storageClass $global.defaultStorageClass $global.storageClass -}}
accessModes: [ReadWriteOnce]
resources:
  requests:
    storage: {{ .Values.persistence.size }}
{{- with $class }}
storageClassName: {{ ternary "" . (eq (toString .) "-") | quote }}
{{- end }}
{{- end -}}

{{/* The fields of the StatefulSet. A claim template can never change, so it has none of the labels that may. Takes a dict:
root, and set, the name of the StatefulSet. */}}
{{- define "redis-hive.claimTemplates" -}}
{{- if semverCompare ">=1.27.0-0" .root.Capabilities.KubeVersion.Version -}}
persistentVolumeClaimRetentionPolicy:
  {{- toYaml .root.Values.persistence.retention | nindent 2 }}
{{ end -}}
volumeClaimTemplates:
  - apiVersion: v1
    kind: PersistentVolumeClaim
    metadata:
      {{- include "redis-hive.claimMetadata" . | nindent 6 }}
    spec:
      {{- include "redis-hive.claim" .root | nindent 6 }}
{{- end -}}

{{/* A running StatefulSet keeps the labels and annotations of its claim template, because Kubernetes would refuse a change only
after Helm has applied the other objects. Takes a dict: root, set. */}}
{{- define "redis-hive.claimMetadata" -}}
{{- $source := .root.Values.persistence -}}
{{- range lookup "apps/v1" "StatefulSet" .root.Release.Namespace .set | dig "spec" "volumeClaimTemplates" list -}}
{{- $source = .metadata | default dict -}}
{{- end -}}
{{- $metadata := dict "name" "data" -}}
{{- range $key := list "labels" "annotations" }}{{ with get $source $key }}{{ $_ := set $metadata $key . }}{{ end }}{{ end -}}
{{- toYaml $metadata -}}
{{- end -}}

{{/* Warns of values that redis-hive.claimMetadata has ignored. Takes the same dict. */}}
{{- define "redis-hive.notes.claimMetadata" -}}
{{- $root := .root -}}
{{- $kept := include "redis-hive.claimMetadata" . | fromYaml -}}
{{- range $key, $verb := dict "labels" "label" "annotations" "annotate" -}}
{{- if ne (get $kept $key | default dict | toJson) (get $root.Values.persistence $key | toJson) }}

WARNING: persistence.{{ $key }} was not applied, because Kubernetes cannot change the claim template of an existing StatefulSet.
To change the {{ $key }} of the PersistentVolumeClaims, run:

  kubectl {{ $verb }} pvc --namespace {{ $root.Release.Namespace }} --selector app.kubernetes.io/instance={{ $root.Release.Name }},app.kubernetes.io/name={{ default $root.Chart.Name $root.Values.nameOverride }} --overwrite KEY=VALUE
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Size and class of a claim in words, equal for equal claims. Takes its `spec`, or an empty one for none. */}}
{{- define "redis-hive.describeClaim" -}}
{{- if . -}}
{{- $bytes := include "redis-hive.bytes" (dict "name" "persistence.size" "quantity" .resources.requests.storage) -}}
volumes of {{ div $bytes 1048576 }}Mi{{ if hasKey . "storageClassName" }} in the class '{{ .storageClassName }}'{{ end }}
{{- else -}}
no volumes
{{- end -}}
{{- end -}}

{{/* The same for the claims that the values give. */}}
{{- define "redis-hive.describeVolumes" -}}
{{- and .Values.persistence.enabled (include "redis-hive.claim" . | fromYaml) | include "redis-hive.describeClaim" -}}
{{- end -}}

{{/* All that Kubernetes cannot change in the claim templates, in words. */}}
{{- define "redis-hive.describeClaimTemplates" -}}
{{- include "redis-hive.describeVolumes" . -}}
{{- $set := include "redis-hive.workloadNames" . | fromJsonArray | first -}}
{{- with and .Values.persistence.enabled (omit (include "redis-hive.claimMetadata" (dict "root" . "set" $set) | fromYaml) "name") }} with {{ toJson . }}{{ end -}}
{{- end -}}

{{/* The beginning of a command that changes the volumes. */}}
{{- define "redis-hive.changeVolumes" -}}
deploy/kubernetes/change-volumes -n {{ .Release.Namespace }} {{ include "redis-hive.fullname" . }}
{{- end -}}

{{/* A container for the check before a rollback. Helm would restore the old configuration, and only then fail at the claim
templates. It renders nothing for a rollback, so the kubelet reads the present volumes from the release's ConfigMap. */}}
{{- define "redis-hive.volumesCheck" -}}
- name: volumes
  {{- include "redis-hive.imageLines" (dict "image" .Values.redis.image) | nindent 2 }}
  command:
    - /bin/sh
    - -c
    - |
      [ "${PRESENT:-$WANTED}" != "$WANTED" ] || exit 0
      echo "The pods have $PRESENT, and a rollback cannot change that to $WANTED, so nothing was changed." \
        "Undo your change with helm upgrade instead: docs/operate/volumes.md#no-rollback-across-a-change-of-the-volumes" >&2
      exit 1
  env:
    - {name: WANTED, value: {{ include "redis-hive.describeClaimTemplates" . | quote }}}
    - {name: PRESENT, valueFrom: {configMapKeyRef: {name: {{ include "redis-hive.fullname" . | quote }}, key: helm-volumes, optional: true}}}
  resources:
    {{- toYaml .Values.test.resources | nindent 4 }}
  {{- include "redis-hive.containerSecurity" . | nindent 2 }}
{{- end -}}

{{- define "redis-hive.volumeBytes" -}}
{{- include "redis-hive.bytes" (dict "name" "persistence.size" "quantity" .Values.persistence.size) -}}
{{- end -}}

{{/* The size that a full server needs, in words; empty if the volumes have it. */}}
{{- define "redis-hive.advisedVolume" -}}
{{- $advised := mul 8 (include "redis-hive.maxmemory" .) -}}
{{- if lt (include "redis-hive.volumeBytes" . | int64) $advised -}}
eight times maxmemory, at least {{ div (add $advised 1048575) 1048576 }}Mi
{{- end -}}
{{- end -}}

{{/* One line for the notes; empty if the volumes are large enough. */}}
{{- define "redis-hive.warnings.volumes" -}}
{{- with and .Values.persistence.enabled (include "redis-hive.advisedVolume" .) -}}
{{- $flag := include "redis-hive.setFlag" (list $ (print "persistence.size=" (splitList " " . | last))) -}}
persistence.size is {{ $.Values.persistence.size }}, which a full Redis can fill after a crash. Give {{ . }}. Once all pods are ready, run: {{ include "redis-hive.changeVolumes" $ }} helm upgrade {{ $.Release.Name }} CHART --namespace {{ $.Release.Namespace }} --reuse-values {{ $flag }}
{{- end -}}
{{- end -}}

{{/* Not empty below half of the advised size. Hives run with that half, and without `lookup`, as under Argo CD, they look like
new ones. So they only get a warning. */}}
{{- define "redis-hive.volumeIsTooSmall" -}}
{{- if lt (include "redis-hive.volumeBytes" . | int64) (mul 4 (include "redis-hive.maxmemory" .)) }}true{{ end -}}
{{- end -}}

{{- define "redis-hive.checks.persistence" -}}
{{- if .Values.persistence.enabled -}}
{{- if eq (include "redis-hive.kind" .) "Deployment" -}}
{{- fail "persistence.enabled: only the pods of a StatefulSet keep their volumes. Move a running hive first: docs/operate/upgrade.md#from-a-deployment-to-a-statefulset" -}}
{{- else if not (include "redis-hive.members" .) -}}
{{- fail "persistence.enabled: with nodes elsewhere it needs sites.members, because after an outage the hive compares the volumes of its members" -}}
{{- end -}}
{{- /* A running hive only gets a warning, because it may need more memory at once, and an upgrade cannot enlarge its volumes. */ -}}
{{- if and (include "redis-hive.volumeIsTooSmall" .) (not (lookup "apps/v1" "StatefulSet" .Release.Namespace (include "redis-hive.fullname" .))) -}}
{{- fail (printf "persistence.size: %s is too little for two append-only files, a full sync and a rescued copy: give %s" .Values.persistence.size (include "redis-hive.advisedVolume" .)) -}}
{{- end -}}
{{- include "redis-hive.checks.claimOwner" . -}}
{{- end -}}
{{- end -}}

{{/* Names are cut to 44 characters, so two releases can get the same claims. Kubernetes labels a claim with the selector of
the StatefulSet that created it. Claims that the release uses already are left alone, so that it can still be upgraded. */}}
{{- define "redis-hive.checks.claimOwner" -}}
{{- $release := .Release -}}
{{- $new := list -}}
{{- range $set := include "redis-hive.workloadNames" . | fromJsonArray -}}
{{- $running := lookup "apps/v1" "StatefulSet" $release.Namespace $set | dig "spec" dict -}}
{{- $used := empty $running.volumeClaimTemplates | ternary 0 (int $running.replicas) -}}
{{- range untilStep $used ($.Values.nodesPerShard | default $.Values.replicas | int) 1 }}{{ $new = append $new (printf "data-%s-%d" $set .) }}{{ end -}}
{{- end -}}
{{- $foreign := list }}{{ $owners := list -}}
{{- if $new -}}
{{- range (lookup "v1" "PersistentVolumeClaim" $release.Namespace "").items -}}
{{- $owner := dig "metadata" "labels" "app.kubernetes.io/instance" $release.Name . -}}
{{- if and (has .metadata.name $new) (ne $owner $release.Name) -}}
{{- $foreign = append $foreign .metadata.name }}{{ $owners = append $owners $owner -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- with join " " $foreign -}}
{{- fail (printf "persistence: the PersistentVolumeClaims %s belong to the release %s, and this release would take over their data, because its objects have the same names. Install a new release under another name or fullnameOverride, of at most 44 characters. Only if this release should continue with that data, run: kubectl label pvc --namespace %s --overwrite %s app.kubernetes.io/instance=%s" . (uniq $owners | join ", ") $release.Namespace . $release.Name) -}}
{{- end -}}
{{- end -}}
