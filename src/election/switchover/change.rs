//! ELECTION 6: the planned change of the master, on the leader's side.
//!
//! Every step before the order has a deadline and a way back; after the order there is none.

mod replace;
mod steps;
mod undo;

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;

use undo::Rollback;

use crate::Election;
use crate::events::{EventKind, Phase};
use crate::frame::{AdminResult, Message, SwitchoverResponse};
use crate::io::{OrderError, RedisOrder};
use crate::timing::{
    CATCH_UP_TIMEOUT, HOLD_ACK_TIMEOUT, ROLLBACK_RETRY_INTERVAL, ROLLBACK_TIMEOUT,
    SUCCESSOR_PROBE_INTERVAL, SUCCESSOR_PROBE_TIMEOUT, SUCCESSOR_SYNC_TIMEOUT, SWITCHOVER_TIMEOUT,
};
use crate::types::{Epoch, NodeId, RedisAddr, RedisRole, ReplicationInfo, RunId, Time};

/// How many bytes the successor may be behind when the other nodes are asked to hold their clients.
const MAX_SUCCESSOR_LAG: u64 = 1 << 20;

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

/// A change under way.
#[derive(Debug)]
pub(crate) struct Switchover {
    pub successor: NodeId,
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
    pub order_sent_at: Time,
    order_result: Option<Result<ReplicationInfo, OrderError>>,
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
    pub fn describe_step(&self) -> &'static str {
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

impl Election {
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
        if self.is_paused() {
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
        self.clock.request_tick();
        let description = format!("the master moves to {to}{}", self.describe_version_risk(to));
        self.report_phase(Phase::Prepare);
        self.report(EventKind::SwitchoverStep, self.epochs.joined(), description);
        Ok(())
    }

    /// Whether the master takes orders now.
    pub(crate) fn is_master_responsive(&self) -> bool {
        if !self.is_acting_leader() {
            return self.local.is_responsive();
        }
        self.remote_copies.watched().is_some_and(|watched| {
            let info_at = watched.info.map(|(_, at)| at);
            !watched.gone && watched.silent_since.is_none() && info_at == watched.heard_at
        })
    }

    fn redis_run_of(&self, node: NodeId) -> Option<(RedisAddr, RunId)> {
        if node == self.settings.me {
            return Some((self.settings.redis, self.local.run_id()?));
        }
        let heartbeat = self.peers.heartbeat(node, self.now())?;
        Some((heartbeat.redis?, heartbeat.copy?.info.run_id))
    }

    /// The change under way.
    pub(crate) fn switchover(&self) -> Option<&Switchover> {
        self.role.leader()?.switchover.as_ref()
    }

    fn switchover_mut(&mut self) -> Option<&mut Switchover> {
        self.role.leader_mut()?.switchover.as_mut()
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

    /// Another node holds its clients.
    pub(crate) fn record_held(&mut self, from: NodeId, epoch: Epoch) {
        let joined = self.epochs.joined();
        if let Some(Switchover { step: SwitchoverStep::HoldingClients(missing), .. }) =
            self.switchover_mut()
            && epoch == joined
        {
            missing.remove(&from);
        }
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

    fn set_switchover_step(&mut self, step: SwitchoverStep) {
        if let Some(switchover) = self.switchover_mut() {
            switchover.step = step;
        }
    }

    /// Why the switchover cannot continue.
    fn switchover_failure_reason(&self, now: Time) -> Option<String> {
        let switchover = self.switchover()?;
        if self.is_paused() {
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

    /// Sends the result of a switchover to the node that asked for it, if the new leadership does
    /// not show it.
    pub(crate) fn notify_initiator(
        &mut self,
        initiator: SwitchoverInitiator,
        result: AdminResult,
        reason: String,
    ) {
        match initiator {
            SwitchoverInitiator::Automatic | SwitchoverInitiator::BetterReach => {}
            SwitchoverInitiator::Admin => self.record_switchover_result(result, &reason),
            SwitchoverInitiator::Peer(node, epoch) => {
                let response = SwitchoverResponse { epoch, result, reason };
                self.send(node, Message::SwitchoverResponse(response));
            }
        }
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
