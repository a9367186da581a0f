# Two pods of twemproxy behind the Service `shards`. Their settings contain the password, so they come from a Secret.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: twemproxy
spec:
  replicas: 2
  selector:
    matchLabels: {app.kubernetes.io/name: twemproxy}
  template:
    metadata:
      labels: {app.kubernetes.io/name: twemproxy}
    spec:
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: twemproxy}
      containers:
        - name: twemproxy
          image: registry.example.com/twemproxy:0.5.0
          args: [--conf-file=/settings/twemproxy.yml, --stats-addr=127.0.0.1]
          ports:
            - {name: tcp-redis, containerPort: 6379}
          readinessProbe:
            tcpSocket: {port: tcp-redis}
          resources:
            requests: {cpu: 100m, memory: 64Mi}
            limits: {memory: 256Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: settings, mountPath: /settings, readOnly: true}
      volumes:
        - name: settings
          secret: {secretName: twemproxy, defaultMode: 0440}
---
apiVersion: v1
kind: Service
metadata:
  name: shards
spec:
  selector: {app.kubernetes.io/name: twemproxy}
  ports:
    - {name: tcp-redis, port: 6379, targetPort: tcp-redis}
