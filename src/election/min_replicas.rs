//! The setting `min-replicas-to-write` of the master, which follows the number of replicas in sync.

use alloc::format;

use crate::journal_events::EventKind;
use crate::timers::REPLICA_COUNT_DELAY;
use crate::{Action, DataCopy, Election, RedisRole, RunId, Target};

impl Election {
    /// Sets `min-replicas-to-write` on the master to the number of replicas in sync. It is at most
    /// `--min-replicas-to-write`, and at least what `--quorum` and `--sync-replicas` need.
    pub(crate) fn reconcile_min_replicas(&mut self) {
        // With `--sync-replicas`, Redis should refuse a write that could not be confirmed (rule
        // 8.3).
        let sync = if self.sync.enabled { self.required_copies() } else { 0 };
        let setting = self.orders.min_replicas.is_some_and(|(_, replicas)| replicas > 0);
        if self.settings.min_replicas == 0 && sync == 0 && !setting {
            return;
        }
        let Some(leadership) =
            self.leadership().filter(|leadership| leadership.leader == self.settings.me)
        else {
            return self.reset_min_replicas();
        };
        let now = self.now();
        let followers = self.peers.reachable(now).filter(|(_, peer, heartbeat)| {
            let following = heartbeat
                .following
                .is_some_and(|following| following.leadership.leader == leadership.leader);
            // Just after a change of the master, a replica may still be in sync with the previous
            // one.
            let is_in_sync =
                |copy: DataCopy| copy.in_sync && copy.is_attached_to(&leadership.master);
            let counted =
                heartbeat.redis_responsive && now.since(peer.healthy_since) >= REPLICA_COUNT_DELAY;
            following && counted && heartbeat.copy.is_some_and(is_in_sync)
        });
        let own = leadership.master.addr != self.settings.redis
            && self.local.responsive
            && now.since(self.local.responsive_since) >= REPLICA_COUNT_DELAY
            && self
                .local
                .copy()
                .is_some_and(|copy| copy.in_sync && copy.is_attached_to(&leadership.master));
        let in_sync = followers.count() as u32 + u32::from(own);
        // The replicas of a new master need a moment to attach. Until then the limit for
        // `--sync-replicas` is not set, so that writes wait in the proxies instead of failing.
        let covers_master =
            |(run, replicas): (RunId, u32)| run == leadership.master.run_id && replicas >= sync;
        let already_set = self.orders.min_replicas.is_some_and(covers_master);
        let leader_for = self.role.leader().map(|leader| now.since(leader.started_at));
        let delay_elapsed = leader_for >= Some(REPLICA_COUNT_DELAY);
        let sync = if delay_elapsed || already_set { sync } else { 0 };
        let configured = self.settings.min_replicas;
        let replicas = configured.min(in_sync).max(self.min_replicas_floor()).max(sync);
        let setting = Some((leadership.master.run_id, replicas));
        if self.orders.min_replicas == setting {
            return;
        }
        self.orders.min_replicas = setting;
        if replicas < configured {
            let text = format!(
                "writes need only {replicas} replicas for now, not {configured}, \
                 because {in_sync} are in sync"
            );
            self.report(EventKind::Warning, leadership.epoch, text);
        }
        let target = if leadership.master.addr == self.settings.redis {
            Target::Local
        } else {
            Target::Watched
        };
        self.actions.push(Action::SetMinReplicas {
            target,
            run_id: leadership.master.run_id,
            replicas,
        });
    }

    /// Sets `min-replicas-to-write` back to 0 once a former master is a replica, so that it does
    /// not refuse writes after its next promotion.
    fn reset_min_replicas(&mut self) {
        let own = self.local.info();
        let is_own = |(run_id, _): &(RunId, u32)| own.is_some_and(|own| own.run_id == *run_id);
        let Some((run_id, replicas)) = self.orders.min_replicas.filter(is_own) else {
            self.orders.min_replicas = None;
            return;
        };
        if own.is_some_and(|own| own.role == RedisRole::Replica) {
            self.orders.min_replicas = None;
            if replicas > 0 {
                self.actions.push(Action::SetMinReplicas {
                    target: Target::Local,
                    run_id,
                    replicas: 0,
                });
            }
        }
    }

    /// The lowest `min-replicas-to-write`, however few replicas are in sync. With a quorum, a write
    /// should be able to reach the other nodes of that quorum.
    pub(crate) fn min_replicas_floor(&self) -> u32 {
        self.settings.min_replicas.min(self.settings.quorum.saturating_sub(1))
    }
}
