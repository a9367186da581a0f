# A pod with redis-cli and the claim of the backups. It ends by itself after a day.
apiVersion: v1
kind: Pod
metadata:
  name: move-in
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  terminationGracePeriodSeconds: 1
  # The values `security` of the chart, so that the cluster can read the files.
  securityContext:
    runAsNonRoot: true
    runAsUser: 65532
    runAsGroup: 65532
    fsGroup: 65532
    seccompProfile: {type: RuntimeDefault}
  containers:
    - name: move-in
      image: docker.io/library/redis:8.2-alpine
      command: [sleep, "86400"]
      env:
        - name: REDISCLI_AUTH
          valueFrom:
            secretKeyRef: {name: move-in, key: password, optional: true}
      resources:
        requests: {cpu: 100m, memory: 64Mi}
        limits: {memory: 512Mi}
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: {drop: [ALL]}
      volumeMounts:
        - {name: backup, mountPath: /backup}
  volumes:
    - name: backup
      persistentVolumeClaim: {claimName: backups}
