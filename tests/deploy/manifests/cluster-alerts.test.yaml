# For `promtool test rules`. The cluster `well` raises no alert, and `sick` raises each.
rule_files: [../../../deploy/helm/redis-hive-cluster/files/alerts.yaml]
tests:
  - interval: 1m
    input_series:
      - {series: 'redis_hive_cluster_writable_slots{job="well", shard="0"}', values: 8192x30}
      - {series: 'redis_hive_cluster_writable_slots{job="well", shard="1"}', values: 8192x30}
      - {series: 'redis_hive_cluster_writable_slots{job="sick", shard="0"}', values: 8192x30}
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
