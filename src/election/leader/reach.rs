//! ELECTION 4.11: moves the leadership to a node that reaches more nodes, and tracks which Redis
//! ports this node can use.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::Election;
use crate::cause::Cause;
use crate::events::EventKind;
use crate::frame::{AdminResult, Heartbeat};
use crate::io::RedisState;
use crate::switchover::change::SwitchoverInitiator;
use crate::timing::{
    IN_SYNC_WINDOW, PEER_PROBE_INTERVAL, PEER_PROBE_VALIDITY, REACH_SWITCHOVER_COOLDOWN,
    REACH_SWITCHOVER_DELAY, RECEIVING_WINDOW,
};
use crate::types::{CopyState, DataCopy, NodeId, RedisAddr, Time};

/// Redis servers that are tried at one time, or this part of them, whichever is more.
const MIN_PEER_PROBE_BATCH: usize = 8;

/// What is remembered for it.
#[derive(Debug, Default)]
pub(crate) struct ReachTracker {
    /// The follower that is ahead of this leader, and since when.
    best_follower: Option<(NodeId, Time)>,
    /// The offset of that one's copy, and since when it has not grown.
    follower_progress: (u64, Time),
    /// When the leadership last moved for this reason.
    last_switchover_at: Option<Time>,
    last_probe_at: Option<Time>,
    /// Where the next round of tries begins.
    next_probe_index: usize,
}

impl Election {
    /// Tries, now and then, whether the Redis ports of the others can be used.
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
            // The watched master is asked often enough.
            if self.remote_copies.watched().is_none_or(|watched| watched.master.addr != *addr) {
                self.probes.request(*addr, now, now, None, &mut self.actions);
            }
        }
        self.reach.next_probe_index = first + batch;
    }

    /// Whether a new node waits until another one has used its Redis, because it is not ready
    /// before that.
    fn has_unprobed_new_peer(&self) -> bool {
        let now = self.now();
        self.peers.reachable(now).any(|(_, peer, heartbeat)| {
            let unused = |addr| !matches!(self.probes.last_state(addr), Some(RedisState::Up(_)));
            now.since(peer.first_heard_at) < PEER_PROBE_VALIDITY
                && heartbeat.redis_responsive
                && heartbeat.redis.is_some_and(unused)
        })
    }

    /// The nodes whose Redis this one can use, including itself.
    pub(crate) fn usable_peers(&self) -> Vec<NodeId> {
        let now = self.now();
        let all = self.peers.reachable(now).count();
        let rounds = u32::try_from(all.div_ceil(probe_batch_size(all))).unwrap_or(u32::MAX);
        let max_age = PEER_PROBE_VALIDITY + PEER_PROBE_INTERVAL * rounds;
        let usable = |addr: RedisAddr| match self.remote_copies.watched() {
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
        let local_usable = self.local.info().is_some() && self.local.silent_since().is_none();
        let local_usable =
            local_usable && !self.is_redis_unreachable() && !self.reachability.refuses_replicas;
        let own = local_usable.then_some(self.settings.me);
        own.into_iter().chain(others).collect()
    }

    /// 4.11: hands over to a follower that has been in reach of more for a while.
    pub(crate) fn switch_over_for_reach(&mut self) {
        let now = self.now();
        if self.is_paused() || self.shutdown.is_requested() || self.switchover().is_some() {
            return;
        }
        // A master that does not answer is judged by --redis-timeout, not by its reach.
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
        // After a try that was undone, a slow follower gets time. One that receives nothing any more will not catch up.
        let cooling_down = self
            .reach
            .last_switchover_at
            .is_some_and(|switched_at| now.since(switched_at) < REACH_SWITCHOVER_COOLDOWN)
            && (self.is_receiving_data(node) || self.sync.is_enabled());
        if now.since(since) < REACH_SWITCHOVER_DELAY
            || cooling_down
            || self.is_auto_switchover_blocked()
        {
            return;
        }
        self.reach.last_switchover_at = Some(now);
        let text = format!("{node} {reason}");
        self.report(EventKind::SwitchoverStep, self.epochs.joined(), text.clone());
        match self.start_switchover(Some(node), SwitchoverInitiator::BetterReach) {
            Ok(()) => {}
            Err((AdminResult::Conflict, _)) => self.reach.last_switchover_at = None,
            Err((_, refusal)) => self.step_down_for_reach(node, format!("{text}; {refusal}")),
        }
    }

    /// Whether the follower that is or was ahead has lately received bytes of this master. That its
    /// copy is current says less: a link whose packets are lost looks well for a while.
    pub(crate) fn is_receiving_data(&self, node: NodeId) -> bool {
        let (_, progress_at) = self.reach.follower_progress;
        self.peer_copy(node).is_some_and(|copy| copy.in_sync)
            && self.now().since(progress_at) < RECEIVING_WINDOW
    }

    fn peer_copy(&self, node: NodeId) -> Option<DataCopy> {
        self.peers.heartbeat(node, self.now())?.copy
    }

    /// If other nodes cannot reach a Redis, they cannot replicate from it. So a copy that they can
    /// reach is preferred, and this node does not stand for election for a while, even if it has
    /// more bytes.
    pub(crate) fn step_down_for_reach(&mut self, successor: NodeId, reason: String) {
        // 8.3: what this copy has and no other one may have been acknowledged.
        if self.sync.is_enabled() {
            return;
        }
        self.orders.record_promotion_failure(self.now());
        let reason = format!("in favour of {successor}: {reason}");
        self.step_down_and_detach(Cause::BetterReach, reason, successor);
    }

    /// A fit follower that is ahead by one measure and not behind by the other. The one that was ahead
    /// before comes first: each change would begin the wait anew.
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
            let complete = heartbeat.copy.is_some_and(|copy| copy.state == CopyState::Complete);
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

    /// Number of nodes that could follow this one: those that it reaches, directly or through
    /// another node.
    pub(crate) fn own_reach(&self) -> usize {
        let now = self.now();
        let mut all: Vec<NodeId> = self.peers.reachable(now).map(|(node, ..)| node).collect();
        // They are in order, and most nodes hear the same ones.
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

    /// Number of nodes that can use the Redis of this one.
    fn redis_user_count(&self, node: NodeId) -> usize {
        let uses = |heartbeat: &Heartbeat| heartbeat.usable_peers.contains(&node);
        let others =
            self.peers.heartbeats(self.now()).filter(|(_, _, heartbeat)| uses(heartbeat)).count();
        others + usize::from(self.usable_peers().contains(&node))
    }

    /// When a follower will have been ahead for long enough.
    pub(crate) fn reach_deadline(&self) -> Option<Time> {
        let ahead = self.reach.best_follower.map(|(_, since)| since + REACH_SWITCHOVER_DELAY);
        ahead.filter(|at| *at > self.now())
    }
}

/// Number of servers that are probed at the same time, so that each one is probed within eight
/// rounds.
fn probe_batch_size(all: usize) -> usize {
    MIN_PEER_PROBE_BATCH.max(all.div_ceil(8))
}
