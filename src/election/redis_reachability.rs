//! Which node can use which Redis, and moving the master to a better connected node (ELECTION
//! 4.11).
//!
//! The sidecar talks to its Redis over loopback. That can work while Redis refuses other machines:
//! it listens only on loopback, protected mode is on, its password was changed, or replicas lack a
//! permission. So each node also probes its Redis at the public address, probes the Redis servers
//! of its peers, and reports in its heartbeat which ones it can use.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::frame::Heartbeat;
use crate::journal_events::EventKind;
use crate::switchover::SwitchoverInitiator;
use crate::timers::{
    IN_SYNC_WINDOW, PEER_PROBE_INTERVAL, PEER_PROBE_VALIDITY, REACH_SWITCHOVER_COOLDOWN,
    RECEIVING_WINDOW, SELF_PROBE_INTERVAL, SELF_PROBE_RETRY_INTERVAL, UNREACHABLE_GRACE,
};
use crate::{
    Action, AdminResult, Cause, DataCopy, Election, NodeId, RedisAddr, RedisState, ReplicationInfo,
    RunId, Time,
};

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
    /// A probe has ended, even if only with a timeout.
    pub(crate) probed: bool,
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

/// The probes of the peers' Redis servers, and the follower that is better connected than this
/// leader (rule 4.11).
#[derive(Debug, Default)]
pub(crate) struct ReachTracker {
    /// The follower that is better connected than this leader, and since when.
    pub(crate) best_follower: Option<(NodeId, Time)>,
    /// The offset of that follower's copy, and when it last grew.
    follower_progress: (u64, Time),
    /// When this leader last tried to hand over to a better connected follower.
    last_switchover_at: Option<Time>,
    last_probe_at: Option<Time>,
    /// The index of the peer with which the next round of probes starts.
    next_probe_index: usize,
}

impl Election {
    // --- Whether other nodes can use the local Redis ---

    /// Probes the local Redis at its public address at intervals, and updates since when other
    /// nodes cannot use it.
    pub(crate) fn refresh_reachability(&mut self) {
        let now = self.now();
        let run_id = self.local.run_id();
        if run_id != self.reachability.run_id {
            self.reachability = RedisReachability { run_id, ..RedisReachability::default() };
        }
        if run_id.is_none() || !self.local.responsive {
            // A Redis that hangs or is busy is reported as unresponsive instead.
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
        // With two probes outstanding, the next answer may belong to the older one, so keep the
        // send time of the older probe.
        self.reachability.pending_since.get_or_insert(now);
        self.actions.push(Action::Probe(self.settings.redis));
    }

    /// An `INFO` of the local Redis that was requested at `since` or later. If there is none,
    /// probes at once, because the next regular `INFO` may take a heartbeat interval.
    pub(crate) fn request_local_info_since(&mut self, since: Time) -> Option<ReplicationInfo> {
        if self.reachability.pending_since.is_none()
            && self.reachability.last_probe_at.is_none_or(|sent_at| sent_at < since)
        {
            self.probe_local_redis();
        }
        let (info, sent_at) = self.reachability.last_info?;
        (sent_at >= since).then_some(info)
    }

    /// Whether other nodes can use the local Redis now; `None` if there is no evidence either way.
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
        let heartbeat_of = |node| self.peers.heartbeat(node, self.now());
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
            (refused && !reachability.ever_used_by_peer)
                || self.now().since(since) >= UNREACHABLE_GRACE
        });
        persists || (reachability.refuses_replicas && self.has_other_replication_source())
    }

    /// Whether replicas could copy the data from the Redis of another node. Clients can use a Redis
    /// that refuses replicas, so nodes that all have this fault serve and hand over as usual.
    fn has_other_replication_source(&self) -> bool {
        let is_complete = |copy: Option<DataCopy>| copy.is_some_and(|it| it.is_complete());
        let has_data = is_complete(self.local.copy());
        self.peers.reachable(self.now()).any(|(node, _, heartbeat)| {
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
                && !heartbeat.reports_unreachable(node)
        };
        !self.is_redis_unreachable()
            || !others.any(|(node, _, heartbeat)| is_alternative(node, heartbeat))
    }

    // --- Which nodes and Redis servers this node can use ---

    /// Probes a batch of the peers' Redis servers at intervals, to learn which of them this node
    /// can use.
    pub(crate) fn probe_peer_redis(&mut self) {
        let now = self.now();
        let has_leader = self.leadership().is_some();
        let elapsed =
            self.reach.last_probe_at.map_or(PEER_PROBE_INTERVAL, |probed_at| now.since(probed_at));
        if !has_leader
            || elapsed < PEER_PROBE_INTERVAL
                && !(elapsed >= self.settings.heartbeat_interval && self.has_unprobed_new_peer())
        {
            return;
        }
        self.reach.last_probe_at = Some(now);
        let targets = self.probe_targets();
        self.probes.retain(&targets);
        let all: Vec<RedisAddr> =
            self.peers.reachable(now).filter_map(|(_, _, heartbeat)| heartbeat.redis).collect();
        if all.is_empty() {
            return;
        }
        let (first, batch) = (self.reach.next_probe_index % all.len(), probe_batch_size(all.len()));
        for addr in all.iter().cycle().skip(first).take(batch.min(all.len())) {
            // The master needs no probe: the permanent connection to it shows whether it can be
            // used.
            if self.watch.current.is_none_or(|watched| watched.master.addr != *addr) {
                self.probe(*addr, now);
            }
        }
        self.reach.next_probe_index = first + batch;
    }

    /// Whether a new peer's Redis has not been probed successfully yet. That peer is not ready
    /// until some node has used its Redis, so it is probed sooner.
    fn has_unprobed_new_peer(&self) -> bool {
        let now = self.now();
        self.peers.reachable(now).any(|(_, peer, heartbeat)| {
            let unused = |addr| !matches!(self.probes.last_state(addr), Some(RedisState::Up(_)));
            now.since(peer.first_heard_at) < PEER_PROBE_VALIDITY
                && heartbeat.redis_responsive
                && heartbeat.redis.is_some_and(unused)
        })
    }

    /// The nodes whose Redis this node can use, including itself.
    pub(crate) fn usable_peers(&self) -> Vec<NodeId> {
        let now = self.now();
        let all = self.peers.reachable(now).count();
        let rounds = u32::try_from(all.div_ceil(probe_batch_size(all))).unwrap_or(u32::MAX);
        let max_age = PEER_PROBE_VALIDITY + PEER_PROBE_INTERVAL * rounds;
        let usable = |addr: RedisAddr| match self.watch.current {
            Some(watched) if watched.master.addr == addr => {
                let heard = watched
                    .heard_at
                    .is_some_and(|at| now.since(at) < self.settings.heartbeat_interval * 4);
                heard && !watched.gone
            }
            _ => self
                .probes
                .state_within(addr, now, max_age)
                .is_some_and(|state| matches!(state, RedisState::Up(_) | RedisState::Busy)),
        };
        let others = self
            .peers
            .heartbeats(now)
            .filter_map(|(node, _, heartbeat)| heartbeat.redis.is_some_and(usable).then_some(node));
        // A busy Redis counts as usable.
        let local_usable = self.local.info().is_some() && self.local.silent_since.is_none();
        let local_usable =
            local_usable && !self.is_redis_unreachable() && !self.reachability.refuses_replicas;
        let own = local_usable.then_some(self.settings.me);
        own.into_iter().chain(others).collect()
    }

    /// The number of nodes that could follow this node: it reaches them directly or through one
    /// peer.
    pub(crate) fn own_reach(&self) -> usize {
        let now = self.now();
        let mut all: Vec<NodeId> = self.peers.reachable(now).map(|(node, ..)| node).collect();
        // `all` is sorted, and most peers hear the same nodes, so few insertions are needed.
        for heard in self.peers.reachable(now).flat_map(|(_, _, heartbeat)| &heartbeat.heard_peers)
        {
            if heard.node != self.settings.me
                && let Err(at) = all.binary_search(&heard.node)
            {
                all.insert(at, heard.node);
            }
        }
        all.len()
    }

    /// The number of nodes that can use the Redis of `node`.
    fn redis_user_count(&self, node: NodeId) -> usize {
        let uses = |heartbeat: &Heartbeat| heartbeat.usable_peers.contains(&node);
        let others =
            self.peers.heartbeats(self.now()).filter(|(_, _, heartbeat)| uses(heartbeat)).count();
        others + usize::from(self.usable_peers().contains(&node))
    }

    // --- Handing over to a better connected follower ---

    /// Hands over to a follower that has been better connected than this leader for a while (rule
    /// 4.11).
    pub(crate) fn switch_over_for_reach(&mut self) {
        let now = self.now();
        if self.pause.is_on() || self.shutdown.requested || self.switchover().is_some() {
            return;
        }
        // Do not hand over while the master does not answer. No node can use it then, but it gets
        // the whole `--redis-timeout` to recover.
        let ahead =
            if self.is_master_responsive() { self.find_better_connected_follower() } else { None };
        let Some((node, reason)) = ahead else {
            self.reach.best_follower = None;
            return;
        };
        let known = self.reach.best_follower.filter(|(known, _)| *known == node);
        let offset = self.peer_copy(node).map_or(0, |copy| copy.info.offset);
        if known.is_none() || offset > self.reach.follower_progress.0 {
            self.reach.follower_progress = (offset, now);
        }
        let (_, since) = *self.reach.best_follower.insert(known.unwrap_or((node, now)));
        // After a failed switchover, wait before the next one, so that a slow follower can catch
        // up. Skip the wait if the follower receives no data at all.
        let cooling_down = self
            .reach
            .last_switchover_at
            .is_some_and(|switched_at| now.since(switched_at) < REACH_SWITCHOVER_COOLDOWN)
            && self.is_receiving_data(node);
        if now.since(since) < self.settings.reach_switchover_delay()
            || cooling_down
            || self.is_auto_switchover_blocked()
        {
            return;
        }
        self.reach.last_switchover_at = Some(now);
        let text = format!("{node} {reason}");
        self.report(EventKind::SwitchoverStep, self.epochs.joined, text.clone());
        match self.start_switchover(Some(node), SwitchoverInitiator::BetterReach) {
            Ok(()) => {}
            Err((AdminResult::Conflict, _)) => self.reach.last_switchover_at = None,
            Err((_, refusal)) => self.step_down_for_reach(node, format!("{text}; {refusal}")),
        }
    }

    /// An eligible follower that is better connected than this leader, and the reason. There are
    /// two measures: how many nodes it reaches, and how many can use its Redis. It must be better
    /// in one and not worse in the other. The follower that was found last time is preferred,
    /// because another one would restart the delay before the switchover.
    fn find_better_connected_follower(&self) -> Option<(NodeId, &'static str)> {
        let leader = self.role.leader()?;
        let own = leader.leadership.master.addr == self.settings.redis;
        if !own {
            return None;
        }
        let now = self.now();
        let ours = (self.own_reach(), self.redis_user_count(self.settings.me));
        let known = self.reach.best_follower.map(|(node, _)| node);
        let all = self.peers.reachable(now).filter_map(|(node, peer, heartbeat)| {
            let recently_in_sync = peer.in_sync_at.is_some_and(|at| now.since(at) < IN_SYNC_WINDOW);
            let complete = heartbeat.copy.is_some_and(|copy| copy.is_complete());
            let eligible = heartbeat.priority > 0
                && !heartbeat.witness
                && !heartbeat.stopping
                && !heartbeat.failed_promotion
                && heartbeat.redis_responsive
                && complete
                && recently_in_sync;
            if eligible && self.is_redis_unreachable() {
                return Some((node, "has a Redis that others can use"));
            }
            let theirs = (usize::from(heartbeat.reach), self.redis_user_count(node));
            let behind = theirs.0 < ours.0 || theirs.1 < ours.1;
            if !eligible || behind {
                return None;
            }
            match (theirs.0 > ours.0, theirs.1 > ours.1) {
                (true, _) => Some((node, "reaches more nodes")),
                (_, true) => Some((node, "has a Redis that more nodes can use")),
                _ => None,
            }
        });
        all.min_by_key(|(node, _)| known != Some(*node))
    }

    /// Whether the copy of the better connected follower has grown recently. Being in sync is not
    /// enough: a link that loses all packets is reported as up for a while.
    pub(crate) fn is_receiving_data(&self, node: NodeId) -> bool {
        let (_, progress_at) = self.reach.follower_progress;
        self.peer_copy(node).is_some_and(|copy| copy.in_sync)
            && self.now().since(progress_at) < RECEIVING_WINDOW
    }

    fn peer_copy(&self, node: NodeId) -> Option<DataCopy> {
        self.peers.heartbeat(node, self.now())?.copy
    }

    /// Steps down for a better connected follower when a switchover is not possible. This node then
    /// ranks last for a while, even if it has more data, because other nodes could not replicate
    /// from its Redis. It stays if it may be the only node with a confirmed write, or with the data of
    /// a restore or an import.
    pub(crate) fn step_down_for_reach(&mut self, successor: NodeId, reason: String) {
        if !self.others_have_confirmed_writes() {
            return;
        }
        self.orders.promotion_failed_at = Some(self.now());
        let reason = format!("in favour of {successor}: {reason}");
        self.step_down_and_depose(Cause::BetterReach, reason, successor);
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
}

/// How many of `all` servers to probe in one round, so that each is probed within eight rounds.
fn probe_batch_size(all: usize) -> usize {
    MIN_PEER_PROBE_BATCH.max(all.div_ceil(8))
}
