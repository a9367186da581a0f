//! Problems of the copies of the data.

use std::fmt::Display;
use std::net::IpAddr;

use hive_election::{Copy, CopyState, NodeId, PeerView, View};
use hive_status::problem::{Code, Problem};

use crate::node::timing::RETURNS_WITHIN;

/// A copy that is further behind its master would lose much in a failover. This much is written in
/// some seconds of heavy load.
pub(super) const LAG_MIB: u64 = 64;
pub(super) const MIB: u64 = 1 << 20;

/// A Redis of the hive: the local one, or the one of a peer that is heard.
pub(super) struct Holder {
    pub ip: IpAddr,
    up: bool,
    pub copy: Option<Copy>,
}

impl Holder {
    fn current(&self) -> bool {
        self.up && self.copy.is_some_and(|copy| copy.current)
    }

    /// Whether it receives data from outside of the hive.
    pub fn imports(&self) -> bool {
        self.up && self.copy.is_some_and(|copy| copy.passport.takes_file())
    }

    /// Whether it has loaded everything that it copies, and receives every write.
    pub fn is_linked(&self) -> bool {
        self.up && self.copy.is_some_and(|copy| copy.passport.link_up)
    }
}

/// The Redis servers, sorted by address.
pub(super) fn holders(view: &View, me: IpAddr) -> Vec<Holder> {
    let peers = view.peers.iter().filter(|peer| peer.reachable && !peer.witness && !peer.stopping);
    let peers = peers.map(|it| Holder { ip: it.node.ip, up: it.redis_answers, copy: it.copy });
    let own = Holder { ip: me, up: view.redis_answers, copy: view.copy };
    let mut all: Vec<Holder> = peers.chain((!view.witness).then_some(own)).collect();
    all.sort_by_key(|holder| holder.ip);
    all
}

/// Nodes that should answer but do not. A node that is no longer listed has left on purpose.
pub(super) fn missing(view: &View) -> impl Iterator<Item = &PeerView> {
    view.peers.iter().filter(|peer| !peer.reachable && peer.listed && !is_stopping(peer))
}

/// Whether a node has announced its end, and need not be back yet. `--peer` lists a node for ever.
pub(in crate::node) fn is_stopping(peer: &PeerView) -> bool {
    peer.stopping && (!peer.listed || peer.silent_for < RETURNS_WITHIN)
}

/// The number of copies in sync and of possible ones, and the problem of each of the others.
/// Without a leader, none is in sync. `standby`: the hive has no data that could be lost, and one node imports.
pub(super) fn of_copies(
    holders: &[Holder],
    view: &View,
    replaced: &[NodeId],
    standby: bool,
) -> Vec<Problem> {
    let silent = holders.iter().filter(|holder| !holder.up);
    let mut problems: Vec<Problem> = silent
        .map(|holder| Problem::new(Code::RedisSilent, &[&holder.ip]).of([holder.ip]))
        .collect();
    if view.leadership.is_none() {
        return problems;
    }
    let is_needed = |peer: &&PeerView| !peer.witness && !replaced.contains(&peer.node);
    let could = holders.len() + missing(view).filter(is_needed).count();
    match holders.iter().filter(|holder| holder.current()).count() {
        _ if standby => {}
        0 | 1 => problems.push(Problem::new(Code::NoCopy, &[])),
        2 if could > 2 => problems.push(Problem::new(Code::OneCopy, &[])),
        _ => {}
    }
    for holder in holders.iter().filter(|holder| holder.up && !(standby && holder.imports())) {
        let Some(copy) = holder.copy else { continue };
        let lag = view.master_offset.map_or(0, |offset| offset.saturating_sub(copy.offset));
        if !copy.current {
            let parts: [&dyn Display; 2] = [&holder.ip, &behind(&copy)];
            problems.push(Problem::new(Code::CopyBehind, &parts).of([holder.ip]));
        } else if lag > LAG_MIB * MIB {
            let parts: [&dyn Display; 2] = [&holder.ip, &LAG_MIB];
            problems.push(Problem::new(Code::CopyLags, &parts).of([holder.ip]));
        }
    }
    problems
}

/// Why a copy is not in sync.
fn behind(copy: &Copy) -> &'static str {
    match copy.state {
        CopyState::Blank if copy.passport.takes_file() => {
            "it receives the data of a file, or of the server that `redis-hive import status` shows"
        }
        CopyState::Blank => "it has no data yet",
        CopyState::Coming => "it is being copied",
        CopyState::Complete if copy.passport.link_up => "it is catching up",
        CopyState::Complete => "its replication link is down",
    }
}
