apiVersion: apps/v1
kind: Deployment
metadata:
  name: redis-hive
  labels:
    app.kubernetes.io/component: data
spec:
  replicas: 3
  revisionHistoryLimit: 10
  # Of three pods two keep a current copy at every moment of a rollout. maxUnavailable is not 0: old pods
  # that are not ready make way for new ones.
  strategy:
    type: RollingUpdate
    rollingUpdate:
      maxSurge: 1
      maxUnavailable: 1
  # Clients and proxies of the cluster have learned of a new pod before the next old one goes. The rollout of a parallel
  # StatefulSet may ignore this. A stopping node still accepts clients for 5 s then, and the data does not depend on it.
  minReadySeconds: 5
  # A pod whose successor copies much data stops slowly.
  progressDeadlineSeconds: 3600
  selector:
    matchLabels:
      app.kubernetes.io/name: redis-hive
      app.kubernetes.io/instance: redis-hive
      app.kubernetes.io/component: data
  template:
    metadata:
      labels:
        app.kubernetes.io/component: data
      annotations:
        kubectl.kubernetes.io/default-container: redis
        # Linkerd passes on what it cannot tell the protocol of.
        config.linkerd.io/opaque-ports: "6379,6380,6381,6390"
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # Nearly always unused: it keeps the last copy alive while a big one is being copied.
      terminationGracePeriodSeconds: 600
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      # Only pods of the new revision count, or the old ones, which go, would push two new ones onto one machine.
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          matchLabelKeys: [pod-template-hash]
          labelSelector: &pods
            matchLabels:
              app.kubernetes.io/name: redis-hive
              app.kubernetes.io/instance: redis-hive
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          matchLabelKeys: [pod-template-hash]
          labelSelector: *pods
      # The scheduler ignores the constraints above on machines without a zone.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                matchLabelKeys: [pod-template-hash]
                labelSelector: *pods
      # A native sidecar (Kubernetes 1.29): it starts before the hive and stops after it.
      initContainers:
        - name: redis
          image: docker.io/library/redis:8.2-alpine
          imagePullPolicy: IfNotPresent
          restartPolicy: Always
          command: [/bin/sh, /etc/redis-hive/start-redis.sh]
          env:
            - name: REDIS_PASSWORD_FILE
              value: /etc/redis-hive-secrets/redis-password
            # The start script derives the limit for the buffers of clients from it.
            - name: HIVE_REDIS_MEMORY_LIMIT
              valueFrom:
                resourceFieldRef:
                  containerName: redis
                  divisor: "0"
                  resource: limits.memory
          ports:
            - name: tcp-redis
              containerPort: 6379
              protocol: TCP
          # Its port only: the sidecar, which makes it current, starts after this. A pod that was deleted by force may use
          # the volume until its grace period ends. The script waits for that, and a restart would only add a back-off.
          startupProbe:
            tcpSocket:
              port: tcp-redis
            periodSeconds: 1
            failureThreshold: 660
            terminationGracePeriodSeconds: 5
          # The sidecar watches Redis, and only a restart helps one that hangs: it has not answered anything for five
          # minutes. An error is an answer, and so is a closed connection: then this command ends in time.
          livenessProbe:
            exec:
              command: [/bin/sh, -c, "$(command -v redis-cli || command -v valkey-cli) ping; true"]
            periodSeconds: 30
            timeoutSeconds: 20
            failureThreshold: 11
            terminationGracePeriodSeconds: 5
          resources:
            requests:
              cpu: 100m
              memory: 1Gi
              ephemeral-storage: 2Gi
            limits:
              memory: 1Gi
              ephemeral-storage: 2Gi
          securityContext: &locked
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: data
              mountPath: /data
            - name: config
              mountPath: /etc/redis-hive
              readOnly: true
            - name: redis-secrets
              mountPath: /etc/redis-hive-secrets
              readOnly: true
      containers:
        - name: hive
          image: redis-hive:0.5.0
          imagePullPolicy: IfNotPresent
          args: [run]
          envFrom:
            - configMapRef:
                name: redis-hive-settings
          env:
            - name: POD_IP
              valueFrom:
                fieldRef:
                  apiVersion: v1
                  fieldPath: status.podIP
            - name: HIVE_POD_NAME
              valueFrom:
                fieldRef:
                  apiVersion: v1
                  fieldPath: metadata.name
            - name: HIVE_MACHINE_NAME
              valueFrom:
                fieldRef:
                  apiVersion: v1
                  fieldPath: spec.nodeName
            - name: HIVE_NAMESPACE
              valueFrom:
                fieldRef:
                  apiVersion: v1
                  fieldPath: metadata.namespace
            - name: HIVE_REDIS_PASSWORD_FILE
              value: /etc/redis-hive-secrets/redis-password
            # What Redis can have, which it does not know itself: for a word in time.
            - name: HIVE_REDIS_MEMORY_LIMIT
              valueFrom:
                resourceFieldRef:
                  containerName: redis
                  divisor: "0"
                  resource: limits.memory
          ports:
            - name: tcp-write
              containerPort: 6380
              protocol: TCP
            - name: tcp-read
              containerPort: 6381
              protocol: TCP
            - name: tcp-peer
              containerPort: 6390
              protocol: TCP
            - name: http
              containerPort: 6391
              protocol: TCP
          readinessProbe:
            httpGet:
              path: /readyz
              port: http
            periodSeconds: 2
            timeoutSeconds: 2
          livenessProbe:
            httpGet:
              path: /livez
              port: http
            periodSeconds: 5
            timeoutSeconds: 3
            failureThreshold: 6
            # A hive that hangs has nothing to hand over.
            terminationGracePeriodSeconds: 5
          resources:
            requests:
              cpu: 100m
              memory: 64Mi
              ephemeral-storage: 64Mi
            limits:
              memory: 256Mi
              ephemeral-storage: 128Mi
          securityContext: *locked
          volumeMounts:
            - name: hive-secrets
              mountPath: /etc/redis-hive-secrets
              readOnly: true
      volumes:
        # Without sizeLimit: a pod over its limit is evicted, and its copy with it.
        - name: data
          emptyDir: {}
        - name: config
          configMap:
            name: redis-hive
            defaultMode: 0444
        - name: redis-secrets
          secret:
            secretName: redis-hive
            defaultMode: 0440
            items:
              - key: redis-password
                path: redis-password
        - name: hive-secrets
          secret:
            secretName: redis-hive
            defaultMode: 0440
            items:
              - key: redis-password
                path: redis-password
              - key: hive-secret
                path: hive-secret
