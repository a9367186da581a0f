{{/* An empty heading or value in the user's file (`services:` with nothing below it) arrives here as null, and Helm
has dropped the default below it. Every template begins with this. */}}
{{- define "redis-hive.defaults" -}}
{{- $defaults := .Files.Get "files/defaults.yaml" | fromYaml -}}
{{- if not $defaults.redis -}}
{{- fail "files/defaults.yaml is no longer a symbolic link: install the chart of a release, or clone with `git clone --config core.symlinks=true`. Flux drops symbolic links from a GitRepository, so give it a packaged chart: docs/reference/installation.md#symbolic-links-in-a-checkout" -}}
{{- end -}}
{{- /* The chart redis-hive-cluster shares this file, and differs in a default. */}}
{{- $defaults = mergeOverwrite $defaults (.Files.Get "files/own-defaults.yaml" | fromYaml) -}}
{{- /* With `--reuse-values --set exporter.enabled=true`, the values of a cluster's older release have nothing else for it. */}}
{{- with .Values.exporter }}{{ if not (or .image .resources) }}{{ $_ := set . "resources" $defaults.exporter.resources }}{{ end }}{{ end -}}
{{- include "redis-hive.fill" (dict "given" .Values "defaults" $defaults) -}}
{{- /* A quota may refuse the pod of `helm test` without resources, and values of an older release have none for it. */}}
{{- if not .Values.test.resources -}}
{{- $_ := set .Values.test "resources" $defaults.test.resources -}}
{{- end -}}
{{- /* The chart computes maxmemory from them. */}}
{{- $redis := .Values.redis -}}
{{- if not $redis.resources -}}
{{- $_ := set $redis "resources" $defaults.redis.resources -}}
{{- else if not $redis.resources.limits -}}
{{- $_ := set $redis.resources "limits" $defaults.redis.resources.limits -}}
{{- end -}}
{{- if .Values.tls.certManager.enabled }}{{ $_ := set .Values.tls "enabled" true }}{{ end -}}
{{- include "redis-hive.inherit" (dict "root" . "defaults" $defaults) -}}
{{- if .Values.mode }}{{ include "redis-hive.applyMode" . }}{{ end -}}
{{- end -}}

{{/* Not empty if `lookup` works. Under Argo CD and `helm template` it returns nothing at all, not even an empty list. */}}
{{- define "redis-hive.seesKubernetes" -}}
{{- if lookup "apps/v1" "StatefulSet" .Release.Namespace "" }}true{{ end -}}
{{- end -}}

{{/* Applies `global` and expands the names of Secrets, so that other templates read plain values. A second call changes
nothing. Takes a dict: root, defaults. */}}
{{- define "redis-hive.inherit" -}}
{{- $values := .root.Values -}}
{{- range $part := list "hive" "redis" "exporter" "backup.objectStorage" -}}
{{- $given := $values }}{{ $default := $.defaults -}}
{{- range splitList "." $part }}{{ $given = index $given . }}{{ $default = index $default . }}{{ end -}}
{{- $image := $given.image -}}
{{- /* A registry that was chosen for one image is the only one known to have it. Behind a chosen one, the name of another
is a folder, as mirrors have them. */ -}}
{{- $registry := trimSuffix "/" $image.registry -}}
{{- $isDefault := eq $registry $default.image.registry -}}
{{- if regexMatch `^([^/]+[.:][^/]+|localhost)/` $image.repository -}}
{{- if or $isDefault (hasPrefix (printf "%s/" $registry) $image.repository) }}{{ $registry = "" }}{{ end -}}
{{- else if and $isDefault $values.global.imageRegistry -}}
{{- $registry = toString $values.global.imageRegistry | trimSuffix "/" -}}
{{- end -}}
{{- $_ := set $image "registry" $registry -}}
{{- if contains "://" (print $registry $image.repository) -}}
{{- fail (printf "%s.image: write the registry without http:// or https://, also in global.imageRegistry" $part) -}}
{{- else if regexMatch `[:@][^/]*$` $image.repository -}}
{{- fail (printf "%s.image.repository: '%s' has a tag or a digest: move it to `tag` or `digest`" $part $image.repository) -}}
{{- end -}}
{{- end -}}
{{- $global := $values.global.imagePullSecrets | default list -}}
{{- if not (kindIs "slice" $global) }}{{ fail "global.imagePullSecrets: give a list of names, or of `{name: ...}`" }}{{ end -}}
{{- $secrets := list -}}
{{- range concat $values.imagePullSecrets $global -}}
{{- $name := . }}{{ if kindIs "map" . }}{{ $name = .name }}{{ end -}}
{{- with include "redis-hive.expandName" (dict "root" $.root "place" "imagePullSecrets" "name" $name) -}}
{{- $secrets = append $secrets (dict "name" .) -}}
{{- end -}}
{{- end -}}
{{- $_ := set $values "imagePullSecrets" (uniq $secrets) -}}
{{- range $part, $key := dict "auth" "existingSecret" "tls" "existingSecret" "applicationProxies" "secret" -}}
{{- $given := dict "root" $.root "place" (printf "%s.%s" $part $key) "name" (index $values $part $key) -}}
{{- $_ := set (get $values $part) $key (include "redis-hive.expandName" $given) -}}
{{- end -}}
{{- end -}}

{{/* The name of a Secret, which a parent chart may give as a template, because its values cannot know the release.
Takes a dict: root, name, and place, the value for the refusal. */}}
{{- define "redis-hive.expandName" -}}
{{- $name := .name | default "" | toString -}}
{{- if contains "{{" $name -}}
{{- $name = tpl $name .root -}}
{{- if not (regexMatch "^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$" $name) -}}
{{- fail (printf "%s: '%s' gives '%s', which is not the name of a Secret. The template sees .Release, .Values.global and the values of this chart" .place .name $name) -}}
{{- end -}}
{{- end -}}
{{- $name -}}
{{- end -}}

{{/* Puts defaults in place of nulls. An empty list stays empty, and below `resources`, `security` and `labels` null
means none. Takes a dict: given, defaults. */}}
{{- define "redis-hive.fill" -}}
{{- $given := .given -}}
{{- range $key, $default := .defaults -}}
{{- $value := index $given $key -}}
{{- if kindIs "invalid" $value -}}
{{- if kindIs "slice" $default -}}
{{- $_ := set $given $key list -}}
{{- else if eq $key "resources" -}}
{{- $_ := set $given $key dict -}}
{{- else -}}
{{- $_ := set $given $key $default -}}
{{- end -}}
{{- else if and (kindIs "map" $default) (not (has $key (list "resources" "security" "labels"))) -}}
{{- include "redis-hive.fill" (dict "given" $value "defaults" $default) -}}
{{- end -}}
{{- end -}}
{{- end -}}
