//! The leader: what it checks in every tick, and when it steps down (ELECTION 4.8).
//!
//! An *acting leader* leads with the Redis of another node as master, because that Redis has
//! survived its sidecar (rule 4.3). It returns the leadership when the sidecar is back, and moves
//! the master if the sidecar stays away.

use alloc::format;
use alloc::vec::Vec;
use core::ops::ControlFlow;

use crate::facts::Facts;
use crate::operations::switchover::Switchover;
use crate::roles::new_epoch::EpochRenewal;
use crate::roles::role_change::{OldMaster, RoleChange};
use crate::roles::split_brain::RivalLeaders;
use crate::rules::{MoveReason, Succession, SyncReplicas, master_move, successor};
use crate::timers::{
    CRASH_LOOP_WINDOW, LEASE_PAUSE_MS, SIDECAR_CHECK_INTERVAL, SIDECAR_DEAD_TIMEOUT,
};
use crate::{
    Action, Cause, DataCopy, Election, Epoch, Master, NodeId, RedisAddr, RedisOrder, RedisRole,
    RunId, Time, WallTime,
};

/// A sidecar that died this often within [`CRASH_LOOP_WINDOW`] is in a crash loop, and the master
/// is moved away from it.
const CRASH_LOOP_DEATHS: usize = 3;

/// The state that only a leader has. It is dropped when the leader steps down.
#[derive(Debug, Default)]
pub(crate) struct LeaderState {
    /// The number of this node's first frame as leader. A peer's heartbeat that confirms this frame
    /// was sent after the promotion.
    first_seq: u64,
    /// Why the master must move, as of the last tick.
    move_reasons: Vec<MoveReason>,
    /// The other leaders in a split brain (rule 5).
    pub(crate) rivals: RivalLeaders,
    pub(crate) renewal: EpochRenewal,
    /// The running switchover (rule 6).
    pub(crate) switchover: Option<Switchover>,
    sidecar_check: SidecarCheck,
}

/// An acting leader's checks whether the sidecar beside its master is alive (rule 4.3).
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SidecarCheck {
    requested_at: Option<Time>,
    /// Since when the sidecar is known to have no connection to the master.
    dead_since: Option<Time>,
}

impl Election {
    /// Steps down if the lease or the master is lost, or a better copy appears. Otherwise continues
    /// or starts a switchover, and looks for rival leaders.
    pub(crate) fn tick_leader(&mut self) -> Option<RoleChange> {
        if let Some(reason) = self.lease.loss_reason(&self.facts) {
            self.pause_master_writes();
            // An expired lease stops the proxies by itself, and keeps the sessions for a next
            // leadership with the same master.
            let is_expired = self.lease.is_expired(&self.facts);
            let master = if is_expired { OldMaster::Serves } else { OldMaster::Closed };
            return Some(RoleChange::StepDown(Cause::LeaseExpired, reason, None, master));
        }
        let reasons = self.refresh_move_reasons()?;
        if let [lost @ MoveReason::Lost(text), ..] = reasons.as_slice() {
            return Some(RoleChange::StepDown(lost.cause(), text.clone(), None, OldMaster::Closed));
        }
        if let Some(change) = self.advance_switchover() {
            return Some(change);
        }
        self.facts.refresh_master_replid();
        self.open_route(self.facts.leadership()?);
        if self.role.switchover().is_some() {
            return None;
        }
        for reason in &reasons {
            match *reason {
                MoveReason::Restore(node) if !self.is_auto_switchover_blocked() => {
                    self.switch_over_to_restored(node);
                    return None;
                }
                MoveReason::BetterCopy(copy @ (node, ..)) if !self.pause.is_on() => {
                    self.facts.step_downs.record_backoff(copy, self.facts.now());
                    let text = format!("{node} has a better copy");
                    return Some(RoleChange::StepDown(
                        reason.cause(),
                        text,
                        Some(node),
                        OldMaster::Deposed,
                    ));
                }
                _ => {}
            }
        }
        if reasons.contains(&MoveReason::NoSidecar)
            && let ControlFlow::Break(change) = self.tick_acting_leader()
        {
            return change;
        }
        // A split brain is resolved even in a pause, because both masters accept writes.
        self.resolve_split_brain().or_else(|| self.switch_over_if_unfit(&reasons))
    }

    fn refresh_move_reasons(&mut self) -> Option<Vec<MoveReason>> {
        let Election { facts, sync, pause, recorder, reach, backoff, role, .. } = self;
        if !pause.is_on() && role.switchover().is_none() {
            reach.refresh(facts, sync);
        }
        let (is_switching, leader) = (role.switchover_may_have_demoted(), role.leader_mut()?);
        leader.move_reasons = master_move::reasons(
            facts,
            sync,
            recorder,
            reach,
            backoff,
            is_switching,
            leader.first_seq,
        );
        Some(leader.move_reasons.clone())
    }

    // --- The acting leader ---

    /// Returns the leadership to the master's node, or moves the master if that node stays away.
    /// Breaks if this node has transferred the leadership, or is about to.
    fn tick_acting_leader(&mut self) -> ControlFlow<Option<RoleChange>> {
        self.transfer_to_master_node()?;
        if !self.pause.is_on() {
            self.check_master_sidecar();
        }
        ControlFlow::Continue(())
    }

    /// Transfers the leadership to the node whose Redis is the master, as soon as that node follows
    /// this one.
    fn transfer_to_master_node(&mut self) -> ControlFlow<Option<RoleChange>> {
        let stays = ControlFlow::Continue(());
        let Some(leadership) = self.facts.role.own_leadership() else { return stays };
        let master_node = self.facts.reachable().find(|(node, _, heartbeat)| {
            let is_master = heartbeat.copy.is_some_and(|copy| {
                copy.info.run_id == leadership.master.run_id && copy.info.role == RedisRole::Master
            });
            heartbeat.redis == Some(leadership.master.addr)
                && heartbeat.follows(&leadership)
                && is_master
                && successor::objection(&self.facts, &self.sync, *node, Succession::SameMaster)
                    .is_none()
        });
        let Some((successor, peer, _)) = master_node else { return stays };
        // The successor's lease counts from a frame of its own that this node has confirmed.
        // Without one, it would start with no lease (rule 8).
        let mut confirmed =
            self.heartbeats.last_sent().into_iter().flat_map(|last_sent| &last_sent.heard_peers);
        let is_confirmed =
            confirmed.any(|it| it.node == successor && it.incarnation == peer.incarnation);
        // A leader that is stopping cannot wait for the end of a crash loop.
        let is_unfit = is_crash_looping(&self.facts, successor) && !self.facts.role.is_stopping();
        if !is_confirmed || is_unfit {
            return stays;
        }
        let Some(epoch) = self.try_begin_epoch(successor).filter(|epoch| *epoch < Epoch::MAX)
        else {
            // The members have not yet finished storing the successor's epoch. Report the transfer
            // as under way, so that this leader does not begin another epoch meanwhile.
            return self
                .facts
                .epochs
                .prepared_for(successor)
                .map_or(stays, |_| ControlFlow::Break(None));
        };
        let transfer = self.send_transfer(successor, epoch, leadership.master);
        let reason = format!("hands the leadership to {successor}, beside the master");
        ControlFlow::Break(transfer.map(|transfer| {
            RoleChange::HandOver(
                Cause::ActingLeader,
                reason,
                successor,
                transfer,
                OldMaster::Serves,
            )
        }))
    }

    /// Starts a switchover if the sidecar beside the master is dead, stopping or in a crash loop.
    /// The master's client list shows whether that sidecar is dead or only cut off from this node.
    /// With `--sync-replicas` that makes no difference, because no write is confirmed without it.
    /// Only a silent sidecar is then waited for: one whose port refuses connections is gone.
    fn check_master_sidecar(&mut self) {
        let (facts, Some(leader)) = (&self.facts, self.role.leader_mut()) else { return };
        let Some((Master { addr, .. }, since)) = facts.master().zip(facts.role.leader_since())
        else {
            return;
        };
        let (check, node) = (&mut leader.sidecar_check, facts.node_of_redis(addr));
        // A node ignores the request to hold its clients until it follows.
        let all_follow = facts.reachable().all(|(_, _, it)| it.following.is_some());
        let is_gone = facts.peers.dead_since(node).is_some() && all_follow;
        let is_away = is_gone || facts.elapsed(since) >= SIDECAR_DEAD_TIMEOUT;
        let is_unusable = facts.heartbeat(node).is_some_and(|heartbeat| heartbeat.stopping)
            || self.sync.is_enabled() && is_away
            || is_crash_looping(facts, node);
        if facts.heard(node).is_some() && !is_unusable {
            *check = SidecarCheck::default();
            return;
        }
        if check.requested_at.is_none_or(|at| facts.elapsed(at) >= SIDECAR_CHECK_INTERVAL) {
            check.requested_at = Some(facts.now());
            self.actions.push(Action::CheckSidecar { addr, node });
        }
        let is_dead = check.dead_since.is_some_and(|at| facts.elapsed(at) >= SIDECAR_DEAD_TIMEOUT);
        let must_wait = facts.heard(node).is_none() && awaits_full_sync(facts, &self.sync, since);
        if (is_dead || is_unusable) && !must_wait && !self.is_auto_switchover_blocked() {
            // A later tick tries again after a refusal.
            let _ = self.switch_over(MoveReason::NoSidecar);
        }
    }

    /// Records whether the master has a connection from its own sidecar.
    pub(crate) fn record_sidecar_check(
        &mut self,
        addr: RedisAddr,
        run_id: RunId,
        has_sidecar: bool,
    ) {
        let now = self.facts.now();
        if let Some(leader) = self.role.leader_mut()
            && self.facts.master().is_some_and(|it| (it.addr, it.run_id) == (addr, run_id))
        {
            let since = leader.sidecar_check.dead_since;
            leader.sidecar_check.dead_since = (!has_sidecar).then(|| since.unwrap_or(now));
        }
    }

    /// Pauses writes on the master after the lease has ended, so that requests already on their way
    /// are not executed.
    fn pause_master_writes(&mut self) {
        let order = RedisOrder::PauseWrites { ms: LEASE_PAUSE_MS };
        if self.facts.has_local_master() {
            self.facts.orders.record_writes_paused();
            self.send_local_order(order);
        } else {
            self.order_master(order);
        }
    }
}

/// Whether writes need a copy that receives a full sync, or is about to. After a change of the master
/// it might need another one.
fn awaits_full_sync(facts: &Facts, sync: &SyncReplicas, leader_since: Time) -> bool {
    let peers =
        facts.reachable().filter(|(_, _, it)| it.redis_responsive).filter_map(|(_, _, it)| it.copy);
    let (in_sync, behind): (Vec<DataCopy>, Vec<DataCopy>) =
        peers.chain(facts.local.responsive_copy()).partition(|copy| copy.in_sync);
    let may_attach = facts.elapsed(leader_since) < SIDECAR_DEAD_TIMEOUT;
    let is_copying =
        |it: &DataCopy| may_attach || it.info.syncing || it.info.loading || it.info.link_up;
    sync.copies_needed(facts) > 0
        && in_sync.len() <= sync.copies_needed(facts) as usize
        && behind.iter().any(is_copying)
}

fn is_crash_looping(facts: &Facts, node: NodeId) -> bool {
    facts.peers.recent_deaths(node, facts.now(), CRASH_LOOP_WINDOW) >= CRASH_LOOP_DEATHS
}

impl LeaderState {
    pub(crate) fn must_move(&self, reason: &MoveReason) -> bool {
        self.move_reasons.contains(reason)
    }

    pub(crate) fn new(first_seq: u64, election_timestamp: WallTime) -> LeaderState {
        LeaderState { first_seq, rivals: RivalLeaders::new(election_timestamp), ..Self::default() }
    }

    /// When a split brain needs the next step (rule 5), and when an acting leader asks its master
    /// again whether the sidecar there is connected (rule 4.3).
    pub(crate) fn deadlines(&self, facts: &Facts) -> [Option<Time>; 2] {
        let checked_at = self.sidecar_check.requested_at.filter(|_| facts.is_acting_leader());
        [
            self.rivals.deadline(&facts.settings, facts.now()),
            checked_at.map(|at| at + SIDECAR_CHECK_INTERVAL),
        ]
    }
}
