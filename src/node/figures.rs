//! The metrics that are not in the status.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use hive_app_proxy::traffic::write_metrics;
use hive_dataset::backup::Newest;
use hive_discovery::{Rounds, ServiceState};
use hive_peer::PeerCounts;
use hive_proxy::Counters;
use hive_redis::client::AccessAges;
use hive_redis::{BootFence, Facts};
use hive_secrets::{Keyring, Secrets};
use hive_status::metrics::{About, Measured, PEERS_MAX, Page, by, one};
use tokio::sync::watch;

use super::journal::Counts;
use super::show::Sources;

/// Takes all measurements at once, for later requests.
pub(super) struct Meter {
    started_at: f64,
    keyring: Keyring,
    /// The current secrets, and when they were loaded.
    secrets: (Arc<Secrets>, Instant),
    sender: watch::Sender<Arc<dyn Measured>>,
}

/// What was measured at one moment.
#[derive(Debug)]
struct Measurements {
    /// When the sidecar started, in seconds since the Unix epoch.
    started_at: f64,
    elections: Counts,
    links: PeerCounts,
    redis: Arc<Facts>,
    /// DNS lookups of all services together.
    dns: Rounds,
    write: Counters,
    read: Option<Counters>,
    /// Time since the secrets of the hive were loaded, and since their file was last read successfully.
    secrets: [Option<Duration>; 2],
    access: AccessAges,
    backup: Option<Newest>,
    /// Copies that this node has requested from a Redis for backups.
    copies: u64,
}

impl Meter {
    /// Creates a meter, and the channel with its measurements.
    pub fn new(keyring: Keyring) -> (Meter, watch::Receiver<Arc<dyn Measured>>) {
        let (sender, receiver) = watch::channel(Arc::new(()) as Arc<dyn Measured>);
        let secrets = (keyring.secrets(), Instant::now());
        let started_at = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let started_at = started_at.as_secs_f64();
        (Meter { started_at, keyring, secrets, sender }, receiver)
    }

    /// Publishes the current measurements.
    pub fn read(&mut self, from: &Sources<'_>, links: PeerCounts, access: AccessAges) {
        let secrets = self.secret_ages();
        self.sender.send_replace(Arc::new(Measurements {
            started_at: self.started_at,
            elections: from.journal.counts().clone(),
            links,
            redis: from.facts.clone(),
            dns: lookups(&from.dns),
            write: from.proxy,
            read: from.reads.map(|(counters, _)| counters),
            secrets,
            access,
            copies: from.backup.copies,
            backup: from.backup.newest(from.view.copy.is_some_and(|copy| copy.passport.keys > 0)),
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

fn lookups(services: &[ServiceState]) -> Rounds {
    services.iter().fold(Rounds::default(), |sum, service| Rounds {
        complete: sum.complete + service.rounds.complete,
        partly: sum.partly + service.rounds.partly,
        failed: sum.failed + service.rounds.failed,
    })
}

impl Measured for Measurements {
    fn write(&self, page: &mut Page) {
        let about = About::seconds("start_timestamp", "When the sidecar started");
        page.gauge(about, one(Some(self.started_at)));
        self.elections.write(page);
        self.links(page);
        self.redis(page);
        let Rounds { complete, partly, failed } = self.dns;
        let outcomes = [("complete", complete), ("partly", partly), ("failed", failed)];
        let about = About::of("dns_lookups", "DNS lookups of --service");
        page.counter(about, by("outcome", outcomes));
        self.secrets(page);
        self.backups(page);
        write_metrics(page, &self.write, self.read.as_ref())
    }
}

impl Measurements {
    fn links(&self, page: &mut Page) {
        let links = &self.links;
        page.single("peer_links", "Open connections to other nodes", links.links as u64);
        let both = |received, sent| by("direction", [("in", received), ("out", sent)]);
        page.counter(
            About::of("peer_frames", "Messages of the peer protocol"),
            both(links.frames_in, links.frames_out),
        );
        page.counter(
            About::bytes("peer", "Bytes of the peer protocol, without handshakes"),
            both(links.bytes_in, links.bytes_out),
        );
        let closed = [
            ("foreign", links.foreign),
            ("malformed", links.malformed),
            ("mute", links.mute),
            ("has_secret", links.has_secret),
            ("no_secret", links.no_secret),
            ("wrong_secret", links.wrong_secret),
            ("forged", links.forged),
            ("truncated", links.truncated),
            ("old_secret", links.old_secret),
            ("turned_away", links.turned_away),
            ("duplicate", links.duplicates),
            ("overflowed", links.overflowed),
            ("idle", links.idle),
        ];
        let about = About::of("peer_connections_closed", "Closed connections on the peer port");
        page.counter(about, by("reason", closed))
    }

    fn redis(&self, page: &mut Page) {
        let fence = match self.redis.boot_fence {
            BootFence::Unknown => None,
            BootFence::Present => Some(1_u64),
            BootFence::Missing => Some(0),
        };
        let help = "Whether the local Redis was started with --replicaof 127.0.0.1 1";
        page.gauge(About::of("boot_fence", help), one(fence));
        let silent = self.redis.master_silent.map(|span| span.as_secs_f64());
        let help = "On a replica: time since the master sent anything";
        page.gauge(About::seconds("master_silence", help), one(silent));
        let ages = youngest(&self.redis.acknowledged).take(PEERS_MAX);
        let ages = ages.map(|(replica, age)| (replica, age.as_secs_f64()));
        let help = "On a master: time since a replica's acknowledgement";
        page.gauge(About::seconds("replica_ack_age", help), by("replica", ages));
        // A 0 before the first answer would look like a restart of Redis.
        let kinds = self.redis.syncs.map(|syncs| {
            [
                ("full", syncs.full),
                ("partial", syncs.partial),
                ("partial_refused", syncs.partial_refused),
            ]
        });
        let help = "Syncs of replicas with the local Redis, since it started";
        page.counter(About::of("resyncs", help), by("kind", kinds.into_iter().flatten()))
    }

    fn secrets(&self, page: &mut Page) {
        let ([in_force, read], access) = (self.secrets, &self.access);
        for (name, help, hive, redis) in [
            ("secret_age", "Time since a secret was loaded", in_force, access.in_force),
            (
                "secret_read_age",
                "Time since the files of a secret were last read successfully",
                read,
                access.read,
            ),
        ] {
            let ages = [("hive", hive), ("redis", redis)];
            let ages =
                ages.into_iter().filter_map(|(whose, age)| Some((whose, age?.as_secs_f64())));
            page.gauge(About::seconds(name, help), by("secret", ages));
        }
        let help = "Whether a Redis rejects the new password or certificate";
        page.single("redis_credentials_refused", help, access.refused.into());
        let about = About::seconds("certificate_expiry_timestamp", "When a certificate expires");
        page.gauge(about, by("certificate", access.certificates.iter().copied()))
    }

    fn backups(&self, page: &mut Page) {
        let help = "Copies that this node has requested from a Redis for backups";
        page.counter(About::of("backup_copies", help), one(Some(self.copies)));
        let help = "When the newest backup in --backup-dir was begun; 0 if there is none";
        let at = self.backup.and_then(|backup| backup.at);
        page.gauge(About::seconds("backup_timestamp", help), one(at));
        let help = "The size of the newest backup in --backup-dir";
        let bytes = self.backup.and_then(|backup| backup.bytes);
        page.gauge(About::bytes("backup_size", help), one(bytes));
        let every = self.backup.map(|backup| backup.every.as_secs_f64());
        page.gauge(About::seconds("backup_interval", "--backup-every"), one(every))
    }
}

/// The age of each replica's last acknowledgement. A master may list a replica twice, because old connections end late.
fn youngest(ages: &[(String, Duration)]) -> impl Iterator<Item = (&str, Duration)> {
    let mut youngest = BTreeMap::new();
    for (name, age) in ages {
        let kept = youngest.entry(name.as_str()).or_insert(*age);
        *kept = (*age).min(*kept);
    }
    youngest.into_iter()
}

#[cfg(test)]
mod tests;
