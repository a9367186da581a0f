//! The shapes of the bodies on the wire: every struct lists its fields in wire order, and the
//! list is all there is. `proto/peer.md` says the same for other implementations.

use hive_election::frame::*;
use hive_election::types::*;
use hive_election::{Member, Membership, Place, SyncState};
use serde::{Deserialize, Serialize};

use crate::codec::CodecError;
use crate::form::{BoundedList, Wire, WireAddr, WireHexId};

/// The most entries of `hears` and `usable`: as many as a hive keeps links.
pub(super) const MAX_NODES: usize = 256;
/// The most entries of `leaders`, `sheets` and `resignations`.
pub(super) const MAX_LEADER_ENTRIES: usize = 64;
/// The most members.
const MAX_MEMBERS: usize = 64;

/// Declares a form and both conversions: fields in wire order, each with the form it travels in. A
/// field behind `but` travels elsewhere in the frame.
macro_rules! wire {
    ($(#[$doc:meta])* $form:ident is $value:ident { $($field:ident: $type:ty),* $(,)? }
        $(but $elsewhere:ident)?) => {
        $(#[$doc])*
        #[derive(Serialize, Deserialize)]
        pub(super) struct $form {
            $($field: $type),*
        }

        impl Wire<$form> for $value {
            fn pack(&self) -> $form {
                $form { $($field: Wire::<$type>::pack(&self.$field)),* }
            }

            fn unpack(form: $form) -> Result<$value, CodecError> {
                Ok($value {
                    $($field: Wire::<$type>::unpack(form.$field)?,)*
                    $($elsewhere: None,)?
                })
            }
        }
    };
}

/// Declares the tags of an enum without fields. 0 is never a tag.
macro_rules! tags {
    ($value:ident as $name:literal { $($variant:ident = $tag:literal),* $(,)? }) => {
        impl Wire<u8> for $value {
            fn pack(&self) -> u8 {
                match self { $($value::$variant => $tag),* }
            }

            fn unpack(tag: u8) -> Result<$value, CodecError> {
                match tag {
                    $($tag => Ok($value::$variant),)*
                    _ => Err(CodecError::UnknownTag { field: $name, tag }),
                }
            }
        }
    };
}

/// The election's frames without their message: the sender and the number of the frame.
#[derive(Serialize, Deserialize)]
pub(super) struct WireHead {
    pub(super) node: WireAddr,
    pub(super) incarnation: u64,
    pub(super) seq: u64,
}

wire!(
    /// [`Heartbeat`], kind 0x10.
    WireHeartbeat is Heartbeat {
        epoch: u64,
        role: u8,
        start_age_ms: u64,
        stopping: bool,
        wants_reply: bool,
        witness: bool,
        priority: u32,
        failed_promotion: bool,
        redis: Option<WireAddr>,
        copy: Option<WireDataCopy>,
        redis_responsive: bool,
        following: Option<WireFollowedLeadership>,
        election_timestamp: Option<u64>,
        voted_for: Option<WireVotedFor>,
        surviving_master: Option<WireSurvivingMaster>,
        step_downs: BoundedList<WireStepDown, MAX_LEADER_ENTRIES>,
        leaders: BoundedList<WireKnownLeader, MAX_LEADER_ENTRIES>,
        summaries: BoundedList<WireLeaderSummary, MAX_LEADER_ENTRIES>,
        heard_peers: BoundedList<WireHeardPeer, MAX_NODES>,
        usable_peers: BoundedList<WireAddr, MAX_NODES>,
        pause: Option<WirePause>,
        reach: u16,
        wall_time: u64,
        version: WireVersion,
        problems: u32,
        supports_terms: bool,
        peers_support_terms: bool,
        term: Option<u64>,
        master_term: Option<u64>,
        summary_terms: BoundedList<Option<u64>, MAX_LEADER_ENTRIES>,
        membership: WireMembership,
        abstains: bool,
        sync: WireSyncState,
        place: WirePlace,
        pause_left_ms: Option<u32>,
        peer_timeout_ms: u32,
        handed_over: bool,
    }
);

wire!(
    /// [`VoteRequest`], kind 0x11.
    WireVoteRequest is VoteRequest {
        epoch: u64,
        election_timestamp: u64,
        copy: Option<WireDataCopy>,
        surviving_master: Option<WireSurvivingMaster>,
        ranks_by_term: bool,
        term: Option<u64>,
    }
);

wire!(
    /// [`Vote`], kind 0x12.
    WireVote is Vote { epoch: u64, copy: Option<WireDataCopy>, term: Option<u64> }
);

/// [`VoteRefusal`], kind 0x13. Only the field that belongs to the reason is present.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct WireVoteRefusal {
    epoch: u64,
    reason: u8,
    leader: Option<WireLeadership>,
    better_candidate: Option<WireAddr>,
    highest_epoch: Option<u64>,
    voted_for: Option<WireVotedFor>,
    surviving_master: Option<WireSurvivingMaster>,
}

wire!(
    /// [`VoteRequestWithdrawal`], kind 0x14.
    WireVoteRequestWithdrawal is VoteRequestWithdrawal { epoch: u64, better_candidate: Option<WireAddr> }
);

wire!(
    /// [`TransferLeadership`], kind 0x15.
    WireTransferLeadership is TransferLeadership {
        epoch: u64,
        previous: WireLeadership,
        master: WireMaster,
        lease_ms: Option<u32>,
    }
);

wire!(
    /// [`ActiveHold`], kind 0x16.
    WireHold is Hold { epoch: u64, hold: bool }
);

wire!(
    /// [`UnconfirmedBytes`], kind 0x17.
    WireHeld is Held { epoch: u64 }
);

wire!(
    /// [`SwitchoverRequest`], kind 0x18.
    WireSwitchoverRequest is SwitchoverRequest { epoch: u64, successor: Option<WireAddr> }
);

wire!(
    /// [`Answer`], kind 0x19.
    WireSwitchoverResponse is SwitchoverResponse { epoch: u64, result: u8, reason: String }
);

wire!(
    /// [`MarkerAck`], kind 0x1a.
    WireMarkerAck is MarkerAck { to: u64, epoch: u64, number: u64, required_copies: Option<u32> }
);

wire!(WireVersion is Version { major: u16, minor: u16, patch: u16 });

wire!(WireReplicationInfo is ReplicationInfo {
    run_id: WireHexId,
    version: WireVersion,
    role: u8,
    loading: bool,
    loaded_bytes: u64,
    has_backlog: bool,
    offset: u64,
    keys: u64,
    dataset_bytes: u64,
    replid: WireHexId,
    replid2: WireHexId,
    second_offset: u64,
    upstream: Option<WireAddr>,
    link_up: bool,
    syncing: bool,
    replicas: u32,
});

wire!(WireDataCopy is DataCopy {
    info: WireReplicationInfo,
    state: u8,
    lineage: Option<WireHexId>,
    provisional_lineage: bool,
    offset: u64,
    in_sync: bool,
} but term);

wire!(WireMaster is Master {
    addr: WireAddr,
    run_id: WireHexId,
    replid: WireHexId,
    lineage: WireHexId,
});

wire!(WireLeadership is Leadership {
    epoch: u64,
    leader: WireAddr,
    incarnation: u64,
    master: WireMaster,
});

wire!(WireFollowedLeadership is FollowedLeadership {
    leadership: WireLeadership,
    heard_ago_ms: Option<u32>,
    lease_ms: Option<u32>,
});

wire!(WireVotedFor is VotedFor { epoch: u64, candidate: WireAddr });

wire!(WireSurvivingMaster is SurvivingMaster {
    epoch: u64,
    master: WireMaster,
    offset: u64,
    dataset_bytes: u64,
    keys: u64,
});

wire!(WireStepDown is StepDown {
    epoch: u64,
    leader: WireAddr,
    incarnation: u64,
    successor: Option<WireAddr>,
});

wire!(WireKnownLeader is KnownLeader { leadership: WireLeadership, age_ms: u32 });

wire!(WireLeaderSummary is LeaderSummary {
    leadership: WireLeadership,
    rival: WireAddr,
    rival_incarnation: u64,
    rival_epoch: u64,
    lineage: WireHexId,
    dataset_bytes: u64,
    keys: u64,
    holders: u32,
    offset: u64,
    election_timestamp: u64,
} but term);

wire!(WireHeardPeer is HeardPeer { node: WireAddr, incarnation: u64, seq: u64 });

wire!(WireMembership is Membership {
    name: String,
    quorum: u32,
    members: BoundedList<WireMember, MAX_MEMBERS>,
});

wire!(WireSyncState is SyncState {
    replicas: u32,
    tolerated_losses: u32,
    required_copies: u32,
    lost_until: Option<u64>,
    stored_epoch: u64,
});

wire!(WirePlace is Place { pod: String, machine: String });

wire!(WireMember is Member { name: String, witness: bool });

wire!(WirePause is Pause { counter: u64, node: WireAddr, paused: bool });

tags!(NodeRole as "role" { Starting = 1, Follower = 2, Candidate = 3, Leader = 4 });
tags!(AdminResult as "verdict" { Done = 1, Conflict = 2, Ineligible = 3, Failed = 4 });
tags!(RedisRole as "redis role" { Master = 1, Replica = 2 });
tags!(CopyState as "copy state" { Empty = 1, Loading = 2, Complete = 3 });

const HAS_LEADER: u8 = 1;
const BETTER_CANDIDATE: u8 = 2;
const STALE_EPOCH: u8 = 3;
const ALREADY_VOTED: u8 = 4;
const SURVIVING_MASTER: u8 = 5;
const NOT_READY: u8 = 6;

impl Wire<WireVoteRefusal> for VoteRefusal {
    fn pack(&self) -> WireVoteRefusal {
        let mut wire = WireVoteRefusal { epoch: self.epoch.pack(), ..WireVoteRefusal::default() };
        match &self.reason {
            VoteRefusalReason::HasLeader(leader) => {
                wire.reason = HAS_LEADER;
                wire.leader = Some(leader.pack());
            }
            VoteRefusalReason::BetterCandidate(node) => {
                wire.reason = BETTER_CANDIDATE;
                wire.better_candidate = Some(node.pack());
            }
            VoteRefusalReason::StaleEpoch(highest) => {
                wire.reason = STALE_EPOCH;
                wire.highest_epoch = Some(highest.pack());
            }
            VoteRefusalReason::AlreadyVoted(voted_for) => {
                wire.reason = ALREADY_VOTED;
                wire.voted_for = Some(voted_for.pack());
            }
            VoteRefusalReason::SurvivingMaster(surviving_master) => {
                wire.reason = SURVIVING_MASTER;
                wire.surviving_master = Some(surviving_master.pack());
            }
            VoteRefusalReason::NotReady => wire.reason = NOT_READY,
        }
        wire
    }

    fn unpack(wire: WireVoteRefusal) -> Result<VoteRefusal, CodecError> {
        let epoch = Wire::unpack(wire.epoch)?;
        let reason = match (
            wire.reason,
            wire.leader,
            wire.better_candidate,
            wire.highest_epoch,
            wire.voted_for,
            wire.surviving_master,
        ) {
            (HAS_LEADER, Some(leader), None, None, None, None) => {
                VoteRefusalReason::HasLeader(Wire::unpack(leader)?)
            }
            (BETTER_CANDIDATE, None, Some(node), None, None, None) => {
                VoteRefusalReason::BetterCandidate(Wire::unpack(node)?)
            }
            (STALE_EPOCH, None, None, Some(highest), None, None) => {
                VoteRefusalReason::StaleEpoch(Wire::unpack(highest)?)
            }
            (ALREADY_VOTED, None, None, None, Some(voted_for), None) => {
                VoteRefusalReason::AlreadyVoted(Wire::unpack(voted_for)?)
            }
            (SURVIVING_MASTER, None, None, None, None, Some(surviving_master)) => {
                VoteRefusalReason::SurvivingMaster(Wire::unpack(surviving_master)?)
            }
            (NOT_READY, None, None, None, None, None) => VoteRefusalReason::NotReady,
            (HAS_LEADER..=NOT_READY, ..) => {
                return Err(CodecError::Malformed("a denial's fields do not fit its reason"));
            }
            (tag, ..) => return Err(CodecError::UnknownTag { field: "denial reason", tag }),
        };
        Ok(VoteRefusal { epoch, reason })
    }
}
