//! The metrics that are not in the status.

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
use super::show::StatusSources;

/// Takes all measurements at once, for later requests.
pub(super) struct MetricsCollector {
    started_at: f64,
    keyring: Keyring,
    /// The current secrets, and when they were loaded.
    secrets: (Arc<Secrets>, Instant),
    sender: watch::Sender<Arc<dyn MetricsSource>>,
}

/// What was measured at one moment.
#[derive(Debug)]
struct MetricsSnapshot {
    /// When the sidecar started, in seconds since the Unix epoch.
    started_at: f64,
    elections: ElectionCounters,
    peers: PeerCounts,
    redis: Arc<LocalRedisStatus>,
    /// DNS lookups of all services together.
    dns: LookupCounts,
    write: ProxyCounters,
    read: Option<ProxyCounters>,
    /// Time since the secrets of the hive were loaded, and since their file was last read successfully.
    secret_ages: [Option<Duration>; 2],
    access_ages: CredentialMetrics,
    backup: Option<BackupMetrics>,
    /// Copies that this node has requested from a Redis for backups.
    backup_copies: u64,
}

impl MetricsCollector {
    /// Creates a meter, and the channel with its measurements.
    pub fn new(keyring: Keyring) -> (MetricsCollector, watch::Receiver<Arc<dyn MetricsSource>>) {
        let (sender, receiver) = watch::channel(Arc::new(()) as Arc<dyn MetricsSource>);
        let secrets = (keyring.secrets(), Instant::now());
        let started_at = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let started_at = started_at.as_secs_f64();
        (MetricsCollector { started_at, keyring, secrets, sender }, receiver)
    }

    /// Publishes the current measurements.
    pub fn publish(
        &mut self,
        sources: &StatusSources<'_>,
        peers: PeerCounts,
        access_ages: CredentialMetrics,
    ) {
        let secret_ages = self.secret_ages();
        self.sender.send_replace(Arc::new(MetricsSnapshot {
            started_at: self.started_at,
            elections: sources.journal.counters().clone(),
            peers,
            redis: sources.redis.clone(),
            dns: sum_dns_lookups(&sources.dns),
            write: sources.write_counters,
            read: sources.reads.map(|(counters, _)| counters),
            secret_ages,
            access_ages,
            backup_copies: sources.backup.copies_requested,
            backup: sources
                .backup
                .metrics(sources.view.copy.is_some_and(|copy| copy.info.keys > 0)),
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

impl MetricsSource for MetricsSnapshot {
    fn write(&self, page: &mut MetricsPage) {
        let descriptor = MetricFamily::seconds("start_timestamp", "When the sidecar started");
        page.gauge(descriptor, unlabelled(Some(self.started_at)));
        self.elections.write_metrics(page);
        self.write_peers(page);
        self.write_redis(page);
        let LookupCounts { complete, partial: partly, failed } = self.dns;
        let outcomes = [("complete", complete), ("partly", partly), ("failed", failed)];
        let descriptor = MetricFamily::new("dns_lookups", "DNS lookups of --service");
        page.counter(descriptor, by_label("outcome", outcomes));
        self.write_secrets(page);
        self.write_backups(page);
        write_metrics(page, &self.write, self.read.as_ref())
    }
}

impl MetricsSnapshot {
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
            ("mute", peers.mute),
            ("has_secret", peers.has_secret),
            ("no_secret", peers.no_secret),
            ("wrong_secret", peers.wrong_secret),
            ("forged", peers.forged),
            ("truncated", peers.truncated),
            ("old_secret", peers.old_secret),
            ("turned_away", peers.turned_away),
            ("duplicate", peers.duplicates),
            ("overflowed", peers.overflowed),
            ("idle", peers.idle),
        ];
        let descriptor =
            MetricFamily::new("peer_connections_closed", "Closed connections on the peer port");
        page.counter(descriptor, by_label("reason", closed))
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
        // A 0 before the first answer would look like a restart of Redis.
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
        let ([loaded_age, read_age], access_ages) = (self.secret_ages, &self.access_ages);
        for (name, help, hive, redis) in [
            ("secret_age", "Time since a secret was loaded", loaded_age, access_ages.since_change),
            (
                "secret_read_age",
                "Time since the files of a secret were last read successfully",
                read_age,
                access_ages.since_read,
            ),
        ] {
            let ages = [("hive", hive), ("redis", redis)];
            let ages =
                ages.into_iter().filter_map(|(label, age)| Some((label, age?.as_secs_f64())));
            page.gauge(MetricFamily::seconds(name, help), by_label("secret", ages));
        }
        let help = "Whether a Redis rejects the new password or certificate";
        page.simple_gauge("redis_credentials_refused", help, access_ages.refused.into());
        let descriptor =
            MetricFamily::seconds("certificate_expiry_timestamp", "When a certificate expires");
        page.gauge(
            descriptor,
            by_label("certificate", access_ages.certificate_expiries.iter().copied()),
        )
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

/// The age of each replica's last acknowledgement. A master may list a replica twice, because old connections end late.
fn newest_ack_ages(ages: &[(String, Duration)]) -> impl Iterator<Item = (&str, Duration)> {
    let mut newest = BTreeMap::new();
    for (name, age) in ages {
        let smallest = newest.entry(name.as_str()).or_insert(*age);
        *smallest = (*age).min(*smallest);
    }
    newest.into_iter()
}

#[cfg(test)]
mod tests;
