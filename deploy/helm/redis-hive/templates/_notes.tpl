{{/* The Secrets for which the pods wait, and how to create them. */}}
{{- define "redis-hive.notes.secrets" -}}
{{- $name := include "redis-hive.fullname" . -}}
{{- $secret := include "redis-hive.secretName" . -}}
{{- $isProvided := and .Values.auth.enabled (not .Values.auth.redisPassword) -}}
{{ if or .Values.auth.generate (and $isProvided (lookup "v1" "Secret" .Release.Namespace $secret)) }}
The password is in the Secret {{ $secret }}{{ if .Values.auth.generate }}, which no upgrade, rollback or uninstall changes{{ end }}. To print the password:

  kubectl get secret {{ $secret }} --namespace {{ .Release.Namespace }} --output 'jsonpath={.data.{{ replace "." "\\." .Values.auth.keys.redisPassword }}}' | base64 --decode | head -n 1
{{ else if $isProvided }}
The pods start once the Secret {{ $secret }} exists. If you have not created it yet, run:

  umask 077
  printf %s "$(openssl rand -hex 32)" >redis-password
  printf %s "$(openssl rand -hex 32)" >hive-secret
{{- if and .Values.exporter.enabled (include "redis-hive.exporterPasswordsKey" .) }}
  printf '{"{{ include "redis-hive.exporterTarget" . }}": "%s"}' "$(cat redis-password)" >exporter-passwords
{{- end }}
  kubectl create secret generic {{ $secret }} --namespace {{ .Release.Namespace }} \
    --from-file={{ .Values.auth.keys.redisPassword }}=redis-password \
{{- if ne .Values.auth.keys.redisPassword "application-password" }}
    --from-file=application-password=redis-password \
{{- end }}
    --from-file={{ .Values.auth.keys.hiveSecret }}=hive-secret
{{- if and .Values.exporter.enabled (include "redis-hive.exporterPasswordsKey" .) }} \
    --from-file={{ include "redis-hive.exporterPasswordsKey" . }}=exporter-passwords
{{- end }}
{{ end }}
{{- if .Values.tls.certManager.enabled }}
The pods start once cert-manager has issued the Certificate {{ $name }}. Clients need ca.crt of the Secret {{ include "redis-hive.tlsSecretName" . }}.
{{ else if .Values.tls.enabled }}
TLS needs the Secret {{ include "redis-hive.tlsSecretName" . }} with {{ .Values.tls.keys.ca }}, {{ .Values.tls.keys.cert }} and {{ .Values.tls.keys.key }}.
{{ end }}
{{- end -}}
