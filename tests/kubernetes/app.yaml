# Runs the application on every node. It is a DaemonSet because a drain does not evict its pods.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: app
spec:
  selector:
    matchLabels: {app: app}
  template:
    metadata:
      labels: {app: app}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
        - name: app
          image: IMAGE
          # The load is low, because the whole cluster may share one machine.
          command: [python3, /app/app.py, /app, "2", "0.04"]
          stdin: true
          env:
            - {name: PYTHONPATH, value: /app/packages.zip}
            - name: REDIS_PASSWORD
              valueFrom: {secretKeyRef: {name: redis-hive, key: redis-password}}
          readinessProbe:
            tcpSocket: {port: 8080}
            periodSeconds: 2
          securityContext:
            runAsUser: 1001
            runAsNonRoot: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
          volumeMounts:
            - {name: app, mountPath: /app}
      volumes:
        - name: app
          configMap: {name: app}
