//! ELECTION 4.3: an acting leader hands the leadership back to the node beside its master, or moves
//! the master if that sidecar is dead.

use alloc::format;
use alloc::string::String;

use crate::Core;
use crate::cause::Cause;
use crate::frame::{Message, Order};
use crate::io::Action;
use crate::switchover::change::Asker;
use crate::timing::{DEATHS_COUNTED, SIDECAR_ASKED, SIDECAR_DEAD};
use crate::types::{Epoch, NodeId, RedisAddr, RedisRole, RunId, Time};

/// This many deaths within that time are too many.
const DEATHS: usize = 3;

/// What the master reports about its sidecar.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Tended {
    asked: Option<Time>,
    /// Since when the sidecar is known to have no connection to the master.
    dead: Option<Time>,
}

impl Core {
    /// One turn of an acting leader. Returns `true` if it is no longer the leader, or is about to transfer the leadership.
    pub(crate) fn regent_turn(&mut self) -> bool {
        if !self.is_regent() || self.change().is_some() {
            return false;
        }
        if self.hand_back() {
            return true;
        }
        if !self.paused() {
            self.tend();
        }
        false
    }

    /// Hands the leadership to the node beside the master, as soon as that node follows this one.
    fn hand_back(&mut self) -> bool {
        let Some(leader) = self.role.leader() else { return false };
        let leadership = leader.leadership;
        let beside = self.peers.reachable(self.now()).find(|(_, _, state)| {
            let follows = state.follows.is_some_and(|follows| {
                follows.leadership.leader == self.set.me
                    && follows.leadership.epoch == leadership.epoch
            });
            let master = state.copy.is_some_and(|copy| {
                copy.passport.run_id == leadership.master.run_id
                    && copy.passport.role == RedisRole::Master
            });
            state.redis == Some(leadership.master.addr)
                && follows
                && master
                && state.redis_answers
                && !state.stopping
        });
        let Some((to, peer, _)) = beside else { return false };
        // 8: the next leader has no lease unless this node has confirmed one of its frames.
        let mut confirmed = self.speech.last().into_iter().flat_map(|said| &said.hears);
        let is_confirmed = confirmed.any(|it| it.node == to && it.incarnation == peer.incarnation);
        if !is_confirmed || self.dies_too_often(to) {
            return false;
        }
        let Some(epoch) = self.begin_epoch(to).filter(|epoch| *epoch < Epoch::MAX) else {
            // No other epoch may begin until the members know this one.
            return self.epochs.prepared_for(to).is_some();
        };
        let lease_ms = self.lease_ms();
        let order = Order { epoch, from: leadership, master: leadership.master, lease_ms };
        self.send(to, Message::Order(order));
        self.resign(
            Cause::Regent,
            format!("hands the leadership to {to}, beside the master"),
            Some(to),
            false,
        );
        self.epochs.join(epoch);
        true
    }

    /// Moves the master away from a node whose sidecar is dead, or dies repeatedly.
    fn tend(&mut self) {
        let Some(leader) = self.role.leader() else { return };
        let (now, addr, tended) = (self.now(), leader.leadership.master.addr, leader.tended);
        let node = self.node_beside(addr);
        let beside = self.peers.heard(node, now);
        let stops = beside.and_then(|peer| peer.state.as_ref()).is_some_and(|state| state.stopping);
        if beside.is_some() && !stops && !self.dies_too_often(node) {
            return self.set_tended(Tended::default());
        }
        if tended.asked.is_none_or(|asked| now.since(asked) >= SIDECAR_ASKED) {
            self.set_tended(Tended { asked: Some(now), ..tended });
            self.out.push(Action::AskTended { addr, node });
        }
        let dead = tended.dead.is_some_and(|since| now.since(since) >= SIDECAR_DEAD);
        if (dead || stops || self.dies_too_often(node))
            && !self.change_waits()
            && self.begin_change(None, Asker::Nobody).is_err()
        {
            self.holds.failed(self.now());
        }
    }

    fn set_tended(&mut self, tended: Tended) {
        if let Some(leader) = self.role.leader_mut() {
            leader.tended = tended;
        }
    }

    /// The master reports whether its sidecar is connected.
    pub(crate) fn note_tended(&mut self, addr: RedisAddr, run_id: RunId, tended: bool) {
        let now = self.now();
        if let Some(leader) = self.role.leader_mut()
            && leader.leadership.master.addr == addr
            && leader.leadership.master.run_id == run_id
        {
            let since = leader.tended.dead;
            leader.tended.dead = (!tended).then(|| since.unwrap_or(now));
        }
    }

    /// The node whose Redis has this address.
    pub(crate) fn node_beside(&self, addr: RedisAddr) -> NodeId {
        let known = self
            .peers
            .every()
            .find(|(_, peer)| peer.state.as_ref().is_some_and(|state| state.redis == Some(addr)));
        known.map_or(NodeId::new(addr.ip, self.set.me.port), |(node, _)| node)
    }

    fn dies_too_often(&self, node: NodeId) -> bool {
        self.peers.deaths(node, self.now(), DEATHS_COUNTED) >= DEATHS
    }

    /// When the state of the sidecar beside the master has to be checked again.
    pub(crate) fn next_of_regent(&self) -> Option<Time> {
        let leader = self.role.leader()?;
        if !self.is_regent() {
            return None;
        }
        leader.tended.asked.map(|asked| asked + SIDECAR_ASKED)
    }

    /// Why this node leads with the Redis of another one, for people.
    pub(crate) fn regent_text(&self) -> String {
        match self.leadership() {
            Some(led) if self.is_regent() => format!("acting leader for {}", led.master.addr),
            _ => String::new(),
        }
    }
}
