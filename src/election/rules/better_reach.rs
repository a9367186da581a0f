//! When a follower is better connected than its leader (ELECTION 4.11).
//!
//! Invariant: the master moves for that reason only after the same follower has been ahead for a while.

use crate::facts::Facts;
use crate::frame::Heartbeat;
use crate::rules::{Succession, SyncReplicas, successor};
use crate::timers::{IN_SYNC_WINDOW, REACH_SWITCHOVER_COOLDOWN, RECEIVING_WINDOW};
use crate::{NodeId, Settings, Time};

/// The follower that is better connected than this leader (rule 4.11).
#[derive(Debug, Default)]
pub(crate) struct ReachTracker {
    /// The follower that is better connected than this leader, since when, and how.
    best_follower: Option<(NodeId, Time, &'static str)>,
    /// The offset of that follower's copy, and when it last grew.
    follower_progress: (u64, Time),
    /// When this leader last tried to hand over to a better connected follower.
    last_switchover_at: Option<Time>,
}

/// The number of nodes that can use the Redis of `node`.
fn redis_user_count(facts: &Facts, node: NodeId) -> usize {
    let uses = |heartbeat: &Heartbeat| heartbeat.usable_peers.contains(&node);
    let others = facts.heartbeats().filter(|(_, _, heartbeat)| uses(heartbeat)).count();
    others + usize::from(facts.usable_peers().contains(&node))
}

impl ReachTracker {
    /// Notes which follower is better connected than this leader.
    pub(crate) fn refresh(&mut self, facts: &Facts, sync: &SyncReplicas) {
        let now = facts.now();
        // Do not hand over while the master does not answer. No node can use it then, but it gets
        // the whole `--redis-timeout` to recover.
        let ahead = self.find_better_connected_follower(facts, sync);
        let Some((node, reason)) = ahead.filter(|_| facts.is_master_responsive()) else {
            return self.forget_follower();
        };
        let since = self.best_follower.filter(|it| it.0 == node).map(|(_, since, _)| since);
        let offset = facts.peer_copy(node).map_or(0, |copy| copy.info.offset);
        if since.is_none() || offset > self.follower_progress.0 {
            self.follower_progress = (offset, now);
        }
        self.best_follower = Some((node, since.unwrap_or(now), reason));
    }

    /// The follower that has been better connected than this leader for long enough, and how.
    pub(crate) fn due_follower(&self, facts: &Facts) -> Option<(NodeId, &'static str)> {
        let (node, since, reason) = self.best_follower.filter(|_| !facts.role.is_stopping())?;
        // After a failed switchover, wait before the next one, so that a slow follower can catch
        // up. Skip the wait if the follower receives no data at all.
        let is_recent = |at| facts.elapsed(at) < REACH_SWITCHOVER_COOLDOWN;
        let cooling_down =
            self.last_switchover_at.is_some_and(is_recent) && self.is_receiving_data(facts, node);
        (facts.elapsed(since) >= facts.settings.reach_switchover_delay() && !cooling_down)
            .then_some((node, reason))
    }

    /// An eligible follower that is better connected than this leader, and the reason. There are
    /// two measures: how many nodes it reaches, and how many can use its Redis. It must be better
    /// in one and worse in neither, unless it reaches copies that writes need. The follower that was found
    /// last time is preferred, because another one would restart the delay before the switchover.
    fn find_better_connected_follower(
        &self,
        facts: &Facts,
        sync: &SyncReplicas,
    ) -> Option<(NodeId, &'static str)> {
        facts.role.own_leadership().filter(|own| own.master.addr == facts.settings.redis)?;
        let now = facts.now();
        let ours = (facts.own_reach(), redis_user_count(facts, facts.settings.me));
        let known = self.best_follower.map(|(node, ..)| node);
        let all = facts.reachable().filter_map(|(node, peer, heartbeat)| {
            let recently_in_sync =
                peer.in_sync_at().is_some_and(|at| now.since(at) < IN_SYNC_WINDOW);
            let complete = heartbeat.has_complete_copy();
            let eligible = heartbeat.priority > 0
                && successor::objection(facts, sync, node, Succession::StepDown).is_none()
                && complete
                && recently_in_sync;
            if eligible && facts.is_redis_unreachable() {
                return Some((node, "has a Redis that others can use"));
            }
            if eligible && sync.needs_copies_beyond(facts, node) {
                return Some((node, "reaches more replicas"));
            }
            let theirs = (usize::from(heartbeat.reach), redis_user_count(facts, node));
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
        // A switchover only works to a follower that can still replicate from the local Redis.
        let is_cut_off = |node| {
            facts.heartbeat(node).is_none_or(|it| !it.usable_peers.contains(&facts.settings.me))
        };
        all.min_by_key(|(node, _)| (is_cut_off(*node), known != Some(*node)))
    }

    /// Whether the copy of the better connected follower has grown recently. Being in sync is not
    /// enough: a link that loses all packets is reported as up for a while.
    pub(crate) fn is_receiving_data(&self, facts: &Facts, node: NodeId) -> bool {
        let (_, progress_at) = self.follower_progress;
        facts.peer_copy(node).is_some_and(|copy| copy.in_sync)
            && facts.elapsed(progress_at) < RECEIVING_WINDOW
    }

    /// Notes when a switchover to that follower began; `None` if the state of the hive forbade it.
    pub(crate) fn record_attempt(&mut self, at: Option<Time>) {
        self.last_switchover_at = at;
    }

    pub(crate) fn forget_follower(&mut self) {
        self.best_follower = None;
    }

    /// When that follower will have been ahead for long enough.
    pub(crate) fn deadline(&self, settings: &Settings) -> Option<Time> {
        Some(self.best_follower?.1 + settings.reach_switchover_delay())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::examples::{default_settings, node_id};
    use core::time::Duration;

    #[test]
    fn a_follower_is_due_only_after_it_has_been_ahead_without_a_break() {
        let redis_timeout = Duration::from_secs(1);
        let mut facts = Facts::example(Settings { redis_timeout, ..default_settings() });
        let mut tracker = ReachTracker::default();
        facts.join_leader(1);
        let mut due_at = |ms, reach| {
            facts.advance_to(ms);
            facts.hear_member(2, |it| it.reach = reach);
            tracker.refresh(&facts, &SyncReplicas::default());
            tracker.due_follower(&facts).map(|(node, _)| node)
        };
        assert_eq!([due_at(0, 2), due_at(500, 1), due_at(600, 2), due_at(1_599, 2)], [None; 4]);
        assert_eq!(due_at(1_600, 2), Some(node_id(2)));
    }
}
