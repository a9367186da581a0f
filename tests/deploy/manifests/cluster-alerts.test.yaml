# For `promtool test rules`. The cluster `well` raises no alert, and `sick` raises four.
rule_files: [../../../deploy/helm/redis-hive-cluster/files/alerts.yaml]
tests:
  - interval: 1m
    input_series:
      - {series: 'redis_hive_cluster_writable_slots{job="well", shard="0"}', values: 8192x30}
      - {series: 'redis_hive_cluster_writable_slots{job="well", shard="1"}', values: 8192x30}
      - {series: 'redis_hive_cluster_writable_slots{job="sick", shard="0"}', values: 8192x30}
      - {series: 'redis_hive_cluster_wanted_shards{job="well", shard="0"}', values: 2x30}
      - {series: 'redis_hive_cluster_data_losses_total{job="well"}', values: 0x30}
      - {series: 'redis_hive_cluster_data_losses_total{job="sick"}', values: 1x30}
      - {series: 'redis_hive_cluster_copy_in_service{job="well", shard="0", pod="a"}', values: 1x30}
      - {series: 'redis_hive_cluster_copy_in_service{job="well", shard="0", pod="b"}', values: 1x30}
      - {series: 'redis_hive_cluster_copy_in_service{job="sick", shard="0", pod="a"}', values: 1x30}
      - {series: 'redis_hive_cluster_wanted_copies{job="well", shard="0"}', values: 2x30}
      - {series: 'redis_hive_cluster_wanted_copies{job="sick", shard="0"}', values: 2x30}
      - {series: 'redis_hive_cluster_misplaced_slots{job="well"}', values: 4096-100x30}
      - {series: 'redis_hive_cluster_misplaced_slots{job="sick"}', values: 4096x30}
    promql_expr_test:
      - expr: count by (job, alertname) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples:
          - {labels: '{job="sick", alertname="RedisHiveClusterSlotsDown"}', value: 1}
          - {labels: '{job="sick", alertname="RedisHiveClusterDataLost"}', value: 1}
          - {labels: '{job="sick", alertname="RedisHiveClusterCopyMissing"}', value: 1}
          - {labels: '{job="sick", alertname="RedisHiveClusterResizeStalled"}', value: 1}
  # `anew` loses all pods ten minutes after its installation. `first` is a slow first installation, with a clock that is ahead.
  - interval: 1m
    input_series:
      - {series: 'redis_hive_cluster_writable_slots{job="anew", shard="0"}', values: 16384x10 stale _x3 16384x80}
      - {series: 'redis_hive_cluster_formed_timestamp_seconds{job="anew", shard="0"}', values: 0x10 stale _x3 890x5 stale}
      - {series: 'redis_hive_cluster_writable_slots{job="first", shard="0"}', values: 0 8192x90}
      - {series: 'redis_hive_cluster_formed_timestamp_seconds{job="first", shard="0"}', values: _ 50x3 stale}
      - {series: 'redis_hive_cluster_writable_slots{job="first", shard="1"}', values: 0x9 8192x80}
      - {series: 'redis_hive_cluster_formed_timestamp_seconds{job="first", shard="1"}', values: _x10 620x80}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertstate="firing", alertname="RedisHiveClusterDataLost"})
        eval_time: 9m
        exp_samples: []
      - expr: count by (job) (ALERTS{alertstate="firing", alertname="RedisHiveClusterDataLost"})
        eval_time: 16m
        exp_samples: [{labels: '{job="anew"}', value: 1}]
      - expr: count by (job) (ALERTS{alertstate="firing", alertname="RedisHiveClusterDataLost"})
        eval_time: 60m
        exp_samples: [{labels: '{job="anew"}', value: 1}]
      - expr: count by (job) (ALERTS{alertstate="firing", alertname="RedisHiveClusterDataLost"})
        eval_time: 80m
        exp_samples: []
  # All pods of `gone` vanish. One of the two alerts fires at any time.
  - interval: 1m
    input_series:
      - {series: 'redis_hive_cluster_writable_slots{job="gone", shard="0"}', values: 16384x4 stale}
      - {series: 'redis_hive_cluster_wanted_shards{job="gone", shard="0"}', values: 1x4 stale}
      - {series: 'redis_hive_cluster_wanted_shards{job="well", shard="0"}', values: 1x90}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertstate="firing", alertname="RedisHiveClusterSlotsDown"})
        eval_time: 8m
        exp_samples: [{labels: '{job="gone"}', value: 1}]
      - expr: count by (job) (ALERTS{alertstate="firing", alertname="RedisHiveClusterAbsent"})
        eval_time: 8m
        exp_samples: [{labels: '{job="gone"}', value: 1}]
      - expr: count by (job) (ALERTS{alertstate="firing", alertname="RedisHiveClusterAbsent"})
        eval_time: 60m
        exp_samples: [{labels: '{job="gone"}', value: 1}]
  # `split` has two masters in one shard, and `full` has a full volume. `well` shows two masters in one scrape of a switchover.
  - interval: 1m
    input_series:
      - {series: 'redis_hive_cluster_writable_slots{job="split", shard="0", pod="a"}', values: 16384x5}
      - {series: 'redis_hive_cluster_writable_slots{job="split", shard="0", pod="b"}', values: 16384x5}
      - {series: 'redis_hive_cluster_writable_slots{job="well", shard="0", pod="a"}', values: 16384x3 0x2}
      - {series: 'redis_hive_cluster_writable_slots{job="well", shard="0", pod="b"}', values: 0x2 16384x3}
      - {series: 'redis_hive_cluster_volume_free_bytes{job="full", shard="0"}', values: 9x5}
      - {series: 'redis_hive_cluster_volume_size_bytes{job="full", shard="0"}', values: 100x5}
      - {series: 'redis_hive_cluster_volume_free_bytes{job="well", shard="0"}', values: 11x5}
      - {series: 'redis_hive_cluster_volume_size_bytes{job="well", shard="0"}', values: 100x5}
    promql_expr_test:
      - expr: count by (job) (ALERTS{alertstate="firing", alertname="RedisHiveClusterTwoMasters"})
        eval_time: 3m
        exp_samples: [{labels: '{job="split"}', value: 1}]
      - expr: count by (job) (ALERTS{alertstate="firing", alertname="RedisHiveClusterDiskFull"})
        eval_time: 3m
        exp_samples: [{labels: '{job="full"}', value: 1}]
