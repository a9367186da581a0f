{{- include "redis-hive.defaults" . }}
{{- if .Values.backup.schedule }}
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "redis-hive.metadata" (dict "root" . "suffix" "-backup") | nindent 2 }}
spec:
  schedule: {{ .Values.backup.schedule | quote }}
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      template:
        metadata:
          labels:
            {{- merge (include "redis-hive-cluster.backupLabels" . | fromYaml) .Values.commonLabels | toYaml | nindent 12 }}
        spec:
          restartPolicy: Never
          {{- include "redis-hive.podSettings" (merge (dict "root" .) (pick .Values "nodeSelector" "tolerations")) | nindent 10 }}
          containers:
            - name: backup
              {{- include "redis-hive-cluster.program" . | nindent 14 }}
              args: [cluster, backup, /backup, --keep={{ int .Values.backup.keep }}]
              env:
                {{- include "redis-hive-cluster.env" . | nindent 16 }}
                - {name: HIVE_RETRY_FOR, value: 30s}
                {{- if not .Values.backup.keepLargest }}
                - {name: HIVE_BACKUP_KEEP_LARGEST, value: "off"}
                {{- end }}
              volumeMounts:
                - {name: backup, mountPath: /backup}
                {{- include "redis-hive-cluster.secretMounts" (dict "root" . "secrets" "hive-secrets") | nindent 16 }}
          volumes:
            - name: backup
              {{- toYaml .Values.backup.volume | nindent 14 }}
            {{- include "redis-hive-cluster.secretVolumes" . | nindent 12 }}
{{- end }}
