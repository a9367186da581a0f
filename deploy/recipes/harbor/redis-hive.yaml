# Values of redis-hive below Harbor, for 1 GiB of data. Harbor keeps its jobs in Redis, so the mode is durable.
mode: durable
kind: StatefulSet
redis:
  config: |
    maxmemory-policy noeviction
  resources:
    requests: {memory: 2Gi, ephemeral-storage: 2Gi}
    limits: {memory: 2Gi, ephemeral-storage: 2Gi}
