# Envoy in front of the cluster `redis-hive-cluster`. REDIS_PASSWORD is the password on both sides.
static_resources:
  listeners:
    - address:
        socket_address: {address: 0.0.0.0, port_value: 6380}
      filter_chains:
        - filters:
            - name: envoy.filters.network.redis_proxy
              typed_config:
                "@type": type.googleapis.com/envoy.extensions.filters.network.redis_proxy.v3.RedisProxy
                stat_prefix: redis
                downstream_auth_passwords: [{environment_variable: REDIS_PASSWORD}]
                prefix_routes:
                  catch_all_route: {cluster: redis}
                settings:
                  # Outlasts the pause of a switchover.
                  op_timeout: 5s
                  enable_hashtagging: true
                  enable_redirection: true
                  # With hostnames.enabled, a redirect has a name. Without this cache, Envoy passes it to the client.
                  dns_cache_config:
                    name: pods
                    dns_lookup_family: V4_PREFERRED
                    dns_min_refresh_rate: 1s
                    dns_refresh_rate: 1s
  clusters:
    - name: redis
      connect_timeout: 1s
      lb_policy: CLUSTER_PROVIDED
      dns_lookup_family: V4_PREFERRED
      cluster_type:
        name: envoy.clusters.redis
        typed_config:
          "@type": type.googleapis.com/envoy.extensions.clusters.redis.v3.RedisClusterConfig
          cluster_refresh_rate: 1s
      load_assignment:
        cluster_name: redis
        endpoints:
          - lb_endpoints:
              - endpoint:
                  address:
                    socket_address: {address: redis-hive-cluster, port_value: 6379}
      typed_extension_protocol_options:
        envoy.filters.network.redis_proxy:
          "@type": type.googleapis.com/envoy.extensions.filters.network.redis_proxy.v3.RedisProtocolOptions
          auth_password: {environment_variable: REDIS_PASSWORD}
