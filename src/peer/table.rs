//! The table of links: which of two connections stays, and which addresses to connect to.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use hive_election::NodeId;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::hub::Peer;
use crate::link::Link;

/// Maximum number of links.
pub(super) const MAX_LINKS: usize = 256;
/// Maximum number of connections after their handshake: links, and connections that are being
/// replaced.
const MAX_SERVED: usize = MAX_LINKS + 64;
/// Maximum number of accepted connections without a hello. The oldest one is closed for a new one.
/// A node sends its hello at once, so silent connections never keep one out.
const MAX_UNFINISHED: usize = 64;
/// Maximum number of addresses to connect to.
pub(super) const MAX_WANTED: usize = 1024;

/// The result for a connection after its handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Adopted {
    /// It is the link.
    First,
    /// There was a link already. One of the two was retired.
    Duplicate,
    /// There are too many, so it must be closed.
    Full,
}

/// An address to connect to.
pub(super) struct Wanted {
    /// Wakes its task when a link begins or ends.
    pub(super) kick: Arc<Notify>,
    /// Ends its task.
    pub(super) stop: CancellationToken,
    /// The last node that was found there.
    pub(super) leads_to: Option<Peer>,
}

pub(super) struct Table {
    links: HashMap<Peer, Arc<Link>>,
    served: usize,
    unfinished: BTreeMap<u64, CancellationToken>,
    pub(super) wanted: HashMap<NodeId, Wanted>,
    /// After this time without data, a link loses against a new connection.
    silence: Duration,
}

impl Table {
    pub(super) fn new(silence: Duration) -> Table {
        Table {
            links: HashMap::new(),
            served: 0,
            unfinished: BTreeMap::new(),
            wanted: HashMap::new(),
            silence,
        }
    }

    /// The open links.
    pub(super) fn links(&self) -> impl Iterator<Item = &Arc<Link>> {
        self.links.values()
    }

    /// The node to which an open link from this address leads.
    pub(super) fn linked(&self, addr: NodeId) -> Option<Peer> {
        let found = self.wanted.get(&addr).and_then(|wanted| wanted.leads_to);
        found
            .filter(|peer| self.links.contains_key(peer))
            .or_else(|| self.links.keys().find(|peer| peer.node == addr).copied())
    }

    /// Remembers the node at an address, without waking its task.
    pub(super) fn learn(&mut self, addr: NodeId, peer: Peer) {
        if let Some(wanted) = self.wanted.get_mut(&addr) {
            wanted.leads_to = Some(peer);
        }
    }

    /// Takes a greeted connection in. Unless it is `Full`, `leave` must follow.
    pub(super) fn adopt(&mut self, new: &Arc<Link>, now: Duration) -> Adopted {
        let old = self.links.get(&new.peer).cloned();
        if self.served >= MAX_SERVED || (old.is_none() && self.links.len() >= MAX_LINKS) {
            return Adopted::Full;
        }
        self.served += 1;
        let Some(old) = old else {
            self.links.insert(new.peer, new.clone());
            self.kick(new.peer);
            return Adopted::First;
        };
        if new.beats(&old, now, self.silence) {
            new.inherit(&old);
            old.retire();
            self.links.insert(new.peer, new.clone());
        } else {
            new.retire();
        }
        Adopted::Duplicate
    }

    /// A connection has ended. Whether it was the link, so that there is none now.
    pub(super) fn leave(&mut self, link: &Link) -> bool {
        self.served = self.served.saturating_sub(1);
        if self.links.get(&link.peer).is_some_and(|live| live.id == link.id) {
            self.links.remove(&link.peer);
            return true;
        }
        false
    }

    /// Wakes the diallers of all addresses that lead to this hive. Whether its own address is one.
    pub(super) fn kick(&self, peer: Peer) -> bool {
        for (addr, wanted) in &self.wanted {
            if *addr == peer.node || wanted.leads_to == Some(peer) {
                wanted.kick.notify_one();
            }
        }
        self.wanted.contains_key(&peer.node)
    }

    /// Wakes all diallers.
    pub(super) fn kick_all(&self) {
        self.wanted.values().for_each(|wanted| wanted.kick.notify_one());
    }

    /// A connection was accepted. Its token is cancelled when it must make room; the second value
    /// says whether another one had to.
    pub(super) fn begin(&mut self, id: u64) -> (CancellationToken, bool) {
        let crowded = self.unfinished.len() >= MAX_UNFINISHED;
        if crowded && let Some((_, oldest)) = self.unfinished.pop_first() {
            oldest.cancel();
        }
        let token = CancellationToken::new();
        self.unfinished.insert(id, token.clone());
        (token, crowded)
    }

    /// The hello of an accepted connection has come, or never will.
    pub(super) fn finish(&mut self, id: u64) {
        self.unfinished.remove(&id);
    }
}
