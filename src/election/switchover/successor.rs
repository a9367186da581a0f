//! ELECTION 6.1: which node may take over in a switchover, or why none can.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Reverse;

use crate::Core;
use crate::facts::outside::says_shut;
use crate::frame::State;
use crate::switchover::change::Asker;
use crate::types::{CopyState, NodeId, Version};

/// A node that could take over.
struct Fit {
    node: NodeId,
    /// It is attached to the master, which does not feed it yet: the change waits for that.
    early: bool,
    version: Version,
    caretaker: bool,
    start_age_ms: u64,
    priority: u32,
}

impl Core {
    /// The successor: the requested node. Otherwise, among the nodes with the oldest Redis version
    /// (from which all others can replicate), the one that started last, then by priority and
    /// address.
    ///
    /// # Errors
    ///
    /// Why no node, or not the requested one, can take over.
    pub(crate) fn successor(&self, to: Option<NodeId>, asker: Asker) -> Result<NodeId, String> {
        if let Some(to) = to {
            return self.fitness(to).map(|fit| (fit.node, fit.caretaker)).and_then(
                |(node, caretaker)| {
                    // An own reason has weighed the priority already.
                    if caretaker && matches!(asker, Asker::Person | Asker::Peer(..)) {
                        return Err(format!("{node} is a standby (priority 0)"));
                    }
                    Ok(node)
                },
            );
        }
        let now = self.now();
        let mut why = Vec::new();
        let mut fit = Vec::new();
        let me = [self.set.me];
        let others = self.peers.states(now).map(|(node, _, _)| node);
        for node in others.chain(me.into_iter().filter(|_| self.is_regent())) {
            match self.fitness(node) {
                Ok(found) if found.caretaker && !self.stop.is_asked() => {
                    why.push(format!("{node} is a standby (priority 0)"));
                }
                Ok(found) => fit.push(found),
                Err(reason) => why.push(reason),
            }
        }
        let key = |fit: &Fit| {
            let rank = (fit.version, fit.start_age_ms, fit.priority, Reverse(fit.node));
            (fit.caretaker, fit.early, rank)
        };
        match fit.iter().min_by_key(|fit| key(fit)) {
            Some(best) => Ok(best.node),
            None if why.is_empty() => Err(String::from("no other node is reachable")),
            None => Err(format!("no node can take over: {}", why.join("; "))),
        }
    }

    /// The qualities of a node as successor.
    fn fitness(&self, node: NodeId) -> Result<Fit, String> {
        if node == self.set.me {
            return self.own_fitness();
        }
        let now = self.now();
        let Some(state) = self.peers.state(node, now) else {
            return Err(format!("{node} is not heard"));
        };
        if let Some(why) = self.bars(node, state) {
            return Err(why);
        }
        let master = self.leadership().map(|leadership| leadership.master.addr);
        let Some(copy) = state.copy.filter(|copy| copy.state == CopyState::Complete) else {
            return Err(format!("{node} has no complete copy"));
        };
        let attached = copy.passport.link_up && copy.passport.upstream == master;
        if !(copy.current || attached) {
            return Err(format!("the copy of {node} is not in sync"));
        }
        Ok(Fit {
            node,
            early: !copy.current,
            version: copy.passport.version,
            caretaker: state.priority == 0,
            start_age_ms: state.start_age_ms,
            priority: state.priority,
        })
    }

    /// Why a node cannot take over, whatever its copy is.
    pub(crate) fn bars(&self, node: NodeId, state: &State) -> Option<String> {
        if !self.peers.reaches(node, self.now()) {
            return Some(format!("{node} does not hear this node"));
        }
        // A node whose Redis refuses replicas calls itself unfit only while another node is fit.
        if says_shut(node, state) && state.failed_promotion {
            return Some(format!("other nodes cannot use the Redis of {node}"));
        }
        if self.sync.is_on() && state.sync.lost.is_some() {
            return Some(format!("the copy of {node} does not count yet"));
        }
        if self.conflicts(state) {
            return Some(format!(
                "{node} has --members or a --quorum that conflict with this node's"
            ));
        }
        if let Some(why) = unfit(state) {
            return Some(format!("{node} {why}"));
        }
        let master = self.leadership().map(|leadership| leadership.master.addr);
        if state.redis.is_some() && state.redis == master {
            return Some(format!("the Redis of {node} is already the master"));
        }
        let led = self.leadership().map(|leadership| (leadership.leader, leadership.epoch));
        if state.follows.map(|f| (f.leadership.leader, f.leadership.epoch)) != led {
            return Some(format!("{node} does not follow this leader"));
        }
        None
    }

    /// An acting leader may move the master to its own Redis.
    fn own_fitness(&self) -> Result<Fit, String> {
        let me = self.set.me;
        if !self.is_regent() {
            return Err(format!("{me} is already the leader"));
        }
        let copy = self.local.copy().filter(|copy| copy.current && self.local.answers());
        match copy {
            Some(copy) if !self.set.witness && !self.stop.is_asked() && !self.is_unfit() => {
                Ok(Fit {
                    node: me,
                    early: false,
                    version: copy.passport.version,
                    caretaker: self.set.priority == 0,
                    start_age_ms: self.now().since(self.clock.started()).as_millis() as u64,
                    priority: self.set.priority,
                })
            }
            _ => Err(format!("the copy of {me} is not in sync")),
        }
    }

    /// What is to be said of the version of a master that is chosen; nothing where all are the same.
    pub(crate) fn version_note(&self, chosen: NodeId) -> String {
        let own = self.local.copy().map(|copy| (self.set.me, copy));
        let states = self.peers.states(self.now());
        let told = states.filter_map(|(node, _, state)| Some((node, state.copy?)));
        let copies: Vec<_> = own.into_iter().chain(told).collect();
        let version = |node| {
            let of_node = copies.iter().find(|(other, _)| *other == node);
            of_node.map(|(_, copy)| copy.passport.version)
        };
        let Some(version) = version(chosen) else { return String::new() };
        let complete = copies.iter().filter(|(_, copy)| copy.state == CopyState::Complete);
        let mut others = complete.map(|(_, copy)| copy.passport.version);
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
    pub(crate) fn is_regent(&self) -> bool {
        self.role.leader().is_some_and(|leader| leader.leadership.master.addr != self.set.redis)
    }

    /// 2.6: a standby that leads hands over as soon as another fit one is current.
    pub(crate) fn relieve_caretaker(&mut self) {
        let own = self.leadership().is_some_and(|led| led.master.addr == self.set.redis);
        if self.set.priority != 0 || !own || self.change_waits() {
            return;
        }
        if let Ok(to) = self.successor(None, Asker::Nobody)
            && self.begin_change(Some(to), Asker::Nobody).is_err()
        {
            self.holds.failed(self.now());
        }
    }

    /// Whether an automatic switchover has to wait because the last one was undone.
    pub(crate) fn change_waits(&self) -> bool {
        self.paused()
            || self.change().is_some()
            || self.holds.retry().is_some_and(|at| self.now() < at)
    }
}

/// What stands against a peer, whatever its copy is.
fn unfit(state: &State) -> Option<&'static str> {
    if state.witness {
        return Some("is a witness");
    }
    if state.stopping {
        return Some("is stopping");
    }
    if state.failed_promotion {
        return Some("could not be promoted recently");
    }
    (!state.redis_answers).then_some("has a Redis that does not answer")
}
