//! The parts of the state of the election. Each owns its fields: only the file of a part changes them, so a wrong
//! value comes from there or from a call of its methods.

mod candidate;
mod clock;
mod confirms;
mod copies;
mod epochs;
mod holds;
mod inbox;
mod local;
mod look;
mod members;
mod orders;
mod pause;
mod peers;
mod requests;
mod resignations;
mod rivals;
mod role;
mod roster;
mod route;
mod sessions;
mod speech;
mod stopping;
mod stored;
mod story;
mod syncing;
mod vote;

pub use candidate::{CandidateState, Veto};
pub use clock::ElectionClock;
pub use confirms::MarkerAcks;
pub use copies::RemoteCopies;
pub use epochs::{Epochs, is_plausible};
pub use holds::HoldState;
pub use inbox::Inbox;
pub use local::{LocalRedis, SyncOrigin};
pub use look::{ProbeCache, ProbeTargets};
pub use members::MembershipState;
pub use orders::OrderTracker;
pub use pause::{PauseEnd, PauseState};
pub use peers::{KnownPeer, KnownPeers};
pub use requests::PendingSwitchovers;
pub use resignations::StepDownLog;
pub use rivals::{RivalLeaders, is_summary_for};
pub use role::{Role, RoleState, TransitionReason};
pub use roster::{MAX_ADDRESSES, PeerAddresses};
pub use route::RoutingState;
pub use sessions::SessionTracker;
pub use speech::HeartbeatTracker;
pub use stopping::StopState;
pub use stored::MetadataCache;
pub use story::EventLog;
pub use syncing::SyncTracker;
pub use vote::{OwnVote, VoteStep};

/// What the tests of the parts have in common.
#[cfg(test)]
mod examples {
    use core::net::{IpAddr, Ipv4Addr};

    use crate::types::*;

    pub const NODE_1: NodeId = NodeId { ip: IpAddr::V4(Ipv4Addr::LOCALHOST), port: 1 };
    pub const NODE_2: NodeId = NodeId { port: 2, ..NODE_1 };
    pub const MASTER: Master = Master {
        addr: RedisAddr::DETACHED,
        run_id: HexId([3; 20]),
        replid: HexId([4; 20]),
        lineage: HexId::NONE,
    };
    pub const LEADERSHIP: Leadership =
        Leadership { epoch: Epoch(4), leader: NODE_1, incarnation: Incarnation(2), master: MASTER };
    /// A complete copy on that master.
    pub const INFO: ReplicationInfo = ReplicationInfo {
        run_id: MASTER.run_id,
        version: Version { major: 7, minor: 2, patch: 0 },
        role: RedisRole::Master,
        loading: false,
        loaded_bytes: 0,
        has_backlog: true,
        offset: 100,
        keys: 1,
        dataset_bytes: 1,
        replid: MASTER.replid,
        replid2: HexId::NONE,
        second_offset: 0,
        upstream: None,
        link_up: false,
        syncing: false,
        replicas: 0,
    };
}
