//! Brings Redis to the state that the role of this node requires (ELECTION 2.8, 2.10, 7).
//!
//! At the end of every tick, the node compares what its Redis replicates with what it should
//! replicate, and sends at most one order. A failed order needs no special handling: a later tick
//! finds the same difference. The steps of a vote, a promotion, a step-down and a switchover send
//! their own orders.

use alloc::format;
use core::cmp::Ordering;
use core::time::Duration;

use crate::frame::SurvivingMaster;
use crate::journal_events::EventKind;
use crate::ranking::{copy_state, directly_related, lost_bytes};
use crate::role::Role;
use crate::timers::{ORDER_RETRY_DELAY, ORDER_TIMEOUT, REPLICA_COUNT_DELAY, RESCUE_TIMEOUT};
use crate::{
    Action, CopyState, DataCopy, Election, Master, OrderError, RedisOrder, RedisRole, RedisState,
    ReplicationInfo, RunId, Target, Time,
};

/// The unanswered order to the local Redis, and the earlier results on which later orders depend.
#[derive(Debug, Default)]
pub(crate) struct OrderTracker {
    last_id: u64,
    pending: Option<SentOrder>,
    /// The last order that was refused or failed, and when.
    last_failure: Option<(RedisOrder, Time)>,
    /// When a promotion of the local Redis last failed, or this node stepped down for a better
    /// connected one. The node ranks last for a while after that.
    pub(crate) promotion_failed_at: Option<Time>,
    /// The local Redis is, or may be, under `CLIENT PAUSE` (rules 6, 8).
    pub(crate) writes_paused: bool,
    /// The run id and offset of the copy that was last saved to `--rescue-dir`.
    rescued: Option<(RunId, u64)>,
    /// The master for which this node last set `min-replicas-to-write`, and the number.
    min_replicas: Option<(RunId, u32)>,
}

/// An order that has no result yet.
#[derive(Clone, Copy, Debug)]
struct SentOrder {
    id: u64,
    order: RedisOrder,
    sent_at: Time,
}

impl Election {
    /// Brings the local Redis, the permanent connection to the master, and `min-replicas-to-write`
    /// to the state that the role requires.
    pub(crate) fn reconcile(&mut self) {
        self.reconcile_watch();
        self.reconcile_min_replicas();
        let now = self.now();
        self.orders.expire_pending(now);
        if let Some(order) = self.desired_order()
            && self.orders.may_send(order, now)
        {
            self.send_local_order(order);
        }
    }

    /// Watches the last known master, unless that is the local Redis.
    fn reconcile_watch(&mut self) {
        let wanted = self
            .role
            .last_leadership
            .map(|last| last.master)
            .filter(|master| master.addr != self.settings.redis);
        if self.watch.set(wanted) {
            self.actions.push(Action::Watch(wanted));
        }
    }

    // --- The order that the local Redis needs ---

    /// The order that the local Redis needs, if any.
    fn desired_order(&self) -> Option<RedisOrder> {
        let info = self.local.info().filter(|info| self.local.responsive && !info.loading)?;
        if let Some(order) = self.order_for_restore(&info) {
            return order;
        }
        if self.switchover().is_some() {
            return None;
        }
        // A `CLIENT PAUSE` that is left over from a switchover or an expired lease would block a
        // master's clients, or a replica's replication stream.
        let is_master = self
            .leadership()
            .is_some_and(|leadership| leadership.master.addr == self.settings.redis);
        let is_replica = info.role == RedisRole::Replica && self.leadership().is_some();
        if self.orders.writes_paused && (is_master || is_replica) {
            return Some(RedisOrder::ResumeWrites);
        }
        if self.should_detach_with_leader(&info) {
            return Some(RedisOrder::Detach);
        }
        if self.pause.is_on() {
            return self.desired_order_in_pause(&info);
        }
        match &self.role.current {
            // A starting node leaves its Redis alone, unless Redis could copy the data of a foreign
            // server (rule 4.9).
            Role::Starting => self.is_upstream_silent_or_foreign().then_some(RedisOrder::Detach),
            Role::Candidate(candidate) => {
                let own_candidacy = candidate.candidacy.as_ref();
                if own_candidacy.is_some_and(|candidacy| candidacy.may_have_fenced()) {
                    return None;
                }
                let deposed = self.local.deposed && info.role == RedisRole::Master;
                (deposed || self.should_detach_without_leader(own_candidacy.is_some()))
                    .then_some(RedisOrder::Detach)
            }
            Role::Leading(leader) => self.order_to_follow(&leader.leadership.master),
            Role::Following(leadership) => self.order_to_follow(&leadership.master),
        }
    }

    /// The order that a running restore needs. The outer `None` means that no restore is running;
    /// `Some(None)` that Redis must be left alone.
    fn order_for_restore(&self, info: &ReplicationInfo) -> Option<Option<RedisOrder>> {
        let restore = self.restore.as_ref()?;
        Some(match restore.term {
            Some(_) => (!info.is_detached()).then_some(RedisOrder::Detach),
            None => {
                let attached = self.local.is_replica_of(restore.from);
                (!attached).then_some(RedisOrder::Follow(restore.from))
            }
        })
    }

    /// The order that the local Redis needs in pause mode, which changes no master and starts no
    /// full sync. A replica is still detached if its master does not answer. It is attached to the
    /// current master again only if a partial resync is enough.
    fn desired_order_in_pause(&self, info: &ReplicationInfo) -> Option<RedisOrder> {
        let master = match &self.role.current {
            Role::Candidate(candidate) if candidate.candidacy.is_some() => return None,
            // This Redis lost a split brain, and must stop accepting writes even while failovers
            // are paused (rule 5).
            Role::Candidate(_) | Role::Following(_)
                if self.local.deposed && info.role == RedisRole::Master =>
            {
                return Some(RedisOrder::Detach);
            }
            Role::Starting | Role::Candidate(_) if self.is_upstream_silent_or_foreign() => {
                return Some(RedisOrder::Detach);
            }
            Role::Candidate(_) => self.surviving_master()?.master,
            Role::Following(leadership) => leadership.master,
            Role::Leading(leader) => leader.leadership.master,
            Role::Starting => return None,
        };
        // A switchover or an election that began before the pause may have made a new master. A
        // partial resync is then possible if that master continues the stream of this replica.
        let continues = |remote: ReplicationInfo| {
            info.replid == remote.replid2 && info.offset < remote.second_offset
        };
        let can_resync_partially =
            info.replid == master.replid || self.watched_info_of(&master).is_some_and(continues);
        let complete = copy_state(info) == CopyState::Complete;
        // A foreign Redis may have taken the master's address since the leader announced it.
        let verified = self.leadership().is_none() || self.is_master_verified(&master);
        if !can_resync_partially || !complete || !verified || master.addr == self.settings.redis {
            return None;
        }
        if info.is_detached() {
            return Some(RedisOrder::Follow(master.addr));
        }
        // Detach a replica of the hive's previous master. A master that an operator chose during
        // the pause is left alone.
        let master_changed =
            self.local.replaceable_by.is_some_and(|run_id| run_id != master.run_id);
        (master_changed && !self.local.is_replica_of(master.addr)).then_some(RedisOrder::Detach)
    }

    /// The next order that the local Redis needs to become a replica of `master`. `None` if it
    /// already is one, is that master itself, or must not replicate from it now. A complete copy is
    /// detached first, so that it cannot grow after it was compared with the master's (rule 2.8).
    fn order_to_follow(&self, master: &Master) -> Option<RedisOrder> {
        let info = self.local.info()?;
        if master.addr == self.settings.redis || info.run_id == master.run_id {
            return None;
        }
        let complete = copy_state(&info) == CopyState::Complete;
        if self.local.is_replica_of(master.addr) {
            // Redis may have been told to replicate from this address while another Redis process
            // with other data ran there. Detach it, so that the copies are compared first.
            let compared = info.link_up || self.local.replaceable_by == Some(master.run_id);
            return (complete && !compared).then_some(RedisOrder::Detach);
        }
        if !self.is_master_verified(master) {
            return None;
        }
        if complete && !info.is_detached() {
            let lost = self.watched_info_of(master).map_or(0, |remote| lost_bytes(&info, &remote));
            let rescued = self.orders.is_rescued(&info);
            let rescue = self.settings.has_rescue_dir && !rescued && lost > 0;
            return Some(if rescue { RedisOrder::Rescue } else { RedisOrder::Detach });
        }
        (!self.must_stay_detached(master)).then_some(RedisOrder::Follow(master.addr))
    }

    /// Whether the local copy is, or may be, better than the master's. Redis then stays detached
    /// until the leader steps down for it (rule 4.8).
    fn must_stay_detached(&self, master: &Master) -> bool {
        let own = self.local.copy().filter(|copy| copy.is_complete());
        let (Some(own), Some(leadership)) = (own, self.leadership()) else { return false };
        let yielded = self.step_downs.preferred_master == Some(master.run_id);
        if yielded || ablated!(self, discard_unread) {
            return false;
        }
        match self.copy_of_master(&leadership) {
            Some(copy) if copy.info.role == RedisRole::Master => {
                let same_lineage =
                    own.lineage == Some(master.lineage) || directly_related(&own, &copy);
                (same_lineage || !ablated!(self, no_lineage_guard))
                    && self.ranking().compare(&own, &copy) == Ordering::Greater
            }
            // The master's copy has not been read since its promotion, so the two cannot be
            // compared yet.
            _ => true,
        }
    }

    /// Whether a node with a leader must detach its Redis (rule 2.10). That is so if Redis
    /// replicates from an address that belongs to no heard node, and cannot be attached to the
    /// master now. It would otherwise copy whichever server gets that address next.
    fn should_detach_with_leader(&self, info: &ReplicationInfo) -> bool {
        let Some(watched) = self.leadership().and(self.watch.current) else {
            return false;
        };
        let is_lost = if info.upstream == Some(watched.master.addr) {
            // A first full sync is not interrupted: the master may be silent because it forks for
            // that sync.
            copy_state(info) == CopyState::Complete
                && watched.silent_since.is_some_and(|since| self.local.drained_since(since))
        } else {
            // In a pause an operator may have chosen any master, so a replica is detached only if
            // it replicates from a former node, or the hive's master is gone or silent.
            let mut known = self.peers.iter().filter_map(|(_, peer)| peer.heartbeat.as_ref());
            let is_former_node =
                self.pause.is_on() && known.any(|heartbeat| heartbeat.redis == info.upstream);
            is_former_node || watched.gone || watched.silent_since.is_some()
        };
        let mut heard = self.peers.heartbeats(self.now());
        is_lost
            && info.is_attached()
            && heard.all(|(_, _, heartbeat)| heartbeat.redis != info.upstream)
    }

    /// Whether a node without a leader must detach its replica, because another server may get the
    /// master's address and overwrite the copy (rule 2.10). That is so if the link is down or the
    /// master does not answer.
    ///
    /// If another Redis already answers at that address, the link is dead, and the replica will
    /// copy the foreign data as soon as it notices. It is then detached once it has applied all
    /// received data, or at once with `immediately`.
    fn should_detach_without_leader(&self, immediately: bool) -> bool {
        let Some(info) = self.local.info() else { return false };
        let replaced = self.watch.current.is_some_and(|watched| {
            info.upstream == Some(watched.master.addr)
                && watched.replaced_at.is_some_and(|at| immediately || self.local.drained_since(at))
        });
        let is_upstream = |surviving: SurvivingMaster| info.upstream == Some(surviving.master.addr);
        // Not `is_attached`: a replica of a host name has no `upstream`, and must be detached too.
        info.role == RedisRole::Replica
            && !info.is_detached()
            // Once detached, an unfinished restore would look like a complete copy (rule 2.11).
            && !info.is_loading_from_sidecar()
            && (!info.link_up || replaced || self.is_upstream_silent_or_foreign())
            && self.are_probes_done()
            && !self.surviving_master().is_some_and(is_upstream)
            // During a switchover the replica may already point at the successor, whose link comes
            // up in a moment.
            && self.hold.active.is_none()
    }

    /// Whether the master of the local Redis does not answer, or a Redis that never belonged to
    /// this hive answers at its address (rule 2.10). This takes a probe, because Redis may report a
    /// dead link as up for a minute.
    fn is_upstream_silent_or_foreign(&self) -> bool {
        let attached = self.local.info().filter(ReplicationInfo::is_attached);
        let Some(upstream) = attached.and_then(|info| info.upstream) else { return false };
        let (now, since) = match &self.role.current {
            Role::Candidate(candidate) => (self.now(), candidate.started_at),
            _ => (self.now(), self.clock.woke_at),
        };
        let probe = self.probes.fresh(upstream, now).filter(|probe| probe.sent_at >= since);
        match probe.map(|probe| probe.state) {
            Some(RedisState::Up(info)) => !self.belongs_to_hive(upstream, &info),
            Some(RedisState::Busy) | None => false,
            // A master that hangs for a moment gets `--peer-timeout` to recover.
            Some(RedisState::Silent | RedisState::Gone | RedisState::Unusable) => {
                now.since(since) >= self.settings.peer_timeout
            }
        }
    }

    // --- Sending orders ---

    /// Sends an order to the local Redis, in place of any unanswered one.
    pub(crate) fn send_local_order(&mut self, order: RedisOrder) {
        let Some(run_id) = self.local.run_id() else { return };
        let id = self.orders.record_sent(order, self.now());
        if let RedisOrder::Follow(_) = order {
            self.record_sync_origin();
            self.step_downs.preferred_master = None;
            self.local.replaceable_by =
                self.leadership().map(|leadership| leadership.master.run_id);
            // `REPLICAOF` can replace the data, so store the metadata first. Otherwise a restarted
            // sidecar would rank the new data by the old term.
            self.store_metadata();
        }
        self.actions.push(Action::Redis { id, target: Target::Local, run_id, order });
    }

    pub(crate) fn record_order_done(
        &mut self,
        id: u64,
        result: Result<ReplicationInfo, OrderError>,
        now: Time,
    ) {
        if self.record_switchover_order_done(id, &result) {
            return self.record_switchover_info(result, now);
        }
        let Some((order, sent_at)) = self.orders.complete(id, result.is_ok(), now) else { return };
        if let Ok(info) = &result {
            self.record_local_info(*info, now);
        }
        if order == RedisOrder::Rescue {
            self.orders.set_rescued(self.local.info());
        }
        if let RedisOrder::Promote { .. } = order {
            let expected = self.role.candidacy().is_some_and(|candidacy| candidacy.is_promoting());
            // The candidacy ended while the promotion was running, so Redis is a master without a
            // leadership. Marking it as deposed makes `reconcile` detach it again.
            if result.is_ok() && !expected {
                self.local.deposed = true;
            }
            if result.is_ok() {
                let duration = now.since(sent_at);
                self.report(EventKind::Promoted { duration }, self.epochs.joined, "");
            }
            self.record_promotion(result);
        }
    }

    // --- `min-replicas-to-write` of the master ---

    /// Sets `min-replicas-to-write` on the master to the number of replicas in sync. It is at most
    /// `--min-replicas-to-write`, and at least what `--quorum` and `--sync-replicas` need
    /// (docs/data-safety.md).
    fn reconcile_min_replicas(&mut self) {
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

impl OrderTracker {
    /// Allocates an id for an order. Orders to the watched master and those of a switchover use it
    /// too.
    pub(crate) fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    /// Notes an order to the local Redis, which replaces any unanswered one. Returns its id.
    fn record_sent(&mut self, order: RedisOrder, now: Time) -> u64 {
        let id = self.next_id();
        self.pending = Some(SentOrder { id, order, sent_at: now });
        id
    }

    /// The unanswered order to the local Redis.
    pub(crate) fn pending(&self) -> Option<RedisOrder> {
        self.pending.map(|pending| pending.order)
    }

    /// Notes that a switchover has sent an order to the local Redis, which replaces any unanswered
    /// one.
    pub(crate) fn record_switchover_order(&mut self, order: RedisOrder) {
        self.pending = None;
        match order {
            RedisOrder::PauseWrites { .. } => self.writes_paused = true,
            RedisOrder::ResumeWrites => self.writes_paused = false,
            _ => {}
        }
    }

    /// Forgets the unanswered order and the pause of writes, which ended with the Redis process.
    pub(crate) fn record_redis_gone(&mut self) {
        (self.pending, self.writes_paused) = (None, false);
    }

    /// Abandons an order that has had no result for too long.
    fn expire_pending(&mut self, now: Time) {
        let timeout = |pending: &SentOrder| {
            if pending.order == RedisOrder::Rescue { RESCUE_TIMEOUT } else { ORDER_TIMEOUT }
        };
        self.pending.take_if(|pending| now.since(pending.sent_at) >= timeout(pending));
    }

    /// Records the result of the order with this id. Returns the order and when it was sent, or
    /// `None` if another order has replaced it.
    fn complete(&mut self, id: u64, succeeded: bool, now: Time) -> Option<(RedisOrder, Time)> {
        let SentOrder { order, sent_at, .. } = self.pending.take_if(|pending| pending.id == id)?;
        if !succeeded {
            self.last_failure = Some((order, now));
        }
        // A failed `CLIENT UNPAUSE` is not repeated, because the pause ends by itself.
        if order == RedisOrder::ResumeWrites {
            self.writes_paused = false;
        }
        Some((order, sent_at))
    }

    /// Whether this order may be sent now: it is not already running, has not just failed, and
    /// would not abort a rescue.
    fn may_send(&self, order: RedisOrder, now: Time) -> bool {
        let pending = self.pending();
        !self.failed_within(order, ORDER_RETRY_DELAY, now)
            && pending != Some(RedisOrder::Rescue)
            && pending != Some(order)
    }

    /// Whether this is the last order that failed, and it failed within `window`.
    pub(crate) fn failed_within(&self, order: RedisOrder, window: Duration, now: Time) -> bool {
        self.last_failure.is_some_and(|(failed, at)| failed == order && now.since(at) < window)
    }

    pub(crate) fn promotion_failed_within(&self, window: Duration, now: Time) -> bool {
        self.promotion_failed_at.is_some_and(|at| now.since(at) < window)
    }

    /// Notes that this copy was saved to `--rescue-dir`, or that saving it failed. It is not tried
    /// again in either case.
    fn set_rescued(&mut self, copy: Option<ReplicationInfo>) {
        self.rescued = copy.map(|copy| (copy.run_id, copy.offset));
    }

    /// Whether saving this copy to `--rescue-dir` was already attempted, at the same offset.
    fn is_rescued(&self, copy: &ReplicationInfo) -> bool {
        self.rescued == Some((copy.run_id, copy.offset))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DETACH: RedisOrder = RedisOrder::Detach;

    #[test]
    fn only_the_result_of_the_newest_order_counts() {
        let mut orders = OrderTracker::default();
        let old = orders.record_sent(DETACH, Time(0));
        let new = orders.record_sent(RedisOrder::ResumeWrites, Time(0));
        assert_eq!(orders.complete(old, true, Time(1)), None);
        assert_eq!(orders.pending(), Some(RedisOrder::ResumeWrites));
        assert_eq!(orders.complete(new, true, Time(1)), Some((RedisOrder::ResumeWrites, Time(0))));
        assert_eq!(orders.pending(), None);
    }

    #[test]
    fn a_refused_order_waits_before_it_is_repeated() {
        let mut orders = OrderTracker::default();
        assert!(orders.may_send(DETACH, Time(0)));
        let id = orders.record_sent(DETACH, Time(0));
        assert!(!orders.may_send(DETACH, Time(0)), "the order is still unanswered");
        orders.complete(id, false, Time(0));
        assert!(!orders.may_send(DETACH, Time(0)));
        assert!(
            orders.may_send(RedisOrder::ResumeWrites, Time(0)),
            "a different order does not wait"
        );
        assert!(orders.may_send(DETACH, Time(0) + ORDER_RETRY_DELAY));
    }

    #[test]
    fn no_order_interrupts_a_rescue_before_its_long_timeout() {
        let mut orders = OrderTracker::default();
        orders.record_sent(RedisOrder::Rescue, Time(0));
        assert!(!orders.may_send(DETACH, Time(0)));
        orders.expire_pending(Time(0) + ORDER_TIMEOUT);
        assert_eq!(orders.pending(), Some(RedisOrder::Rescue));
        orders.expire_pending(Time(0) + RESCUE_TIMEOUT);
        assert_eq!(orders.pending(), None);
    }

    #[test]
    fn a_pause_of_writes_ends_with_the_order_or_with_redis() {
        let mut orders = OrderTracker::default();
        orders.record_switchover_order(RedisOrder::PauseWrites { ms: 1 });
        orders.record_switchover_order(DETACH);
        assert!(orders.writes_paused);
        let id = orders.record_sent(RedisOrder::ResumeWrites, Time(0));
        orders.complete(id, false, Time(0));
        assert!(!orders.writes_paused, "a refused CLIENT UNPAUSE is not repeated");
        orders.writes_paused = true;
        orders.record_redis_gone();
        assert!(!orders.writes_paused);
    }
}
