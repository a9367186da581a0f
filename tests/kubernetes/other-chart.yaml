# A Redis as other charts run it: with another user, and its files in the root of a volume.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: old-redis
spec:
  accessModes: [ReadWriteOnce]
  resources: {requests: {storage: 8Gi}}
---
apiVersion: v1
kind: Pod
metadata:
  name: old-redis
spec:
  securityContext: {runAsUser: 1001, runAsGroup: 1001, fsGroup: 1001}
  containers:
    - name: redis
      image: IMAGE
      # With a dump.rdb beside the AOF, the hive would wait until a person has chosen between them.
      command: [redis-server, --dir, /data, --appendonly, "yes", --save, ""]
      securityContext:
        runAsNonRoot: true
        allowPrivilegeEscalation: false
        capabilities: {drop: [ALL]}
        seccompProfile: {type: RuntimeDefault}
      readinessProbe:
        tcpSocket: {port: 6379}
        periodSeconds: 1
      volumeMounts:
        - {name: data, mountPath: /data}
  volumes:
    - name: data
      persistentVolumeClaim: {claimName: old-redis}
