# Every value that this chart knows. values.schema.json refuses any other; the manual lists them all.
# A comment that begins with `# --` is the description in that list.

# -- Values of a parent chart. `imageRegistry` applies to every image whose `registry` you have not changed,
# `imagePullSecrets` are added to this chart's, and `defaultStorageClass` or `storageClass` applies to the volumes
global: {}
# -- Replaces the chart's name in the names of objects
nameOverride: ""
# -- Replaces the whole name on which the names of all objects are based
fullnameOverride: ""
# -- Labels of all objects
commonLabels: {}
# -- Annotations of all objects
commonAnnotations: {}

# -- What acknowledged writes survive: `available` (planned changes), `durable` (also the loss of any one pod) or `persistent`
# (also the loss of all pods). It sets `kind`, `quorum`, `syncReplicas` and `persistence.enabled`. If empty, these four values decide
mode: ""
# -- `Deployment` or `StatefulSet`. `auto` keeps the kind that the release has; a new one gets a StatefulSet with a
# `quorum` above 1, a witness or `persistence`, else a Deployment
kind: auto
# -- Number of pods with a Redis and a sidecar
replicas: 3
# -- Nodes that must support a leader, the witness included: more than half of all, or 1 for no quorum. Above 1,
# rollouts use no surge pod, which would be one more node
quorum: 1
# -- Number of replicas that must be connected for the master to accept writes
minReplicasToWrite: 0
# -- Number of other nodes that must have a write before its reply goes out; 0: none. With 1, acknowledged writes survive
# the loss of any one pod. Needs a `quorum`
syncReplicas: 0
# -- How Redis is made to stop last: `always` runs it as a native sidecar, `never` gives it a preStop hook that waits
# for redis-hive, `auto` means `always` from Kubernetes 1.29 on
nativeSidecar: auto
# -- Seconds that a stopping pod may take. Almost never used up; it keeps the last copy alive while a new pod copies it
terminationGracePeriodSeconds: 600
# -- Seconds that a new pod must be ready before a Deployment stops the next old one. In the rollout of a StatefulSet, Kubernetes
# may ignore it, and does so at least up to 1.34
minReadySeconds: 5
# -- Number of old revisions to keep
revisionHistoryLimit: 10
# -- Seconds after which a rollout counts as stuck
progressDeadlineSeconds: 3600

persistence:
  # -- Give each pod a volume, so that the data outlives all pods. Needs a `quorum`, and Redis 7.0 or newer, or Valkey
  enabled: false
  # -- Size of each volume: eight times `maxmemory`
  size: 8Gi
  # -- Storage class of the volumes; empty: that of `global`, else the cluster's default; `-`: no class
  storageClass: ""
  # -- When Redis writes to the disk: `everysec`, or `always` before it replies. `appendfsync always` in `redis.config` counts too
  appendfsync: everysec
  # -- After a total outage, wait for every member's volume, also where a quorum of them would do. Set it before you
  # restore or clone a snapshot of a volume
  waitForAllVolumes: false
  retention:
    # -- `Retain` keeps the volumes after `helm uninstall`, `Delete` deletes them with the data
    whenDeleted: Retain
    # -- `Retain` keeps the volume of a pod that is scaled away. With `Delete`, scaling to 0 deletes all data
    whenScaled: Retain

witness:
  # -- A node without a Redis that only votes. Two data nodes and a witness with quorum 2 survive the loss of any one
  enabled: false
  # -- Requests and limits of the witness
  resources:
    requests:
      cpu: 50m
      memory: 32Mi
      ephemeral-storage: 64Mi
    limits:
      memory: 128Mi
      ephemeral-storage: 128Mi
  # -- Node selector of the witness; empty: `nodeSelector`
  nodeSelector: {}
  # -- Tolerations of the witness; empty: `tolerations`
  tolerations: []
  # -- Affinity of the witness; empty: `affinity`
  affinity: {}

# Several sites, or nodes that no Service lists.
sites:
  # -- Identity of the hive, the same at all sites; empty: the name of the headless Service
  name: ""
  # -- Addresses of nodes at other sites. The NetworkPolicy admits them
  peers: []
  # -- DNS names that list more nodes, beside the headless Service of this release. Add NetworkPolicy rules for them
  # yourself
  services: []
  # -- What the names of this site's nodes begin with, such as `paris-`. The rest is the name of the pod
  prefix: ""
  # -- Names of the nodes at all sites that count for the `quorum`, such as `paris-redis-hive-0`; a witness as
  # `NAME:witness`. Empty: the nodes of this release, or, with nodes elsewhere, every address that is found
  members: []

auth:
  # -- Use a password for Redis and a secret between the nodes. Without them, any client that reaches a port has full access
  enabled: true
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
    # -- Key of the Secret with the view secrets, one per line. They allow reading clients and imports, but no changes; empty: none
    viewSecret: ""
  # -- Password of Redis. It stays readable in the values of the release, so prefer an existing Secret
  redisPassword: ""
  # -- Secret of the nodes, at least 16 characters without blanks. It stays readable in the values of the release, so prefer an existing Secret
  hiveSecret: ""
  # -- ACL user with which redis-hive and replicas log in to Redis. It is created with the rights that it needs; empty: the
  # default user
  username: ""

# -- Users of applications, by name: `shop: {rules: "~shop:* +@all -@dangerous"}`. The passwords, one per line, are in the
# Secret `secret` (default: the name of the release's objects and `-users`) under `key` (default: the user's name)
users: {}

tls:
  # -- Redis accepts only TLS, from clients, replicas and redis-hive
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
    # -- Switch TLS on, with a certificate that cert-manager issues and renews
    enabled: false
    # -- Your issuer, such as `{kind: ClusterIssuer, name: company}`; empty: a CA for this hive alone
    issuerRef: {}
    # -- More DNS names or IP addresses for the certificate, such as a load balancer's
    extraNames: []
    # -- DNS domain of the cluster, for the full names of the Services
    clusterDomain: cluster.local

# Every node can answer clients of Redis Sentinel.
sentinel:
  # -- Answer as Sentinels, behind the Service `-sentinel`
  enabled: false
  # -- Port of the nodes and of that Service
  port: 26379
  # -- Name of the master that clients ask for
  name: mymaster
  # -- Addresses that clients receive: `proxy` for the endpoints of redis-hive, `master` for Redis itself
  announce: proxy
  # -- Annotations of the Service `-sentinel`
  annotations: {}

# Applications can run `redis-hive proxy` beside them.
applicationProxies:
  # -- Admit `redis-hive proxy` to the ports 6379, 6380 and 6391
  enabled: false
  # -- Pods that run it, as `from` of a NetworkPolicy
  from:
    - podSelector:
        matchLabels:
          redis-hive-proxy: "true"
  # -- Existing Secret with the client secrets, one per line, or a template. The first is used, all are accepted; empty: a proxy needs none
  secret: ""
  # -- Key of that Secret
  key: client-secret

# docs/operate/backup.md
backup:
  # -- Write backups (RDB files) to `backup.volume`, from a replica
  enabled: false
  # -- Interval between two backups
  every: 6h
  # -- Number of backups that stay
  keep: 28
  # -- Let an empty hive begin with the newest backup in `backup.volume`
  restore: false
  # -- Volume for the files, as in a pod, such as `persistentVolumeClaim: {claimName: backups}`
  volume: {}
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
    # -- Folder in the bucket from which a hive without data is restored: `PREFIX/NAMESPACE/RELEASE` for the newest backup of that
    # release, or with `/backup-TIME` added for one particular backup. Existing data is never replaced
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
  # -- Other flags of `redis-hive run`, without the leading dashes, such as `peer-timeout: 2s`
  settings: {}
  # -- More environment variables of redis-hive
  extraEnv: []
  # -- ConfigMaps and Secrets with further environment variables of redis-hive
  extraEnvFrom: []
  # -- More mounts of redis-hive
  extraVolumeMounts: []
  # -- Requests and limits of redis-hive
  resources:
    requests:
      cpu: 100m
      memory: 64Mi
      ephemeral-storage: 64Mi
    limits:
      memory: 256Mi
      ephemeral-storage: 128Mi

redis:
  image:
    # -- Registry of the image of Redis or Valkey
    registry: docker.io
    # -- Repository of the image of Redis or Valkey
    repository: library/redis
    # -- Tag of the image of Redis or Valkey
    tag: 8.2-alpine
    # -- Digest of the image of Redis or Valkey, `sha256:...`; it goes before the tag
    digest: ""
    # -- When the image is pulled: `Always`, `IfNotPresent` or `Never`
    pullPolicy: IfNotPresent
  # -- Lines of redis.conf. They come before the boot fence and cannot undo it. `dir` and `logfile` have no effect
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
  # -- IP family policy of all Services: `SingleStack`, `PreferDualStack` or `RequireDualStack`
  ipFamilyPolicy: ""
  # -- IP families of all Services: `IPv4`, `IPv6` or both
  ipFamilies: []
  peers:
    # -- Annotations of the headless Service
    annotations: {}
  write:
    # -- Type of the Service for writes: `ClusterIP`, `NodePort` or `LoadBalancer`. From outside the cluster, the
    # NetworkPolicy admits only `loadBalancerSourceRanges` and `networkPolicy.clients`
    type: ClusterIP
    # -- Port of the Service for writes
    port: 6379
    # -- Node port of the Service for writes; null: Kubernetes chooses
    nodePort: null
    # -- Class of the load balancer
    loadBalancerClass: ""
    # -- CIDR ranges that may use the load balancer. The NetworkPolicy admits them too
    loadBalancerSourceRanges: []
    # -- `Local` keeps the addresses of clients, `Cluster` uses all machines; empty: the default of Kubernetes
    externalTrafficPolicy: ""
    # -- Annotations of the Service for writes
    annotations: {}
  read:
    # -- Create a Service for reads
    enabled: true
    # -- Send reads through redis-hive: to the local Redis while its copy is in sync, else to the master
    throughHive: false
    # -- `PreferClose` sends readers to a pod in their own zone, if one is ready there. It needs Kubernetes 1.31
    trafficDistribution: ""
    # -- Type of the Service for reads
    type: ClusterIP
    # -- Port of the Service for reads
    port: 6379
    # -- Node port of the Service for reads; null: Kubernetes chooses
    nodePort: null
    # -- Class of the load balancer
    loadBalancerClass: ""
    # -- CIDR ranges that may use the load balancer. The NetworkPolicy admits them too
    loadBalancerSourceRanges: []
    # -- `Local` or `Cluster`; empty: the default of Kubernetes
    externalTrafficPolicy: ""
    # -- Annotations of the Service for reads
    annotations: {}

networkPolicy:
  # -- Restrict access to the ports by a NetworkPolicy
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
  # -- Let drains evict only one pod at a time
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
# -- Affinity of the pods
affinity: {}
# -- Topology spread of the pods; null: over machines and zones where possible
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
  # TLS. Empty: each pod makes a user for its exporter; with an `aclfile` or a login in `extraEnv`, `exporter-passwords.json`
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
    # -- A PrometheusRule with the alerts. They cover all hives, so enable them in one release
    enabled: false
    # -- More labels of the PrometheusRule, such as the label that your Prometheus selects on
    labels: {}
    # -- Address of the runbook, up to the `#`; empty: the page in the repository
    runbook: ""
  dashboard:
    # -- A ConfigMap with the dashboard, for the sidecar of Grafana. It covers all hives, so enable it in one release
    enabled: false
    # -- Labels that the sidecar selects on
    labels:
      grafana_dashboard: "1"
    # -- Annotations of the ConfigMap, such as its folder in Grafana
    annotations: {}

upgradeCheck:
  # -- Refuse `helm upgrade` while a member of the `quorum` is missing or not in sync, by a pod with `test.resources`.
  # `--no-hooks` overrides it
  enabled: false

test:
  # -- `helm test` writes and reads a key through the Services, in a pod with the image of Redis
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
