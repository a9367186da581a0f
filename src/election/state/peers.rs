//! ELECTION 1: which nodes are heard and reachable, and their last messages.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;

use crate::frame::{Frame, HeardPeer, Heartbeat, Message};
use crate::types::{Incarnation, Leadership, NodeId, NodeRole, Time};

/// Number of replaced incarnations that are remembered, so that late frames of them are ignored.
const MAX_REPLACED: usize = 256;
/// Maximum number of nodes that are kept. A real hive has a few dozen at most.
const MAX_PEERS: usize = 256;

/// Another node.
#[derive(Debug)]
pub struct KnownPeer {
    pub incarnation: Incarnation,
    /// When the newest frame came in.
    pub heard_at: Time,
    /// When the first one did.
    pub first_heard_at: Time,
    /// The newest frame number.
    pub seq: u64,
    /// The newest state, its number, and when it came in.
    pub heartbeat: Option<Heartbeat>,
    pub heartbeat_seq: u64,
    pub heartbeat_at: Time,
    /// When it last stated a current copy.
    pub in_sync_at: Option<Time>,
    /// Since when it is heard, and its Redis answers, without a break.
    pub healthy_since: Time,
    /// The load its Redis states, and since when it stands there.
    load_progress: (u64, Time),
    /// Since when it is gone: its link closed and a new one was refused.
    pub dead_since: Option<Time>,
    link_closed: bool,
}

impl KnownPeer {
    /// What it leads, if it says that it leads.
    pub fn own_leadership(&self, node: NodeId) -> Option<Leadership> {
        let heartbeat = self.heartbeat.as_ref()?;
        let leadership = heartbeat.following?.leadership;
        let own = leadership.leader == node && leadership.incarnation == self.incarnation;
        (heartbeat.role == NodeRole::Leader && own).then_some(leadership)
    }
}

/// All nodes that have sent frames.
#[derive(Debug)]
pub struct KnownPeers {
    map: BTreeMap<NodeId, KnownPeer>,
    replaced: Vec<(NodeId, Incarnation)>,
    /// Recent deaths of nodes.
    deaths: Vec<(NodeId, Time)>,
    timeout: Duration,
    me: (NodeId, Incarnation),
}

impl KnownPeers {
    pub fn new(me: NodeId, incarnation: Incarnation, timeout: Duration) -> KnownPeers {
        KnownPeers {
            map: BTreeMap::new(),
            replaced: Vec::new(),
            deaths: Vec::new(),
            timeout,
            me: (me, incarnation),
        }
    }

    /// Takes a frame in. `false`: it is a ghost's, an old one or a stranger too many, and says nothing.
    pub fn accept(&mut self, frame: &mut Frame, now: Time) -> bool {
        let key = (frame.node, frame.incarnation);
        if self.replaced.contains(&key) || frame.node == self.me.0 {
            return false;
        }
        self.record_incarnation(frame.node, frame.incarnation, now);
        if !self.map.contains_key(&frame.node) && self.map.len() >= MAX_PEERS {
            return false;
        }
        let peer = self.map.entry(frame.node).or_insert_with(|| KnownPeer {
            incarnation: frame.incarnation,
            heard_at: now,
            first_heard_at: now,
            seq: 0,
            heartbeat: None,
            heartbeat_seq: 0,
            heartbeat_at: now,
            in_sync_at: None,
            healthy_since: now,
            load_progress: (0, now),
            dead_since: None,
            link_closed: false,
        });
        if now.since(peer.heard_at) >= self.timeout {
            peer.healthy_since = now;
        }
        if frame.seq > peer.seq {
            (peer.seq, peer.heard_at) = (frame.seq, now);
            (peer.dead_since, peer.link_closed) = (None, false);
        }
        if let Message::Heartbeat(heartbeat) = &mut frame.message {
            if frame.seq <= peer.heartbeat_seq {
                return false;
            }
            peer.heartbeat_seq = frame.seq;
            peer.heartbeat_at = now;
            let loaded = heartbeat.copy.map_or(0, |copy| copy.info.loaded_bytes);
            if loaded != peer.load_progress.0 {
                peer.load_progress = (loaded, now);
            }
            if !heartbeat.redis_responsive {
                peer.healthy_since = now;
            }
            if heartbeat.copy.is_some_and(|copy| copy.in_sync) {
                peer.in_sync_at = Some(now);
            }
            peer.heartbeat = Some((**heartbeat).clone());
        }
        true
    }

    /// 4.1: another incarnation speaks from this address, so the one before it is gone.
    pub fn record_incarnation(&mut self, node: NodeId, incarnation: Incarnation, now: Time) {
        if let Some(peer) = self.map.get(&node)
            && peer.incarnation != incarnation
        {
            let (already_dead, previous) = (peer.dead_since.is_some(), peer.incarnation);
            if !already_dead {
                self.record_death(node, now);
            }
            self.replaced.push((node, previous));
            if self.replaced.len() > MAX_REPLACED {
                self.replaced.remove(0);
            }
            self.map.remove(&node);
        }
    }

    /// The last link to it closed.
    pub fn record_link_down(&mut self, node: NodeId, incarnation: Incarnation) {
        if let Some(peer) = self.map.get_mut(&node)
            && peer.incarnation == incarnation
        {
            peer.link_closed = true;
        }
    }

    /// A new connection to this address was refused. If the old one is closed, the node is dead.
    pub fn record_refused(&mut self, node: NodeId, now: Time) {
        if let Some(peer) = self.map.get_mut(&node)
            && peer.link_closed
            && peer.dead_since.is_none()
        {
            peer.dead_since = Some(now);
            self.record_death(node, now);
        }
    }

    fn record_death(&mut self, node: NodeId, now: Time) {
        self.deaths.push((node, now));
        if self.deaths.len() > MAX_REPLACED {
            self.deaths.remove(0);
        }
    }

    /// Number of deaths of a node within this time.
    pub fn recent_deaths(&self, node: NodeId, now: Time, window: Duration) -> usize {
        let died = self.deaths.iter().filter(|(dead, at)| *dead == node && now.since(*at) < window);
        died.count()
    }

    /// Whether another run has replaced this run of a node.
    pub fn was_replaced(&self, node: NodeId, incarnation: Incarnation) -> bool {
        self.replaced.contains(&(node, incarnation))
    }

    /// Whether this run of a node is known to have ended.
    pub fn is_stale_incarnation(&self, node: NodeId, incarnation: Incarnation) -> bool {
        let other = self.map.get(&node).is_some_and(|peer| peer.incarnation != incarnation);
        other || self.replaced.contains(&(node, incarnation))
    }

    /// Since when a node is known to be dead.
    pub fn dead_since(&self, node: NodeId) -> Option<Time> {
        self.map.get(&node).and_then(|peer| peer.dead_since)
    }

    /// The node, if it is heard.
    pub fn heard(&self, node: NodeId, now: Time) -> Option<&KnownPeer> {
        let peer = self.map.get(&node)?;
        (peer.dead_since.is_none() && now.since(peer.heard_at) < self.timeout).then_some(peer)
    }

    /// What this node reports, if it is heard.
    pub fn heartbeat(&self, node: NodeId, now: Time) -> Option<&Heartbeat> {
        self.heard(node, now)?.heartbeat.as_ref()
    }

    /// All nodes that are heard.
    pub fn all_heard(&self, now: Time) -> impl Iterator<Item = (NodeId, &KnownPeer)> {
        self.map
            .iter()
            .filter(move |(_, peer)| {
                peer.dead_since.is_none() && now.since(peer.heard_at) < self.timeout
            })
            .map(|(node, peer)| (*node, peer))
    }

    /// All nodes that are heard and have sent their state.
    pub fn heartbeats(&self, now: Time) -> impl Iterator<Item = (NodeId, &KnownPeer, &Heartbeat)> {
        self.all_heard(now).filter_map(|(node, peer)| Some((node, peer, peer.heartbeat.as_ref()?)))
    }

    /// All nodes that are reachable in both directions.
    pub fn reachable(&self, now: Time) -> impl Iterator<Item = (NodeId, &KnownPeer, &Heartbeat)> {
        self.heartbeats(now).filter(|(_, _, heartbeat)| self.acked_seq(heartbeat).is_some())
    }

    /// Whether this one is reachable.
    pub fn is_reachable(&self, node: NodeId, now: Time) -> bool {
        self.heartbeat(node, now).is_some_and(|heartbeat| self.acked_seq(heartbeat).is_some())
    }

    /// Whether the load of its Redis has moved within this span.
    pub fn is_load_progressing(&self, node: NodeId, now: Time, window: Duration) -> bool {
        self.heard(node, now).is_some_and(|peer| now.since(peer.load_progress.1) < window)
    }

    /// The newest frame of this node that the peer had received when it sent its state.
    pub fn acked_seq(&self, heartbeat: &Heartbeat) -> Option<u64> {
        let (me, incarnation) = self.me;
        let heard =
            heartbeat.heard_peers.iter().find(|h| h.node == me && h.incarnation == incarnation)?;
        Some(heard.seq)
    }

    /// The list of heard nodes, for this node's state message.
    pub fn heard_peers(&self, now: Time) -> Vec<HeardPeer> {
        let heard = |(node, peer): (NodeId, &KnownPeer)| HeardPeer {
            node,
            incarnation: peer.incarnation,
            seq: peer.seq,
        };
        self.all_heard(now).map(heard).collect()
    }

    /// When the next node counts as silent.
    pub fn silence_deadline(&self, now: Time) -> Option<Time> {
        self.all_heard(now).map(|(_, peer)| peer.heard_at + self.timeout).min()
    }

    /// All known nodes, heard or not.
    pub fn iter(&self) -> impl Iterator<Item = (NodeId, &KnownPeer)> {
        self.map.iter().map(|(node, peer)| (*node, peer))
    }

    /// Forgets a node.
    pub fn forget(&mut self, node: NodeId) {
        self.map.remove(&node);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::Held;
    use crate::state::examples::{LEADERSHIP, NODE_1, NODE_2};

    const TIMEOUT: Duration = Duration::from_secs(1);

    fn frame(incarnation: u64, seq: u64) -> Frame {
        let message = Message::Held(Held { epoch: LEADERSHIP.epoch });
        Frame { node: NODE_2, incarnation: Incarnation(incarnation), seq, message }
    }

    #[test]
    fn frames_of_a_replaced_incarnation_are_ignored() {
        let mut peers = KnownPeers::new(NODE_1, Incarnation(1), TIMEOUT);
        assert!(peers.accept(&mut frame(1, 9), Time(0)) && peers.accept(&mut frame(2, 1), Time(1)));
        assert!(!peers.accept(&mut frame(1, 10), Time(2)));
        assert!(
            peers.was_replaced(NODE_2, Incarnation(1))
                && !peers.is_stale_incarnation(NODE_2, Incarnation(2))
        );
        assert_eq!(peers.recent_deaths(NODE_2, Time(2), TIMEOUT), 1);
    }

    #[test]
    fn a_node_is_dead_when_its_link_closed_and_a_new_one_is_refused() {
        let mut peers = KnownPeers::new(NODE_1, Incarnation(1), TIMEOUT);
        peers.accept(&mut frame(1, 1), Time(0));
        peers.record_refused(NODE_2, Time(1));
        assert!(peers.heard(NODE_2, Time(1)).is_some(), "another link still works");
        peers.record_link_down(NODE_2, Incarnation(1));
        peers.record_refused(NODE_2, Time(2));
        assert_eq!(
            (peers.dead_since(NODE_2), peers.heard(NODE_2, Time(2)).is_some()),
            (Some(Time(2)), false)
        );
        peers.accept(&mut frame(1, 2), Time(3));
        assert!(peers.heard(NODE_2, Time(3)).is_some(), "it speaks again");
    }
}
