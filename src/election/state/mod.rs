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

pub use candidate::{Candidate, Veto};
pub use clock::Clock;
pub use confirms::Confirms;
pub use copies::Copies;
pub use epochs::{Epochs, believable};
pub use holds::Holds;
pub use inbox::Inbox;
pub use local::{Local, Origin};
pub use look::{Look, Targets};
pub use members::Members;
pub use orders::Orders;
pub use pause::{PauseEnd, Pausing};
pub use peers::{Peer, Peers};
pub use requests::Requests;
pub use resignations::Resignations;
pub use rivals::{Rivals, is_against};
pub use role::{Because, Role, RoleState};
pub use roster::{ADDRESSES_MAX, Roster};
pub use route::Routing;
pub use sessions::Sessions;
pub use speech::Speech;
pub use stopping::Stopping;
pub use stored::Stored;
pub use story::Story;
pub use syncing::Syncing;
pub use vote::{Vote, VoteStep};

/// What the tests of the parts have in common.
#[cfg(test)]
mod examples {
    use core::net::{IpAddr, Ipv4Addr};

    use crate::types::*;

    pub const ONE: NodeId = NodeId { ip: IpAddr::V4(Ipv4Addr::LOCALHOST), port: 1 };
    pub const TWO: NodeId = NodeId { port: 2, ..ONE };
    pub const MASTER: Master = Master {
        addr: RedisAddr::PARKED,
        run_id: Id([3; 20]),
        replid: Id([4; 20]),
        root: Id::NONE,
    };
    pub const LED: Leadership =
        Leadership { epoch: Epoch(4), leader: ONE, incarnation: Incarnation(2), master: MASTER };
    /// A complete copy on that master.
    pub const PASSPORT: Passport = Passport {
        run_id: MASTER.run_id,
        version: Version { major: 7, minor: 2, patch: 0 },
        role: RedisRole::Master,
        loading: false,
        loaded_bytes: 0,
        backlog: true,
        offset: 100,
        keys: 1,
        dataset_bytes: 1,
        replid: MASTER.replid,
        replid2: Id::NONE,
        second_offset: 0,
        upstream: None,
        link_up: false,
        syncing: false,
        replicas: 0,
    };
}
