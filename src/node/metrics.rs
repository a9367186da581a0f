//! The metrics of a node that cannot be derived from its status: peer links, Redis, DNS, secrets,
//! backups and proxies.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use hive_app_proxy::client_stats::write_metrics;
use hive_dataset::backup::BackupMetrics;
use hive_discovery::{LookupCounts, ServiceState};
use hive_peer::PeerCounts;
use hive_proxy::ProxyCounters;
use hive_redis::client::CredentialMetrics;
use hive_redis::{BootFenceState, LocalRedisStatus};
use hive_secrets::{Keyring, Secrets};
use hive_status::metrics::{
    MAX_PEER_SERIES, MetricFamily, MetricsPage, MetricsSource, by_label, unlabelled,
};
use tokio::sync::watch;

use super::journal::ElectionCounters;
use super::status_snapshot::NodeSnapshot;

/// Publishes a copy of the measurements whenever the node publishes its status, so that `/metrics`
/// never has to ask the event loop.
pub(super) struct MetricsCollector {
    started_at: f64,
    keyring: Keyring,
    /// The current secrets, and when they were loaded.
    secrets: (Arc<Secrets>, Instant),
    sender: watch::Sender<Arc<dyn MetricsSource>>,
}

impl MetricsCollector {
    /// Also returns the channel from which the HTTP server reads the measurements.
    pub fn new(keyring: Keyring) -> (MetricsCollector, watch::Receiver<Arc<dyn MetricsSource>>) {
        let (sender, receiver) = watch::channel(Arc::new(()) as Arc<dyn MetricsSource>);
        let secrets = (keyring.secrets(), Instant::now());
        let started_at = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let started_at = started_at.as_secs_f64();
        (MetricsCollector { started_at, keyring, secrets, sender }, receiver)
    }

    pub fn publish(
        &mut self,
        snapshot: &NodeSnapshot,
        elections: &ElectionCounters,
        peers: PeerCounts,
        credentials: CredentialMetrics,
    ) {
        let secret_ages = self.secret_ages();
        self.sender.send_replace(Arc::new(Measurements {
            started_at: self.started_at,
            elections: elections.clone(),
            peers,
            redis: snapshot.redis.clone(),
            dns: sum_dns_lookups(&snapshot.dns),
            write: snapshot.write_counters,
            read: snapshot.reads.map(|(counters, _)| counters),
            secret_ages,
            credentials,
            backup_copies: snapshot.dataset.backup.copies_requested,
            backup: snapshot
                .dataset
                .backup
                .metrics(snapshot.view.copy.is_some_and(|copy| copy.info.keys > 0)),
        }));
    }

    fn secret_ages(&mut self) -> [Option<Duration>; 2] {
        let secrets = self.keyring.secrets();
        if !Arc::ptr_eq(&secrets, &self.secrets.0) {
            self.secrets = (secrets, Instant::now());
        }
        let (secrets, since) = &self.secrets;
        [secrets.first().map(|_| since.elapsed()), self.keyring.read_age()]
    }
}

fn sum_dns_lookups(services: &[ServiceState]) -> LookupCounts {
    services.iter().fold(LookupCounts::default(), |sum, service| LookupCounts {
        complete: sum.complete + service.lookups.complete,
        partial: sum.partial + service.lookups.partial,
        failed: sum.failed + service.lookups.failed,
    })
}

/// The values of the metrics at one moment.
#[derive(Debug)]
struct Measurements {
    /// When the sidecar started, in seconds since the Unix epoch.
    started_at: f64,
    elections: ElectionCounters,
    peers: PeerCounts,
    redis: Arc<LocalRedisStatus>,
    /// DNS lookups of all services together.
    dns: LookupCounts,
    write: ProxyCounters,
    read: Option<ProxyCounters>,
    /// Two ages: the time since the secrets of the hive last changed, and the time since their file
    /// was last read successfully.
    secret_ages: [Option<Duration>; 2],
    credentials: CredentialMetrics,
    backup: Option<BackupMetrics>,
    /// The number of full syncs that this node has requested for backups.
    backup_copies: u64,
}

impl MetricsSource for Measurements {
    fn write(&self, page: &mut MetricsPage) {
        let family = MetricFamily::seconds("start_timestamp", "When the sidecar started");
        page.gauge(family, unlabelled(Some(self.started_at)));
        self.elections.write_metrics(page);
        self.write_peers(page);
        self.write_redis(page);
        let LookupCounts { complete, partial, failed } = self.dns;
        let outcomes = [("complete", complete), ("partly", partial), ("failed", failed)];
        let family = MetricFamily::new("dns_lookups", "DNS lookups of --service");
        page.counter(family, by_label("outcome", outcomes));
        self.write_secrets(page);
        self.write_disk(page);
        self.write_backups(page);
        write_metrics(page, &self.write, self.read.as_ref())
    }
}

impl Measurements {
    fn write_peers(&self, page: &mut MetricsPage) {
        let peers = &self.peers;
        page.simple_gauge("peer_links", "Open connections to other nodes", peers.links as u64);
        let by_direction =
            |received, sent| by_label("direction", [("in", received), ("out", sent)]);
        page.counter(
            MetricFamily::new("peer_frames", "Messages of the peer protocol"),
            by_direction(peers.frames_in, peers.frames_out),
        );
        page.counter(
            MetricFamily::bytes("peer", "Bytes of the peer protocol, without handshakes"),
            by_direction(peers.bytes_in, peers.bytes_out),
        );
        let closed = [
            ("foreign", peers.foreign),
            ("malformed", peers.malformed),
            ("mute", peers.handshake_timeouts),
            ("has_secret", peers.has_secret),
            ("no_secret", peers.no_secret),
            ("wrong_secret", peers.wrong_secret),
            ("forged", peers.forged),
            ("truncated", peers.truncated),
            ("old_secret", peers.old_secret),
            ("turned_away", peers.over_limit),
            ("duplicate", peers.duplicates),
            ("overflowed", peers.overflowed),
            ("idle", peers.idle),
        ];
        let family =
            MetricFamily::new("peer_connections_closed", "Closed connections on the peer port");
        page.counter(family, by_label("reason", closed))
    }

    fn write_redis(&self, page: &mut MetricsPage) {
        let fence = match self.redis.boot_fence {
            BootFenceState::Unknown => None,
            BootFenceState::Present => Some(1_u64),
            BootFenceState::Missing => Some(0),
        };
        let help = "Whether the local Redis was started with --replicaof 127.0.0.1 1";
        page.gauge(MetricFamily::new("boot_fence", help), unlabelled(fence));
        let silent = self.redis.master_silence.map(|duration| duration.as_secs_f64());
        let help = "On a replica: time since the master sent anything";
        page.gauge(MetricFamily::seconds("master_silence", help), unlabelled(silent));
        let ages = newest_ack_ages(&self.redis.replica_ack_ages).take(MAX_PEER_SERIES);
        let ages = ages.map(|(replica, age)| (replica, age.as_secs_f64()));
        let help = "On a master: time since a replica's acknowledgement";
        page.gauge(MetricFamily::seconds("replica_ack_age", help), by_label("replica", ages));
        // No sample before Redis's first answer: Prometheus would take a 0 for a counter reset.
        let kinds = self.redis.syncs.map(|syncs| {
            [
                ("full", syncs.full),
                ("partial", syncs.partial),
                ("partial_refused", syncs.partial_refused),
            ]
        });
        let help = "Syncs of replicas with the local Redis, since it started";
        page.counter(
            MetricFamily::new("resyncs", help),
            by_label("kind", kinds.into_iter().flatten()),
        )
    }

    fn write_secrets(&self, page: &mut MetricsPage) {
        let ([loaded_age, read_age], credentials) = (self.secret_ages, &self.credentials);
        for (name, help, hive, redis) in [
            ("secret_age", "Time since a secret was loaded", loaded_age, credentials.since_change),
            (
                "secret_read_age",
                "Time since the files of a secret were last read successfully",
                read_age,
                credentials.since_read,
            ),
        ] {
            let ages = [("hive", hive), ("redis", redis)];
            let ages =
                ages.into_iter().filter_map(|(label, age)| Some((label, age?.as_secs_f64())));
            page.gauge(MetricFamily::seconds(name, help), by_label("secret", ages));
        }
        let help = "Whether a Redis rejects the new password or certificate";
        page.simple_gauge("redis_credentials_refused", help, credentials.refused.into());
        let family =
            MetricFamily::seconds("certificate_expiry_timestamp", "When a certificate expires");
        page.gauge(
            family,
            by_label("certificate", credentials.certificate_expiries.iter().copied()),
        )
    }

    fn write_disk(&self, page: &mut MetricsPage) {
        let volume = self.redis.volume.as_ref();
        let sizes = volume
            .map(|it| [("total", it.total_bytes), ("free", it.free_bytes), ("aof", it.aof_bytes)]);
        let family = MetricFamily::bytes("disk", "The disk of --data-dir, and the AOF on it");
        page.gauge(family, by_label("kind", sizes.into_iter().flatten()));
        let outcomes = volume.map(|it| [("written", it.records), ("failed", it.record_failures)]);
        let family =
            MetricFamily::new("records", "Records of the position of the copy on the disk");
        page.counter(family, by_label("outcome", outcomes.into_iter().flatten()));
        let family = MetricFamily::seconds("record_duration", "How long the latest record took");
        page.gauge(family, unlabelled(volume.map(|it| it.record_duration.as_secs_f64())))
    }

    fn write_backups(&self, page: &mut MetricsPage) {
        let help = "Copies that this node has requested from a Redis for backups";
        page.counter(
            MetricFamily::new("backup_copies", help),
            unlabelled(Some(self.backup_copies)),
        );
        let help = "When the newest backup in --backup-dir was begun; 0 if there is none";
        let at = self.backup.and_then(|backup| backup.started_at);
        page.gauge(MetricFamily::seconds("backup_timestamp", help), unlabelled(at));
        let help = "The size of the newest backup in --backup-dir";
        let bytes = self.backup.and_then(|backup| backup.bytes);
        page.gauge(MetricFamily::bytes("backup_size", help), unlabelled(bytes));
        let interval = self.backup.map(|backup| backup.interval.as_secs_f64());
        page.gauge(MetricFamily::seconds("backup_interval", "--backup-every"), unlabelled(interval))
    }
}

/// The time since each replica's last acknowledgement. A master lists a reconnected replica twice
/// until the old connection times out; the smaller age is used then.
fn newest_ack_ages(ages: &[(String, Duration)]) -> impl Iterator<Item = (&str, Duration)> {
    let mut newest = BTreeMap::new();
    for (name, age) in ages {
        let smallest = newest.entry(name.as_str()).or_insert(*age);
        *smallest = (*age).min(*smallest);
    }
    newest.into_iter()
}

#[cfg(test)]
mod tests {
    use hive_redis::{SyncCounters, VolumeStatus};
    use hive_status::metrics::render_metrics;
    use hive_status::{Diagnosis, StandbyStatus, Status, SyncReplicasStatus};
    use hive_test_support::metrics as documented;
    use hive_test_support::settings::follower_status;

    use super::*;

    fn seconds(count: u64) -> Option<Duration> {
        Some(Duration::from_secs(count))
    }

    /// Measurements with a value in every metric family, so that every label appears.
    fn measurements() -> Measurements {
        let mut elections = ElectionCounters::default();
        elections
            .count_change(hive_status::TransitionKind::Failover, hive_election::Cause::RedisLost);
        elections.failovers.observe(Duration::from_millis(80));
        let acknowledged = vec![("10.0.0.3:6379".to_owned(), Duration::from_secs(2))];
        let mut write = ProxyCounters {
            answered_total: 6,
            latency_sum_micros: 500_000,
            ..ProxyCounters::default()
        };
        (write.latency_buckets[0], write.errors[0], write.cut_by_reason[0]) = (3, 4, 7);
        Measurements {
            started_at: 1.0,
            elections,
            peers: PeerCounts::default(),
            redis: Arc::new(LocalRedisStatus {
                boot_fence: BootFenceState::Present,
                syncs: Some(SyncCounters::default()),
                master_silence: seconds(1),
                replica_ack_ages: acknowledged,
                volume: Some(VolumeStatus { free_bytes: 9, ..VolumeStatus::default() }),
                ..LocalRedisStatus::default()
            }),
            dns: LookupCounts::default(),
            backup_copies: 3,
            write,
            read: Some(ProxyCounters::default()),
            secret_ages: [seconds(5), None],
            credentials: CredentialMetrics {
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
        let mut status = follower_status();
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
            nodes: Vec::new(),
            ..Diagnosis::default()
        }];
        status
    }

    #[test]
    fn every_metric_is_documented_and_the_other_way_round() {
        let page = render_metrics(status(), measurements());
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
            "redis_hive_disk_bytes{kind=\"free\"} 9",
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

    /// If a restarted sidecar reported 0 before Redis has answered, Prometheus would see a counter
    /// reset and count all syncs of that Redis a second time.
    #[test]
    fn syncs_that_are_not_known_yet_are_not_0() {
        let page =
            render_metrics(status(), Measurements { redis: Arc::default(), ..measurements() });
        assert!(!page.contains("redis_hive_resyncs_total{"), "{page}");
    }

    /// A replica chooses the address under which it is listed, and a master may list it twice.
    #[test]
    fn replicas_have_one_series_each_and_at_most_64() {
        let page = |acknowledged| {
            let redis = Arc::new(LocalRedisStatus {
                replica_ack_ages: acknowledged,
                ..LocalRedisStatus::default()
            });
            render_metrics(status(), Measurements { redis, ..measurements() })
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
}
