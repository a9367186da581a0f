use hive_redis::SyncCounters;
use hive_status::metrics::render_metrics;
use hive_status::{Diagnosis, StandbyStatus, Status, SyncReplicasStatus};
use hive_test_support::metrics as documented;

use super::*;

fn seconds(count: u64) -> Option<Duration> {
    Some(Duration::from_secs(count))
}

/// Something in every family, so that every label shows.
fn snapshot() -> MetricsSnapshot {
    let mut elections = ElectionCounters::default();
    elections.count_change("failover", hive_election::Cause::RedisLost);
    elections.failovers.observe(Duration::from_millis(80));
    let acknowledged = vec![("10.0.0.3:6379".to_owned(), Duration::from_secs(2))];
    let mut write = ProxyCounters {
        answered_total: 6,
        latency_sum_micros: 500_000,
        ..ProxyCounters::default()
    };
    (write.latency_buckets[0], write.errors[0], write.cut_by_reason[0]) = (3, 4, 7);
    MetricsSnapshot {
        started_at: 1.0,
        elections,
        peers: PeerCounts::default(),
        redis: Arc::new(LocalRedisStatus {
            boot_fence: BootFenceState::Present,
            syncs: Some(SyncCounters::default()),
            master_silence: seconds(1),
            replica_ack_ages: acknowledged,
            ..LocalRedisStatus::default()
        }),
        dns: LookupCounts::default(),
        backup_copies: 3,
        write,
        read: Some(ProxyCounters::default()),
        secret_ages: [seconds(5), None],
        access_ages: CredentialMetrics {
            since_change: None,
            since_read: Some(Duration::from_millis(1500)),
            refused: true,
            certificate_expiries: vec![("client", 1_900_000_000)],
        },
        backup: Some(BackupMetrics {
            started_at: Some(1_790_000_000),
            bytes: Some(4096),
            interval: Duration::from_secs(3600),
        }),
    }
}

fn status() -> Status {
    let json = include_str!("../../../tests/support/status.json");
    let mut status: Status = serde_json::from_str(json).expect("a status");
    status.lease_ms = Some(1500);
    status.sync = Some(SyncReplicasStatus {
        confirming: 2,
        confirm_us: Some(700),
        ..SyncReplicasStatus::default()
    });
    status.standby =
        Some(StandbyStatus { copies: true, lag_bytes: Some(70), ..Default::default() });
    status.diagnosis = vec![Diagnosis {
        code: "paused".to_owned(),
        level: "risk".to_owned(),
        text: String::new(),
        means: String::new(),
        advice: String::new(),
        cause: None,
        nodes: Vec::new(),
    }];
    status
}

#[test]
fn every_metric_is_documented_and_the_other_way_round() {
    let page = render_metrics(status(), snapshot());
    documented::assert_as_documented(&page);
    let without_sample: Vec<_> = documented::parse_metrics(&page)
        .into_iter()
        .filter(|(_, it)| it.labels.is_none())
        .collect();
    assert!(without_sample.is_empty(), "no sample of {without_sample:?}");
    for line in [
        "redis_hive_problem{code=\"paused\",level=\"risk\"} 1",
        "redis_hive_role{role=\"follower\"} 1",
        "redis_hive_epoch 7",
        "redis_hive_lease_remaining_seconds 1.5",
        "redis_hive_leader_changes_total{kind=\"failover\",reason=\"redis_lost\"} 1",
        "redis_hive_failover_duration_seconds_bucket{le=\"0.1\"} 1",
        "redis_hive_failover_duration_seconds_bucket{le=\"0.05\"} 0",
        "redis_hive_failover_duration_seconds_bucket{le=\"+Inf\"} 1",
        "redis_hive_peer_heartbeat_age_seconds{peer=\"10.0.0.1:6390\"} 0.087",
        "redis_hive_peer_replication_lag_bytes{peer=\"10.0.0.3:6390\"} 1024",
        "redis_hive_proxy_sessions_cut_total{endpoint=\"write\",reason=\"stale\"} 7",
        "redis_hive_copies{state=\"current\"} 3",
        "redis_hive_proxy_errors_total{endpoint=\"write\",error=\"ERR\"} 4",
        "redis_hive_proxy_request_duration_seconds_sum{endpoint=\"write\"} 0.5",
        "redis_hive_proxy_request_duration_seconds_count{endpoint=\"write\"} 3",
        "redis_hive_boot_fence 1",
        "redis_hive_standby 1",
        "redis_hive_standby_follows 1",
        "redis_hive_standby_lag_bytes 70",
        "redis_hive_write_copies{kind=\"confirming\"} 2",
        "redis_hive_write_confirmation_seconds 0.0007",
        "redis_hive_secret_age_seconds{secret=\"hive\"} 5.0",
        "redis_hive_secret_read_age_seconds{secret=\"redis\"} 1.5",
        "redis_hive_redis_credentials_refused 1",
        "redis_hive_certificate_expiry_timestamp_seconds{certificate=\"client\"} 1900000000",
        "redis_hive_replica_ack_age_seconds{replica=\"10.0.0.3:6379\"} 2.0",
    ] {
        assert!(page.lines().any(|it| it == line), "{line} is not in\n{page}");
    }
}

/// Prometheus would count all syncs of a Redis again after each start of its sidecar.
#[test]
fn syncs_that_are_not_known_yet_are_not_0() {
    let page = render_metrics(status(), MetricsSnapshot { redis: Arc::default(), ..snapshot() });
    assert!(!page.contains("redis_hive_resyncs_total{"), "{page}");
}

/// A replica names itself, and a master may list it twice.
#[test]
fn replicas_have_one_series_each_and_at_most_64() {
    let page = |acknowledged| {
        let redis = Arc::new(LocalRedisStatus {
            replica_ack_ages: acknowledged,
            ..LocalRedisStatus::default()
        });
        render_metrics(status(), MetricsSnapshot { redis, ..snapshot() })
    };
    let ages = [("10.0.0.3:6379", 9), ("10.0.0.3:6379", 2), ("\"} 7\nredis_hive_epoch 8\\", 1)];
    let small_page =
        page(ages.map(|(name, age)| (name.to_owned(), Duration::from_secs(age))).into());
    let lines =
        small_page.lines().filter(|it| it.starts_with("redis_hive_replica_ack_age_seconds{"));
    let expected = [
        r#"redis_hive_replica_ack_age_seconds{replica="\"} 7\nredis_hive_epoch 8\\"} 1.0"#,
        r#"redis_hive_replica_ack_age_seconds{replica="10.0.0.3:6379"} 2.0"#,
    ];
    assert_eq!(lines.collect::<Vec<_>>(), expected, "{small_page}");
    let samples = small_page.lines().filter(|it| !it.starts_with('#'));
    let series: Vec<_> = samples.filter_map(|it| it.rsplit_once(' ')).map(|it| it.0).collect();
    let distinct: std::collections::BTreeSet<_> = series.iter().collect();
    assert_eq!(distinct.len(), series.len(), "{small_page}");
    let large_page =
        page((0..500).map(|port| (format!("10.1.0.1:{port}"), Duration::ZERO)).collect());
    assert_eq!(large_page.matches("redis_hive_replica_ack_age_seconds{").count(), 64);
}
