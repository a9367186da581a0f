# Unit tests of the alerts, for `promtool test rules`: rules.yaml is `spec` of prometheusrule.yaml. Every
# test says which alerts fire, and that no other one does. tests/deploy runs it.
rule_files: [rules.yaml]
evaluation_interval: 30s

tests:
  - name: healthy
    interval: 15s
    input_series:
      - {series: 'up{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391"}', values: 1x800}
      - &alive {series: 'redis_hive_epoch{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391"}', values: 7x200 8x600}
      - {series: 'redis_hive_build_info{namespace="shop", job="cache", pod="cache-2", instance="10.0.0.2:6391", version="0.1.0"}', values: 1x800}
      # A pod that has gone, and one of a rollout.
      - {series: 'redis_hive_build_info{namespace="shop", job="cache", pod="cache-0", instance="10.0.0.9:6391", version="0.0.9"}', values: 1x200 stale}
      - {series: 'redis_hive_route{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", route="forward"}', values: 1x800}
      - {series: 'redis_hive_role{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", role="leader"}', values: 1x200 0x600}
      - {series: 'redis_hive_role{namespace="shop", job="cache", pod="cache-2", instance="10.0.0.2:6391", role="leader"}', values: 0x200 1x600}
      - {series: 'redis_hive_redis_role{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", role="master"}', values: 1x200 0x600}
      - {series: 'redis_hive_redis_role{namespace="shop", job="cache", pod="cache-2", instance="10.0.0.2:6391", role="master"}', values: 0x200 1x600}
      - {series: 'redis_hive_leader_changes_total{namespace="shop", job="cache", pod="cache-2", instance="10.0.0.2:6391", kind="failover", reason="redis_lost"}', values: 0x200 1x600}
      - {series: 'redis_hive_problem{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", code="no-leader", level="outage"}', values: _x200 1 stale}
      - {series: 'redis_hive_problem{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", code="member-missing", level="risk"}', values: _x200 1x8 stale}
      - {series: 'redis_hive_writable{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391"}', values: 1x200 0 1x600}
      # Held for a moment.
      - {series: 'redis_hive_proxy_connections{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", endpoint="write", state="held"}', values: 0x200 40 0x600}
      - {series: 'redis_hive_proxy_connections_refused_total{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", endpoint="write", reason="limit"}', values: 0x800}
      # A long script.
      - {series: 'redis_hive_proxy_errors_total{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", endpoint="write", error="BUSY"}', values: 0x200 40x600}
      - {series: 'redis_hive_proxy_errors_total{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", endpoint="write", error="ERR"}', values: 0+3x800}
      - {series: 'redis_hive_paused{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391"}', values: 0x100 1x200 0x500}
      - {series: 'redis_hive_copies{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", state="current"}', values: 2x200 1x10 2x600}
      - {series: 'redis_hive_standby{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391"}', values: 0x800}
      # A standby site of two nodes, which loses the first site for a moment.
      - {series: 'redis_hive_standby{namespace="shop", job="spare", pod="spare-1", instance="10.0.2.1:6391"}', values: 1x800}
      - {series: 'redis_hive_route{namespace="shop", job="spare", pod="spare-1", instance="10.0.2.1:6391", route="forward"}', values: 0x800}
      - {series: 'redis_hive_standby_follows{namespace="shop", job="spare", pod="spare-2", instance="10.0.2.2:6391"}', values: 1x200 0x20 1x600}
      - {series: 'redis_hive_standby_lag_bytes{namespace="shop", job="spare", pod="spare-2", instance="10.0.2.2:6391"}', values: 100x800}
      - {series: 'redis_hive_copies{namespace="shop", job="spare", pod="spare-1", instance="10.0.2.1:6391", state="current"}', values: 1x800}
      - {series: 'redis_hive_copy_current{namespace="shop", job="spare", pod="spare-2", instance="10.0.2.2:6391"}', values: 0x800}
      # With --sync-replicas: no copy confirms for a moment.
      - {series: 'redis_hive_write_copies{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", kind="needed"}', values: 1x800}
      - {series: 'redis_hive_write_copies{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", kind="confirming"}', values: 2x200 0x1 2x600}
      # A hive that hears nobody.
      - {series: 'redis_hive_copies{namespace="shop", job="cache", pod="cache-2", instance="10.0.0.2:6391", state="current"}', values: 1x800}
      - {series: 'redis_hive_given_up_bytes_total{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391"}', values: 5000x800}
      - {series: 'redis_hive_boot_fence{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391"}', values: 1x800}
      - {series: 'redis_hive_redis_up{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391"}', values: 1x800}
      - {series: 'redis_hive_copy_current{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391"}', values: 1x200 0x20 1x600}
      # A witness has no Redis.
      - {series: 'redis_hive_role{namespace="shop", job="cache", pod="cache-w", instance="10.0.0.3:6391", role="witness"}', values: 1x800}
      - {series: 'redis_hive_redis_up{namespace="shop", job="cache", pod="cache-w", instance="10.0.0.3:6391"}', values: 0x800}
      - {series: 'redis_hive_copy_current{namespace="shop", job="cache", pod="cache-w", instance="10.0.0.3:6391"}', values: 0x800}
      # Far behind, and not further: one is a big write, the other one catches up.
      - {series: 'redis_hive_replication_lag_bytes{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391"}', values: 90000000x800}
      - {series: 'redis_hive_replication_lag_bytes{namespace="shop", job="cache", pod="cache-2", instance="10.0.0.2:6391"}', values: 900000000-1000000x800}
      # A rollout, and a backup every five minutes.
      - {series: 'redis_hive_resyncs_total{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", kind="full"}', values: 2x100 3x20 4x20 5x660}
      - {series: 'redis_hive_resyncs_total{namespace="shop", job="cache", pod="cache-2", instance="10.0.0.2:6391", kind="full"}', values: 0+0.05x800}
      - {series: 'redis_hive_backup_copies_total{namespace="shop", job="cache", pod="cache-2", instance="10.0.0.2:6391"}', values: 0+0.05x800}
      - {series: 'redis_hive_peers{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", state="reachable"}', values: 2x800}
      - {series: 'redis_hive_peers{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", state="silent"}', values: 0x200 1x4 0x600}
      # A backup every hour. The directory of the other pod has only an old one.
      - {series: 'redis_hive_backup_interval_seconds{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391"}', values: 3600x800}
      - {series: 'redis_hive_backup_timestamp_seconds{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391"}', values: 0x240 3600x240 7200x320}
      - {series: 'redis_hive_backup_timestamp_seconds{namespace="shop", job="cache", pod="cache-2", instance="10.0.0.2:6391"}', values: 0x800}
      - {series: 'redis_hive_dns_lookups_total{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", outcome="complete"}', values: 0+15x800}
      - {series: 'redis_hive_dns_lookups_total{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", outcome="failed"}', values: 0+1x800}
      - {series: 'redis_hive_dns_answer_age_seconds{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391"}', values: 1x800}
      # With --peer only: nobody asks DNS.
      - {series: 'redis_hive_dns_lookups_total{namespace="shop", job="cache", pod="cache-2", instance="10.0.0.2:6391", outcome="complete"}', values: 0x800}
      - {series: 'redis_hive_secret_read_age_seconds{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", secret="hive"}', values: 1x800}
      - {series: 'redis_hive_peer_connections_closed_total{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", reason="wrong_secret"}', values: 3x200 4x600}
      - {series: 'redis_hive_redis_credentials_refused{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391"}', values: 0x200 1x20 0x600}
      - {series: 'redis_hive_certificate_expiry_timestamp_seconds{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", certificate="client"}', values: 2592000x800}
      - {series: 'redis_hive_problems{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391"}', values: 0x200 2x20 0x600}
    promql_expr_test:
      - {expr: 'count by (alertname, severity) (count_over_time(ALERTS{alertstate="firing"}[3h]))', eval_time: 3h, exp_samples: []}

  - name: all pods have gone
    interval: 15s
    input_series:
      - {series: 'redis_hive_epoch{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391"}', values: 1x300 stale}
      - {series: 'redis_hive_epoch{namespace="shop", job="other", pod="other-1", instance="10.0.1.1:6391"}', values: 1x800}
    alert_rule_test:
      - {alertname: RedisHiveAbsent, eval_time: 76m, exp_alerts: []}
      - &gone
        alertname: RedisHiveAbsent
        eval_time: 81m
        exp_alerts:
          - exp_labels: {severity: critical, namespace: shop, job: cache}
            exp_annotations:
              summary: Prometheus sees no node of shop/cache
              description: >-
                Prometheus has read no metrics of any pod of this hive for five minutes. Either all pods and
                their data are gone, or Prometheus cannot reach them.
              runbook_url: docs/runbook.md#redishiveabsent
      # 90 minutes after the last one.
      - {<<: *gone, eval_time: 165m}

  - name: an application with a proxy beside it is scaled to 0
    interval: 1m
    input_series:
      - *alive
      - {series: 'redis_hive_build_info{namespace="shop", job="web", pod="web-1", instance="10.0.4.1:6391", version="0.1.0"}', values: 1x10 stale}
    promql_expr_test:
      - {expr: 'count by (alertname) (ALERTS{alertstate="firing"})', eval_time: 30m, exp_samples: []}

  - name: all pods of the only hive have gone
    interval: 1m
    input_series:
      - {series: 'redis_hive_epoch{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391"}', values: 1x10 stale}
    alert_rule_test:
      - {<<: *gone, eval_time: 17m}
      - {<<: *gone, eval_time: 101m}

  - name: no hive has ever been seen
    interval: 15s
    input_series:
      - {series: 'up{job="other"}', values: 1x100}
    promql_expr_test:
      - {expr: &firing 'count by (alertname, severity) (ALERTS{alertstate="firing"})', eval_time: 2m, exp_samples: []}
      - expr: *firing
        eval_time: 6m
        exp_samples: [{labels: '{alertname="RedisHiveAbsent", severity="critical"}', value: 1}]

  - name: one hive without a route is no outage, all of them are
    interval: 15s
    input_series:
      - *alive
      - {series: 'redis_hive_route{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", route="forward"}', values: 0x100}
      - {series: 'redis_hive_route{namespace="shop", job="cache", pod="cache-2", instance="10.0.0.2:6391", route="forward"}', values: 1x40 0x60}
      - {series: 'redis_hive_proxy_connections{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", endpoint="write", state="held"}', values: 0x40 9x60}
    promql_expr_test:
      - {expr: *firing, eval_time: 10m, exp_samples: []}
      - expr: *firing
        eval_time: 12m
        exp_samples:
          - {labels: '{alertname="RedisHiveNoWriteRoute", severity="critical"}', value: 1}
          - {labels: '{alertname="RedisHiveClientsHeld", severity="warning"}', value: 1}

  - name: a node keeps its route although it cannot write, and then another one too
    interval: 15s
    input_series:
      - *alive
      - {series: 'redis_hive_route{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", route="forward"}', values: 1x100}
      - {series: 'redis_hive_writable{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391"}', values: 1x20 0x80}
      - {series: 'redis_hive_writable{namespace="shop", job="cache", pod="cache-2", instance="10.0.0.2:6391"}', values: 1x40 0x60}
    promql_expr_test:
      - {expr: *firing, eval_time: 5m, exp_samples: []}
      - {expr: *firing, eval_time: 7m, exp_samples: [{labels: '{alertname="RedisHiveClientsHeld", severity="warning"}', value: 1}]}
      - {expr: *firing, eval_time: 12m, exp_samples: [{labels: '{alertname="RedisHiveNoWriteRoute", severity="critical"}', value: 1}]}

  - name: two leaders, and two masters
    interval: 15s
    input_series:
      - *alive
      - {series: 'redis_hive_role{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", role="leader"}', values: 1x200}
      - {series: 'redis_hive_role{namespace="shop", job="cache", pod="cache-2", instance="10.0.0.2:6391", role="leader"}', values: 0x20 1x20 0x160}
      - {series: 'redis_hive_redis_role{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", role="master"}', values: 1x200}
      - {series: 'redis_hive_redis_role{namespace="shop", job="cache", pod="cache-2", instance="10.0.0.2:6391", role="master"}', values: 0x100 1x100}
      # Another hive of the same namespace has its own.
      - {series: 'redis_hive_role{namespace="shop", job="other", pod="other-1", instance="10.0.1.1:6391", role="leader"}', values: 1x200}
    alert_rule_test:
      - {alertname: RedisHiveTwoMasters, eval_time: 5m, exp_alerts: []}
      - &two
        alertname: RedisHiveTwoMasters
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: critical, namespace: shop, job: cache}
            exp_annotations:
              summary: shop/cache has 2 masters
              description: >-
                Two nodes lead, or two Redis servers are masters, and both may accept writes. When they reach
                each other again, the writes of one of them are discarded.
              runbook_url: docs/runbook.md#redishivetwomasters
      - {alertname: RedisHiveTwoMasters, eval_time: 15m, exp_alerts: []}
      - {<<: *two, eval_time: 27m}

  - name: the old master hangs, and another one was promoted
    interval: 15s
    input_series:
      - *alive
      - {series: 'redis_hive_role{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", role="leader"}', values: 1x20 0x80}
      - {series: 'redis_hive_role{namespace="shop", job="cache", pod="cache-2", instance="10.0.0.2:6391", role="leader"}', values: 0x20 1x80}
      - {series: 'redis_hive_redis_up{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391"}', values: 1x20 0x80}
      # While a Redis does not answer its role is not known.
      - {series: 'redis_hive_redis_role{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", role="master"}', values: 1x20 0x80}
      - {series: 'redis_hive_redis_role{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", role="replica"}', values: 0x100}
      - {series: 'redis_hive_redis_role{namespace="shop", job="cache", pod="cache-2", instance="10.0.0.2:6391", role="master"}', values: 0x20 1x80}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples: [{labels: '{alertname="RedisHiveRedisDown", severity="warning"}', value: 1}]
      - {expr: 'count(count_over_time(ALERTS{alertname="RedisHiveTwoMasters", alertstate="firing"}[20m]))', eval_time: 20m, exp_samples: []}

  - name: failovers again and again
    interval: 15s
    input_series:
      - *alive
      - {series: 'redis_hive_leader_changes_total{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", kind="failover", reason="redis_lost"}', values: 0x20 1x20 2x80}
      - {series: 'redis_hive_leader_changes_total{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", kind="failover", reason="leader_silent"}', values: 0x60 1x20 2x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 16m, exp_samples: []}
      - expr: *firing
        eval_time: 22m
        exp_samples: [{labels: '{alertname="RedisHiveFailoversFlapping", severity="critical"}', value: 1}]

  # Evaluated between two samples, where `increase` is slightly more than the number of failovers.
  - name: three failovers
    interval: 14s
    input_series:
      - *alive
      - {series: 'redis_hive_leader_changes_total{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", kind="failover", reason="redis_lost"}', values: 0x200 1x10 2x10 3x100}
    promql_expr_test:
      - {expr: 'count by (alertname) (count_over_time(ALERTS{alertstate="firing"}[1h]))', eval_time: 70m, exp_samples: []}

  - name: a leader begins new epochs, because a replica is silent again and again
    interval: 15s
    input_series:
      - {series: 'redis_hive_epoch{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391"}', values: 7+1x120}
      - {series: 'redis_hive_leader_changes_total{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", kind="leads", reason="new_epoch"}', values: 0+1x120}
      - {series: 'redis_hive_leader_changes_total{namespace="shop", job="cache", pod="cache-2", instance="10.0.0.2:6391", kind="follows", reason="leader_silent"}', values: 0+1x120}
    promql_expr_test:
      - {expr: *firing, eval_time: 30m, exp_samples: []}

  - name: leaders that do not last
    interval: 15s
    input_series:
      - *alive
      - {series: 'redis_hive_leader_changes_total{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", kind="leads", reason="reach"}', values: 0x40 0+0.5x80}
      - {series: 'redis_hive_leader_changes_total{namespace="shop", job="cache", pod="cache-2", instance="10.0.0.2:6391", kind="leads", reason="reach"}', values: 0x40 0+0.5x80}
    promql_expr_test:
      - {expr: *firing, eval_time: 11m, exp_samples: []}
      - expr: *firing
        eval_time: 14m
        exp_samples: [{labels: '{alertname="RedisHiveFailoversFlapping", severity="critical"}', value: 1}]

  - name: the master has no memory left for writes
    interval: 15s
    input_series:
      - *alive
      - {series: 'redis_hive_proxy_errors_total{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", endpoint="write", error="OOM"}', values: 0x40 0+3x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 12m, exp_samples: []}
      - expr: *firing
        eval_time: 15m
        exp_samples: [{labels: '{alertname="RedisHiveWritesRefused", severity="critical"}', value: 1}]

  - name: too many clients
    interval: 15s
    input_series:
      - *alive
      - {series: 'redis_hive_proxy_connections_refused_total{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", endpoint="write", reason="limit"}', values: 0x40 0+3x40}
      - {series: 'redis_hive_proxy_connections_refused_total{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", endpoint="write", reason="no_master"}', values: 0+3x80}
    promql_expr_test:
      - {expr: *firing, eval_time: 9m, exp_samples: []}
      - expr: *firing
        eval_time: 11m
        exp_samples: [{labels: '{alertname="RedisHiveClientsRefused", severity="warning"}', value: 1}]

  - name: a disk is slow once, and later full, slow every minute, and not recorded
    interval: 30s
    input_series:
      - *alive
      - {series: 'redis_hive_problem{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", code="disk-full", level="risk"}', values: _x20 1x20}
      - {series: 'redis_hive_problem{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", code="not-recorded", level="risk"}', values: 1 stale _x18 1x20}
      - {series: 'redis_hive_problem{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", code="disk-slow", level="risk"}', values: 1 stale _x18 1 stale 1 stale 1 stale 1 stale 1 stale 1 stale 1 stale}
    promql_expr_test:
      - {expr: 'count(count_over_time(ALERTS{alertstate="firing"}[9m]))', eval_time: 9m, exp_samples: []}
      - expr: *firing
        eval_time: 16m
        exp_samples:
          - {labels: '{alertname="RedisHiveDiskFull", severity="critical"}', value: 1}
          - {labels: '{alertname="RedisHiveDiskSlow", severity="warning"}', value: 1}
          - {labels: '{alertname="RedisHiveNotRecorded", severity="warning"}', value: 1}

  - name: a member that was stopped for good
    interval: 15s
    input_series:
      - *alive
      - {series: 'redis_hive_problem{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", code="member-missing", level="risk"}', values: 1x80}
      - {series: 'redis_hive_problem{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", code="same-machine", level="risk"}', values: 1x80}
    promql_expr_test:
      - {expr: *firing, eval_time: 14m, exp_samples: []}
      - expr: *firing
        eval_time: 16m
        exp_samples: [{labels: '{alertname="RedisHiveAtRisk", severity="warning"}', value: 1}]

  - name: a pause that was forgotten
    interval: 15s
    input_series:
      - *alive
      - {series: 'redis_hive_paused{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391"}', values: 1x400}
    promql_expr_test:
      - {expr: *firing, eval_time: 59m, exp_samples: []}
      - expr: *firing
        eval_time: 61m
        exp_samples: [{labels: '{alertname="RedisHivePaused", severity="warning"}', value: 1}]

  # The metrics of a hive whose data another one has taken over. Nobody should hurry to end its pause.
  - name: a hive that another one has replaced
    interval: 15s
    input_series:
      - *alive
      - {series: 'redis_hive_problem{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", code="handed-over", level="outage"}', values: 1x400}
      - {series: 'redis_hive_paused{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391"}', values: 1x400}
      - {series: 'redis_hive_route{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", route="forward"}', values: 0x400}
      - {series: 'redis_hive_copies{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", state="current"}', values: 1x400}
      - {series: 'redis_hive_copy_current{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391"}', values: 0x400}
      - {series: 'redis_hive_write_copies{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", kind="needed"}', values: 1x400}
      - {series: 'redis_hive_write_copies{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", kind="confirming"}', values: 0x400}
      - {series: 'redis_hive_backup_interval_seconds{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391"}', values: 60x400}
      - {series: 'redis_hive_backup_timestamp_seconds{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391"}', values: 0x400}
    promql_expr_test:
      - {expr: 'count by (alertname) (count_over_time(ALERTS{alertstate="firing"}[3h]))', eval_time: 100m, exp_samples: []}

  - name: the last copy
    interval: 15s
    input_series:
      - *alive
      - {series: 'redis_hive_copies{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", state="current"}', values: 1x100}
      - {series: 'redis_hive_copies{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", state="coming"}', values: 2x100}
    promql_expr_test:
      - {expr: *firing, eval_time: 4m, exp_samples: []}
      - expr: *firing
        eval_time: 6m
        exp_samples: [{labels: '{alertname="RedisHiveOneCopy", severity="critical"}', value: 1}]

  - name: no copy confirms writes
    interval: 15s
    input_series:
      - *alive
      - {series: 'redis_hive_write_copies{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", kind="needed"}', values: 1x100}
      - {series: 'redis_hive_write_copies{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", kind="confirming"}', values: 2x40 0x60}
    promql_expr_test:
      - {expr: *firing, eval_time: 10m, exp_samples: []}
      - expr: *firing
        eval_time: 12m
        exp_samples: [{labels: '{alertname="RedisHiveWritesWait", severity="critical"}', value: 1}]

  - name: writes were lost, then a data set
    interval: 15s
    input_series:
      - *alive
      - {series: 'redis_hive_given_up_bytes_total{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391"}', values: 0x20 2048x80 52430848x40}
    alert_rule_test:
      - {alertname: RedisHiveWritesLost, eval_time: 4m, exp_alerts: []}
      - {alertname: RedisHiveDataSetGivenUp, eval_time: 20m, exp_alerts: []}
      - alertname: RedisHiveDataSetGivenUp
        eval_time: 26m
        exp_alerts:
          - exp_labels: {severity: critical, namespace: shop, job: cache}
            exp_annotations:
              summary: shop/cache lost 50MiB of data
              description: >-
                This is more than a single crash loses. Most likely there were two masters and the data of one
                was discarded, or a new master was far behind.
              runbook_url: docs/runbook.md#redishivedatasetgivenup
    promql_expr_test:
      - expr: *firing
        eval_time: 6m
        exp_samples: [{labels: '{alertname="RedisHiveWritesLost", severity="warning"}', value: 1}]

  - name: a Redis without the boot fence, and one that is down
    interval: 15s
    input_series:
      - *alive
      - {series: 'redis_hive_boot_fence{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391"}', values: 0x100}
      - {series: 'redis_hive_redis_up{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391"}', values: 1x20 0x80}
      - {series: 'redis_hive_copy_current{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391"}', values: 1x20 0x80}
    promql_expr_test:
      - {expr: *firing, eval_time: 1m, exp_samples: []}
      - expr: *firing
        eval_time: 6m
        exp_samples: [{labels: '{alertname="RedisHiveNoBootFence", severity="critical"}', value: 1}]
      - expr: *firing
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="RedisHiveNoBootFence", severity="critical"}', value: 1}
          - {labels: '{alertname="RedisHiveRedisDown", severity="warning"}', value: 1}
      - expr: *firing
        eval_time: 21m
        exp_samples:
          - {labels: '{alertname="RedisHiveNoBootFence", severity="critical"}', value: 1}
          - {labels: '{alertname="RedisHiveRedisDown", severity="warning"}', value: 1}
          - {labels: '{alertname="RedisHiveCopyNotCurrent", severity="warning"}', value: 1}

  - name: a replica that falls back
    interval: 15s
    input_series:
      - *alive
      - {series: 'redis_hive_replication_lag_bytes{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391"}', values: 0+1000000x100}
    promql_expr_test:
      - {expr: *firing, eval_time: 8m, exp_samples: []}
      - expr: *firing
        eval_time: 10m
        exp_samples: [{labels: '{alertname="RedisHiveReplicationLagGrows", severity="warning"}', value: 1}]

  - name: full resyncs without an end
    interval: 15s
    input_series:
      - *alive
      - {series: 'redis_hive_peers{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", state="reachable"}', values: 2x100}
      - {series: 'redis_hive_resyncs_total{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", kind="full"}', values: 1x8 2x8 3x8 4x8 5x8 6x8 7x8 8x8 9x8}
    promql_expr_test:
      - {expr: *firing, eval_time: 8m, exp_samples: []}
      - expr: *firing
        eval_time: 16m
        exp_samples: [{labels: '{alertname="RedisHiveFullResyncLoop", severity="warning"}', value: 1}]

  - name: a standby site of two nodes works, loses the first site, returns, and falls behind
    interval: 15s
    input_series:
      - *alive
      - {series: 'redis_hive_standby{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391"}', values: 1x600}
      - {series: 'redis_hive_standby{namespace="shop", job="cache", pod="cache-2", instance="10.0.0.2:6391"}', values: 1x600}
      - {series: 'redis_hive_standby_follows{namespace="shop", job="cache", pod="cache-2", instance="10.0.0.2:6391"}', values: 1x200 0x100 1x300}
      - {series: 'redis_hive_standby_lag_bytes{namespace="shop", job="cache", pod="cache-2", instance="10.0.0.2:6391"}', values: 100x200 stale _x100 100x100 90000000x200}
      - {series: 'redis_hive_copies{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", state="current"}', values: 1x600}
      - {series: 'redis_hive_copy_current{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391"}', values: 1x600}
      - {series: 'redis_hive_copy_current{namespace="shop", job="cache", pod="cache-2", instance="10.0.0.2:6391"}', values: 0x600}
    promql_expr_test:
      - {expr: *firing, eval_time: 49m, exp_samples: []}
      - expr: *firing
        eval_time: 65m
        exp_samples: [{labels: '{alertname="RedisHiveStandbyBehind", severity="warning"}', value: 1}]
      - {expr: *firing, eval_time: 95m, exp_samples: []}
      - expr: *firing
        eval_time: 115m
        exp_samples: [{labels: '{alertname="RedisHiveStandbyBehind", severity="warning"}', value: 1}]

  - name: no node of a standby site copies
    interval: 15s
    input_series:
      - *alive
      - {series: 'redis_hive_standby{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391"}', values: 1x100}
    promql_expr_test:
      - {expr: *firing, eval_time: 9m, exp_samples: []}
      - expr: *firing
        eval_time: 12m
        exp_samples: [{labels: '{alertname="RedisHiveStandbyBehind", severity="warning"}', value: 1}]

  - name: backups have stopped
    interval: 1m
    input_series:
      - *alive
      - {series: 'redis_hive_backup_interval_seconds{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391"}', values: 600x60}
      - {series: 'redis_hive_backup_timestamp_seconds{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391"}', values: 0x60}
    promql_expr_test:
      - {expr: *firing, eval_time: 34m, exp_samples: []}
      - expr: *firing
        eval_time: 37m
        exp_samples: [{labels: '{alertname="RedisHiveBackupOld", severity="warning"}', value: 1}]

  - name: a hive that hangs, and one that is not heard
    interval: 15s
    input_series:
      - *alive
      - {series: 'up{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391"}', values: 0x100}
      # No hive.
      - {series: 'up{namespace="shop", job="web", pod="web-1", instance="10.0.2.1:80"}', values: 0x100}
      - {series: 'redis_hive_peers{namespace="shop", job="cache", pod="cache-2", instance="10.0.0.2:6391", state="silent"}', values: 1x100}
    promql_expr_test:
      - {expr: *firing, eval_time: 4m, exp_samples: []}
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="RedisHivePodNotScraped", severity="warning"}', value: 1}
          - {labels: '{alertname="RedisHivePeerSilent", severity="warning"}', value: 1}

  - name: DNS fails, or hangs
    interval: 15s
    input_series:
      - *alive
      - {series: 'redis_hive_dns_lookups_total{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", outcome="complete"}', values: 0+15x40 600x60}
      - {series: 'redis_hive_dns_lookups_total{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", outcome="failed"}', values: 0x40 0+3x60}
      - {series: 'redis_hive_dns_answer_age_seconds{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391"}', values: 1x100}
    promql_expr_test:
      - {expr: *firing, eval_time: 15m, exp_samples: []}
      - expr: *firing
        eval_time: 18m
        exp_samples: [{labels: '{alertname="RedisHiveDnsFailing", severity="warning"}', value: 1}]

  - name: files that cannot be read, and secrets that differ
    interval: 15s
    input_series:
      - *alive
      - {series: 'redis_hive_secret_read_age_seconds{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", secret="redis"}', values: 1x20 1+15x80}
      - {series: 'redis_hive_peer_connections_closed_total{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", reason="wrong_secret"}', values: 0x20 0+1x80}
      - {series: 'redis_hive_peer_connections_closed_total{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", reason="duplicate"}', values: 0+1x100}
      - {series: 'redis_hive_redis_credentials_refused{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391"}', values: 0x20 1x80}
    promql_expr_test:
      - {expr: *firing, eval_time: 6m, exp_samples: []}
      - expr: *firing
        eval_time: 8m
        exp_samples: [{labels: '{alertname="RedisHiveSecretUnreadable", severity="warning"}', value: 1}]
      - expr: *firing
        eval_time: 21m
        exp_samples:
          - {labels: '{alertname="RedisHiveSecretUnreadable", severity="warning"}', value: 1}
          - {labels: '{alertname="RedisHiveSecretsDiffer", severity="warning"}', value: 1}
          - {labels: '{alertname="RedisHiveCredentialsRefused", severity="warning"}', value: 1}

  - name: certificates that end in 14 days and an hour, and in two days and an hour
    interval: 5m
    input_series:
      - {series: 'redis_hive_epoch{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391"}', values: 1x30}
      - {series: 'redis_hive_certificate_expiry_timestamp_seconds{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", certificate="ca"}', values: 1213200x30}
      - {series: 'redis_hive_certificate_expiry_timestamp_seconds{namespace="shop", job="cache", pod="cache-2", instance="10.0.0.2:6391", certificate="ca"}', values: 9999999x30}
      - {series: 'redis_hive_certificate_expiry_timestamp_seconds{namespace="shop", job="mail", pod="mail-1", instance="10.0.3.1:6391", certificate="redis"}', values: 176400x30}
    alert_rule_test:
      - {alertname: RedisHiveCertificateEnds, eval_time: 58m, exp_alerts: []}
      - alertname: RedisHiveCertificateEnds
        eval_time: 70m
        exp_alerts:
          - exp_labels: {severity: critical, namespace: shop, job: mail, certificate: redis}
            exp_annotations:
              summary: 'shop/mail: a certificate (redis) expires in 1d 23h 50m 0s'
              description: After that no new connection to Redis can be opened, and no replica can connect.
              runbook_url: docs/runbook.md#redishivecertificateends
    promql_expr_test:
      - expr: *firing
        eval_time: 58m
        exp_samples: [{labels: '{alertname="RedisHiveCertificateEndsSoon", severity="warning"}', value: 1}]
      - expr: *firing
        eval_time: 70m
        exp_samples:
          - {labels: '{alertname="RedisHiveCertificateEndsSoon", severity="warning"}', value: 2}
          - {labels: '{alertname="RedisHiveCertificateEnds", severity="critical"}', value: 1}

  - name: a rollout that is stuck, and a problem that nobody looks at
    interval: 1m
    input_series:
      - *alive
      - {series: 'redis_hive_build_info{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391", version="0.1.0"}', values: 1x150}
      - {series: 'redis_hive_build_info{namespace="shop", job="cache", pod="cache-2", instance="10.0.0.2:6391", version="0.2.0"}', values: 1x150}
      - {series: 'redis_hive_problems{namespace="shop", job="cache", pod="cache-1", instance="10.0.0.1:6391"}', values: 1x150}
      - {series: 'redis_hive_problems{namespace="shop", job="cache", pod="cache-2", instance="10.0.0.2:6391"}', values: 1x150}
    promql_expr_test:
      - {expr: *firing, eval_time: 59m, exp_samples: []}
      - expr: *firing
        eval_time: 119m
        exp_samples: [{labels: '{alertname="RedisHiveProblems", severity="info"}', value: 1}]
      - expr: *firing
        eval_time: 121m
        exp_samples:
          - {labels: '{alertname="RedisHiveProblems", severity="info"}', value: 1}
          - {labels: '{alertname="RedisHiveVersionsDiffer", severity="warning"}', value: 1}
