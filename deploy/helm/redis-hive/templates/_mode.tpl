{{/* Turns `mode` into the values that the other templates read. Helm does not tell a default from an equal value that the user
gave, so the mode overrides both. A second call changes nothing. */}}
{{- define "redis-hive.applyMode" -}}
{{- $values := .Values -}}
{{- if and $values.persistence.enabled (ne $values.mode "persistent") -}}
{{- fail (printf "persistence.enabled: the %s mode has no volumes. For a hive with volumes, set mode=persistent, or leave mode out to combine the values yourself" $values.mode) -}}
{{- end -}}
{{- if eq $values.mode "available" -}}
{{- if gt (int $values.syncReplicas) 0 -}}
{{- fail "syncReplicas: in the available mode, no write waits for a replica. Set mode=durable, or remove syncReplicas" -}}
{{- end -}}
{{- else -}}
{{- include "redis-hive.checks.durableMode" . -}}
{{- $voters := len $values.sites.members | default (add $values.replicas (ternary 1 0 $values.witness.enabled)) -}}
{{- $_ := set $values "kind" "StatefulSet" -}}
{{- $_ := set $values "syncReplicas" (max 1 $values.syncReplicas) -}}
{{- if eq (int $values.quorum) 1 }}{{ $_ := set $values "quorum" (add1 (div $voters 2)) }}{{ end -}}
{{- if eq $values.mode "persistent" -}}
{{- $_ := set $values.persistence "enabled" true -}}
{{- $_ := set $values.persistence "appendfsync" "always" -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Refuses the values with which the durable or the persistent mode could not keep its promise. */}}
{{- define "redis-hive.checks.durableMode" -}}
{{- $values := .Values -}}
{{- $mode := $values.mode -}}
{{- $servers := int $values.replicas -}}
{{- with $values.sites.members -}}
{{- $servers = 0 -}}
{{- range . }}{{ if not (hasSuffix ":witness" .) }}{{ $servers = add1 $servers }}{{ end }}{{ end -}}
{{- end -}}
{{- if and (or $values.sites.peers $values.sites.services) (not $values.sites.members) -}}
{{- fail (printf "sites.members: the %s mode computes the quorum from the pods at all sites, so list their names in sites.members" $mode) -}}
{{- else if lt $servers 2 -}}
{{- fail (printf "%s: in the %s mode a second Redis confirms each write, so the hive needs at least 2 pods with a Redis. Give it 3, so that writes continue while one pod is down" (empty $values.sites.members | ternary "replicas" "sites.members") $mode) -}}
{{- else if ge (int $values.syncReplicas) $servers -}}
{{- fail (printf "syncReplicas: %d replicas cannot confirm a write, because the hive has only %d beside its master" (int $values.syncReplicas) (sub $servers 1)) -}}
{{- else if eq (toString (get $values.hive.settings "sync-mode")) "preferred" -}}
{{- fail (printf "hive.settings.sync-mode: with `preferred`, the master may acknowledge writes that no replica has, which the %s mode rules out. Remove the setting, or leave mode out to combine the values yourself" $mode) -}}
{{- else if eq $values.kind "Deployment" -}}
{{- fail (printf "kind: the %s mode needs a StatefulSet, because pods vote by name, and the pods of a Deployment have no fixed names. For a new hive, set kind=StatefulSet. Move a running Deployment first: docs/operate/upgrade.md#from-a-deployment-to-a-statefulset" $mode) -}}
{{- else if eq $values.kind "auto" -}}
{{- if not (include "redis-hive.seesKubernetes" .) -}}
{{- fail (printf "kind: the %s mode needs a StatefulSet, and here the chart cannot look at Kubernetes to see what runs (as under Argo CD or `helm template`). If the hive is new or already a StatefulSet, set kind=StatefulSet. If it runs as a Deployment, that change would stop all pods at once and lose the data, so move the pods first: docs/operate/upgrade.md#from-a-deployment-to-a-statefulset. To preview with Helm or helm-diff, add --dry-run=server, and with helmfile --diff-args=--dry-run=server" $mode) -}}
{{- end -}}
{{- end -}}
{{- end -}}
