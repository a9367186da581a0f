//! The settings of the peer port, and its fixed time limits. The other limits are multiples of
//! `--peer-timeout`.

use std::net::IpAddr;
use std::time::Duration;

use hive_election_api::{Incarnation, NodeId};
use hive_secrets::Keyring;

/// How long the other side may take to complete a handshake.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(1);
/// The first pause before an address is dialled again. It doubles up to [`MAX_BACKOFF`].
pub(crate) const INITIAL_BACKOFF: Duration = Duration::from_millis(20);
/// The longest pause between two attempts to dial an address. It bounds how long it takes to find a
/// restarted node.
pub(crate) const MAX_BACKOFF: Duration = Duration::from_millis(200);
/// The longest pause for an address at which something other than a node of this hive answers.
pub(crate) const MAX_FOREIGN_BACKOFF: Duration = Duration::from_secs(1);
/// If a link lasted this long, its address is dialled again at once when it ends. Shorter links
/// count as failures, so that a peer that closes every link causes no busy loop.
pub(crate) const STABLE_LINK_AGE: Duration = Duration::from_millis(100);
/// The pause between two attempts to replace a link by one that uses the new secret, while the peer
/// does not accept that secret yet.
pub(crate) const RENEW_RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// How long a connection that another one has replaced stays open, so that the peer switches to the
/// new connection too. Otherwise the peer could see the old one end first, and report the link as
/// down.
pub(crate) const RETIRE_GRACE: Duration = Duration::from_millis(100);
/// How long the peer may take to close its side of a connection after this node has closed its own.
pub(crate) const RETIRE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long `/status` shows an address that was rejected. Both sides dial about once a second, so
/// this covers several attempts and the entry does not flicker.
pub(crate) const REJECTION_TTL: Duration = Duration::from_secs(5);
/// The minimum interval between two log lines about one address.
pub(crate) const PROBLEM_LOG_INTERVAL: Duration = Duration::from_secs(60);
/// How long each of the two steps of a shutdown may take: writing all queues, then closing all
/// links.
pub(crate) const SHUTDOWN_STEP_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Clone, Debug)]
pub struct PeerSettings {
    /// The address of this node. The peer port is opened on its port.
    pub me: NodeId,
    pub incarnation: Incarnation,
    /// The name of the hive; at most [`crate::codec::MAX_NAME`] bytes. Nodes with another name are
    /// refused.
    pub name: String,
    /// The address to listen on. `::` also accepts IPv4, and becomes `0.0.0.0` on a machine without
    /// IPv6.
    pub bind: IpAddr,
    /// `--peer-timeout`, from which the time limits of a link are derived.
    pub peer_timeout: Duration,
    /// The secrets that peers must prove. Without a secret every peer is trusted.
    pub keyring: Keyring,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_durations_are_ordered() {
        assert!(INITIAL_BACKOFF < MAX_BACKOFF && MAX_BACKOFF < MAX_FOREIGN_BACKOFF);
        assert!(RETIRE_GRACE < RETIRE_TIMEOUT);
        assert!(
            MAX_FOREIGN_BACKOFF + HANDSHAKE_TIMEOUT < REJECTION_TTL,
            "a rejection is renewed before it expires"
        );
    }
}
