//! ELECTION 4.11: moves the leadership to a node that reaches more nodes, and tracks which Redis
//! ports this node can use.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::Core;
use crate::cause::Cause;
use crate::events::EventKind;
use crate::frame::{State, Verdict};
use crate::io::RedisView;
use crate::switchover::change::Asker;
use crate::timing::{
    FED_LATELY, IN_SYNC_LATELY, PORT_USABLE, PORTS_EVERY, REACH_AHEAD, REACH_SELDOM,
};
use crate::types::{Copy, CopyState, NodeId, RedisAddr, Time};

/// Redis servers that are tried at one time, or this part of them, whichever is more.
const AT_ONCE: usize = 8;

/// What is remembered for it.
#[derive(Debug, Default)]
pub(crate) struct ReachTimer {
    /// The follower that is ahead of this leader, and since when.
    ahead: Option<(NodeId, Time)>,
    /// The offset of that one's copy, and since when it has not grown.
    received: (u64, Time),
    /// When the leadership last moved for this reason.
    moved: Option<Time>,
    tried: Option<Time>,
    /// Where the next round of tries begins.
    next: usize,
}

impl Core {
    /// Tries, now and then, whether the Redis ports of the others can be used.
    pub(crate) fn try_ports(&mut self) {
        let now = self.now();
        let settled = self.leadership().is_some();
        let since = self.reach_timer.tried.map_or(PORTS_EVERY, |tried| now.since(tried));
        if !settled || since < PORTS_EVERY && !(since >= self.set.heartbeat && self.has_newcomer())
        {
            return;
        }
        self.reach_timer.tried = Some(now);
        let targets = self.targets();
        self.look.keep(&targets);
        let all: Vec<RedisAddr> =
            self.peers.reachable(now).filter_map(|(_, _, s)| s.redis).collect();
        if all.is_empty() {
            return;
        }
        let (first, some) = (self.reach_timer.next % all.len(), at_once(all.len()));
        for addr in all.iter().cycle().skip(first).take(some.min(all.len())) {
            // The watched master is asked often enough.
            if self.copies.watched().is_none_or(|watched| watched.master.addr != *addr) {
                self.look.want(*addr, now, now, None, &mut self.out);
            }
        }
        self.reach_timer.next = first + some;
    }

    /// Whether a new node waits until another one has used its Redis, because it is not ready
    /// before that.
    fn has_newcomer(&self) -> bool {
        let now = self.now();
        self.peers.reachable(now).any(|(_, peer, state)| {
            let unused = |addr| !matches!(self.look.last(addr), Some(RedisView::Up(_)));
            now.since(peer.first) < PORT_USABLE
                && state.redis_answers
                && state.redis.is_some_and(unused)
        })
    }

    /// The nodes whose Redis this one can use, including itself.
    pub(crate) fn usable(&self) -> Vec<NodeId> {
        let now = self.now();
        let all = self.peers.reachable(now).count();
        let rounds = u32::try_from(all.div_ceil(at_once(all))).unwrap_or(u32::MAX);
        let valid = PORT_USABLE + PORTS_EVERY * rounds;
        let usable = |addr: RedisAddr| match self.copies.watched() {
            Some(watched) if watched.master.addr == addr => {
                let heard = watched.heard.is_some_and(|at| now.since(at) < self.set.heartbeat * 4);
                heard && !watched.gone
            }
            _ => self
                .look
                .heard(addr, now, valid)
                .is_some_and(|view| matches!(view, RedisView::Up(_) | RedisView::Busy)),
        };
        let others = self
            .peers
            .states(now)
            .filter_map(|(node, _, state)| state.redis.is_some_and(usable).then_some(node));
        // A busy Redis counts as usable.
        let there = self.local.passport().is_some() && self.local.silent_since().is_none();
        let there = there && !self.is_shut() && !self.outside.refuses_replicas;
        let own = there.then_some(self.set.me);
        own.into_iter().chain(others).collect()
    }

    /// 4.11: hands over to a follower that has been in reach of more for a while.
    pub(crate) fn mind_reach(&mut self) {
        let now = self.now();
        if self.paused() || self.stop.is_asked() || self.change().is_some() {
            return;
        }
        // A master that does not answer is judged by --redis-timeout, not by its reach.
        let ahead = if self.master_answers() { self.follower_ahead() } else { None };
        let Some((node, why)) = ahead else {
            self.reach_timer.ahead = None;
            return;
        };
        let known = self.reach_timer.ahead.filter(|(known, _)| *known == node);
        let offset = self.copy_of(node).map_or(0, |copy| copy.passport.offset);
        if known.is_none() || offset > self.reach_timer.received.0 {
            self.reach_timer.received = (offset, now);
        }
        let (_, since) = *self.reach_timer.ahead.insert(known.unwrap_or((node, now)));
        // After a try that was undone, a slow follower gets time. One that receives nothing any more will not catch up.
        let rests = self.reach_timer.moved.is_some_and(|moved| now.since(moved) < REACH_SELDOM)
            && (self.is_fed(node) || self.sync.is_on());
        if now.since(since) < REACH_AHEAD || rests || self.change_waits() {
            return;
        }
        self.reach_timer.moved = Some(now);
        let text = format!("{node} {why}");
        self.report(EventKind::SwitchoverStep, self.epochs.joined(), text.clone());
        match self.begin_change(Some(node), Asker::Reach) {
            Ok(()) => {}
            Err((Verdict::Conflict, _)) => self.reach_timer.moved = None,
            Err((_, refused)) => self.resign_for_reach(node, format!("{text}; {refused}")),
        }
    }

    /// Whether the follower that is or was ahead has lately received bytes of this master. That its
    /// copy is current says less: a link whose packets are lost looks well for a while.
    pub(crate) fn is_fed(&self, node: NodeId) -> bool {
        let (_, grew) = self.reach_timer.received;
        self.copy_of(node).is_some_and(|copy| copy.current) && self.now().since(grew) < FED_LATELY
    }

    fn copy_of(&self, node: NodeId) -> Option<Copy> {
        self.peers.state(node, self.now())?.copy
    }

    /// If other nodes cannot reach a Redis, they cannot replicate from it. So a copy that they can
    /// reach is preferred, and this node does not stand for election for a while, even if it has
    /// more bytes.
    pub(crate) fn resign_for_reach(&mut self, to: NodeId, why: String) {
        // 8.3: what this copy has and no other one may have been acknowledged.
        if self.sync.is_on() {
            return;
        }
        self.orders.promotion_failed(self.now());
        let why = format!("in favour of {to}: {why}");
        self.step_down(Cause::Reach, why, to);
    }

    /// A fit follower that is ahead by one measure and not behind by the other. The one that was ahead
    /// before comes first: each change would begin the wait anew.
    fn follower_ahead(&self) -> Option<(NodeId, &'static str)> {
        let leader = self.role.leader()?;
        let own = leader.leadership.master.addr == self.set.redis;
        if !own {
            return None;
        }
        let now = self.now();
        let mine = (self.own_reach(), self.users_of(self.set.me));
        let known = self.reach_timer.ahead.map(|(node, _)| node);
        let all = self.peers.reachable(now).filter_map(|(node, peer, state)| {
            let lately = peer.current.is_some_and(|at| now.since(at) < IN_SYNC_LATELY);
            let complete = state.copy.is_some_and(|copy| copy.state == CopyState::Complete);
            let fit = state.priority > 0
                && !state.witness
                && !state.stopping
                && !state.failed_promotion
                && state.redis_answers
                && complete
                && lately;
            if fit && self.is_shut() {
                return Some((node, "has a Redis that others can use"));
            }
            let theirs = (usize::from(state.reach), self.users_of(node));
            let behind = theirs.0 < mine.0 || theirs.1 < mine.1;
            if !fit || behind {
                return None;
            }
            match (theirs.0 > mine.0, theirs.1 > mine.1) {
                (true, _) => Some((node, "reaches more nodes")),
                (_, true) => Some((node, "has a Redis that more nodes can use")),
                _ => None,
            }
        });
        all.min_by_key(|(node, _)| known != Some(*node))
    }

    /// Number of nodes that could follow this one: those that it reaches, directly or through
    /// another node.
    pub(crate) fn own_reach(&self) -> usize {
        let now = self.now();
        let mut all: Vec<NodeId> = self.peers.reachable(now).map(|(node, ..)| node).collect();
        // They are in order, and most nodes hear the same ones.
        for heard in self.peers.reachable(now).flat_map(|(_, _, state)| &state.hears) {
            if heard.node != self.set.me
                && let Err(at) = all.binary_search(&heard.node)
            {
                all.insert(at, heard.node);
            }
        }
        all.len()
    }

    /// Number of nodes that can use the Redis of this one.
    fn users_of(&self, node: NodeId) -> usize {
        let uses = |state: &State| state.usable.contains(&node);
        let others = self.peers.states(self.now()).filter(|(_, _, state)| uses(state)).count();
        others + usize::from(self.usable().contains(&node))
    }

    /// When a follower will have been ahead for long enough.
    pub(crate) fn next_of_reach(&self) -> Option<Time> {
        let ahead = self.reach_timer.ahead.map(|(_, since)| since + REACH_AHEAD);
        ahead.filter(|at| *at > self.now())
    }
}

/// Number of servers that are probed at the same time, so that each one is probed within eight
/// rounds.
fn at_once(all: usize) -> usize {
    AT_ONCE.max(all.div_ceil(8))
}
