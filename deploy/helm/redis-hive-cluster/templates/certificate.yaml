{{- include "redis-hive.defaults" . }}
{{- if .Values.tls.certManager.enabled }}
{{- /* The certificate has these wildcards before any pod announces a name, and they stay the same in a resize. */}}
{{- $names := list (include "redis-hive-cluster.innerHostname" .) .Values.external.hostname | compact }}
{{- $wildcards := list }}
{{- range $names }}{{ $wildcards = append $wildcards (regexReplaceAll `^[^.]*\{pod\}[^.]*` . "*") }}{{ end }}
{{- /* A wildcard for the Services of the pods would also cover all other Services of the namespace. */}}
{{- $services := list }}
{{- if include "redis-hive-cluster.needsPodServices" . }}
{{- range $shard := include "redis-hive-cluster.shardCount" . | int | until }}
{{- range int $.Values.nodesPerShard | until }}
{{- $pod := printf "%s-%d-%d" (include "redis-hive.fullname" $) $shard . }}
{{- $services = include "redis-hive-cluster.serviceHostname" $ | replace "{pod}" $pod | append $services }}
{{- end }}
{{- end }}
{{- end }}
{{- include "redis-hive.certificates" (dict "root" . "services" (list "") "names" (concat $wildcards $services)) }}
{{- end }}
