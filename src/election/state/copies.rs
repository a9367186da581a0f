//! What this node knows of copies elsewhere. It watches the last master over an identified connection, and notes how
//! much of the stream of its master other nodes have.

use alloc::collections::BTreeMap;

use crate::io::RedisState;
use crate::types::{Master, NodeId, RedisAddr, ReplId, ReplicationInfo, RunId, Time};

/// The master that is watched over an identified connection.
#[derive(Debug)]
pub struct WatchedMasterState {
    /// The run that is meant.
    pub master: Master,
    /// The newest copy state of that run, and when it arrived.
    pub info: Option<(ReplicationInfo, Time)>,
    /// When it last answered anything.
    pub heard_at: Option<Time>,
    /// Since when it does not answer.
    pub silent_since: Option<Time>,
    /// It is gone, restarted, or another one.
    pub gone: bool,
    /// Since when another run answers at its address.
    pub replaced_at: Option<Time>,
}

/// The copies elsewhere.
#[derive(Debug)]
pub struct RemoteCopies {
    watched: Option<WatchedMasterState>,
    copy_seen_at: Time,
    /// What each peer had of the own master's stream when it was last heard.
    peer_offsets: BTreeMap<NodeId, (ReplId, u64)>,
}

impl RemoteCopies {
    /// A node that starts knows nothing, and waits as if there had been a copy until now.
    pub fn new(now: Time) -> RemoteCopies {
        RemoteCopies { watched: None, copy_seen_at: now, peer_offsets: BTreeMap::new() }
    }

    /// The master that is watched.
    pub fn watched(&self) -> Option<&WatchedMasterState> {
        self.watched.as_ref()
    }

    /// The same, if it is this run.
    pub fn watched_run(&self, run_id: RunId) -> Option<&WatchedMasterState> {
        self.watched().filter(|watched| watched.master.run_id == run_id)
    }

    /// The newest copy state of the watched master, and when it arrived.
    pub fn watched_info(&self) -> Option<(ReplicationInfo, Time)> {
        self.watched()?.info
    }

    /// Watches this master from now on. Returns `false` if it does already.
    pub fn watch(&mut self, wanted: Option<Master>) -> bool {
        let run = |master: Master| (master.addr, master.run_id);
        if wanted.map(run) == self.watched().map(|watched| run(watched.master)) {
            return false;
        }
        self.watched = wanted.map(|master| WatchedMasterState {
            master,
            info: None,
            heard_at: None,
            silent_since: None,
            gone: false,
            replaced_at: None,
        });
        true
    }

    /// What the connection to this address shows. Returns `true` if the watched run answered.
    pub fn record_state(&mut self, addr: RedisAddr, state: RedisState, now: Time) -> bool {
        let Some(watched) = self.watched.as_mut().filter(|it| it.master.addr == addr) else {
            return false;
        };
        match state {
            RedisState::Up(info) if info.run_id == watched.master.run_id => {
                (watched.info, watched.silent_since) = (Some((info, now)), None);
                (watched.heard_at, watched.gone) = (Some(now), false);
                watched.replaced_at = None;
                return true;
            }
            RedisState::Busy => {
                (watched.silent_since, watched.gone) = (None, false);
                watched.heard_at = Some(now);
            }
            RedisState::Silent | RedisState::Unusable => {
                watched.silent_since.get_or_insert(now);
            }
            RedisState::Up(_) => {
                watched.gone = true;
                watched.replaced_at.get_or_insert(now);
            }
            RedisState::Gone => watched.gone = true,
        }
        false
    }

    /// The copy state that an order left behind, if it went to the watched master.
    pub fn record_info(&mut self, info: ReplicationInfo, now: Time) {
        if let Some(watched) = &mut self.watched
            && watched.master.run_id == info.run_id
        {
            (watched.info, watched.heard_at) = (Some((info, now)), Some(now));
        }
    }

    /// Some node, or this one, holds a copy (2.7).
    pub fn record_copy_seen(&mut self, now: Time) {
        self.copy_seen_at = now;
    }

    /// When that was last so.
    pub fn copy_seen_at(&self) -> Time {
        self.copy_seen_at
    }

    /// Notes how much of the stream of the own master each peer has.
    pub fn record_peer_offsets(
        &mut self,
        replid: ReplId,
        peers: impl Iterator<Item = (NodeId, ReplicationInfo)>,
    ) {
        for (node, info) in peers.filter(|(_, info)| info.replid == replid) {
            self.peer_offsets.insert(node, (replid, info.offset));
        }
        self.peer_offsets.retain(|_, (peer_replid, _)| *peer_replid == replid);
    }

    /// How much of this stream a peer had when it still followed it.
    pub fn peer_offset(&self, node: NodeId, replid: ReplId) -> Option<u64> {
        self.peer_offsets
            .get(&node)
            .filter(|(peer_replid, _)| *peer_replid == replid)
            .map(|(_, offset)| *offset)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::examples::MASTER;
    use crate::types::HexId;

    #[test]
    fn another_run_at_its_address_is_not_the_master() {
        let mut copies = RemoteCopies::new(Time(0));
        assert!(copies.watch(Some(MASTER)) && !copies.watch(Some(MASTER)));
        copies.record_state(MASTER.addr, RedisState::Busy, Time(1));
        assert_eq!(copies.watched().map(|it| (it.gone, it.heard_at)), Some((false, Some(Time(1)))));
        copies.record_state(MASTER.addr, RedisState::Gone, Time(2));
        assert!(copies.watched_run(MASTER.run_id).is_some_and(|it| it.gone));
        assert!(copies.watched_run(HexId([2; 20])).is_none());
        assert!(copies.watch(Some(Master { run_id: HexId([2; 20]), ..MASTER })));
        assert!(copies.watched().is_some_and(|it| !it.gone && it.heard_at.is_none()));
    }
}
