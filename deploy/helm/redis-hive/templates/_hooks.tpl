{{/* The pod of a hook. Takes a dict: root, suffix, labels (as text), annotations, spec (its containers and volumes, as text), and
perhaps account, for redis-hive.podAccount. */}}
{{- define "redis-hive.hookPod" -}}
{{- $values := .root.Values -}}
{{- /* Helm and Argo CD pass the kinds that Kubernetes has, and delete a hook's old pod. After a plain `helm template`, kubectl
applies the pod like any object, and Kubernetes refuses to change a pod. So there another pod gets another name, and it has the
tolerations that Kubernetes would add. */ -}}
{{- $isApplied := not (.root.Capabilities.APIVersions.Has "v1/Pod") -}}
{{- $tolerations := $values.tolerations -}}
{{- range and $isApplied $tolerations (list "not-ready" "unreachable") | default list -}}
{{- $tolerations = append $tolerations (dict "key" (print "node.kubernetes.io/" .) "operator" "Exists" "effect" "NoExecute" "tolerationSeconds" 300) -}}
{{- end -}}
{{- $settings := include "redis-hive.podSettings" (dict "root" .root "account" .account "nodeSelector" $values.nodeSelector "tolerations" $tolerations) -}}
{{- $spec := printf "restartPolicy: Never\n%s\n%s" $settings .spec -}}
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "redis-hive.fullname" .root }}{{ .suffix }}{{ if $isApplied }}-{{ sha256sum $spec | trunc 8 }}{{ end }}
  namespace: {{ .root.Release.Namespace | quote }}
  labels:
    {{- merge (fromYaml .labels) $values.commonLabels | toYaml | nindent 4 }}
  annotations:
    {{- $policy := dict "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
    {{- mergeOverwrite (dict) $values.commonAnnotations $policy .annotations | toYaml | nindent 4 }}
spec:
  {{- $spec | nindent 2 }}
{{- end -}}

{{/* The pod that checks an upgrade or a rollback, with its ServiceAccount and NetworkPolicy. Takes a dict: root, action, spec. */}}
{{- define "redis-hive.checkPod" -}}
{{- /* The proxy of a service mesh may never end, and Helm would wait for it. */ -}}
{{- $annotations := dict "helm.sh/hook" (print "pre-" .action) "sidecar.istio.io/inject" "false" "linkerd.io/inject" "disabled" -}}
{{- $labels := include "redis-hive.upgradeCheckLabels" .root -}}
{{- /* A ServiceAccount that this revision creates does not exist before the hook has run, so the check brings its own. */ -}}
{{- $hook := dict "helm.sh/hook" (print "pre-" .action) "helm.sh/hook-weight" "-1" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" -}}
{{- $own := dict "root" .root "suffix" (printf "-%s-check" .action) "account" (set (pick .root.Values.serviceAccount "create" "labels") "annotations" $hook) -}}
{{- $account := dict "name" (include "redis-hive.serviceAccountName" $own) -}}
{{- include "redis-hive.hookPod" (dict "root" .root "suffix" $own.suffix "account" $account "labels" $labels "annotations" $annotations "spec" .spec) -}}
{{- include "redis-hive.serviceAccount" $own -}}
{{- if .root.Values.networkPolicy.enabled }}
---
{{ include "redis-hive.checkPolicy" . }}
{{- end -}}
{{- end -}}

{{/* The objects of `helm test`. Takes a dict: root, and env, the variables that tell test.sh where to write and read. */}}
{{- define "redis-hive.test" -}}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- $hook := dict "helm.sh/hook" "test" "helm.sh/hook-weight" "-1" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded" }}
  {{- include "redis-hive.metadata" (dict "root" .root "suffix" "-test" "annotations" $hook) | nindent 2 }}
data:
  test.sh: |
    {{- .root.Files.Get "files/test.sh" | nindent 4 }}
---
{{- $pod := dict "root" .root "suffix" "-test" "labels" (include "redis-hive.testLabels" .root) "spec" (include "redis-hive.testSpec" .) }}
{{ include "redis-hive.hookPod" (set $pod "annotations" (dict "helm.sh/hook" "test" "helm.sh/hook-weight" "0")) }}
{{- end -}}

{{- define "redis-hive.testSpec" -}}
{{- $env := .env -}}
{{- with .root -}}
{{- $name := include "redis-hive.fullname" . -}}
containers:
  - name: test
    {{- include "redis-hive.imageLines" (dict "image" .Values.redis.image) | nindent 4 }}
    command: [/bin/sh, /etc/redis-hive/test.sh]
    env:
      {{- toYaml $env | nindent 6 }}
      {{- if .Values.auth.enabled }}
      - name: PASSWORD_FILE
        value: /etc/redis-hive-secrets/redis-password
      {{- end }}
      {{- if .Values.tls.enabled }}
      - name: TLS_DIR
        value: /etc/redis-hive-tls
      - name: TLS_NAME
        value: {{ default $name .Values.tls.serverName | quote }}
      {{- end }}
    resources:
      {{- toYaml .Values.test.resources | nindent 6 }}
    {{- include "redis-hive.containerSecurity" . | nindent 4 }}
    volumeMounts:
      - name: test
        mountPath: /etc/redis-hive
        readOnly: true
      {{- if .Values.auth.enabled }}
      - name: redis-secrets
        mountPath: /etc/redis-hive-secrets
        readOnly: true
      {{- end }}
      {{- include "redis-hive.tlsMount" . | nindent 6 }}
volumes:
  - name: test
    configMap:
      name: {{ $name }}-test
      defaultMode: 0444
  {{- if .Values.auth.enabled }}
  {{- include "redis-hive.secretVolume" (dict "root" . "name" "redis-secrets" "files" (list "redis-password")) | nindent 2 }}
  {{- end }}
  {{- if .Values.tls.enabled }}
  {{- include "redis-hive.tlsVolume" . | nindent 2 }}
  {{- end }}
{{- end -}}
{{- end -}}
