# Values of redis-hive below GitLab, for 2 GiB of data. GitLab keeps jobs and sessions in Redis, so the mode is durable.
mode: durable
kind: StatefulSet
redis:
  config: |
    maxmemory-policy noeviction
  resources:
    requests: {cpu: 500m, memory: 4Gi, ephemeral-storage: 4Gi}
    limits: {memory: 4Gi, ephemeral-storage: 4Gi}
