//! Brings Redis to the state that the role of this node requires (ELECTION 2.8, 2.10, 7).
//!
//! At the end of every tick, the node collects the [`ReplicaState`] of its Redis, and [`decide`]
//! turns it into at most one order. A failed order needs no special handling: a later tick finds the
//! same facts. Only votes, switchovers and the loading of a restore or an import attach or detach a
//! Redis elsewhere.

use alloc::format;
use core::cmp::Ordering;

use crate::facts::Facts;
use crate::frame::SurvivingMaster;
use crate::journal_events::EventKind;
use crate::roles::candidate::Candidacy;
use crate::roles::role::Role;
use crate::rules::{PauseState, ranking, surviving_master};
use crate::timers::BUSY_LINK_TIMEOUT;
use crate::{
    Action, CopyState, DataCopy, Election, Master, RedisOrder, RedisRole, RedisState,
    ReplicationFault, ReplicationInfo, copy_state, lost_bytes,
};

/// All that decides what happens to a Redis that is not the master of the hive.
#[derive(Clone, Copy, Debug)]
struct ReplicaState {
    link: Link,
    /// It holds a complete copy.
    complete: bool,
    /// It still has the role `master`, although another copy has won.
    deposed: bool,
    /// It replicates from an address that a foreign server may get (rule 2.10).
    upstream_lost: bool,
    /// It has writes that the master lacks, `--rescue-dir` is set, and they are not saved yet.
    needs_rescue: bool,
    /// A pause forbids attaching it to the master.
    paused: bool,
    fault: Option<ReplicationFault>,
    master: MasterRank,
}

/// From where a Redis replicates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Link {
    /// From the master of the hive.
    Master,
    /// From the master's address, where another stream was approved than the master has now.
    MasterAddress,
    Detached,
    /// From another server.
    Other,
    /// From its own sidecar, or from no server because it has the role `master`.
    None,
}

/// The master of the hive, compared with the local copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MasterRank {
    /// There is no master, or the announced Redis does not answer at its address.
    Unusable,
    /// Its copy has not been read since its promotion.
    Unread,
    BelowCopy,
    /// It ranks at least like the local copy, or this node has stepped down in its favour.
    NotBelowCopy,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Decision {
    LeaveAlone,
    Follow,
    Detach,
    DetachForFullSync,
    /// Save the copy to `--rescue-dir`, then detach. A detached Redis can only be read key by key.
    Rescue,
}

/// Decides what happens to a Redis, and gives the reason. The first row that matches applies.
fn decide(state: ReplicaState) -> (Decision, &'static str) {
    use Decision::{Detach, DetachForFullSync, Follow, LeaveAlone, Rescue};
    use ReplicationFault::{FailingFullSyncs, SkippedWrite};
    let detach = if state.needs_rescue { Rescue } else { Detach };
    match state {
        ReplicaState { deposed: true, .. } => (detach, "another copy has won"),
        ReplicaState { upstream_lost: true, .. } => (Detach, "its master is gone, silent or busy"),
        ReplicaState { link: Link::MasterAddress, .. } => {
            (Detach, "another Redis may run at the address of its master")
        }
        ReplicaState { link: Link::Master, fault: Some(FailingFullSyncs), .. } => {
            (Detach, "its full sync would fail")
        }
        ReplicaState { link: Link::Detached, fault: Some(FailingFullSyncs), .. } => {
            (LeaveAlone, "its full sync would fail")
        }
        ReplicaState {
            link: Link::Master,
            fault: Some(SkippedWrite),
            master: MasterRank::NotBelowCopy,
            paused: false,
            ..
        } => (DetachForFullSync, "it has skipped a write"),
        ReplicaState {
            link: Link::Master,
            fault: Some(ReplicationFault::BrokenStream),
            master: MasterRank::NotBelowCopy,
            paused: false,
            ..
        } => (Detach, "its link does not continue the stream of its master"),
        ReplicaState { link: Link::Master, .. } => (LeaveAlone, "it replicates"),
        ReplicaState { master: MasterRank::Unusable, .. } => (LeaveAlone, "no master answers"),
        ReplicaState { paused: true, .. } => (LeaveAlone, "failovers are paused"),
        // A full sync from the earlier master could still end, and its stream is no longer expected then.
        ReplicaState { complete: false, link: Link::Other, .. } => {
            (Detach, "it copies another master")
        }
        ReplicaState { complete: false, .. } => (Follow, "it has no copy"),
        // A copy that can still grow could overtake the master's after the comparison.
        ReplicaState { link: Link::Other | Link::None, .. } => (detach, "its copy is to be ranked"),
        ReplicaState { master: MasterRank::Unread, .. } => {
            (LeaveAlone, "the master is not read yet")
        }
        // The leader steps down for such a copy (rule 4.8).
        ReplicaState { master: MasterRank::BelowCopy, .. } => {
            (LeaveAlone, "its copy is the better one")
        }
        ReplicaState { needs_rescue: true, .. } => (Rescue, "its restored data has lost"),
        ReplicaState { master: MasterRank::NotBelowCopy, .. } => (Follow, "the master's copy wins"),
    }
}

impl Election {
    /// Brings the local Redis, the permanent connection to the master, and `min-replicas-to-write`
    /// to the state that the role requires.
    pub(crate) fn reconcile(&mut self) {
        self.reconcile_watch();
        self.reconcile_min_replicas();
        let now = self.facts.now();
        self.facts.orders.expire_pending(now);
        if let Some((order, reason)) = self.desired_order()
            && self.facts.orders.may_send(order, now)
            && self.send_local_order(order)
        {
            self.report_now(EventKind::RedisOrdered(order), reason);
        }
    }

    /// Watches the last known master, unless that is the local Redis.
    fn reconcile_watch(&mut self) {
        let wanted =
            self.facts.role.last_master().filter(|master| master.addr != self.facts.settings.redis);
        if self.facts.watch.set(wanted) {
            self.actions.push(Action::Watch(wanted));
        }
    }

    /// The order that the local Redis needs and the reason, if it needs any.
    fn desired_order(&self) -> Option<(RedisOrder, &'static str)> {
        let facts = &self.facts;
        let info = facts.local.responsive_info().filter(|info| !info.loading)?;
        if let Some(order) = self.operations.order_for_restore(facts, &info) {
            return order.map(|order| (order, "it loads other data"));
        }
        let is_promoting = self.role.candidacy().is_some_and(Candidacy::may_have_fenced);
        if self.role.switchover().is_some() || is_promoting {
            return None;
        }
        let master = self.pause.master_to_follow(facts, &self.sync);
        let is_master = master.is_some_and(|master| {
            master.addr == facts.settings.redis || master.run_id == info.run_id
        });
        // A `CLIENT PAUSE` that is left over from a switchover or an expired lease would block a
        // master's clients, or a replica's replication stream.
        let is_in_use = is_master || info.role == RedisRole::Replica;
        if facts.orders.are_writes_paused() && is_in_use && facts.leadership().is_some() {
            return Some((RedisOrder::ResumeWrites, "no switchover or lease needs the pause"));
        }
        if is_master {
            return None;
        }
        let (decision, reason) = decide(self.replica_state(&info, master));
        let order = match decision {
            Decision::LeaveAlone => return None,
            Decision::Follow => RedisOrder::Follow(master?.addr),
            Decision::Detach => RedisOrder::Detach,
            Decision::DetachForFullSync => RedisOrder::DetachForFullSync,
            Decision::Rescue => RedisOrder::Rescue,
        };
        Some((order, reason))
    }

    fn replica_state(&self, info: &ReplicationInfo, master: Option<Master>) -> ReplicaState {
        let facts = &self.facts;
        let link = match master {
            Some(master) if facts.local.is_replica_of(master.addr) => {
                let ranked = facts.is_linked_to(&master)
                    || facts.local.approved_stream() == Some(master.replid);
                if ranked { Link::Master } else { Link::MasterAddress }
            }
            _ if info.is_detached() => Link::Detached,
            _ if info.is_attached() => Link::Other,
            _ => Link::None,
        };
        // The probe that found a surviving master has read its run id.
        let master =
            master.filter(|it| facts.leadership().is_none() || facts.is_master_verified(it));
        let master_info = master.and_then(|master| facts.watched_info_of(&master));
        let has_lost_writes = match link {
            // Reading every key takes long, so it is only done for data that no other node has had.
            Link::Detached => has_superseded_copy(facts),
            _ if facts.local.is_deposed() => true,
            // The leader hands over once this Redis is detached, and a rescue would delay that.
            _ if master.is_some_and(|master| has_later_restore(facts, &master)) => false,
            _ => {
                master_info.is_some_and(|it| !info.shares_replid(&it) || lost_bytes(info, &it) > 0)
            }
        };
        ReplicaState {
            link,
            complete: copy_state(info) == CopyState::Complete,
            deposed: facts.local.is_deposed(),
            upstream_lost: self.is_upstream_lost(info),
            needs_rescue: facts.settings.has_rescue_dir
                && has_lost_writes
                && !facts.orders.is_rescued(info),
            paused: master
                .is_some_and(|master| is_blocked_by_pause(facts, &self.pause, info, &master)),
            fault: facts.local.fault().or(self.links.link_fault(facts)),
            master: match master {
                None => MasterRank::Unusable,
                // Ranking takes time, and a replica of the master has passed it already.
                Some(_) if link == Link::Master => MasterRank::NotBelowCopy,
                Some(master) => rank_master(facts, &master),
            },
        }
    }

    /// Whether the local Redis replicates from an address that a foreign server may get or has got,
    /// whose data it would then copy (rule 2.10).
    fn is_upstream_lost(&self, info: &ReplicationInfo) -> bool {
        match &self.role {
            Role::Following | Role::Leading(_) => {
                should_detach_with_leader(&self.facts, &self.pause, info)
            }
            Role::Candidate(_) if !self.pause.is_on() => {
                self.should_detach_without_leader(self.role.candidacy().is_some())
            }
            Role::Candidate(_) | Role::Starting => is_upstream_silent_or_foreign(&self.facts),
        }
    }

    /// Whether a node without a leader must detach its replica, because another server may get the
    /// master's address and overwrite the copy (rule 2.10). That is so if the link is down or the
    /// master does not answer.
    ///
    /// If another Redis already answers at that address, the link is dead, and the replica will
    /// copy the foreign data as soon as it notices. It is then detached once it has applied all
    /// received data, or at once with `immediately`.
    fn should_detach_without_leader(&self, immediately: bool) -> bool {
        let facts = &self.facts;
        let Some(info) = facts.local.info() else { return false };
        let replaced = facts.watch.current().is_some_and(|watched| {
            info.upstream == Some(watched.master.addr)
                && watched
                    .replaced_at()
                    .is_some_and(|at| immediately || facts.local.drained_since(at))
        });
        let is_upstream = |surviving: SurvivingMaster| info.upstream == Some(surviving.master.addr);
        // Not `is_attached`: a replica of a host name has no `upstream`, and must be detached too.
        info.role == RedisRole::Replica
            && !info.is_detached()
            // Once detached, an unfinished restore would look like a complete copy (rule 2.11).
            && !info.is_loading_from_sidecar()
            && (!info.link_up || replaced || is_upstream_silent_or_foreign(facts))
            && self.role.are_probes_done(&self.facts)
            && !surviving_master::find(facts, &self.sync).is_some_and(is_upstream)
            // During a switchover the replica may already point at the successor, whose link comes
            // up in a moment.
            && !self.hold.is_active()
    }

    /// Updates whether the local replica is out of sync because it cannot confirm writes (rule 2.3).
    pub(crate) fn refresh_confirm_obstacle(&mut self) {
        let obstacle = self.links.track_obstacle(&self.facts, &self.sync);
        let cannot_confirm = obstacle.is_some() || self.sync.may_have_open_vote(&self.facts);
        let is_known = self.facts.local.record_cannot_confirm(cannot_confirm);
        if let Some(obstacle) = obstacle.filter(|_| !is_known) {
            let text = format!("the local copy is not in sync: {obstacle}");
            self.report_now(EventKind::Warning, text);
        }
    }

    /// The master's connections do not show which replica they belong to, so all full syncs begin
    /// again if one of them has stalled.
    pub(crate) fn end_stalled_full_syncs(&mut self) {
        if let Some(node) = self.links.find_stalled_full_sync(&self.facts, &self.pause) {
            let text = format!(
                "the full sync of {node} makes no progress, and another replica waits: \
                 all full syncs begin again"
            );
            self.report_now(EventKind::Warning, text);
            self.actions.push(Action::EndFullSyncs);
        }
    }

    fn reconcile_min_replicas(&mut self) {
        let is_demoted = self.role.switchover_may_have_demoted();
        let Some((target, run_id, replicas, warning)) =
            self.min_replicas.take_change(&self.facts, &self.sync, is_demoted)
        else {
            return;
        };
        if let Some((text, leadership)) = warning.zip(self.facts.leadership()) {
            self.report(EventKind::Warning, leadership.epoch, text);
        }
        self.actions.push(Action::SetMinReplicas { target, run_id, replicas });
    }
}

/// Whether the local copy is restored data that later writes have superseded (rule 2.11).
fn has_superseded_copy(facts: &Facts) -> bool {
    let restored =
        facts.local.copy().filter(|it| it.term.is_some_and(|term| term.data_version > 0));
    let running = restored.filter(|copy| copy.stored.is_none());
    running.is_some_and(|copy| ranking::order(facts).effective_term(&copy).data_version == 0)
}

/// Whether the local copy wins against the master's as restored data (rule 2.11). It can only lose
/// by being superseded, and is rescued then.
fn has_later_restore(facts: &Facts, master: &Master) -> bool {
    let data_version = |copy: Option<DataCopy>| copy?.term.map(|term| term.data_version);
    let versions = data_version(facts.local.copy()).zip(data_version(facts.copy_of_master(master)));
    versions.is_some_and(|(own, theirs)| own > theirs)
        && rank_master(facts, master) == MasterRank::BelowCopy
}

/// Ranks the master's copy against the local one (rule 2.8).
fn rank_master(facts: &Facts, master: &Master) -> MasterRank {
    let yielded = facts.step_downs.is_preferred(master.run_id);
    if yielded || ablated!(facts, discard_unread) {
        return MasterRank::NotBelowCopy;
    }
    let theirs = facts.copy_of_master(master).filter(|it| it.info.role == RedisRole::Master);
    let Some((own, theirs)) = facts.local.copy().zip(theirs) else { return MasterRank::Unread };
    let ranking = ranking::order(facts);
    let is_guarded = !ablated!(facts, no_lineage_guard) || ranking.same_lineage(&own, &theirs);
    match ranking.compare(&own, &theirs) {
        Ordering::Greater if is_guarded => MasterRank::BelowCopy,
        _ => MasterRank::NotBelowCopy,
    }
}

/// Whether a pause forbids attaching the local Redis to `master`. A pause starts no full sync,
/// and keeps a master that an operator has chosen. It only lets a copy continue its stream,
/// also at a new master that a switchover or an election made just before the pause.
fn is_blocked_by_pause(
    facts: &Facts,
    pause: &PauseState,
    info: &ReplicationInfo,
    master: &Master,
) -> bool {
    let continues = |remote: ReplicationInfo| {
        info.replid == remote.replid2 && info.offset < remote.second_offset
    };
    let resyncs_partially = copy_state(info) == CopyState::Complete
        && !facts.local.is_stored()
        && (info.replid == master.replid || facts.watched_info_of(master).is_some_and(continues));
    let master_changed = facts.local.approved_stream().is_some_and(|it| it != master.replid);
    pause.is_on() && !(resyncs_partially && (info.is_detached() || master_changed))
}

/// Whether a node with a leader must detach its Redis (rule 2.10). That is so if Redis
/// replicates from an address that belongs to no heard node, and cannot be attached to the
/// master now. It would otherwise copy whichever server gets that address next. It is also so if a
/// complete copy has lost its link to a Redis that is not the master.
fn should_detach_with_leader(facts: &Facts, pause: &PauseState, info: &ReplicationInfo) -> bool {
    let Some(watched) = facts.leadership().and(facts.watch.current()) else {
        return false;
    };
    let is_lost = if info.upstream == Some(watched.master.addr) {
        if watched.is_busy() && !pause.is_on() {
            return would_ask_busy_master(facts, info);
        }
        // A first full sync is not interrupted: the master may be silent because it forks for
        // that sync.
        copy_state(info) == CopyState::Complete
            && watched.silent_since.is_some_and(|since| facts.local.drained_since(since))
    } else if !pause.is_on() && !info.link_up && copy_state(info) == CopyState::Complete {
        // Even a node of this hive may have other data by the time the link is back.
        return info.is_attached();
    } else {
        // In a pause an operator may have chosen any master, so a replica is detached only if
        // it replicates from a former node, or the hive's master is gone or silent.
        let mut known = facts.peers.iter().filter_map(|(_, peer)| peer.heartbeat.as_ref());
        let is_former_node =
            pause.is_on() && known.any(|heartbeat| heartbeat.redis == info.upstream);
        is_former_node || watched.gone || watched.silent_since.is_some()
    };
    let mut heard = facts.heartbeats();
    is_lost && info.is_attached() && heard.all(|(_, _, heartbeat)| heartbeat.redis != info.upstream)
}

/// Whether this replica asks its master for a sync, or is about to. If `PSYNC` gets `-BUSY`, Redis falls back
/// to `SYNC`, which brings the data without an offset, and Redis 6.2 forgets its offset at once.
fn would_ask_busy_master(facts: &Facts, info: &ReplicationInfo) -> bool {
    match info.link_up {
        true => facts.elapsed(facts.local.offset_changed_at()) >= BUSY_LINK_TIMEOUT,
        false => !info.loading && info.loaded_bytes == 0,
    }
}

/// Whether the master of the local Redis does not answer, or a Redis that never belonged to
/// this hive answers at its address (rule 2.10). This takes a probe, because Redis may report a
/// dead link as up for a minute.
fn is_upstream_silent_or_foreign(facts: &Facts) -> bool {
    let attached = facts.local.info().filter(ReplicationInfo::is_attached);
    let Some(upstream) = attached.and_then(|info| info.upstream) else { return false };
    let since = facts.role.candidate_after_leader_since().unwrap_or(facts.clock.woke_at());
    match facts.probed_since(upstream, since) {
        Some(RedisState::Up(info)) => !facts.belongs_to_hive(&info),
        Some(RedisState::Busy) | None => false,
        // A master that hangs for a moment gets `--peer-timeout` to recover.
        Some(RedisState::Silent | RedisState::Gone | RedisState::Unusable) => {
            facts.elapsed(since) >= facts.settings.peer_timeout
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    fn all_states() -> Vec<ReplicaState> {
        use MasterRank::{BelowCopy, NotBelowCopy, Unread, Unusable};
        use ReplicationFault::{FailingFullSyncs, SkippedWrite};
        let mut all = Vec::new();
        for link in [Link::Master, Link::MasterAddress, Link::Detached, Link::Other, Link::None] {
            for master in [Unusable, Unread, BelowCopy, NotBelowCopy] {
                all.extend((0..32).map(|bits| {
                    let [complete, deposed, upstream_lost, needs_rescue, paused] =
                        [1, 2, 4, 8, 16].map(|bit| bits & bit != 0);
                    let fault = None;
                    ReplicaState {
                        link,
                        complete,
                        deposed,
                        upstream_lost,
                        needs_rescue,
                        paused,
                        fault,
                        master,
                    }
                }));
            }
        }
        let faults = [
            None,
            Some(FailingFullSyncs),
            Some(SkippedWrite),
            Some(ReplicationFault::BrokenStream),
        ];
        all.into_iter()
            .flat_map(|state| faults.map(|fault| ReplicaState { fault, ..state }))
            .collect()
    }

    #[test]
    fn no_complete_copy_is_attached_unranked() {
        for state in all_states().into_iter().filter(|state| state.complete) {
            let decision = decide(state).0;
            if decision == Decision::Follow {
                assert_eq!(state.link, Link::Detached, "{state:?}");
                assert_eq!(state.master, MasterRank::NotBelowCopy, "{state:?}");
            }
            if state.link == Link::MasterAddress {
                assert!(matches!(decision, Decision::Detach | Decision::Rescue), "{state:?}");
            }
        }
    }

    #[test]
    fn no_copy_is_replaced_in_a_pause_or_without_a_usable_master() {
        let blocked = |state: &ReplicaState| state.paused || state.master == MasterRank::Unusable;
        for state in all_states().into_iter().filter(blocked) {
            let replaces =
                matches!(decide(state).0, Decision::Follow | Decision::DetachForFullSync);
            assert!(!replaces, "{state:?}");
        }
    }

    #[test]
    fn a_deposed_master_is_always_detached_and_rescued_if_needed() {
        for state in all_states().into_iter().filter(|state| state.deposed) {
            let expected = if state.needs_rescue { Decision::Rescue } else { Decision::Detach };
            assert_eq!(decide(state).0, expected, "{state:?}");
        }
    }

    /// No combination may leave a Redis without its master for ever.
    #[test]
    fn a_redis_that_may_be_replaced_ends_as_a_replica() {
        let free = |state: &ReplicaState| state.master == MasterRank::NotBelowCopy && !state.paused;
        for start in all_states().into_iter().filter(free) {
            let end = (0..3).fold(start, |state, _| match decide(state).0 {
                // The fault ends with its wait, or with an upgrade.
                Decision::LeaveAlone => ReplicaState { fault: None, ..state },
                Decision::Follow => ReplicaState { link: Link::Master, fault: None, ..state },
                decision => ReplicaState {
                    link: Link::Detached,
                    deposed: false,
                    upstream_lost: false,
                    fault: None,
                    needs_rescue: state.needs_rescue && decision != Decision::Rescue,
                    ..state
                },
            });
            assert_eq!(end.link, Link::Master, "{start:?}");
        }
    }
}
