//! What the peer port reports: counters for the metrics, warnings for the log, and rejected
//! addresses for `/status`.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use hive_election_api::NodeId;
use hive_net::{LogLimiter, lock};
use tokio::time::Instant;

use crate::settings::{PROBLEM_LOG_INTERVAL, REJECTION_TTL};

/// The maximum number of rejected addresses that are remembered, which bounds the memory.
const MAX_REJECTIONS: usize = 256;

/// Declares two structs from one list of fields: `Counters`, whose atomic fields the tasks
/// increment, and [`PeerCounts`], a plain copy of their values.
macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident),* $(,)?) => {
        /// Totals since the start, and the number of open links.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub struct PeerCounts {
            pub links: usize,
            $($(#[$doc])* pub $name: u64),*
        }

        #[derive(Default)]
        pub(crate) struct Counters {
            $(pub(crate) $name: Counter),*
        }

        impl Counters {
            pub(crate) fn snapshot(&self, links: usize) -> PeerCounts {
                PeerCounts { links, $($name: self.$name.get()),* }
            }
        }
    };
}

counters!(
    /// Connections that other nodes opened.
    accepted,
    /// Attempts to connect to other nodes.
    dialled,
    /// Completed handshakes.
    handshakes,
    /// Frames that were passed to the election.
    frames_in,
    frames_out,
    /// Bytes received after the handshake.
    bytes_in,
    /// Bytes written after the handshake.
    bytes_out,
    /// Frames that were dropped because there was no link.
    unsent,
    /// Frames that were skipped because only a newer minor version knows them.
    skipped,
    /// Connections closed because the other side has another name or major version.
    foreign,
    /// Connections closed because of an invalid frame, or a frame whose sender differs from the
    /// hello.
    malformed,
    /// Connections closed because the other side has a secret and this one has none.
    has_secret,
    /// Connections closed because this side has a secret and the other one has none.
    no_secret,
    /// Connections closed because the other side has another secret or hive name.
    wrong_secret,
    /// Connections closed because an encrypted record was changed, replayed, or out of order.
    forged,
    /// Encrypted links that ended without an end record: the peer died, or a third party cut the
    /// connection.
    truncated,
    /// Links that this node replaced because the secret in use, the first in its file, has changed.
    renewed,
    /// Links closed because their secret was removed.
    old_secret,
    /// Connections closed because the hello did not arrive in time.
    handshake_timeouts,
    /// Connections closed because there were too many.
    over_limit,
    /// Connections to a peer that already had a link.
    duplicates,
    /// Links closed because their queue was full.
    overflowed,
    /// Links closed because nothing was received for too long.
    idle,
);

#[derive(Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    pub(crate) fn add(&self, count: u64) {
        self.0.fetch_add(count, Ordering::Relaxed);
    }

    fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Logs problems with peers, at most once a minute for each address.
pub(crate) struct PeerProblemLog(LogLimiter<NodeId>);

impl Default for PeerProblemLog {
    fn default() -> PeerProblemLog {
        PeerProblemLog(LogLimiter::new(PROBLEM_LOG_INTERVAL))
    }
}

impl PeerProblemLog {
    /// Logs a warning about a peer. `node` is the address that this node dialled, or, if the other
    /// side opened the connection, its IP address with port 0.
    pub(crate) fn warn(&self, node: NodeId, message: fmt::Arguments<'_>) {
        let Some(suppressed) = self.0.try_log(node, Instant::now()) else { return };
        let message = message.to_string();
        if node.port == 0 {
            tracing::warn!(
                event = "peer_port_problem", from = %node.ip, what = message, untold = suppressed,
                "a connection to the peer port failed"
            );
        } else {
            tracing::warn!(
                event = "peer_problem", peer = %node, what = message, untold = suppressed,
                "cannot talk to a peer"
            );
        }
    }
}

/// The addresses that recently answered but are not peers, with the reason, for `/status`.
#[derive(Default)]
pub(crate) struct PeerRejections(Mutex<BTreeMap<IpAddr, PeerRejection>>);

impl PeerRejections {
    /// Records why the address `ip` was not accepted as a peer. A reason that is only guessed
    /// (`is_guess`) does not replace a recent reason that is certain.
    pub(crate) fn record(&self, ip: IpAddr, reason: &str, is_guess: bool, now: Instant) {
        let mut by_ip = lock(&self.0);
        let has_reason =
            by_ip.get(&ip).is_some_and(|it| !it.is_guess && now - it.at < REJECTION_TTL);
        if is_guess && has_reason {
            return;
        }
        if by_ip.len() >= MAX_REJECTIONS {
            by_ip.retain(|_, rejection| now - rejection.at < REJECTION_TTL);
        }
        if by_ip.len() < MAX_REJECTIONS || by_ip.contains_key(&ip) {
            by_ip.insert(ip, PeerRejection { at: now, reason: reason.to_owned(), is_guess });
        }
    }

    /// The addresses that were rejected within [`REJECTION_TTL`].
    pub(crate) fn recent(&self, now: Instant) -> Vec<(IpAddr, String)> {
        let by_ip = lock(&self.0);
        let recent = by_ip.iter().filter(|(_, rejection)| now - rejection.at < REJECTION_TTL);
        recent.map(|(ip, rejection)| (*ip, rejection.reason.clone())).collect()
    }
}

struct PeerRejection {
    at: Instant,
    reason: String,
    /// The reason is only a guess, because the other side closed the connection without a hello.
    is_guess: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_known_reason_outranks_a_guess_and_both_expire() {
        let (rejections, ip) = (PeerRejections::default(), IpAddr::from([10, 0, 0, 1]));
        let now = Instant::now();
        rejections.record(ip, "closed", true, now);
        rejections.record(ip, "another secret", false, now);
        rejections.record(ip, "closed", true, now);
        assert_eq!(rejections.recent(now), [(ip, "another secret".to_owned())]);
        assert!(rejections.recent(now + REJECTION_TTL).is_empty());
    }
}
