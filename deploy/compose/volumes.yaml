# Keeps the data when all nodes stop: docker compose -f compose.yaml -f volumes.yaml up -d
# See docs/operate/volumes.md.
x-redis: &redis
  HIVE_PERSISTENCE: aof
  REDIS_APPENDFSYNC: ${REDIS_APPENDFSYNC:-everysec}

# Podman would keep the volume without a name beside the new one, so the whole list is replaced.
x-config: &config ../kubernetes/base/config:/etc/redis-hive:ro,z

x-hive: &hive
  HIVE_PERSISTENCE: aof
  HIVE_MEMBERS: node-1,node-2,node-3
  HIVE_QUORUM: "2"
  HIVE_SYNC_REPLICAS: ${HIVE_SYNC_REPLICAS:-0}

# Each sidecar is the same user as its Redis, whose files it syncs and links.
services:
  redis-1:
    environment: *redis
    volumes: !override ["data-1:/data", *config]
  hive-1:
    user: "999"
    environment: {<<: *hive, HIVE_MEMBER_NAME: node-1}
    volumes: ["data-1:/data"]

  redis-2:
    environment: *redis
    volumes: !override ["data-2:/data", *config]
  hive-2:
    user: "999"
    environment: {<<: *hive, HIVE_MEMBER_NAME: node-2}
    volumes: ["data-2:/data"]

  redis-3:
    environment: *redis
    volumes: !override ["data-3:/data", *config]
  hive-3:
    user: "999"
    environment: {<<: *hive, HIVE_MEMBER_NAME: node-3}
    volumes: ["data-3:/data"]

volumes:
  data-1: {}
  data-2: {}
  data-3: {}
