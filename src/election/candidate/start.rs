//! ELECTION 4.9: a node that has just started, or whose process was stopped for long (3), and what
//! it waits for.

use alloc::string::String;

use crate::cause::Cause;
use crate::frame::State;
use crate::io::{Action, RedisView};
use crate::state::{Because, Peer};
use crate::types::{NodeRole, Route};
use crate::waits::WaitsFor;
use crate::{Core, Role};

impl Core {
    /// 4.9: a node that has just started does not change its Redis, and holds its clients, until it
    /// knows the other nodes.
    pub(crate) fn starting_turn(&mut self) {
        if self.follow_somebody() {
            return;
        }
        self.probe_all(self.clock.woke().max(self.now() - self.set.heartbeat * 2));
        let (now, woke) = (self.now(), self.clock.woke());
        let heard = |node| self.peers.heard(node, now).is_some_and(|peer| self.heard_awake(peer));
        let timeout = self.set.peer_timeout;
        let late = now.since(woke) >= timeout;
        let told = self
            .peers
            .states(now)
            .any(|(_, peer, state)| self.heard_awake(peer) && state.role != NodeRole::Starting);
        // A node that was only stopped for a while knows its hive: it waits for DNS, but with a
        // limit.
        let slept = self.clock.has_slept() && late;
        if !self.roster.is_answered() && !told && !slept {
            return self.warn(WaitsFor::Dns.because("starting: DNS has not answered yet"));
        }
        let named = self.redis_names_are_settled();
        let redis = self.local.passport().is_some() || self.local.is_gone() || self.set.witness;
        if self.roster.settled(heard, timeout, now) && (named || late) && (redis || late) {
            let (cause, why) = match self.clock.has_slept() {
                true => (Cause::Slept, "this node was suspended for longer than --peer-timeout"),
                false => (Cause::Started, "started"),
            };
            self.become_candidate(Because::Settled, cause, String::from(why));
        }
    }

    /// Whether a peer was heard since the process continued. Messages that had piled up do not
    /// count, only an answer or a message that arrived later.
    pub(crate) fn heard_awake(&self, peer: &Peer) -> bool {
        let Some(state) = &peer.state else { return false };
        let answers = self.peers.echo(state).is_some_and(|echo| echo >= self.speech.first_awake());
        let slept = self.clock.has_slept();
        peer.received >= self.clock.woke()
            && (!slept || answers || peer.received >= self.clock.woke() + self.set.heartbeat)
    }

    /// 3, 4.9: after a stop of more than the peer timeout, a node knows as little as after its
    /// start.
    pub(crate) fn start_anew(&mut self) {
        self.clock.wake();
        self.speech.wake();
        self.roster.woke(self.clock.woke());
        self.role.change(Role::Starting, Because::Slept, self.clock.woke());
        // Orders from before that time are outdated.
        self.inbox.take_orders();
        self.outdate_restore();
        self.set_route(Route::Hold);
        self.out.push(Action::Resolve);
    }

    /// 4.9: the addresses the own Redis names were heard, refused, or asked for long enough.
    fn redis_names_are_settled(&self) -> bool {
        let upstream = self.local.passport().and_then(|passport| passport.upstream);
        let named = upstream.filter(|addr| addr.may_be_master());
        named.is_none_or(|addr| {
            let now = self.now();
            let heard = |s: &State| s.redis == Some(addr);
            self.peers.states(now).any(|(_, _, state)| heard(state))
                || self.look.at(addr, now).is_some_and(|answer| answer.view == RedisView::Gone)
        })
    }
}
