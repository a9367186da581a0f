//! ELECTION 6.1: which node may take over in a switchover, or why none can.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Reverse;

use crate::Election;
use crate::facts::outside::reports_unreachable;
use crate::frame::Heartbeat;
use crate::switchover::change::SwitchoverInitiator;
use crate::types::{CopyState, NodeId, Version};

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
                Ok(candidate) if candidate.low_priority && !self.shutdown.is_requested() => {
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
        let Some(copy) = heartbeat.copy.filter(|copy| copy.state == CopyState::Complete) else {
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
        if self.sync.is_enabled() && heartbeat.sync.lost_until.is_some() {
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
        let copy = self.local.copy().filter(|copy| copy.in_sync && self.local.is_responsive());
        match copy {
            Some(copy)
                if !self.settings.witness
                    && !self.shutdown.is_requested()
                    && !self.should_avoid_promotion() =>
            {
                Ok(EligibleSuccessor {
                    node: me,
                    awaiting_sync: false,
                    version: copy.info.version,
                    low_priority: self.settings.priority == 0,
                    start_age_ms: self.now().since(self.clock.started_at()).as_millis() as u64,
                    priority: self.settings.priority,
                })
            }
            _ => Err(format!("the copy of {me} is not in sync")),
        }
    }

    /// What is to be said of the version of a master that is chosen; nothing where all are the same.
    pub(crate) fn describe_version_risk(&self, chosen: NodeId) -> String {
        let own = self.local.copy().map(|copy| (self.settings.me, copy));
        let heartbeats = self.peers.heartbeats(self.now());
        let reported = heartbeats.filter_map(|(node, _, heartbeat)| Some((node, heartbeat.copy?)));
        let copies: Vec<_> = own.into_iter().chain(reported).collect();
        let version = |node| {
            let entry = copies.iter().find(|(other, _)| *other == node);
            entry.map(|(_, copy)| copy.info.version)
        };
        let Some(version) = version(chosen) else { return String::new() };
        let complete = copies.iter().filter(|(_, copy)| copy.state == CopyState::Complete);
        let mut others = complete.map(|(_, copy)| copy.info.version);
        match others.clone().min() {
            Some(oldest) if oldest < version => {
                format!("; Redis {oldest} may not be able to replicate from its {version}")
            }
            _ if others.any(|other| other > version) => {
                format!("; its Redis {version} is the oldest, from which all can replicate")
            }
            _ => String::new(),
        }
    }

    /// Whether this node is an acting leader.
    pub(crate) fn is_acting_leader(&self) -> bool {
        self.role
            .leader()
            .is_some_and(|leader| leader.leadership.master.addr != self.settings.redis)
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

    /// Whether an automatic switchover has to wait because the last one was undone.
    pub(crate) fn is_auto_switchover_blocked(&self) -> bool {
        self.is_paused()
            || self.switchover().is_some()
            || self.hold.retry_at().is_some_and(|at| self.now() < at)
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
