//! The planned change of the master, on the leader's side (ELECTION 6). It loses no write:
//!
//! 1. Check that the successor's copy is in sync.
//! 2. Hold the clients on all nodes (`routes` has the followers' side).
//! 3. Pause writes on the master, detach it, and wait until the successor has its last byte.
//! 4. Transfer the leadership to the successor, which promotes its Redis.
//!
//! Steps 1 to 3 have deadlines and are rolled back on any failure. Step 4 is never rolled back,
//! because the successor may already accept writes.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Reverse;

use crate::events::{EventKind, Phase};
use crate::frame::{Heartbeat, Hold, TransferLeadership};
use crate::reachability::reports_unreachable;
use crate::timers::{
    CATCH_UP_TIMEOUT, HOLD_ACK_TIMEOUT, ROLLBACK_RETRY_INTERVAL, ROLLBACK_TIMEOUT,
    SUCCESSOR_PROBE_INTERVAL, SUCCESSOR_PROBE_TIMEOUT, SUCCESSOR_SYNC_TIMEOUT, SWITCHOVER_PAUSE_MS,
    SWITCHOVER_TIMEOUT,
};
use crate::{
    Action, AdminResult, Cause, DataCopy, Election, Epoch, Master, Message, NodeId, OrderError,
    RedisAddr, RedisOrder, RedisRole, RedisState, ReplicationInfo, RunId, Target, Term, Time,
    Version,
};

/// How many bytes the successor may be behind when the other nodes are asked to hold their clients.
const MAX_SUCCESSOR_LAG: u64 = 1 << 20;

/// A change under way.
#[derive(Debug)]
pub(crate) struct Switchover {
    pub(crate) successor: NodeId,
    /// The successor's Redis.
    redis: RedisAddr,
    run_id: RunId,
    initiator: SwitchoverInitiator,
    /// The successor has restored data, which is no copy of the master's (2.11).
    replaces_data: bool,
    /// When it began, and later when the other nodes were asked to hold their clients.
    started_at: Time,
    step: SwitchoverStep,
    /// The nodes that were asked to hold their clients.
    held_peers: BTreeSet<NodeId>,
    /// The successor's Redis has said how far it is.
    successor_probed: bool,
    /// The successor was too far behind to begin.
    successor_lagging: bool,
    /// The order to the master that is out.
    pending_order: Option<u64>,
    /// When it was sent.
    pub(crate) order_sent_at: Time,
    order_result: Option<Result<ReplicationInfo, OrderError>>,
}

/// On whose behalf the master is changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SwitchoverInitiator {
    /// This node started it by itself.
    Automatic,
    /// A person asked this node. The answer depends on the new leadership.
    Admin,
    /// A peer passed a request on, with this epoch.
    Peer(NodeId, Epoch),
    /// The successor is in reach of more (4.11): where it cannot be handed the leadership, the leader
    /// resigns in its favour.
    BetterReach,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum SwitchoverStep {
    /// Checking how far the successor's Redis is behind. No clients are held yet.
    CheckingSuccessor,
    /// Waiting for these to hold, and for the own proxies.
    HoldingClients(BTreeSet<NodeId>),
    /// The master's writes are being paused.
    PausingWrites,
    /// The successor has to have this offset, since then.
    CatchingUp(u64, Time),
    /// Detaching the master. It does not follow the successor yet: if the successor failed with a
    /// byte missing, the master would receive a full copy that is older than its own.
    Demoting,
    /// The successor has to have the final offset, since then.
    AwaitingFinalOffset(u64, Time),
    /// The way back, since then.
    RollingBack(Rollback, Time),
}

/// What of the way back is still to be done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Rollback {
    /// `REPLICAOF NO ONE`
    pub(crate) needs_promote: bool,
    /// `CLIENT UNPAUSE`
    pub(crate) needs_resume: bool,
    /// When the last try began.
    pub(crate) tried_at: Option<Time>,
}

/// A node that could take over.
struct EligibleSuccessor {
    node: NodeId,
    /// It is attached to the master, which does not feed it yet: the change waits for that.
    awaiting_sync: bool,
    version: Version,
    low_priority: bool,
    start_age_ms: u64,
    priority: u32,
}

impl Election {
    // --- Starting a switchover ---

    /// Starts a switchover, to this node or to the best one.
    ///
    /// # Errors
    ///
    /// Why not, for people.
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
        // Its first step is taken by another tick, which nothing else may call for in time.
        self.clock.tick_requested = true;
        let description = format!("the master moves to {to}{}", self.describe_version_risk(to));
        self.report_phase(Phase::Prepare);
        self.report(EventKind::SwitchoverStep, self.epochs.joined, description);
        Ok(())
    }

    /// 2.6: a standby that leads hands over as soon as another fit one is current.
    pub(crate) fn switch_over_if_low_priority(&mut self) {
        let own = self
            .leadership()
            .is_some_and(|leadership| leadership.master.addr == self.settings.redis);
        if self.settings.priority != 0 || !own || self.is_auto_switchover_blocked() {
            return;
        }
        if let Ok(to) = self.choose_successor(None, SwitchoverInitiator::Automatic)
            && self.start_switchover(Some(to), SwitchoverInitiator::Automatic).is_err()
        {
            self.hold.record_failure(self.now());
        }
    }

    /// Begins to hand over to a follower that holds restored data. `true`: it has begun. Whenever this does not work, the
    /// leader steps down for that copy (4.8).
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

    /// A node with a detached copy that was restored after the data of the master.
    fn find_restored_peer(&self) -> Option<NodeId> {
        let restores = |term: Option<Term>| term.unwrap_or_default().restores;
        let master_restores = restores(self.master_term());
        let is_newer = |copy: DataCopy| {
            copy.is_complete() && copy.info.is_detached() && restores(copy.term) > master_restores
        };
        let mut heartbeats = self.peers.reachable(self.now());
        let found = heartbeats.find(|(node, _, heartbeat)| {
            heartbeat.copy.is_some_and(is_newer)
                && self.successor_objection(*node, heartbeat).is_none()
        });
        found.map(|(node, _, _)| node).filter(|_| self.ranks_by_term())
    }

    /// Whether an automatic switchover has to wait because the last one was undone.
    pub(crate) fn is_auto_switchover_blocked(&self) -> bool {
        self.pause.is_on()
            || self.switchover().is_some()
            || self.hold.retry_at.is_some_and(|at| self.now() < at)
    }

    // --- Choosing the successor ---

    /// The successor: the requested node. Otherwise, among the nodes with the oldest Redis version
    /// (from which all others can replicate), the one that started last, then by priority and
    /// address.
    ///
    /// # Errors
    ///
    /// Why no node, or not the requested one, can take over.
    pub(crate) fn choose_successor(
        &self,
        to: Option<NodeId>,
        initiator: SwitchoverInitiator,
    ) -> Result<NodeId, String> {
        if let Some(to) = to {
            return self
                .check_eligibility(to)
                .map(|eligible| (eligible.node, eligible.low_priority))
                .and_then(|(node, low_priority)| {
                    // An own reason has weighed the priority already.
                    if low_priority
                        && matches!(
                            initiator,
                            SwitchoverInitiator::Admin | SwitchoverInitiator::Peer(..)
                        )
                    {
                        return Err(format!("{node} is a standby (priority 0)"));
                    }
                    Ok(node)
                });
        }
        let now = self.now();
        let mut reasons = Vec::new();
        let mut eligible = Vec::new();
        let me = [self.settings.me];
        let others = self.peers.heartbeats(now).map(|(node, _, _)| node);
        for node in others.chain(me.into_iter().filter(|_| self.is_acting_leader())) {
            match self.check_eligibility(node) {
                Ok(candidate) if candidate.low_priority && !self.shutdown.requested => {
                    reasons.push(format!("{node} is a standby (priority 0)"));
                }
                Ok(candidate) => eligible.push(candidate),
                Err(reason) => reasons.push(reason),
            }
        }
        let key = |eligible: &EligibleSuccessor| {
            let rank = (
                eligible.version,
                eligible.start_age_ms,
                eligible.priority,
                Reverse(eligible.node),
            );
            (eligible.low_priority, eligible.awaiting_sync, rank)
        };
        match eligible.iter().min_by_key(|eligible| key(eligible)) {
            Some(best) => Ok(best.node),
            None if reasons.is_empty() => Err(String::from("no other node is reachable")),
            None => Err(format!("no node can take over: {}", reasons.join("; "))),
        }
    }

    /// The qualities of a node as successor.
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
        Ok(EligibleSuccessor {
            node,
            awaiting_sync: !copy.in_sync,
            version: copy.info.version,
            low_priority: heartbeat.priority == 0,
            start_age_ms: heartbeat.start_age_ms,
            priority: heartbeat.priority,
        })
    }

    /// Why a node cannot take over, whatever its copy is.
    pub(crate) fn successor_objection(
        &self,
        node: NodeId,
        heartbeat: &Heartbeat,
    ) -> Option<String> {
        if !self.peers.is_reachable(node, self.now()) {
            return Some(format!("{node} does not hear this node"));
        }
        // A node whose Redis refuses replicas calls itself unfit only while another node is fit.
        if reports_unreachable(node, heartbeat) && heartbeat.failed_promotion {
            return Some(format!("other nodes cannot use the Redis of {node}"));
        }
        if self.sync.enabled && heartbeat.sync.lost_until.is_some() {
            return Some(format!("the copy of {node} does not count yet"));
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

    /// An acting leader may move the master to its own Redis.
    fn check_own_eligibility(&self) -> Result<EligibleSuccessor, String> {
        let me = self.settings.me;
        if !self.is_acting_leader() {
            return Err(format!("{me} is already the leader"));
        }
        let copy = self.local.copy().filter(|copy| copy.in_sync && self.local.responsive);
        match copy {
            Some(copy)
                if !self.settings.witness
                    && !self.shutdown.requested
                    && !self.should_avoid_promotion() =>
            {
                Ok(EligibleSuccessor {
                    node: me,
                    awaiting_sync: false,
                    version: copy.info.version,
                    low_priority: self.settings.priority == 0,
                    start_age_ms: self.now().since(self.clock.started_at).as_millis() as u64,
                    priority: self.settings.priority,
                })
            }
            _ => Err(format!("the copy of {me} is not in sync")),
        }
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

    /// Why the switchover cannot continue.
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

    /// 1. How near the successor is, by its own word: what its hive stated may be half a second old.
    pub(crate) fn check_successor_lag(&mut self, now: Time) {
        let Some(switchover) = self.switchover() else { return };
        let (redis, run_id, started_at) =
            (switchover.redis, switchover.run_id, switchover.started_at);
        let Some(master_offset) = self.master_copy().map(|copy| copy.info.offset) else { return };
        let own = self.local.info().filter(|_| redis == self.settings.redis);
        let probed = self.probes.fresh(redis, now).filter(|probe| probe.sent_at >= started_at);
        let offset = match (own, probed.map(|probe| probe.state)) {
            (Some(info), _) => info.offset,
            (None, Some(RedisState::Up(info))) if info.run_id == run_id => info.offset,
            // It took too long: the next answer may come in time.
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
        // It is asked again: what it had may be old when it is fed.
        self.probe(redis, now - SUCCESSOR_PROBE_INTERVAL * 5);
    }

    /// Whether the master sends the successor what it writes: a new replica is attached before that.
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

    /// 2. All nodes in reach hold their clients, and so do the own proxies.
    pub(crate) fn broadcast_hold(&mut self, now: Time) {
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

    /// Another node holds its clients.
    pub(crate) fn record_held(&mut self, from: NodeId, epoch: Epoch) {
        let joined = self.epochs.joined;
        if let Some(Switchover { step: SwitchoverStep::HoldingClients(missing), .. }) =
            self.switchover_mut()
            && epoch == joined
        {
            missing.remove(&from);
        }
    }

    /// 2. All hold, or had their time.
    pub(crate) fn pause_writes_when_held(&mut self, missing: &BTreeSet<NodeId>, now: Time) {
        let late = self
            .switchover()
            .is_some_and(|switchover| now.since(switchover.started_at) >= HOLD_ACK_TIMEOUT);
        if !self.routing.is_applied() {
            return;
        }
        self.mark_sessions_held();
        if missing.is_empty() || late {
            self.send_master_order(RedisOrder::PauseWrites { ms: SWITCHOVER_PAUSE_MS });
            self.set_switchover_step(SwitchoverStep::PausingWrites);
        }
    }

    /// 3. The writes wait: what the master has now, the successor must have.
    ///
    /// Returns `true` if this node is no longer the leader.
    pub(crate) fn advance_after_pause(&mut self, now: Time) -> bool {
        let result = self.switchover_mut().and_then(|switchover| switchover.order_result.take());
        if let Some(Ok(info)) = result {
            if self.switchover().is_some_and(|switchover| switchover.replaces_data) {
                self.transfer_to_restored();
                if let Some(switchover) = self.switchover_mut() {
                    // With --sync-replicas the members have to know the epoch first.
                    switchover.order_result = Some(Ok(info));
                }
                return !self.role.is_leader();
            }
            self.set_switchover_step(SwitchoverStep::CatchingUp(info.offset, now));
            // With --sync-replicas the members have to know the epoch before it begins.
            if let Some(successor) = self.switchover().map(|switchover| switchover.successor) {
                self.try_begin_epoch(successor);
            }
            self.probe_successor(now);
        }
        false
    }

    pub(crate) fn advance_after_demotion(&mut self, now: Time) {
        let result = self.switchover_mut().and_then(|switchover| switchover.order_result.take());
        if let Some(Ok(info)) = result {
            self.set_switchover_step(SwitchoverStep::AwaitingFinalOffset(info.offset, now));
        }
    }

    /// Whether the successor's Redis has this offset; asks it again if not.
    pub(crate) fn poll_successor_offset(&mut self, offset: u64, now: Time) -> bool {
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

    /// Whether the successor has every byte, and may lead.
    pub(crate) fn poll_ready_to_transfer(&mut self, offset: u64, now: Time) -> bool {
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

    /// 4. The order, which is the resignation: from here on there is no way back by a timer.
    pub(crate) fn transfer_leadership(&mut self) {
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
            // Nobody else may be left to point it there. Both have every byte.
            self.send_master_order(RedisOrder::Follow(redis));
        }
        let reason = format!("hands the leadership to {successor}, which has every byte");
        self.step_down(Cause::Planned, reason, Some(successor), false);
        self.epochs.join(epoch);
        if successor == self.settings.me {
            self.promote_for_transfer(transfer);
        }
    }

    /// The master stops accepting writes: its node steps down, and orders the other one to lead.
    pub(crate) fn transfer_to_restored(&mut self) {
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
        self.step_down_and_detach(
            Cause::BetterCopy,
            format!("{successor} has restored data"),
            successor,
        );
        self.epochs.join(epoch);
    }

    /// Gives the master an order of the change.
    pub(crate) fn send_master_order(&mut self, order: RedisOrder) {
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

    /// An order has ended; `true`: it was one of the change.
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

    /// What an order of a planned change left behind.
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

    /// Ends the change before the order: everything goes back to where it was.
    pub(crate) fn roll_back_switchover(&mut self, reason: String) {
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
            // Sent behind whatever is still on its way; should it get lost, the pause ends by itself.
            if needs_resume {
                self.send_master_order(RedisOrder::ResumeWrites);
            }
            self.end_switchover();
        }
        let text = format!("the switchover to {successor} was undone: {reason}");
        self.report(EventKind::SwitchoverRolledBack, epoch, text.clone());
        self.notify_initiator(initiator, result, text);
        self.hold.record_failure(now);
        // If a node has died or is slow, that is no reason to discard the data of this master.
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

    /// Returns `true` if the switchover cannot be undone and this node is no longer the leader.
    pub(crate) fn advance_rollback(&mut self, rollback: Rollback, since: Time, now: Time) -> bool {
        let Some(switchover) = self.switchover_mut() else { return false };
        let outcome = switchover.order_result.take();
        let (order_pending, duration) =
            (switchover.pending_order.is_some(), now.since(switchover.order_sent_at));
        let mut remaining = rollback;
        match outcome {
            Some(Ok(_)) if remaining.needs_promote => {
                (remaining.needs_promote, remaining.tried_at) = (false, None)
            }
            // The pause ends by itself.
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

    /// Ends the hold on all nodes.
    pub(crate) fn end_switchover(&mut self) {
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

    /// The change under way.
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

    /// When the change under way began to hold clients.
    pub(crate) fn switchover_hold_started_at(&self) -> Option<Time> {
        self.switchover()
            .filter(|switchover| switchover.step != SwitchoverStep::CheckingSuccessor)
            .map(|switchover| switchover.started_at)
    }

    /// Whether the old master has been, or may have been, ordered to be no longer a master.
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

    /// When the change has something to do next.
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

    /// How far it is, for people.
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

/// What stands against a peer, whatever its copy is.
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
