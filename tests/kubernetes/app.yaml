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
          # The image only has links into /host, so Python and app.py come from this machine.
          image: localhost/app:1
          command: [$(PYTHON), $(SCRIPT), redis-hive-write.shop]
          env:
            - name: NODE
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            - name: REDIS_PASSWORD
              valueFrom: {secretKeyRef: {name: redis-hive, key: redis-password}}
          envFrom:
            - configMapRef: {name: app}
          readinessProbe:
            tcpSocket: {port: 8080}
          volumeMounts:
            - {name: host, mountPath: /host, readOnly: true}
      volumes:
        - name: host
          hostPath: {path: /}
