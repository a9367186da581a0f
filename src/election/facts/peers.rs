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

use crate::facts::Facts;
use crate::facts::clock::age_ms;
use crate::frame::{HeardPeer, Heartbeat};
use crate::timers::{ADDRESS_REFRESH_INTERVAL, DNS_EMPTY_TIMEOUT, PEER_RETENTION};
use crate::{
    DataCopy, DialResult, Frame, Incarnation, Leadership, MAX_ADDRESSES, Message, NodeId, NodeRole,
    RedisAddr, RunId, Time,
};

/// Maximum number of nodes that are kept. A real hive has a few dozen at most.
const MAX_PEERS: usize = 256;

/// The number of replaced incarnations that are remembered, so that their late frames are ignored.
const MAX_REPLACED: usize = 256;

/// What was last heard from one incarnation of another node.
#[derive(Debug)]
pub(crate) struct KnownPeer {
    pub(crate) incarnation: Incarnation,
    /// When the newest frame arrived.
    pub(crate) heard_at: Time,
    /// When the first frame arrived.
    pub(crate) first_heard_at: Time,
    /// The number of the newest frame.
    seq: u64,
    /// The newest heartbeat.
    pub(crate) heartbeat: Option<Heartbeat>,
    heartbeat_seq: u64,
    pub(crate) heartbeat_at: Time,
    in_sync_at: Option<Time>,
    healthy_since: Time,
    /// The bytes that the peer's Redis has loaded, and when that number last changed.
    load_progress: (u64, Time),
    /// Since when the peer is known to be dead: its link closed and a new connection was refused.
    dead_since: Option<Time>,
    link_closed: bool,
}

impl KnownPeer {
    /// The peer's leadership, if it reports that it leads.
    pub(crate) fn own_leadership(&self, node: NodeId) -> Option<Leadership> {
        let heartbeat = self.heartbeat.as_ref()?;
        let leadership = heartbeat.following?.leadership;
        let own = leadership.leader == node && leadership.incarnation == self.incarnation;
        (heartbeat.role == NodeRole::Leader && own).then_some(leadership)
    }

    /// When the peer last reported a copy in sync.
    pub(crate) fn in_sync_at(&self) -> Option<Time> {
        self.in_sync_at
    }

    /// Since when the peer has been heard and its Redis has answered, without a break.
    pub(crate) fn healthy_since(&self) -> Time {
        self.healthy_since
    }
}

/// All nodes that have sent frames.
#[derive(Debug)]
pub(crate) struct KnownPeers {
    map: BTreeMap<NodeId, KnownPeer>,
    replaced: Vec<(NodeId, Incarnation)>,
    /// When nodes died, to detect crash loops.
    deaths: Vec<(NodeId, Time)>,
    timeout: Duration,
    me: (NodeId, Incarnation),
}

/// What is known about one address of a peer port.
#[derive(Debug)]
pub(crate) struct AddressEntry {
    /// DNS or `--peer` lists the address now.
    listed: bool,
    fixed: bool,
    /// A reachable peer hears a node at this address.
    gossiped: bool,
    /// The master may be at this IP address, so the entry is never evicted.
    may_be_master: bool,
    added_at: Time,
    node: Option<NodeId>,
    /// How the last attempt to connect ended.
    last_dial: Option<DialResult>,
}

impl AddressEntry {
    /// `--peer` lists the address.
    pub(crate) fn is_fixed(&self) -> bool {
        self.fixed
    }

    /// Since when the address is dialled.
    pub(crate) fn added_at(&self) -> Time {
        self.added_at
    }

    /// The last node that answered at this address.
    pub(crate) fn node(&self) -> Option<NodeId> {
        self.node
    }
}

/// The addresses at which other nodes may be: from DNS, from `--peer`, and from the peers'
/// heartbeats.
#[derive(Debug)]
pub(crate) struct PeerAddresses {
    me: NodeId,
    map: BTreeMap<NodeId, AddressEntry>,
    uses_dns: bool,
    /// Whether `--peer` lists this node; `None` without `--peer`.
    fixed_lists_me: Option<bool>,
    dns_answered: bool,
    lists_me: bool,
    /// Since when DNS has returned no address at all.
    dns_empty_since: Option<Time>,
    overflows: bool,
    /// The addresses that the driver dials.
    targets: Vec<NodeId>,
    /// DNS has answered since the last refresh.
    refresh_due: bool,
    refreshed_at: Time,
}

impl Facts {
    /// The current time on a clock that does not advance while this process is suspended.
    pub(crate) fn now(&self) -> Time {
        self.clock.awake()
    }

    pub(crate) fn elapsed(&self, since: Time) -> Duration {
        self.now().since(since)
    }

    pub(crate) fn heard(&self, node: NodeId) -> Option<&KnownPeer> {
        self.peers.heard(node, self.clock.awake())
    }

    /// All heard peers that have sent a heartbeat.
    pub(crate) fn heartbeats(&self) -> impl Iterator<Item = (NodeId, &KnownPeer, &Heartbeat)> {
        self.peers
            .all_heard(self.now())
            .filter_map(|(node, peer)| Some((node, peer, peer.heartbeat.as_ref()?)))
    }

    pub(crate) fn copies(&self) -> impl Iterator<Item = DataCopy> {
        self.heartbeats().filter_map(|(_, _, heartbeat)| heartbeat.copy)
    }

    /// The copies of all heard peers, and the local one.
    pub(crate) fn copies_by_node(&self) -> impl Iterator<Item = (NodeId, DataCopy)> {
        let heard = self.heartbeats().filter_map(|(node, _, it)| Some((node, it.copy?)));
        heard.chain(self.local.copy().map(|copy| (self.settings.me, copy)))
    }

    pub(crate) fn all_copies(&self) -> impl Iterator<Item = DataCopy> {
        self.copies().chain(self.local.copy())
    }

    /// All heard peers whose heartbeat says that they hear this node too.
    pub(crate) fn reachable(&self) -> impl Iterator<Item = (NodeId, &KnownPeer, &Heartbeat)> {
        self.heartbeats().filter(|(_, _, heartbeat)| self.peers.acked_seq(heartbeat).is_some())
    }

    pub(crate) fn is_reachable(&self, node: NodeId) -> bool {
        self.heartbeat(node).is_some_and(|heartbeat| self.peers.acked_seq(heartbeat).is_some())
    }

    /// The peer's newest heartbeat, if the peer is heard.
    pub(crate) fn heartbeat(&self, node: NodeId) -> Option<&Heartbeat> {
        self.heard(node)?.heartbeat.as_ref()
    }

    pub(crate) fn peer_copy(&self, node: NodeId) -> Option<DataCopy> {
        self.heartbeat(node)?.copy
    }

    /// Whether this leadership has ended: its leader has stepped down, or was restarted.
    pub(crate) fn has_ended(&self, leadership: &Leadership) -> bool {
        self.step_downs.has_ended(leadership)
            || self.peers.is_stale_incarnation(
                leadership.leader,
                leadership.incarnation,
                self.now(),
            )
    }

    /// Notes the end of a long suspension. Replies to frames before `first_seq` are outdated.
    pub(crate) fn wake(&mut self, first_seq: u64) {
        self.clock.wake();
        self.first_seq_since_wake = first_seq;
        self.addresses.reset_after_suspend(self.clock.awake());
    }

    /// Whether the frame with this number was sent before the start or the last long suspension.
    pub(crate) fn is_sent_before_wake(&self, seq: u64) -> bool {
        seq < self.first_seq_since_wake
    }

    pub(crate) fn record_dns(&mut self, addresses: &[NodeId], is_complete: bool, now: Time) {
        let overflows = addresses.len() > MAX_ADDRESSES;
        let likely_masters = if overflows { self.likely_masters() } else { BTreeSet::new() };
        let likely_masters = |ip| likely_masters.iter().any(|addr| addr.ip == ip);
        self.addresses.record_dns_answer(addresses, is_complete, likely_masters, now);
    }

    pub(crate) fn record_dial(&mut self, addr: NodeId, result: DialResult, now: Time) {
        match result {
            // Ignore a late result from an earlier run of that sidecar, or it would replace the
            // record of the current run.
            DialResult::Node { node, incarnation } => {
                if self.peers.was_replaced(node, incarnation) {
                    return;
                }
                self.peers.record_incarnation(node, incarnation, now);
            }
            DialResult::Refused => self.peers.record_refused(addr, now),
            DialResult::Myself | DialResult::Silent | DialResult::Foreign => {}
        }
        self.addresses.record_dial(addr, result);
    }

    /// Updates at intervals which addresses to connect to, and which nodes are remembered. Returns
    /// the addresses if they have changed.
    pub(crate) fn refresh_addresses(&mut self) -> Option<Vec<NodeId>> {
        let now = self.now();
        if !self.addresses.begin_refresh(now) {
            return None;
        }
        let heard = self.reachable().flat_map(|(_, _, heartbeat)| &heartbeat.heard_peers);
        let heard: Vec<NodeId> = heard.map(|heard| heard.node).collect();
        self.addresses.record_gossiped(heard.into_iter(), now);
        self.addresses.prune(|node| self.peers.heard(node, self.clock.awake()).is_some());
        let changed = self.addresses.take_changed_targets();
        // Forget nodes that have been silent for long and are no longer listed.
        self.peers.map.retain(|node, peer| {
            now.since(peer.heard_at) <= PEER_RETENTION || self.addresses.targets.contains(node)
        });
        changed
    }

    /// Whether this peer was heard since the process started or woke from a suspension. After a
    /// suspension, old frames may have waited in the socket. So a heartbeat then counts only if it
    /// confirms a frame sent after waking, or arrived at least a heartbeat interval after waking.
    pub(crate) fn is_heard_since_wake(&self, peer: &KnownPeer) -> bool {
        let Some(heartbeat) = &peer.heartbeat else { return false };
        let has_acked = self
            .peers
            .acked_seq(heartbeat)
            .is_some_and(|acked_seq| !self.is_sent_before_wake(acked_seq));
        let slept = self.clock.has_slept();
        peer.heartbeat_at >= self.clock.woke_at()
            && (!slept
                || has_acked
                || peer.heartbeat_at >= self.clock.woke_at() + self.settings.heartbeat_interval)
    }

    /// The address of the Redis of a node: as the node reports it, otherwise its IP address with
    /// the port of the local Redis.
    pub(crate) fn redis_addr_of(&self, addr: NodeId) -> RedisAddr {
        let node = self.addresses.node_at(addr);
        let heartbeat = self.heartbeat(node);
        let reported = heartbeat.and_then(|heartbeat| heartbeat.redis);
        reported.unwrap_or(RedisAddr::new(addr.ip, self.settings.redis.port))
    }

    /// The node whose Redis has this address. If no node reports it, assumes the same IP address
    /// with this node's peer port.
    pub(crate) fn node_of_redis(&self, addr: RedisAddr) -> NodeId {
        let known = self.peers.iter().find(|(_, peer)| {
            peer.heartbeat.as_ref().is_some_and(|heartbeat| heartbeat.redis == Some(addr))
        });
        known.map_or(NodeId::new(addr.ip, self.settings.me.port), |(node, _)| node)
    }

    /// The leadership a peer follows, if it heard its leader directly within the peer timeout.
    pub(crate) fn leadership_heard_by(
        &self,
        peer: &KnownPeer,
        heartbeat: &Heartbeat,
    ) -> Option<Leadership> {
        let following = heartbeat.following?;
        let age =
            u64::from(following.heard_ago_ms?) + u64::from(age_ms(self.now(), peer.heartbeat_at));
        let fresh = Duration::from_millis(age) < self.settings.peer_timeout;
        (fresh && following.leadership.leader != self.settings.me).then_some(following.leadership)
    }

    pub(crate) fn redis_run_of(&self, node: NodeId) -> Option<(RedisAddr, RunId)> {
        if node == self.settings.me {
            return Some((self.settings.redis, self.local.run_id()?));
        }
        let heartbeat = self.heartbeat(node)?;
        Some((heartbeat.redis?, heartbeat.copy?.info.run_id))
    }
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

    /// Records a frame. Returns `false` if the frame must be ignored: it comes from a replaced
    /// incarnation or from this node, is an outdated heartbeat, or there are too many peers.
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
            if heartbeat.is_in_sync() {
                peer.in_sync_at = Some(now);
            }
            peer.heartbeat = Some((**heartbeat).clone());
        }
        true
    }

    /// Notes which incarnation runs at this address. A different one proves that the previous one
    /// has died (rule 4.1).
    fn record_incarnation(&mut self, node: NodeId, incarnation: Incarnation, now: Time) {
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

    /// Notes that the last connection to this incarnation has closed.
    pub(crate) fn record_link_down(&mut self, node: NodeId, incarnation: Incarnation) {
        if let Some(peer) = self.map.get_mut(&node)
            && peer.incarnation == incarnation
        {
            peer.link_closed = true;
        }
    }

    /// Notes that a new connection was refused. If the old one has closed too, the node is dead,
    /// and no timeout has to pass.
    fn record_refused(&mut self, node: NodeId, now: Time) {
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

    /// How often this node died within `window`.
    pub(crate) fn recent_deaths(&self, node: NodeId, now: Time, window: Duration) -> usize {
        let died = self.deaths.iter().filter(|(dead, at)| *dead == node && now.since(*at) < window);
        died.count()
    }

    /// Whether another incarnation has replaced this one.
    fn was_replaced(&self, node: NodeId, incarnation: Incarnation) -> bool {
        self.replaced.contains(&(node, incarnation))
    }

    /// Whether this incarnation is known to have ended. Incarnations have no order, so another one that
    /// has fallen silent proves nothing: it may be the earlier of the two.
    pub(crate) fn is_stale_incarnation(
        &self,
        node: NodeId,
        incarnation: Incarnation,
        now: Time,
    ) -> bool {
        let other = self.heard(node, now).is_some_and(|peer| peer.incarnation != incarnation);
        other || self.was_replaced(node, incarnation)
    }

    pub(crate) fn dead_since(&self, node: NodeId) -> Option<Time> {
        self.map.get(&node).and_then(|peer| peer.dead_since)
    }

    /// The peer, if a frame arrived within `--peer-timeout` and it is not known to be dead.
    pub(crate) fn heard(&self, node: NodeId, now: Time) -> Option<&KnownPeer> {
        self.map.get(&node).filter(|peer| self.is_heard(peer, now))
    }

    fn is_heard(&self, peer: &KnownPeer, now: Time) -> bool {
        peer.dead_since.is_none() && now.since(peer.heard_at) < self.timeout
    }

    /// All nodes that are heard.
    pub(crate) fn all_heard(&self, now: Time) -> impl Iterator<Item = (NodeId, &KnownPeer)> {
        self.iter().filter(move |(_, peer)| self.is_heard(peer, now))
    }

    /// Whether the peer's Redis has made progress in loading within `window`.
    pub(crate) fn is_load_progressing(&self, node: NodeId, now: Time, window: Duration) -> bool {
        self.heard(node, now).is_some_and(|peer| now.since(peer.load_progress.1) < window)
    }

    /// The number of the newest frame of this node that the sender of this heartbeat had received.
    /// `None` if the sender does not hear this node.
    pub(crate) fn acked_seq(&self, heartbeat: &Heartbeat) -> Option<u64> {
        let (me, incarnation) = self.me;
        let heard =
            heartbeat.heard_peers.iter().find(|h| h.node == me && h.incarnation == incarnation)?;
        Some(heard.seq)
    }

    /// The heard peers with their newest frame numbers, which this node confirms in its heartbeat.
    pub(crate) fn heard_peers(&self, now: Time) -> Vec<HeardPeer> {
        let heard = |(node, peer): (NodeId, &KnownPeer)| HeardPeer {
            node,
            incarnation: peer.incarnation,
            seq: peer.seq,
        };
        self.all_heard(now).map(heard).collect()
    }

    /// When the next peer stops being heard, unless a frame arrives.
    pub(crate) fn silence_deadline(&self, now: Time) -> Option<Time> {
        self.all_heard(now).map(|(_, peer)| peer.heard_at + self.timeout).min()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (NodeId, &KnownPeer)> {
        self.map.iter().map(|(node, peer)| (*node, peer))
    }

    pub(crate) fn get(&self, node: NodeId) -> Option<&KnownPeer> {
        self.map.get(&node)
    }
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

    /// Records a DNS answer. Only a complete answer removes addresses. An address for which
    /// `may_be_master` is true gets an entry even if the table is full.
    fn record_dns_answer(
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

    /// Records a DNS answer without addresses. With `--peer` it ends the wait for DNS, because the
    /// fixed addresses are known. Without `--peer` it is ignored.
    fn record_empty_answer(&mut self, now: Time) {
        let Some(fixed_lists_me) = self.fixed_lists_me else { return };
        let since = *self.dns_empty_since.get_or_insert(now);
        self.dns_answered = true;
        // A node that `--peer` does not list must wait until DNS lists it, or for
        // `DNS_EMPTY_TIMEOUT`. Otherwise several such nodes could each promote a master before they
        // know of each other.
        self.lists_me |= fixed_lists_me || now.since(since) >= DNS_EMPTY_TIMEOUT;
    }

    /// Forgets the DNS answer and the failed connection attempts after a long suspension. The node
    /// then waits again until each address has answered, refused or timed out.
    fn reset_after_suspend(&mut self, now: Time) {
        self.dns_answered = !self.uses_dns;
        for address in self.map.values_mut() {
            address.added_at = now;
            // Keep the result of a successful connection attempt, because the driver does not
            // report an existing connection again.
            address.last_dial.take_if(|result| !matches!(result, DialResult::Node { .. }));
        }
    }

    /// Records how an attempt to connect ended.
    fn record_dial(&mut self, addr: NodeId, result: DialResult) {
        if let Some(address) = self.map.get_mut(&addr) {
            address.last_dial = Some(result);
            if let DialResult::Node { node, .. } = result {
                address.node = Some(node);
            }
        }
        if result == DialResult::Myself && self.uses_dns {
            self.lists_me |= self.map.get(&addr).is_some_and(|address| address.listed);
        }
    }

    /// Sets the nodes that reachable peers hear. They are dialled too, even if DNS does not list
    /// them.
    fn record_gossiped(&mut self, nodes: impl Iterator<Item = NodeId>, now: Time) {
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
    fn prune(&mut self, is_heard: impl Fn(NodeId) -> bool) {
        self.map.retain(|node, address| {
            let identity = match address.last_dial {
                Some(DialResult::Node { node, .. }) => node,
                _ => *node,
            };
            address.listed || address.fixed || address.gossiped || is_heard(identity)
        });
    }

    /// Whether the addresses are to be refreshed in this tick. If so, the next interval starts.
    fn begin_refresh(&mut self, now: Time) -> bool {
        let due = self.refresh_due || now.since(self.refreshed_at) >= ADDRESS_REFRESH_INTERVAL;
        if due {
            (self.refresh_due, self.refreshed_at) = (false, now);
        }
        due
    }

    /// The addresses to dial, if they have changed since the last call.
    fn take_changed_targets(&mut self) -> Option<Vec<NodeId>> {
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
        match self.last_dial(addr) {
            Some(DialResult::Node { node, .. }) => node,
            _ => addr,
        }
    }

    pub(crate) fn last_dial(&self, addr: NodeId) -> Option<DialResult> {
        self.map.get(&addr)?.last_dial
    }

    /// Whether every listed address was heard, has refused a connection, or has been silent for
    /// `timeout` (rule 4.9).
    pub(crate) fn all_accounted_for(
        &self,
        is_heard: impl Fn(NodeId) -> bool,
        timeout: Duration,
        now: Time,
    ) -> bool {
        self.listed().all(|(node, address)| {
            is_heard(self.node_at(node))
                || matches!(address.last_dial, Some(DialResult::Refused))
                || now.since(address.added_at) >= timeout
        })
    }

    fn is_me(&self, node: NodeId) -> bool {
        node == self.me || self.last_dial(node) == Some(DialResult::Myself)
    }

    /// The entry for this address, which is created if necessary. If the table is full, an
    /// `important` address evicts one at which no node was ever found, and any other gets no entry.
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

    /// DNS has answered in full at least once.
    pub(crate) fn dns_answered(&self) -> bool {
        self.dns_answered
    }

    /// The newest complete answer lists this node. While it does not, the other nodes may not know
    /// of this node, so this node must not start an empty hive (rule 2.7).
    pub(crate) fn lists_me(&self) -> bool {
        self.lists_me
    }

    /// DNS lists more than [`MAX_ADDRESSES`].
    pub(crate) fn overflows(&self) -> bool {
        self.overflows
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
                && !peers.is_stale_incarnation(NODE_2, Incarnation(2), Time(2))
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
        assert!(peers.heard(NODE_2, Time(3)).is_some(), "a new frame revives the peer");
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
        assert!(table.dns_answered && !table.lists_me, "other nodes may be about to appear in DNS");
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
        // The next answer evicts no address.
        table.record_dns_answer(&many, true, |ip| ip == master.ip, NOW);
        assert_eq!(table.take_changed_targets(), None);
    }
}
