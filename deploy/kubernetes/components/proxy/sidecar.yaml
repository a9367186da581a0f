apiVersion: apps/v1
kind: Deployment
metadata:
  name: any
spec:
  template:
    metadata:
      labels:
        redis-hive-proxy: "true"
    spec:
      # A native sidecar (Kubernetes 1.29): it starts before the application and stops after it.
      initContainers:
        - name: redis-hive-proxy
          image: redis-hive:0.5.0
          imagePullPolicy: IfNotPresent
          restartPolicy: Always
          args: [proxy]
          env:
            # From another namespace: redis-hive-peers.NAMESPACE
            - name: HIVE_SERVICE
              value: redis-hive-peers
            - name: HIVE_CLIENT_SECRET_FILE
              value: /etc/redis-hive-client/client-secret
            # Probes and metrics. The list of clients is only served on 127.0.0.1.
            - name: HIVE_HTTP_LISTEN
              value: "[::]:6391"
          ports:
            - name: http-redis-hive
              containerPort: 6391
          # The application starts when the proxy takes connections.
          startupProbe:
            httpGet:
              path: /livez
              port: http-redis-hive
            periodSeconds: 1
            failureThreshold: 30
          livenessProbe:
            httpGet:
              path: /livez
              port: http-redis-hive
            periodSeconds: 10
            timeoutSeconds: 3
            failureThreshold: 3
          resources:
            requests:
              cpu: 50m
              memory: 16Mi
            limits:
              memory: 128Mi
          securityContext:
            runAsNonRoot: true
            runAsUser: 65532
            runAsGroup: 65532
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
            seccompProfile:
              type: RuntimeDefault
          volumeMounts:
            - name: redis-hive-client
              mountPath: /etc/redis-hive-client
              readOnly: true
      volumes:
        - name: redis-hive-client
          secret:
            secretName: redis-hive-client
            # Readable for the sidecar's user whatever the pod's fsGroup is.
            defaultMode: 0444
            items:
              - key: client-secret
                path: client-secret
