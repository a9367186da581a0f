# Installations with the values that the manual explains, but that none of its complete examples has.
redis-hive:
  five-pods: {mode: persistent, replicas: 5, quorum: 3, syncReplicas: 2, hive: {settings: {sync-reads: "on"}}}
  without-mode: {quorum: 2, syncReplicas: 1, persistence: {enabled: true, appendfsync: always}}
  large:
    mode: persistent
    persistence: {size: 24Gi, storageClass: fast}
    redis: {resources: {limits: {memory: 6Gi}}}
  own-maxmemory: {redis: {config: maxmemory 700mb}}
  renamed: {mode: persistent, nameOverride: store, fullnameOverride: orders}
  no-password: {auth: {enabled: false}}
  given-password: &given-password
    auth: {redisPassword: for-this-test, hiveSecret: only-for-this-test}
  own-secrets: &own-secrets
    auth: {existingSecret: logins, keys: {redisPassword: password}, username: hive}
    tls: {enabled: true, existingSecret: certificate, serverName: redis, clientCertificates: required}
    networkPolicy: {clients: [{podSelector: {matchLabels: {app: shop}}}]}
  own-issuer:
    mode: persistent
    tls: {certManager: {enabled: true, issuerRef: {name: company}}}
  many-backups:
    backup:
      enabled: true
      keep: 100
      volume: {persistentVolumeClaim: {claimName: backups}}
      objectStorage: {enabled: true, endpoint: "https://s3.example.com", bucket: backups, prefix: production}
redis-hive-cluster:
  large:
    shards: 4
    nodesPerShard: 3
    persistence: {enabled: true, appendfsync: always}
    redis: {resources: {limits: {memory: 2Gi}}}
  renamed: {fullnameOverride: orders, persistence: {enabled: true}}
  given-password: *given-password
  own-secrets: {<<: *own-secrets, persistence: {enabled: true}}
  many-backups:
    persistence: {enabled: true}
    backup: {schedule: "@daily", keep: 100, volume: {persistentVolumeClaim: {claimName: backups}}}
