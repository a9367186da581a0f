//! The planned change of the master, on the leader's side (ELECTION 6). It loses no write:
//!
//! 1. Check that the successor's copy is in sync.
//! 2. Hold the clients on all nodes (`proxy_routes` has the followers' side).
//! 3. Pause writes on the master, detach it, and wait until the successor has its last byte.
//! 4. Transfer the leadership to the successor, which promotes its Redis.
//!
//! Steps 1 to 3 have deadlines and are rolled back on any failure. Step 4 is never rolled back,
//! because the successor may already accept writes.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;

use crate::facts::Facts;
use crate::frame::{Hold, SwitchoverResponse};
use crate::journal_events::{EventKind, Phase};
use crate::outputs::report::describe_version_risk;
use crate::roles::role::Role;
use crate::roles::role_change::{OldMaster, RoleChange};
use crate::rules::{MoveReason, pause, successor};
use crate::timers::{
    CATCH_UP_TIMEOUT, HOLD_ACK_TIMEOUT, MAX_HOLD, ROLLBACK_RETRY_INTERVAL, ROLLBACK_TIMEOUT,
    SUCCESSOR_PROBE_INTERVAL, SUCCESSOR_PROBE_TIMEOUT, SUCCESSOR_SYNC_MARGIN, SWITCHOVER_PAUSE,
    SWITCHOVER_TIMEOUT,
};
use crate::{
    AdminResult, Cause, Election, Epoch, Master, Message, NodeId, OrderError, RedisAddr,
    RedisOrder, RedisRole, RedisState, ReplicationInfo, RunId, Settings, Time,
};

/// How many bytes the successor may be behind when the other nodes are asked to hold their clients.
const MAX_SUCCESSOR_LAG: u64 = 1 << 20;

/// A running switchover.
#[derive(Debug)]
pub(crate) struct Switchover {
    successor: NodeId,
    redis: RedisAddr,
    run_id: RunId,
    initiator: SwitchoverInitiator,
    /// When the switchover began. It is set again when the clients are held, and the later
    /// deadlines count from then.
    started_at: Time,
    step: SwitchoverStep,
    /// The nodes that were asked to hold their clients.
    held_peers: BTreeSet<NodeId>,
    /// The successor's Redis has reported its offset.
    successor_probed: bool,
    /// The id of the unanswered order to the master.
    pending_order: Option<u64>,
    /// When the last order to the master was sent.
    order_sent_at: Time,
    order_result: Option<Result<ReplicationInfo, OrderError>>,
}

/// Who started a switchover, and so has to be told if it fails.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SwitchoverInitiator {
    /// The leader itself. The switchover continues even if this reason ends meanwhile.
    Leader(MoveReason),
    /// An operator, through this node.
    Admin,
    /// An operator, through another node. The fields are the follower that forwarded the request,
    /// and the epoch in that request.
    Peer(NodeId, Epoch),
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum SwitchoverStep {
    /// Checking how far the successor's Redis is behind. No clients are held yet.
    CheckingSuccessor,
    /// Waiting for these peers and for the local proxies to hold their clients.
    HoldingClients(BTreeSet<NodeId>),
    /// The master's writes are being paused.
    PausingWrites,
    /// Waiting for the successor to reach the paused master's offset. The fields are that offset
    /// and the start of the wait.
    CatchingUp(u64, Time),
    /// Waiting for the members to store the next epoch. That may take a write to their disks, and so
    /// gets all remaining time. The master stays as it is, because an undone demotion would begin a
    /// stream that a loading replica cannot continue.
    AwaitingEpoch,
    /// Detaching the master. It does not follow the successor yet: if the successor failed with a
    /// byte missing, the master would receive a full copy that is older than its own.
    Demoting,
    /// Waiting for the successor to reach this final offset of the detached master.
    AwaitingFinalOffset(u64),
    /// Undoing the demotion of the master. The `Time` is when the rollback began.
    RollingBack(Rollback, Time),
}

/// The orders that a rollback still has to send to the master.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Rollback {
    /// The master still needs `REPLICAOF NO ONE`.
    needs_promote: bool,
    /// The master still needs `CLIENT UNPAUSE`.
    needs_resume: bool,
    /// When the last attempt was sent.
    tried_at: Option<Time>,
}

impl Election {
    // --- Starting a switchover ---

    /// Starts a switchover to `to`, or to the best successor.
    ///
    /// # Errors
    ///
    /// The result and a sentence for the operator, if it cannot start.
    pub(crate) fn start_switchover(
        &mut self,
        to: Option<NodeId>,
        initiator: SwitchoverInitiator,
    ) -> Result<(), (AdminResult, String)> {
        let conflict = |text: &str| Err((AdminResult::Conflict, String::from(text)));
        let master_role = self.facts.master_copy().map(|copy| copy.info.role);
        match self.role.leader() {
            _ if self.pause.is_on() => conflict(pause::PAUSED_MESSAGE),
            None => conflict(&format!("{} is not the leader", self.facts.settings.me)),
            Some(it) if it.switchover.is_some() => conflict("another switchover is in progress"),
            Some(it) if it.rivals.any() => {
                conflict("there is another leader: one of the two steps down first")
            }
            _ if master_role == Some(RedisRole::Master) && self.facts.is_master_responsive() => {
                Ok(())
            }
            _ => conflict("the master does not answer, or is busy with a script"),
        }?;
        let by_operator = !matches!(initiator, SwitchoverInitiator::Leader(_));
        let to = successor::choose(&self.facts, &self.sync, to, by_operator)
            .map_err(|reason| (AdminResult::Ineligible, reason))?;
        if self.sync.is_enabled() && !self.sync.may_begin_epoch(&self.facts, Epoch(0), to) {
            let reason = "--sync-replicas needs more copies in reach to begin a new epoch";
            return Err((AdminResult::Ineligible, String::from(reason)));
        }
        self.report_phase(Phase::Prepare);
        self.begin_switchover(to, initiator, &describe_version_risk(&self.facts, to));
        Ok(())
    }

    /// `successor` has passed [`successor::objection`], so its Redis is known.
    fn begin_switchover(
        &mut self,
        successor: NodeId,
        initiator: SwitchoverInitiator,
        remark: &str,
    ) {
        let (now, Some(leader)) = (self.facts.now(), self.role.leader_mut()) else { return };
        leader.switchover = self.facts.redis_run_of(successor).map(|(redis, run_id)| Switchover {
            successor,
            redis,
            run_id,
            initiator,
            started_at: now,
            step: SwitchoverStep::CheckingSuccessor,
            held_peers: BTreeSet::new(),
            successor_probed: false,
            pending_order: None,
            order_sent_at: now,
            order_result: None,
        });
        // The next tick takes the first step. Without this request it might not come before the
        // next heartbeat.
        self.facts.clock.request_tick();
        let description = format!("the master moves to {successor}{remark}");
        self.report(EventKind::SwitchoverStep, self.facts.epochs.joined(), description);
    }

    /// Starts a switchover to the best successor for a reason of this leader. After a refusal, the
    /// next attempt has to wait.
    pub(crate) fn switch_over(&mut self, reason: MoveReason) -> Result<(), String> {
        self.start_switchover(None, SwitchoverInitiator::Leader(reason)).map_err(|(_, refusal)| {
            self.hold.record_failure(self.facts.now());
            refusal
        })
    }

    /// Makes a leader that has `--priority 0`, cannot confirm writes, or cannot record, hand
    /// over as soon as another eligible node is in sync (rules 2.6, 8.3, 9.7). Otherwise it hands over
    /// to a follower that has been better connected for a while (rule 4.11).
    pub(crate) fn switch_over_if_unfit(&mut self, reasons: &[MoveReason]) -> Option<RoleChange> {
        for reason in reasons.iter().filter(|it| it.cause() == Cause::Unfit) {
            if self.is_auto_switchover_blocked() {
                break;
            }
            if let MoveReason::BetterReach(node, text) = *reason {
                return self.switch_over_for_reach(node, text);
            }
            if successor::choose(&self.facts, &self.sync, None, false).is_ok() {
                // After a refusal, a later turn tries again.
                let _ = self.switch_over(reason.clone());
            }
        }
        None
    }

    /// Starts a switchover to a follower with restored data, which ranks above all other data and
    /// so needs no election (rule 2.11). If it fails, the leader steps down for that copy (rule 4.8).
    pub(crate) fn switch_over_to_restored(&mut self, successor: NodeId) {
        let initiator = SwitchoverInitiator::Leader(MoveReason::Restore(successor));
        self.begin_switchover(successor, initiator, ", which has restored data");
        self.broadcast_hold(self.facts.now());
    }

    fn switch_over_for_reach(&mut self, node: NodeId, reason: &'static str) -> Option<RoleChange> {
        let text = format!("{node} {reason}");
        self.report(EventKind::SwitchoverStep, self.facts.epochs.joined(), text.clone());
        let initiator = SwitchoverInitiator::Leader(MoveReason::BetterReach(node, reason));
        let result = self.start_switchover(Some(node), initiator);
        let is_conflict = matches!(result, Err((AdminResult::Conflict, _)));
        self.reach.record_attempt((!is_conflict).then_some(self.facts.now()));
        let (_, refusal) = result.err().filter(|_| !is_conflict)?;
        self.step_down_for_reach(node, &format!("{text}; {refusal}"))
    }

    /// Steps down for a better connected follower when a switchover is not possible. This node then
    /// ranks last for a while, even if it has more data, because other nodes could not replicate
    /// from its Redis. The election only passes over its copy if the other voters have every confirmed write.
    fn step_down_for_reach(&mut self, successor: NodeId, reason: &str) -> Option<RoleChange> {
        if !self.sync.may_step_down_for(&self.facts, successor, self.operations.is_restoring_file())
        {
            return None;
        }
        self.facts.orders.record_failed_promotion(self.facts.now());
        let reason = format!("in favour of {successor}: {reason}");
        Some(RoleChange::StepDown(Cause::BetterReach, reason, Some(successor), OldMaster::Deposed))
    }

    /// Whether no automatic switchover may start now: failovers are paused, one is running, or one
    /// has just failed.
    pub(crate) fn is_auto_switchover_blocked(&self) -> bool {
        self.pause.is_on()
            || self.role.switchover().is_some()
            || self.hold.is_backing_off(self.facts.now())
    }

    // --- The steps ---

    /// Continues the current switchover as far as possible.
    pub(crate) fn advance_switchover(&mut self) -> Option<RoleChange> {
        loop {
            let (now, before) = (self.facts.now(), self.role.switchover()?.step.clone());
            let rollback = matches!(before, SwitchoverStep::RollingBack(..));
            let change = match self.switchover_failure_reason(now).filter(|_| !rollback) {
                Some(reason) => self.roll_back_switchover(reason, false),
                None => self.take_switchover_step(&before, now),
            };
            if change.is_some() || self.role.switchover()?.step == before {
                return change;
            }
        }
    }

    fn take_switchover_step(&mut self, step: &SwitchoverStep, now: Time) -> Option<RoleChange> {
        match *step {
            SwitchoverStep::CheckingSuccessor => {
                let lag = self.check_successor_lag(now)?;
                return self.roll_back_switchover(format!("its Redis is {lag} bytes behind"), true);
            }
            SwitchoverStep::HoldingClients(ref missing) => {
                self.pause_writes_when_held(missing, now)
            }
            SwitchoverStep::PausingWrites => return self.advance_after_pause(now),
            SwitchoverStep::CatchingUp(offset, _) if self.poll_successor_offset(offset, now) => {
                self.role.set_switchover_step(SwitchoverStep::AwaitingEpoch);
            }
            SwitchoverStep::AwaitingEpoch => {
                self.try_begin_epoch(self.role.switchover()?.successor)?;
                self.send_master_order(RedisOrder::Detach);
                self.role.set_switchover_step(SwitchoverStep::Demoting);
            }
            SwitchoverStep::Demoting => {
                let offset = self.role.switchover_mut()?.order_result.take()?.ok()?.offset;
                self.role.set_switchover_step(SwitchoverStep::AwaitingFinalOffset(offset));
            }
            SwitchoverStep::AwaitingFinalOffset(offset)
                if self.poll_successor_offset(offset, now) =>
            {
                return self.transfer_leadership();
            }
            SwitchoverStep::RollingBack(rollback, since) => {
                return self.advance_rollback(rollback, since);
            }
            SwitchoverStep::CatchingUp(..) | SwitchoverStep::AwaitingFinalOffset(..) => {}
        }
        None
    }

    /// Why the switchover must be rolled back; `None` if it can continue.
    fn switchover_failure_reason(&self, now: Time) -> Option<String> {
        let switchover = self.role.switchover()?;
        if self.pause.is_on() {
            return Some(String::from("failovers were paused meanwhile"));
        }
        let (elapsed, settings) = (now.since(switchover.started_at), &self.facts.settings);
        if switchover.step != SwitchoverStep::CheckingSuccessor
            && elapsed >= settings.stretch(SWITCHOVER_TIMEOUT)
        {
            return Some(String::from("it took too long"));
        }
        let to = switchover.successor;
        if to != self.facts.settings.me {
            let same_run =
                self.facts.peer_copy(to).is_some_and(|it| it.info.run_id == switchover.run_id);
            if !same_run || !self.facts.is_reachable(to) {
                return Some(format!("{to} is no longer reachable, or its Redis has restarted"));
            }
        }
        if let Some(Err(error)) = &switchover.order_result {
            return Some(format!("the master does not accept commands: {error:?}"));
        }
        let late = |since: Time| now.since(since) >= settings.stretch(CATCH_UP_TIMEOUT);
        let probe_timeout = settings.stretch(SUCCESSOR_PROBE_TIMEOUT);
        let checking_for =
            |limit| switchover.step == SwitchoverStep::CheckingSuccessor && elapsed >= limit;
        Some(match switchover.step {
            _ if checking_for(probe_timeout + SUCCESSOR_SYNC_MARGIN) => {
                format!("the copy of {to} is not in sync")
            }
            _ if checking_for(probe_timeout) && !switchover.successor_probed => {
                format!("the Redis of {to} does not answer")
            }
            SwitchoverStep::CatchingUp(_, since) if late(since) => {
                format!("{to} did not catch up in time")
            }
            _ => return None,
        })
    }

    /// Step 1: probes how far the successor is behind. Its heartbeat is not used, because that
    /// offset may be half a second old. Returns the lag if the successor is too far behind.
    fn check_successor_lag(&mut self, now: Time) -> Option<u64> {
        let Switchover { redis, run_id, started_at, successor, .. } = *self.role.switchover()?;
        let master_offset = self.facts.master_copy()?.info.offset;
        let own = self.facts.local.info().filter(|_| redis == self.facts.settings.redis);
        let offset = match (own, self.facts.probed_since(redis, started_at)) {
            (Some(info), _) => info.offset,
            (None, Some(RedisState::Up(info))) if info.run_id == run_id => info.offset,
            (None, state) => {
                // If the probe has timed out, another one may still be answered in time.
                let is_silent = state == Some(RedisState::Silent);
                let since = if is_silent { now - SUCCESSOR_PROBE_INTERVAL } else { started_at };
                self.probe(redis, since);
                return None;
            }
        };
        let lag = master_offset.saturating_sub(offset);
        if lag > MAX_SUCCESSOR_LAG {
            return Some(lag);
        }
        self.role.switchover_mut()?.successor_probed = true;
        // A new replica is attached up to a second before the master sends it data.
        if self.facts.copies_by_node().any(|(node, copy)| node == successor && copy.in_sync) {
            self.broadcast_hold(now);
        } else {
            // Keep probing, so that the offset is recent when the successor is in sync.
            self.probe(redis, now - SUCCESSOR_PROBE_INTERVAL * 5);
        }
        None
    }

    /// Step 2: asks all reachable nodes to hold their clients, and holds the local ones.
    fn broadcast_hold(&mut self, now: Time) {
        let epoch = self.facts.epochs.joined();
        let mut others: BTreeSet<NodeId> = self.facts.reachable().map(|(node, ..)| node).collect();
        if self.role.switchover().is_some_and(|it| it.needs_all_held(&self.facts)) {
            // A follower passes the lease on to the nodes that it hears.
            let heard = self.facts.heartbeats().flat_map(|(_, _, it)| &it.heard_peers);
            others.extend(heard.map(|it| it.node).filter(|node| *node != self.facts.settings.me));
        }
        let hold = Hold { epoch, hold: true };
        others.iter().for_each(|node| self.send(*node, Message::Hold(hold)));
        if let Some(switchover) = self.role.switchover_mut() {
            switchover.started_at = now;
            switchover.step = SwitchoverStep::HoldingClients(others.clone());
            switchover.held_peers = others;
        }
        self.report_phase(Phase::Hold);
        if let Some(leadership) = self.facts.leadership() {
            self.open_route(leadership);
        }
    }

    /// Records that a peer holds its clients.
    pub(crate) fn record_held(&mut self, from: NodeId, epoch: Epoch) {
        let joined = self.facts.epochs.joined();
        if let Some(Switchover { step: SwitchoverStep::HoldingClients(missing), .. }) =
            self.role.switchover_mut()
            && epoch == joined
        {
            missing.remove(&from);
        }
    }

    /// Step 3: pauses writes on the master, once all nodes hold their clients or the wait for them
    /// has timed out.
    fn pause_writes_when_held(&mut self, missing: &BTreeSet<NodeId>, now: Time) {
        let late = self.role.switchover().is_some_and(|switchover| {
            !switchover.needs_all_held(&self.facts)
                && now.since(switchover.started_at) >= self.facts.settings.stretch(HOLD_ACK_TIMEOUT)
        });
        if !self.routing.is_applied() {
            return;
        }
        self.mark_sessions_held();
        if missing.is_empty() || late {
            let ms = self.facts.settings.stretch(SWITCHOVER_PAUSE).as_millis() as u32;
            self.send_master_order(RedisOrder::PauseWrites { ms });
            self.role.set_switchover_step(SwitchoverStep::PausingWrites);
        }
    }

    /// Once writes are paused, starts to wait for the successor to reach the master's offset.
    /// A successor with restored data takes over at once.
    fn advance_after_pause(&mut self, now: Time) -> Option<RoleChange> {
        let switchover = self.role.switchover_mut()?;
        let offset = switchover.order_result.as_ref()?.as_ref().ok()?.offset;
        if switchover.is_for_restore() {
            if self.facts.peer_copy(switchover.successor).is_some_and(|it| it.info.is_attached()) {
                let reason = String::from("it has given up the restored data");
                return self.roll_back_switchover(reason, false);
            }
            // A node that has returned since the request to hold may have got a lease.
            let has_returned =
                self.facts.reachable().any(|(node, ..)| !switchover.held_peers.contains(&node));
            if has_returned && switchover.needs_all_held(&self.facts) {
                self.broadcast_hold(now);
                return None;
            }
            // With `--sync-replicas` the transfer waits until the members have stored the epoch.
            // The result stays, so that the next tick tries again.
            return self.transfer_leadership();
        }
        (switchover.step, switchover.order_result) =
            (SwitchoverStep::CatchingUp(offset, now), None);
        // With `--sync-replicas` the members must store the next epoch first. Announce it now,
        // while the successor catches up.
        let successor = switchover.successor;
        self.try_begin_epoch(successor);
        self.probe_successor(now);
        None
    }

    /// Whether the successor's Redis has reached this offset. If not, probes it again.
    fn poll_successor_offset(&mut self, offset: u64, now: Time) -> bool {
        let Some(switchover) = self.role.switchover() else { return false };
        let (redis, run_id) = (switchover.redis, switchover.run_id);
        let replid = self.facts.master().map(|master| master.replid);
        // Offsets of another stream are not comparable: a Redis that followed another master a
        // moment ago may have a higher offset in that stream.
        let reached = |info: &ReplicationInfo| {
            info.run_id == run_id && Some(info.replid) == replid && info.offset >= offset
        };
        let probed =
            matches!(self.facts.probed_state(redis), Some(RedisState::Up(info)) if reached(&info));
        let own = redis == self.facts.settings.redis
            && self.facts.local.info().is_some_and(|info| reached(&info));
        if probed || own {
            return true;
        }
        self.probe_successor(now);
        false
    }

    fn probe_successor(&mut self, now: Time) {
        if let Some(redis) = self.role.switchover().map(|switchover| switchover.redis)
            && redis != self.facts.settings.redis
        {
            self.probe(redis, now);
        }
    }

    /// Step 4: transfers the leadership and steps down. No timeout undoes this, because the
    /// successor may already accept writes.
    fn transfer_leadership(&mut self) -> Option<RoleChange> {
        let (leadership, switchover) = self.facts.leadership().zip(self.role.switchover())?;
        let Switchover { successor, redis, run_id, .. } = *switchover;
        let is_for_restore = switchover.is_for_restore();
        let is_for_volume =
            matches!(switchover.initiator, SwitchoverInitiator::Leader(MoveReason::CannotRecord));
        let (cause, motive) = match &switchover.initiator {
            SwitchoverInitiator::Leader(it) => (it.cause(), format!("{}, and ", it.describe())),
            _ => (Cause::Planned, String::new()),
        };
        let epoch = self.try_begin_epoch(successor)?;
        if epoch >= Epoch::MAX {
            return self.roll_back_switchover(String::from("no epoch is left"), false);
        }
        let master = Master { addr: redis, run_id, ..leadership.master };
        let transfer = self.send_transfer(successor, epoch, master)?;
        if is_for_volume {
            self.recorder.record_switchover(&self.facts);
        }
        if is_for_restore {
            let reason = format!("{successor} has restored data");
            return Some(RoleChange::HandOver(
                cause,
                reason,
                successor,
                transfer,
                OldMaster::Deposed,
            ));
        }
        let reason = format!("{motive}hands the leadership to {successor}, which has every byte");
        Some(RoleChange::HandOver(cause, reason, successor, transfer, OldMaster::HandedOver))
    }

    /// Sends the master an order whose result the switchover waits for.
    fn send_master_order(&mut self, order: RedisOrder) {
        let (id, now) = (self.order_master(order), self.facts.now());
        if let Some(it) = self.role.switchover_mut() {
            (it.pending_order, it.order_result, it.order_sent_at) = (id, None, now);
        }
        if self.facts.has_local_master() {
            self.facts.orders.record_switchover_order(order);
        }
    }

    // --- Rolling back ---

    /// Aborts the switchover before the transfer. If the master may have been demoted,
    /// [`Election::advance_rollback`] promotes it again. `is_lagging` says that the successor is too
    /// far behind.
    fn roll_back_switchover(&mut self, reason: String, is_lagging: bool) -> Option<RoleChange> {
        let demoted = self.role.switchover_may_have_demoted();
        let now = self.facts.now();
        let epoch = self.facts.epochs.joined();
        let switchover = self.role.switchover_mut()?;
        let (needs_resume, result) = match switchover.step {
            SwitchoverStep::CheckingSuccessor => (false, AdminResult::Ineligible),
            SwitchoverStep::HoldingClients(_) => (false, AdminResult::Failed),
            _ => (true, AdminResult::Failed),
        };
        let Switchover { successor, run_id, .. } = *switchover;
        let initiator = switchover.initiator.clone();
        let is_for_reach =
            matches!(initiator, SwitchoverInitiator::Leader(MoveReason::BetterReach(..)));
        let rollback = Rollback { needs_promote: demoted, needs_resume, tried_at: None };
        switchover.step = SwitchoverStep::RollingBack(rollback, now);
        (switchover.pending_order, switchover.order_result) = (None, None);
        if !demoted {
            // The result is not waited for. If the order is lost, the pause of writes ends by
            // itself.
            if needs_resume {
                self.send_master_order(RedisOrder::ResumeWrites);
            }
            self.end_switchover();
        }
        let text = format!("the switchover to {successor} was undone: {reason}");
        self.report(EventKind::SwitchoverRolledBack, epoch, text.clone());
        self.notify_initiator(initiator, result, text);
        self.hold.record_failure(now);
        // If the switchover to a better connected node fails, the leader may step down instead.
        // That discards the writes that the successor lacks, which is not justified if the
        // successor has died or is merely slow.
        let successor_present = self.facts.is_reachable(successor)
            && self.facts.redis_run_of(successor).is_some_and(|(_, run)| run == run_id);
        let slow = is_lagging && self.reach.is_receiving_data(&self.facts, successor);
        if is_for_reach && !self.pause.is_on() && !demoted && successor_present && !slow {
            return self.step_down_for_reach(successor, "it could not be handed the leadership");
        }
        None
    }

    /// Reports a failed switchover to the node or operator that requested it. A success needs no
    /// message, because the new leadership shows it.
    pub(crate) fn notify_initiator(
        &mut self,
        initiator: SwitchoverInitiator,
        result: AdminResult,
        reason: String,
    ) {
        match initiator {
            SwitchoverInitiator::Leader(_) => {}
            SwitchoverInitiator::Admin => {
                let me = self.facts.settings.me;
                self.pending_switchovers.record_result(me, None, result, &reason);
            }
            SwitchoverInitiator::Peer(node, epoch) => {
                let response = SwitchoverResponse { epoch, result, reason };
                self.send(node, Message::SwitchoverResponse(response));
            }
        }
    }

    /// Promotes the master again and resumes its writes, with retries. Steps down if that fails.
    fn advance_rollback(&mut self, rollback: Rollback, since: Time) -> Option<RoleChange> {
        let (now, switchover) = (self.facts.now(), self.role.switchover_mut()?);
        let outcome = switchover.order_result.take();
        let (order_pending, duration) =
            (switchover.pending_order.is_some(), now.since(switchover.order_sent_at));
        let mut remaining = rollback;
        match outcome {
            Some(Ok(_)) if remaining.needs_promote => {
                (remaining.needs_promote, remaining.tried_at) = (false, None)
            }
            // A failed `CLIENT UNPAUSE` is not repeated, because the pause ends by itself.
            Some(_) if !remaining.needs_promote => remaining.needs_resume = false,
            _ => {}
        }
        if rollback.needs_promote && !remaining.needs_promote {
            self.report(EventKind::Promoted { duration }, self.facts.epochs.joined(), "");
        }
        let is_late = now.since(since) >= ROLLBACK_TIMEOUT;
        if !remaining.needs_promote && (!remaining.needs_resume || is_late) {
            self.role.set_switchover_step(SwitchoverStep::RollingBack(remaining, since));
            self.facts.refresh_master_replid();
            if !self.is_holding_for_replicas() {
                self.end_switchover();
            }
            return None;
        }
        if is_late {
            let reason = String::from("the master cannot be promoted again");
            return Some(RoleChange::StepDown(Cause::RedisLost, reason, None, OldMaster::Closed));
        }
        let is_due = remaining.tried_at.is_none_or(|at| now.since(at) >= ROLLBACK_RETRY_INTERVAL);
        if is_due && !order_pending {
            remaining.tried_at = Some(now);
            let order = match remaining.needs_promote {
                true => RedisOrder::Promote { was_empty: false },
                false => RedisOrder::ResumeWrites,
            };
            self.send_master_order(order);
        }
        self.role.set_switchover_step(SwitchoverStep::RollingBack(remaining, since));
        None
    }

    /// Ends the switchover without a new master, and releases the clients on all nodes.
    fn end_switchover(&mut self) {
        let epoch = self.facts.epochs.joined();
        let Some((leader, leadership)) = self.role.leader_mut().zip(self.facts.leadership()) else {
            return;
        };
        if let Some(switchover) = leader.switchover.take() {
            let hold = Hold { epoch, hold: false };
            switchover.held_peers.iter().for_each(|node| self.send(*node, Message::Hold(hold)));
        }
        self.open_route(leadership);
    }
}

impl Role {
    pub(crate) fn switchover(&self) -> Option<&Switchover> {
        self.leader()?.switchover.as_ref()
    }

    fn switchover_mut(&mut self) -> Option<&mut Switchover> {
        self.leader_mut()?.switchover.as_mut()
    }

    fn set_switchover_step(&mut self, step: SwitchoverStep) {
        if let Some(switchover) = self.switchover_mut() {
            switchover.step = step;
        }
    }

    /// Records the result of an order if the switchover was waiting for it, and returns when that
    /// order was sent.
    pub(crate) fn record_switchover_order_done(
        &mut self,
        id: u64,
        result: &Result<ReplicationInfo, OrderError>,
    ) -> Option<Time> {
        let switchover = self.switchover_mut().filter(|it| it.pending_order == Some(id))?;
        (switchover.pending_order, switchover.order_result) = (None, Some(result.clone()));
        Some(switchover.order_sent_at)
    }

    /// When the hold of the running switchover ends by itself; `None` before it holds clients.
    pub(crate) fn switchover_hold_deadline(&self, settings: &Settings) -> Option<Time> {
        self.switchover()
            .filter(|switchover| switchover.step != SwitchoverStep::CheckingSuccessor)
            .map(|switchover| switchover.started_at + settings.stretch(MAX_HOLD))
    }

    /// Whether the running switchover has ordered the master to detach, and has not undone that.
    pub(crate) fn switchover_may_have_demoted(&self) -> bool {
        self.switchover().is_some_and(|switchover| match &switchover.step {
            SwitchoverStep::Demoting | SwitchoverStep::AwaitingFinalOffset(..) => true,
            SwitchoverStep::RollingBack(rollback, _) => rollback.needs_promote,
            SwitchoverStep::CheckingSuccessor
            | SwitchoverStep::HoldingClients(_)
            | SwitchoverStep::PausingWrites
            | SwitchoverStep::CatchingUp(..)
            | SwitchoverStep::AwaitingEpoch => false,
        })
    }

    /// When the current step of the switchover times out or is repeated.
    pub(crate) fn switchover_deadline(&self, facts: &Facts) -> Option<Time> {
        let (switchover, settings) = (self.switchover()?, &facts.settings);
        Some(match &switchover.step {
            SwitchoverStep::CheckingSuccessor => facts.now() + SUCCESSOR_PROBE_INTERVAL,
            SwitchoverStep::HoldingClients(_) => {
                switchover.started_at + settings.stretch(HOLD_ACK_TIMEOUT)
            }
            SwitchoverStep::CatchingUp(_, since) => *since + settings.stretch(CATCH_UP_TIMEOUT),
            SwitchoverStep::PausingWrites
            | SwitchoverStep::AwaitingEpoch
            | SwitchoverStep::Demoting
            | SwitchoverStep::AwaitingFinalOffset(_) => {
                switchover.started_at + settings.stretch(SWITCHOVER_TIMEOUT)
            }
            SwitchoverStep::RollingBack(rollback, since) => match rollback.tried_at {
                Some(tried_at) if switchover.pending_order.is_none() => {
                    tried_at + ROLLBACK_RETRY_INTERVAL
                }
                _ => *since + ROLLBACK_TIMEOUT,
            },
        })
    }
}

impl Switchover {
    /// Restored data takes over before the old master is detached, so with a quorum no node may be left
    /// with a lease for that master.
    fn needs_all_held(&self, facts: &Facts) -> bool {
        self.is_for_restore() && facts.needs_quorum()
    }

    fn is_for_restore(&self) -> bool {
        matches!(self.initiator, SwitchoverInitiator::Leader(MoveReason::Restore(_)))
    }

    /// The current step and the leader's reason, for the status.
    pub(crate) fn describe(&self) -> String {
        let step = match self.step {
            SwitchoverStep::CheckingSuccessor => "checking its copy",
            SwitchoverStep::HoldingClients(_) => "clients are being held",
            SwitchoverStep::PausingWrites => "writes are being paused",
            SwitchoverStep::CatchingUp(..) | SwitchoverStep::AwaitingFinalOffset(..) => {
                "waiting for its offset"
            }
            SwitchoverStep::AwaitingEpoch => "the members store the next epoch",
            SwitchoverStep::Demoting => "the old master is being detached",
            SwitchoverStep::RollingBack(..) => "it is being undone",
        };
        let reason = match &self.initiator {
            SwitchoverInitiator::Leader(it) => format!(", because this node {}", it.describe()),
            _ => String::new(),
        };
        format!("the master moves to {}{reason}: {step}", self.successor)
    }
}
