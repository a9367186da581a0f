# Every value that this chart knows. A value that the chart redis-hive has too means the same here.
# A comment that begins with `# --` is the description in the manual's list.

# -- Number of masters. A change moves slots while clients continue, and restarts no pod
shards: 3
# -- Further shards that have pods and get no slots. To shrink, lower `shards` and raise this by as much, and set it back to 0
# when the slots have moved. An upgrade that would remove a shard with slots is refused
drainingShards: 0
# -- Copies of each shard, with its master
nodesPerShard: 2
# -- `required`: a pod stays pending rather than share a machine with a copy of its shard. `preferred`: it may share one.
# With both, a new pod prefers the machine with the fewest pods of the cluster
antiAffinity: required

# -- Values of a parent chart. `imageRegistry` applies to every image whose `registry` you have not changed, and
# `imagePullSecrets` are added to this chart's
global: {}
# -- Replaces the chart's name in the names of objects
nameOverride: ""
# -- Replaces the whole name on which the names of all objects are based. The volumes belong to that name and the
# namespace, so it must never change
fullnameOverride: ""
# -- Labels of all objects
commonLabels: {}
# -- Annotations of all objects
commonAnnotations: {}

# -- Seconds that a stopping pod may take. A master that finds no successor stays until 30 s before that
terminationGracePeriodSeconds: 90
# -- Seconds that a new pod must be ready before it counts as available. A rollout may not wait for that, and does not at least up
# to Kubernetes 1.34. To wait for load balancers, set `external.waitSeconds`
minReadySeconds: 5
# -- Number of old revisions to keep
revisionHistoryLimit: 10

persistence:
  # -- Give each pod a volume, so that the data outlives all pods. It cannot be switched on or off in a running cluster
  enabled: false
  # -- Size of each volume: eight times `maxmemory`. A first installation with less than four times is refused
  size: 8Gi
  # -- Storage class of the volumes; empty: the default of Kubernetes; `-`: no class
  storageClass: ""
  # -- When Redis writes to the disk: `everysec`, or `always` before it replies. `appendfsync always` in `redis.config` counts too
  appendfsync: everysec
  retention:
    # -- `Retain` keeps the volumes after `helm uninstall` and those of a removed shard, `Delete` deletes them with the data
    whenDeleted: Retain
    # -- `Retain` keeps the volume of a pod that is scaled away. With `Delete`, scaling to 0 deletes a shard's data
    whenScaled: Retain

auth:
  # -- Create the Secret with random passwords if it does not exist. Helm never changes or deletes that Secret afterwards.
  # `helm template` and Argo CD cannot see whether the Secret exists, so the chart refuses this value there
  generate: false
  # -- Name of an existing Secret, or a template such as `{{ .Release.Name }}-redis`. Empty:
  # the name of the release's objects; the chart creates that Secret if `auth.redisPassword` and `auth.hiveSecret` are set, otherwise you create it
  existingSecret: ""
  keys:
    # -- Key of the Secret with the passwords of Redis, one per line. The first is used, all are accepted
    redisPassword: redis-password
    # -- Key of the Secret with the secrets of the nodes, one per line. The first is used, all are accepted
    hiveSecret: hive-secret
  # -- Password of Redis. It stays readable in the values of the release, so prefer an existing Secret
  redisPassword: ""
  # -- Secret of the nodes, at least 16 characters without blanks. It stays readable in the values of the release, so prefer an existing Secret
  hiveSecret: ""
  # -- ACL user with which redis-hive logs in to Redis. It is created with the rights that it needs; empty: the
  # default user
  username: ""

# -- Users of applications, by name: `shop: {rules: "~shop:* +@all -@dangerous"}`. The passwords, one per line, are in the
# Secret `secret` (default: the name of the release's objects and `-users`) under `key` (default: the user's name)
users: {}

tls:
  # -- Redis accepts only TLS, from clients, replicas, redis-hive and on the bus. It cannot be switched on or off in a running cluster
  enabled: false
  # -- Existing Secret with certificate, key and CA, or a template; empty: the name of the release's objects and `-tls`
  existingSecret: ""
  keys:
    # -- Key of the Secret with the certificate
    cert: tls.crt
    # -- Key of the Secret with the private key
    key: tls.key
    # -- Key of the Secret with the certificate of the CA
    ca: ca.crt
  # -- Name that the certificates of all servers contain; empty: the name of the release's objects
  serverName: ""
  # -- Client certificates: `required`, `optional` or `none`
  clientCertificates: optional
  certManager:
    # -- Switch TLS on, with a certificate that cert-manager issues and renews. It covers the Service and the names of all pods
    enabled: false
    # -- Your issuer, such as `{kind: ClusterIssuer, name: company}`; empty: a CA for this cluster alone
    issuerRef: {}
    # -- More DNS names or IP addresses for the certificate
    extraNames: []
    # -- DNS domain of Kubernetes, for the full names of the Service and the pods. `podServices` and `hostnames` use it too
    clusterDomain: cluster.local

podServices:
  # -- Recommended. Each pod gets a ClusterIP Service, and redirects name it as `POD.NAMESPACE.svc.cluster.local`, so clients keep
  # valid addresses through a rollout. It takes precedence over `hostnames.enabled`, and `external.enabled` over both
  enabled: false

hostnames:
  # -- Redirects name a pod `POD.NAME-peers.NAMESPACE.svc.cluster.local` instead of by its address, as clients with TLS need it
  enabled: false

external:
  # -- A Service for each pod, for clients outside of Kubernetes. Redirects then lead all clients to `external.hostname`
  enabled: false
  # -- Name under which clients reach a pod, such as `{pod}.redis.example.com`. With `firstPort` it may lack `{pod}`
  hostname: ""
  # -- A multiple of 10: each pod gets the port `firstPort` + 10 × shard + ordinal, which needs Valkey 9; 0: all pods have 6379
  firstPort: 0
  # -- Type of these Services: `LoadBalancer`, `ClusterIP` behind your own gateway, or `NodePort` with the ports of `firstPort`.
  # From outside, the NetworkPolicy admits only `loadBalancerSourceRanges` and `networkPolicy.clients`
  type: LoadBalancer
  # -- Class of the load balancers
  loadBalancerClass: ""
  # -- CIDR ranges that may use the load balancers. The NetworkPolicy admits them too
  loadBalancerSourceRanges: []
  # -- `Local` keeps the addresses of clients, `Cluster` uses all machines; empty: the default of Kubernetes
  externalTrafficPolicy: ""
  # -- Seconds that a load balancer may need until it reaches a replaced pod. For this time a new replica is not ready, so a
  # rollout waits, and the replica takes over only from a dead master
  waitSeconds: 0
  # -- Annotations of these Services. `{pod}` and `{hostname}` in their values are replaced
  annotations: {}

backup:
  # -- Schedule of a CronJob that writes backups to `backup.volume`, such as `0 */6 * * *`; empty: no backups
  schedule: ""
  # -- Number of backups that stay
  keep: 28
  # -- Volume for the files, as in a pod, such as `persistentVolumeClaim: {claimName: backups}`
  volume: {}
  # -- A backup on that volume, or the RDB file of a hive, with which new volumes begin. It needs `persistence`. Remove it once
  # the cluster runs
  restoreFrom: ""
  # Backups in an S3 bucket. They need none of the values above: docs/operate/backup.md#to-object-storage
  objectStorage:
    # -- Create a CronJob that uploads backups to an S3 bucket with rclone
    enabled: false
    # -- URL of the S3 server, such as `https://s3.eu-west-1.amazonaws.com`
    endpoint: ""
    # -- Region of the bucket, such as `eu-west-1`, if the S3 server needs one
    region: ""
    # -- Name of the bucket, which must exist
    bucket: ""
    # -- Backups are stored in the folder `PREFIX/NAMESPACE/RELEASE`. If several Kubernetes clusters share the bucket, give each its
    # own prefix, or releases with the same name and namespace would delete and restore each other's backups
    prefix: ""
    # -- Secret with the credentials for the bucket, in the keys `RCLONE_CONFIG_STORE_ACCESS_KEY_ID` and
    # `RCLONE_CONFIG_STORE_SECRET_ACCESS_KEY`. All its keys become environment variables of rclone
    existingSecret: backup-storage
    # -- When the CronJob uploads a backup, in cron format
    schedule: "0 */6 * * *"
    # -- How many backups of this release stay in the bucket. Older ones are deleted after a verified upload that has keys. With 0,
    # nothing is ever deleted
    keep: 0
    # -- The alert `RedisHiveBucketBackupOld` fires when no upload has succeeded for this many hours, and a job that runs for that
    # long is stopped. The alert needs kube-state-metrics, and `monitoring.podMonitor.enabled` or `monitoring.rules.enabled`
    alertAfterHours: 13
    # -- Backup in the bucket from which a new cluster is restored, as `PREFIX/NAMESPACE/RELEASE/backup-TIME`. It needs
    # `persistence.enabled`, and at least as many shards as the backup has. Existing data is never replaced
    restoreFrom: ""
    image:
      # -- Registry of rclone's image
      registry: docker.io
      # -- Repository of rclone's image
      repository: rclone/rclone
      # -- Tag of rclone's image
      tag: 1.73.3
      # -- Digest of rclone's image, `sha256:...`. If it is set, the tag is ignored
      digest: ""
      # -- When rclone's image is pulled: `Always`, `IfNotPresent` or `Never`
      pullPolicy: IfNotPresent
    # -- More annotations of the CronJob's pods, for example to let a service mesh inject its proxy
    podAnnotations: {}
    # -- Requests and limits of both containers of the CronJob, and of the init container that downloads a backup. If you limit
    # `ephemeral-storage`, leave room for one whole backup
    resources:
      requests:
        cpu: 100m
        memory: 64Mi
      limits:
        memory: 512Mi

hive:
  image:
    # -- Registry of the redis-hive image, such as `registry.example.com:5000`
    registry: ""
    # -- Repository of the redis-hive image
    repository: redis-hive
    # -- Tag of the redis-hive image; empty: the chart's appVersion
    tag: ""
    # -- Digest of the redis-hive image, `sha256:...`; it goes before the tag
    digest: ""
    # -- When the image is pulled: `Always`, `IfNotPresent` or `Never`
    pullPolicy: IfNotPresent
  # -- More environment variables of redis-hive, such as `HIVE_LOG_LEVEL`
  extraEnv: []
  # -- ConfigMaps and Secrets with further environment variables of redis-hive
  extraEnvFrom: []
  # -- More mounts of redis-hive
  extraVolumeMounts: []
  # -- Requests and limits of redis-hive
  resources:
    requests:
      cpu: 50m
      memory: 32Mi
      ephemeral-storage: 64Mi
    limits:
      memory: 128Mi
      ephemeral-storage: 128Mi

redis:
  image:
    # -- Registry of the image of Redis or Valkey
    registry: docker.io
    # -- Repository of the image of Redis or Valkey
    repository: valkey/valkey
    # -- Tag of the image of Redis or Valkey. A change of `shards` needs Valkey 9 or Redis 8.4
    tag: 9.1-alpine
    # -- Digest of the image of Redis or Valkey, `sha256:...`; it goes before the tag
    digest: ""
    # -- When the image is pulled: `Always`, `IfNotPresent` or `Never`
    pullPolicy: IfNotPresent
  # -- Lines of redis.conf. They cannot undo the settings that the sidecar relies on. `dir` and `logfile` have no effect
  config: |
    maxmemory-policy noeviction
  # -- `maxmemory` in percent of the container's memory limit, unless `redis.config` sets it; 0: no `maxmemory`.
  # Copying the data to a new replica may need as much again. With many writes use 33
  maxmemoryPercent: 50
  # -- More environment variables of Redis
  extraEnv: []
  # -- More mounts of Redis
  extraVolumeMounts: []
  # -- Requests and limits of Redis; without `persistence`, ephemeral storage is at least twice `maxmemory`
  resources:
    requests:
      cpu: 100m
      memory: 1Gi
      ephemeral-storage: 2Gi
    limits:
      memory: 1Gi
      ephemeral-storage: 2Gi

services:
  # -- IP family policy of the Services for clients: `SingleStack`, `PreferDualStack` or `RequireDualStack`
  ipFamilyPolicy: ""
  # -- IP families of the Services for clients: `IPv4`, `IPv6` or both. Nodes and the headless Service use the first
  # family of Kubernetes
  ipFamilies: []
  peers:
    # -- Annotations of the headless Service
    annotations: {}

networkPolicy:
  # -- Restrict access to the ports by a NetworkPolicy. The bus has no login, and only this keeps other pods from it
  enabled: true
  # -- Clients that may read and write, as peers of a NetworkPolicy rule
  clients:
    - podSelector: {}
  # -- Clients that may read metrics and state, as peers of a NetworkPolicy rule
  metrics:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: monitoring
  # -- More rules for incoming traffic
  extraIngress: []
  # -- More rules for outgoing traffic
  extraEgress: []

podDisruptionBudget:
  # -- Let drains evict only one pod of a shard at a time
  enabled: true

# -- Secrets for pulling images, each `{name: ...}`; a name may be a template
imagePullSecrets: []
# -- Priority class of the pods
priorityClassName: ""
# -- Runtime class of the pods
runtimeClassName: ""
# -- Scheduler of the pods
schedulerName: ""
# -- Node selector of the pods
nodeSelector: {}
# -- Tolerations of the pods
tolerations: []
# -- Affinity of the pods, in addition to `antiAffinity`
affinity: {}
# -- Topology spread of the pods; null: over machines and zones where possible. With `matchLabelKeys: [redis-hive/shard]`,
# a constraint spreads the copies of each shard
topologySpreadConstraints: null
# -- More labels of the pods
podLabels: {}
# -- More annotations of the pods
podAnnotations: {}
# -- Host aliases of the pods
hostAliases: []
# -- DNS settings of the pods
dnsConfig: {}

security:
  # -- User of all containers; 0 or null: chosen by the platform
  runAsUser: 65532
  # -- Group of all containers; 0 or null: chosen by the platform
  runAsGroup: 65532
  # -- Group of mounted files; 0 or null: chosen by the platform
  fsGroup: 65532

# -- More volumes of the pods
extraVolumes: []
# -- More containers of the pods
extraContainers: []
# -- More init containers of the pods; they run before Redis starts
extraInitContainers: []

exporter:
  # -- A redis_exporter in each pod
  enabled: false
  image:
    # -- Registry of the exporter's image
    registry: docker.io
    # -- Repository of the exporter's image
    repository: oliver006/redis_exporter
    # -- Tag of the exporter's image
    tag: v1.74.0
    # -- Digest of the exporter's image, `sha256:...`; it goes before the tag
    digest: ""
    # -- When the image is pulled: `Always`, `IfNotPresent` or `Never`
    pullPolicy: IfNotPresent
  # -- Key of the Secret with the exporter's passwords: `{"redis://127.0.0.1:6379": "PASSWORD"}`, with `rediss` for
  # TLS. Empty: each pod makes a user for its exporter; with a login in `extraEnv`, `exporter-passwords.json`
  passwordsKey: ""
  # -- More environment variables of the exporter
  extraEnv: []
  # -- Requests and limits of the exporter
  resources:
    requests:
      cpu: 20m
      memory: 32Mi
      ephemeral-storage: 32Mi
    limits:
      memory: 128Mi
      ephemeral-storage: 64Mi

monitoring:
  # -- Add the annotations `prometheus.io/scrape`, `port` and `path` to the pods. Not together with a PodMonitor
  scrapeAnnotations: false
  podMonitor:
    # -- A PodMonitor for the Prometheus operator, whose CRDs must be there
    enabled: false
    # -- Scrape interval
    interval: 15s
    # -- More labels of the PodMonitor, such as the label that your Prometheus selects on
    labels: {}
  rules:
    # -- A PrometheusRule with the alerts. They cover all clusters, so enable them in one release
    enabled: false
    # -- More labels of the PrometheusRule, such as the label that your Prometheus selects on
    labels: {}
    # -- Address of the runbook, up to the `#`; empty: the page in the repository
    runbook: ""
  dashboard:
    # -- A ConfigMap with the dashboard, for the sidecar of Grafana. It covers all clusters, so enable it in one release
    enabled: false
    # -- Labels that the sidecar selects on
    labels:
      grafana_dashboard: "1"
    # -- Annotations of the ConfigMap, such as its folder in Grafana
    annotations: {}

upgradeCheck:
  # -- Refuse an upgrade that changes the pods while the rollout would stop the only copy of a shard. The check for shards
  # that still have slots always runs
  enabled: true

test:
  # -- `helm test` writes and reads keys in every shard, in a pod with the image of Redis
  enabled: true
  # -- Requests and limits of that pod
  resources:
    requests:
      cpu: 10m
      memory: 16Mi
      ephemeral-storage: 16Mi
    limits:
      memory: 64Mi
      ephemeral-storage: 32Mi
