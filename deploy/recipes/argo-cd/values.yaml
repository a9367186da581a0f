# Values of the chart argo-cd.
redis:
  enabled: false
redis-ha:
  enabled: false
externalRedis:
  host: redis-hive-write
  port: 6379
  # Argo CD reads the key redis-password, which in the Secret of the hive has two lines during a rotation.
  existingSecret: argocd-redis-login
