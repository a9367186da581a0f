//! A node that has just started or woken from a long suspension (ELECTION 4.9, 3).

use crate::facts::Facts;
use crate::frame::Heartbeat;
use crate::roles::role::TransitionReason;
use crate::roles::role_change::RoleChange;
use crate::{Cause, Election, NodeRole, RedisState, WaitKind};

impl Election {
    /// Follows a leader if one is heard, and otherwise becomes a candidate once every listed
    /// address has answered, refused a connection or timed out. Until then the node holds its
    /// clients and leaves its Redis alone (rule 4.9).
    pub(crate) fn tick_starting(&mut self) -> Option<RoleChange> {
        if let Some(leadership) = self.leader_to_follow() {
            return Some(RoleChange::Follow(leadership));
        }
        let (now, woke_at) = (self.facts.now(), self.facts.clock.woke_at());
        self.probe_all(woke_at.max(now - self.facts.settings.heartbeat_interval * 2));
        let heard =
            |node| self.facts.heard(node).is_some_and(|peer| self.facts.is_heard_since_wake(peer));
        let timeout = self.facts.settings.peer_timeout;
        let late = now.since(woke_at) >= timeout;
        let peer_is_up = self.facts.heartbeats().any(|(_, peer, heartbeat)| {
            self.facts.is_heard_since_wake(peer) && heartbeat.role != NodeRole::Starting
        });
        // A node that was only suspended already knows its peers, so it waits for DNS only for
        // `--peer-timeout`.
        let slept = self.facts.clock.has_slept() && late;
        if !self.facts.addresses.dns_answered() && !peer_is_up && !slept {
            self.report_wait_reason(WaitKind::Dns.with_text("starting: DNS has not answered yet"));
            return None;
        }
        let upstream_known = is_upstream_accounted_for(&self.facts);
        if self.facts.addresses.all_accounted_for(heard, timeout, now)
            && (upstream_known || late)
            && (is_local_redis_known(&self.facts) || late)
        {
            let (cause, reason) = match self.facts.clock.has_slept() {
                true => {
                    (Cause::Suspended, "this node was suspended for longer than --peer-timeout")
                }
                false => (Cause::Started, "started"),
            };
            return Some(RoleChange::Campaign(TransitionReason::StartupDone, cause, reason.into()));
        }
        let reason = "starting: a listed address or the local Redis has not answered yet";
        self.report_wait_reason(WaitKind::Node.with_text(reason));
        None
    }
}

/// Whether the local Redis was read since this node started or woke. After an earlier reading it may
/// have loaded a copy and received writes, which a vote must report.
pub(crate) fn is_local_redis_known(facts: &Facts) -> bool {
    facts.local.read_at() >= Some(facts.clock.woke_at())
        || facts.local.is_gone()
        || facts.settings.witness
}

/// Whether the master of the local Redis, if it has one, belongs to a heard node or refuses
/// connections (rule 4.9).
fn is_upstream_accounted_for(facts: &Facts) -> bool {
    let upstream = facts.local.info().and_then(|info| info.upstream);
    let master = upstream.filter(|addr| addr.may_be_master());
    master.is_none_or(|addr| {
        let heard = |heartbeat: &Heartbeat| heartbeat.redis == Some(addr);
        facts.heartbeats().any(|(_, _, heartbeat)| heard(heartbeat))
            || facts.probed_state(addr) == Some(RedisState::Gone)
    })
}
