//! The first master of a hive without data (ELECTION 2.7).
//!
//! Invariant: an empty Redis is not promoted while any node or listed address may have data. As
//! master it would replace the data of every replica with nothing.
//!
//! An address that is only silent counts for `--bootstrap-timeout`, because its node may be gone for
//! good. With `--restore-from` it counts without a limit, unless no node has a backup.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::facts::Facts;
use crate::frame::Heartbeat;
use crate::rules::{SyncReplicas, cold_start};
use crate::{
    CopyState, DialResult, MAX_ADDRESSES, Member, NodeId, RedisState, ReplicationInfo, WaitKind,
    WaitReason, copy_state,
};

/// Whether a listed address may hold data, which an empty first master would destroy.
enum AddressFinding {
    /// Nothing runs there, or its Redis is empty.
    NoData,
    /// Something runs there, and its data is unknown. The node waits without a limit.
    Unclear(String),
    /// The address does not answer. The node waits for `--bootstrap-timeout`.
    Silent(String),
    /// A node with data may answer there soon. The node waits for `--bootstrap-timeout`.
    MayStart(String),
}

/// Checks that this empty node may promote its Redis as the first master of the hive (rule
/// 2.7).
pub(crate) fn require_allowed(facts: &Facts, sync: &SyncReplicas) -> Result<(), WaitReason> {
    if ablated!(facts, empty_bootstraps_at_once) {
        return Ok(());
    }
    require_no_data_anywhere(facts, sync)?;
    // The backups of all nodes are compared first.
    if facts.needs_backup_choice() {
        let text = "the hive is empty, and begins with a backup (--restore-from)";
        return Err(WaitKind::LocalNode.with_text(text));
    }
    if facts.has_abandoned_load() {
        return Err(WaitKind::LocalNode.with_text(
            "the local Redis has keys of a restore or an import that did not finish: \
             start another node, or restart this Redis",
        ));
    }
    Ok(())
}

/// Checks that no node and no reachable Redis has data, as far as that can be known.
pub(crate) fn require_no_data_anywhere(
    facts: &Facts,
    sync: &SyncReplicas,
) -> Result<(), WaitReason> {
    if facts.is_restoring() {
        return Err(WaitKind::LocalNode.with_text("the local Redis receives other data"));
    }
    if !facts.addresses.dns_answered() {
        return Err(
            WaitKind::Dns.with_text("the local Redis is empty, and DNS has not answered yet")
        );
    }
    if !facts.addresses.lists_me() {
        return Err(WaitKind::Dns
            .with_text("the local Redis is empty, and DNS does not list this node yet"));
    }
    if facts.addresses.overflows() {
        return Err(WaitKind::Dns.with_text(format!(
            "its Redis is empty, and DNS lists more than {MAX_ADDRESSES} addresses: \
             a node with data may be among the ones that are left out"
        )));
    }
    if facts.is_redis_port_closed() {
        return Err(WaitKind::LocalNode.with_text(format!(
            "its Redis is empty, and no client can connect to it at {}",
            facts.settings.redis
        )));
    }
    cold_start::require_disks(facts, sync, |_| true)?;
    if facts.is_passed_over() && facts.local.info().is_some_and(|info| info.keys > 0) {
        return Err(WaitKind::LocalNode.with_text(
            "its data is discarded, and no other member can begin: start one with an empty volume",
        ));
    }
    require_no_peer_data(facts)?;
    require_no_redis_data(facts)?;
    require_all_members(facts)?;
    for (addr, address) in facts.addresses.listed() {
        // DNS may have answered late, for example because the network rejected the queries too.
        let waited = facts.time_without_copy().min(facts.elapsed(address.added_at()));
        match classify_address(facts, addr) {
            AddressFinding::NoData => {}
            AddressFinding::Unclear(reason) => return Err(WaitKind::Node.with_text(reason)),
            AddressFinding::Silent(reason) | AddressFinding::MayStart(reason)
                if waited < facts.settings.bootstrap_timeout =>
            {
                return Err(WaitKind::Node.with_text(reason));
            }
            AddressFinding::Silent(reason) if facts.needs_backup_choice() => {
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
pub(crate) fn require_no_peer_data(facts: &Facts) -> Result<(), WaitReason> {
    for (node, peer) in facts.peers.all_heard(facts.now()) {
        let Some(heartbeat) = &peer.heartbeat else {
            return Err(WaitKind::Node.with_text(format!("{node} has not reported its copy yet")));
        };
        if heartbeat.copy.is_some_and(|copy| copy.has_data()) {
            return Err(
                WaitKind::Node.with_text(format!("the local Redis is empty, and {node} has data"))
            );
        }
    }
    Ok(())
}

/// Checks that no probed Redis has data. At an address that is no longer listed, only a Redis
/// that is known to belong to this hive counts, because another program may use the address
/// now (rule 2.10).
fn require_no_redis_data(facts: &Facts) -> Result<(), WaitReason> {
    let listed: Vec<_> =
        facts.addresses.listed().map(|(addr, _)| facts.redis_addr_of(addr)).collect();
    // Only its own node knows that a detached Redis has the data of an abandoned restore or import.
    let is_abandoned = |info: &ReplicationInfo| {
        let mut empty = facts.all_copies().filter(|it| !it.has_data()).map(|it| it.info);
        info.is_detached() && empty.any(|it| (it.run_id, it.replid) == (info.run_id, info.replid))
    };
    for addr in facts.probe_targets() {
        if let Some(RedisState::Up(info)) = facts.probed_state(addr)
            && copy_state(&info) != CopyState::Empty
            && !is_abandoned(&info)
            && (listed.contains(&addr) || facts.belongs_to_hive(&info))
        {
            return Err(WaitKind::Node
                .with_text(format!("the local Redis is empty, and the Redis at {addr} has data")));
        }
    }
    Ok(())
}

/// Whether a listed address may hold data that this node could not read.
pub(crate) fn has_silent_address(facts: &Facts) -> bool {
    let mut findings = facts.addresses.listed().map(|(addr, _)| classify_address(facts, addr));
    findings.any(|finding| !matches!(finding, AddressFinding::NoData))
}

fn classify_address(facts: &Facts, addr: NodeId) -> AddressFinding {
    let node = facts.addresses.node_at(addr);
    let redis = facts.redis_addr_of(addr);
    let state = facts.probed_state(redis);
    let empty = state.and_then(RedisState::info).filter(|it| copy_state(it) == CopyState::Empty);
    if let Some(peer) = facts.heard(node) {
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
    let dial = facts.addresses.last_dial(addr);
    if let Some(info) = empty {
        return match info.keys {
            // An empty Redis says nothing about the backups that its sidecar may have.
            0 if facts.needs_backup_choice() && dial != Some(DialResult::Refused) => {
                AddressFinding::Silent(format!("the listed address {addr} is silent"))
            }
            0 => AddressFinding::NoData,
            _ => {
                AddressFinding::MayStart(format!("the Redis at {redis} has data, and no node yet"))
            }
        };
    }
    match (dial, state) {
        // After a power cut the servers return one by one.
        (Some(DialResult::Refused), Some(RedisState::Gone)) if has_data_from_disk(facts) => {
            AddressFinding::MayStart(format!("{addr} may start later, with newer data"))
        }
        // Some network plugins reject all connections of a new pod for its first seconds.
        (Some(DialResult::Refused), Some(RedisState::Gone))
            if !facts.settings.fixed_peers.contains(&addr) && facts.peers.get(node).is_none() =>
        {
            AddressFinding::MayStart(format!(
                "{addr} refuses connections: it is starting, or a NetworkPolicy still hides its data"
            ))
        }
        (Some(DialResult::Refused), Some(RedisState::Gone)) => AddressFinding::NoData,
        (Some(DialResult::Refused), None) => {
            AddressFinding::Silent(format!("there was no answer from {redis} yet"))
        }
        (Some(DialResult::Silent) | None, Some(RedisState::Silent | RedisState::Gone) | None) => {
            AddressFinding::Silent(format!("the listed address {addr} is silent"))
        }
        (Some(DialResult::Node { .. }), _) if facts.peers.dead_since(node).is_none() => {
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
fn has_data_from_disk(facts: &Facts) -> bool {
    facts.local.info().is_some_and(|own| own.keys > 0 && !own.is_loading_from_sidecar())
}

/// With `--restore-from`, checks that every member with a Redis is heard, because one that
/// starts late may have newer data.
fn require_all_members(facts: &Facts) -> Result<(), WaitReason> {
    let is_heard = |member: &Member| {
        let has_name = |heartbeat: &Heartbeat| heartbeat.membership.name == member.name;
        member.name == facts.settings.member_name
            || facts.heartbeats().any(|(_, _, heartbeat)| has_name(heartbeat))
    };
    let mut members = facts.settings.members.iter().filter(|member| !member.witness);
    match members.find(|member| facts.needs_backup_choice() && !is_heard(member)) {
        None => Ok(()),
        Some(missing) => Err(WaitKind::Node.with_text(format!(
            "the hive is empty, and {} is not there yet: it may have data",
            missing.name
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Settings;
    use crate::examples::{default_settings, node_id};

    /// The facts of an empty node whose listed peer has been silent for this long.
    fn silent_for(ms: u64, has_restore_source: bool) -> Facts {
        let fixed_peers = [node_id(2)].into();
        let mut facts =
            Facts::example(Settings { fixed_peers, has_restore_source, ..default_settings() });
        facts.advance_to(ms);
        facts
    }

    fn answer(facts: &Facts) -> Result<(), WaitKind> {
        require_allowed(facts, &SyncReplicas::default()).map_err(|it| it.kind)
    }

    #[test]
    fn a_silent_address_counts_for_the_timeout_and_with_a_restore_source_for_ever() {
        assert_eq!(answer(&silent_for(59_999, false)), Err(WaitKind::Node));
        assert_eq!(answer(&silent_for(60_000, false)), Ok(()));
        let mut facts = silent_for(600_000, true);
        facts.hear(8, "n2", 1, Heartbeat::default());
        facts.hear(9, "n3", 1, Heartbeat::default());
        assert_eq!(answer(&facts), Err(WaitKind::Node));
    }

    #[test]
    fn the_copy_of_a_peer_counts_without_a_limit() {
        let mut facts = silent_for(600_000, false);
        facts.hear_member(3, |_| {});
        assert_eq!(answer(&facts), Err(WaitKind::Node));
    }
}
