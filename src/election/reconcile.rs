//! Brings Redis to the state that the role of this node requires (ELECTION 2.8, 2.10, 7).
//!
//! At the end of every tick, the node collects the [`Facts`] about its Redis, and [`decide`] turns
//! them into at most one order. A failed order needs no special handling: a later tick finds the
//! same facts. Only votes, switchovers and the loading of a restore or an import attach or detach a
//! Redis elsewhere.

use core::cmp::Ordering;

use crate::candidate::Candidacy;
use crate::frame::SurvivingMaster;
use crate::journal_events::EventKind;
use crate::ranking::{copy_state, lost_bytes};
use crate::role::Role;
use crate::{
    Action, CopyState, Election, Master, RedisOrder, RedisRole, RedisState, ReplicationFault,
    ReplicationInfo,
};

/// All that decides what happens to a Redis that is not the master of the hive.
#[derive(Clone, Copy, Debug)]
struct Facts {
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
    /// From the master's address, at which another Redis may have run when the link was set.
    MasterAddress,
    Detached,
    /// From another server, or from none because it has the role `master`.
    Other,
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
fn decide(facts: Facts) -> (Decision, &'static str) {
    use Decision::{Detach, DetachForFullSync, Follow, LeaveAlone, Rescue};
    use ReplicationFault::{FailingFullSyncs, SkippedWrite};
    let detach = if facts.needs_rescue { Rescue } else { Detach };
    match facts {
        Facts { deposed: true, .. } => (detach, "another copy has won"),
        Facts { upstream_lost: true, .. } => (Detach, "its master is gone or silent"),
        Facts { link: Link::MasterAddress, complete: true, .. } => {
            (Detach, "another Redis may run at the address of its master")
        }
        Facts {
            link: Link::Master | Link::MasterAddress, fault: Some(FailingFullSyncs), ..
        } => (Detach, "its full syncs keep failing"),
        Facts {
            link: Link::Master,
            fault: Some(SkippedWrite),
            master: MasterRank::NotBelowCopy,
            paused: false,
            ..
        } => (DetachForFullSync, "it has skipped a write"),
        Facts { link: Link::Master | Link::MasterAddress, .. } => (LeaveAlone, "it replicates"),
        Facts { master: MasterRank::Unusable, .. } => (LeaveAlone, "no master answers"),
        Facts { paused: true, .. } => (LeaveAlone, "failovers are paused"),
        Facts { complete: false, .. } => (Follow, "it has no copy"),
        // A copy that can still grow could overtake the master's after the comparison.
        Facts { link: Link::Other, .. } => (detach, "its copy is to be ranked"),
        Facts { master: MasterRank::Unread, .. } => (LeaveAlone, "the master is not read yet"),
        // The leader steps down for such a copy (rule 4.8).
        Facts { master: MasterRank::BelowCopy, .. } => (LeaveAlone, "its copy is the better one"),
        Facts { needs_rescue: true, .. } => (Rescue, "its restored data has lost"),
        Facts { master: MasterRank::NotBelowCopy, .. } => (Follow, "the master's copy wins"),
    }
}

impl Election {
    /// Brings the local Redis, the permanent connection to the master, and `min-replicas-to-write`
    /// to the state that the role requires.
    pub(crate) fn reconcile(&mut self) {
        self.reconcile_watch();
        self.reconcile_min_replicas();
        let now = self.now();
        self.orders.expire_pending(now);
        if let Some((order, reason)) = self.desired_order()
            && self.orders.may_send(order, now)
            && match order {
                RedisOrder::Follow(source) => self.prepare_volume(source),
                _ => true,
            }
        {
            self.report(EventKind::RedisOrdered(order), self.epochs.highest, reason);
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

    // --- The facts ---

    /// The order that the local Redis needs and the reason, if it needs any.
    fn desired_order(&self) -> Option<(RedisOrder, &'static str)> {
        let info = self.local.info().filter(|info| self.local.responsive && !info.loading)?;
        if let Some(order) = self.order_for_restore(&info) {
            return order.map(|order| (order, "it loads other data"));
        }
        let is_promoting = self.role.candidacy().is_some_and(Candidacy::may_have_fenced);
        if self.switchover().is_some() || is_promoting {
            return None;
        }
        let master = self.master_to_follow();
        let is_master = master.is_some_and(|master| {
            master.addr == self.settings.redis || master.run_id == info.run_id
        });
        // A `CLIENT PAUSE` that is left over from a switchover or an expired lease would block a
        // master's clients, or a replica's replication stream.
        let is_in_use = is_master || info.role == RedisRole::Replica;
        if self.orders.writes_paused && is_in_use && self.leadership().is_some() {
            return Some((RedisOrder::ResumeWrites, "no switchover or lease needs the pause"));
        }
        if is_master {
            return None;
        }
        let (decision, reason) = decide(self.facts(&info, master));
        let order = match decision {
            Decision::LeaveAlone => return None,
            Decision::Follow => RedisOrder::Follow(master?.addr),
            Decision::Detach => RedisOrder::Detach,
            Decision::DetachForFullSync => RedisOrder::DetachForFullSync,
            Decision::Rescue => RedisOrder::Rescue,
        };
        Some((order, reason))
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

    /// The master of this node's leader. A pause may prevent an election for long, so there a
    /// candidate uses the surviving master.
    pub(crate) fn master_to_follow(&self) -> Option<Master> {
        match &self.role.current {
            Role::Candidate(_) if self.pause.is_on() => Some(self.surviving_master()?.master),
            _ => Some(self.leadership()?.master),
        }
    }

    fn facts(&self, info: &ReplicationInfo, master: Option<Master>) -> Facts {
        let link = match master {
            Some(master) if self.local.is_replica_of(master.addr) => {
                let ranked = info.link_up || self.local.replaceable_by == Some(master.run_id);
                if ranked { Link::Master } else { Link::MasterAddress }
            }
            _ if info.is_detached() => Link::Detached,
            _ => Link::Other,
        };
        // The probe that found a surviving master has read its run id.
        let master = master.filter(|it| self.leadership().is_none() || self.is_master_verified(it));
        let master_info = master.and_then(|master| self.watched_info_of(&master));
        let has_lost_writes = match link {
            // Reading every key takes long, so it is only done for data that no other node has had.
            Link::Detached => self.has_superseded_copy(),
            _ if self.local.deposed => true,
            _ => {
                master_info.is_some_and(|it| !info.shares_replid(&it) || lost_bytes(info, &it) > 0)
            }
        };
        Facts {
            link,
            complete: copy_state(info) == CopyState::Complete,
            deposed: self.local.deposed,
            upstream_lost: self.is_upstream_lost(info),
            needs_rescue: self.settings.has_rescue_dir
                && has_lost_writes
                && !self.orders.is_rescued(info),
            paused: master.is_some_and(|master| self.is_blocked_by_pause(info, &master)),
            fault: self.local.fault,
            master: match master {
                None => MasterRank::Unusable,
                // Ranking takes time, and a replica of the master has passed it already.
                Some(_) if link == Link::Master => MasterRank::NotBelowCopy,
                Some(master) => self.rank_master(&master),
            },
        }
    }

    /// Whether the local copy is restored data that later writes have superseded (rule 2.11).
    fn has_superseded_copy(&self) -> bool {
        let restored = self.local.copy().filter(|it| it.term.is_some_and(|term| term.restores > 0));
        let running = restored.filter(|copy| copy.stored.is_none());
        running.is_some_and(|copy| self.ranking().effective_term(&copy).restores == 0)
    }

    /// Ranks the master's copy against the local one (rule 2.8).
    fn rank_master(&self, master: &Master) -> MasterRank {
        let yielded = self.step_downs.preferred_master == Some(master.run_id);
        if yielded || ablated!(self, discard_unread) {
            return MasterRank::NotBelowCopy;
        }
        let theirs = self.copy_of_master(master).filter(|it| it.info.role == RedisRole::Master);
        let Some((own, theirs)) = self.local.copy().zip(theirs) else { return MasterRank::Unread };
        let ranking = self.ranking();
        let is_guarded = !ablated!(self, no_lineage_guard) || ranking.same_lineage(&own, &theirs);
        match ranking.compare(&own, &theirs) {
            Ordering::Greater if is_guarded => MasterRank::BelowCopy,
            _ => MasterRank::NotBelowCopy,
        }
    }

    /// Whether a pause forbids attaching the local Redis to `master`. A pause starts no full sync,
    /// and keeps a master that an operator has chosen. It only lets a copy continue its stream,
    /// also at a new master that a switchover or an election made just before the pause.
    fn is_blocked_by_pause(&self, info: &ReplicationInfo, master: &Master) -> bool {
        let continues = |remote: ReplicationInfo| {
            info.replid == remote.replid2 && info.offset < remote.second_offset
        };
        let resyncs_partially = copy_state(info) == CopyState::Complete
            && self.local.stored.is_none()
            && (info.replid == master.replid
                || self.watched_info_of(master).is_some_and(continues));
        let master_changed = self.local.replaceable_by.is_some_and(|run| run != master.run_id);
        self.pause.is_on() && !(resyncs_partially && (info.is_detached() || master_changed))
    }

    /// Whether the local Redis replicates from an address that a foreign server may get or has got,
    /// whose data it would then copy (rule 2.10).
    fn is_upstream_lost(&self, info: &ReplicationInfo) -> bool {
        match &self.role.current {
            Role::Following(_) | Role::Leading(_) => self.should_detach_with_leader(info),
            Role::Candidate(candidate) if !self.pause.is_on() => {
                self.should_detach_without_leader(candidate.candidacy.is_some())
            }
            Role::Candidate(_) | Role::Starting => self.is_upstream_silent_or_foreign(),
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
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    fn all_facts() -> Vec<Facts> {
        use MasterRank::{BelowCopy, NotBelowCopy, Unread, Unusable};
        use ReplicationFault::{FailingFullSyncs, SkippedWrite};
        let mut all = Vec::new();
        for link in [Link::Master, Link::MasterAddress, Link::Detached, Link::Other] {
            for master in [Unusable, Unread, BelowCopy, NotBelowCopy] {
                all.extend((0..32).map(|bits| {
                    let [complete, deposed, upstream_lost, needs_rescue, paused] =
                        [1, 2, 4, 8, 16].map(|bit| bits & bit != 0);
                    let fault = None;
                    Facts {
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
        let faults = [None, Some(FailingFullSyncs), Some(SkippedWrite)];
        all.into_iter().flat_map(|facts| faults.map(|fault| Facts { fault, ..facts })).collect()
    }

    #[test]
    fn no_complete_copy_is_attached_unranked() {
        for facts in all_facts().into_iter().filter(|facts| facts.complete) {
            let decision = decide(facts).0;
            if decision == Decision::Follow {
                assert_eq!(facts.link, Link::Detached, "{facts:?}");
                assert_eq!(facts.master, MasterRank::NotBelowCopy, "{facts:?}");
            }
            if facts.link == Link::MasterAddress {
                assert!(matches!(decision, Decision::Detach | Decision::Rescue), "{facts:?}");
            }
        }
    }

    #[test]
    fn no_copy_is_replaced_in_a_pause_or_without_a_usable_master() {
        let blocked = |facts: &Facts| facts.paused || facts.master == MasterRank::Unusable;
        for facts in all_facts().into_iter().filter(blocked) {
            let replaces =
                matches!(decide(facts).0, Decision::Follow | Decision::DetachForFullSync);
            assert!(!replaces, "{facts:?}");
        }
    }

    #[test]
    fn a_deposed_master_is_always_detached_and_rescued_if_needed() {
        for facts in all_facts().into_iter().filter(|facts| facts.deposed) {
            let expected = if facts.needs_rescue { Decision::Rescue } else { Decision::Detach };
            assert_eq!(decide(facts).0, expected, "{facts:?}");
        }
    }

    /// No combination may leave a Redis without its master for ever.
    #[test]
    fn a_redis_that_may_be_replaced_ends_as_a_replica() {
        let free = |facts: &Facts| facts.master == MasterRank::NotBelowCopy && !facts.paused;
        for start in all_facts().into_iter().filter(free) {
            let end = (0..3).fold(start, |facts, _| match decide(facts).0 {
                Decision::LeaveAlone => facts,
                Decision::Follow => Facts { link: Link::Master, fault: None, ..facts },
                decision => Facts {
                    link: Link::Detached,
                    deposed: false,
                    upstream_lost: false,
                    needs_rescue: facts.needs_rescue && decision != Decision::Rescue,
                    ..facts
                },
            });
            assert!(matches!(end.link, Link::Master | Link::MasterAddress), "{start:?}");
        }
    }
}
