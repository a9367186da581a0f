//! ELECTION 4.9: a node that has just started, or whose process was stopped for long (3), and what
//! it waits for.

use alloc::string::String;

use crate::cause::Cause;
use crate::frame::Heartbeat;
use crate::io::{Action, RedisState};
use crate::state::{KnownPeer, TransitionReason};
use crate::types::{NodeRole, Route};
use crate::waits::WaitKind;
use crate::{Election, Role};

impl Election {
    /// 4.9: a node that has just started does not change its Redis, and holds its clients, until it
    /// knows the other nodes.
    pub(crate) fn tick_starting(&mut self) {
        if self.try_follow() {
            return;
        }
        self.probe_all(self.clock.woke_at().max(self.now() - self.settings.heartbeat_interval * 2));
        let (now, woke_at) = (self.now(), self.clock.woke_at());
        let heard =
            |node| self.peers.heard(node, now).is_some_and(|peer| self.is_heard_since_wake(peer));
        let timeout = self.settings.peer_timeout;
        let late = now.since(woke_at) >= timeout;
        let peer_is_up = self.peers.heartbeats(now).any(|(_, peer, heartbeat)| {
            self.is_heard_since_wake(peer) && heartbeat.role != NodeRole::Starting
        });
        // A node that was only stopped for a while knows its hive: it waits for DNS, but with a
        // limit.
        let slept = self.clock.has_slept() && late;
        if !self.addresses.has_dns_answered() && !peer_is_up && !slept {
            return self
                .report_wait_reason(WaitKind::Dns.with_text("starting: DNS has not answered yet"));
        }
        let upstream_known = self.is_upstream_accounted_for();
        let redis_known =
            self.local.info().is_some() || self.local.is_gone() || self.settings.witness;
        if self.addresses.all_accounted_for(heard, timeout, now)
            && (upstream_known || late)
            && (redis_known || late)
        {
            let (cause, reason) = match self.clock.has_slept() {
                true => {
                    (Cause::Suspended, "this node was suspended for longer than --peer-timeout")
                }
                false => (Cause::Started, "started"),
            };
            self.become_candidate(TransitionReason::StartupDone, cause, String::from(reason));
        }
    }

    /// Whether a peer was heard since the process continued. Messages that had piled up do not
    /// count, only an answer or a message that arrived later.
    pub(crate) fn is_heard_since_wake(&self, peer: &KnownPeer) -> bool {
        let Some(heartbeat) = &peer.heartbeat else { return false };
        let has_acked = self
            .peers
            .acked_seq(heartbeat)
            .is_some_and(|acked_seq| acked_seq >= self.heartbeats.first_seq_since_wake());
        let slept = self.clock.has_slept();
        peer.heartbeat_at >= self.clock.woke_at()
            && (!slept
                || has_acked
                || peer.heartbeat_at >= self.clock.woke_at() + self.settings.heartbeat_interval)
    }

    /// 3, 4.9: after a stop of more than the peer timeout, a node knows as little as after its
    /// start.
    pub(crate) fn restart_after_suspend(&mut self) {
        self.clock.wake();
        self.heartbeats.wake();
        self.addresses.reset_after_suspend(self.clock.woke_at());
        self.role.transition(Role::Starting, TransitionReason::Suspended, self.clock.woke_at());
        // Orders from before that time are outdated.
        self.inbox.take_transfers();
        self.invalidate_restore();
        self.set_route(Route::Hold);
        self.actions.push(Action::Resolve);
    }

    /// 4.9: the addresses the own Redis names were heard, refused, or asked for long enough.
    fn is_upstream_accounted_for(&self) -> bool {
        let upstream = self.local.info().and_then(|info| info.upstream);
        let master = upstream.filter(|addr| addr.may_be_master());
        master.is_none_or(|addr| {
            let now = self.now();
            let heard = |heartbeat: &Heartbeat| heartbeat.redis == Some(addr);
            self.peers.heartbeats(now).any(|(_, _, heartbeat)| heard(heartbeat))
                || self.probes.fresh(addr, now).is_some_and(|probe| probe.state == RedisState::Gone)
        })
    }
}
