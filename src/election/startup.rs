//! Two kinds of start: a node that has just started or woken from a long suspension (ELECTION 4.9,
//! 3), and a hive without data that elects its first master (rule 2.7).
//!
//! Both wait until the other nodes are accounted for. An empty Redis that became master too early
//! would replace the data of every replica with nothing.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::frame::Heartbeat;
use crate::peers::MAX_ADDRESSES;
use crate::ranking::copy_state;
use crate::role::{Role, TransitionReason};
use crate::{
    Action, Cause, CopyState, DialResult, Election, Member, NodeId, NodeRole, RedisState, Route,
    WaitKind, WaitReason,
};

/// Whether a listed address may hold data, which an empty first master would destroy.
enum AddressFinding {
    /// Nothing runs there, or its Redis is empty.
    NoData,
    /// Something runs there, and its data is unknown. The node waits without a limit.
    Unclear(String),
    /// The address does not answer. The node waits for `--bootstrap-timeout`.
    Silent(String),
    /// A node may start there soon, with data from its disk. The node waits for
    /// `--bootstrap-timeout`.
    MayStart(String),
}

impl Election {
    // --- A node starts ---

    /// Follows a leader if one is heard, and otherwise becomes a candidate once every listed
    /// address has answered, refused a connection or timed out. Until then the node holds its
    /// clients and leaves its Redis alone (rule 4.9).
    pub(crate) fn tick_starting(&mut self) {
        if self.try_follow() {
            return;
        }
        self.probe_all(self.clock.woke_at.max(self.now() - self.settings.heartbeat_interval * 2));
        let (now, woke_at) = (self.now(), self.clock.woke_at);
        let heard =
            |node| self.peers.heard(node, now).is_some_and(|peer| self.is_heard_since_wake(peer));
        let timeout = self.settings.peer_timeout;
        let late = now.since(woke_at) >= timeout;
        let peer_is_up = self.peers.heartbeats(now).any(|(_, peer, heartbeat)| {
            self.is_heard_since_wake(peer) && heartbeat.role != NodeRole::Starting
        });
        // A node that was only suspended already knows its peers, so it waits for DNS only for
        // `--peer-timeout`.
        let slept = self.clock.has_slept() && late;
        if !self.addresses.dns_answered && !peer_is_up && !slept {
            return self
                .report_wait_reason(WaitKind::Dns.with_text("starting: DNS has not answered yet"));
        }
        let upstream_known = self.is_upstream_accounted_for();
        let redis_known = self.local.info().is_some() || self.local.gone || self.settings.witness;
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

    /// Whether the master of the local Redis, if it has one, belongs to a heard node or refuses
    /// connections (rule 4.9).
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

    /// Starts over after a suspension of more than `--peer-timeout`. Another leader may have been
    /// elected meanwhile, so nothing that was known before can be trusted (rules 3, 4.9).
    pub(crate) fn restart_after_suspend(&mut self) {
        self.clock.woke_at = self.now();
        self.heartbeats.wake();
        self.addresses.reset_after_suspend(self.clock.woke_at);
        self.role.transition(Role::Starting, TransitionReason::Suspended, self.clock.woke_at);
        // A transfer of the leadership that arrived before or during the suspension is outdated.
        self.inbox.transfers.clear();
        self.invalidate_restore();
        self.set_route(Route::Hold);
        self.actions.push(Action::Resolve);
    }

    // --- An empty hive elects its first master ---

    /// Checks that this empty node may promote its Redis as the first master of the hive (rule
    /// 2.7).
    pub(crate) fn require_bootstrap_allowed(&self) -> Result<(), WaitReason> {
        if ablated!(self, empty_bootstraps_at_once) {
            return Ok(());
        }
        self.require_no_data_anywhere()?;
        self.require_backup_choice()
    }

    /// Checks that no node and no reachable Redis has data, as far as that can be known.
    pub(crate) fn require_no_data_anywhere(&self) -> Result<(), WaitReason> {
        self.require_no_restore()?;
        if !self.addresses.dns_answered {
            return Err(
                WaitKind::Dns.with_text("the local Redis is empty, and DNS has not answered yet")
            );
        }
        if !self.addresses.lists_me {
            return Err(WaitKind::Dns
                .with_text("the local Redis is empty, and DNS does not list this node yet"));
        }
        if self.addresses.overflows {
            return Err(WaitKind::Dns.with_text(format!(
                "its Redis is empty, and DNS lists more than {MAX_ADDRESSES} addresses: \
                 a node with data may be among the ones that are left out"
            )));
        }
        if self.is_redis_port_closed() {
            return Err(WaitKind::LocalNode.with_text(format!(
                "its Redis is empty, and no client can connect to it at {}",
                self.settings.redis
            )));
        }
        self.require_disks(|_| true)?;
        self.require_no_peer_data()?;
        self.require_no_redis_data()?;
        self.require_all_members()?;
        for (addr, _) in self.addresses.listed() {
            match self.classify_address(addr) {
                AddressFinding::NoData => {}
                AddressFinding::Unclear(reason) => return Err(WaitKind::Node.with_text(reason)),
                AddressFinding::Silent(reason) | AddressFinding::MayStart(reason)
                    if self.now().since(self.copy_seen_at) < self.settings.bootstrap_timeout =>
                {
                    return Err(WaitKind::Node.with_text(reason));
                }
                AddressFinding::Silent(reason) if self.needs_backup_choice() => {
                    return Err(WaitKind::Node.with_text(format!(
                        "{reason}, and may have newer data. With --restore-from there is no limit \
                         for this: if that node is gone for good, \
                         remove its address from DNS or --peer"
                    )));
                }
                AddressFinding::Silent(_) | AddressFinding::MayStart(_) => {}
            }
        }
        Ok(())
    }

    /// Checks that no heard peer has data, even if that peer does not hear this node.
    pub(crate) fn require_no_peer_data(&self) -> Result<(), WaitReason> {
        for (node, peer) in self.peers.all_heard(self.now()) {
            let Some(heartbeat) = &peer.heartbeat else {
                return Err(
                    WaitKind::Node.with_text(format!("{node} has not reported its copy yet"))
                );
            };
            if heartbeat.copy.is_some_and(|copy| copy.has_data()) {
                return Err(WaitKind::Node
                    .with_text(format!("the local Redis is empty, and {node} has a copy")));
            }
        }
        Ok(())
    }

    /// Checks that no probed Redis has data. At an address that is no longer listed, only a Redis
    /// that is known to belong to this hive counts, because another program may use the address
    /// now (rule 2.10).
    fn require_no_redis_data(&self) -> Result<(), WaitReason> {
        let listed: Vec<_> =
            self.addresses.listed().map(|(addr, _)| self.redis_addr_of(addr)).collect();
        for addr in self.probe_targets().all {
            if let Some(RedisState::Up(info)) = self.probed_state(addr)
                && copy_state(&info) != CopyState::Empty
                && (listed.contains(&addr) || self.belongs_to_hive(addr, &info))
            {
                return Err(WaitKind::Node.with_text(format!(
                    "the local Redis is empty, and the Redis at {addr} has a copy"
                )));
            }
        }
        Ok(())
    }

    /// Whether a listed address may hold data that this node could not read.
    pub(crate) fn has_silent_address(&self) -> bool {
        let mut findings = self.addresses.listed().map(|(addr, _)| self.classify_address(addr));
        findings.any(|finding| !matches!(finding, AddressFinding::NoData))
    }

    fn classify_address(&self, addr: NodeId) -> AddressFinding {
        let node = self.addresses.node_at(addr);
        let redis = self.redis_addr_of(addr);
        let state = self.probed_state(redis);
        let empty = match state {
            Some(RedisState::Up(info)) => {
                Some(info).filter(|it| copy_state(it) == CopyState::Empty)
            }
            _ => None,
        };
        if let Some(peer) = self.peers.heard(node, self.now()) {
            // A peer's report of an empty Redis is not trusted if that Redis has a master: it may
            // have received a copy since it was last read.
            let knows_its_data = |heartbeat: &Heartbeat| {
                heartbeat.witness || heartbeat.copy.is_some_and(|it| !it.info.is_attached())
            };
            let reported = peer.heartbeat.as_ref().is_some_and(knows_its_data);
            if reported || empty.is_some() || state == Some(RedisState::Gone) {
                return AddressFinding::NoData;
            }
            // A hung Redis may hold a copy; a dead one refuses connections.
            return AddressFinding::Unclear(format!(
                "{node} does not know yet which data its Redis has"
            ));
        }
        let dial = self.addresses.last_dial(addr);
        if let Some(info) = empty {
            return match info.keys {
                // An empty Redis says nothing about the backups that its sidecar may have.
                0 if self.needs_backup_choice() && dial != Some(DialResult::Refused) => {
                    AddressFinding::Silent(format!("the listed address {addr} is silent"))
                }
                0 => AddressFinding::NoData,
                _ => AddressFinding::MayStart(format!(
                    "the Redis at {redis} has data, and no node yet"
                )),
            };
        }
        match (dial, state) {
            // After a power cut the servers return one by one.
            (Some(DialResult::Refused), Some(RedisState::Gone)) if self.has_data_from_disk() => {
                AddressFinding::MayStart(format!("{addr} may start later, with newer data"))
            }
            (Some(DialResult::Refused), Some(RedisState::Gone)) => AddressFinding::NoData,
            (Some(DialResult::Refused), None) => {
                AddressFinding::Silent(format!("there was no answer from {redis} yet"))
            }
            (
                Some(DialResult::Silent) | None,
                Some(RedisState::Silent | RedisState::Gone) | None,
            ) => AddressFinding::Silent(format!("the listed address {addr} is silent")),
            (Some(DialResult::Node { .. }), _) if self.peers.dead_since(node).is_none() => {
                AddressFinding::Unclear(format!("{node} accepts connections but sends nothing"))
            }
            (Some(DialResult::Node { .. }), _) => {
                AddressFinding::Silent(format!("{node} is gone, but DNS still lists its address"))
            }
            (Some(DialResult::Myself), _) => AddressFinding::NoData,
            _ => AddressFinding::Unclear(format!(
                "the listed address {addr} accepts connections, but is not a node of this hive \
                 (another --name, secret or protocol?)"
            )),
        }
    }

    /// Whether the local Redis counts as empty but has loaded keys from its disk. Other servers may
    /// then have newer files.
    fn has_data_from_disk(&self) -> bool {
        self.local.info().is_some_and(|own| own.keys > 0 && !own.is_loading_from_sidecar())
    }

    /// Whether `--restore-from` is set, and the driver has not yet reported that there is no
    /// backup (rule 2.13).
    fn needs_backup_choice(&self) -> bool {
        self.settings.has_restore_source && !self.bootstrap_empty
    }

    /// Keeps an empty Redis from becoming master until the backups of all nodes were compared.
    fn require_backup_choice(&self) -> Result<(), WaitReason> {
        match self.needs_backup_choice() {
            true => Err(WaitKind::LocalNode
                .with_text("the hive is empty, and begins with a backup (--restore-from)")),
            false => Ok(()),
        }
    }

    /// With `--restore-from`, checks that every member with a Redis is heard, because one that
    /// starts late may have newer data.
    fn require_all_members(&self) -> Result<(), WaitReason> {
        let is_heard = |member: &Member| {
            let has_name = |heartbeat: &Heartbeat| heartbeat.membership.name == member.name;
            member.name == self.settings.member_name
                || self.peers.heartbeats(self.now()).any(|(_, _, heartbeat)| has_name(heartbeat))
        };
        let mut members = self.settings.members.iter().filter(|member| !member.witness);
        match members.find(|member| self.needs_backup_choice() && !is_heard(member)) {
            None => Ok(()),
            Some(missing) => Err(WaitKind::Node.with_text(format!(
                "the hive is empty, and {} is not there yet: it may have data",
                missing.name
            ))),
        }
    }
}
