{{- include "redis-hive.defaults" . }}
{{- if .Values.tls.certManager.enabled }}
{{- /* The certificate has the names before any pod announces them, and stays the same in a resize. */}}
{{- $names := list (include "redis-hive-cluster.innerHostname" .) .Values.external.hostname | compact }}
{{- $wildcards := list }}
{{- range $names }}{{ $wildcards = append $wildcards (regexReplaceAll `^[^.]*\{pod\}[^.]*` . "*") }}{{ end }}
{{- include "redis-hive.certificates" (dict "root" . "services" (list "") "names" $wildcards) }}
{{- end }}
