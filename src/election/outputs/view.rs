//! What a driver shows of the core.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use crate::Core;
use crate::markers::SyncView;
use crate::members::{MembersView, Membership};
use crate::settings::Place;
use crate::state::Peer;
use crate::trouble::Troubles;
use crate::types::{Copy, Epoch, Leadership, NodeId, NodeRole, RedisAddr, Route, Version, Wall};
use crate::waits::Wait;

/// What a driver shows of the core.
#[derive(Clone, Debug)]
pub struct View {
    /// The role.
    pub role: NodeRole,
    /// That of the leadership; without one the highest seen.
    pub epoch: Epoch,
    /// What it follows or leads.
    pub leadership: Option<Leadership>,
    /// Where its proxies send clients.
    pub route: Route,
    /// Its copy.
    pub copy: Option<Copy>,
    /// Its Redis answers.
    pub redis_answers: bool,
    /// Its peers.
    pub peers: Vec<PeerView>,
    /// Addresses that DNS or `--peer` lists and at which no node was ever heard, and for how long.
    pub unheard: Vec<(NodeId, Duration)>,
    /// It is stopping.
    pub stopping: bool,
    /// Why it is not leading or following, for people; empty when it is.
    pub waiting: Wait,
    /// The offset the master last stated, where known.
    pub master_offset: Option<u64>,
    /// When this node last lost its leader.
    pub election_timestamp: Wall,
    /// Pause mode is on.
    pub paused: bool,
    /// Another hive has taken over the data of this one, and people have not ended the pause since then.
    pub handed_over: bool,
    /// When the pause ends by itself, on this node's clock; `None`: it does not.
    pub pause_ends: Option<Wall>,
    /// What is left of the lease; `None` without `--quorum` or without one.
    pub lease: Option<Duration>,
    /// The members; `None` without `--members` or `--quorum`.
    pub members: Option<MembersView>,
    /// The copies of a write; `None` without `--sync-replicas`.
    pub sync: Option<SyncView>,
    /// The current step of a switchover, or why a stopping node does not stop, for people;
    /// otherwise empty.
    pub change: String,
    /// This node has no Redis.
    pub witness: bool,
    /// Only the own pod can use its Redis.
    pub shut: bool,
    /// Copies are ranked by offset alone, as long as a released node takes part (2.6).
    pub by_offset: bool,
    /// It may count as a full member: others could use its Redis, and it is not shut while there is a
    /// better one.
    pub of_use: bool,
}

/// What a driver shows of a peer.
#[derive(Clone, Debug)]
pub struct PeerView {
    /// Its address.
    pub node: NodeId,
    /// Its role.
    pub role: NodeRole,
    /// Its epoch.
    pub epoch: Epoch,
    /// How long it has been silent.
    pub silent_for: Duration,
    /// Its copy; `None` for a witness, and while its Redis has never answered.
    pub copy: Option<Copy>,
    /// `--priority`
    pub priority: u32,
    /// Whether messages arrive in both directions.
    pub reachable: bool,
    /// Where its Redis is; `None` for a witness.
    pub redis: Option<RedisAddr>,
    /// Its Redis answers.
    pub redis_answers: bool,
    /// It is heard, whether or not it hears this node.
    pub heard: bool,
    /// DNS or `--peer` lists its address now.
    pub listed: bool,
    /// How long this node has known its address, if DNS lists it and `--peer` does not.
    pub in_dns_for: Option<Duration>,
    /// It takes part without a Redis.
    pub witness: bool,
    /// It is stopping.
    pub stopping: bool,
    /// Its version of redis-hive; `None` if it does not report one.
    pub version: Option<Version>,
    /// How far its clock is ahead of this one, in milliseconds, including the delay of the message;
    /// `None` if it does not report its clock.
    pub clock_ahead_ms: Option<i64>,
    /// Its problems; none if it does not report them.
    pub troubles: Troubles,
    /// Its name and its settings of the members; empty if it does not report them.
    pub membership: Arc<Membership>,
    /// Where it runs; empty if it does not report it.
    pub place: Arc<Place>,
}

impl Core {
    /// Reports the problems of this node to the others with the next heartbeat. No decision depends
    /// on them.
    pub fn tell(&mut self, troubles: Troubles) {
        self.speech.set_troubles(troubles);
    }

    /// The role, the epoch and the leadership, as [`Core::view`] shows them.
    pub fn position(&self) -> (NodeRole, Epoch, Option<Leadership>) {
        let leadership = self.leadership();
        let epoch = leadership.map_or(self.epochs.highest(), |leadership| leadership.epoch);
        (self.role.name(), epoch, leadership)
    }

    /// What is to be shown.
    pub fn view(&self) -> View {
        let now = self.now();
        let listed = self.roster.listed().map(|(addr, address)| {
            (self.roster.node_behind(addr), (!address.fixed).then(|| now.since(address.since)))
        });
        let listed: BTreeMap<NodeId, Option<Duration>> = listed.collect();
        let peer = |(node, peer): (NodeId, &Peer)| {
            let state = peer.state.as_ref()?;
            Some(PeerView {
                node,
                role: state.role,
                epoch: state.epoch,
                silent_for: now.since(peer.heard),
                copy: state.copy,
                priority: state.priority,
                reachable: self.peers.reaches(node, now),
                heard: self.peers.heard(node, now).is_some(),
                redis: state.redis.filter(|_| !state.witness),
                redis_answers: state.redis_answers,
                listed: listed.contains_key(&node),
                in_dns_for: listed.get(&node).copied().flatten(),
                witness: state.witness,
                stopping: state.stopping,
                version: (state.version != Version::default()).then_some(state.version),
                clock_ahead_ms: self.clock.ahead(state.clock, now.since(peer.received)),
                troubles: state.troubles,
                membership: state.membership.clone(),
                place: state.place.clone(),
            })
        };
        let (role, epoch, leadership) = self.position();
        View {
            role,
            epoch,
            leadership,
            route: self.route.now().clone(),
            copy: self.local.copy(),
            redis_answers: self.local.answers(),
            peers: self.peers.every().filter_map(peer).collect(),
            unheard: self.unheard(),
            stopping: self.stop.is_asked(),
            waiting: self.speech.waits_for().clone(),
            master_offset: self.master_copy().map(|copy| copy.passport.offset),
            election_timestamp: self.role.leaderless_since(),
            paused: self.paused(),
            handed_over: self.pause.is_handed_over(),
            pause_ends: self.pause.ends(),
            lease: self.lease_left().filter(|left| !left.is_zero()),
            members: self.members_view(),
            sync: self.sync_view(),
            change: self.change_text(),
            witness: self.set.witness,
            shut: self.is_shut(),
            of_use: self.is_of_use(),
            by_offset: !self.ranks_by_term(),
        }
    }

    fn unheard(&self) -> Vec<(NodeId, Duration)> {
        let known = |addr| {
            let node = self.roster.node_behind(addr);
            self.peers.every().any(|(other, _)| other == node)
        };
        let silent = self.roster.listed().filter(|(addr, _)| !known(*addr));
        silent.map(|(addr, address)| (addr, self.now().since(address.since))).collect()
    }

    /// The current step of a switchover, or why a stopping node does not stop.
    fn change_text(&self) -> String {
        match self.change() {
            Some(change) => format!("the master moves to {}: {}", change.to, change.step()),
            None if self.stop.is_asked() && !self.stop.may_end() => String::from(self.stop.why()),
            None => self.regent_text(),
        }
    }
}
