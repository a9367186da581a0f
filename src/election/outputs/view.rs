//! What a driver shows of the core.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use crate::Election;
use crate::markers::SyncStatus;
use crate::members::{Membership, MembershipStatus};
use crate::settings::Place;
use crate::state::KnownPeer;
use crate::trouble::NodeProblems;
use crate::types::{
    DataCopy, Epoch, Leadership, NodeId, NodeRole, RedisAddr, Route, Version, WallTime,
};
use crate::waits::WaitReason;

/// What a driver shows of the core.
#[derive(Clone, Debug)]
pub struct ElectionStatus {
    /// The role.
    pub role: NodeRole,
    /// That of the leadership; without one the highest seen.
    pub epoch: Epoch,
    /// What it follows or leads.
    pub leadership: Option<Leadership>,
    /// Where its proxies send clients.
    pub route: Route,
    /// Its copy.
    pub copy: Option<DataCopy>,
    /// Its Redis answers.
    pub redis_responsive: bool,
    /// Its peers.
    pub peers: Vec<PeerState>,
    /// Addresses that DNS or `--peer` lists and at which no node was ever heard, and for how long.
    pub unheard_addresses: Vec<(NodeId, Duration)>,
    /// It is stopping.
    pub stopping: bool,
    /// Why it is not leading or following, for people; empty when it is.
    pub wait_reason: WaitReason,
    /// The offset the master last stated, where known.
    pub master_offset: Option<u64>,
    /// When this node last lost its leader.
    pub election_timestamp: WallTime,
    /// Pause mode is on.
    pub paused: bool,
    /// Another hive has taken over the data of this one, and people have not ended the pause since then.
    pub handed_over: bool,
    /// When the pause ends by itself, on this node's clock; `None`: it does not.
    pub pause_ends_at: Option<WallTime>,
    /// What is left of the lease; `None` without `--quorum` or without one.
    pub lease: Option<Duration>,
    /// The members; `None` without `--members` or `--quorum`.
    pub members: Option<MembershipStatus>,
    /// The copies of a write; `None` without `--sync-replicas`.
    pub sync: Option<SyncStatus>,
    /// The current step of a switchover, or why a stopping node does not stop, for people;
    /// otherwise empty.
    pub activity: String,
    /// This node has no Redis.
    pub witness: bool,
    /// Only the own pod can use its Redis.
    pub redis_unreachable: bool,
    /// Copies are ranked by offset alone, as long as a released node takes part (2.6).
    pub ranks_by_offset: bool,
    /// It may count as a full member: others could use its Redis, and it is not shut while there is a
    /// better one.
    pub is_usable: bool,
}

/// What a driver shows of a peer.
#[derive(Clone, Debug)]
pub struct PeerState {
    /// Its address.
    pub node: NodeId,
    /// Its role.
    pub role: NodeRole,
    /// Its epoch.
    pub epoch: Epoch,
    /// How long it has been silent.
    pub silent_for: Duration,
    /// Its copy; `None` for a witness, and while its Redis has never answered.
    pub copy: Option<DataCopy>,
    /// `--priority`
    pub priority: u32,
    /// Whether messages arrive in both directions.
    pub reachable: bool,
    /// Where its Redis is; `None` for a witness.
    pub redis: Option<RedisAddr>,
    /// Its Redis answers.
    pub redis_responsive: bool,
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
    pub problems: NodeProblems,
    /// Its name and its settings of the members; empty if it does not report them.
    pub membership: Arc<Membership>,
    /// Where it runs; empty if it does not report it.
    pub place: Arc<Place>,
}

impl Election {
    /// Reports the problems of this node to the others with the next heartbeat. No decision depends
    /// on them.
    pub fn set_problems(&mut self, problems: NodeProblems) {
        self.heartbeats.set_problems(problems);
    }

    /// The role, the epoch and the leadership, as [`Election::status`] shows them.
    pub fn role_summary(&self) -> (NodeRole, Epoch, Option<Leadership>) {
        let leadership = self.leadership();
        let epoch = leadership.map_or(self.epochs.highest(), |leadership| leadership.epoch);
        (self.role.kind(), epoch, leadership)
    }

    /// What is to be shown.
    pub fn status(&self) -> ElectionStatus {
        let now = self.now();
        let listed = self.addresses.listed().map(|(addr, address)| {
            (self.addresses.node_at(addr), (!address.fixed).then(|| now.since(address.added_at)))
        });
        let listed: BTreeMap<NodeId, Option<Duration>> = listed.collect();
        let peer = |(node, peer): (NodeId, &KnownPeer)| {
            let heartbeat = peer.heartbeat.as_ref()?;
            Some(PeerState {
                node,
                role: heartbeat.role,
                epoch: heartbeat.epoch,
                silent_for: now.since(peer.heard_at),
                copy: heartbeat.copy,
                priority: heartbeat.priority,
                reachable: self.peers.is_reachable(node, now),
                heard: self.peers.heard(node, now).is_some(),
                redis: heartbeat.redis.filter(|_| !heartbeat.witness),
                redis_responsive: heartbeat.redis_responsive,
                listed: listed.contains_key(&node),
                in_dns_for: listed.get(&node).copied().flatten(),
                witness: heartbeat.witness,
                stopping: heartbeat.stopping,
                version: (heartbeat.version != Version::default()).then_some(heartbeat.version),
                clock_ahead_ms: self
                    .clock
                    .skew_ms(heartbeat.wall_time, now.since(peer.heartbeat_at)),
                problems: heartbeat.problems,
                membership: heartbeat.membership.clone(),
                place: heartbeat.place.clone(),
            })
        };
        let (role, epoch, leadership) = self.role_summary();
        ElectionStatus {
            role,
            epoch,
            leadership,
            route: self.routing.current().clone(),
            copy: self.local.copy(),
            redis_responsive: self.local.is_responsive(),
            peers: self.peers.iter().filter_map(peer).collect(),
            unheard_addresses: self.unheard_addresses(),
            stopping: self.shutdown.is_requested(),
            wait_reason: self.heartbeats.wait_reason().clone(),
            master_offset: self.master_copy().map(|copy| copy.info.offset),
            election_timestamp: self.role.leaderless_since(),
            paused: self.is_paused(),
            handed_over: self.pause.is_handed_over(),
            pause_ends_at: self.pause.ends_at(),
            lease: self.lease_left().filter(|remaining| !remaining.is_zero()),
            members: self.membership_status(),
            sync: self.sync_status(),
            activity: self.describe_activity(),
            witness: self.settings.witness,
            redis_unreachable: self.is_redis_unreachable(),
            is_usable: self.is_usable(),
            ranks_by_offset: !self.ranks_by_term(),
        }
    }

    fn unheard_addresses(&self) -> Vec<(NodeId, Duration)> {
        let is_known = |addr| {
            let node = self.addresses.node_at(addr);
            self.peers.iter().any(|(other, _)| other == node)
        };
        let unheard = self.addresses.listed().filter(|(addr, _)| !is_known(*addr));
        unheard.map(|(addr, address)| (addr, self.now().since(address.added_at))).collect()
    }

    /// The current step of a switchover, or why a stopping node does not stop.
    fn describe_activity(&self) -> String {
        match self.switchover() {
            Some(switchover) => format!(
                "the master moves to {}: {}",
                switchover.successor,
                switchover.describe_step()
            ),
            None if self.shutdown.is_requested() && !self.shutdown.may_exit() => {
                String::from(self.shutdown.blocked_reason())
            }
            None => self.describe_acting_leader(),
        }
    }
}
