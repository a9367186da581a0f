# Three nodes on one machine, for Docker and Podman. First ./secrets, then `docker compose up -d`. Not so for a
# new image: it would replace all nodes at once, and the data would be gone. See docs/start/compose.md.
#
# A node is three containers with one network: `pod` holds it, so that Redis and the hive may restart
# alone; where a pod restarts, restart both. All pods have the name redis-hive-peers: the hives find each other by it, and clients of this
# network reach any of them by redis-hive-write:6380 and redis-hive-read:6381.
name: redis-hive

x-locked: &locked
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

x-pod: &pod
  <<: *locked
  image: ${REDIS_IMAGE:-docker.io/library/redis:8.2-alpine}
  init: true
  user: "65532:65532"
  entrypoint: [tail, -f, /dev/null]
  networks:
    hive:
      aliases: [redis-hive-peers, redis-hive-write, redis-hive-read]

x-redis: &redis
  <<: *locked
  image: ${REDIS_IMAGE:-docker.io/library/redis:8.2-alpine}
  # The user redis of the official images, to whom /data belongs.
  user: "999"
  entrypoint: [/bin/sh, /etc/redis-hive/start-redis.sh]
  environment:
    REDIS_PASSWORD_FILE: /run/secrets/redis-password
    # Change it together with mem_limit: the limit for the buffers of clients is derived from it.
    HIVE_REDIS_MEMORY_LIMIT: &redis-memory 1GiB
  secrets: [redis-password]
  mem_limit: 1g
  volumes:
    - /data
    - ../kubernetes/base/config:/etc/redis-hive:ro,z

x-hive: &hive
  <<: *locked
  image: ${HIVE_IMAGE:-redis-hive:0.5.0}
  user: "65532:65532"
  command: [run]
  environment:
    HIVE_SERVICE: redis-hive-peers
    # ./secrets writes it into .env for a new hive. Without it, the name depends on the search domains of this machine.
    HIVE_NAME: ${HIVE_NAME:-}
    HIVE_REDIS_PASSWORD_FILE: /run/secrets/redis-password
    HIVE_SECRET_FILE: /run/secrets/hive-secret
    HIVE_REDIS_MEMORY_LIMIT: *redis-memory
  secrets: [redis-password, hive-secret]
  mem_limit: 256m
  # Nearly always unused: it keeps the last copy alive while a big one is being copied.
  stop_grace_period: 600s

services:
  pod-1:
    <<: *pod
    ports: ["127.0.0.1:${HIVE_PORTS:-7}001:6380", "127.0.0.1:${HIVE_PORTS:-7}101:6381"]
  redis-1:
    <<: *redis
    network_mode: service:pod-1
    depends_on: [pod-1]
  hive-1:
    <<: *hive
    network_mode: service:pod-1
    # What depends on another is stopped before it: Redis stops last.
    depends_on: [pod-1, redis-1]

  pod-2:
    <<: *pod
    ports: ["127.0.0.1:${HIVE_PORTS:-7}002:6380", "127.0.0.1:${HIVE_PORTS:-7}102:6381"]
  redis-2:
    <<: *redis
    network_mode: service:pod-2
    depends_on: [pod-2]
  hive-2:
    <<: *hive
    network_mode: service:pod-2
    depends_on: [pod-2, redis-2]

  pod-3:
    <<: *pod
    ports: ["127.0.0.1:${HIVE_PORTS:-7}003:6380", "127.0.0.1:${HIVE_PORTS:-7}103:6381"]
  redis-3:
    <<: *redis
    network_mode: service:pod-3
    depends_on: [pod-3]
  hive-3:
    <<: *hive
    network_mode: service:pod-3
    depends_on: [pod-3, redis-3]

networks:
  hive: {}

secrets:
  redis-password:
    file: ./secret/redis-password
  hive-secret:
    file: ./secret/hive-secret
