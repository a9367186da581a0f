# Alerts about a cluster, as a file of rules for Prometheus. The labels `namespace` and `job` name the cluster.
groups:
  - name: redis-hive-cluster
    rules:
      # A cluster stays known for five minutes after its nodes fell silent.
      - alert: RedisHiveClusterSlotsDown
        expr: |-
          group by (namespace, job) (last_over_time(redis_hive_cluster_writable_slots[5m]))
          unless sum by (namespace, job) (redis_hive_cluster_writable_slots) >= 16384
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: Slots of {{ $labels.namespace }}/{{ $labels.job }} take no writes
          runbook_url: docs/reference/cluster.md#redishiveclusterslotsdown
      - alert: RedisHiveClusterDataLost
        expr: increase(redis_hive_cluster_data_losses_total[1h]) > 0 or (redis_hive_cluster_data_losses_total > 0 unless redis_hive_cluster_data_losses_total offset 1h)
        labels: {severity: critical}
        annotations:
          summary: The pod {{ $labels.pod }} took over its shard without the data of the last master
          runbook_url: docs/reference/cluster.md#redishiveclusterdatalost
      - alert: RedisHiveClusterCopyMissing
        expr: |-
          sum by (namespace, job, shard) (redis_hive_cluster_copy_in_service)
          < max by (namespace, job, shard) (redis_hive_cluster_wanted_copies)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Shard {{ $labels.shard }} of {{ $labels.namespace }}/{{ $labels.job }} lacks a copy
          runbook_url: docs/reference/cluster.md#redishiveclustercopymissing
      - alert: RedisHiveClusterResizeStalled
        expr: max by (namespace, job) (redis_hive_cluster_misplaced_slots > 0 and changes(redis_hive_cluster_misplaced_slots[15m]) == 0)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The resize of {{ $labels.namespace }}/{{ $labels.job }} makes no progress
          runbook_url: docs/reference/cluster.md#redishiveclusterresizestalled
