{{/* ServiceAccounts, for both charts. No pod talks to Kubernetes, so there is never a Role. */}}

{{/* Empty if there is none. Takes a dict: root; account, its values; and perhaps suffix, for the default name. */}}
{{- define "redis-hive.serviceAccountName" -}}
{{- if .account.name }}{{ .account.name }}{{ else if .account.create }}{{ include "redis-hive.fullname" .root }}{{ default "" .suffix }}{{ end -}}
{{- end -}}

{{/* The object, if the chart creates it. Takes the same dict. */}}
{{- define "redis-hive.serviceAccount" -}}
{{- if .account.create }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- $metadata := include "redis-hive.metadata" (dict "root" .root "labels" .account.labels "annotations" .account.annotations) | fromYaml }}
  {{- set $metadata "name" (include "redis-hive.serviceAccountName" .) | toYaml | nindent 2 }}
automountServiceAccountToken: {{ default false .account.automountServiceAccountToken }}
{{- end }}
{{- end -}}

{{/* The lines of a pod. Takes a dict: root, and perhaps account, with the name and mountsToken of a pod's own ServiceAccount. */}}
{{- define "redis-hive.podAccount" -}}
{{- $shared := .root.Values.serviceAccount -}}
{{- $own := .account | default (dict "mountsToken" $shared.automountServiceAccountToken) -}}
automountServiceAccountToken: {{ default false $own.mountsToken }}
{{- with $own.name | default (include "redis-hive.serviceAccountName" (dict "root" .root "account" $shared)) }}
serviceAccountName: {{ quote . }}
{{- /* Kubernetes fills in this older field, and restores the name from it. Helm only removes what it has set, so after a
rollback the pods would still need the deleted ServiceAccount. */}}
serviceAccount: {{ quote . }}
{{- end }}
{{- end -}}
