{{/* A volume for each data pod. */}}

{{/* The `spec` of each claim. */}}
{{- define "redis-hive.claim" -}}
{{- $class := coalesce .Values.persistence.storageClass .Values.global.defaultStorageClass .Values.global.storageClass -}}
accessModes: [ReadWriteOnce]
resources:
  requests:
    storage: {{ .Values.persistence.size }}
{{- with $class }}
storageClassName: {{ ternary "" . (eq (toString .) "-") | quote }}
{{- end }}
{{- end -}}

{{/* The fields of the StatefulSet. A claim template can never change, so it has none of the labels that may. Takes a dict:
root, set (the name of the StatefulSet), and claim, its `spec` as text. */}}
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
      {{- .claim | nindent 6 }}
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

{{/* Not empty below half of the advised size. Hives run with that half, and without `lookup`, as under Argo CD, they look like
new ones. So they only get a warning. */}}
{{- define "redis-hive.volumeIsTooSmall" -}}
{{- if lt (include "redis-hive.volumeBytes" . | int64) (mul 4 (include "redis-hive.maxmemory" .)) }}true{{ end -}}
{{- end -}}

{{- define "redis-hive.checks.persistence" -}}
{{- $claim := dict -}}
{{- if .Values.persistence.enabled -}}
{{- $claim = include "redis-hive.claim" . | fromYaml -}}
{{- if eq (include "redis-hive.kind" .) "Deployment" -}}
{{- fail "persistence.enabled: only the pods of a StatefulSet keep their volumes. Move a running hive first: docs/operate/upgrade.md#from-a-deployment-to-a-statefulset" -}}
{{- else if not (include "redis-hive.members" .) -}}
{{- fail "persistence.enabled: with nodes elsewhere it needs sites.members, because after an outage the hive compares the volumes of its members" -}}
{{- end -}}
{{- /* A running hive only gets a warning, because it may need more memory at once, and an upgrade cannot enlarge its volumes. */ -}}
{{- if and (include "redis-hive.volumeIsTooSmall" .) (not (lookup "apps/v1" "StatefulSet" .Release.Namespace (include "redis-hive.fullname" .))) -}}
{{- fail (printf "persistence.size: %s is too little for two append-only files, a full sync and a rescued copy: give %s" .Values.persistence.size (include "redis-hive.advisedVolume" .)) -}}
{{- end -}}
{{- include "redis-hive.checks.claimOwner" (dict "root" . "sets" (list (include "redis-hive.fullname" .)) "replicas" .Values.replicas) -}}
{{- end -}}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace (include "redis-hive.fullname" .) -}}
{{- $old := dig "spec" "volumeClaimTemplates" list . | first | default dict | dig "spec" dict | include "redis-hive.describeClaim" -}}
{{- $new := include "redis-hive.describeClaim" $claim -}}
{{- if ne $old $new -}}
{{- fail (printf "persistence: the hive has %s, and Kubernetes cannot change that to %s in an upgrade. If you did not mean to change the volumes, repeat the `mode` and `persistence` that `helm get values` shows. Otherwise run this upgrade through deploy/kubernetes/change-volumes: docs/operate/volumes.md" $old $new) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Names are cut to 44 characters, so two releases can get the same claims. Kubernetes labels a claim with the selector of
the StatefulSet that created it. Claims that the release uses already are left alone, so that it can still be upgraded.
Takes a dict: root, sets (the names of the StatefulSets), replicas. */}}
{{- define "redis-hive.checks.claimOwner" -}}
{{- $release := .root.Release -}}
{{- $new := list -}}
{{- range $set := .sets -}}
{{- $running := lookup "apps/v1" "StatefulSet" $release.Namespace $set | dig "spec" dict -}}
{{- $used := empty $running.volumeClaimTemplates | ternary 0 (int $running.replicas) -}}
{{- range untilStep $used (int $.replicas) 1 }}{{ $new = append $new (printf "data-%s-%d" $set .) }}{{ end -}}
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
