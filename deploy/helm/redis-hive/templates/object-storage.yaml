{{- include "redis-hive.defaults" . }}
{{- define "redis-hive.fetch" -}}
args: [backup, /backup/dump.rdb]
env:
  - {name: HIVE_HTTP, value: {{ include "redis-hive.fullname" . }}-upload}
  - {name: HIVE_SECRET_FILE, value: /etc/redis-hive-secrets/hive-secret}
volumeMounts:
  - {name: hive-secrets, mountPath: /etc/redis-hive-secrets, readOnly: true}
volumes:
  {{- include "redis-hive.secretVolume" (dict "root" . "name" "hive-secrets" "files" (list "hive-secret")) | nindent 2 }}
{{- end }}
{{- include "redis-hive.objectStorage" (dict "root" . "fetch" (include "redis-hive.fetch" . | fromYaml)) }}
{{- if .Values.backup.objectStorage.enabled }}
---
# The job gets the data here. The Service of the peers also leads to a witness, and to pods that are not ready.
apiVersion: v1
kind: Service
metadata:
  {{- include "redis-hive.metadata" (dict "root" . "suffix" "-upload") | nindent 2 }}
spec:
  type: ClusterIP
  {{- with include "redis-hive.ipFamilies" . }}
  {{- . | nindent 2 }}
  {{- end }}
  selector:
    {{- include "redis-hive.selectorLabels" . | nindent 4 }}
    app.kubernetes.io/component: data
  ports:
    - {name: tcp-http, port: 6391, targetPort: http, protocol: TCP}
{{- end }}
