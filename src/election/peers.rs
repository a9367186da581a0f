//! The other nodes: at which addresses they may be ([`PeerAddresses`]), and what was last heard
//! from them ([`KnownPeers`]).
//!
//! DNS only suggests addresses. All knowledge about a node comes from its frames. A peer is *heard*
//! if a frame arrived within `--peer-timeout`, and *reachable* if its last heartbeat also says that
//! it hears this node (ELECTION 1).

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::net::IpAddr;
use core::time::Duration;

use crate::frame::{HeardPeer, Heartbeat};
use crate::timers::{ADDRESS_REFRESH_INTERVAL, DNS_EMPTY_TIMEOUT, PEER_RETENTION};
use crate::{
    Action, DataCopy, DialResult, Election, Frame, Incarnation, Leadership, Message, NodeId,
    NodeRole, RedisAddr, Time,
};

/// Further addresses are ignored. No hive has as many nodes.
pub const MAX_ADDRESSES: usize = 256;

/// Maximum number of nodes that are kept. A real hive has a few dozen at most.
const MAX_PEERS: usize = 256;

/// Number of replaced incarnations that are remembered, so that late frames of them are ignored.
const MAX_REPLACED: usize = 256;

impl Election {
    pub(crate) fn record_dns(&mut self, addresses: &[NodeId], is_complete: bool, now: Time) {
        let overflows = addresses.len() > MAX_ADDRESSES;
        let likely_masters =
            if overflows { self.probe_targets().likely_masters } else { BTreeSet::new() };
        let likely_masters = |ip| likely_masters.iter().any(|addr| addr.ip == ip);
        self.addresses.record_dns_answer(addresses, is_complete, likely_masters, now);
    }

    pub(crate) fn record_dial(&mut self, addr: NodeId, result: DialResult, now: Time) {
        match result {
            // News of a run that is over comes late sometimes.
            DialResult::Node { node, incarnation }
                if self.peers.was_replaced(node, incarnation) =>
            {
                return;
            }
            DialResult::Node { node, incarnation } => {
                self.peers.record_incarnation(node, incarnation, now)
            }
            DialResult::Refused => self.peers.record_refused(addr, now),
            DialResult::Myself | DialResult::Silent | DialResult::Foreign => {}
        }
        self.addresses.record_dial(addr, result, now);
    }

    /// Updates which addresses to connect to, and which nodes are remembered.
    pub(crate) fn refresh_addresses(&mut self, now: Time) {
        let heard: Vec<NodeId> = self
            .peers
            .reachable(now)
            .flat_map(|(_, _, heartbeat)| heartbeat.heard_peers.iter().map(|heard| heard.node))
            .collect();
        self.addresses.record_gossiped(heard.into_iter(), now);
        self.addresses.prune(|node| self.peers.heard(node, now).is_some());
        if let Some(targets) = self.addresses.take_changed_targets() {
            self.actions.push(Action::Dial(targets));
        }
        // Forget nodes that have been silent for long and are no longer listed.
        self.peers.map.retain(|node, peer| {
            now.since(peer.heard_at) <= PEER_RETENTION || self.addresses.targets.contains(node)
        });
    }

    /// Whether a peer was heard since the process continued. Messages that had piled up do not
    /// count, only an answer or a message that arrived later.
    pub(crate) fn is_heard_since_wake(&self, peer: &KnownPeer) -> bool {
        let Some(heartbeat) = &peer.heartbeat else { return false };
        let has_acked = self
            .peers
            .acked_seq(heartbeat)
            .is_some_and(|acked_seq| acked_seq >= self.heartbeats.first_seq_since_wake);
        let slept = self.clock.has_slept();
        peer.heartbeat_at >= self.clock.woke_at
            && (!slept
                || has_acked
                || peer.heartbeat_at >= self.clock.woke_at + self.settings.heartbeat_interval)
    }

    /// The address of the Redis of a node: as the node reports it, otherwise its IP address with
    /// the port of the local Redis.
    pub(crate) fn redis_addr_of(&self, addr: NodeId) -> RedisAddr {
        let node = self.addresses.node_at(addr);
        let heartbeat = self.peers.heartbeat(node, self.now());
        let reported = heartbeat.and_then(|heartbeat| heartbeat.redis);
        reported.unwrap_or(RedisAddr::new(addr.ip, self.settings.redis.port))
    }

    /// The node whose Redis has this address.
    pub(crate) fn node_of_redis(&self, addr: RedisAddr) -> NodeId {
        let known = self.peers.iter().find(|(_, peer)| {
            peer.heartbeat.as_ref().is_some_and(|heartbeat| heartbeat.redis == Some(addr))
        });
        known.map_or(NodeId::new(addr.ip, self.settings.me.port), |(node, _)| node)
    }
}

/// Another node.
#[derive(Debug)]
pub(crate) struct KnownPeer {
    pub(crate) incarnation: Incarnation,
    /// When the newest frame came in.
    pub(crate) heard_at: Time,
    /// When the first one did.
    pub(crate) first_heard_at: Time,
    /// The newest frame number.
    pub(crate) seq: u64,
    /// The newest state, its number, and when it came in.
    pub(crate) heartbeat: Option<Heartbeat>,
    pub(crate) heartbeat_seq: u64,
    pub(crate) heartbeat_at: Time,
    /// When it last stated a current copy.
    pub(crate) in_sync_at: Option<Time>,
    /// Since when it is heard, and its Redis answers, without a break.
    pub(crate) healthy_since: Time,
    /// The load its Redis states, and since when it stands there.
    load_progress: (u64, Time),
    /// Since when it is gone: its link closed and a new one was refused.
    pub(crate) dead_since: Option<Time>,
    link_closed: bool,
}

impl KnownPeer {
    /// What it leads, if it says that it leads.
    pub(crate) fn own_leadership(&self, node: NodeId) -> Option<Leadership> {
        let heartbeat = self.heartbeat.as_ref()?;
        let leadership = heartbeat.following?.leadership;
        let own = leadership.leader == node && leadership.incarnation == self.incarnation;
        (heartbeat.role == NodeRole::Leader && own).then_some(leadership)
    }
}

/// All nodes that have sent frames.
#[derive(Debug)]
pub(crate) struct KnownPeers {
    map: BTreeMap<NodeId, KnownPeer>,
    replaced: Vec<(NodeId, Incarnation)>,
    /// Recent deaths of nodes.
    deaths: Vec<(NodeId, Time)>,
    timeout: Duration,
    me: (NodeId, Incarnation),
}

impl KnownPeers {
    pub(crate) fn new(me: NodeId, incarnation: Incarnation, timeout: Duration) -> KnownPeers {
        KnownPeers {
            map: BTreeMap::new(),
            replaced: Vec::new(),
            deaths: Vec::new(),
            timeout,
            me: (me, incarnation),
        }
    }

    /// Takes a frame in. `false`: it is a ghost's, an old one or a stranger too many, and says nothing.
    pub(crate) fn accept(&mut self, frame: &Frame, now: Time) -> bool {
        let key = (frame.node, frame.incarnation);
        if self.replaced.contains(&key) || frame.node == self.me.0 {
            return false;
        }
        self.record_incarnation(frame.node, frame.incarnation, now);
        if !self.map.contains_key(&frame.node) && self.map.len() >= MAX_PEERS {
            return false;
        }
        let peer = self.map.entry(frame.node).or_insert_with(|| KnownPeer {
            incarnation: frame.incarnation,
            heard_at: now,
            first_heard_at: now,
            seq: 0,
            heartbeat: None,
            heartbeat_seq: 0,
            heartbeat_at: now,
            in_sync_at: None,
            healthy_since: now,
            load_progress: (0, now),
            dead_since: None,
            link_closed: false,
        });
        if now.since(peer.heard_at) >= self.timeout {
            peer.healthy_since = now;
        }
        if frame.seq > peer.seq {
            (peer.seq, peer.heard_at) = (frame.seq, now);
            (peer.dead_since, peer.link_closed) = (None, false);
        }
        if let Message::Heartbeat(heartbeat) = &frame.message {
            if frame.seq <= peer.heartbeat_seq {
                return false;
            }
            peer.heartbeat_seq = frame.seq;
            peer.heartbeat_at = now;
            let loaded = heartbeat.copy.map_or(0, |copy| copy.info.loaded_bytes);
            if loaded != peer.load_progress.0 {
                peer.load_progress = (loaded, now);
            }
            if !heartbeat.redis_responsive {
                peer.healthy_since = now;
            }
            if heartbeat.copy.is_some_and(|copy| copy.in_sync) {
                peer.in_sync_at = Some(now);
            }
            peer.heartbeat = Some((**heartbeat).clone());
        }
        true
    }

    /// 4.1: another incarnation speaks from this address, so the one before it is gone.
    pub(crate) fn record_incarnation(&mut self, node: NodeId, incarnation: Incarnation, now: Time) {
        if let Some(peer) = self.map.get(&node)
            && peer.incarnation != incarnation
        {
            let (already_dead, previous) = (peer.dead_since.is_some(), peer.incarnation);
            if !already_dead {
                self.record_death(node, now);
            }
            self.replaced.push((node, previous));
            if self.replaced.len() > MAX_REPLACED {
                self.replaced.remove(0);
            }
            self.map.remove(&node);
        }
    }

    /// The last link to it closed.
    pub(crate) fn record_link_down(&mut self, node: NodeId, incarnation: Incarnation) {
        if let Some(peer) = self.map.get_mut(&node)
            && peer.incarnation == incarnation
        {
            peer.link_closed = true;
        }
    }

    /// A new connection to this address was refused. If the old one is closed, the node is dead.
    pub(crate) fn record_refused(&mut self, node: NodeId, now: Time) {
        if let Some(peer) = self.map.get_mut(&node)
            && peer.link_closed
            && peer.dead_since.is_none()
        {
            peer.dead_since = Some(now);
            self.record_death(node, now);
        }
    }

    fn record_death(&mut self, node: NodeId, now: Time) {
        self.deaths.push((node, now));
        if self.deaths.len() > MAX_REPLACED {
            self.deaths.remove(0);
        }
    }

    /// Number of deaths of a node within this time.
    pub(crate) fn recent_deaths(&self, node: NodeId, now: Time, window: Duration) -> usize {
        let died = self.deaths.iter().filter(|(dead, at)| *dead == node && now.since(*at) < window);
        died.count()
    }

    /// Whether another run has replaced this run of a node.
    pub(crate) fn was_replaced(&self, node: NodeId, incarnation: Incarnation) -> bool {
        self.replaced.contains(&(node, incarnation))
    }

    /// Whether this run of a node is known to have ended.
    pub(crate) fn is_stale_incarnation(&self, node: NodeId, incarnation: Incarnation) -> bool {
        let other = self.map.get(&node).is_some_and(|peer| peer.incarnation != incarnation);
        other || self.replaced.contains(&(node, incarnation))
    }

    /// Since when a node is known to be dead.
    pub(crate) fn dead_since(&self, node: NodeId) -> Option<Time> {
        self.map.get(&node).and_then(|peer| peer.dead_since)
    }

    /// The node, if it is heard.
    pub(crate) fn heard(&self, node: NodeId, now: Time) -> Option<&KnownPeer> {
        let peer = self.map.get(&node)?;
        (peer.dead_since.is_none() && now.since(peer.heard_at) < self.timeout).then_some(peer)
    }

    /// What this node reports, if it is heard.
    pub(crate) fn heartbeat(&self, node: NodeId, now: Time) -> Option<&Heartbeat> {
        self.heard(node, now)?.heartbeat.as_ref()
    }

    /// All nodes that are heard.
    pub(crate) fn all_heard(&self, now: Time) -> impl Iterator<Item = (NodeId, &KnownPeer)> {
        self.map
            .iter()
            .filter(move |(_, peer)| {
                peer.dead_since.is_none() && now.since(peer.heard_at) < self.timeout
            })
            .map(|(node, peer)| (*node, peer))
    }

    /// All nodes that are heard and have sent their state.
    pub(crate) fn heartbeats(
        &self,
        now: Time,
    ) -> impl Iterator<Item = (NodeId, &KnownPeer, &Heartbeat)> {
        self.all_heard(now).filter_map(|(node, peer)| Some((node, peer, peer.heartbeat.as_ref()?)))
    }

    /// The copies that the heard nodes report.
    pub(crate) fn copies(&self, now: Time) -> impl Iterator<Item = DataCopy> {
        self.heartbeats(now).filter_map(|(_, _, heartbeat)| heartbeat.copy)
    }

    /// All nodes that are reachable in both directions.
    pub(crate) fn reachable(
        &self,
        now: Time,
    ) -> impl Iterator<Item = (NodeId, &KnownPeer, &Heartbeat)> {
        self.heartbeats(now).filter(|(_, _, heartbeat)| self.acked_seq(heartbeat).is_some())
    }

    /// Whether this one is reachable.
    pub(crate) fn is_reachable(&self, node: NodeId, now: Time) -> bool {
        self.heartbeat(node, now).is_some_and(|heartbeat| self.acked_seq(heartbeat).is_some())
    }

    /// Whether the load of its Redis has moved within this span.
    pub(crate) fn is_load_progressing(&self, node: NodeId, now: Time, window: Duration) -> bool {
        self.heard(node, now).is_some_and(|peer| now.since(peer.load_progress.1) < window)
    }

    /// The newest frame of this node that the peer had received when it sent its state.
    pub(crate) fn acked_seq(&self, heartbeat: &Heartbeat) -> Option<u64> {
        let (me, incarnation) = self.me;
        let heard =
            heartbeat.heard_peers.iter().find(|h| h.node == me && h.incarnation == incarnation)?;
        Some(heard.seq)
    }

    /// The list of heard nodes, for this node's state message.
    pub(crate) fn heard_peers(&self, now: Time) -> Vec<HeardPeer> {
        let heard = |(node, peer): (NodeId, &KnownPeer)| HeardPeer {
            node,
            incarnation: peer.incarnation,
            seq: peer.seq,
        };
        self.all_heard(now).map(heard).collect()
    }

    /// When the next node counts as silent.
    pub(crate) fn silence_deadline(&self, now: Time) -> Option<Time> {
        self.all_heard(now).map(|(_, peer)| peer.heard_at + self.timeout).min()
    }

    /// All known nodes, heard or not.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (NodeId, &KnownPeer)> {
        self.map.iter().map(|(node, peer)| (*node, peer))
    }

    /// A known node, whether it is heard or not.
    pub(crate) fn get(&self, node: NodeId) -> Option<&KnownPeer> {
        self.map.get(&node)
    }
}

/// What is known of an address.
#[derive(Debug)]
pub(crate) struct AddressEntry {
    /// DNS (or `--peer`) lists it now.
    pub(crate) listed: bool,
    /// `--peer` lists it.
    pub(crate) fixed: bool,
    /// A reachable node heard a node there.
    gossiped: bool,
    /// A master may be there.
    may_be_master: bool,
    /// Since when it is dialled.
    pub(crate) added_at: Time,
    /// The last node that was found there.
    pub(crate) node: Option<NodeId>,
    /// How the newest dial ended, and when.
    pub(crate) last_dial: Option<(DialResult, Time)>,
}

/// All addresses.
#[derive(Debug)]
pub(crate) struct PeerAddresses {
    me: NodeId,
    map: BTreeMap<NodeId, AddressEntry>,
    uses_dns: bool,
    /// There are fixed peers, and whether this node is one of them.
    fixed_lists_me: Option<bool>,
    /// DNS has answered in full at least once.
    pub(crate) dns_answered: bool,
    /// The newest complete answer lists this node.
    pub(crate) lists_me: bool,
    /// Since when DNS has returned no address at all.
    dns_empty_since: Option<Time>,
    /// DNS lists more addresses than fit here.
    pub(crate) overflows: bool,
    /// The addresses that the driver dials.
    targets: Vec<NodeId>,
    /// DNS has said something since the last update.
    refresh_due: bool,
    refreshed_at: Time,
}

impl PeerAddresses {
    pub(crate) fn new(me: NodeId, fixed: &[NodeId], uses_dns: bool, now: Time) -> PeerAddresses {
        let mut table = PeerAddresses {
            me,
            map: BTreeMap::new(),
            uses_dns,
            fixed_lists_me: (!fixed.is_empty()).then(|| fixed.contains(&me)),
            dns_answered: !uses_dns,
            lists_me: !uses_dns,
            dns_empty_since: None,
            overflows: false,
            targets: Vec::new(),
            refresh_due: true,
            refreshed_at: now,
        };
        for &node in fixed.iter().filter(|node| **node != me) {
            let address = table.entry(node, true, now);
            if let Some(address) = address {
                (address.fixed, address.listed) = (true, true);
            }
        }
        table
    }

    /// Processes a DNS answer. Only a complete one removes addresses. There is always room for an
    /// address where a master is `named`.
    pub(crate) fn record_dns_answer(
        &mut self,
        addresses: &[NodeId],
        is_complete: bool,
        may_be_master: impl Fn(IpAddr) -> bool,
        now: Time,
    ) {
        self.refresh_due = true;
        if addresses.is_empty() {
            return self.record_empty_answer(now);
        }
        self.dns_empty_since = None;
        if is_complete {
            self.dns_answered = true;
            self.lists_me = addresses.iter().any(|address| self.is_me(*address));
            self.map.values_mut().for_each(|address| address.listed = address.fixed);
        }
        self.overflows = false;
        let me = self.me;
        for &node in addresses.iter().filter(|node| **node != me) {
            let may_be_master = may_be_master(node.ip);
            match self.entry(node, may_be_master, now) {
                Some(address) => (address.listed, address.may_be_master) = (true, may_be_master),
                None => self.overflows = true,
            }
        }
    }

    /// No service has an address. If there are fixed peers, that counts as an answer; otherwise it
    /// proves nothing.
    fn record_empty_answer(&mut self, now: Time) {
        let Some(fixed_lists_me) = self.fixed_lists_me else { return };
        let since = *self.dns_empty_since.get_or_insert(now);
        self.dns_answered = true;
        // Without this wait, nodes that only DNS lists could each promote a master before DNS lists
        // them.
        self.lists_me |= fixed_lists_me || now.since(since) >= DNS_EMPTY_TIMEOUT;
    }

    /// After a long sleep: all nodes must be heard again.
    pub(crate) fn reset_after_suspend(&mut self, now: Time) {
        self.dns_answered = !self.uses_dns;
        for address in self.map.values_mut() {
            address.added_at = now;
            // An existing link is not reported again.
            address.last_dial.take_if(|(result, _)| !matches!(result, DialResult::Node { .. }));
        }
    }

    /// A connection attempt has ended. Returns the node at this address, if one is known.
    pub(crate) fn record_dial(&mut self, addr: NodeId, result: DialResult, now: Time) {
        if let Some(address) = self.map.get_mut(&addr) {
            address.last_dial = Some((result, now));
            if let DialResult::Node { node, .. } = result {
                address.node = Some(node);
            }
        }
        if result == DialResult::Myself && self.uses_dns {
            self.lists_me |= self.map.get(&addr).is_some_and(|address| address.listed);
        }
    }

    /// Nodes that reachable peers hear. They are connected to as well, whatever DNS lists.
    pub(crate) fn record_gossiped(&mut self, nodes: impl Iterator<Item = NodeId>, now: Time) {
        self.map.values_mut().for_each(|address| address.gossiped = false);
        for node in nodes {
            if node != self.me
                && let Some(address) = self.entry(node, true, now)
            {
                address.gossiped = true;
            }
        }
    }

    /// Removes addresses that are no longer listed and at which no node is heard.
    pub(crate) fn prune(&mut self, is_heard: impl Fn(NodeId) -> bool) {
        self.map.retain(|node, address| {
            let identity = match address.last_dial {
                Some((DialResult::Node { node, .. }, _)) => node,
                _ => *node,
            };
            address.listed || address.fixed || address.gossiped || is_heard(identity)
        });
    }

    /// Whether the list is to be updated in this turn.
    pub(crate) fn begin_refresh(&mut self, now: Time) -> bool {
        let due = self.refresh_due || now.since(self.refreshed_at) >= ADDRESS_REFRESH_INTERVAL;
        if due {
            (self.refresh_due, self.refreshed_at) = (false, now);
        }
        due
    }

    /// The addresses to dial, if they are others than before.
    pub(crate) fn take_changed_targets(&mut self) -> Option<Vec<NodeId>> {
        if self.map.keys().eq(&self.targets) {
            return None;
        }
        self.targets = self.map.keys().copied().collect();
        Some(self.targets.clone())
    }

    /// The listed addresses, except for those of this node.
    pub(crate) fn listed(&self) -> impl Iterator<Item = (NodeId, &AddressEntry)> {
        self.map
            .iter()
            .filter(|(node, address)| address.listed && !self.is_me(**node))
            .map(|(node, address)| (*node, address))
    }

    /// The node behind an address: the address itself, unless the node identified itself by another
    /// one.
    pub(crate) fn node_at(&self, addr: NodeId) -> NodeId {
        match self.map.get(&addr).and_then(|address| address.last_dial) {
            Some((DialResult::Node { node, .. }, _)) => node,
            _ => addr,
        }
    }

    /// How the newest dial of this address ended.
    pub(crate) fn last_dial(&self, addr: NodeId) -> Option<DialResult> {
        self.map.get(&addr).and_then(|address| address.last_dial).map(|(result, _)| result)
    }

    /// 4.9: whether every listed address was heard, has refused, or was silent for this long.
    pub(crate) fn all_accounted_for(
        &self,
        is_heard: impl Fn(NodeId) -> bool,
        timeout: Duration,
        now: Time,
    ) -> bool {
        self.listed().all(|(node, address)| {
            is_heard(self.node_at(node))
                || matches!(address.last_dial, Some((DialResult::Refused, _)))
                || now.since(address.added_at) >= timeout
        })
    }

    fn is_me(&self, node: NodeId) -> bool {
        let myself = || {
            let result = self.map.get(&node).and_then(|address| address.last_dial);
            matches!(result, Some((DialResult::Myself, _)))
        };
        node == self.me || myself()
    }

    /// The record of an address, which is created if necessary. If there is no room, an address
    /// that `matters` replaces one at which no node was ever found.
    fn entry(&mut self, node: NodeId, important: bool, now: Time) -> Option<&mut AddressEntry> {
        if self.map.len() >= MAX_ADDRESSES && !self.map.contains_key(&node) {
            let is_evictable = |(_, it): &(&NodeId, &AddressEntry)| {
                !it.fixed && !it.gossiped && !it.may_be_master && it.node.is_none()
            };
            let (last, _) = self.map.iter().rev().find(is_evictable).filter(|_| important)?;
            let last = *last;
            self.map.remove(&last);
        }
        Some(self.map.entry(node).or_insert(AddressEntry {
            listed: false,
            fixed: false,
            gossiped: false,
            may_be_master: false,
            added_at: now,
            node: None,
            last_dial: None,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::examples::{LEADERSHIP, NODE_1, NODE_2};
    use crate::frame::Held;

    const TIMEOUT: Duration = Duration::from_secs(1);

    fn frame(incarnation: u64, seq: u64) -> Frame {
        let message = Message::Held(Held { epoch: LEADERSHIP.epoch });
        Frame { node: NODE_2, incarnation: Incarnation(incarnation), seq, message }
    }

    #[test]
    fn frames_of_a_replaced_incarnation_are_ignored() {
        let mut peers = KnownPeers::new(NODE_1, Incarnation(1), TIMEOUT);
        assert!(peers.accept(&frame(1, 9), Time(0)) && peers.accept(&frame(2, 1), Time(1)));
        assert!(!peers.accept(&frame(1, 10), Time(2)));
        assert!(
            peers.was_replaced(NODE_2, Incarnation(1))
                && !peers.is_stale_incarnation(NODE_2, Incarnation(2))
        );
        assert_eq!(peers.recent_deaths(NODE_2, Time(2), TIMEOUT), 1);
    }

    #[test]
    fn a_node_is_dead_when_its_link_closed_and_a_new_one_is_refused() {
        let mut peers = KnownPeers::new(NODE_1, Incarnation(1), TIMEOUT);
        peers.accept(&frame(1, 1), Time(0));
        peers.record_refused(NODE_2, Time(1));
        assert!(peers.heard(NODE_2, Time(1)).is_some(), "another link still works");
        peers.record_link_down(NODE_2, Incarnation(1));
        peers.record_refused(NODE_2, Time(2));
        assert_eq!(
            (peers.dead_since(NODE_2), peers.heard(NODE_2, Time(2)).is_some()),
            (Some(Time(2)), false)
        );
        peers.accept(&frame(1, 2), Time(3));
        assert!(peers.heard(NODE_2, Time(3)).is_some(), "it speaks again");
    }

    const NOW: Time = Time(0);

    fn node(number: u16) -> NodeId {
        let [high, low] = number.to_be_bytes();
        NodeId::new([10, 0, high, low].into(), 6390)
    }

    fn new_addresses(fixed: &[NodeId]) -> PeerAddresses {
        PeerAddresses::new(node(0), fixed, true, NOW)
    }

    #[test]
    fn fixed_peers_are_an_answer_where_dns_knows_no_name() {
        let mut table = new_addresses(&[node(1)]);
        assert!(!table.dns_answered);
        table.record_dns_answer(&[], true, |_| false, NOW);
        assert!(table.dns_answered && !table.lists_me, "others may wait for the same name");
        table.record_dns_answer(&[], true, |_| false, NOW + DNS_EMPTY_TIMEOUT);
        assert!(table.lists_me);

        let mut listed = new_addresses(&[node(0), node(1)]);
        listed.record_dns_answer(&[], true, |_| false, NOW);
        assert!(listed.dns_answered && listed.lists_me);

        let mut alone = new_addresses(&[]);
        alone.record_dns_answer(&[], true, |_| false, NOW + DNS_EMPTY_TIMEOUT);
        assert!(!alone.dns_answered && !alone.lists_me);
    }

    #[test]
    fn an_empty_answer_removes_no_address() {
        let mut table = new_addresses(&[node(1)]);
        table.record_dns_answer(&[node(2)], true, |_| false, NOW);
        table.record_dns_answer(&[], true, |_| false, NOW);
        assert_eq!(table.listed().count(), 2);
    }

    #[test]
    fn important_addresses_replace_others_when_full() {
        let mut table = new_addresses(&[]);
        let many: Vec<NodeId> = (1..=300).map(node).collect();
        let master = node(299);
        table.record_dns_answer(&many, true, |ip| ip == master.ip, NOW);
        assert!(table.overflows);
        table.record_gossiped([node(300)].into_iter(), NOW);
        let targets = table.take_changed_targets().unwrap_or_default();
        assert_eq!(targets.len(), MAX_ADDRESSES);
        assert!(targets.contains(&master) && targets.contains(&node(300)));
        // The next answer pushes nobody out.
        table.record_dns_answer(&many, true, |ip| ip == master.ip, NOW);
        assert_eq!(table.take_changed_targets(), None);
    }
}
