# The hives find each other here, ready or not.
apiVersion: v1
kind: Service
metadata:
  name: redis-hive-peers
  annotations:
    config.linkerd.io/opaque-ports: "6379,6380,6381,6390"
spec:
  type: ClusterIP
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: redis-hive
    app.kubernetes.io/instance: redis-hive
  ports:
    - name: tcp-peer
      port: 6390
      targetPort: tcp-peer
      protocol: TCP
    - name: tcp-redis
      port: 6379
      targetPort: 6379
      protocol: TCP
    # A service mesh with strict mTLS only passes connections to a pod's address on the ports that are listed here.
    - name: tcp-write
      port: 6380
      targetPort: tcp-write
      protocol: TCP
    - name: tcp-read
      port: 6381
      targetPort: tcp-read
      protocol: TCP
    # As `http`, a mesh would route by the name of the host, and nodes are asked by address.
    - name: tcp-http
      port: 6391
      targetPort: http
      protocol: TCP
---
# Always the master.
apiVersion: v1
kind: Service
metadata:
  name: redis-hive-write
  annotations:
    config.linkerd.io/opaque-ports: "6379"
spec:
  type: ClusterIP
  selector:
    app.kubernetes.io/name: redis-hive
    app.kubernetes.io/instance: redis-hive
    app.kubernetes.io/component: data
  ports:
    - name: tcp-write
      port: 6379
      targetPort: tcp-write
      protocol: TCP
---
# Any Redis with a copy.
apiVersion: v1
kind: Service
metadata:
  name: redis-hive-read
  annotations:
    config.linkerd.io/opaque-ports: "6379"
spec:
  type: ClusterIP
  selector:
    app.kubernetes.io/name: redis-hive
    app.kubernetes.io/instance: redis-hive
    app.kubernetes.io/component: data
  ports:
    - name: tcp-read
      port: 6379
      # By number: names of ports of init containers are found since Kubernetes 1.32.
      targetPort: 6379
      protocol: TCP
