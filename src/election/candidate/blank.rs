//! ELECTION 2.7: an empty Redis becomes master only if no node holds a copy.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::Election;
use crate::facts::copies::copy_state;
use crate::frame::Heartbeat;
use crate::io::{DialResult, RedisState};
use crate::state::MAX_ADDRESSES;
use crate::types::{CopyState, NodeId, RedisAddr};
use crate::waits::{WaitKind, WaitReason};

/// What is known of one listed address.
enum AddressFinding {
    /// Nothing there, or a blank Redis of ours.
    NoData,
    /// Somebody is there and it is not clear what it holds: waited for as long as it takes.
    Unclear(String),
    /// It does not answer at all: waited for by the bootstrap timeout.
    Silent(String),
    /// A node may start there soon, with data from its disk: waited for by the bootstrap timeout.
    MayStart(String),
}

impl Election {
    /// Whether this empty node may make the first master; otherwise the reason.
    pub(crate) fn require_bootstrap_allowed(&self) -> Result<(), WaitReason> {
        if self.settings.ablation.empty_bootstraps_at_once {
            return Ok(());
        }
        self.require_no_data_anywhere()?;
        self.require_backup_choice()
    }

    /// Whether no node and no Redis in reach has data, as far as it can be known; otherwise the reason.
    pub(crate) fn require_no_data_anywhere(&self) -> Result<(), WaitReason> {
        self.require_no_restore()?;
        if !self.addresses.has_dns_answered() {
            return Err(
                WaitKind::Dns.with_text("the local Redis is empty, and DNS has not answered yet")
            );
        }
        if !self.addresses.lists_me() {
            return Err(WaitKind::Dns
                .with_text("the local Redis is empty, and DNS does not list this node yet"));
        }
        if self.addresses.overflows() {
            return Err(WaitKind::Dns.with_text(format!(
                "its Redis is empty, and DNS lists more than {MAX_ADDRESSES} addresses: a node with data may be among the ones that are left out"
            )));
        }
        if self.is_redis_port_closed() {
            return Err(WaitKind::LocalNode.with_text(format!(
                "its Redis is empty, and no client can connect to it at {}",
                self.settings.redis
            )));
        }
        self.require_no_peer_data()?;
        self.require_no_redis_data()?;
        self.require_all_members()?;
        for (addr, _) in self.addresses.listed() {
            match self.classify_address(addr) {
                AddressFinding::NoData => {}
                AddressFinding::Unclear(reason) => return Err(WaitKind::Node.with_text(reason)),
                AddressFinding::Silent(reason) | AddressFinding::MayStart(reason)
                    if self.now().since(self.remote_copies.copy_seen_at())
                        < self.settings.bootstrap_timeout =>
                {
                    return Err(WaitKind::Node.with_text(reason));
                }
                AddressFinding::Silent(reason) if self.needs_backup_choice() => {
                    return Err(WaitKind::Node.with_text(format!(
                        "{reason}, and may have newer data. With --restore-from there is no limit for this: if that node is \
                         gone for good, remove its address from DNS or --peer"
                    )));
                }
                AddressFinding::Silent(_) | AddressFinding::MayStart(_) => {}
            }
        }
        Ok(())
    }

    /// Hearing one way is enough.
    pub(crate) fn require_no_peer_data(&self) -> Result<(), WaitReason> {
        for (node, peer) in self.peers.all_heard(self.now()) {
            let Some(heartbeat) = &peer.heartbeat else {
                return Err(
                    WaitKind::Node.with_text(format!("{node} has not reported its copy yet"))
                );
            };
            if heartbeat.copy.is_some_and(|copy| copy.state != CopyState::Empty) {
                return Err(WaitKind::Node
                    .with_text(format!("the local Redis is empty, and {node} has a copy")));
            }
        }
        Ok(())
    }

    /// At an address that is no longer listed, only a Redis that is known to belong to this hive
    /// counts, because another program may use the address now (2.10).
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

    /// Whether the local Redis, which counts as empty, has data from its disk: then others may have some too.
    fn has_data_from_disk(&self) -> bool {
        self.local.info().is_some_and(|own| own.keys > 0 && !own.is_loading_from_sidecar())
    }

    fn probed_state(&self, addr: RedisAddr) -> Option<RedisState> {
        self.probes.fresh(addr, self.now()).map(|probe| probe.state)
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
            // A Redis that was attached to a master may have got its copy since it was last read.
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
        if let Some(info) = empty {
            return match info.keys {
                0 => AddressFinding::NoData,
                _ => AddressFinding::MayStart(format!(
                    "the Redis at {redis} has data, and no node yet"
                )),
            };
        }
        let dial = self.addresses.last_dial(addr);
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
                "the listed address {addr} accepts connections, but is not a node of this hive (another --name, secret or protocol?)"
            )),
        }
    }
}
