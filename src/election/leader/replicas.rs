//! `--min-replicas-to-write`: set on the master to the number of replicas in sync, up to the
//! configured one, and not below what `--sync-replicas` needs (docs/data-safety.md).

use alloc::format;
use alloc::vec::Vec;

use crate::Election;
use crate::events::EventKind;
use crate::io::{Action, Target};
use crate::timing::REPLICA_COUNT_DELAY;
use crate::types::{CopyState, DataCopy, Leadership, Master, RedisRole, RunId};

impl Election {
    /// The number of replicas that a write needs however few are there: with a quorum the others must be able to have it.
    fn min_replicas_floor(&self) -> u32 {
        self.settings.min_replicas.min(self.settings.quorum.saturating_sub(1))
    }

    /// Whether clients wait because this master is new and would refuse their writes: replicas are about to connect to it.
    pub(crate) fn should_wait_for_replicas(&mut self, leadership: &Leadership) -> bool {
        let (now, needed, master) =
            (self.now(), self.min_replicas_floor() as usize, leadership.master);
        if needed == 0 {
            return false;
        }
        let own = self.local.copy().filter(|_| self.local.is_responsive());
        let others =
            self.peers.heartbeats(now).filter(|(_, _, heartbeat)| heartbeat.redis_responsive);
        let copies = others.filter_map(|(_, _, heartbeat)| heartbeat.copy).chain(own);
        // An empty Redis has to load all data first, which may take long.
        let complete = copies
            .filter(|copy| copy.state == CopyState::Complete && copy.info.run_id != master.run_id);
        let (attached, detached): (Vec<DataCopy>, Vec<DataCopy>) =
            complete.partition(|copy| is_attached_to(copy, &master));
        let are_missing = attached.len() < needed && needed <= attached.len() + detached.len();
        self.routing.update_replica_wait(master.run_id, are_missing, now)
    }

    /// Tells the master how many replicas a write needs now, when that changes.
    pub(crate) fn reconcile_min_replicas(&mut self) {
        // 8.3: Redis refuses a write that would not be confirmed.
        let sync = if self.sync.is_enabled() { self.required_copies() } else { 0 };
        let setting = self.orders.min_replicas().is_some_and(|(_, replicas)| replicas > 0);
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
            // A moment after a change of the master, a replica may still be in sync with the one before.
            let is_in_sync =
                |copy: DataCopy| copy.in_sync && is_attached_to(&copy, &leadership.master);
            let counted =
                heartbeat.redis_responsive && now.since(peer.healthy_since) >= REPLICA_COUNT_DELAY;
            following && counted && heartbeat.copy.is_some_and(is_in_sync)
        });
        let own = leadership.master.addr != self.settings.redis
            && self.local.is_responsive()
            && now.since(self.local.responsive_since()) >= REPLICA_COUNT_DELAY
            && self
                .local
                .copy()
                .is_some_and(|copy| copy.in_sync && is_attached_to(&copy, &leadership.master));
        let in_sync = followers.count() as u32 + u32::from(own);
        // The replicas of a new master come in a moment. Until then its writes wait for them in the proxies.
        let covers_master =
            |(run, replicas): (RunId, u32)| run == leadership.master.run_id && replicas >= sync;
        let already_set = self.orders.min_replicas().is_some_and(covers_master);
        let leader_for = self.role.leader().map(|leader| now.since(leader.started_at));
        let delay_elapsed = leader_for >= Some(REPLICA_COUNT_DELAY);
        let sync = if delay_elapsed || already_set { sync } else { 0 };
        let configured = self.settings.min_replicas;
        let replicas = configured.min(in_sync).max(self.min_replicas_floor()).max(sync);
        let setting = Some((leadership.master.run_id, replicas));
        if self.orders.min_replicas() == setting {
            return;
        }
        self.orders.set_min_replicas(setting);
        if replicas < configured {
            let text = format!(
                "writes need only {replicas} replicas for now, not {configured}, because {in_sync} are in sync"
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

    /// A master that has become a replica begins without the number when it is master again.
    fn reset_min_replicas(&mut self) {
        let own = self.local.info();
        let is_own = |(run_id, _): &(RunId, u32)| own.is_some_and(|own| own.run_id == *run_id);
        let Some((run_id, replicas)) = self.orders.min_replicas().filter(is_own) else {
            self.orders.set_min_replicas(None);
            return;
        };
        if own.is_some_and(|own| own.role == RedisRole::Replica) {
            self.orders.set_min_replicas(None);
            if replicas > 0 {
                self.actions.push(Action::SetMinReplicas {
                    target: Target::Local,
                    run_id,
                    replicas: 0,
                });
            }
        }
    }
}

/// Whether the Redis with this copy is connected to this master as its replica.
fn is_attached_to(copy: &DataCopy, master: &Master) -> bool {
    copy.info.link_up && copy.info.upstream == Some(master.addr)
}
