//! `--min-replicas-to-write`: set on the master to the number of replicas in sync, up to the
//! configured one, and not below what `--sync-replicas` needs (docs/data-safety.md).

use alloc::format;
use alloc::vec::Vec;

use crate::Core;
use crate::events::EventKind;
use crate::io::{Action, Target};
use crate::timing::REPLICA_COUNTED;
use crate::types::{Copy, CopyState, Leadership, Master, RedisRole, RunId};

impl Core {
    /// The number of replicas that a write needs however few are there: with a quorum the others must be able to have it.
    fn least_replicas(&self) -> u32 {
        self.set.min_replicas.min(self.set.quorum.saturating_sub(1))
    }

    /// Whether clients wait because this master is new and would refuse their writes: replicas are about to connect to it.
    pub(crate) fn awaits_replicas(&mut self, led: &Leadership) -> bool {
        let (now, needed, master) = (self.now(), self.least_replicas() as usize, led.master);
        if needed == 0 {
            return false;
        }
        let own = self.local.copy().filter(|_| self.local.answers());
        let others = self.peers.states(now).filter(|(_, _, state)| state.redis_answers);
        let copies = others.filter_map(|(_, _, state)| state.copy).chain(own);
        // An empty Redis has to load all data first, which may take long.
        let complete = copies.filter(|copy| {
            copy.state == CopyState::Complete && copy.passport.run_id != master.run_id
        });
        let (attached, detached): (Vec<Copy>, Vec<Copy>) =
            complete.partition(|copy| is_attached(copy, &master));
        let are_missing = attached.len() < needed && needed <= attached.len() + detached.len();
        self.route.waits_for_replicas(master.run_id, are_missing, now)
    }

    /// Tells the master how many replicas a write needs now, when that changes.
    pub(crate) fn steer_min_replicas(&mut self) {
        // 8.3: Redis refuses a write that would not be confirmed.
        let sync = if self.sync.is_on() { self.writes_need() } else { 0 };
        let told = self.orders.min_replicas().is_some_and(|(_, replicas)| replicas > 0);
        if self.set.min_replicas == 0 && sync == 0 && !told {
            return;
        }
        let Some(led) = self.leadership().filter(|led| led.leader == self.set.me) else {
            return self.lift_min_replicas();
        };
        let now = self.now();
        let followers = self.peers.reachable(now).filter(|(_, peer, state)| {
            let follows = state.follows.is_some_and(|f| f.leadership.leader == led.leader);
            // A moment after a change of the master, a replica may still be in sync with the one before.
            let there = |copy: Copy| copy.current && is_attached(&copy, &led.master);
            let counted = state.redis_answers && now.since(peer.steady) >= REPLICA_COUNTED;
            follows && counted && state.copy.is_some_and(there)
        });
        let own = led.master.addr != self.set.redis
            && self.local.answers()
            && now.since(self.local.answers_since()) >= REPLICA_COUNTED
            && self
                .local
                .copy()
                .is_some_and(|copy| copy.current && is_attached(&copy, &led.master));
        let current = followers.count() as u32 + u32::from(own);
        // The replicas of a new master come in a moment. Until then its writes wait for them in the proxies.
        let of_run = |(run, replicas): (RunId, u32)| run == led.master.run_id && replicas >= sync;
        let had_them = self.orders.min_replicas().is_some_and(of_run);
        let leads_for = self.role.leader().map(|leader| now.since(leader.began));
        let has_had_time = leads_for >= Some(REPLICA_COUNTED);
        let sync = if has_had_time || had_them { sync } else { 0 };
        let wanted = self.set.min_replicas;
        let replicas = wanted.min(current).max(self.least_replicas()).max(sync);
        let told = Some((led.master.run_id, replicas));
        if self.orders.min_replicas() == told {
            return;
        }
        self.orders.set_min_replicas(told);
        if replicas < wanted {
            let text = format!(
                "writes need only {replicas} replicas for now, not {wanted}, because {current} are in sync"
            );
            self.report(EventKind::Warning, led.epoch, text);
        }
        let at = if led.master.addr == self.set.redis { Target::Own } else { Target::Watched };
        self.out.push(Action::MinReplicas { at, run_id: led.master.run_id, replicas });
    }

    /// A master that has become a replica begins without the number when it is master again.
    fn lift_min_replicas(&mut self) {
        let own = self.local.passport();
        let is_own = |(run_id, _): &(RunId, u32)| own.is_some_and(|own| own.run_id == *run_id);
        let Some((run_id, replicas)) = self.orders.min_replicas().filter(is_own) else {
            self.orders.set_min_replicas(None);
            return;
        };
        if own.is_some_and(|own| own.role == RedisRole::Replica) {
            self.orders.set_min_replicas(None);
            if replicas > 0 {
                self.out.push(Action::MinReplicas { at: Target::Own, run_id, replicas: 0 });
            }
        }
    }
}

/// Whether the Redis with this copy is connected to this master as its replica.
fn is_attached(copy: &Copy, master: &Master) -> bool {
    copy.passport.link_up && copy.passport.upstream == Some(master.addr)
}
