//! The table of links: which of two connections stays, and which addresses to connect to.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use hive_election::NodeId;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::link::PeerLink;
use crate::transport::PeerInstance;

/// Maximum number of links.
pub(super) const MAX_LINKS: usize = 256;
/// Maximum number of connections after their handshake: links, and connections that are being
/// replaced.
const MAX_ESTABLISHED: usize = MAX_LINKS + 64;
/// Maximum number of accepted connections without a hello. The oldest one is closed for a new one.
/// A node sends its hello at once, so silent connections never keep one out.
const MAX_PENDING_HANDSHAKES: usize = 64;
/// Maximum number of addresses to connect to.
pub(super) const MAX_DIAL_TARGETS: usize = 1024;

/// The result for a connection after its handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LinkRegistration {
    /// It is the link.
    First,
    /// There was a link already. One of the two was retired.
    Duplicate,
    /// There are too many, so it must be closed.
    Full,
}

/// An address to connect to.
pub(super) struct DialTarget {
    /// Wakes its task when a link begins or ends.
    pub(super) wake: Arc<Notify>,
    /// Ends its task.
    pub(super) stop: CancellationToken,
    /// The last node that was found there.
    pub(super) last_peer: Option<PeerInstance>,
}

pub(super) struct LinkTable {
    links: HashMap<PeerInstance, Arc<PeerLink>>,
    established: usize,
    pending_handshakes: BTreeMap<u64, CancellationToken>,
    pub(super) dial_targets: HashMap<NodeId, DialTarget>,
    /// After this time without data, a link loses against a new connection.
    stale_after: Duration,
}

impl LinkTable {
    pub(super) fn new(stale_after: Duration) -> LinkTable {
        LinkTable {
            links: HashMap::new(),
            established: 0,
            pending_handshakes: BTreeMap::new(),
            dial_targets: HashMap::new(),
            stale_after,
        }
    }

    /// The open links.
    pub(super) fn links(&self) -> impl Iterator<Item = &Arc<PeerLink>> {
        self.links.values()
    }

    /// The node to which an open link from this address leads.
    pub(super) fn linked_peer(&self, addr: NodeId) -> Option<PeerInstance> {
        let last_peer = self.dial_targets.get(&addr).and_then(|target| target.last_peer);
        last_peer
            .filter(|peer| self.links.contains_key(peer))
            .or_else(|| self.links.keys().find(|peer| peer.node == addr).copied())
    }

    /// Remembers the node at an address, without waking its task.
    pub(super) fn record_peer(&mut self, addr: NodeId, peer: PeerInstance) {
        if let Some(target) = self.dial_targets.get_mut(&addr) {
            target.last_peer = Some(peer);
        }
    }

    /// Takes a greeted connection in. Unless it is `Full`, `leave` must follow.
    pub(super) fn register(&mut self, new: &Arc<PeerLink>, now: Duration) -> LinkRegistration {
        let old = self.links.get(&new.peer).cloned();
        if self.established >= MAX_ESTABLISHED || (old.is_none() && self.links.len() >= MAX_LINKS) {
            return LinkRegistration::Full;
        }
        self.established += 1;
        let Some(old) = old else {
            self.links.insert(new.peer, new.clone());
            self.wake_dialers(new.peer);
            return LinkRegistration::First;
        };
        if new.supersedes(&old, now, self.stale_after) {
            new.take_queue_from(&old);
            old.retire();
            self.links.insert(new.peer, new.clone());
        } else {
            new.retire();
        }
        LinkRegistration::Duplicate
    }

    /// A connection has ended. Whether it was the link, so that there is none now.
    pub(super) fn unregister(&mut self, link: &PeerLink) -> bool {
        self.established = self.established.saturating_sub(1);
        if self.links.get(&link.peer).is_some_and(|active| active.id == link.id) {
            self.links.remove(&link.peer);
            return true;
        }
        false
    }

    /// Wakes the diallers of all addresses that lead to this hive. Whether its own address is one.
    pub(super) fn wake_dialers(&self, peer: PeerInstance) -> bool {
        for (addr, target) in &self.dial_targets {
            if *addr == peer.node || target.last_peer == Some(peer) {
                target.wake.notify_one();
            }
        }
        self.dial_targets.contains_key(&peer.node)
    }

    /// Wakes all diallers.
    pub(super) fn wake_all_dialers(&self) {
        self.dial_targets.values().for_each(|target| target.wake.notify_one());
    }

    /// A connection was accepted. Its token is cancelled when it must make room; the second value
    /// says whether another one had to.
    pub(super) fn begin_handshake(&mut self, id: u64) -> (CancellationToken, bool) {
        let is_full = self.pending_handshakes.len() >= MAX_PENDING_HANDSHAKES;
        if is_full && let Some((_, oldest)) = self.pending_handshakes.pop_first() {
            oldest.cancel();
        }
        let token = CancellationToken::new();
        self.pending_handshakes.insert(id, token.clone());
        (token, is_full)
    }

    /// The hello of an accepted connection has come, or never will.
    pub(super) fn finish_handshake(&mut self, id: u64) {
        self.pending_handshakes.remove(&id);
    }
}
