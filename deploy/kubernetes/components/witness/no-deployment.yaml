# Makes no pods: it ends those of a witness that is still a Deployment. `kubectl apply` would leave that running beside
# the StatefulSet: a fourth node, and no quorum.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: redis-hive-witness
  labels: &labels
    app.kubernetes.io/name: redis-hive
    app.kubernetes.io/instance: redis-hive
    app.kubernetes.io/part-of: redis-hive
    app.kubernetes.io/component: witness
spec:
  replicas: 0
  selector:
    matchLabels:
      app.kubernetes.io/name: redis-hive
      app.kubernetes.io/instance: redis-hive
      app.kubernetes.io/component: witness
  template:
    metadata:
      labels: *labels
      annotations:
        config.linkerd.io/opaque-ports: "6380,6381,6390"
    spec:
      securityContext:
        runAsNonRoot: true
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: hive
          image: redis-hive:0.5.0
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop: [ALL]
          ports:
            - name: tcp-peer
              containerPort: 6390
              protocol: TCP
          # Other components add to these lists.
          volumeMounts: []
      volumes: []
