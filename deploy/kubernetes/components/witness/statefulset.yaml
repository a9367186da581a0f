apiVersion: apps/v1
# Never a second one while the first is still listed: it would be a node too many for the quorum.
kind: StatefulSet
metadata:
  name: redis-hive-witness
  labels: &labels
    app.kubernetes.io/name: redis-hive
    app.kubernetes.io/instance: redis-hive
    app.kubernetes.io/part-of: redis-hive
    app.kubernetes.io/component: witness
spec:
  replicas: 1
  revisionHistoryLimit: 10
  minReadySeconds: 5
  serviceName: redis-hive-peers
  podManagementPolicy: Parallel
  updateStrategy:
    type: RollingUpdate
    rollingUpdate:
      partition: 0
  selector:
    matchLabels:
      app.kubernetes.io/name: redis-hive
      app.kubernetes.io/instance: redis-hive
      app.kubernetes.io/component: witness
  template:
    metadata:
      labels: *labels
      annotations:
        kubectl.kubernetes.io/default-container: hive
        config.linkerd.io/opaque-ports: "6380,6381,6390"
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 600
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: &pods
            matchLabels:
              app.kubernetes.io/name: redis-hive
              app.kubernetes.io/instance: redis-hive
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector: *pods
      # The scheduler ignores the constraints above on machines without a zone.
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector: *pods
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
            - name: HIVE_WITNESS
              value: "true"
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
            terminationGracePeriodSeconds: 5
          resources:
            requests:
              cpu: 50m
              memory: 32Mi
              ephemeral-storage: 64Mi
            limits:
              memory: 128Mi
              ephemeral-storage: 128Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: hive-secrets
              mountPath: /etc/redis-hive-secrets
              readOnly: true
      volumes:
        - name: hive-secrets
          secret:
            secretName: redis-hive
            defaultMode: 0440
            items:
              - key: hive-secret
                path: hive-secret
