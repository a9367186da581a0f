# Values of the chart gitlab.
redis:
  install: false
global:
  redis:
    host: redis-hive-write
    port: 6379
    auth:
      enabled: true
      secret: redis-hive
      key: application-password
    # In seconds.
    connectTimeout: 1
    readTimeout: 2
    writeTimeout: 2
