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
      # Begins before RedisHiveClusterSlotsDown ends. A cluster stays known for a day.
      - alert: RedisHiveClusterAbsent
        expr: |-
          (
            group by (namespace, job) (last_over_time(redis_hive_cluster_wanted_shards[1d]))
            unless group by (namespace, job) (redis_hive_cluster_wanted_shards)
          )
          or on () absent(redis_hive_cluster_wanted_shards)
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: Prometheus sees no node of {{ with $labels.job }}{{ $labels.namespace }}/{{ . }}{{ else }}any cluster{{ end }}
          runbook_url: docs/reference/cluster.md#redishiveclusterabsent
      # The time of each evaluation at which all slots took writes.
      - record: namespace_job:redis_hive_cluster_writable:timestamp
        expr: timestamp(sum by (namespace, job) (redis_hive_cluster_writable_slots) >= 16384)
      # The last part finds a cluster that was formed within the last hour, but took writes before that. The 30 s allow
      # for a difference between the clocks of Prometheus and the node.
      - alert: RedisHiveClusterDataLost
        expr: |-
          increase(redis_hive_cluster_data_losses_total[1h]) > 0
          or (redis_hive_cluster_data_losses_total > 0 unless redis_hive_cluster_data_losses_total offset 1h)
          or (
            max by (namespace, job) (max_over_time(redis_hive_cluster_formed_timestamp_seconds[1h]) > time() - 3600)
            > min by (namespace, job) (min_over_time(namespace_job:redis_hive_cluster_writable:timestamp[7d])) + 30
          )
        labels: {severity: critical}
        annotations:
          summary: >-
            {{ with $labels.instance }}The shard of the pod {{ or $labels.pod . }} continues without all data of the last master
            {{- else }}{{ $labels.namespace }}/{{ $labels.job }} has lost all its data, and was formed anew{{ end }}
          runbook_url: docs/reference/cluster.md#redishiveclusterdatalost
      - alert: RedisHiveClusterTwoMasters
        expr: |-
          count by (namespace, job, shard) (redis_hive_cluster_writable_slots > 0) > 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: Shard {{ $labels.shard }} of {{ $labels.namespace }}/{{ $labels.job }} has {{ $value }} masters that take writes
          runbook_url: docs/reference/cluster.md#redishiveclustertwomasters
      - alert: RedisHiveClusterDiskFull
        expr: |-
          redis_hive_cluster_volume_free_bytes < 0.1 * redis_hive_cluster_volume_size_bytes
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Less than a tenth of the volume of {{ $labels.pod }} is free
          runbook_url: docs/reference/cluster.md#redishiveclusterdiskfull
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
