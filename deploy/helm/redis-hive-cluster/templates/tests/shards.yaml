{{- /* Helm renders this file first, and without the symbolic links there is no shared template that could explain the error. */ -}}
{{- if not (.Files.Get "files/defaults.yaml" | fromYaml).redis }}
{{- fail "the symbolic links of this chart are missing. Flux drops them from a GitRepository, and so can Git on Windows. Use a packaged chart: docs/reference/installation.md#symbolic-links-in-a-checkout" }}
{{- end }}
{{- include "redis-hive.defaults" . }}
{{- if .Values.test.enabled }}
{{- $address := dict "name" "WRITE_AT" "value" (printf "%s:6379" (include "redis-hive.fullname" .)) }}
{{ include "redis-hive.test" (dict "root" . "env" (list $address (dict "name" "SHARDS" "value" (int .Values.shards | toString)))) }}
{{- end }}
