# Values of redis-hive below Argo CD, for 1 GiB of data. Argo CD can rebuild its cache, so the hive serves with any one pod.
# The kind is fixed, so that Argo CD can manage this release too: it cannot look the running kind up.
kind: Deployment
redis:
  # An eviction could remove the record of a revoked token.
  config: |
    maxmemory-policy noeviction
  resources:
    requests: {memory: 2Gi, ephemeral-storage: 2Gi}
    limits: {memory: 2Gi, ephemeral-storage: 2Gi}
