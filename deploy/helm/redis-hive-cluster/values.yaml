# All values of this chart, with their defaults. The chart refuses any other value.
# FULLNAME stands for the name with which the release's objects begin: `redis-hive-cluster` if the release has that name, and
# `shop-redis-hive-cluster` for a release named `shop`.
# The comments that begin with `# --` also make up the table in docs/reference/chart-values.md.

# -- Number of shards, each with one master. When you change it, the sidecars move hash slots while clients keep working, and no
# pod restarts. To lower it, see `drainingShards`
shards: 3
# -- Number of additional shards that keep their pods while their hash slots move away. To go from 4 shards to 3, set `shards: 3`
# and `drainingShards: 1`, and set it back to 0 when the slots have moved. The chart refuses an upgrade that would remove a shard
# that still has slots
drainingShards: 0
# -- Number of pods in each shard: the master and its replicas
nodesPerShard: 2
# -- With `required`, two pods of one shard never share a Kubernetes node, even if a pod must stay Pending. With `preferred`, they
# may share one. Either way, a new pod prefers the Kubernetes node with the fewest pods of this release. With `none`, only your own
# `affinity` applies
antiAffinity: required

# -- Values shared with a parent chart. `imageRegistry` applies to every image whose `registry` you have not changed, and
# `imagePullSecrets` are added to this chart's pull secrets
global: {}
# -- Replaces the chart's name in the names and labels of the Kubernetes objects. Do not change it after the installation
nameOverride: ""
# -- Replaces FULLNAME, the name with which the names of all Kubernetes objects begin. It is cut to 44 characters. Never change it
# after the installation, because the data on the volumes is tied to that name and the namespace
fullnameOverride: ""
# -- Labels to add to all Kubernetes objects of the release
commonLabels: {}
# -- Annotations to add to all Kubernetes objects of the release
commonAnnotations: {}
# -- The chart refuses a change that could lose data or a protection, and prints a code. Set this value to that code to make the
# change anyway. `always` confirms every change, so it also lets forgotten values through: docs/operate/forgotten-values.md
confirmChange: ""

# -- How many seconds a pod may take to stop. If no replica can take over, a stopping master keeps serving until 30 s before this
# time ends
terminationGracePeriodSeconds: 90
# -- How many seconds a new pod must be ready before Kubernetes calls it available. It does not slow down a rollout, at least up
# to Kubernetes 1.34, so use `external.waitSeconds` to wait for load balancers
minReadySeconds: 5
# -- How many old revisions of the pod template Kubernetes keeps
revisionHistoryLimit: 10

persistence:
  # -- Give each pod a persistent volume, so that the data survives the loss of all pods. You cannot switch it on or off after the
  # installation
  enabled: false
  # -- Size of each pod's volume. Make it eight times `maxmemory`, to leave room for rewrites of the append-only file and for full
  # syncs. A new installation with less than four times `maxmemory` is refused
  size: 8Gi
  # -- StorageClass of the volumes. If empty, the default StorageClass of Kubernetes is used. `-` requests volumes without a class
  storageClass: ""
  # -- Labels of new PersistentVolumeClaims. Kubernetes cannot change them in an existing StatefulSet, so an upgrade keeps the
  # labels with which the StatefulSet was created
  labels: {}
  # -- Annotations of new PersistentVolumeClaims. An upgrade keeps the annotations with which the StatefulSet was created
  annotations: {}
  # -- When Redis syncs its append-only file to the disk: `everysec` (once a second) or `always` (before each reply). A line
  # `appendfsync always` in `redis.config` overrides `everysec`
  appendfsync: everysec
  retention:
    # -- What happens to the volumes when you uninstall the release or remove a shard: `Retain` keeps them, and `Delete` deletes
    # them with the data
    whenDeleted: Retain
    # -- What happens to a pod's volume when you scale a shard down: `Retain` keeps it, and `Delete` deletes it. With `Delete`,
    # scaling a StatefulSet to 0 deletes all data of its shard
    whenScaled: Retain

auth:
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
  # -- Redis password, from which the chart creates the Secret together with `auth.hiveSecret`. `helm get values` shows it, so
  # prefer `auth.generate` or `auth.existingSecret`
  redisPassword: ""
  # -- Secret with which the sidecars authenticate each other: at least 16 characters, without spaces. Set it together with
  # `auth.redisPassword`. `helm get values` shows it, so prefer `auth.generate` or `auth.existingSecret`
  hiveSecret: ""
  # -- Redis ACL user with which the sidecars log in. The user is created with the permissions that it needs. If empty, they log
  # in as `default`
  username: ""

# -- Redis ACL users for your applications, such as `shop: {rules: "~shop:* +@all -@dangerous"}`. Put each user's passwords, one
# per line, into the Secret FULLNAME-users, with the user's name as the key. To use another Secret or key, add `secret` or `key`
# beside `rules`
users: {}

tls:
  # -- Make Redis accept only TLS connections, from clients, replicas and sidecars, and on the cluster bus. You cannot switch it
  # on or off in a running Redis Cluster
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
    # -- Switch TLS on, with a certificate that cert-manager issues and renews. The certificate covers the Service and the DNS
    # names of all pods
    enabled: false
    # -- The cert-manager issuer that signs the certificate, such as `{kind: ClusterIssuer, name: company}`. If empty, the chart
    # creates a CA for this release alone
    issuerRef: {}
    # -- Additional DNS names or IP addresses for the certificate, such as the name of a load balancer
    extraNames: []
    # -- DNS domain of your Kubernetes cluster, for the fully qualified names in the certificate. `podServices` and `hostnames`
    # use it too, also without TLS
    clusterDomain: cluster.local

podServices:
  # -- Recommended. Give each pod a ClusterIP Service, and redirect clients to `POD.NAMESPACE.svc.cluster.local`, so that the
  # addresses that clients know stay valid through a rollout. It overrides `hostnames.enabled`, and `external.enabled` overrides
  # both
  enabled: false

hostnames:
  # -- Redirect clients to a pod's DNS name, `POD.FULLNAME-peers.NAMESPACE.svc.cluster.local`, instead of its IP address. TLS
  # clients need a name to verify the certificate
  enabled: false

external:
  # -- Give each pod a Service for clients outside Kubernetes. Redis then redirects all clients, also clients inside Kubernetes,
  # to `external.hostname`
  enabled: false
  # -- DNS name at which clients reach a pod, such as `{pod}.redis.example.com`, where `{pod}` stands for the pod's name. With
  # `external.firstPort`, all pods may share one name
  hostname: ""
  # -- Set a multiple of 10 to give each pod its own port: `firstPort` + 10 × the shard's number + the pod's ordinal. That needs
  # Valkey 9. With 0, all pods use port 6379
  firstPort: 0
  # -- Type of the pods' external Services: `LoadBalancer`, `ClusterIP` (behind your own gateway) or `NodePort` (with the ports
  # from `external.firstPort`). The NetworkPolicy blocks clients outside Kubernetes unless you list them in
  # `external.loadBalancerSourceRanges` or `networkPolicy.clients`
  type: LoadBalancer
  # -- Load balancer class of the pods' external Services
  loadBalancerClass: ""
  # -- CIDR ranges that may connect to the pods' load balancers. The NetworkPolicy allows them too
  loadBalancerSourceRanges: []
  # -- External traffic policy of the pods' external Services: `Local` preserves the clients' IP addresses, and `Cluster` routes
  # through any Kubernetes node. If empty, the default of Kubernetes is used
  externalTrafficPolicy: ""
  # -- How many seconds your load balancer needs to reach a pod that was replaced. A new replica stays unready for this time, so a
  # rollout waits, and the replica becomes master only if its master dies
  waitSeconds: 0
  # -- Annotations of the pods' external Services. In their values, `{pod}` and `{hostname}` stand for the pod's name and its
  # external DNS name
  annotations: {}

backup:
  # -- When a CronJob writes a backup to `backup.volume`, in cron format, such as `0 */6 * * *`. If empty, no backups are written
  # to that volume
  schedule: ""
  # -- How many backups are kept on `backup.volume`. Older backups are deleted
  keep: 28
  # -- If the data shrinks to less than half, as after `FLUSHALL`, keep the largest earlier backup in addition to the newest ones.
  # This applies both to `backup.volume` and to a bucket
  keepLargest: true
  # -- The volume that holds the backups, written like a volume of a pod, such as `persistentVolumeClaim: {claimName: backups}`
  volume: {}
  # -- Name of a backup on `backup.volume`, or of a hive's RDB file there, which pods with new, empty volumes load. It needs
  # `persistence.enabled`. Remove this value once the restored Redis Cluster runs
  restoreFrom: ""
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
    # -- Backup in the bucket from which a new cluster is restored, as `PREFIX/NAMESPACE/RELEASE/backup-TIME`. It needs
    # `persistence.enabled`, and at least as many shards as the backup has. Existing data is never replaced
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
  # -- Additional environment variables for the sidecar, such as `HIVE_LOG_LEVEL`
  extraEnv: []
  # -- ConfigMaps and Secrets with additional environment variables for the sidecar, written like `envFrom` of a container
  extraEnvFrom: []
  # -- Additional volume mounts for the sidecar. Define the volumes in `extraVolumes`
  extraVolumeMounts: []
  # -- Requests and limits of the sidecar, of the job that writes backups to `backup.volume`, and of the hook pods that check an
  # upgrade or a rollback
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
    # -- Registry of the Redis or Valkey image
    registry: docker.io
    # -- Repository of the Redis or Valkey image
    repository: valkey/valkey
    # -- Tag of the Redis or Valkey image. To change `shards` later, you need at least Valkey 9 or Redis 8.4
    tag: 9.1-alpine
    # -- Digest of the Redis or Valkey image, `sha256:...`. If it is set, the tag is ignored
    digest: ""
    # -- When the Redis or Valkey image is pulled: `Always`, `IfNotPresent` or `Never`
    pullPolicy: IfNotPresent
  # -- Lines for redis.conf. They cannot override the settings that the sidecar relies on. `dir` and `logfile` have no effect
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
  # -- IP family policy of the Services for clients: `SingleStack`, `PreferDualStack` or `RequireDualStack`
  ipFamilyPolicy: ""
  # -- IP families of the Services for clients: `IPv4`, `IPv6` or both. The Redis servers and the headless Service always use the
  # primary IP family of your Kubernetes cluster
  ipFamilies: []
  peers:
    # -- Annotations of the headless Service through which the sidecars find each other
    annotations: {}

networkPolicy:
  # -- Create a NetworkPolicy that restricts who can connect to the pods. The cluster bus of Redis has no password, so only this
  # policy keeps other pods away from it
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
  # -- Create a PodDisruptionBudget for each shard, so that draining Kubernetes nodes evicts only one pod of a shard at a time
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
# -- Affinity of the pods, in addition to `antiAffinity`
affinity: {}
# -- Topology spread constraints of the pods. With null, the pods are spread over Kubernetes nodes and zones where possible. Add
# `matchLabelKeys: [redis-hive/shard]` to a constraint to spread the pods of each shard separately
topologySpreadConstraints: null
# -- Additional labels for the pods
podLabels: {}
# -- Additional annotations for the pods
podAnnotations: {}
# -- Additional annotations for the StatefulSets of the shards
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
  # Secret that holds `{"redis://127.0.0.1:6379": "PASSWORD"}` (`rediss` with TLS). With a login in `exporter.extraEnv`, no user
  # is created, and the key defaults to `exporter-passwords.json`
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
    # -- Create a PrometheusRule with the alerts. They cover all releases of this chart that Prometheus scrapes, so enable this in
    # only one release
    enabled: false
    # -- Additional labels for the PrometheusRule, such as the label by which your Prometheus selects rules
    labels: {}
    # -- URL of the runbook page to which the alerts link, without a `#` part. If empty, they link to the page in the repository
    runbook: ""
  dashboard:
    # -- Create a ConfigMap with the Grafana dashboard. It shows all releases of this chart, so enable this in only one release
    enabled: false
    # -- Labels by which Grafana's dashboard sidecar finds the ConfigMap with the dashboard
    labels:
      grafana_dashboard: "1"
    # -- Annotations of the ConfigMap with the dashboard, for example to choose its folder in Grafana
    annotations: {}

upgradeCheck:
  # -- Refuse an upgrade that restarts the pods while only one pod of some shard has that shard's data. Even if false, the chart
  # refuses to remove a shard that still has hash slots
  enabled: true

test:
  # -- Let `helm test` write and read keys in every shard, from a pod with the Redis image
  enabled: true
  # -- Requests and limits of the `helm test` pod
  resources:
    requests:
      cpu: 10m
      memory: 16Mi
      ephemeral-storage: 16Mi
    limits:
      memory: 64Mi
      ephemeral-storage: 32Mi
