# Alerts about a hive. The labels `job` (the hive) and `namespace` come from the PodMonitor beside this file;
# docs/operate/monitoring.md shows how to set them without one. `critical`: writes or data are in danger now. `warning`: fix soon.
# `info`: for information. docs/runbook.md has an entry for each alert.
# Only nodes have `redis_hive_epoch`: `redis-hive proxy` beside an application has `redis_hive_build_info` too.
# A hive whose data another one has taken over is idle on purpose: alerts about its service and its copies leave it out.
# A standby site refuses clients on purpose, and has no data of its own.
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: redis-hive
  labels:
    app.kubernetes.io/name: redis-hive
    app.kubernetes.io/instance: redis-hive
    app.kubernetes.io/part-of: redis-hive
spec:
  groups:
    # With a scrape every 15 s, an outage of 45 s raises these alerts, and a failover of 10 s does not.
    - name: redis-hive-outages
      interval: 5s
      rules:
        # A hive stays known for five minutes after its nodes fell silent. Nodes of 0.1.0 only report their route.
        - alert: RedisHiveNoWriteRoute
          expr: |-
            group by (namespace, job) (last_over_time(redis_hive_route{route="forward"}[5m]))
            unless on (namespace, job) redis_hive_writable == 1
            unless on (namespace, job) (
              redis_hive_route{route="forward"} == 1 unless on (namespace, job, instance) redis_hive_writable
            )
            unless on (namespace, job) last_over_time(redis_hive_standby[5m]) == 1
            unless on (namespace, job) redis_hive_problem{code="handed-over"}
          for: 15s
          labels: {severity: critical}
          annotations:
            summary: No client of {{ $labels.namespace }}/{{ $labels.job }} can write
            description: >-
              No node reports that writes work: there is no master, it does not answer or refuses writes, too few
              replicas confirm them, or no node answers at all.
            runbook_url: docs/runbook.md#redishivenowriteroute
        - alert: RedisHiveClientsHeld
          expr: |-
            sum by (namespace, job, pod) (redis_hive_proxy_connections{state="held"}) > 0
            or (max by (namespace, job, pod) (redis_hive_writable) == 0 and on (namespace, job) redis_hive_writable == 1)
          for: 20s
          labels: {severity: warning}
          annotations:
            summary: Clients wait at {{ $labels.pod }}
            description: >-
              Clients of this pod cannot write. Other pods may still serve their clients: this node may be cut off,
              or have no lease.
            runbook_url: docs/runbook.md#redishiveclientsheld

    - name: redis-hive-service
      rules:
        - alert: RedisHiveAbsent
          expr: |-
            (
              count by (namespace, job) (last_over_time(redis_hive_epoch[1d]))
              unless count by (namespace, job) (redis_hive_epoch)
            )
            or on () absent(redis_hive_epoch)
          for: 5m
          labels: {severity: critical}
          annotations:
            summary: Prometheus sees no node{{ with $labels.job }} of {{ $labels.namespace }}/{{ . }}{{ end }}
            description: >-
              Prometheus has read no metrics of any pod of this hive for five minutes. Either all pods and their
              data are gone, or Prometheus cannot reach them.
            runbook_url: docs/runbook.md#redishiveabsent
        - alert: RedisHiveTwoMasters
          expr: |-
            sum by (namespace, job) (redis_hive_role{role="leader"}) > 1
            or sum by (namespace, job) (redis_hive_redis_role{role="master"}) > 1
          for: 30s
          labels: {severity: critical}
          annotations:
            summary: '{{ $labels.namespace }}/{{ $labels.job }} has {{ $value }} masters'
            description: >-
              Two nodes lead, or two Redis servers are masters, and both may accept writes. When they reach each
              other again, the writes of one of them are discarded.
            runbook_url: docs/runbook.md#redishivetwomasters
        - alert: RedisHiveFailoversFlapping
          expr: |-
            max by (namespace, job) (
              sum without (reason) (increase(redis_hive_leader_changes_total{kind="failover"}[30m]))
            ) > 3.5
            or sum by (namespace, job) (
              increase(redis_hive_leader_changes_total{kind="leads", reason!="new_epoch"}[30m])
            ) > 10.5
          labels: {severity: critical}
          annotations:
            summary: The master of {{ $labels.namespace }}/{{ $labels.job }} changes again and again
            description: >-
              There were more than three failovers, or more than ten changes of the leader, within half an hour.
              Each failover interrupts clients and may lose writes.
            runbook_url: docs/runbook.md#redishivefailoversflapping
        - alert: RedisHiveWritesRefused
          expr: |-
            sum by (namespace, job) (
              increase(redis_hive_proxy_errors_total{endpoint="write", error=~"OOM|MISCONF|BUSY|NOREPLICAS"}[2m])
            ) > 0
          # Longer than the span: once is no alert.
          for: 3m
          labels: {severity: critical}
          annotations:
            summary: The master of {{ $labels.namespace }}/{{ $labels.job }} refuses requests
            description: >-
              Redis answers OOM (maxmemory is reached), MISCONF (it cannot save to disk), BUSY (a script does not
              end) or NOREPLICAS. No other node takes over, because the master is alive.
            runbook_url: docs/runbook.md#redishivewritesrefused
        - alert: RedisHiveClientsRefused
          expr: sum by (namespace, job) (increase(redis_hive_proxy_connections_refused_total{reason="limit"}[5m])) > 0
          labels: {severity: warning}
          annotations:
            summary: '{{ $labels.namespace }}/{{ $labels.job }} refuses clients'
            description: >-
              There are more connections than --max-clients or the maxclients of the master allows. Further
              clients receive an error.
            runbook_url: docs/runbook.md#redishiveclientsrefused
        - alert: RedisHivePaused
          expr: |-
            max by (namespace, job) (redis_hive_paused) == 1
            unless on (namespace, job) redis_hive_problem{code="handed-over"}
          for: 1h
          labels: {severity: warning}
          annotations:
            summary: '{{ $labels.namespace }}/{{ $labels.job }} has been paused for an hour'
            description: During a pause there is no failover. If the master dies, clients cannot write.
            runbook_url: docs/runbook.md#redishivepaused

    - name: redis-hive-data
      rules:
        - alert: RedisHiveOneCopy
          expr: |-
            max by (namespace, job) (redis_hive_copies{state="current"}) < 2
            unless on (namespace, job) max by (namespace, job) (redis_hive_standby) == 1
            unless on (namespace, job) redis_hive_problem{code="handed-over"}
          for: 5m
          labels: {severity: critical}
          annotations:
            summary: '{{ $labels.namespace }}/{{ $labels.job }} has {{ $value }} copies in sync'
            description: >-
              No second Redis has had all the data for five minutes. If the pod of the master dies now, data is
              lost.
            runbook_url: docs/runbook.md#redishiveonecopy
        - alert: RedisHiveWritesWait
          expr: |-
            max by (namespace, job) (redis_hive_write_copies{kind="confirming"})
              < max by (namespace, job) (redis_hive_write_copies{kind="needed"})
            unless on (namespace, job) redis_hive_problem{code="handed-over"}
          for: 1m
          labels: {severity: critical}
          annotations:
            summary: '{{ $labels.namespace }}/{{ $labels.job }} has too few copies to confirm writes'
            description: With --sync-replicas a write is acknowledged only when enough replicas have it. Clients get errors.
            runbook_url: docs/runbook.md#redishivewriteswait
        - alert: RedisHiveDataSetGivenUp
          expr: max by (namespace, job) (increase(redis_hive_given_up_bytes_total[10m])) > 10 * 1024 * 1024
          labels: {severity: critical}
          annotations:
            summary: '{{ $labels.namespace }}/{{ $labels.job }} lost {{ $value | humanize1024 }}B of data'
            description: >-
              This is more than a single crash loses. Most likely there were two masters and the data of one was
              discarded, or a new master was far behind.
            runbook_url: docs/runbook.md#redishivedatasetgivenup
        - alert: RedisHiveWritesLost
          expr: max by (namespace, job) (increase(redis_hive_given_up_bytes_total[10m])) > 0
          labels: {severity: warning}
          annotations:
            summary: '{{ $labels.namespace }}/{{ $labels.job }} lost {{ $value | humanize1024 }}B of writes'
            description: The old master had reported writes that the new one does not have.
            runbook_url: docs/runbook.md#redishivewriteslost
        - alert: RedisHiveNoBootFence
          expr: redis_hive_boot_fence == 0
          for: 2m
          labels: {severity: critical}
          annotations:
            summary: The Redis of {{ $labels.pod }} was started without the boot fence
            description: >-
              If this Redis is the master and restarts quickly, its replicas delete their data and copy an empty
              data set.
            runbook_url: docs/runbook.md#redishivenobootfence
        - alert: RedisHiveRedisDown
          expr: |-
            redis_hive_redis_up == 0
            unless on (namespace, job, instance) redis_hive_role{role="witness"} == 1
          for: 2m
          labels: {severity: warning}
          annotations:
            summary: The Redis of {{ $labels.pod }} does not answer
            description: The sidecar has had no answer for two minutes. The hive has one copy less.
            runbook_url: docs/runbook.md#redishiveredisdown
        - alert: RedisHiveCopyNotCurrent
          expr: |-
            redis_hive_copy_current == 0
            unless on (namespace, job, instance) redis_hive_role{role="witness"} == 1
            unless on (namespace, job, instance) redis_hive_standby_follows
            unless on (namespace, job) redis_hive_problem{code="handed-over"}
          for: 15m
          labels: {severity: warning}
          annotations:
            summary: The copy of {{ $labels.pod }} has not been in sync for 15 minutes
            description: If this pod became master, writes would be lost. Its read endpoint uses the master.
            runbook_url: docs/runbook.md#redishivecopynotcurrent
        - alert: RedisHiveReplicationLagGrows
          expr: |-
            redis_hive_replication_lag_bytes > 16 * 1024 * 1024
            and deriv(redis_hive_replication_lag_bytes[5m]) > 0
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: The replica {{ $labels.pod }} is {{ $value | humanize1024 }}B behind, and the lag grows
            description: >-
              The replica receives writes more slowly than the master accepts them. If it became master now,
              this much would be lost. If the lag exceeds the replication backlog, it needs a full copy.
            runbook_url: docs/runbook.md#redishivereplicationlaggrows
        - alert: RedisHiveFullResyncLoop
          expr: |-
            max by (namespace, job) (increase(redis_hive_resyncs_total{kind="full"}[30m]))
            > 3.5 + max by (namespace, job) (sum without (state) (redis_hive_peers))
            + (
              sum by (namespace, job) (increase(redis_hive_backup_copies_total[30m]))
              or 0 * max by (namespace, job) (redis_hive_epoch)
            )
          labels: {severity: warning}
          annotations:
            summary: Replicas of {{ $labels.namespace }}/{{ $labels.job }} need full copies again and again
            description: >-
              One Redis sent more full copies within half an hour than there are nodes. Copies are interrupted,
              or replication links do not last.
            runbook_url: docs/runbook.md#redishivefullresyncloop
        - alert: RedisHiveStandbyBehind
          expr: |-
            (
              max by (namespace, job) (redis_hive_standby) == 1
              unless on (namespace, job) max by (namespace, job) (redis_hive_standby_follows) == 1
            )
            or max by (namespace, job) (redis_hive_standby_lag_bytes) > 64 * 1024 * 1024
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: The standby site {{ $labels.namespace }}/{{ $labels.job }} does not have the data of the first site
            description: >-
              For ten minutes it has had no complete copy, no connection to the first site, or a copy that is more
              than 64 MiB behind. If the first site is lost now, so are these writes.
            runbook_url: docs/runbook.md#redishivestandbybehind
        - alert: RedisHiveDiskFull
          expr: redis_hive_problem{code=~"disk-full|disk-fails"}
          for: 1m
          labels: {severity: critical}
          annotations:
            summary: The disk of {{ $labels.pod }} is full or cannot be written
            description: Redis cannot write its AOF, or has no room to rewrite it. If one disk is full, the others probably are.
            runbook_url: docs/runbook.md#redishivediskfull
        - alert: RedisHiveDiskSlow
          expr: last_over_time(redis_hive_problem{code="disk-slow"}[2m])
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: The disk of {{ $labels.pod }} is slow
            description: It takes more than a second again and again, so a power cut can lose more than the last two seconds.
            runbook_url: docs/runbook.md#redishivediskslow
        - alert: RedisHiveNotRecorded
          expr: redis_hive_problem{code="not-recorded"}
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: The copy on the disk of {{ $labels.pod }} is not recorded
            description: If all pods stop now, this disk counts as older than it is, or as a disk without a record.
            runbook_url: docs/runbook.md#redishivenotrecorded
        - alert: RedisHiveBackupOld
          expr: |-
            time() - max by (namespace, job) (redis_hive_backup_timestamp_seconds)
            > 2 * max by (namespace, job) (redis_hive_backup_interval_seconds)
            unless on (namespace, job) redis_hive_problem{code="handed-over"}
          for: 15m
          labels: {severity: warning}
          annotations:
            summary: '{{ $labels.namespace }}/{{ $labels.job }} has no recent backup'
            description: >-
              The newest file in --backup-dir is older than two intervals of --backup-every, or there is none.
            runbook_url: docs/runbook.md#redishivebackupold

    - name: redis-hive-surroundings
      rules:
        - alert: RedisHivePodNotScraped
          expr: up == 0 and on (namespace, job, instance) last_over_time(redis_hive_epoch[1d])
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: The sidecar of {{ $labels.pod }} does not answer
            description: >-
              Prometheus could not read its /metrics for five minutes. The sidecar hangs, or the network blocks
              the port.
            runbook_url: docs/runbook.md#redishivepodnotscraped
        - alert: RedisHivePeerSilent
          expr: max by (namespace, job) (redis_hive_peers{state="silent"}) > 0
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: Nodes of {{ $labels.namespace }}/{{ $labels.job }} do not reach each other
            description: >-
              A node has heard nothing from another node for five minutes. A partition can lead to two masters,
              or leave too few nodes for a quorum.
            runbook_url: docs/runbook.md#redishivepeersilent
        - alert: RedisHiveDnsFailing
          expr: |-
            sum without (outcome) (increase(redis_hive_dns_lookups_total{outcome=~"complete|partly"}[5m])) == 0
            and redis_hive_dns_answer_age_seconds
          for: 2m
          labels: {severity: warning}
          annotations:
            summary: DNS lookups of {{ $labels.pod }} fail
            description: >-
              No lookup of the headless Service has succeeded for five minutes. Known nodes are kept, but new
              ones are not found, and a node that starts now does not lead.
            runbook_url: docs/runbook.md#redishivednsfailing
        - alert: RedisHiveSecretUnreadable
          expr: redis_hive_secret_read_age_seconds > 60
          for: 1m
          labels: {severity: warning}
          annotations:
            summary: '{{ $labels.pod }} cannot read its secret files ({{ $labels.secret }})'
            description: >-
              The secret of the hive ("hive"), or the password or certificates for Redis ("redis"), are broken
              or missing. The previous content stays in use until the sidecar restarts.
            runbook_url: docs/runbook.md#redishivesecretunreadable
        - alert: RedisHiveSecretsDiffer
          expr: |-
            sum by (namespace, job, pod) (
              increase(redis_hive_peer_connections_closed_total{reason=~"has_secret|no_secret|wrong_secret"}[5m])
            ) > 0
          # Longer than the span: once is no alert.
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: '{{ $labels.pod }} refuses connections with another secret'
            description: A node did not receive the new secret, or another program connects to the peer port.
            runbook_url: docs/runbook.md#redishivesecretsdiffer
        - alert: RedisHiveCredentialsRefused
          expr: redis_hive_redis_credentials_refused == 1
          for: 15m
          labels: {severity: warning}
          annotations:
            summary: A Redis refuses the new password or certificate of {{ $labels.pod }}
            description: >-
              The previous password or certificate is still used. But a sidecar that starts now only knows the
              new one.
            runbook_url: docs/runbook.md#redishivecredentialsrefused
        - alert: RedisHiveCertificateEnds
          expr: |-
            min by (namespace, job, certificate) (redis_hive_certificate_expiry_timestamp_seconds) - time()
            < 2 * 86400
          for: 5m
          labels: {severity: critical}
          annotations:
            summary: '{{ $labels.namespace }}/{{ $labels.job }}: a certificate ({{ $labels.certificate }}) expires in {{ $value | humanizeDuration }}'
            description: After that no new connection to Redis can be opened, and no replica can connect.
            runbook_url: docs/runbook.md#redishivecertificateends
        - alert: RedisHiveCertificateEndsSoon
          expr: |-
            min by (namespace, job, certificate) (redis_hive_certificate_expiry_timestamp_seconds) - time()
            < 14 * 86400
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: '{{ $labels.namespace }}/{{ $labels.job }}: a certificate ({{ $labels.certificate }}) expires in {{ $value | humanizeDuration }}'
            description: It should have been renewed by now.
            runbook_url: docs/runbook.md#redishivecertificateendssoon
        - alert: RedisHiveVersionsDiffer
          expr: count by (namespace, job) (count by (namespace, job, version) (redis_hive_build_info)) > 1
          for: 2h
          labels: {severity: warning}
          annotations:
            summary: '{{ $labels.namespace }}/{{ $labels.job }} runs {{ $value }} versions'
            description: Nodes of different versions have run for two hours. A rollout is stuck.
            runbook_url: docs/runbook.md#redishiveversionsdiffer
        # RedisHivePaused gives a pause more time, and a test cluster may have only one machine.
        - alert: RedisHiveAtRisk
          expr: max by (namespace, job, code) (redis_hive_problem{level="risk", code!~"paused|same-machine"})
          for: 15m
          labels: {severity: warning}
          annotations:
            summary: '{{ $labels.namespace }}/{{ $labels.job }} has reported {{ $labels.code }} for 15 minutes'
            description: One more failure may cost data or service. Run "redis-hive status", which says what to do.
            runbook_url: docs/runbook.md#redishiveatrisk
        - alert: RedisHiveProblems
          expr: max by (namespace, job) (redis_hive_problems) > 0
          for: 1h
          labels: {severity: info}
          annotations:
            summary: '{{ $labels.namespace }}/{{ $labels.job }} has reported problems for an hour ({{ $value }})'
            description: Run "redis-hive status". Its first lines name the problems.
            runbook_url: docs/runbook.md#redishiveproblems
