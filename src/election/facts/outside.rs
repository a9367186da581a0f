//! Checks whether other nodes can use the local Redis. The sidecar uses it over loopback, where it
//! may answer although it refuses other machines: it only listens there, its protected mode is on,
//! its password was changed, or replicas lack a right. So this node also probes it at the address
//! that the others use, and reads their reports.

use crate::Election;
use crate::frame::Heartbeat;
use crate::io::{Action, RedisState};
use crate::timing::{SELF_PROBE_INTERVAL, SELF_PROBE_RETRY_INTERVAL, UNREACHABLE_GRACE};
use crate::types::{CopyState, DataCopy, NodeId, RedisAddr, ReplicationInfo, RunId, Time};

/// In a larger hive the other nodes are probed too rarely to report that one of them cannot be
/// used.
const MAX_PEERS_FOR_REACHABILITY: usize = 32;

/// The result of a connection to the local Redis at the address that others use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PortState {
    Open,
    /// Clients cannot connect.
    Closed,
    /// The credentials of this node are refused there; clients may have others.
    AuthRefused,
}

/// What is known of the current process of the local Redis.
#[derive(Debug, Default)]
pub(crate) struct RedisReachability {
    run_id: Option<RunId>,
    /// When it was last asked.
    last_probe_at: Option<Time>,
    /// When the question was asked that has no answer yet.
    pending_since: Option<Time>,
    /// The copy state in the newest result, and when it was asked for.
    last_info: Option<(ReplicationInfo, Time)>,
    /// There was a result, even if only a timeout.
    pub probed: bool,
    /// `None`: no result that shows it.
    port: Option<PortState>,
    /// This node could connect that way before, so a failure does not come from the network.
    ever_connected: bool,
    /// Another node could use this Redis process.
    ever_used_by_peer: bool,
    unreachable_since: Option<Time>,
    /// This comes from the reports of other nodes, and only they can withdraw it. The node that
    /// reported it may have died.
    reported_by_peers: bool,
    /// It refuses the commands of replicas.
    pub refuses_replicas: bool,
}

impl RedisReachability {
    /// Records whether replicas can copy from this run of the local Redis.
    pub fn record_replication_access(&mut self, run_id: RunId, allowed: bool) {
        if self.run_id == Some(run_id) {
            self.refuses_replicas = !allowed;
        }
    }

    /// Records the result of a probe of the local Redis.
    pub fn record_probe(&mut self, state: RedisState) {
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
        // The time of a second answer under way is not known.
        if let (RedisState::Up(info), Some(sent_at)) = (state, sent_at)
            && Some(info.run_id) == self.run_id
        {
            self.last_info = Some((info, sent_at));
        }
    }
}

/// Whether a node reports that its Redis answers, but that other nodes cannot use it.
pub(crate) fn reports_unreachable(node: NodeId, heartbeat: &Heartbeat) -> bool {
    heartbeat.redis.is_some()
        && heartbeat.redis_responsive
        && !heartbeat.usable_peers.contains(&node)
}

impl Election {
    /// Probes the local Redis at intervals, and evaluates what is known.
    pub(crate) fn refresh_reachability(&mut self) {
        let now = self.now();
        let run_id = self.local.run_id();
        if run_id != self.reachability.run_id {
            self.reachability = RedisReachability { run_id, ..RedisReachability::default() };
        }
        if run_id.is_none() || !self.local.is_responsive() {
            // Other rules cover a Redis that hangs, loads or is busy.
            self.reachability.unreachable_since = None;
            return;
        }
        let interval = if self.reachability.port == Some(PortState::Open) {
            SELF_PROBE_INTERVAL
        } else {
            SELF_PROBE_RETRY_INTERVAL
        };
        if self.reachability.last_probe_at.is_none_or(|sent_at| now.since(sent_at) >= interval) {
            self.probe_local_redis();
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
    }

    fn probe_local_redis(&mut self) {
        let now = self.now();
        self.reachability.last_probe_at = Some(now);
        // Of two answers under way, the first may be that to the older question.
        self.reachability.pending_since.get_or_insert(now);
        self.actions.push(Action::Probe(self.settings.redis));
    }

    /// The copy state of the local Redis, asked for at this time or later. Without one, asks at once: the next regular
    /// reading may take a heartbeat.
    pub(crate) fn request_local_info_since(&mut self, since: Time) -> Option<ReplicationInfo> {
        if self.reachability.pending_since.is_none()
            && self.reachability.last_probe_at.is_none_or(|sent_at| sent_at < since)
        {
            self.probe_local_redis();
        }
        let (info, sent_at) = self.reachability.last_info?;
        (sent_at >= since).then_some(info)
    }

    /// Whether other nodes can use the local Redis now, as far as is known.
    fn is_reachable_by_peers(&self) -> Option<bool> {
        let (me, local_redis) = (self.settings.me, self.settings.redis);
        let (mut used, mut used_as_master, mut peer_can_tell, mut only_witnesses) =
            (false, false, false, true);
        let others =
            self.peers.reachable(self.now()).filter(|(_, _, heartbeat)| !heartbeat.witness);
        let single_peer = others.count() == 1;
        for (node, _, heartbeat) in self.peers.reachable(self.now()) {
            let master = heartbeat.following.map(|following| following.leadership.master.addr);
            let uses = heartbeat.usable_peers.contains(&me);
            // An existing replication link continues, and stays logged in.
            used_as_master |= uses && master == Some(local_redis);
            used |= uses && master != Some(local_redis);
            // Of two nodes, only the master's judges the other one. If both could, neither might
            // remain in service.
            let peer_has_master =
                single_peer && heartbeat.redis.is_some() && heartbeat.redis == master;
            peer_can_tell |= peer_has_master || self.uses_third_redis(node, heartbeat, master);
            only_witnesses &= heartbeat.witness;
        }
        let (is_leader, leaderless) = (self.role.is_leader(), self.leadership().is_none());
        let small_hive = self.peers.reachable(self.now()).count() <= MAX_PEERS_FOR_REACHABILITY;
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
            // No other node has tried it yet.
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

    /// Whether this peer has recently connected to a third Redis. If it has, the failure with the
    /// local one is not the peer's fault.
    fn uses_third_redis(
        &self,
        peer: NodeId,
        heartbeat: &Heartbeat,
        master: Option<RedisAddr>,
    ) -> bool {
        let heartbeat_of = |node| self.peers.heartbeat(node, self.now());
        let others = heartbeat
            .usable_peers
            .iter()
            .filter(|node| **node != peer && **node != self.settings.me);
        others.filter_map(|node| heartbeat_of(*node)?.redis).any(|redis| Some(redis) != master)
    }

    /// Whether its Redis can only be used within this pod: at the first probe, or for some time.
    /// A Redis that refuses replicas counts too, if another one can take its place.
    pub(crate) fn is_redis_unreachable(&self) -> bool {
        let reachability = &self.reachability;
        let persists = reachability.unreachable_since.is_some_and(|since| {
            let refused =
                matches!(reachability.port, Some(PortState::Closed | PortState::AuthRefused));
            (refused && !reachability.ever_used_by_peer)
                || self.now().since(since) >= UNREACHABLE_GRACE
        });
        persists || (reachability.refuses_replicas && self.has_other_replication_source())
    }

    /// Whether replicas could copy the data from the Redis of another node. Clients can use a Redis
    /// that refuses replicas, so nodes that all have this fault serve and hand over as usual.
    fn has_other_replication_source(&self) -> bool {
        let is_complete =
            |copy: Option<DataCopy>| copy.is_some_and(|it| it.state == CopyState::Complete);
        let has_data = is_complete(self.local.copy());
        self.peers.reachable(self.now()).any(|(node, _, heartbeat)| {
            let usable = heartbeat.redis_responsive
                && heartbeat.usable_peers.contains(&node)
                && !heartbeat.stopping;
            usable && (is_complete(heartbeat.copy) || !has_data)
        })
    }

    /// Whether clients could not reach a master here. Then it must not become the first master.
    pub(crate) fn is_redis_port_closed(&self) -> bool {
        self.reachability.port == Some(PortState::Closed) && self.is_redis_unreachable()
    }

    /// Whether this node counts as usable. If no Redis can be used by others, the ones that could
    /// be used before continue to serve. So does a single node that does not know the password of
    /// its Redis.
    pub(crate) fn is_usable(&self) -> bool {
        if self.settings.witness {
            return true;
        }
        let mut others =
            self.peers.reachable(self.now()).filter(|(_, _, heartbeat)| !heartbeat.witness);
        if !self.reachability.ever_used_by_peer {
            return self.reachability.port == Some(PortState::AuthRefused)
                && others.next().is_none();
        }
        let is_alternative = |node, heartbeat: &Heartbeat| {
            let in_sync = heartbeat.copy.is_some_and(|copy| copy.in_sync);
            in_sync
                && heartbeat.redis_responsive
                && !heartbeat.stopping
                && !reports_unreachable(node, heartbeat)
        };
        !self.is_redis_unreachable()
            || !others.any(|(node, _, heartbeat)| is_alternative(node, heartbeat))
    }
}
