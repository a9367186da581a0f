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
    DataCopy, Epoch, Incarnation, Leadership, LineageId, Master, NodeId, NodeRole, RedisAddr,
    ReplId, Term, Version, WallTime,
};
use super::volume::{DataSetState, Position, VolumeState};
use crate::{DataSetHistory, string_enum};

/// A message with its sender and a sequence number.
#[derive(Clone, Debug, PartialEq, Hash)]
pub struct Frame {
    pub node: NodeId,
    pub incarnation: Incarnation,
    /// Grows by one with every frame of this incarnation. A broadcast has the same number for all
    /// peers.
    pub seq: u64,
    pub message: Message,
}

impl Frame {
    /// The heartbeat in this frame; `None` for other messages.
    pub fn heartbeat(&self) -> Option<&Heartbeat> {
        match &self.message {
            Message::Heartbeat(heartbeat) => Some(heartbeat),
            _ => None,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Hash)]
pub enum Message {
    /// Sent at every interval, at every change of the state, and at once in reply to a candidate.
    Heartbeat(Box<Heartbeat>),
    VoteRequest(VoteRequest),
    Vote(Vote),
    VoteRefusal(VoteRefusal),
    VoteRequestWithdrawal(VoteRequestWithdrawal),
    TransferLeadership(TransferLeadership),
    Hold(Hold),
    Held(Held),
    SwitchoverRequest(SwitchoverRequest),
    SwitchoverResponse(SwitchoverResponse),
    MarkerAck(MarkerAck),
}

/// The whole state of the sender, and what it knows about other nodes.
#[derive(Clone, Debug, Default, PartialEq, Hash)]
pub struct Heartbeat {
    /// The highest epoch that the sender has seen.
    pub epoch: Epoch,
    pub role: NodeRole,
    /// Milliseconds since the sender started.
    pub start_age_ms: u64,
    /// The sender has received a stop signal.
    pub stopping: bool,
    /// The sender asks for a heartbeat in return at once, for example because it has lost its
    /// leader.
    pub wants_reply: bool,
    /// The sender has no Redis, and only votes.
    pub witness: bool,
    pub priority: u32,
    /// The sender's Redis should become the master only as a last resort. The election's
    /// `PromotionObstacle` lists the reasons.
    pub failed_promotion: bool,
    pub redis: Option<RedisAddr>,
    /// `None` for a witness, and while the sender's Redis has never answered or is gone.
    pub copy: Option<DataCopy>,
    /// Whether the sender's Redis answers. A hung Redis keeps its copy, but cannot be promoted.
    pub redis_responsive: bool,
    /// The leadership that the sender follows or leads.
    pub following: Option<FollowedLeadership>,
    /// When the sender lost its leader; `None` while it has one. The earlier timestamp wins between
    /// equal candidates.
    pub election_timestamp: Option<WallTime>,
    /// The vote that currently binds the sender. It names the sender itself while the sender takes
    /// over in a switchover.
    pub voted_for: Option<VotedFor>,
    /// The surviving master that the sender has found while it has no leader (rule 4.3).
    pub surviving_master: Option<SurvivingMaster>,
    /// The recent step-downs that the sender knows of.
    pub step_downs: Vec<StepDown>,
    /// The leaders that the sender hears directly, and the sender itself if it leads.
    pub leaders: Vec<KnownLeader>,
    /// The summaries by which leaders resolve a split brain: the sender's own, and those that it
    /// relays.
    pub summaries: Vec<LeaderSummary>,
    /// The nodes that the sender hears.
    pub heard_peers: Vec<HeardPeer>,
    /// The nodes whose Redis the sender can use.
    pub usable_peers: Vec<NodeId>,
    pub pause: Option<Pause>,
    /// The number of nodes that could follow the sender: it reaches them directly or through one
    /// other node (rule 4.11). Since protocol 1.1; 0 from an older node.
    pub reach: u16,
    /// The sender's wall clock, only for display. Since protocol 1.2; 0 from an older node.
    pub wall_time: WallTime,
    /// The sender's version of redis-hive, only for display. Since protocol 1.2; 0.0.0 from an
    /// older node.
    pub version: Version,
    /// The sender's problems, only for display. Since protocol 1.3; none from an older node.
    pub problems: NodeProblems,
    /// The sender reports the term of its copy. Since protocol 1.4; `false` from an older node.
    pub supports_terms: bool,
    /// All nodes that the sender hears report terms too.
    pub peers_support_terms: bool,
    /// The term of `copy` (rule 2.6). It is a field of its own because older nodes could not decode
    /// a longer copy.
    pub term: Option<Term>,
    /// The term of the master's copy, if the sender leads.
    pub master_term: Option<Term>,
    /// The terms of `summaries`, in the same order.
    pub summary_terms: Vec<Option<Term>>,
    /// The sender's name, quorum and member list (rule 8.2). Since protocol 1.5; empty from an
    /// older node.
    pub membership: Arc<Membership>,
    /// The sender counts for no quorum, even if it is on the member list.
    pub abstains: bool,
    /// How the sender's copy counts for `--sync-replicas` (rule 8.3). Since protocol 1.6; all 0
    /// from an older node.
    pub sync: SyncState,
    /// The sender's pod and machine, only for display. Since protocol 1.7; empty from an older
    /// node.
    pub place: Arc<Place>,
    /// Milliseconds until the pause ends by itself; `None` if it has no end. Since protocol 1.7.
    pub pause_left_ms: Option<u32>,
    /// The sender's `--peer-timeout`, which determines how long its leases last (rule 8). Since
    /// protocol 1.8; 0 from an older node.
    pub peer_timeout_ms: u32,
    /// The hive is paused because another hive has taken over its data. Since protocol 1.8.
    pub handed_over: bool,
    /// The backup with which the sender could start an empty hive (rule 2.13). Since protocol 1.9;
    /// `None` from an older node.
    pub backup_offer: Option<BackupOffer>,
    /// The number of the newest order of copies that the sender knows (rule 2.6). Since protocol
    /// 1.9; 0 from an older node.
    pub ranking: u8,
    /// The number of the newest order that the sender and all nodes that it hears know.
    pub peers_ranking: u8,
    /// The `replid2` of `summaries`, in the same order.
    pub summary_replid2s: Vec<Option<ReplId>>,
    /// With `--sync-replicas`: the master's number of restores and the epoch of the newest write
    /// that a node may have confirmed (rule 2.11).
    pub last_write: Term,
    /// Since protocol 1.9; `None` only from an older node.
    pub handover: Option<SiteTakeover>,
    /// Since protocol 1.9; `None` without `--persistence`.
    pub volume: Option<VolumeState>,
    /// Since protocol 1.10; `None` without `--persistence`.
    pub data_set: Option<DataSetState>,
    /// The sender lets stored copies count (rule 9.12). Since protocol 1.11; `false` from an older
    /// node, and with `--wait-for-all-volumes`.
    pub counts_stored_copies: bool,
    /// The record from which the hive started while a member was missing, with the epoch of that
    /// start (rule 9.9). Since protocol 1.11.
    pub started_from: Option<Position>,
    /// The sender leads, and all nodes are to hold their clients (rule 4.12). Since protocol 1.13.
    pub awaits_second_copy: bool,
    /// Only for display. Since protocol 1.13; `None` until the sender knows of a master.
    pub history: Option<DataSetHistory>,
}

/// What a node has found in `--restore-from`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct BackupOffer {
    /// The node has not read its directory since the hive last had data.
    pub searching: bool,
    /// When its newest usable backup began, in seconds since the Unix epoch.
    pub started_at: Option<u64>,
    /// How often its Redis has failed to load that backup, or without one, a damaged backup.
    pub failed_loads: u32,
    /// The directory has no backup of this hive, but backups of another one.
    pub has_other_hives: bool,
}

impl Heartbeat {
    /// Whether the sender has no leader, and so takes part in elections.
    pub fn is_leaderless(&self) -> bool {
        self.following.is_none() && matches!(self.role, NodeRole::Candidate | NodeRole::Starting)
    }

    /// Whether the sender follows this leader in this epoch.
    pub fn follows(&self, leadership: &Leadership) -> bool {
        self.following.is_some_and(|following| {
            following.leadership.leader == leadership.leader
                && following.leadership.epoch == leadership.epoch
        })
    }

    /// Whether the sender, `node`, reports that its Redis answers but other nodes cannot use it.
    pub fn reports_unreachable(&self, node: NodeId) -> bool {
        self.redis.is_some() && self.redis_responsive && !self.usable_peers.contains(&node)
    }

    /// Whether the sender follows this leader, in any epoch.
    pub fn follows_leader(&self, leader: NodeId) -> bool {
        self.following.is_some_and(|following| following.leadership.leader == leader)
    }

    /// The master of the leadership that the sender follows or leads.
    pub fn followed_master(&self) -> Option<Master> {
        self.following.map(|following| following.leadership.master)
    }

    pub fn has_complete_copy(&self) -> bool {
        self.copy.is_some_and(|copy| copy.is_complete())
    }

    /// Whether the sender has no volume, or one that records its copy in time.
    pub fn is_recorded(&self) -> bool {
        self.volume.as_ref().is_none_or(|volume| volume.recorded)
    }

    pub fn is_in_sync(&self) -> bool {
        self.copy.is_some_and(|copy| copy.in_sync)
    }
}

/// The leadership that a node follows.
#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub struct FollowedLeadership {
    pub leadership: Leadership,
    /// Milliseconds since the sender heard the leader directly: 0 for the leader itself, `None` if
    /// it does not hear the leader.
    pub heard_ago_ms: Option<u32>,
    /// The remaining time of the leader's lease, in milliseconds (rule 8).
    pub lease_ms: Option<u32>,
}

/// A vote that still binds its voter.
#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub struct VotedFor {
    pub epoch: Epoch,
    pub candidate: NodeId,
}

/// A Redis that still runs as master although its leader is lost (rule 4.3).
#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub struct SurvivingMaster {
    /// The last epoch in which this Redis is known to have been the master; 0 if unknown.
    pub epoch: Epoch,
    pub master: Master,
    /// The replication offset that the master reported.
    pub offset: u64,
    /// `used_memory_dataset`, bytes.
    pub dataset_bytes: u64,
    /// Keys in all databases.
    pub keys: u64,
}

/// The news that a leader has stepped down, which ends its leadership of this epoch.
#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub struct StepDown {
    pub epoch: Epoch,
    pub leader: NodeId,
    pub incarnation: Incarnation,
    /// The node in whose favour the leader stepped down, if any.
    pub successor: Option<NodeId>,
}

impl StepDown {
    pub fn of(leadership: &Leadership, successor: Option<NodeId>) -> StepDown {
        let Leadership { epoch, leader, incarnation, .. } = *leadership;
        StepDown { epoch, leader, incarnation, successor }
    }
}

/// A leader that the sender hears. This is how two leaders without a direct link learn of each
/// other.
#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub struct KnownLeader {
    pub leadership: Leadership,
    /// Milliseconds since that leader's last heartbeat.
    pub age_ms: u32,
}

/// A leader's data at the moment when it met a rival leader. Both leaders compare the same two
/// summaries to resolve the split brain (rule 5).
#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub struct LeaderSummary {
    pub leadership: Leadership,
    /// The leader for which this summary was made.
    pub rival: NodeId,
    pub rival_incarnation: Incarnation,
    pub rival_epoch: Epoch,
    pub lineage: LineageId,
    /// The master's `used_memory_dataset`, bytes.
    pub dataset_bytes: u64,
    pub keys: u64,
    /// The number of nodes with a complete copy that follow this leader, including the leader.
    pub holders: u32,
    pub offset: u64,
    /// The election timestamp with which this leader was elected.
    pub election_timestamp: WallTime,
    /// The term of the master's copy; `None` if this leader does not rank by terms.
    pub term: Option<Term>,
    /// The master's `master_replid2`; `None` if this leader ranks like a node before protocol 1.9.
    pub replid2: Option<ReplId>,
}

/// A node that the sender hears.
#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub struct HeardPeer {
    pub node: NodeId,
    pub incarnation: Incarnation,
    /// The number of the newest frame that the sender has received from that node.
    pub seq: u64,
}

/// One change of pause mode. The change with the highest counter wins, then the change by the node
/// with the highest address.
#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub struct Pause {
    /// Grows with every change.
    pub counter: u64,
    /// The node that made the change.
    pub node: NodeId,
    pub paused: bool,
}

/// Whether another hive has taken over the data of a lineage (rule 2.14). The higher counter wins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct SiteTakeover {
    pub lineage: LineageId,
    /// Grows by one when another hive takes the data over, and when this hive takes it back.
    pub counter: u64,
}

impl SiteTakeover {
    pub fn is_in_force(self) -> bool {
        self.counter % 2 == 1
    }
}

/// What a node reports for `--sync-replicas`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct SyncState {
    /// The sender's `--sync-replicas`. 0 if it is not set, or the sender's protocol is older than
    /// 1.6.
    pub replicas: u32,
    /// How many members with a Redis may be missing, or have lost their copies, when a new epoch
    /// begins.
    pub tolerated_losses: u32,
    /// How many copies besides the master's have every recently acknowledged write.
    pub required_copies: u32,
    pub copy: CopyCount,
    /// The newest epoch that the sender has stored in its Redis, and that its record allows (rule
    /// 9.12).
    pub stored_epoch: Epoch,
}

/// Whether a copy counts for `--sync-replicas` (rule 8.3).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum CopyCount {
    /// It has every write that its node has acknowledged.
    #[default]
    Counts,
    /// It may lack such writes, or its node is stopping. No leader is known to have learned that.
    Lost,
    /// It is lost, and counts again when it is in sync in this epoch or a later one.
    LostUntil(Epoch),
}

impl CopyCount {
    pub fn counts(self) -> bool {
        self == CopyCount::Counts
    }

    /// Whether the copy is known not to count before a later epoch than `epoch`.
    pub fn is_lost_in(self, epoch: Epoch) -> bool {
        matches!(self, CopyCount::LostUntil(counts_from) if counts_from > epoch)
    }
}

/// A candidate's request to lead in a new epoch (rule 4.4).
#[derive(Clone, Copy, Debug, Default, PartialEq, Hash)]
pub struct VoteRequest {
    pub epoch: Epoch,
    pub election_timestamp: WallTime,
    pub copy: Option<DataCopy>,
    /// The surviving master with which the candidate would lead; `None` if it would promote its own
    /// Redis.
    pub surviving_master: Option<SurvivingMaster>,
    /// The candidate ranks copies by their terms first, and so must the voter. Since protocol 1.4;
    /// `false` from an older node.
    pub ranks_by_term: bool,
    /// The term of `copy`.
    pub term: Option<Term>,
    /// The number of the order by which the candidate ranks copies. Since protocol 1.9; 0 from an
    /// older node.
    pub ranking: u8,
}

/// The sender agrees to a [`VoteRequest`] for this epoch (rule 4.5).
#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub struct Vote {
    pub epoch: Epoch,
    /// The voter's copy. Its Redis is detached so that the copy cannot change, unless the request
    /// named a surviving master.
    pub copy: Option<DataCopy>,
    /// The term of `copy`. Since protocol 1.4.
    pub term: Option<Term>,
}

/// The sender refuses a [`VoteRequest`] for this epoch.
#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub struct VoteRefusal {
    pub epoch: Epoch,
    pub reason: VoteRefusalReason,
}

/// Why a node refuses its vote.
#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub enum VoteRefusalReason {
    /// The voter has this leader.
    HasLeader(Leadership),
    /// The voter ranks the named node higher than the candidate. It may name itself.
    BetterCandidate(NodeId),
    /// The voter has already voted or followed in the requested epoch or a later one. This is the
    /// highest epoch that it knows.
    StaleEpoch(Epoch),
    /// A vote for another candidate still binds the voter.
    AlreadyVoted(VotedFor),
    /// The voter sees this surviving master, so no new master may be promoted.
    SurvivingMaster(SurvivingMaster),
    /// The voter cannot vote yet: it has no heartbeat of the candidate, an older lease may still
    /// run, or failovers are paused.
    NotReady,
}

/// The reason as the end of a sentence that starts with the voter's address.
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

/// A candidate withdraws its [`VoteRequest`] for this epoch, which releases the votes.
#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub struct VoteRequestWithdrawal {
    pub epoch: Epoch,
    /// The node that should request votes instead, if that is the reason for the withdrawal.
    pub better_candidate: Option<NodeId>,
}

/// A leader steps down and orders the receiver to lead without an election (rules 4.3, 6).
#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub struct TransferLeadership {
    /// The epoch of the new leadership, above every epoch that the sender has seen.
    pub epoch: Epoch,
    /// The leadership that ends with this message.
    pub previous: Leadership,
    pub master: Master,
    /// The remaining time of the sender's lease in milliseconds, which the receiver inherits (rule
    /// 8).
    pub lease_ms: Option<u32>,
}

/// The leader asks the receiver to stop forwarding requests during a switchover (rule 6).
#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub struct Hold {
    /// The leader's current epoch.
    pub epoch: Epoch,
    /// `false` releases the clients.
    pub hold: bool,
}

/// The answer to [`Hold`]: the sender's proxies forward no more requests.
#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub struct Held {
    /// The epoch of the [`Hold`].
    pub epoch: Epoch,
}

/// A follower forwards an operator's request for a switchover to the leader (rule 6).
#[derive(Clone, Copy, Debug, PartialEq, Hash)]
pub struct SwitchoverRequest {
    /// The follower's epoch. The leader refuses the request if another change came first.
    pub epoch: Epoch,
    /// The requested successor; `None` lets the leader choose.
    pub successor: Option<NodeId>,
}

/// The answer to a [`SwitchoverRequest`] that did not lead to a change. Since protocol 1.1.
#[derive(Clone, Debug, PartialEq, Hash)]
pub struct SwitchoverResponse {
    /// The epoch of the request.
    pub epoch: Epoch,
    pub result: AdminResult,
    /// The explanation for the operator, at most 255 bytes.
    pub reason: String,
}

string_enum! {
    /// The result of an operator's request.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
    pub enum AdminResult {
        Done = "done",
        /// The current state forbids the request: failovers are paused, another change is running,
        /// or the leader or epoch has changed.
        Conflict = "conflict",
        /// No node qualifies, or the requested node does not or is unknown.
        Ineligible = "unfit",
        /// The change began and was rolled back, or no result arrived in time.
        Failed = "failed",
    }
}

/// The sender's copy has every write that came before a marker of the receiver. Since protocol 1.6.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct MarkerAck {
    /// The incarnation of the node that sent the marker and receives this acknowledgement.
    pub to: Incarnation,
    /// The epoch of the marker, which is also the sender's.
    pub epoch: Epoch,
    pub number: u64,
    /// Set only by the master's own node: how many other copies a write needs.
    pub required_copies: Option<u32>,
    /// The members whose acknowledgements do not count: `required_copies` was lowered because they
    /// have lost their copies (`--sync-mode preferred`), or some member does not list them.
    /// Since protocol 1.12; empty from an older node.
    pub lost_members: Vec<String>,
}
