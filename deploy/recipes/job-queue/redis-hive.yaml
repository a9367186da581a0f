# Values of redis-hive below a job queue, for 512 MiB of jobs. When Redis is full, it refuses new jobs and drops no old ones.
mode: durable
kind: StatefulSet
redis:
  config: |
    maxmemory-policy noeviction
