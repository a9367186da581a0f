//! Which node can use which Redis (ELECTION 4.11).
//!
//! The sidecar talks to its Redis over loopback. That can work while Redis refuses other machines:
//! it listens only on loopback, protected mode is on, its password was changed, or replicas lack a
//! permission. So each node also probes its Redis at the public address, probes the Redis servers
//! of its peers, and reports in its heartbeat which ones it can use.

use alloc::vec::Vec;

use crate::facts::Facts;
use crate::frame::Heartbeat;
use crate::timers::{
    PEER_PROBE_INTERVAL, PEER_PROBE_VALIDITY, SELF_PROBE_INTERVAL, SELF_PROBE_RETRY_INTERVAL,
    UNREACHABLE_GRACE,
};
use crate::{DataCopy, NodeId, RedisAddr, RedisState, ReplicationInfo, RunId, Time};

/// With more peers than this, each Redis is probed so rarely that the local Redis is not taken as
/// unreachable just because no peer reports using it.
const MAX_PEERS_FOR_REACHABILITY: usize = 32;

/// The least number of peers whose Redis is probed in one round.
const MIN_PEER_PROBE_BATCH: usize = 8;

/// Whether other nodes can use the local Redis process. It is reset when Redis restarts.
#[derive(Debug, Default)]
pub(crate) struct RedisReachability {
    run_id: Option<RunId>,
    /// When this node last probed its Redis at the public address.
    last_probe_at: Option<Time>,
    /// When the oldest unanswered probe was sent.
    pending_since: Option<Time>,
    /// The `INFO` from the newest probe, and when that probe was sent.
    last_info: Option<(ReplicationInfo, Time)>,
    probed: bool,
    /// `None` if no probe has shown the state of the port.
    port: Option<PortState>,
    /// A probe has succeeded before, so a failure does not come from the network setup.
    ever_connected: bool,
    /// Another node has been able to use this Redis process.
    ever_used_by_peer: bool,
    unreachable_since: Option<Time>,
    /// Peers cannot use this Redis, although this node's own probes succeed. Only a peer that uses
    /// it again ends that state, even if the peer that reported the failure has died.
    reported_by_peers: bool,
    /// Redis refuses the commands that replicas need.
    refuses_replicas: bool,
}

/// The result of connecting to the local Redis at the address that other nodes use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PortState {
    Open,
    /// Clients cannot connect.
    Closed,
    /// Redis refuses the credentials of this node. Clients may have others that work.
    AuthRefused,
}

/// The rounds in which this node probes the Redis servers of its peers.
#[derive(Debug, Default)]
pub(crate) struct PeerProbes {
    last_round_at: Option<Time>,
    /// The index of the peer with which the next round starts.
    next_index: usize,
}

impl Facts {
    // --- Whether other nodes can use the local Redis ---

    /// Updates since when other nodes cannot use the local Redis. Returns whether to probe it at its
    /// public address now.
    pub(crate) fn refresh_reachability(&mut self) -> bool {
        let now = self.now();
        let run_id = self.local.run_id();
        if run_id != self.reachability.run_id {
            self.reachability = RedisReachability { run_id, ..RedisReachability::default() };
        }
        if run_id.is_none() || !self.local.is_responsive() {
            // A Redis that hangs or is busy is reported as unresponsive instead.
            self.reachability.unreachable_since = None;
            return false;
        }
        let interval = if self.reachability.port == Some(PortState::Open) {
            SELF_PROBE_INTERVAL
        } else {
            SELF_PROBE_RETRY_INTERVAL
        };
        let is_due = self.reachability.last_probe_at.is_none_or(|at| now.since(at) >= interval);
        if is_due {
            self.reachability.start_probe(now);
        }
        match self.is_reachable_by_peers() {
            Some(true) => {
                (self.reachability.ever_used_by_peer, self.reachability.reported_by_peers) =
                    (true, false);
                self.reachability.unreachable_since = None;
            }
            Some(false) => {
                self.reachability.unreachable_since.get_or_insert(now);
                self.reachability.reported_by_peers |=
                    self.reachability.port == Some(PortState::Open);
            }
            None => {}
        }
        is_due
    }

    /// Whether other nodes can use the local Redis now; `None` if there is no evidence either way.
    fn is_reachable_by_peers(&self) -> Option<bool> {
        let (me, local_redis) = (self.settings.me, self.settings.redis);
        let (mut used, mut used_as_master, mut peer_can_tell, mut only_witnesses) =
            (false, false, false, true);
        let others = self.reachable().filter(|(_, _, heartbeat)| !heartbeat.witness);
        let single_peer = others.count() == 1;
        for (node, _, heartbeat) in self.reachable() {
            let master = heartbeat.followed_master().map(|it| it.addr);
            let uses = heartbeat.usable_peers.contains(&me);
            // That a peer uses this Redis as its master is weaker evidence than a probe: its
            // existing connection keeps working after the port or the password has changed.
            used_as_master |= uses && master == Some(local_redis);
            used |= uses && master != Some(local_redis);
            // With only two nodes, a failure could be on either side. Only the master's node is
            // believed, or each could take the other out of service.
            let peer_has_master =
                single_peer && heartbeat.redis.is_some() && heartbeat.redis == master;
            peer_can_tell |= peer_has_master || self.uses_third_redis(node, heartbeat, master);
            only_witnesses &= heartbeat.witness;
        }
        let (is_leader, leaderless) = (self.role.is_leader(), self.leadership().is_none());
        let small_hive = self.reachable().count() <= MAX_PEERS_FOR_REACHABILITY;
        match self.reachability.port {
            _ if used => Some(true),
            Some(PortState::Closed | PortState::AuthRefused)
                if self.reachability.ever_connected || !used_as_master =>
            {
                Some(false)
            }
            _ if used_as_master => Some(true),
            _ if peer_can_tell && small_hive => Some(false),
            _ if self.reachability.reported_by_peers && !only_witnesses => None,
            // No peer has tried this Redis yet, so this node's own probe is not enough.
            Some(PortState::Open)
                if !self.reachability.ever_used_by_peer
                    && (only_witnesses || leaderless)
                    && !is_leader =>
            {
                None
            }
            port => port.map(|port| port == PortState::Open),
        }
    }

    /// Whether this peer has recently connected to the Redis of a third node. If so, its failure to
    /// use the local Redis is not the peer's fault.
    fn uses_third_redis(
        &self,
        peer: NodeId,
        heartbeat: &Heartbeat,
        master: Option<RedisAddr>,
    ) -> bool {
        let heartbeat_of = |node| self.heartbeat(node);
        let others = heartbeat
            .usable_peers
            .iter()
            .filter(|node| **node != peer && **node != self.settings.me);
        others.filter_map(|node| heartbeat_of(*node)?.redis).any(|redis| Some(redis) != master)
    }

    /// Whether other nodes cannot use the local Redis: it has refused connections from the start,
    /// or has failed for [`UNREACHABLE_GRACE`]. A Redis that refuses replicas counts too, if
    /// another Redis can take its place.
    pub(crate) fn is_redis_unreachable(&self) -> bool {
        let reachability = &self.reachability;
        let persists = reachability.unreachable_since.is_some_and(|since| {
            let refused =
                matches!(reachability.port, Some(PortState::Closed | PortState::AuthRefused));
            (refused && !reachability.ever_used_by_peer) || self.elapsed(since) >= UNREACHABLE_GRACE
        });
        persists || (reachability.refuses_replicas && self.has_other_replication_source())
    }

    /// Whether replicas could copy the data from the Redis of another node. Clients can use a Redis
    /// that refuses replicas, so nodes that all have this fault serve and hand over as usual.
    fn has_other_replication_source(&self) -> bool {
        let is_complete = |copy: Option<DataCopy>| copy.is_some_and(|it| it.is_complete());
        let has_data = is_complete(self.local.copy());
        self.reachable().any(|(node, _, heartbeat)| {
            let usable = heartbeat.redis_responsive
                && heartbeat.usable_peers.contains(&node)
                && !heartbeat.stopping;
            usable && (is_complete(heartbeat.copy) || !has_data)
        })
    }

    /// Whether clients could not connect to the local Redis. It must not become the first master
    /// then.
    pub(crate) fn is_redis_port_closed(&self) -> bool {
        self.reachability.port == Some(PortState::Closed) && self.is_redis_unreachable()
    }

    /// Whether the local Redis is usable enough for this node to be ready. If every Redis is
    /// unreachable, nodes whose Redis was usable before stay ready. So does a single node that does
    /// not know the password of its Redis.
    pub(crate) fn is_usable(&self) -> bool {
        if self.settings.witness {
            return true;
        }
        let mut others = self.reachable().filter(|(_, _, heartbeat)| !heartbeat.witness);
        if !self.reachability.ever_used_by_peer {
            return self.reachability.port == Some(PortState::AuthRefused)
                && others.next().is_none();
        }
        let is_alternative = |node, heartbeat: &Heartbeat| {
            let in_sync = heartbeat.is_in_sync();
            in_sync
                && heartbeat.redis_responsive
                && !heartbeat.stopping
                && !heartbeat.reports_unreachable(node)
        };
        !self.is_redis_unreachable()
            || !others.any(|(node, _, heartbeat)| is_alternative(node, heartbeat))
    }

    // --- Which nodes and Redis servers this node can use ---

    /// The peers' Redis servers to probe now, to learn which of them this node can use.
    pub(crate) fn next_peer_probes(&mut self) -> Vec<RedisAddr> {
        let now = self.now();
        let elapsed =
            self.peer_probes.last_round_at.map_or(PEER_PROBE_INTERVAL, |at| now.since(at));
        let is_due = elapsed >= PEER_PROBE_INTERVAL
            || elapsed >= self.settings.heartbeat_interval && self.has_unprobed_new_peer();
        if self.leadership().is_none() || !is_due {
            return Vec::new();
        }
        self.peer_probes.last_round_at = Some(now);
        self.probes.retain(&self.probe_targets(), now);
        let all: Vec<RedisAddr> = self.reachable().filter_map(|(_, _, it)| it.redis).collect();
        let Some(first) = self.peer_probes.next_index.checked_rem(all.len()) else { return all };
        let size = probe_batch_size(all.len());
        self.peer_probes.next_index = first + size;
        let batch = all.iter().copied().cycle().skip(first).take(size.min(all.len()));
        // The master needs no probe: the permanent connection to it shows whether it can be used.
        batch.filter(|addr| self.watch.current().is_none_or(|it| it.master.addr != *addr)).collect()
    }

    /// Whether a new peer's Redis has not been probed successfully yet. That peer is not ready
    /// until some node has used its Redis, so it is probed sooner.
    fn has_unprobed_new_peer(&self) -> bool {
        let now = self.now();
        self.reachable().any(|(_, peer, heartbeat)| {
            let unused = |addr| !matches!(self.probes.last_state(addr), Some(RedisState::Up(_)));
            now.since(peer.first_heard_at) < PEER_PROBE_VALIDITY
                && heartbeat.redis_responsive
                && heartbeat.redis.is_some_and(unused)
        })
    }

    /// The nodes whose Redis this node can use, including itself.
    pub(crate) fn usable_peers(&self) -> Vec<NodeId> {
        let now = self.now();
        let all = self.reachable().count();
        let rounds = u32::try_from(all.div_ceil(probe_batch_size(all))).unwrap_or(u32::MAX);
        let max_age = PEER_PROBE_VALIDITY + PEER_PROBE_INTERVAL * rounds;
        let usable = |addr: RedisAddr| match self.watch.current() {
            // The connection to a master that has restarted says nothing about its new process.
            Some(watched) if watched.master.addr == addr && watched.replaced_at().is_none() => {
                let heard = watched
                    .heard_at()
                    .is_some_and(|at| now.since(at) < self.settings.heartbeat_interval * 4);
                heard && !watched.gone
            }
            _ => self
                .probes
                .state_within(addr, now, max_age)
                .is_some_and(|state| matches!(state, RedisState::Up(_) | RedisState::Busy)),
        };
        let others = self
            .heartbeats()
            .filter_map(|(node, _, heartbeat)| heartbeat.redis.is_some_and(usable).then_some(node));
        // A busy Redis counts as usable.
        let local_usable = self.local.info().is_some() && self.local.silent_since().is_none();
        let local_usable =
            local_usable && !self.is_redis_unreachable() && !self.reachability.refuses_replicas;
        let own = local_usable.then_some(self.settings.me);
        own.into_iter().chain(others).collect()
    }

    /// The number of nodes that could follow this node: it reaches them directly or through one
    /// peer.
    pub(crate) fn own_reach(&self) -> usize {
        let mut all: Vec<NodeId> = self.reachable().map(|(node, ..)| node).collect();
        // `all` is sorted, and most peers hear the same nodes, so few insertions are needed.
        for heard in self.reachable().flat_map(|(_, _, heartbeat)| &heartbeat.heard_peers) {
            if heard.node != self.settings.me
                && let Err(at) = all.binary_search(&heard.node)
            {
                all.insert(at, heard.node);
            }
        }
        all.len()
    }
}

impl RedisReachability {
    /// Records whether replicas can copy from this run of the local Redis.
    pub(crate) fn record_replication_access(&mut self, run_id: RunId, allowed: bool) {
        if self.run_id == Some(run_id) {
            self.refuses_replicas = !allowed;
        }
    }

    /// Records the result of probing the local Redis at its public address.
    pub(crate) fn record_probe(&mut self, state: RedisState) {
        self.probed = true;
        self.port = match state {
            // This answer is old or comes from another server, so it says nothing about this Redis.
            RedisState::Up(info) if Some(info.run_id) != self.run_id => None,
            RedisState::Up(_) | RedisState::Busy => Some(PortState::Open),
            RedisState::Gone => Some(PortState::Closed),
            RedisState::Unusable => Some(PortState::AuthRefused),
            RedisState::Silent => None,
        };
        self.ever_connected |= self.port == Some(PortState::Open);
        let sent_at = self.pending_since.take();
        // Only the first of two outstanding probes has a known send time.
        if let (RedisState::Up(info), Some(sent_at)) = (state, sent_at)
            && Some(info.run_id) == self.run_id
        {
            self.last_info = Some((info, sent_at));
        }
    }

    fn start_probe(&mut self, now: Time) {
        self.last_probe_at = Some(now);
        // With two probes outstanding, the next answer may belong to the older one, so keep the
        // send time of the older probe.
        self.pending_since.get_or_insert(now);
    }

    /// Notes a probe as sent, unless one is running or was sent at `since` or later. Returns whether
    /// to send it.
    pub(crate) fn start_probe_unless_since(&mut self, since: Time, now: Time) -> bool {
        let is_due = self.pending_since.is_none() && self.last_probe_at.is_none_or(|at| at < since);
        if is_due {
            self.start_probe(now);
        }
        is_due
    }

    /// An `INFO` of the local Redis that was requested at `since` or later.
    pub(crate) fn info_since(&self, since: Time) -> Option<ReplicationInfo> {
        self.last_info.filter(|(_, sent_at)| *sent_at >= since).map(|(info, _)| info)
    }

    /// A probe has ended, even if only with a timeout.
    pub(crate) fn is_probed(&self) -> bool {
        self.probed
    }
}

/// How many of `all` servers to probe in one round, so that each is probed within eight rounds.
fn probe_batch_size(all: usize) -> usize {
    MIN_PEER_PROBE_BATCH.max(all.div_ceil(8))
}
