{{/* Refuses a change of the members that the running pods would not survive, and names the next step. Nodes only
count for each other if their lists differ by one member, and a pod may only go when no node has it on its list. */}}
{{- define "redis-hive.checks.members" -}}
{{- $name := include "redis-hive.fullname" . -}}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace $name -}}
{{- $settings := lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-settings" $name) -}}
{{- $old := dig "data" "HIVE_MEMBERS" "" $settings | splitList "," | compact -}}
{{- $new := include "redis-hive.members" . | splitList "," | compact -}}
{{- $replicas := int .Values.replicas -}}
{{- /* A hive without a ready pod has no clients to protect, and may need any change. */ -}}
{{- if and $old (dig "status" "readyReplicas" 0 $running) -}}
{{- $pods := int $running.spec.replicas -}}
{{- $witness := printf "%s%s-witness-0:witness" .Values.sites.prefix $name -}}
{{- $deleted := ternary list (list $witness) .Values.witness.enabled -}}
{{- range untilStep $replicas $pods 1 }}{{ $deleted = append $deleted (printf "%s%s-%d" $.Values.sites.prefix $name .) }}{{ end -}}
{{- $added := list }}{{ $removed := list }}{{ $needed := list -}}
{{- range $new }}{{ if not (has . $old) }}{{ $added = append $added . }}{{ end }}{{ end -}}
{{- range $old -}}
{{- if and $new (not (has . $new)) }}{{ $removed = append $removed . }}{{ end -}}
{{- if has . $deleted }}{{ $needed = append $needed . }}{{ end -}}
{{- end -}}
{{- $changes := add (len $added) (len $removed) | int -}}
{{- if and (or $changes (lt $replicas $pods)) (ne $running.status.currentRevision $running.status.updateRevision) -}}
{{- fail (printf "replicas: the last rollout is not complete, so the members must not change yet. Wait for `kubectl rollout status statefulset/%s`, or run `helm rollback`" $name) -}}
{{- else if or $needed (gt $changes 1) -}}
{{- $step := printf "replicas=%d" (max $replicas $pods) -}}
{{- if has $witness $old }}{{ $step = printf "%s,witness.enabled=true" $step }}{{ end -}}
{{- if $new -}}
{{- $next := without $old (last (concat $needed $removed)) -}}
{{- if $added }}{{ $next = append $old (first $added) }}{{ end -}}
{{- $step = printf "%s,quorum=%d,sites.members={%s}" $step (add 1 (div (len $next) 2)) (join "," $next) -}}
{{- end -}}
{{- fail (printf "replicas: the hive would have no leader if its members (%s) changed like this in one step. Run this upgrade with `--set '%s'` at its end, wait for the rollout, and then run it again as it is now" (join ", " $old) $step) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* "true" if a hook makes that check before a rollback to this revision. After a plain `helm template`, kubectl would
create the hook's pod. Without a list, the members at other sites would look like pods that the rollback deletes. */}}
{{- define "redis-hive.checksRollback" -}}
{{- $knowsNodes := or (include "redis-hive.members" .) (not (or .Values.sites.peers .Values.sites.services)) -}}
{{- if and $knowsNodes (eq (include "redis-hive.kind" .) "StatefulSet") (.Capabilities.APIVersions.Has "v1/Pod") }}true{{ end -}}
{{- end -}}
