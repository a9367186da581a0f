//! Counters of the links, and the limit on their log lines.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

use hive_election::NodeId;
use hive_net::LogLimiter;
use tokio::time::Instant;

use crate::timing::PROBLEM_LOG_INTERVAL;

macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident),* $(,)?) => {
        /// Totals since the start, and the number of open links.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub struct PeerCounts {
            /// Open links.
            pub links: usize,
            $($(#[$doc])* pub $name: u64),*
        }

        #[derive(Default)]
        pub(super) struct Counters {
            $(pub(super) $name: Counter),*
        }

        impl Counters {
            pub(super) fn snapshot(&self, links: usize) -> PeerCounts {
                PeerCounts { links, $($name: self.$name.get()),* }
            }
        }
    };
}

counters!(
    /// Connections accepted.
    accepted,
    /// Connections tried.
    dialled,
    /// Handshakes with a node of the same hive and version.
    greeted,
    /// Frames that were received and passed on.
    frames_in,
    /// Frames written.
    frames_out,
    /// Bytes received after the hello.
    bytes_in,
    /// Bytes written after the hello.
    bytes_out,
    /// Frames that were dropped because there was no link.
    unsent,
    /// Frames of a newer minor version that were skipped.
    skipped,
    /// Connections closed because the other side has another name or major version.
    foreign,
    /// Connections closed because of an invalid frame, or a frame with another sender than the
    /// hello.
    malformed,
    /// Connections closed because the other side has a secret and this one has none.
    has_secret,
    /// Connections closed because this side has a secret and the other one has none.
    no_secret,
    /// Connections closed because the other side has another secret, or name.
    wrong_secret,
    /// Connections closed because an encrypted record was changed, replayed, or out of order.
    forged,
    /// Encrypted links that ended without an end record: the peer died, or somebody cut the
    /// connection.
    truncated,
    /// Links that were replaced because another secret is used now; counted by the initiator.
    renewed,
    /// Links closed because their secret was removed.
    old_secret,
    /// Connections closed because the hello did not arrive in time.
    mute,
    /// Connections closed because there were too many.
    turned_away,
    /// Second connections between two nodes.
    duplicates,
    /// Links closed because their queue was full.
    overflowed,
    /// Links closed because nothing was received for too long.
    idle,
);

#[derive(Default)]
pub(super) struct Counter(AtomicU64);

impl Counter {
    pub(super) fn add(&self, count: u64) {
        self.0.fetch_add(count, Ordering::Relaxed);
    }

    fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// Logs a problem with an address once, then at most once a minute.
pub(super) struct PeerProblemLog(LogLimiter<NodeId>);

impl Default for PeerProblemLog {
    fn default() -> PeerProblemLog {
        PeerProblemLog(LogLimiter::new(PROBLEM_LOG_INTERVAL))
    }
}

impl PeerProblemLog {
    /// Logs a problem with `who`: an address to which this node connected, or (port 0) one that
    /// connected to this node.
    pub(super) fn warn(&self, node: NodeId, message: fmt::Arguments<'_>) {
        let Some(suppressed) = self.0.try_log(node, Instant::now()) else { return };
        let message = message.to_string();
        if node.port == 0 {
            tracing::warn!(
                event = "peer_port_problem", from = %node.ip, what = message, untold = suppressed,
                "a connection to the peer port failed"
            );
        } else {
            tracing::warn!(
                event = "peer_problem", peer = %node, what = message, untold = suppressed, "cannot talk to a peer"
            );
        }
    }
}
