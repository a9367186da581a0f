//! ELECTION 2.7: an empty Redis becomes master only if no node holds a copy.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::Core;
use crate::facts::copies::state_of;
use crate::frame::State;
use crate::io::{Dialled, RedisView};
use crate::state::ADDRESSES_MAX;
use crate::types::{CopyState, NodeId, RedisAddr};
use crate::waits::{Wait, WaitsFor};

/// What is known of one listed address.
enum Found {
    /// Nothing there, or a blank Redis of ours.
    Nothing,
    /// Somebody is there and it is not clear what it holds: waited for as long as it takes.
    Unclear(String),
    /// It does not answer at all: waited for by the bootstrap timeout.
    Silent(String),
    /// A node may start there soon, with data from its disk: waited for by the bootstrap timeout.
    Starting(String),
}

impl Core {
    /// Whether this empty node may make the first master; otherwise the reason.
    pub(crate) fn may_bootstrap(&self) -> Result<(), Wait> {
        if self.set.ablation.blank_bootstraps_at_once {
            return Ok(());
        }
        self.holds_nobody()?;
        self.waits_for_backup()
    }

    /// Whether no node and no Redis in reach has data, as far as it can be known; otherwise the reason.
    pub(crate) fn holds_nobody(&self) -> Result<(), Wait> {
        self.waits_for_file()?;
        if !self.roster.is_answered() {
            return Err(
                WaitsFor::Dns.because("the local Redis is empty, and DNS has not answered yet")
            );
        }
        if !self.roster.lists_me() {
            return Err(WaitsFor::Dns
                .because("the local Redis is empty, and DNS does not list this node yet"));
        }
        if self.roster.overflows() {
            return Err(WaitsFor::Dns.because(format!(
                "its Redis is empty, and DNS lists more than {ADDRESSES_MAX} addresses: a node with data may be among the ones that are left out"
            )));
        }
        if self.is_closed() {
            return Err(WaitsFor::Itself.because(format!(
                "its Redis is empty, and no client can connect to it at {}",
                self.set.redis
            )));
        }
        self.nobody_heard_holds()?;
        self.no_redis_holds()?;
        self.missing_member()?;
        for (addr, _) in self.roster.listed() {
            match self.found_at(addr) {
                Found::Nothing => {}
                Found::Unclear(what) => return Err(WaitsFor::Node.because(what)),
                Found::Silent(what) | Found::Starting(what)
                    if self.now().since(self.copies.known_at()) < self.set.bootstrap_timeout =>
                {
                    return Err(WaitsFor::Node.because(what));
                }
                Found::Silent(what) if self.wants_backup() => {
                    return Err(WaitsFor::Node.because(format!(
                        "{what}, and may have newer data. With --restore-from there is no limit for this: if that node is \
                         gone for good, remove its address from DNS or --peer"
                    )));
                }
                Found::Silent(_) | Found::Starting(_) => {}
            }
        }
        Ok(())
    }

    /// Hearing one way is enough.
    pub(crate) fn nobody_heard_holds(&self) -> Result<(), Wait> {
        for (node, peer) in self.peers.all_heard(self.now()) {
            let Some(state) = &peer.state else {
                return Err(WaitsFor::Node.because(format!("{node} has not reported its copy yet")));
            };
            if state.copy.is_some_and(|copy| copy.state != CopyState::Blank) {
                return Err(WaitsFor::Node
                    .because(format!("the local Redis is empty, and {node} has a copy")));
            }
        }
        Ok(())
    }

    /// At an address that is no longer listed, only a Redis that is known to belong to this hive
    /// counts, because another program may use the address now (2.10).
    fn no_redis_holds(&self) -> Result<(), Wait> {
        let listed: Vec<_> = self.roster.listed().map(|(addr, _)| self.redis_at(addr)).collect();
        for addr in self.targets().all {
            if let Some(RedisView::Up(passport)) = self.redis_view(addr)
                && state_of(&passport) != CopyState::Blank
                && (listed.contains(&addr) || self.is_ours(addr, &passport))
            {
                return Err(WaitsFor::Node.because(format!(
                    "the local Redis is empty, and the Redis at {addr} has a copy"
                )));
            }
        }
        Ok(())
    }

    /// Whether the local Redis, which counts as empty, has data from its disk: then others may have some too.
    fn has_file(&self) -> bool {
        self.local.passport().is_some_and(|own| own.keys > 0 && !own.takes_file())
    }

    fn redis_view(&self, addr: RedisAddr) -> Option<RedisView> {
        self.look.at(addr, self.now()).map(|answer| answer.view)
    }

    fn found_at(&self, addr: NodeId) -> Found {
        let node = self.roster.node_behind(addr);
        let redis = self.redis_at(addr);
        let view = self.redis_view(redis);
        let blank = match view {
            Some(RedisView::Up(passport)) => {
                Some(passport).filter(|it| state_of(it) == CopyState::Blank)
            }
            _ => None,
        };
        if let Some(peer) = self.peers.heard(node, self.now()) {
            // A Redis that was attached to a master may have got its copy since it was last read.
            let known = |state: &State| {
                state.witness || state.copy.is_some_and(|it| !it.passport.is_attached())
            };
            let stated = peer.state.as_ref().is_some_and(known);
            if stated || blank.is_some() || view == Some(RedisView::Gone) {
                return Found::Nothing;
            }
            // A hung Redis may hold a copy; a dead one refuses connections.
            return Found::Unclear(format!("{node} does not know yet which data its Redis has"));
        }
        if let Some(there) = blank {
            return match there.keys {
                0 => Found::Nothing,
                _ => Found::Starting(format!("the Redis at {redis} has data, and no node yet")),
            };
        }
        let outcome = self.roster.outcome(addr);
        match (outcome, view) {
            // After a power cut the servers return one by one.
            (Some(Dialled::Refused), Some(RedisView::Gone)) if self.has_file() => {
                Found::Starting(format!("{addr} may start later, with newer data"))
            }
            (Some(Dialled::Refused), Some(RedisView::Gone)) => Found::Nothing,
            (Some(Dialled::Refused), None) => {
                Found::Silent(format!("there was no answer from {redis} yet"))
            }
            (Some(Dialled::Silent) | None, Some(RedisView::Silent | RedisView::Gone) | None) => {
                Found::Silent(format!("the listed address {addr} is silent"))
            }
            (Some(Dialled::Node { .. }), _) if self.peers.dead_since(node).is_none() => {
                Found::Unclear(format!("{node} accepts connections but sends nothing"))
            }
            (Some(Dialled::Node { .. }), _) => {
                Found::Silent(format!("{node} is gone, but DNS still lists its address"))
            }
            (Some(Dialled::Myself), _) => Found::Nothing,
            _ => Found::Unclear(format!(
                "the listed address {addr} accepts connections, but is not a node of this hive (another --name, secret or protocol?)"
            )),
        }
    }
}
