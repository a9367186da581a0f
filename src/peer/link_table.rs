//! The table of links, pending handshakes and dial targets. It keeps one link for each peer, and
//! bounds the number of everything that a stranger can open.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use hive_election_api::NodeId;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::link::{PeerInstance, PeerLink};

/// The maximum number of peers with a link.
const MAX_LINKS: usize = 256;
/// The maximum number of connections that have completed their handshake: the links, and replaced
/// connections that are still closing.
const MAX_ESTABLISHED: usize = MAX_LINKS + 64;
/// The maximum number of accepted connections that have not completed their handshake. A new one
/// evicts the oldest. A node sends its hello at once, so idle connections cannot keep a node out.
const MAX_PENDING_HANDSHAKES: usize = 64;
/// The maximum number of addresses that are dialled. Each has a task.
pub(crate) const MAX_DIAL_TARGETS: usize = 1024;

pub(crate) struct LinkTable {
    links: HashMap<PeerInstance, Arc<PeerLink>>,
    established: usize,
    pending_handshakes: BTreeMap<u64, CancellationToken>,
    pub(crate) dial_targets: HashMap<NodeId, DialTarget>,
    /// A link that has received nothing for this long is replaced by any new connection to its
    /// peer.
    stale_after: Duration,
}

impl LinkTable {
    pub(crate) fn new(stale_after: Duration) -> LinkTable {
        LinkTable {
            links: HashMap::new(),
            established: 0,
            pending_handshakes: BTreeMap::new(),
            dial_targets: HashMap::new(),
            stale_after,
        }
    }

    pub(crate) fn links(&self) -> impl Iterator<Item = &Arc<PeerLink>> {
        self.links.values()
    }

    /// The peer behind the address `addr`, if there is a link to it.
    pub(crate) fn linked_peer(&self, addr: NodeId) -> Option<PeerInstance> {
        let last_peer = self.dial_targets.get(&addr).and_then(|target| target.last_peer);
        last_peer
            .filter(|peer| self.links.contains_key(peer))
            .or_else(|| self.links.keys().find(|peer| peer.node == addr).copied())
    }

    /// Remembers which node answered at a dial target, without waking the dialer.
    pub(crate) fn record_peer(&mut self, addr: NodeId, peer: PeerInstance) {
        if let Some(target) = self.dial_targets.get_mut(&addr) {
            target.last_peer = Some(peer);
        }
    }

    /// Adds a connection after its handshake. Unless the result is `Full`, the caller must call
    /// [`LinkTable::unregister`] when the connection ends.
    pub(crate) fn register(&mut self, new: &Arc<PeerLink>, now: Duration) -> LinkRegistration {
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

    /// Removes a connection that has ended. Returns `true` if it was the link in use to its peer,
    /// and `false` if it was a duplicate that was already closing.
    pub(crate) fn unregister(&mut self, link: &PeerLink) -> bool {
        self.established = self.established.saturating_sub(1);
        if self.links.get(&link.peer).is_some_and(|active| active.id == link.id) {
            self.links.remove(&link.peer);
            return true;
        }
        false
    }

    /// Wakes the dialers of all addresses that lead to `peer`. Returns whether the peer's own
    /// address is a dial target.
    pub(crate) fn wake_dialers(&self, peer: PeerInstance) -> bool {
        for (addr, target) in &self.dial_targets {
            if *addr == peer.node || target.last_peer == Some(peer) {
                target.wake.notify_one();
            }
        }
        self.dial_targets.contains_key(&peer.node)
    }

    pub(crate) fn wake_all_dialers(&self) {
        self.dial_targets.values().for_each(|target| target.wake.notify_one());
    }

    /// Tracks the handshake of an accepted connection. Returns a token that is cancelled if the
    /// connection is evicted, and whether an older handshake was evicted for it.
    pub(crate) fn begin_handshake(&mut self, id: u64) -> (CancellationToken, bool) {
        let is_full = self.pending_handshakes.len() >= MAX_PENDING_HANDSHAKES;
        if is_full && let Some((_, oldest)) = self.pending_handshakes.pop_first() {
            oldest.cancel();
        }
        let token = CancellationToken::new();
        self.pending_handshakes.insert(id, token.clone());
        (token, is_full)
    }

    /// Stops tracking a handshake, whether it succeeded or not.
    pub(crate) fn finish_handshake(&mut self, id: u64) {
        self.pending_handshakes.remove(&id);
    }
}

/// What became of a connection that [`LinkTable::register`] received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LinkRegistration {
    /// The connection is the only one to its peer, and has become the link.
    First,
    /// The peer had a link already. One of the two connections is kept, and the other is closing.
    Duplicate,
    /// There are too many connections, so the caller must close this one.
    Full,
}

/// An address to which this node keeps a link, and the handles of its dialer task.
pub(crate) struct DialTarget {
    /// Wakes the dialer when a link begins or ends.
    pub(crate) wake: Arc<Notify>,
    /// Ends the dialer.
    pub(crate) stop: CancellationToken,
    /// The node that last answered at this address. Its own address may differ, for example if it
    /// has both an IPv4 and an IPv6 address.
    pub(crate) last_peer: Option<PeerInstance>,
}
