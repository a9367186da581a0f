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
          image: IMAGE
          args: [proxy, --service=redis-hive-peers.NAMESPACE, --listen=0.0.0.0:6379]
          securityContext:
            runAsUser: 1001
            runAsNonRoot: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
          readinessProbe:
            tcpSocket: {port: 6379}
