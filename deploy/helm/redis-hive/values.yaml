# All values of this chart, with their defaults. The chart refuses any other value.
# FULLNAME stands for the name with which the release's objects begin: `redis-hive` if the release has that name, and
# `shop-redis-hive` for a release named `shop`.
# The comments that begin with `# --` also make up the table in docs/reference/chart-values.md.

# -- Values shared with a parent chart. `imageRegistry` applies to every image whose `registry` you have not changed,
# `imagePullSecrets` are added to this chart's pull secrets, and `defaultStorageClass` or `storageClass` applies to the volumes
global: {}
# -- Replaces the chart's name in the names and labels of the Kubernetes objects. Do not change it after the installation
nameOverride: ""
# -- Replaces FULLNAME, the name with which the names of all Kubernetes objects begin. It is cut to 44 characters. Never change it
# after the installation, because the pods and volumes belong to that name
fullnameOverride: ""
# -- Labels to add to all Kubernetes objects of the release
commonLabels: {}
# -- Annotations to add to all Kubernetes objects of the release
commonAnnotations: {}
# -- The chart refuses a change that could lose data or a protection, and prints a code. Set this value to that code to make the
# change anyway. `always` confirms every change, so it also lets forgotten values through: docs/operate/forgotten-values.md
confirmChange: ""

# -- Which failures an acknowledged write survives: `available` (planned changes only), `durable` (also the loss of any one pod)
# or `persistent` (also the loss of all pods). The mode sets `kind`, `quorum`, `syncReplicas`, `persistence.enabled` and
# `persistence.appendfsync` for you. If empty, those values decide, and their defaults give the available mode. Before you change
# the mode of a running hive, read docs/start/modes.md
mode: ""
# -- Whether the pods belong to a `Deployment` or a `StatefulSet`. `auto` keeps the kind of a running release, and gives a new
# release a StatefulSet if it has a quorum above 1, a witness or volumes. Under Argo CD or `helm template`, always name the kind.
# Do not change the kind of a running hive here, because all pods would stop at once and lose the data
kind: auto
# -- Number of pods with a Redis and a sidecar, including the master's pod
replicas: 3
# -- How many pods, including a witness, must support the leader. Set it to more than half of all pods, so that a network
# partition cannot produce two masters. 1 means no quorum, or a majority if `mode` is `durable` or `persistent`. With a quorum,
# rollouts start no extra pod, because it would change the majority
quorum: 1
# -- How many replicas must be connected for the master to accept writes. Unlike with `syncReplicas`, a write does not wait for
# them
minReplicasToWrite: 0
# -- How many replicas must have a write before the client gets its reply. With 1, acknowledged writes survive the loss of any one
# pod. It needs a `quorum` above 1. If `mode` is `durable` or `persistent`, it is at least 1
syncReplicas: 0
# -- How Redis is kept running in a stopping pod until the sidecar has finished its switchover. `always` runs Redis as a native
# sidecar container of Kubernetes, `never` gives Redis a preStop hook that waits, and `auto` chooses `always` from Kubernetes 1.29
# on
nativeSidecar: auto
# -- How many seconds a pod may take to stop. Pods rarely need that long, but the last pod that has the data must stay until a new
# pod has copied it
terminationGracePeriodSeconds: 600
# -- How many seconds a new pod must be ready before a Deployment stops the next old pod. For this chart's StatefulSet, Kubernetes
# ignores it during a rollout, at least up to version 1.34
minReadySeconds: 5
# -- How many old revisions of the pod template Kubernetes keeps
revisionHistoryLimit: 10
# -- After how many seconds without progress Kubernetes reports the rollout of a Deployment as failed
progressDeadlineSeconds: 3600

persistence:
  # -- Give each pod a persistent volume, so that the data survives the loss of all pods. `mode: persistent` sets it for you. It
  # needs a `quorum`, and Redis 7.0 or newer, or Valkey
  enabled: false
  # -- Size of each pod's volume. Make it eight times `maxmemory`, to leave room for rewrites of the append-only file and for full
  # syncs
  size: 8Gi
  # -- StorageClass of the volumes. If empty, the class from `global` is used, or else the default StorageClass of Kubernetes. `-`
  # requests volumes without a class
  storageClass: ""
  # -- Labels of new PersistentVolumeClaims. Kubernetes cannot change them in an existing StatefulSet, so an upgrade keeps the
  # labels with which the StatefulSet was created
  labels: {}
  # -- Annotations of new PersistentVolumeClaims. An upgrade keeps the annotations with which the StatefulSet was created
  annotations: {}
  # -- When Redis syncs its append-only file to the disk: `everysec` (once a second) or `always` (before each reply). Both
  # `mode: persistent` and a line `appendfsync always` in `redis.config` override `everysec`
  appendfsync: everysec
  # -- After all pods have stopped, start the hive only when every pod is back with its volume, instead of a quorum of them. Set
  # it before you restore or clone a volume snapshot, because the hive could otherwise start from the snapshot's old data
  waitForAllVolumes: false
  retention:
    # -- What `helm uninstall` does to the volumes: `Retain` keeps them, and `Delete` deletes them with the data
    whenDeleted: Retain
    # -- What happens to a pod's volume when you scale down: `Retain` keeps it, and `Delete` deletes it. With `Delete`, scaling to
    # 0 deletes all data
    whenScaled: Retain

witness:
  # -- Add a witness: a small pod without Redis that votes in elections. With `replicas: 2`, a witness and `quorum: 2`, the hive
  # keeps its quorum when any one of the three pods is lost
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
  # -- Node selector of the witness pod. If empty, the top-level `nodeSelector` is used
  nodeSelector: {}
  # -- Tolerations of the witness pod. If empty, the top-level `tolerations` are used
  tolerations: []
  # -- Affinity of the witness pod. If empty, the top-level `affinity` is used
  affinity: {}

# For one hive whose pods run at several sites, such as several Kubernetes clusters.
sites:
  # -- Name of the hive, which must be the same at all sites, because only sidecars with the same name work together. If empty,
  # the name of the headless Service is used
  name: ""
  # -- IP addresses of the hive's pods at other sites. The NetworkPolicy allows traffic with these addresses
  peers: []
  # -- DNS names that resolve to more pods of the hive, in addition to this release's headless Service. You must add NetworkPolicy
  # rules for those pods yourself
  services: []
  # -- Prefix that makes the pod names of this site unique in `sites.members`. With `paris-`, the pod `redis-hive-0` is called
  # `paris-redis-hive-0` there
  prefix: ""
  # -- Names of the voting pods at all sites, such as `paris-redis-hive-0`. Write a witness as `NAME:witness`. If empty, the pods
  # of this release vote, or, with `sites.peers` or `sites.services`, every address that the sidecars find
  members: []

auth:
  # -- Protect Redis with a password, and let the sidecars authenticate each other with a secret. If false, any client that
  # reaches a port has full access
  enabled: true
  # -- Create the Secret with a random Redis password and sidecar secret, unless it exists. No upgrade, rollback or uninstall
  # changes or deletes it. Under Argo CD or `helm template` the chart cannot see whether the Secret exists, and refuses this value
  generate: false
  # -- Name of your own Secret with the Redis password and the sidecars' secret. It may be a template, such as
  # `{{ .Release.Name }}-redis`. If empty, the Secret is called FULLNAME, and you create it unless you set `auth.generate`, or
  # `auth.redisPassword` and `auth.hiveSecret`
  existingSecret: ""
  keys:
    # -- Key in the Secret that holds the Redis password. During a rotation it holds one password per line: the sidecars log in
    # with the first, and Redis accepts all
    redisPassword: redis-password
    # -- Key in the Secret that holds the secret with which the sidecars authenticate each other. During a rotation it holds one
    # secret per line: the sidecars use the first, and accept all
    hiveSecret: hive-secret
    # -- Key in the Secret that holds read-only secrets, one per line. Such a secret lets a person list the hive's clients and
    # imports, but change nothing. If empty, there are no read-only secrets
    viewSecret: ""
  # -- Redis password, from which the chart creates the Secret together with `auth.hiveSecret`. `helm get values` shows it, so
  # prefer `auth.generate` or `auth.existingSecret`
  redisPassword: ""
  # -- Secret with which the sidecars authenticate each other: at least 16 characters, without spaces. Set it together with
  # `auth.redisPassword`. `helm get values` shows it, so prefer `auth.generate` or `auth.existingSecret`
  hiveSecret: ""
  # -- Redis ACL user with which the sidecars and the replicas log in. The user is created with the permissions that it needs. If
  # empty, they log in as `default`
  username: ""

# -- Redis ACL users for your applications, such as `shop: {rules: "~shop:* +@all -@dangerous"}`. Put each user's passwords, one
# per line, into the Secret FULLNAME-users, with the user's name as the key. To use another Secret or key, add `secret` or `key`
# beside `rules`
users: {}

tls:
  # -- Make Redis accept only TLS connections, from clients, replicas and sidecars
  enabled: false
  # -- Name of the Secret with the certificate, its private key and the CA certificate. It may be a template. If empty, the Secret
  # is called FULLNAME-tls
  existingSecret: ""
  keys:
    # -- Key in the TLS Secret that holds the certificate
    cert: tls.crt
    # -- Key in the TLS Secret that holds the private key
    key: tls.key
    # -- Key in the TLS Secret that holds the CA certificate
    ca: ca.crt
  # -- Name that the sidecars expect in the certificate of every Redis server. If empty, they expect FULLNAME
  serverName: ""
  # -- Whether Redis asks clients for a TLS certificate: `required`, `optional` or `none`
  clientCertificates: optional
  certManager:
    # -- Switch TLS on, with a certificate that cert-manager issues and renews
    enabled: false
    # -- The cert-manager issuer that signs the certificate, such as `{kind: ClusterIssuer, name: company}`. If empty, the chart
    # creates a CA for this release alone
    issuerRef: {}
    # -- Additional DNS names or IP addresses for the certificate, such as the name of a load balancer
    extraNames: []
    # -- DNS domain of your Kubernetes cluster, for the fully qualified Service names in the certificate
    clusterDomain: cluster.local

# For clients that expect Redis Sentinel: docs/connect/sentinel.md
sentinel:
  # -- Let the sidecars answer like Redis Sentinel, behind the Service FULLNAME-sentinel, for clients that expect Sentinel
  enabled: false
  # -- Port on which the sidecars and their Service answer Sentinel clients
  port: 26379
  # -- The master name that Sentinel clients are configured with
  name: mymaster
  # -- Where Sentinel clients are sent: `proxy` sends them to a sidecar, and `master` directly to Redis. Writes that go directly
  # to Redis are not protected by the durable or persistent mode
  announce: proxy
  # -- Annotations of the Service for Sentinel clients
  annotations: {}

# For applications that run `redis-hive proxy` in their own pods: docs/connect/application-proxy.md
applicationProxies:
  # -- Let application pods that run `redis-hive proxy` reach the ports 6379, 6380 and 6391 through the NetworkPolicy
  enabled: false
  # -- The application pods that run `redis-hive proxy`, written like `from` in a NetworkPolicy
  from:
    - podSelector:
        matchLabels:
          redis-hive-proxy: "true"
  # -- Name of your Secret with the client secret, with which `redis-hive proxy` authenticates to the hive. It may be a template.
  # If empty, the proxies need no secret
  secret: ""
  # -- Key in `applicationProxies.secret` that holds the client secret. During a rotation it holds one secret per line: the first
  # is used, and all are accepted
  key: client-secret

# Backups on a volume or in object storage: docs/operate/backup.md
backup:
  # -- Regularly save a replica's data as an RDB file on `backup.volume`
  enabled: false
  # -- Time between two backups on `backup.volume`
  every: 6h
  # -- How many backups are kept on `backup.volume`. Older backups are deleted
  keep: 28
  # -- If the data shrinks to less than half, as after `FLUSHALL`, keep the largest earlier backup in addition to the newest ones.
  # This applies both to `backup.volume` and to a bucket
  keepLargest: true
  # -- When the hive starts and no pod has data, load the newest backup from `backup.volume`
  restore: false
  # -- The volume that holds the backups, written like a volume of a pod, such as `persistentVolumeClaim: {claimName: backups}`
  volume: {}
  # Backups in a bucket. They need no volume: docs/operate/backup.md#to-object-storage
  objectStorage:
    # -- Create a CronJob that uploads backups to a bucket with rclone
    enabled: false
    # -- Kind of storage: `s3` for Amazon S3 and compatible servers, `gcs` for Google Cloud Storage, or `azureblob`
    type: s3
    # -- URL of the server, such as `https://s3.eu-west-1.amazonaws.com`, `https://storage.googleapis.com` or
    # `https://ACCOUNT.blob.core.windows.net`
    endpoint: ""
    # -- Region of the bucket, such as `eu-west-1`, if the S3 server needs one
    region: ""
    # -- Name of the bucket, or of the container in Azure. It must exist
    bucket: ""
    # -- Backups are stored in the folder `PREFIX/NAMESPACE/RELEASE`. If several Kubernetes clusters share the bucket, give each its
    # own prefix, or releases with the same name and namespace would delete and restore each other's backups. For a
    # subchart, or with `nameOverride` or `fullnameOverride`, the last part is `RELEASE_FULLNAME`
    prefix: ""
    # -- Secret with the credentials for the bucket, for S3 in the keys `RCLONE_CONFIG_STORE_ACCESS_KEY_ID` and
    # `RCLONE_CONFIG_STORE_SECRET_ACCESS_KEY`. All its keys become environment variables of rclone
    existingSecret: backup-storage
    # -- Log in with the cloud identity of the pod's ServiceAccount instead of a key: docs/operate/bucket-access.md
    workloadIdentity: false
    serviceAccount:
      # -- Create a ServiceAccount for the upload alone, so that the Redis pods need no right to write to the bucket
      create: false
      # -- Name of the upload's ServiceAccount. If empty, a created one is called `FULLNAME-upload`, and without `create` the upload
      # runs as the Redis pods do
      name: ""
      # -- Annotations of the created ServiceAccount, such as the cloud role that it may assume
      annotations: {}
      # -- More labels of the created ServiceAccount
      labels: {}
      # -- Mount a token for the Kubernetes API. Neither redis-hive nor a cloud's workload identity needs it
      automountServiceAccountToken: false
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
      tag: 1.76.1
      # -- Digest of rclone's image, `sha256:...`. If it is set, the tag is ignored
      digest: ""
      # -- When rclone's image is pulled: `Always`, `IfNotPresent` or `Never`
      pullPolicy: IfNotPresent
    # -- More annotations of the CronJob's pods, for example to let a service mesh inject its proxy
    podAnnotations: {}
    # -- Requests and limits of the CronJob's containers, and of the init containers that download a backup. If you set
    # `ephemeral-storage`, leave room for one whole backup. Otherwise the chart requests up to 10 GiB if a backup may exceed 1 GiB
    resources:
      requests:
        cpu: 100m
        memory: 64Mi
      limits:
        memory: 512Mi

# The redis-hive sidecar, which is the container `hive` in each pod.
hive:
  image:
    # -- Registry of the sidecar's image, such as `registry.example.com:5000`
    registry: ""
    # -- Repository of the sidecar's image
    repository: redis-hive
    # -- Tag of the sidecar's image. If empty, the chart's appVersion is used
    tag: ""
    # -- Digest of the sidecar's image, `sha256:...`. If it is set, the tag is ignored
    digest: ""
    # -- When the sidecar's image is pulled: `Always`, `IfNotPresent` or `Never`
    pullPolicy: IfNotPresent
  # -- Additional flags for the sidecar (`redis-hive run`), without the leading dashes, such as `peer-timeout: 2s`
  settings: {}
  # -- Additional environment variables for the sidecar. Instead of `HIVE_*` variables, use `hive.settings`
  extraEnv: []
  # -- ConfigMaps and Secrets with additional environment variables for the sidecar, written like `envFrom` of a container
  extraEnvFrom: []
  # -- Additional volume mounts for the sidecar. Define the volumes in `extraVolumes`
  extraVolumeMounts: []
  # -- Requests and limits of the sidecar. Avoid a CPU limit, because a throttled sidecar can cause needless failovers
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
    # -- Registry of the Redis or Valkey image
    registry: docker.io
    # -- Repository of the Redis or Valkey image
    repository: library/redis
    # -- Tag of the Redis or Valkey image
    tag: 8.2-alpine
    # -- Digest of the Redis or Valkey image, `sha256:...`. If it is set, the tag is ignored
    digest: ""
    # -- When the Redis or Valkey image is pulled: `Always`, `IfNotPresent` or `Never`
    pullPolicy: IfNotPresent
  # -- Lines for redis.conf. They cannot override the settings that keep a starting Redis from acting as a master before the
  # sidecar allows it. `dir` and `logfile` have no effect
  config: |
    maxmemory-policy noeviction
  # -- Sets `maxmemory` to this percentage of the Redis container's memory limit, unless `redis.config` sets `maxmemory`. Do not
  # raise it, because a full sync to a replica can double the memory that Redis uses. Use 33 if clients write a lot. With 0, the
  # chart sets no `maxmemory`
  maxmemoryPercent: 50
  # -- Additional environment variables for the Redis container
  extraEnv: []
  # -- Additional volume mounts for the Redis container. Define the volumes in `extraVolumes`
  extraVolumeMounts: []
  # -- Requests and limits of the Redis container. Without persistent volumes, `ephemeral-storage` must be at least twice
  # `maxmemory`, because a replica stores a full sync in a file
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
    # -- Annotations of the headless Service through which the sidecars find each other
    annotations: {}
  write:
    # -- Type of the write Service: `ClusterIP`, `NodePort` or `LoadBalancer`. The NetworkPolicy blocks clients outside Kubernetes
    # unless you list them in `loadBalancerSourceRanges` or `networkPolicy.clients`
    type: ClusterIP
    # -- Port of the write Service
    port: 6379
    # -- Node port of the write Service. With null, Kubernetes chooses the port
    nodePort: null
    # -- Load balancer class of the write Service
    loadBalancerClass: ""
    # -- CIDR ranges that may connect to the load balancer of the write Service. The NetworkPolicy allows them too
    loadBalancerSourceRanges: []
    # -- External traffic policy of the write Service: `Local` preserves the clients' IP addresses, and `Cluster` routes through
    # any Kubernetes node. If empty, the default of Kubernetes is used
    externalTrafficPolicy: ""
    # -- Annotations of the write Service
    annotations: {}
  read:
    # -- Create the read Service, FULLNAME-read, which spreads connections over the ready pods
    enabled: true
    # -- Let the read Service lead to the sidecars instead of directly to Redis. A sidecar sends reads to its own Redis while that
    # Redis is in sync, and otherwise to the master
    throughHive: false
    # -- With `PreferClose`, the read Service sends a client to a pod in the client's zone, if one is ready. It needs Kubernetes
    # 1.31 or newer
    trafficDistribution: ""
    # -- Type of the read Service: `ClusterIP`, `NodePort` or `LoadBalancer`. The NetworkPolicy blocks clients outside Kubernetes
    # unless you list them in `loadBalancerSourceRanges` or `networkPolicy.clients`
    type: ClusterIP
    # -- Port of the read Service
    port: 6379
    # -- Node port of the read Service. With null, Kubernetes chooses the port
    nodePort: null
    # -- Load balancer class of the read Service
    loadBalancerClass: ""
    # -- CIDR ranges that may connect to the load balancer of the read Service. The NetworkPolicy allows them too
    loadBalancerSourceRanges: []
    # -- External traffic policy of the read Service: `Local` preserves the clients' IP addresses, and `Cluster` routes through
    # any Kubernetes node. If empty, the default of Kubernetes is used
    externalTrafficPolicy: ""
    # -- Annotations of the read Service
    annotations: {}

networkPolicy:
  # -- Create a NetworkPolicy that restricts who can connect to the pods
  enabled: true
  # -- Who may connect to Redis, written like `from` in a NetworkPolicy. By default, all pods in the release's namespace may
  clients:
    - podSelector: {}
  # -- Who may read the metrics and the status over HTTP, written like `from` in a NetworkPolicy
  metrics:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: monitoring
  # -- Additional ingress rules for the NetworkPolicy
  extraIngress: []
  # -- Additional egress rules for the NetworkPolicy
  extraEgress: []

podDisruptionBudget:
  # -- Create a PodDisruptionBudget, so that draining Kubernetes nodes evicts only one pod at a time
  enabled: true

serviceAccount:
  # -- Create a ServiceAccount for the pods. It gets no Role, because no pod talks to Kubernetes
  create: false
  # -- Name of the pods' ServiceAccount. If empty, a created one is named like the other objects of the release, and without `create`
  # the pods run as `default`
  name: ""
  # -- Annotations of the created ServiceAccount, such as the cloud role that it may assume
  annotations: {}
  # -- More labels of the created ServiceAccount
  labels: {}
  # -- Mount a token for the Kubernetes API. Neither redis-hive nor a cloud's workload identity needs it
  automountServiceAccountToken: false

# -- Secrets for pulling the images, each written as `{name: ...}`. A name may be a template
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
# -- With `required`, two pods of the hive, including a witness, never share a Kubernetes node, even if a pod must stay Pending.
# With `preferred`, they may share one if no other is free. With `none`, only your own `affinity` applies
antiAffinity: preferred
# -- Affinity of the pods, in addition to `antiAffinity`
affinity: {}
# -- Topology spread constraints of the pods. With null, the pods are spread over Kubernetes nodes and zones where possible
topologySpreadConstraints: null
# -- Additional labels for the pods
podLabels: {}
# -- Additional annotations for the pods
podAnnotations: {}
# -- Additional annotations for the Deployment or StatefulSet, and for the StatefulSet of a witness
workloadAnnotations: {}
# -- Additional entries for `/etc/hosts` in the pods
hostAliases: []
# -- DNS settings of the pods
dnsConfig: {}

security:
  # -- User ID of all containers. 0 or null does not mean root: it lets the platform choose the ID, as OpenShift requires
  runAsUser: 65532
  # -- Group ID of all containers. 0 or null lets the platform choose the ID, as OpenShift requires
  runAsGroup: 65532
  # -- ID of the group that owns the mounted volumes and Secrets. 0 or null lets the platform choose the ID, as OpenShift requires
  fsGroup: 65532
# -- Fields for the `securityContext` of all containers of the chart, including those of hooks and jobs. They are merged into the
# chart's own settings: a read-only root file system, no privilege escalation and no capabilities
containerSecurityContext: {}

# -- Additional volumes for the Redis pods
extraVolumes: []
# -- Additional containers for the Redis pods
extraContainers: []
# -- Additional init containers for the Redis pods. They run before Redis starts
extraInitContainers: []

exporter:
  # -- Run redis_exporter beside each Redis, to give Prometheus the metrics of Redis itself
  enabled: false
  image:
    # -- Registry of the exporter's image
    registry: docker.io
    # -- Repository of the exporter's image
    repository: oliver006/redis_exporter
    # -- Tag of the exporter's image
    tag: v1.86.0
    # -- Digest of the exporter's image, `sha256:...`. If it is set, the tag is ignored
    digest: ""
    # -- When the exporter's image is pulled: `Always`, `IfNotPresent` or `Never`
    pullPolicy: IfNotPresent
  # -- Usually empty, because each pod creates a Redis user for its exporter. To provide the password yourself, name a key in the
  # Secret that holds `{"redis://127.0.0.1:6379": "PASSWORD"}` (`rediss` with TLS). With an `aclfile` in `redis.config` or a login
  # in `exporter.extraEnv`, no user is created, and the key defaults to `exporter-passwords.json`
  passwordsKey: ""
  # -- Additional environment variables for the exporter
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
  # -- Add the annotations `prometheus.io/scrape`, `prometheus.io/port` and `prometheus.io/path` to the pods, for a Prometheus
  # without the operator. It cannot be combined with `monitoring.podMonitor.enabled`
  scrapeAnnotations: false
  podMonitor:
    # -- Create a PodMonitor, so that Prometheus scrapes the pods. It needs the CRDs of the Prometheus operator
    enabled: false
    # -- How often Prometheus scrapes the pods
    interval: 15s
    # -- Additional labels for the PodMonitor, such as the label by which your Prometheus selects PodMonitors
    labels: {}
    # -- Rules that relabel each pod before Prometheus scrapes it, written like `relabelings` of a PodMonitor. The alerts and the
    # dashboard need the labels `namespace`, `job`, `pod` and `instance`
    relabelings: []
    # -- Rules that relabel or drop the scraped metrics, written like `metricRelabelings` of a PodMonitor
    metricRelabelings: []
  rules:
    # -- Create a PrometheusRule with the alerts. They cover all hives that Prometheus scrapes, so enable this in only one release
    enabled: false
    # -- Additional labels for the PrometheusRule, such as the label by which your Prometheus selects rules
    labels: {}
    # -- URL of the runbook page to which the alerts link, without a `#` part. If empty, they link to the page in the repository
    runbook: ""
  dashboard:
    # -- Create a ConfigMap with the Grafana dashboard. It shows all hives, so enable this in only one release
    enabled: false
    # -- Labels by which Grafana's dashboard sidecar finds the ConfigMap with the dashboard
    labels:
      grafana_dashboard: "1"
    # -- Annotations of the ConfigMap with the dashboard, for example to choose its folder in Grafana
    annotations: {}

upgradeCheck:
  # -- Refuse `helm upgrade` while a voting pod is down or not in sync, because the rollout would stop a second pod. A hook pod
  # makes the check, and `--no-hooks` skips it
  enabled: false

test:
  # -- Let `helm test` write and read a key through the Services, from a pod with the Redis image
  enabled: true
  # -- Requests and limits of the `helm test` pod, and of the hook pods that check an upgrade or a rollback
  resources:
    requests:
      cpu: 10m
      memory: 16Mi
      ephemeral-storage: 16Mi
    limits:
      memory: 64Mi
      ephemeral-storage: 32Mi
