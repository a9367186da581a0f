# Values of the chart harbor.
redis:
  type: external
  external:
    addr: redis-hive-write:6379
    # Harbor reads the key REDIS_PASSWORD.
    existingSecret: harbor-redis-login
