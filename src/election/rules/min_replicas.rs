//! The setting `min-replicas-to-write` of the master, which follows the number of replicas in sync.
//!
//! Invariant: the number is never below what `--quorum` needs or the user has given Redis itself, and
//! a former master gets 0, which the driver raises to the user's number.

use alloc::format;
use alloc::string::String;
use core::mem;

use crate::facts::Facts;
use crate::rules::SyncReplicas;
use crate::timers::REPLICA_COUNT_DELAY;
use crate::{RedisRole, RunId, Target, Time};

/// The master for which this node last set `min-replicas-to-write`, and the number.
#[derive(Debug, Default)]
pub(crate) struct MinReplicas {
    setting: Option<(RunId, u32)>,
    /// When this node last sent that number; `None` unless it has led ever since.
    sent_at: Option<Time>,
    /// When a switchover last had the master detached. If it is promoted again, its replicas have to
    /// reconnect like those of a new master.
    demoted_at: Time,
}

/// A new `min-replicas-to-write` for a Redis, and the warning if it is less than configured.
type Change = (Target, RunId, u32, Option<String>);

impl MinReplicas {
    /// The number that this node has set on the local Redis.
    pub(crate) fn on_local_redis(&self, facts: &Facts) -> u32 {
        let own = self.setting.filter(|(run_id, _)| Some(*run_id) == facts.local.run_id());
        own.map_or(0, |(_, replicas)| replicas)
    }

    /// The number of replicas in sync, if that has changed. It is at most `--min-replicas-to-write`,
    /// and at least what `--quorum` and `--sync-replicas` need. `is_demoted` says that a switchover
    /// may have detached the master.
    pub(crate) fn take_change(
        &mut self,
        facts: &Facts,
        sync: &SyncReplicas,
        is_demoted: bool,
    ) -> Option<Change> {
        // With `--sync-replicas`, Redis should refuse a write that could not be confirmed (rule
        // 8.3).
        let sync = sync.copies_needed(facts);
        let setting = self.setting.is_some_and(|(_, replicas)| replicas > 0);
        if facts.settings.min_replicas == 0 && sync == 0 && !setting {
            return None;
        }
        let Some(leadership) = facts.role.own_leadership() else {
            self.sent_at = None;
            return self.reset(facts);
        };
        let now = facts.now();
        if is_demoted {
            self.demoted_at = now;
        }
        let is_counted = |since: Time| now.since(since.max(self.demoted_at)) >= REPLICA_COUNT_DELAY;
        let followers = facts
            .reachable()
            .filter(|(_, _, it)| it.follows_leader(leadership.leader) && it.redis_responsive);
        let followers =
            followers.filter_map(|(_, peer, it)| Some((it.copy?, peer.healthy_since())));
        let own = facts.local.responsive_copy().filter(|_| facts.is_acting_leader());
        let all = followers.chain(own.map(|own| (own, facts.local.responsive_since())));
        // Just after a change of the master, a replica may still be in sync with the previous one.
        let attached =
            all.filter(|(copy, _)| copy.in_sync && copy.is_attached_to(&leadership.master));
        let in_sync = attached.filter(|(_, at)| is_counted(*at)).count() as u32;
        // The replicas of a new master need a moment to attach. Until then the limit for
        // `--sync-replicas` is not set, so that writes wait in the proxies instead of failing.
        let covers_master =
            |(run, replicas): (RunId, u32)| run == leadership.master.run_id && replicas >= sync;
        let already_set = !is_demoted && self.setting.is_some_and(covers_master);
        let delay_elapsed = facts.role.leader_since().is_some_and(is_counted);
        let sync = if delay_elapsed || already_set { sync } else { 0 };
        let configured = facts.settings.min_replicas;
        let replicas = configured.min(in_sync).max(floor(facts)).max(sync);
        let setting = Some((leadership.master.run_id, replicas));
        let is_new = mem::replace(&mut self.setting, setting) != setting;
        // An acting leader behind a partition may raise a lowered number, and so stop all writes.
        let repeats = replicas < configured && !facts.is_acting_leader();
        let is_due = |at| repeats && now.since(at) >= facts.settings.peer_timeout;
        if !is_new && !self.sent_at.is_none_or(is_due) {
            return None;
        }
        self.sent_at = Some(now);
        let warning = (is_new && replicas < configured && !is_demoted).then(|| {
            format!(
                "writes need only {replicas} replicas for now, not {configured}, \
                 because {in_sync} are in sync"
            )
        });
        let target = if facts.is_acting_leader() { Target::Watched } else { Target::Local };
        Some((target, leadership.master.run_id, replicas, warning))
    }

    /// Sets `min-replicas-to-write` back to 0 once a former master is a replica, so that it does
    /// not refuse writes after its next promotion.
    fn reset(&mut self, facts: &Facts) -> Option<Change> {
        let own = facts.local.info();
        self.setting.take_if(|(run_id, _)| own.is_none_or(|own| own.run_id != *run_id));
        let is_replica = own.is_some_and(|own| own.role == RedisRole::Replica);
        let (run_id, replicas) = self.setting.take_if(|_| is_replica)?;
        (replicas > 0).then_some((Target::Local, run_id, 0, None))
    }
}

/// The lowest `min-replicas-to-write`, however few replicas are in sync. With a quorum, a write
/// should be able to reach the other nodes of that quorum.
pub(crate) fn floor(facts: &Facts) -> u32 {
    let for_quorum = facts.settings.min_replicas.min(facts.settings.quorum.saturating_sub(1));
    for_quorum.max(facts.redis_min_replicas())
}

/// The lowest value that the master may have now. A leader that has lost its own link to the master may
/// not have been able to lower it.
pub(crate) fn lowest_at_master(facts: &Facts) -> u32 {
    let leader = facts.leadership().and_then(|it| facts.peer_copy(it.leader));
    let is_cut_off = leader.is_some_and(|copy| copy.info.is_detached());
    floor(facts).max(if is_cut_off { facts.settings.min_replicas } else { 0 })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::examples::default_settings;
    use crate::{NodeRole, Settings};

    #[test]
    fn the_number_follows_the_replicas_above_the_quorum_and_ends_with_the_master() {
        let mut facts = Facts::example(Settings { min_replicas: 2, ..default_settings() });
        let mut setting = MinReplicas::default();
        let mut change = |facts: &Facts| {
            setting
                .take_change(facts, &SyncReplicas::default(), false)
                .map(|(_, _, replicas, _)| replicas)
        };
        facts.join_leader(1);
        assert_eq!(change(&facts), Some(1), "--quorum 2 needs one, although none is in sync");
        for ms in (0..=2_500).step_by(500) {
            let repeated = [1_500, 2_500].contains(&ms).then_some(1);
            assert_eq!(change(&facts), repeated, "a lowered number is sent once a second");
            facts.advance_to(ms);
            [2, 3].into_iter().for_each(|host| facts.hear_member(host, |_| {}));
        }
        assert_eq!(change(&facts), Some(2));
        facts.record_role(NodeRole::Starting, None);
        assert_eq!(change(&facts), None);
        facts.join_leader(1);
        assert_eq!(change(&facts), Some(2), "an acting leader may have set another number");
        facts.join_leader(2);
        assert_eq!(change(&facts), Some(0));
    }
}
