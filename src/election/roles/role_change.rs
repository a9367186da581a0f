//! The changes of the role. A role or an operation only returns a [`RoleChange`], and this file
//! applies it. So no code continues in a role that it has just left.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;

use crate::facts::Facts;
use crate::frame::{StepDown, TransferLeadership};
use crate::journal_events::{EventKind, Phase};
use crate::roles::candidate::CandidateState;
use crate::roles::leader::LeaderState;
use crate::roles::role::{Role, TransitionReason};
use crate::rules::{CountEvent, cold_start, ranking};
use crate::{
    Action, Cause, Election, Epoch, Leadership, Master, NodeId, RedisOrder, RedisRole, Route,
    RunId, Settings,
};

/// What this node becomes next. A `String` is the reason, for people.
#[derive(Debug)]
pub(crate) enum RoleChange {
    /// It starts over after a suspension.
    Restart,
    Campaign(TransitionReason, Cause, String),
    Follow(Leadership),
    /// It has been elected, and has promoted its Redis.
    Lead(Master, String),
    /// It has been elected to lead with a surviving master.
    KeepMaster(Master),
    /// Its leader has transferred the leadership to it.
    TakeOver(TransferLeadership),
    /// It steps down, in favour of the node if one is named.
    StepDown(Cause, String, Option<NodeId>, OldMaster),
    /// It steps down, because it has sent this transfer to the node.
    HandOver(Cause, String, NodeId, TransferLeadership, OldMaster),
    /// It steps down, because this leader has won a split brain (rule 5).
    Concede(Leadership, String),
}

/// What becomes of the master of a leader that steps down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OldMaster {
    /// The route to it stays as it is.
    Serves,
    /// The route stays too, and a switchover has given the successor every byte of it.
    HandedOver,
    /// The proxies stop forwarding to it.
    Closed,
    /// It is closed, because another copy has won (rules 4.8, 5). If it is the local Redis, no
    /// election takes it for a surviving master, and `reconcile` detaches it.
    Deposed,
}

impl Election {
    pub(crate) fn change_role(&mut self, change: Option<RoleChange>) {
        let Some(change) = change else { return };
        match change {
            RoleChange::Restart => self.restart_after_suspend(),
            RoleChange::Campaign(transition, cause, reason) => {
                self.become_candidate(transition, cause, reason)
            }
            RoleChange::Follow(leadership) => self.follow(leadership),
            RoleChange::Lead(master, description) => self.become_leader(master, &description, None),
            RoleChange::KeepMaster(master) => self.lead_with_surviving_master(master),
            RoleChange::TakeOver(transfer) => self.take_over(transfer),
            RoleChange::StepDown(cause, reason, successor, master) => {
                self.step_down(cause, reason, successor, master)
            }
            RoleChange::HandOver(cause, reason, successor, transfer, master) => {
                self.step_down(cause, reason, Some(successor), master);
                self.facts.epochs.join(transfer.epoch);
                if successor == self.facts.settings.me {
                    self.promote_for_transfer(transfer);
                }
            }
            RoleChange::Concede(winner, reason) => {
                let is_same =
                    self.facts.master().is_some_and(|it| it.run_id == winner.master.run_id);
                let master = if is_same { OldMaster::Serves } else { OldMaster::Deposed };
                self.step_down(Cause::SplitBrain, reason, Some(winner.leader), master);
                // Allow the winner's master to replace the local copy. `step_down` records that too,
                // but only if this node hears the winner directly.
                self.facts.step_downs.prefer((!is_same).then_some(winner.master.run_id));
            }
        }
    }

    /// Starts over after a suspension of more than `--peer-timeout`. Another leader may have been
    /// elected meanwhile, so nothing that was known before can be trusted (rules 3, 4.9).
    fn restart_after_suspend(&mut self) {
        let reason = String::from("this node was suspended for longer than --peer-timeout");
        self.step_down(Cause::Suspended, reason, None, OldMaster::Closed);
        self.withdraw_vote_request(None);
        self.facts.wake(self.heartbeats.next_seq());
        self.heartbeats.request();
        self.transition(Role::Starting, None, TransitionReason::Suspended);
        // A transfer of the leadership that arrived before or during the suspension is outdated.
        self.inbox.transfers.clear();
        self.invalidate_restore();
        self.set_route(Route::Hold);
        self.actions.push(Action::Resolve);
    }

    /// Makes this node a candidate. The leader may be back in a moment, so the local Redis keeps
    /// replicating, and clients are still forwarded unless `step_down` has already held them.
    fn become_candidate(&mut self, transition: TransitionReason, cause: Cause, reason: String) {
        // A leader that steps down has already reported the cause.
        if transition != TransitionReason::SteppedDown {
            self.report_now(EventKind::LeaderLost { cause }, reason);
        }
        let (first_seq, successor) = (self.heartbeats.next_seq(), self.named_successor());
        let planned = successor.is_some() || transition == TransitionReason::PromotionOrdered;
        self.report_phase(if planned { Phase::Handover } else { Phase::Campaign });
        let state = CandidateState::new(first_seq, successor);
        self.transition(Role::Candidate(Box::new(state)), None, transition);
        self.event_log.end_wait();
        self.heartbeats.request();
    }

    /// The successor that the last leader named, if this node holds its clients for that
    /// switchover.
    fn named_successor(&self) -> Option<NodeId> {
        let last = self.facts.role.last_leadership()?;
        if !self.is_holding_for(&last) {
            return None;
        }
        self.facts.step_downs.ending(last).next_back()?.successor
    }

    /// Becomes a follower of this leadership, and routes clients to its master.
    fn follow(&mut self, leadership: Leadership) {
        let before = self.facts.role.last_leadership();
        if self.facts.leadership().is_none_or(|it| it.leader != leadership.leader) {
            self.sync.record(CountEvent::LeaderChanged(leadership.epoch));
        }
        self.facts.epochs.join(leadership.epoch);
        self.withdraw_vote_request(None);
        let is_new = before.is_none_or(|before| {
            before.leader != leadership.leader || before.master.run_id != leadership.master.run_id
        });
        if is_new || !self.facts.role.is_follower() {
            let reason =
                format!("following {} with master {}", leadership.leader, leadership.master.addr);
            self.report_new_leader(EventKind::FollowedLeader, leadership, None, reason);
        }
        if before.is_some_and(|it| it.leader != leadership.leader || it.epoch != leadership.epoch) {
            self.close_route_if_stream_changed(&leadership.master);
        }
        // The pause that this node has ordered at the end of its lease may still be on its way, and
        // would stop the writes under the new leader. `reconcile` ends a pause of the local Redis.
        let has_paused = |it: Leadership| {
            it.leader == self.facts.settings.me && it.master.run_id == leadership.master.run_id
        };
        let must_resume = before.is_some_and(has_paused) && self.lease.is_expired(&self.facts);
        self.backoff.record_master(&self.facts, &leadership.master);
        self.transition(Role::Following, Some(leadership), TransitionReason::LeaderHeard);
        if must_resume && !self.facts.has_local_master() {
            self.order_master(RedisOrder::ResumeWrites);
        }
        self.event_log.end_wait();
        self.open_route(leadership);
    }

    fn take_over(&mut self, transfer: TransferLeadership) {
        // The transfer implies that its sender has stepped down, even if its last heartbeat says
        // that it leads.
        self.record_step_down(StepDown::of(&transfer.previous, Some(self.facts.settings.me)));
        if self.facts.local.info().is_some_and(|own| own.role == RedisRole::Replica) {
            return self.promote_for_transfer(transfer);
        }
        self.withdraw_vote_request(None);
        let description = format!("ordered by {}", transfer.previous.leader);
        self.become_leader(transfer.master, &description, Some(transfer.epoch));
    }

    fn promote_for_transfer(&mut self, transfer: TransferLeadership) {
        let Some(frozen) = self.facts.local.info() else { return };
        if self.role.candidate().is_none() {
            let reason = format!("ordered to lead by {}", transfer.previous.leader);
            self.become_candidate(TransitionReason::PromotionOrdered, Cause::Planned, reason);
        }
        self.promote_without_votes(transfer.epoch, frozen);
    }

    fn lead_with_surviving_master(&mut self, master: Master) {
        if master.addr == self.facts.settings.redis {
            self.facts.local.raise_term(cold_start::term_above_missing_disks(&self.facts));
            self.become_leader(master, "its Redis is already the master", None);
            // The old leader may have left a pause of writes behind if it died during a switchover.
            self.facts.orders.record_writes_paused();
        } else {
            self.become_leader(master, "as acting leader", None);
            self.order_master(RedisOrder::ResumeWrites);
        }
    }

    /// Makes this node the leader of the epoch that was `transferred` to it, or in which it was elected,
    /// and routes clients to the master.
    fn become_leader(&mut self, master: Master, description: &str, transferred: Option<Epoch>) {
        let Settings { me, incarnation, .. } = self.facts.settings;
        let epoch = transferred.unwrap_or(self.facts.epochs.joined());
        let leadership = Leadership { epoch, leader: me, incarnation, master };
        self.facts.epochs.join(epoch);
        let (transition, election_timestamp) = match transferred {
            Some(_) => (TransitionReason::LeadershipTransferred, self.facts.clock.wall()),
            None => (TransitionReason::Elected, self.facts.role.leaderless_since()),
        };
        let reason = format!("leads with master {}: {description}", master.addr);
        self.report_new_leader(EventKind::BecameLeader, leadership, None, reason);
        if master.addr == self.facts.settings.redis {
            // Also a Redis that is the master already keeps the term by which it has won.
            let copy = self.facts.local.copy().filter(|_| transferred.is_none());
            let term = copy.and_then(|it| ranking::order(&self.facts).known_term(&it));
            self.facts.local.raise_term(term);
            self.facts.local.become_master(master.lineage);
            self.sync.record(CountEvent::Won);
        }
        self.event_log.end_wait();
        let state = LeaderState::new(self.heartbeats.next_seq(), election_timestamp);
        self.backoff.record_master(&self.facts, &master);
        self.transition(Role::Leading(Box::new(state)), Some(leadership), transition);
        self.hold.reset();
        self.reach.forget_follower();
        self.open_route(leadership);
    }

    /// If this node leads, ends its leadership and makes it a candidate (rule 4.8).
    fn step_down(
        &mut self,
        cause: Cause,
        reason: String,
        successor: Option<NodeId>,
        master: OldMaster,
    ) {
        let Some(leadership) = self.facts.role.own_leadership() else { return };
        // A successor that keeps the master has won no comparison with the local copy.
        let successors_master = successor.and_then(|to| master_run_of(&self.facts, to));
        self.facts
            .step_downs
            .prefer(successors_master.filter(|it| *it != leadership.master.run_id));
        // A step-down without a successor tells the peers that no lease is left, so they may vote
        // at once. If the master may still accept writes under the lease, such a step-down is not
        // announced, and the peers wait for the lease to end (rule 8).
        let has_lease = self.lease.left(&self.facts).is_some_and(|remaining| !remaining.is_zero());
        let lease_ended = !has_lease || !self.facts.master_may_write(leadership.master.addr);
        if successor.is_some() || lease_ended {
            self.record_step_down(StepDown::of(&leadership, successor));
        }
        // The lease is still valid: the successor inherits it, or the proxies still use it. Until
        // it ends, this node must not vote for any third node.
        if has_lease && (successor.is_some() || !lease_ended) {
            let holder = successor.unwrap_or(self.facts.settings.me);
            self.lease.record_vote_lease(&self.facts, holder, leadership.epoch);
        }
        if let Some(until) = self.role.switchover_hold_deadline(&self.facts.settings) {
            self.hold.continue_after_transfer(&leadership, until);
        }
        let lost_bytes = self.event_log.split_brain_loss();
        let handed_to = successor.filter(|_| master == OldMaster::HandedOver);
        let kind = EventKind::SteppedDown { cause, lost_bytes, handed_to };
        self.report(kind, leadership.epoch, reason.clone());
        if matches!(master, OldMaster::Closed | OldMaster::Deposed) {
            self.set_route(Route::Hold);
        }
        self.actions.push(Action::LiftFence);
        let is_local = self.facts.has_local_master() && self.facts.local.has_master_role();
        self.become_candidate(TransitionReason::SteppedDown, cause, reason);
        if master == OldMaster::Deposed && is_local {
            self.facts.local.depose();
        }
    }
}

/// The run id of the master with which `node` leads. If `node` does not lead, the run id of its
/// own Redis, which would become the master.
fn master_run_of(facts: &Facts, node: NodeId) -> Option<RunId> {
    let peer = facts.heard(node)?;
    let leadership = peer.own_leadership(node).map(|leadership| leadership.master.run_id);
    leadership.or_else(|| Some(peer.heartbeat.as_ref()?.copy?.info.run_id))
}
