{{/* Not empty if `auth.generate` has to create the Secret now. Fails where that value could replace or lose passwords in use. */}}
{{- define "redis-hive.generatesSecret" -}}
{{- $auth := .Values.auth -}}
{{- if $auth.generate -}}
{{- $name := include "redis-hive.secretName" . -}}
{{- $namespace := .Release.Namespace -}}
{{- if not $auth.enabled -}}
{{- fail "auth.generate: no Secret is used, because auth.enabled is false. Remove one of the two values" -}}
{{- else if $auth.existingSecret -}}
{{- fail "auth.generate: auth.existingSecret says that you provide the Secret. Set auth.generate=false to use your Secret" -}}
{{- else if or $auth.redisPassword $auth.hiveSecret -}}
{{- fail "auth.generate: auth.redisPassword and auth.hiveSecret already give the contents of the Secret. Set auth.generate=false to use them" -}}
{{- else if not (include "redis-hive.seesKubernetes" .) -}}
{{- fail (printf "auth.generate: here the chart cannot look at Kubernetes to see whether the Secret %s exists (as under Argo CD or `helm template`), so every run would replace the passwords. Set auth.generate=false, which keeps an existing Secret, and create the Secret yourself if there is none: docs/start/install.md#create-the-secret. To preview with Helm or helm-diff, add --dry-run=server, and with helmfile --diff-args=--dry-run=server" $name) -}}
{{- end -}}
{{- with lookup "v1" "Secret" $namespace $name -}}
{{- /* Helm deletes an object that the last revision had and the new one has not. */ -}}
{{- $annotations := .metadata.annotations | default dict -}}
{{- if and $.Release.IsUpgrade (eq (get $annotations "meta.helm.sh/release-name") $.Release.Name) (ne (get $annotations "helm.sh/resource-policy") "keep") -}}
{{- fail (printf "auth.generate: the Secret %s was made from the values of this release, so Helm would delete it in this upgrade. Tell Helm to keep it, and then upgrade again: kubectl annotate secret %s --namespace %s helm.sh/resource-policy=keep" $name $name $namespace) -}}
{{- end -}}
{{- else -}}
{{- include "redis-hive.checks.secretIsUnused" . -}}
true
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Kubernetes would bring a new password into running pods, whose Redis only accepts the old one. */}}
{{- define "redis-hive.checks.secretIsUnused" -}}
{{- $name := include "redis-hive.secretName" . -}}
{{- range $pod := (lookup "v1" "Pod" .Release.Namespace "").items -}}
{{- if and (eq (dig "status" "phase" "" $pod) "Running") (not $pod.metadata.deletionTimestamp) -}}
{{- range $pod.spec.volumes -}}
{{- if and (eq .name "redis-secrets") (eq (dig "secret" "secretName" "" .) $name) -}}
{{- fail (printf "auth.generate: the Secret %s is missing, but the pod %s still runs with its password, so a new password would lock out the sidecars and your applications. Restart no pod, and create the Secret again with the old password: docs/reference/installation.md#the-secret-was-deleted" $name $pod.metadata.name) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
