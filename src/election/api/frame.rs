//! The messages between nodes (ELECTION 4). The crate `hive-peer` encodes them as `proto/peer.md`
//! describes.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

use super::settings::{Membership, Place};
use super::status::NodeProblems;
use super::types::{
    DataCopy, Epoch, Incarnation, Leadership, LineageId, Master, NodeId, NodeRole, RedisAddr, Term,
    Version, WallTime,
};
use crate::string_enum;

/// A frame: its sender, its sequence number, and its message.
#[derive(Clone, Debug, PartialEq, Hash)]
pub struct Frame {
    /// The speaker.
    pub node: NodeId,
    /// Which run of it.
    pub incarnation: Incarnation,
    /// Grows by one with every frame this incarnation makes; the same number goes to all peers.
    pub seq: u64,
    /// The message.
    pub message: Message,
}

impl Frame {
    /// The state this frame carries, if it is one.
    pub fn heartbeat(&self) -> Option<&Heartbeat> {
        match &self.message {
            Message::Heartbeat(heartbeat) => Some(heartbeat),
            _ => None,
        }
    }
}

/// The kinds of frames.
#[derive(Clone, Debug, PartialEq, Hash)]
pub enum Message {
    /// Every heartbeat, at every change, and at once in answer to a campaign.
    Heartbeat(Box<Heartbeat>),
    /// "I ask to lead this epoch."
    VoteRequest(VoteRequest),
    /// Consent to a claim.
    Vote(Vote),
    /// A claim is refused.
    VoteRefusal(VoteRefusal),
    /// A claim is taken back.
    VoteRequestWithdrawal(VoteRequestWithdrawal),
    /// A leader orders the receiver to lead.
    TransferLeadership(TransferLeadership),
    /// Stop forwarding at request boundaries (planned change).
    Hold(Hold),
    /// Forwarding has stopped.
    Held(Held),
    /// Ask the leader for a planned change.
    SwitchoverRequest(SwitchoverRequest),
    /// The result of a request, if the new leadership does not show it.
    SwitchoverResponse(SwitchoverResponse),
    /// A marker of the receiver was read.
    MarkerAck(MarkerAck),
}

/// The state of a node, and what it knows.
#[derive(Clone, Debug, PartialEq, Hash)]
pub struct Heartbeat {
    /// The highest epoch it has seen.
    pub epoch: Epoch,
    /// Its role.
    pub role: NodeRole,
    /// Milliseconds since it started.
    pub start_age_ms: u64,
    /// It is stopping.
    pub stopping: bool,
    /// It wants an answer now (a campaign began, or its question is repeated).
    pub wants_reply: bool,
    /// It never makes a master.
    pub witness: bool,
    /// `--priority`
    pub priority: u32,
    /// It failed to promote its Redis within the last 30 s.
    pub failed_promotion: bool,
    /// Its own Redis.
    pub redis: Option<RedisAddr>,
    /// Its copy; `None` for a witness, and while its Redis has never answered or is gone.
    pub copy: Option<DataCopy>,
    /// Whether its Redis answers now: a hung one keeps its copy's state but cannot be promoted.
    pub redis_responsive: bool,
    /// The leadership it follows or leads.
    pub following: Option<FollowedLeadership>,
    /// Its election timestamp, while it has no leader.
    pub election_timestamp: Option<WallTime>,
    /// The claim it has promised not to disturb; its own, where it was ordered to lead.
    pub voted_for: Option<VotedFor>,
    /// The living master it sees (4.3), while it has no leader.
    pub surviving_master: Option<SurvivingMaster>,
    /// Leaderships known to have been resigned.
    pub step_downs: Vec<StepDown>,
    /// Leaders it hears directly or through others.
    pub leaders: Vec<KnownLeader>,
    /// Fact sheets of two leaders that compare themselves, its own and those it passes on.
    pub summaries: Vec<LeaderSummary>,
    /// The nodes that it hears.
    pub heard_peers: Vec<HeardPeer>,
    /// The nodes whose Redis it can use.
    pub usable_peers: Vec<NodeId>,
    /// Pause mode.
    pub pause: Option<Pause>,
    /// Number of nodes that could follow this one: those that it reaches directly or through one
    /// other node (4.11). Since protocol 1.1; 0 from an older node.
    pub reach: u16,
    /// Its clock at the time of sending; for people. Since protocol 1.2; 0 from an older node.
    pub wall_time: WallTime,
    /// Its version of redis-hive; for people. Since protocol 1.2; 0.0.0 from an older node.
    pub version: Version,
    /// Its problems; for people. Since protocol 1.3; none from an older node.
    pub problems: NodeProblems,
    /// It reports the term of its copy. Since protocol 1.4; `false` from an older node.
    pub supports_terms: bool,
    /// All nodes that it hears do that too.
    pub peers_support_terms: bool,
    /// The term of its copy (2.6).
    pub term: Option<Term>,
    /// The term of the master's copy, where it leads.
    pub master_term: Option<Term>,
    /// The terms of its fact sheets, in their order.
    pub summary_terms: Vec<Option<Term>>,
    /// Its settings about itself and the members (8.2). Since protocol 1.5; empty from an older
    /// node.
    pub membership: Arc<Membership>,
    /// It counts for no quorum of members, whatever the list says.
    pub abstains: bool,
    /// Its copy, as `--sync-replicas` counts it (8.3). Since protocol 1.6; all 0 from an older hive.
    pub sync: SyncState,
    /// Where it runs; for people. Since protocol 1.7; empty from an older node.
    pub place: Arc<Place>,
    /// Time until the pause ends by itself, in milliseconds; `None`: it does not. Since protocol 1.7.
    pub pause_left_ms: Option<u32>,
    /// Its `--peer-timeout`, on which its leases depend (8). Since protocol 1.8; 0 from an older node.
    pub peer_timeout_ms: u32,
    /// Another hive has taken over the data of this one, hence the pause. Since protocol 1.8.
    pub handed_over: bool,
}

impl Heartbeat {
    /// Whether the sender has no leader, and so takes part in elections.
    pub(crate) fn is_leaderless(&self) -> bool {
        self.following.is_none() && matches!(self.role, NodeRole::Candidate | NodeRole::Starting)
    }

    /// Whether the sender follows this leader in this epoch.
    pub(crate) fn follows(&self, leadership: &Leadership) -> bool {
        self.following.is_some_and(|following| {
            following.leadership.leader == leadership.leader
                && following.leadership.epoch == leadership.epoch
        })
    }
}

/// The leadership that a node follows.
#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub struct FollowedLeadership {
    /// Which.
    pub leadership: Leadership,
    /// Milliseconds since its leader was heard directly; 0 for the leader itself, `None` if never.
    pub heard_ago_ms: Option<u32>,
    /// What is left of its lease, in milliseconds (ELECTION 8).
    pub lease_ms: Option<u32>,
}

/// A running consent.
#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub struct VotedFor {
    /// The epoch granted.
    pub epoch: Epoch,
    /// The node that received the vote.
    pub candidate: NodeId,
}

/// A master that answers as one while its leader is lost.
#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub struct SurvivingMaster {
    /// The epoch it was last known to be master in; 0 if unknown.
    pub epoch: Epoch,
    /// The master.
    pub master: Master,
    /// Its copy as read over the identified connection.
    pub offset: u64,
    /// `used_memory_dataset`, bytes.
    pub dataset_bytes: u64,
    /// Keys in all databases.
    pub keys: u64,
}

/// The end of a leadership whose leader stepped down.
#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub struct StepDown {
    /// Its number.
    pub epoch: Epoch,
    /// The leader that stepped down.
    pub leader: NodeId,
    /// Which run of it.
    pub incarnation: Incarnation,
    /// In whose favour.
    pub successor: Option<NodeId>,
}

/// A leader that was heard of.
#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub struct KnownLeader {
    /// Its leadership.
    pub leadership: Leadership,
    /// Milliseconds since the leader itself said so.
    pub age_ms: u32,
}

/// The frozen facts of one leader about to settle with another one (ELECTION 5).
#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub struct LeaderSummary {
    /// Whose facts.
    pub leadership: Leadership,
    /// The leader they were frozen for.
    pub rival: NodeId,
    /// Which run of that leader.
    pub rival_incarnation: Incarnation,
    /// The epoch of that leader's leadership.
    pub rival_epoch: Epoch,
    /// The master's history.
    pub lineage: LineageId,
    /// The master's `used_memory_dataset`, bytes.
    pub dataset_bytes: u64,
    /// The master's keys.
    pub keys: u64,
    /// Hives with a complete copy that follow it, itself included.
    pub holders: u32,
    /// The master's offset.
    pub offset: u64,
    /// The election timestamp it was elected with.
    pub election_timestamp: WallTime,
    /// The term of the master's copy, where both leaders rank by terms.
    pub term: Option<Term>,
}

/// A node that is heard.
#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub struct HeardPeer {
    /// Which.
    pub node: NodeId,
    /// Which run of it.
    pub incarnation: Incarnation,
    /// The newest frame number heard of it.
    pub seq: u64,
}

/// Pause mode: (counter, node), the higher wins.
#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub struct Pause {
    /// Grows with every change.
    pub counter: u64,
    /// The node that changed it.
    pub node: NodeId,
    /// Paused or resumed.
    pub paused: bool,
}

/// What a node reports for `--sync-replicas`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct SyncState {
    /// The setting. 0: not set, or the node speaks a protocol older than 1.6.
    pub replicas: u32,
    /// The number of data members whose copies a new epoch does not need.
    pub tolerated_losses: u32,
    /// The number of other copies that have every recently acknowledged write.
    pub required_copies: u32,
    /// Its copy is lost, or the node is stopping. The copy counts again when it is in sync in this epoch
    /// or a later one. 0 before the node has a leader.
    pub lost_until: Option<Epoch>,
    /// The newest epoch that its Redis has stored.
    pub stored_epoch: Epoch,
}

/// A candidate's request to lead.
#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub struct VoteRequest {
    /// The epoch it wants.
    pub epoch: Epoch,
    /// Its election timestamp.
    pub election_timestamp: WallTime,
    /// Its copy.
    pub copy: Option<DataCopy>,
    /// The living master for which it would be acting leader; `None`: a new master is needed.
    pub surviving_master: Option<SurvivingMaster>,
    /// The sender ranks copies by their terms first. Since protocol 1.4; `false` from an older
    /// node.
    pub ranks_by_term: bool,
    /// The term of its copy.
    pub term: Option<Term>,
}

/// Consent.
#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub struct Vote {
    /// The epoch granted.
    pub epoch: Epoch,
    /// The copy of the voter. It is frozen, unless the request came from an acting leader.
    pub copy: Option<DataCopy>,
    /// The term of that copy. Since protocol 1.4.
    pub term: Option<Term>,
}

/// Refusal.
#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub struct VoteRefusal {
    /// The epoch refused.
    pub epoch: Epoch,
    /// Why.
    pub reason: VoteRefusalReason,
}

/// Why a claim is refused.
#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub enum VoteRefusalReason {
    /// The denier has a leader: this one.
    HasLeader(Leadership),
    /// The sender ranks itself or another node higher: that node should request votes.
    BetterCandidate(NodeId),
    /// The epoch is not above all the denier granted or followed: this is the highest.
    StaleEpoch(Epoch),
    /// A promise to another claim is still running.
    AlreadyVoted(VotedFor),
    /// The denier sees this living master.
    SurvivingMaster(SurvivingMaster),
    /// The denier cannot judge yet (it has just started, or does not hear the claimer's state).
    NotReady,
}

/// What the denier does, without its name.
impl fmt::Display for VoteRefusalReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            VoteRefusalReason::HasLeader(leadership) => write!(f, "follows {}", leadership.leader),
            VoteRefusalReason::BetterCandidate(node) => write!(f, "ranks {node} higher"),
            VoteRefusalReason::StaleEpoch(epoch) => write!(f, "knows epoch {epoch}"),
            VoteRefusalReason::AlreadyVoted(voted_for) => {
                write!(f, "has voted in epoch {} for {}", voted_for.epoch, voted_for.candidate)
            }
            VoteRefusalReason::SurvivingMaster(surviving) => {
                write!(f, "sees the living master {}", surviving.master.addr)
            }
            VoteRefusalReason::NotReady => f.write_str("cannot judge yet"),
        }
    }
}

/// A claim taken back.
#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub struct VoteRequestWithdrawal {
    /// The epoch that was claimed.
    pub epoch: Epoch,
    /// The node that should request votes instead, if that is the reason.
    pub better_candidate: Option<NodeId>,
}

/// A leader gives its leadership to the receiver.
#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub struct TransferLeadership {
    /// The epoch to lead: the highest seen + 1.
    pub epoch: Epoch,
    /// The leadership that ends with this order.
    pub previous: Leadership,
    /// The master of the new one.
    pub master: Master,
    /// What is left of the lease, in milliseconds (ELECTION 8).
    pub lease_ms: Option<u32>,
}

/// Part of the planned change (ELECTION 6).
#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub struct Hold {
    /// The leadership that holds.
    pub epoch: Epoch,
    /// `false` releases.
    pub hold: bool,
}

/// Answer to a hold.
#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub struct Held {
    /// The leadership that asked.
    pub epoch: Epoch,
}

/// Ask the leader for something (ELECTION 6).
#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub struct SwitchoverRequest {
    /// The epoch the asker saw.
    pub epoch: Epoch,
    /// The successor wished for.
    pub successor: Option<NodeId>,
}

/// The answer to a [`SwitchoverRequest`] that did not lead to a change. Since protocol 1.1.
#[derive(Clone, Debug, PartialEq, Hash)]
pub struct SwitchoverResponse {
    /// The epoch the asker had stated.
    pub epoch: Epoch,
    /// What became of it.
    pub result: AdminResult,
    /// In words, for people; at most 255 bytes.
    pub reason: String,
}

string_enum! {
    /// What became of a request.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
    pub enum AdminResult {
        /// It was done.
        Done = "done",
        /// It conflicts with what is: paused, another change is running, another epoch, not the leader.
        Conflict = "conflict",
        /// Nobody is fit, or the one asked for is not, or is unknown.
        Ineligible = "unfit",
        /// It was begun and undone, or nothing was heard of it in time.
        Failed = "failed",
    }
}

/// The sender's copy has all that a marker followed. Since protocol 1.6.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct MarkerAck {
    /// The run of the receiver that sent the marker.
    pub to: Incarnation,
    /// The epoch that both are in.
    pub epoch: Epoch,
    /// The marker's number.
    pub number: u64,
    /// From the node that leads beside the master: the number of other copies that a write needs.
    pub required_copies: Option<u32>,
}
