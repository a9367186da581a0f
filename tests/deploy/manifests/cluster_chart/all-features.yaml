# Values that turn on every feature of the cluster's chart.
shards: 1
drainingShards: 1
antiAffinity: preferred
minReadySeconds: 7
revisionHistoryLimit: 3
auth: {redisPassword: a-password, hiveSecret: a-secret-of-the-test, username: hive}
users: {shop: {rules: "~* +@all"}}
tls:
  clientCertificates: none
  certManager: {enabled: true, extraNames: [192.0.2.1]}
external:
  enabled: true
  hostname: "{pod}.redis.example.com"
  loadBalancerClass: example.com/balancer
  loadBalancerSourceRanges: [192.0.2.0/24]
  externalTrafficPolicy: Local
  waitSeconds: 120
  annotations: {example.com/dns: "{hostname} for {pod}"}
persistence: {enabled: true, storageClass: "-", retention: {whenDeleted: Delete}}
backup: {schedule: "0 * * * *", restoreFrom: old, volume: {persistentVolumeClaim: {claimName: b}}}
monitoring:
  podMonitor: {enabled: true}
  rules: {enabled: true, runbook: "https://example.com/runbook"}
  dashboard: {enabled: true}
exporter: {enabled: true}
services:
  ipFamilyPolicy: RequireDualStack
  ipFamilies: [IPv6, IPv4]
  peers: {annotations: {example.com/peers: "yes"}}
networkPolicy:
  extraIngress: [{from: [{podSelector: {}}], ports: [{port: 8080}]}]
  extraEgress: [{ports: [{port: 443}]}]
hive:
  extraEnvFrom: [{configMapRef: {name: more}}]
  extraVolumeMounts: [{name: more, mountPath: /of-hive}]
redis:
  extraEnv: [{name: REDIS_MODULES, value: /of-redis}]
  extraVolumeMounts: [{name: more, mountPath: /of-redis}]
extraVolumes: [{name: more, emptyDir: {}}]
extraContainers: [{name: beside, image: beside}]
extraInitContainers: [{name: before, image: before}]
runtimeClassName: sandbox
schedulerName: own
hostAliases: [{ip: 192.0.2.2, hostnames: [other]}]
dnsConfig: {options: [{name: ndots, value: "2"}]}
affinity:
  nodeAffinity:
    preferredDuringSchedulingIgnoredDuringExecution:
      - {weight: 5, preference: {matchExpressions: [{key: disk, operator: Exists}]}}
  podAntiAffinity:
    preferredDuringSchedulingIgnoredDuringExecution:
      - {weight: 7, podAffinityTerm: {topologyKey: rack}}
