//! Problems of the copies of the data.

use std::fmt::Display;
use std::net::IpAddr;

use hive_election::{CopyState, DataCopy, ElectionStatus, NodeId, PeerState};
use hive_status::problem::{Code, Problem};

use crate::node::timing::NODE_RETURN_TIMEOUT;

/// A copy that is further behind its master would lose much in a failover. This much is written in
/// some seconds of heavy load.
pub(super) const MAX_LAG_MIB: u64 = 64;
pub(super) const MIB: u64 = 1 << 20;

/// A Redis of the hive: the local one, or the one of a peer that is heard.
pub(super) struct RedisInstance {
    pub ip: IpAddr,
    up: bool,
    pub copy: Option<DataCopy>,
}

impl RedisInstance {
    fn is_in_sync(&self) -> bool {
        self.up && self.copy.is_some_and(|copy| copy.in_sync)
    }

    /// Whether it receives data from outside of the hive.
    pub fn is_importing(&self) -> bool {
        self.up && self.copy.is_some_and(|copy| copy.info.is_loading_from_sidecar())
    }

    /// Whether it has loaded everything that it copies, and receives every write.
    pub fn is_linked(&self) -> bool {
        self.up && self.copy.is_some_and(|copy| copy.info.link_up)
    }
}

/// The Redis servers, sorted by address.
pub(super) fn redis_instances(view: &ElectionStatus, me: IpAddr) -> Vec<RedisInstance> {
    let peers = view.peers.iter().filter(|peer| peer.reachable && !peer.witness && !peer.stopping);
    let peers =
        peers.map(|it| RedisInstance { ip: it.node.ip, up: it.redis_responsive, copy: it.copy });
    let local = RedisInstance { ip: me, up: view.redis_responsive, copy: view.copy };
    let mut instances: Vec<RedisInstance> = peers.chain((!view.witness).then_some(local)).collect();
    instances.sort_by_key(|instance| instance.ip);
    instances
}

/// Nodes that should answer but do not. A node that is no longer listed has left on purpose.
pub(super) fn missing_peers(view: &ElectionStatus) -> impl Iterator<Item = &PeerState> {
    view.peers.iter().filter(|peer| !peer.reachable && peer.listed && !is_stopping(peer))
}

/// Whether a node has announced its end, and need not be back yet. `--peer` lists a node for ever.
pub(in crate::node) fn is_stopping(peer: &PeerState) -> bool {
    peer.stopping && (!peer.listed || peer.silent_for < NODE_RETURN_TIMEOUT)
}

/// The number of copies in sync and of possible ones, and the problem of each of the others.
/// Without a leader, none is in sync. `standby`: the hive has no data that could be lost, and one node imports.
pub(super) fn copy_problems(
    instances: &[RedisInstance],
    view: &ElectionStatus,
    replaced: &[NodeId],
    is_standby: bool,
) -> Vec<Problem> {
    let silent = instances.iter().filter(|instance| !instance.up);
    let mut problems: Vec<Problem> = silent
        .map(|instance| Problem::new(Code::RedisSilent, &[&instance.ip]).with_nodes([instance.ip]))
        .collect();
    if view.leadership.is_none() {
        return problems;
    }
    let is_needed = |peer: &&PeerState| !peer.witness && !replaced.contains(&peer.node);
    let possible_copies = instances.len() + missing_peers(view).filter(is_needed).count();
    match instances.iter().filter(|instance| instance.is_in_sync()).count() {
        _ if is_standby => {}
        0 | 1 => problems.push(Problem::new(Code::NoCopy, &[])),
        2 if possible_copies > 2 => problems.push(Problem::new(Code::OneCopy, &[])),
        _ => {}
    }
    for instance in
        instances.iter().filter(|instance| instance.up && !(is_standby && instance.is_importing()))
    {
        let Some(copy) = instance.copy else { continue };
        let lag = view.master_offset.map_or(0, |offset| offset.saturating_sub(copy.offset));
        if !copy.in_sync {
            let parts: [&dyn Display; 2] = [&instance.ip, &out_of_sync_reason(&copy)];
            problems.push(Problem::new(Code::CopyBehind, &parts).with_nodes([instance.ip]));
        } else if lag > MAX_LAG_MIB * MIB {
            let parts: [&dyn Display; 2] = [&instance.ip, &MAX_LAG_MIB];
            problems.push(Problem::new(Code::CopyLags, &parts).with_nodes([instance.ip]));
        }
    }
    problems
}

/// Why a copy is not in sync.
fn out_of_sync_reason(copy: &DataCopy) -> &'static str {
    match copy.state {
        CopyState::Empty if copy.info.is_loading_from_sidecar() => {
            "it receives the data of a file, or of the server that `redis-hive import status` shows"
        }
        CopyState::Empty => "it has no data yet",
        CopyState::Loading => "it is being copied",
        CopyState::Complete if copy.info.link_up => "it is catching up",
        CopyState::Complete => "its replication link is down",
    }
}
