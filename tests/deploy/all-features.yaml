nameOverride: cache
commonLabels: {team: a}
commonAnnotations: {owner: "7"}
replicas: 4
quorum: 3
minReplicasToWrite: 1
witness:
  enabled: true
  nodeSelector: {disk: none}
sites:
  name: cache
  services: [cache.other.example.com]
  peers: [192.0.2.10, "2001:db8::10"]
auth:
  redisPassword: "first\nsecond"
  hiveSecret: 0123456789abcdef
  username: hive
tls:
  enabled: true
  existingSecret: certificates
  keys: {cert: cert.pem, key: key.pem, ca: ca.pem}
  clientCertificates: required
sentinel:
  enabled: true
  port: 26380
  name: cache
  announce: master
  annotations: {g: h}
applicationProxies: {enabled: true, from: [], secret: clients, key: secrets}
backup:
  enabled: true
  every: 1h
  keep: 7
  volume: {emptyDir: {}}
hive:
  image:
    registry: registry.example.com:5000
    digest: sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef
    pullPolicy: Always
  settings:
    peer-timeout: 2s
    splice: off
    pool-mode: shared
    max-clients: 1000000
    max-clients-per-user: 1000
    rescue-dir: /rescue
    rescue-max-bytes: 2GiB
  extraEnv:
    - {name: RUST_BACKTRACE, value: "1"}
  extraEnvFrom:
    - configMapRef: {name: more}
  extraVolumeMounts:
    - {name: rescue, mountPath: /rescue}
redis:
  image: {registry: "", repository: valkey/valkey, tag: 9-alpine}
  config: |
    maxclients 20000
    rename-command DEBUG ""
  maxmemoryPercent: 60
  extraEnv:
    - {name: TZ, value: UTC}
  extraVolumeMounts:
    - {name: modules, mountPath: /modules, readOnly: true}
  resources:
    requests: {cpu: 1, memory: 2G, ephemeral-storage: 4Gi}
    limits: {memory: 2G, ephemeral-storage: 4Gi}
services:
  ipFamilyPolicy: RequireDualStack
  ipFamilies: [IPv6, IPv4]
  peers:
    annotations: {a: b}
  write:
    type: LoadBalancer
    port: 6479
    nodePort: 30479
    loadBalancerClass: internal
    loadBalancerSourceRanges: [10.0.0.0/8, "2001:db8::/32"]
    externalTrafficPolicy: Local
    annotations: {c: d}
  read:
    type: NodePort
    throughHive: true
    annotations: {e: f}
networkPolicy:
  clients:
    - namespaceSelector: {matchLabels: {team: a}}
  metrics: []
  extraIngress:
    - from: [{ipBlock: {cidr: 203.0.113.0/24}}]
      ports: [{protocol: TCP, port: 6380}]
  extraEgress:
    - to: [{ipBlock: {cidr: 203.0.113.0/24}}]
imagePullSecrets: [{name: pull}]
priorityClassName: high
runtimeClassName: gvisor
schedulerName: other
nodeSelector: {disk: fast}
tolerations: [{key: only, operator: Exists}]
affinity:
  podAntiAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      - topologyKey: kubernetes.io/hostname
        labelSelector: {matchLabels: {app.kubernetes.io/name: cache}}
topologySpreadConstraints: []
podLabels: {cost: "1", team: b}
podAnnotations: {config.linkerd.io/opaque-ports: "6379"}
hostAliases: [{ip: 192.0.2.1, hostnames: [cache.example.com]}]
dnsConfig: {options: [{name: ndots, value: "2"}]}
security: {runAsUser: 1001, runAsGroup: null, fsGroup: null}
extraVolumes:
  - {name: rescue, emptyDir: {}}
  - {name: modules, emptyDir: {}}
extraContainers:
  - &extra
    name: more
    image: busybox:1
    command: [sleep, infinity]
    resources:
      requests: {cpu: 10m, memory: 16Mi, ephemeral-storage: 16Mi}
      limits: {memory: 16Mi, ephemeral-storage: 16Mi}
    securityContext:
      allowPrivilegeEscalation: false
      readOnlyRootFilesystem: true
      capabilities: {drop: [ALL]}
extraInitContainers:
  - <<: *extra
    name: before
    command: ["true"]
monitoring:
  podMonitor: {enabled: true, interval: 30s, labels: {release: prometheus}}
  rules: {enabled: true, labels: {release: prometheus}, runbook: "https://wiki.example.com/hive"}
  dashboard: {enabled: true, labels: {dashboards: "yes"}, annotations: {grafana_folder: Data}}
exporter:
  enabled: true
  passwordsKey: exporter.json
  extraEnv:
    - {name: REDIS_EXPORTER_LOG_FORMAT, value: json}
upgradeCheck: {enabled: true}
