# Three nodes in a Swarm. docs/start/compose.md shows how to build the image, create the secrets and start them.
#
# There is no health check on purpose: Swarm's DNS names healthy tasks only, and the hives of a new stack
# would never find each other.
services:
  redis-hive:
    image: ${NODE_IMAGE:-redis-hive-node:0.5.0}
    user: "999"
    read_only: true
    cap_drop: [ALL]
    environment:
      # The addresses of all tasks: the headless Service.
      HIVE_SERVICE: tasks.redis-hive
      HIVE_REDIS_PASSWORD_FILE: /run/secrets/redis-password
      HIVE_SECRET_FILE: /run/secrets/hive-secret
      # Of the limit below; the rest is for the hive.
      HIVE_REDIS_MEMORY_LIMIT: 1GiB
      REDIS_PASSWORD_FILE: /run/secrets/redis-password
    secrets:
      - {source: redis-password, target: redis-password, uid: "999", gid: "1000", mode: 0440}
      - {source: hive-secret, target: hive-secret, uid: "999", gid: "1000", mode: 0440}
    networks: [hive]
    ports:
      - {target: 6380, published: 6379, protocol: tcp, mode: host}
    volumes:
      - {type: volume, target: /data}
    stop_grace_period: 600s
    deploy:
      replicas: 3
      endpoint_mode: dnsrr
      placement:
        max_replicas_per_node: 1
      update_config:
        parallelism: 1
        # Time for a new task to copy the data before the next old one goes: more for more than some GB.
        delay: 60s
        order: stop-first
        failure_action: pause
      rollback_config:
        parallelism: 1
        delay: 60s
        order: stop-first
      resources:
        limits:
          memory: 1280M
        reservations:
          memory: 1280M

networks:
  hive:
    driver: overlay
    attachable: true

secrets:
  redis-password:
    external: true
  hive-secret:
    external: true
