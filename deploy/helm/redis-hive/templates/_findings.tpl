{{/* The checks that the chart redis-hive-cluster shares. Each prints a line for each mistake and does not fail, because that
chart only warns in an upgrade. */}}
{{- define "redis-hive.findings" -}}
{{- include "redis-hive.findings.aliases" . -}}
{{- include "redis-hive.findings.secret" . -}}
{{- include "redis-hive.findings.include" . -}}
{{- include "redis-hive.findings.labels" . -}}
{{- include "redis-hive.findings.network" . -}}
{{- end -}}

{{/* Two hives of one release must not share their objects or their pods. Shorter names would rename the objects of
hives that work, so only a real collision is refused. `.Release` is the one map that all subcharts share, and each
hive notes its names there. */}}
{{- define "redis-hive.findings.aliases" -}}
{{- $names := dict "fullnameOverride" (include "redis-hive.fullname" .) "nameOverride" (default .Chart.Name .Values.nameOverride) -}}
{{- range $value, $name := $names -}}
{{- $key := printf "redis-hive/%s/%s" $value $name -}}
{{- $owner := get $.Release $key | default $.Template.BasePath -}}
{{- if ne $owner $.Template.BasePath -}}
{{- println (printf "%s: the hives %s and %s would both be called '%s', and would be mixed up. Give each a %s of its own, of at most 44 characters" $value (dir $owner) (dir $.Template.BasePath) $name $value) -}}
{{- end -}}
{{- $_ := set $.Release $key $owner -}}
{{- end -}}
{{- end -}}

{{- define "redis-hive.findings.secret" -}}
{{- if and (or .Values.auth.redisPassword .Values.auth.hiveSecret) .Values.auth.existingSecret -}}
{{- println "auth.existingSecret: a Secret that exists has the password and the secret already; leave auth.redisPassword and auth.hiveSecret empty" -}}
{{- end -}}
{{- end -}}

{{- define "redis-hive.findings.include" -}}
{{- with regexFind `(?im)^[ \t]*["']?include["']?[ \t].*` .Values.redis.config | trim -}}
{{- println (printf "redis.config: '%s': what an included file does to Redis is not checked; write its lines here" .) -}}
{{- end -}}
{{- end -}}

{{- define "redis-hive.findings.labels" -}}
{{- $own := list "app.kubernetes.io/name" "app.kubernetes.io/instance" "app.kubernetes.io/component"
    "app.kubernetes.io/part-of" "app.kubernetes.io/version" "app.kubernetes.io/managed-by" "helm.sh/chart" -}}
{{- range $name := list "commonLabels" "podLabels" -}}
{{- range $key := keys (get $.Values $name) -}}
{{- if has $key $own -}}
{{- println (printf "%s: %s is set by the chart; selectors go by such labels" $name $key) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* The API server refuses a peer that selects nothing, such as `podSelector:` without `{}`. */}}
{{- define "redis-hive.findings.network" -}}
{{- if .Values.networkPolicy.enabled -}}
{{- $all := dict "networkPolicy.clients" .Values.networkPolicy.clients "networkPolicy.metrics" .Values.networkPolicy.metrics -}}
{{- if .Values.applicationProxies.enabled }}{{ $_ := set $all "applicationProxies.from" .Values.applicationProxies.from }}{{ end -}}
{{- range $at, $rule := .Values.networkPolicy.extraIngress }}{{ $_ := set $all (printf "networkPolicy.extraIngress[%d].from" $at) $rule.from }}{{ end -}}
{{- range $at, $rule := .Values.networkPolicy.extraEgress }}{{ $_ := set $all (printf "networkPolicy.extraEgress[%d].to" $at) $rule.to }}{{ end -}}
{{- range $place, $peers := $all -}}
{{- range $at, $peer := $peers -}}
{{- $selects := false -}}
{{- range $peer }}{{ if kindIs "map" . }}{{ $selects = true }}{{ end }}{{ end -}}
{{- if not $selects -}}
{{- println (printf "%s[%d]: it selects nothing: write `podSelector: {}`, with the braces, for all pods of this namespace" $place $at) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
