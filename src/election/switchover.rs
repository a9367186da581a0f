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
use alloc::vec::Vec;

use crate::frame::{Heartbeat, Hold, TransferLeadership};
use crate::journal_events::{EventKind, Phase};
use crate::ranking::{CandidateRank, peer_rank};
use crate::timers::{
    CATCH_UP_TIMEOUT, HOLD_ACK_TIMEOUT, ROLLBACK_RETRY_INTERVAL, ROLLBACK_TIMEOUT,
    SUCCESSOR_PROBE_INTERVAL, SUCCESSOR_PROBE_TIMEOUT, SUCCESSOR_SYNC_TIMEOUT, SWITCHOVER_PAUSE_MS,
    SWITCHOVER_TIMEOUT,
};
use crate::{
    Action, AdminResult, Cause, DataCopy, Election, Epoch, Master, Message, NodeId, OrderError,
    RedisAddr, RedisOrder, RedisRole, RedisState, ReplicationInfo, RunId, Target, Term, Time,
};

/// How many bytes the successor may be behind when the other nodes are asked to hold their clients.
const MAX_SUCCESSOR_LAG: u64 = 1 << 20;

/// A running switchover.
#[derive(Debug)]
pub(crate) struct Switchover {
    pub(crate) successor: NodeId,
    redis: RedisAddr,
    run_id: RunId,
    initiator: SwitchoverInitiator,
    /// The successor has restored data, so it need not catch up with the master (rule 2.11).
    replaces_data: bool,
    /// When the switchover began. It is set again when the clients are held, and the later
    /// deadlines count from then.
    started_at: Time,
    step: SwitchoverStep,
    /// The nodes that were asked to hold their clients.
    held_peers: BTreeSet<NodeId>,
    /// The successor's Redis has reported its offset.
    successor_probed: bool,
    /// The successor was more than [`MAX_SUCCESSOR_LAG`] behind.
    successor_lagging: bool,
    /// The id of the unanswered order to the master.
    pending_order: Option<u64>,
    /// When the last order to the master was sent.
    order_sent_at: Time,
    order_result: Option<Result<ReplicationInfo, OrderError>>,
}

/// Who started a switchover, and so has to be told if it fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SwitchoverInitiator {
    /// The leader itself, for example because it is stopping.
    Automatic,
    /// An operator, through this node.
    Admin,
    /// An operator, through another node. The fields are the follower that forwarded the request,
    /// and the epoch in that request.
    Peer(NodeId, Epoch),
    /// The leader, because the successor is better connected (rule 4.11). If the switchover fails,
    /// the leader may step down instead.
    BetterReach,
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
    /// Detaching the master. It does not follow the successor yet: if the successor failed with a
    /// byte missing, the master would receive a full copy that is older than its own.
    Demoting,
    /// Waiting for the successor to reach the detached master's final offset. The fields are that
    /// offset and the start of the wait.
    AwaitingFinalOffset(u64, Time),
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

/// A node that could take over, with the facts by which the leader chooses.
struct EligibleSuccessor {
    rank: CandidateRank,
    /// The node's Redis is attached to the master but not yet in sync. The switchover would have to
    /// wait for that.
    awaiting_sync: bool,
    start_age_ms: u64,
}

impl EligibleSuccessor {
    fn has_low_priority(&self) -> bool {
        self.rank.priority == 0
    }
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
        let conflict = |text: String| Err((AdminResult::Conflict, text));
        if self.pause.is_on() {
            return conflict(String::from("failovers are paused: run `redis-hive resume` first"));
        }
        let Some(leader) = self.role.leader() else {
            return conflict(format!("{} is not the leader", self.settings.me));
        };
        if leader.switchover.is_some() {
            return conflict(String::from("another switchover is in progress"));
        }
        if leader.rivals.any() {
            return conflict(String::from(
                "there is another leader: one of the two steps down first",
            ));
        }
        let master_role = self.master_copy().map(|copy| copy.info.role);
        if master_role != Some(RedisRole::Master) || !self.is_master_responsive() {
            return conflict(String::from("the master does not answer, or is busy with a script"));
        }
        let to = self
            .choose_successor(to, initiator)
            .map_err(|reason| (AdminResult::Ineligible, reason))?;
        let Some((redis, run_id)) = self.redis_run_of(to) else {
            return Err((AdminResult::Ineligible, format!("the Redis of {to} does not answer")));
        };
        let switchover = Switchover::new(to, redis, run_id, initiator, self.now());
        if let Some(leader) = self.role.leader_mut() {
            leader.switchover = Some(switchover);
        }
        // The next tick takes the first step. Without this request it might not come before the
        // next heartbeat.
        self.clock.tick_requested = true;
        let description = format!("the master moves to {to}{}", self.describe_version_risk(to));
        self.report_phase(Phase::Prepare);
        self.report(EventKind::SwitchoverStep, self.epochs.joined, description);
        Ok(())
    }

    /// Makes a leader that has `--priority 0`, cannot confirm writes, or has a failing volume, hand
    /// over as soon as another eligible node is in sync (rules 2.6, 8.3, 9.7).
    pub(crate) fn switch_over_if_unfit(&mut self) {
        let own = self
            .leadership()
            .is_some_and(|leadership| leadership.master.addr == self.settings.redis);
        let unfit =
            self.settings.priority == 0 || self.cannot_confirm_writes() || self.is_volume_failing();
        if !unfit || !own || self.is_auto_switchover_blocked() {
            return;
        }
        if let Ok(to) = self.choose_successor(None, SwitchoverInitiator::Automatic)
            && self.start_switchover(Some(to), SwitchoverInitiator::Automatic).is_err()
        {
            self.hold.record_failure(self.now());
        }
    }

    /// Starts a switchover to a follower with restored data, which ranks above all other data and
    /// so needs no election (rule 2.11). Returns whether it has started. If this is not possible,
    /// the leader steps down for that copy (rule 4.8).
    pub(crate) fn switch_over_to_restored(&mut self) -> bool {
        if self.is_acting_leader()
            || !self.is_master_responsive()
            || self.is_auto_switchover_blocked()
        {
            return false;
        }
        let Some(successor) = self.find_restored_peer() else { return false };
        let Some((redis, run_id)) = self.redis_run_of(successor) else { return false };
        let switchover = Switchover {
            replaces_data: true,
            ..Switchover::new(successor, redis, run_id, SwitchoverInitiator::Automatic, self.now())
        };
        if let Some(leader) = self.role.leader_mut() {
            leader.switchover = Some(switchover);
        }
        let description = format!("the master moves to {successor}, which has restored data");
        self.report(EventKind::SwitchoverStep, self.epochs.joined, description);
        self.broadcast_hold(self.now());
        true
    }

    /// A follower whose detached copy outranks the master's because it comes from a later restore.
    fn find_restored_peer(&self) -> Option<NodeId> {
        let restores = |term: Option<Term>| term.unwrap_or_default().restores;
        let master = self.master_copy()?;
        let is_newer = |copy: DataCopy| {
            copy.is_complete()
                && copy.is_running()
                && copy.info.is_detached()
                && restores(copy.term) > restores(master.term)
                && self.ranking().compare(&copy, &master).is_gt()
        };
        let mut heartbeats = self.peers.reachable(self.now());
        let found = heartbeats.find(|(node, _, heartbeat)| {
            heartbeat.copy.is_some_and(is_newer)
                && self.successor_objection(*node, heartbeat).is_none()
        });
        found.map(|(node, _, _)| node).filter(|_| self.ranks_by_term())
    }

    /// Whether no automatic switchover may start now: failovers are paused, one is running, or one
    /// has just failed.
    pub(crate) fn is_auto_switchover_blocked(&self) -> bool {
        self.pause.is_on()
            || self.switchover().is_some()
            || self.hold.retry_at.is_some_and(|at| self.now() < at)
    }

    // --- Choosing the successor ---

    /// Checks the requested successor, or chooses one. The choice prefers the oldest Redis version,
    /// from which all others can replicate. Then it prefers the node that started last, which a
    /// rolling update has already replaced, and then the better candidate.
    ///
    /// # Errors
    ///
    /// Why no node, or not the requested one, can take over.
    fn choose_successor(
        &self,
        to: Option<NodeId>,
        initiator: SwitchoverInitiator,
    ) -> Result<NodeId, String> {
        if let Some(to) = to {
            let low_priority = self.check_eligibility(to)?.has_low_priority();
            // If the leader itself chose this successor, it has already considered the priority.
            let by_operator =
                matches!(initiator, SwitchoverInitiator::Admin | SwitchoverInitiator::Peer(..));
            if low_priority && by_operator {
                return Err(format!("{to} is a standby (priority 0)"));
            }
            return Ok(to);
        }
        let now = self.now();
        let mut reasons = Vec::new();
        let mut eligible = Vec::new();
        let me = [self.settings.me];
        let others = self.peers.heartbeats(now).map(|(node, _, _)| node);
        for node in others.chain(me.into_iter().filter(|_| self.is_acting_leader())) {
            match self.check_eligibility(node) {
                Ok(candidate) if candidate.has_low_priority() && !self.shutdown.requested => {
                    reasons.push(format!("{node} is a standby (priority 0)"));
                }
                Ok(candidate) => eligible.push(candidate),
                Err(reason) => reasons.push(reason),
            }
        }
        let key = |eligible: &EligibleSuccessor| {
            let version = eligible.rank.copy.map(|copy| copy.info.version);
            (eligible.has_low_priority(), eligible.awaiting_sync, version, eligible.start_age_ms)
        };
        let order = |a: &&EligibleSuccessor, b: &&EligibleSuccessor| {
            key(a).cmp(&key(b)).then_with(|| self.compare_ranks(&self.ranking(), &b.rank, &a.rank))
        };
        match eligible.iter().min_by(order) {
            Some(best) => Ok(best.rank.node),
            None if reasons.is_empty() => Err(String::from("no other node is reachable")),
            None => Err(format!("no node can take over: {}", reasons.join("; "))),
        }
    }

    /// Checks that `node` can take over as the master, or returns why it cannot.
    fn check_eligibility(&self, node: NodeId) -> Result<EligibleSuccessor, String> {
        if node == self.settings.me {
            return self.check_own_eligibility();
        }
        let now = self.now();
        let Some(heartbeat) = self.peers.heartbeat(node, now) else {
            return Err(format!("{node} is not heard"));
        };
        if let Some(reason) = self.successor_objection(node, heartbeat) {
            return Err(reason);
        }
        let master = self.leadership().map(|leadership| leadership.master.addr);
        let Some(copy) = heartbeat.copy.filter(|copy| copy.is_complete()) else {
            return Err(format!("{node} has no complete copy"));
        };
        let attached = copy.info.link_up && copy.info.upstream == master;
        if !(copy.in_sync || attached) {
            return Err(format!("the copy of {node} is not in sync"));
        }
        if heartbeat.volume.as_ref().is_some_and(|volume| !volume.recorded)
            && !ablated!(self, volume_unrecorded_successor)
        {
            return Err(format!("the copy of {node} is not on its volume yet"));
        }
        Ok(EligibleSuccessor {
            rank: peer_rank(node, heartbeat),
            awaiting_sync: !copy.in_sync,
            start_age_ms: heartbeat.start_age_ms,
        })
    }

    /// Why this peer cannot take over, apart from the state of its copy; `None` if it can.
    fn successor_objection(&self, node: NodeId, heartbeat: &Heartbeat) -> Option<String> {
        if !self.peers.is_reachable(node, self.now()) {
            return Some(format!("{node} does not hear this node"));
        }
        // A peer whose Redis refuses replicas may still take over if every other Redis refuses them
        // too. It sets `failed_promotion` only while a better Redis exists, so both flags are
        // checked.
        if heartbeat.reports_unreachable(node) && heartbeat.failed_promotion {
            return Some(format!("other nodes cannot use the Redis of {node}"));
        }
        if self.sync.enabled && heartbeat.sync.lost_until.is_some() {
            return Some(format!("the copy of {node} does not count yet"));
        }
        if self.sync.enabled && !self.is_listed_by_all(&heartbeat.membership.name) {
            return Some(format!("{node} is not in the --members of all nodes"));
        }
        if self.has_conflicting_members(heartbeat) {
            return Some(format!(
                "{node} has --members or a --quorum that conflict with this node's"
            ));
        }
        if let Some(reason) = ineligibility_reason(heartbeat) {
            return Some(format!("{node} {reason}"));
        }
        let master = self.leadership().map(|leadership| leadership.master.addr);
        if heartbeat.redis.is_some() && heartbeat.redis == master {
            return Some(format!("the Redis of {node} is already the master"));
        }
        let own_leader = self.leadership().map(|leadership| (leadership.leader, leadership.epoch));
        if heartbeat
            .following
            .map(|following| (following.leadership.leader, following.leadership.epoch))
            != own_leader
        {
            return Some(format!("{node} does not follow this leader"));
        }
        None
    }

    /// Checks that this leader can move the master to its own Redis. That is only possible for an
    /// acting leader, whose master is the Redis of another node.
    fn check_own_eligibility(&self) -> Result<EligibleSuccessor, String> {
        let me = self.settings.me;
        if !self.is_acting_leader() {
            return Err(format!("{me} is already the leader"));
        }
        let rank = self.own_rank();
        if rank.cannot_promote || rank.stopping || rank.copy.is_none_or(|copy| !copy.in_sync) {
            return Err(format!("the copy of {me} is not in sync"));
        }
        if self.is_unrecorded() {
            return Err(format!("the copy of {me} is not on its volume yet"));
        }
        let start_age_ms = self.now().since(self.clock.started_at).as_millis() as u64;
        Ok(EligibleSuccessor { rank, awaiting_sync: false, start_age_ms })
    }

    fn redis_run_of(&self, node: NodeId) -> Option<(RedisAddr, RunId)> {
        if node == self.settings.me {
            return Some((self.settings.redis, self.local.run_id()?));
        }
        let heartbeat = self.peers.heartbeat(node, self.now())?;
        Some((heartbeat.redis?, heartbeat.copy?.info.run_id))
    }

    // --- The steps ---

    /// Continues the current switchover as far as possible. Returns `true` if this node is no
    /// longer the leader.
    pub(crate) fn advance_switchover(&mut self) -> bool {
        loop {
            let now = self.now();
            let Some(switchover) = self.switchover() else {
                return !self.role.is_leader();
            };
            let before = switchover.step.clone();
            let rollback = matches!(before, SwitchoverStep::RollingBack(..));
            if !rollback && let Some(reason) = self.switchover_failure_reason(now) {
                self.roll_back_switchover(reason);
                continue;
            }
            match before.clone() {
                SwitchoverStep::CheckingSuccessor => self.check_successor_lag(now),
                SwitchoverStep::HoldingClients(missing) => {
                    self.pause_writes_when_held(&missing, now)
                }
                SwitchoverStep::PausingWrites => {
                    if self.advance_after_pause(now) {
                        return true;
                    }
                }
                SwitchoverStep::CatchingUp(offset, _)
                    if self.poll_successor_offset(offset, now) =>
                {
                    self.send_master_order(RedisOrder::Detach);
                    self.set_switchover_step(SwitchoverStep::Demoting);
                }
                SwitchoverStep::Demoting => self.advance_after_demotion(now),
                SwitchoverStep::AwaitingFinalOffset(offset, _)
                    if self.poll_ready_to_transfer(offset, now) =>
                {
                    self.transfer_leadership();
                    return true;
                }
                SwitchoverStep::RollingBack(rollback, since) => {
                    if self.advance_rollback(rollback, since, now) {
                        return true;
                    }
                }
                SwitchoverStep::CatchingUp(..) | SwitchoverStep::AwaitingFinalOffset(..) => {}
            }
            if self.switchover().is_some_and(|switchover| switchover.step == before) {
                return false;
            }
        }
    }

    /// Why the switchover must be rolled back; `None` if it can continue.
    fn switchover_failure_reason(&self, now: Time) -> Option<String> {
        let switchover = self.switchover()?;
        if self.pause.is_on() {
            return Some(String::from("failovers were paused meanwhile"));
        }
        if switchover.step != SwitchoverStep::CheckingSuccessor
            && now.since(switchover.started_at) >= SWITCHOVER_TIMEOUT
        {
            return Some(String::from("it took too long"));
        }
        let to = switchover.successor;
        if to != self.settings.me {
            let heartbeat = self.peers.heartbeat(to, now);
            let same_run = heartbeat.is_some_and(|heartbeat| {
                heartbeat.copy.is_some_and(|copy| copy.info.run_id == switchover.run_id)
            });
            if !same_run || !self.peers.is_reachable(to, now) {
                return Some(format!("{to} is no longer reachable, or its Redis has restarted"));
            }
        }
        if let Some(Err(error)) = &switchover.order_result {
            return Some(format!("the master does not accept commands: {error:?}"));
        }
        let late = |since: Time| now.since(since) >= CATCH_UP_TIMEOUT;
        match switchover.step {
            SwitchoverStep::CheckingSuccessor
                if now.since(switchover.started_at) >= SUCCESSOR_SYNC_TIMEOUT =>
            {
                Some(format!("the copy of {to} is not in sync"))
            }
            SwitchoverStep::CheckingSuccessor
                if now.since(switchover.started_at) >= SUCCESSOR_PROBE_TIMEOUT
                    && !switchover.successor_probed =>
            {
                Some(format!("the Redis of {to} does not answer"))
            }
            SwitchoverStep::CatchingUp(_, since) if late(since) => {
                Some(format!("{to} did not catch up in time"))
            }
            SwitchoverStep::AwaitingFinalOffset(_, since) if late(since) => {
                Some(format!("{to} did not receive the last bytes in time"))
            }
            _ => None,
        }
    }

    /// Step 1: probes how far the successor is behind. Its heartbeat is not used, because that
    /// offset may be half a second old.
    fn check_successor_lag(&mut self, now: Time) {
        let Some(switchover) = self.switchover() else { return };
        let (redis, run_id, started_at) =
            (switchover.redis, switchover.run_id, switchover.started_at);
        let Some(master_offset) = self.master_copy().map(|copy| copy.info.offset) else { return };
        let own = self.local.info().filter(|_| redis == self.settings.redis);
        let probed = self.probes.fresh(redis, now).filter(|probe| probe.sent_at >= started_at);
        let offset = match (own, probed.map(|probe| probe.state)) {
            (Some(info), _) => info.offset,
            (None, Some(RedisState::Up(info))) if info.run_id == run_id => info.offset,
            // The probe timed out. Another one may still be answered in time.
            (None, Some(RedisState::Silent)) => {
                self.probe(redis, now - SUCCESSOR_PROBE_INTERVAL);
                return;
            }
            _ => {
                self.probe(redis, started_at);
                return;
            }
        };
        let lag = master_offset.saturating_sub(offset);
        if lag > MAX_SUCCESSOR_LAG {
            if let Some(switchover) = self.switchover_mut() {
                switchover.successor_lagging = true;
            }
            return self.roll_back_switchover(format!("its Redis is {lag} bytes behind"));
        }
        if let Some(switchover) = self.switchover_mut() {
            switchover.successor_probed = true;
        }
        if self.is_successor_in_sync() {
            return self.broadcast_hold(now);
        }
        // Keep probing, so that the offset is recent when the successor is in sync.
        self.probe(redis, now - SUCCESSOR_PROBE_INTERVAL * 5);
    }

    /// Whether the successor's copy is in sync. A new replica is attached up to a second before the
    /// master sends it data.
    fn is_successor_in_sync(&self) -> bool {
        let Some(successor) = self.switchover().map(|switchover| switchover.successor) else {
            return false;
        };
        let copy = match successor == self.settings.me {
            true => self.local.copy(),
            false => {
                self.peers.heartbeat(successor, self.now()).and_then(|heartbeat| heartbeat.copy)
            }
        };
        copy.is_some_and(|copy| copy.in_sync)
    }

    /// Step 2: asks all reachable nodes to hold their clients, and holds the local ones.
    fn broadcast_hold(&mut self, now: Time) {
        let epoch = self.epochs.joined;
        let others: BTreeSet<NodeId> = self.peers.reachable(now).map(|(node, _, _)| node).collect();
        let hold = Hold { epoch, hold: true };
        others.iter().for_each(|node| self.send(*node, Message::Hold(hold)));
        if let Some(switchover) = self.switchover_mut() {
            switchover.started_at = now;
            switchover.step = SwitchoverStep::HoldingClients(others.clone());
            switchover.held_peers = others;
        }
        self.report_phase(Phase::Hold);
        if let Some(leadership) = self.leadership() {
            self.open_route(leadership);
        }
    }

    /// Records that a peer holds its clients.
    pub(crate) fn record_held(&mut self, from: NodeId, epoch: Epoch) {
        let joined = self.epochs.joined;
        if let Some(Switchover { step: SwitchoverStep::HoldingClients(missing), .. }) =
            self.switchover_mut()
            && epoch == joined
        {
            missing.remove(&from);
        }
    }

    /// Step 3: pauses writes on the master, once all nodes hold their clients or the wait for them
    /// has timed out. Restored data takes over before the old master is detached, so then no node may
    /// be left with a lease for that master.
    fn pause_writes_when_held(&mut self, missing: &BTreeSet<NodeId>, now: Time) {
        let late = self.switchover().is_some_and(|switchover| {
            let needs_all = switchover.replaces_data && self.needs_quorum();
            !needs_all && now.since(switchover.started_at) >= HOLD_ACK_TIMEOUT
        });
        if !self.routing.is_applied() {
            return;
        }
        self.mark_sessions_held();
        if missing.is_empty() || late {
            self.send_master_order(RedisOrder::PauseWrites { ms: SWITCHOVER_PAUSE_MS });
            self.set_switchover_step(SwitchoverStep::PausingWrites);
        }
    }

    /// Once writes are paused, starts to wait for the successor to reach the master's offset.
    /// Returns `true` if this node is no longer the leader, because a successor with restored data
    /// takes over at once.
    fn advance_after_pause(&mut self, now: Time) -> bool {
        let result = self.switchover_mut().and_then(|switchover| switchover.order_result.take());
        if let Some(Ok(info)) = result {
            if self.switchover().is_some_and(|switchover| switchover.replaces_data) {
                self.transfer_to_restored();
                if let Some(switchover) = self.switchover_mut() {
                    // With `--sync-replicas` the transfer waits until the members have stored the
                    // epoch. Keep the result, so that the next tick tries again.
                    switchover.order_result = Some(Ok(info));
                }
                return !self.role.is_leader();
            }
            self.set_switchover_step(SwitchoverStep::CatchingUp(info.offset, now));
            // With `--sync-replicas` the members must store the next epoch first. Announce it now,
            // while the successor catches up.
            if let Some(successor) = self.switchover().map(|switchover| switchover.successor) {
                self.try_begin_epoch(successor);
            }
            self.probe_successor(now);
        }
        false
    }

    /// Once the master is detached, starts to wait for the successor to reach its final offset.
    fn advance_after_demotion(&mut self, now: Time) {
        let result = self.switchover_mut().and_then(|switchover| switchover.order_result.take());
        if let Some(Ok(info)) = result {
            self.set_switchover_step(SwitchoverStep::AwaitingFinalOffset(info.offset, now));
        }
    }

    /// Whether the successor's Redis has reached this offset. If not, probes it again.
    fn poll_successor_offset(&mut self, offset: u64, now: Time) -> bool {
        let Some(switchover) = self.switchover() else { return false };
        let (redis, run_id) = (switchover.redis, switchover.run_id);
        let replid = self.leadership().map(|leadership| leadership.master.replid);
        // Offsets of another stream are not comparable: a Redis that followed another master a
        // moment ago may have a higher offset in that stream.
        let reached = |info: &ReplicationInfo| {
            info.run_id == run_id && Some(info.replid) == replid && info.offset >= offset
        };
        let probed = self.probes.fresh(redis, now).is_some_and(|probe| match probe.state {
            RedisState::Up(info) => reached(&info),
            _ => false,
        });
        let own =
            redis == self.settings.redis && self.local.info().is_some_and(|info| reached(&info));
        if probed || own {
            return true;
        }
        self.probe_successor(now);
        false
    }

    /// Whether the successor has every byte, and its epoch may begin.
    fn poll_ready_to_transfer(&mut self, offset: u64, now: Time) -> bool {
        let successor = self.switchover().map(|switchover| switchover.successor);
        let epoch_ready =
            successor.is_some_and(|successor| self.try_begin_epoch(successor).is_some());
        self.poll_successor_offset(offset, now) && epoch_ready
    }

    fn probe_successor(&mut self, now: Time) {
        if let Some(redis) = self.switchover().map(|switchover| switchover.redis)
            && redis != self.settings.redis
        {
            self.probe(redis, now);
        }
    }

    /// Step 4: transfers the leadership and steps down. No timeout undoes this, because the
    /// successor may already accept writes.
    fn transfer_leadership(&mut self) {
        let Some(leadership) = self.leadership() else { return };
        let Some(switchover) = self.switchover() else { return };
        let (successor, redis, run_id) =
            (switchover.successor, switchover.redis, switchover.run_id);
        let Some(epoch) = self.try_begin_epoch(successor) else { return };
        if epoch >= Epoch::MAX {
            return self.roll_back_switchover(String::from("no epoch is left"));
        }
        let master = Master { addr: redis, run_id, ..leadership.master };
        let transfer = TransferLeadership {
            epoch,
            previous: leadership,
            master,
            lease_ms: self.lease_left_ms(),
        };
        if successor != self.settings.me {
            self.send(successor, Message::TransferLeadership(transfer));
        }
        if self.is_acting_leader() {
            // The old master may have no sidecar that could attach it to the successor, so this
            // acting leader does it. That is safe now, because both servers have the same data.
            self.send_master_order(RedisOrder::Follow(redis));
        }
        let reason = format!("hands the leadership to {successor}, which has every byte");
        self.step_down(Cause::Planned, reason, Some(successor), false);
        self.epochs.join(epoch);
        if successor == self.settings.me {
            self.promote_for_transfer(transfer);
        }
    }

    /// Transfers the leadership to the node with restored data, and detaches the old master.
    fn transfer_to_restored(&mut self) {
        let Some((leadership, switchover)) = self.leadership().zip(self.switchover()) else {
            return;
        };
        let (successor, redis, run_id) =
            (switchover.successor, switchover.redis, switchover.run_id);
        let Some(epoch) = self.try_begin_epoch(successor).filter(|epoch| *epoch < Epoch::MAX)
        else {
            return;
        };
        let master = Master { addr: redis, run_id, ..leadership.master };
        let transfer = TransferLeadership {
            epoch,
            previous: leadership,
            master,
            lease_ms: self.lease_left_ms(),
        };
        self.send(successor, Message::TransferLeadership(transfer));
        self.step_down_and_depose(
            Cause::BetterCopy,
            format!("{successor} has restored data"),
            successor,
        );
        self.epochs.join(epoch);
    }

    /// Sends the master an order whose result the switchover waits for.
    fn send_master_order(&mut self, order: RedisOrder) {
        let Some(leadership) = self.leadership() else { return };
        let id = self.orders.next_id();
        let is_local = leadership.master.addr == self.settings.redis;
        let target = if is_local { Target::Local } else { Target::Watched };
        let now = self.now();
        if let Some(switchover) = self.switchover_mut() {
            (switchover.pending_order, switchover.order_result, switchover.order_sent_at) =
                (Some(id), None, now);
        }
        if is_local {
            self.orders.record_switchover_order(order);
        }
        self.actions.push(Action::Redis { id, target, run_id: leadership.master.run_id, order });
    }

    /// Records the result of an order if the switchover was waiting for it. Returns whether it was.
    pub(crate) fn record_switchover_order_done(
        &mut self,
        id: u64,
        result: &Result<ReplicationInfo, OrderError>,
    ) -> bool {
        let Some(switchover) =
            self.switchover_mut().filter(|switchover| switchover.pending_order == Some(id))
        else {
            return false;
        };
        (switchover.pending_order, switchover.order_result) = (None, Some(result.clone()));
        true
    }

    /// Records the `INFO` that the master reported after an order of the switchover.
    pub(crate) fn record_switchover_info(
        &mut self,
        result: Result<ReplicationInfo, OrderError>,
        now: Time,
    ) {
        let Ok(info) = result else { return };
        if let Some(sent_at) = self.switchover().map(|switchover| switchover.order_sent_at) {
            self.sessions.record_reading(&info, sent_at);
        }
        let is_local = self.local.run_id() == Some(info.run_id);
        if is_local {
            self.record_local_info(info, now);
        } else {
            self.watch.record_info(info, now);
        }
    }

    // --- Rolling back ---

    /// Aborts the switchover before the transfer. If the master may have been demoted,
    /// [`Election::advance_rollback`] promotes it again.
    fn roll_back_switchover(&mut self, reason: String) {
        let demoted = self.switchover_may_have_demoted();
        let now = self.now();
        let epoch = self.epochs.joined;
        let Some(switchover) = self.switchover_mut() else { return };
        let needs_resume = !matches!(
            switchover.step,
            SwitchoverStep::CheckingSuccessor | SwitchoverStep::HoldingClients(_)
        );
        let result = if switchover.step == SwitchoverStep::CheckingSuccessor {
            AdminResult::Ineligible
        } else {
            AdminResult::Failed
        };
        let (successor, initiator, run_id) =
            (switchover.successor, switchover.initiator, switchover.run_id);
        let lagging = switchover.successor_lagging;
        switchover.step = SwitchoverStep::RollingBack(
            Rollback { needs_promote: demoted, needs_resume, tried_at: None },
            now,
        );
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
        let successor_present = self.peers.is_reachable(successor, now)
            && self.redis_run_of(successor).is_some_and(|(_, run)| run == run_id);
        let slow = lagging && self.is_receiving_data(successor);
        if initiator == SwitchoverInitiator::BetterReach
            && !demoted
            && successor_present
            && !slow
            && !self.pause.is_on()
        {
            self.step_down_for_reach(
                successor,
                String::from("it could not be handed the leadership"),
            );
        }
    }

    /// Promotes the master again and resumes its writes, with retries. Returns `true` if that has
    /// failed and this node has stepped down.
    fn advance_rollback(&mut self, rollback: Rollback, since: Time, now: Time) -> bool {
        let Some(switchover) = self.switchover_mut() else { return false };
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
            self.report(EventKind::Promoted { duration }, self.epochs.joined, "");
        }
        if !remaining.needs_promote && !remaining.needs_resume {
            self.end_switchover();
            return false;
        }
        if !remaining.needs_promote && now.since(since) >= ROLLBACK_TIMEOUT {
            self.end_switchover();
            return false;
        }
        if now.since(since) >= ROLLBACK_TIMEOUT {
            let reason = String::from("the master cannot be promoted again");
            self.step_down(Cause::RedisLost, reason, None, true);
            return true;
        }
        if !order_pending
            && remaining
                .tried_at
                .is_none_or(|tried_at| now.since(tried_at) >= ROLLBACK_RETRY_INTERVAL)
        {
            remaining.tried_at = Some(now);
            let order = match remaining.needs_promote {
                true => RedisOrder::Promote { was_empty: false },
                false => RedisOrder::ResumeWrites,
            };
            self.send_master_order(order);
        }
        self.set_switchover_step(SwitchoverStep::RollingBack(remaining, since));
        false
    }

    /// Ends the switchover without a new master, and releases the clients on all nodes.
    fn end_switchover(&mut self) {
        let epoch = self.epochs.joined;
        let Some(leader) = self.role.leader_mut() else { return };
        let leadership = leader.leadership;
        if let Some(switchover) = leader.switchover.take() {
            let hold = Hold { epoch, hold: false };
            switchover.held_peers.iter().for_each(|node| self.send(*node, Message::Hold(hold)));
        }
        self.open_route(leadership);
    }

    // --- The running switchover ---

    pub(crate) fn switchover(&self) -> Option<&Switchover> {
        self.role.leader()?.switchover.as_ref()
    }

    fn switchover_mut(&mut self) -> Option<&mut Switchover> {
        self.role.leader_mut()?.switchover.as_mut()
    }

    fn set_switchover_step(&mut self, step: SwitchoverStep) {
        if let Some(switchover) = self.switchover_mut() {
            switchover.step = step;
        }
    }

    /// When the running switchover began to hold clients; `None` before that step.
    pub(crate) fn switchover_hold_started_at(&self) -> Option<Time> {
        self.switchover()
            .filter(|switchover| switchover.step != SwitchoverStep::CheckingSuccessor)
            .map(|switchover| switchover.started_at)
    }

    /// Whether the running switchover has ordered the master to detach, and has not undone that.
    pub(crate) fn switchover_may_have_demoted(&self) -> bool {
        self.switchover().is_some_and(|switchover| match &switchover.step {
            SwitchoverStep::Demoting | SwitchoverStep::AwaitingFinalOffset(..) => true,
            SwitchoverStep::RollingBack(rollback, _) => rollback.needs_promote,
            SwitchoverStep::CheckingSuccessor
            | SwitchoverStep::HoldingClients(_)
            | SwitchoverStep::PausingWrites
            | SwitchoverStep::CatchingUp(..) => false,
        })
    }

    /// When the current step of the switchover times out or is repeated.
    pub(crate) fn switchover_deadline(&self) -> Option<Time> {
        let switchover = self.switchover()?;
        Some(match &switchover.step {
            SwitchoverStep::CheckingSuccessor => self.now() + SUCCESSOR_PROBE_INTERVAL,
            SwitchoverStep::HoldingClients(_) => switchover.started_at + HOLD_ACK_TIMEOUT,
            SwitchoverStep::CatchingUp(_, since)
            | SwitchoverStep::AwaitingFinalOffset(_, since) => *since + CATCH_UP_TIMEOUT,
            SwitchoverStep::PausingWrites | SwitchoverStep::Demoting => {
                switchover.started_at + SWITCHOVER_TIMEOUT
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
    fn new(
        successor: NodeId,
        redis: RedisAddr,
        run_id: RunId,
        initiator: SwitchoverInitiator,
        now: Time,
    ) -> Switchover {
        Switchover {
            successor,
            redis,
            run_id,
            initiator,
            replaces_data: false,
            started_at: now,
            step: SwitchoverStep::CheckingSuccessor,
            held_peers: BTreeSet::new(),
            successor_probed: false,
            successor_lagging: false,
            pending_order: None,
            order_sent_at: now,
            order_result: None,
        }
    }

    /// The current step, for the status.
    pub(crate) fn describe_step(&self) -> &'static str {
        match self.step {
            SwitchoverStep::CheckingSuccessor => "checking its copy",
            SwitchoverStep::HoldingClients(_) => "clients are being held",
            SwitchoverStep::PausingWrites => "writes are being paused",
            SwitchoverStep::CatchingUp(..) | SwitchoverStep::AwaitingFinalOffset(..) => {
                "waiting for its offset"
            }
            SwitchoverStep::Demoting => "the old master is being detached",
            SwitchoverStep::RollingBack(..) => "it is being undone",
        }
    }
}

/// Why a peer's own state keeps it from taking over, as the end of a sentence.
fn ineligibility_reason(heartbeat: &Heartbeat) -> Option<&'static str> {
    if heartbeat.witness {
        return Some("is a witness");
    }
    if heartbeat.stopping {
        return Some("is stopping");
    }
    if heartbeat.failed_promotion {
        return Some("could not be promoted recently");
    }
    (!heartbeat.redis_responsive).then_some("has a Redis that does not answer")
}
