# Runs `redis-hive proxy` on every node. It listens on the pod's address, so that the scenario can
# be its client.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: proxy
spec:
  selector:
    matchLabels: {app: proxy}
  template:
    metadata:
      labels: {app: proxy}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
        - name: proxy
          image: redis-hive:0.5.0
          args: [proxy, --service=redis-hive-peers.shop, --listen=0.0.0.0:6379]
          readinessProbe:
            tcpSocket: {port: 6379}
