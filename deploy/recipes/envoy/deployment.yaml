# Two pods of Envoy behind the Service `redis-envoy`.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: redis-envoy
spec:
  replicas: 2
  selector:
    matchLabels: {app.kubernetes.io/name: redis-envoy}
  template:
    metadata:
      labels: {app.kubernetes.io/name: redis-envoy}
    spec:
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: redis-envoy}
      containers:
        - name: envoy
          image: docker.io/envoyproxy/envoy:v1.40.0
          command: [envoy, --config-path, /settings/envoy.yaml, --concurrency, "2", --disable-hot-restart]
          env:
            - name: REDIS_PASSWORD
              valueFrom:
                secretKeyRef: {name: redis-hive, key: application-password}
          ports:
            - {name: tcp-redis, containerPort: 6380}
          readinessProbe:
            tcpSocket: {port: tcp-redis}
            periodSeconds: 2
          # 30 s outlast a failover.
          livenessProbe:
            exec:
              command: [bash, /settings/probe]
            periodSeconds: 3
            timeoutSeconds: 3
            failureThreshold: 10
          resources:
            requests: {cpu: 100m, memory: 128Mi}
            limits: {memory: 256Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: settings, mountPath: /settings, readOnly: true}
      volumes:
        - name: settings
          configMap: {name: redis-envoy}
---
apiVersion: v1
kind: Service
metadata:
  name: redis-envoy
spec:
  selector: {app.kubernetes.io/name: redis-envoy}
  ports:
    - {name: tcp-redis, port: 6379, targetPort: tcp-redis}
