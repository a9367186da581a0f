# A value that the chart redis-hive has too means the same here.

# The number of masters. A change moves slots while clients continue, and restarts no pod.
shards: 3
# To shrink, lower `shards` and raise this by as much: the pods of these shards stay until their slots have moved.
# Set it back to 0 afterwards. An upgrade that would remove a shard with slots is refused.
drainingShards: 0
# The copies of each shard, with its master.
nodesPerShard: 2
# required: a pod stays pending rather than share a machine with a copy of its shard. preferred: it may share one.
antiAffinity: required

# imageRegistry and imagePullSecrets of a parent chart.
global: {}
nameOverride: ""
# The name of the cluster is this name and the namespace. Volumes belong to it, so it must never change.
fullnameOverride: ""
commonLabels: {}
commonAnnotations: {}

auth:
  # The Secret with the password of Redis and the secret of the sidecars. Empty: the name of the chart's objects.
  existingSecret: ""
  keys:
    redisPassword: redis-password
    hiveSecret: hive-secret
  # With both of these, the chart creates the Secret.
  redisPassword: ""
  hiveSecret: ""
  # The ACL user of the sidecar. Empty: default.
  username: ""

# The users of applications, such as `shop: {rules: "~shop:* +@all -@admin", secret: shop, key: password}`.
users: {}

# TLS for clients, replication and the bus. It cannot be switched on or off in a running cluster.
tls:
  enabled: false
  existingSecret: ""
  keys:
    cert: tls.crt
    key: tls.key
    ca: ca.crt
  # The name in the certificate. Empty: the name of the chart's objects.
  serverName: ""
  # optional or required
  clientCertificates: optional

# A volume with an AOF for each pod. It cannot be switched on or off in a running cluster.
persistence:
  enabled: false
  size: 8Gi
  storageClass: ""
  # everysec or always
  appendfsync: everysec

backup:
  # The schedule of a CronJob, such as "0 */6 * * *". Empty: no backups.
  schedule: ""
  keep: 28
  # Where the backups are, such as `persistentVolumeClaim: {claimName: backups}`.
  volume: {}
  # A backup on that volume, or the RDB file of a hive, with which new volumes begin. It needs persistence.
  # Remove it once the cluster runs.
  restoreFrom: ""

hive:
  image:
    registry: ""
    repository: redis-hive
    tag: ""
    digest: ""
    pullPolicy: IfNotPresent
  extraEnv: []
  resources:
    requests: {cpu: 50m, memory: 32Mi, ephemeral-storage: 64Mi}
    limits: {memory: 128Mi, ephemeral-storage: 128Mi}

redis:
  # A change of `shards` needs Valkey 9 or Redis 8.4.
  image:
    registry: docker.io
    repository: valkey/valkey
    tag: 9.1-alpine
    digest: ""
    pullPolicy: IfNotPresent
  config: |
    maxmemory-policy noeviction
  # maxmemory, as a share of the memory limit.
  maxmemoryPercent: 50
  resources:
    requests: {cpu: 100m, memory: 1Gi, ephemeral-storage: 2Gi}
    limits: {memory: 1Gi, ephemeral-storage: 2Gi}

# Only the pods of this cluster reach its bus, which has no login.
networkPolicy:
  enabled: true
  clients:
    - podSelector: {}
  metrics:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: monitoring

# Objects of the Prometheus Operator.
monitoring:
  podMonitor:
    enabled: false
    interval: 15s
    labels: {}
  rules:
    enabled: false
    labels: {}

# A master that finds no successor stays until 30 s before this time.
terminationGracePeriodSeconds: 90
imagePullSecrets: []
priorityClassName: ""
nodeSelector: {}
tolerations: []
podLabels: {}
podAnnotations: {}
security:
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
