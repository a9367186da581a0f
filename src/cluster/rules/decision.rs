//! The result of the rules: what a sidecar does to its Redis, and why it waits. The log, the probes
//! and the status show these reasons.

use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use hive_status::problem::{Code, Problem};

use crate::identity::{NodeId, Shard};
use crate::report::{MigrationSide, Redirects, ShardRecord};
use crate::slots::Slots;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Decision {
    pub actions: Vec<Action>,
    pub wait: Option<Wait>,
    /// The next turn needs the reports of all nodes, and not only those of this shard.
    pub ask_everyone: bool,
    /// The master of this replica, if all nodes that answer suspect it.
    pub silent_master: Option<NodeId>,
    /// No slot depends on this node, so it may end after a signal.
    pub may_stop: bool,
    /// This former master has just found that a replica with old data has replaced it.
    pub has_stale_successor: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    Meet {
        member: String,
        ip: IpAddr,
    },
    SetElectable(bool),
    SetRedirects(Redirects),
    /// Closes a master that must stop taking writes, and that no replica may copy.
    Close,
    /// Notes how recent the copy is, or erases the record.
    Record(Option<ShardRecord>),
    /// Keeps the AOF of a former master under `rescued/`, before a full sync replaces it.
    Rescue,
    /// Removes the owner of these slots from the local table, which then accepts the true one.
    Release(Slots),
    /// Redis refuses to become a replica while it has keys, which `discard` deletes.
    Follow {
        member: String,
        master: NodeId,
        discard: bool,
    },
    OpenAsMaster {
        keys: u64,
    },
    OpenAsReplica,
    /// Takes a new epoch and the slots `add`, of which the local table gives `release` to others.
    Claim {
        add: Slots,
        release: Slots,
        reason: ClaimReason,
    },
    Failover(FailoverReason),
    Forget(NodeId),
    /// Makes Redis sync every write to disk, or return to `everysec`.
    SetFsyncAlways(bool),
    /// Lets the master of this shard send slots to this Valkey.
    AdmitSource(Shard),
    /// Takes that right back.
    DismissSource(Shard),
    /// Loads the libraries of functions that the master at this address has, and this one lacks.
    CopyLibraries(IpAddr),
    MoveSlots {
        slots: Slots,
        from: Shard,
        to: NodeId,
    },
    CancelMove(MigrationSide, &'static str),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClaimReason {
    /// No node serves yet, and no slot of this shard has an owner.
    NewCluster,
    NoOwner,
    /// Another table has a higher epoch for a member of the shard than that member has, or a silent
    /// member may have one that no table knows.
    WrongEpoch,
    /// The owner is dead, and this node has an older copy.
    OlderCopy,
    /// The owner is dead, and all members of the shard are empty.
    DataLost,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailoverReason {
    MasterDead,
    NoVote,
    HalfSilent,
    MasterStops,
    DiskFails,
    SpreadMasters,
    Requested,
}

impl ClaimReason {
    pub fn cause(self) -> &'static str {
        match self {
            ClaimReason::NewCluster => "the cluster is new",
            ClaimReason::NoOwner => "the slots have no owner",
            ClaimReason::WrongEpoch => "another node may have a wrong epoch for this shard",
            ClaimReason::OlderCopy => "the master is lost, and this copy is older",
            ClaimReason::DataLost => "the data is lost with all copies",
        }
    }
}

impl FailoverReason {
    pub fn cause(self) -> &'static str {
        match self {
            FailoverReason::MasterDead => "the master is dead",
            FailoverReason::NoVote => "the master is dead, and no vote succeeded",
            FailoverReason::HalfSilent => "half of the masters are silent",
            FailoverReason::MasterStops => "the master stops",
            FailoverReason::DiskFails => "the disk of the master fails",
            FailoverReason::SpreadMasters => "spread the masters over machines",
            FailoverReason::Requested => "a person asks for it",
        }
    }
}

impl Action {
    /// A record follows another one after a pause, unless it begins a new epoch or term.
    pub fn repeats(&self, earlier: &Action) -> bool {
        match (self, earlier) {
            (Action::Record(Some(new)), Action::Record(Some(old))) => {
                (new.epoch, new.term) == (old.epoch, old.term)
            }
            _ => self == earlier,
        }
    }

    /// How long the same action is not repeated, because its effect takes time.
    pub fn repeat_after(&self) -> Duration {
        Duration::from_millis(match self {
            Action::SetElectable(_) | Action::SetRedirects(_) | Action::Close => 0,
            // Redis abandons a manual failover after 5 s, and a repetition would begin it anew.
            Action::Failover(
                FailoverReason::MasterDead
                | FailoverReason::MasterStops
                | FailoverReason::DiskFails
                | FailoverReason::Requested,
            ) => 5_500,
            // Each attempt pauses the writes of the shard.
            Action::Failover(FailoverReason::SpreadMasters) => 30_000,
            _ => 1_000,
        })
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Action::Meet { member, ip } => write!(f, "meet {member} at {ip}"),
            Action::SetElectable(true) => write!(f, "allow the election of this current copy"),
            Action::SetElectable(false) => write!(f, "forbid the election of this copy"),
            Action::SetRedirects(Redirects::Names) => write!(f, "redirect clients to names"),
            Action::SetRedirects(Redirects::Addresses) => {
                write!(f, "redirect clients to addresses: a node has no name")
            }
            Action::Close => write!(f, "close this master, which has no slots or no majority"),
            Action::Record(_) => write!(f, "record the position of this copy"),
            Action::Rescue => write!(f, "save the AOF to rescued/: a replica may have more data"),
            Action::Release(slots) => write!(f, "remove the wrong owner of {} slots", slots.len()),
            Action::Follow { member, .. } => write!(f, "become a replica of {member}"),
            Action::OpenAsMaster { keys } => write!(f, "open as the master, with {keys} keys"),
            Action::OpenAsReplica => write!(f, "open as a replica in sync"),
            Action::Claim { add, reason, .. } => {
                let (new, cause) = (add.len(), reason.cause());
                write!(f, "claim the slots of the shard, {new} of them new: {cause}")
            }
            Action::Failover(reason) => {
                let verb = match reason {
                    FailoverReason::MasterDead => "ask for votes",
                    FailoverReason::NoVote | FailoverReason::HalfSilent => "take over",
                    _ => "switch over",
                };
                write!(f, "{verb}: {}", reason.cause())
            }
            Action::Forget(id) => write!(f, "forget the replaced or removed node {id}"),
            Action::SetFsyncAlways(true) => write!(f, "set appendfsync always while slots arrive"),
            Action::SetFsyncAlways(false) => write!(f, "set appendfsync everysec again"),
            Action::AdmitSource(shard) => write!(f, "accept slots from shard {shard}"),
            Action::MoveSlots { slots, from, to } => {
                write!(f, "move {} slots from shard {from} to shard {}", slots.len(), to.shard())
            }
            Action::DismissSource(shard) => write!(f, "accept no more slots from shard {shard}"),
            Action::CopyLibraries(ip) => write!(f, "copy the libraries of functions from {ip}"),
            Action::CancelMove(_, reason) => write!(f, "cancel the move of slots: {reason}"),
        }
    }
}

/// The machines on which silent masters last ran, as far as they are known.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Machines(pub Vec<String>);

impl fmt::Display for Machines {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() { Ok(()) } else { write!(f, " (on {})", self.0.join(", ")) }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Wait {
    #[error("Redis does not run")]
    RedisGone,
    #[error("Redis does not answer")]
    RedisSilent,
    #[error("{0}")]
    RedisUnusable(String),
    #[error("Redis loads its data")]
    RedisLoading,
    #[error("Redis knows the node {0} of another cluster, so the sidecar changes nothing")]
    ForeignNode(NodeId),
    #[error(
        "this Redis is new, but has keys for slots that another master serves, so it stays apart"
    )]
    SlotsOwnedElsewhere,
    #[error("the sidecar waits until it has heard from all others")]
    AllNodes,
    #[error(
        "all members of shard {0} must answer and load their data, because any of them may have the newest data"
    )]
    AllMembers(Shard),
    #[error(
        "the shard waits for a person, because the volume of {0} may have more data than Redis has loaded"
    )]
    Withheld(String),
    /// Other nodes, also of released versions, find the replica behind "memory of" in this text.
    #[error(
        "the shard waits for a person: nothing shows whether the disk of {master} or the memory of \
         {replica} has the newer data"
    )]
    Incomparable { master: String, replica: String },
    #[error(
        "this replica takes over when it has rewritten its AOF, and {0} has saved its own to rescued/"
    )]
    FilesNotReady(String),
    #[error(
        "this replica has emptied its memory for a full sync that failed, but its volume still has \
         the newest data of the shard"
    )]
    Flushed,
    #[error("this master accepts no clients until it is connected to most of the other masters")]
    NoMajority,
    #[error("this Redis does not know yet which masters serve all the slots")]
    UnknownOwners,
    #[error("this Redis and {0} have not exchanged their host names yet")]
    Hostnames(String),
    #[error(
        "DNS may still have the previous address of this new replica: until --hostname-ttl has \
         passed, it takes over only from a dead master"
    )]
    StaleDns,
    #[error(
        "another Redis may have outdated information about this shard, so this master is about to announce its slots again"
    )]
    WrongEpoch,
    #[error("this Redis is not connected to all others yet")]
    Meeting,
    #[error("waits for {0}, which has kept running and has the newer data")]
    RunningCopy(String),
    #[error("{0} has the newest data, and will be the master")]
    BetterCopy(String),
    #[error("another master also announces some slots of this one")]
    SlotsDisputed,
    #[error("Redis Cluster has not marked the former master as failing yet")]
    FormerMaster,
    #[error("about to take ownership of {} slots", .0.len())]
    AboutToClaim(Slots),
    #[error("the sync with the master is not complete")]
    Sync,
    #[error(
        "this replica lacks recent writes of its master, or has not rewritten its AOF since its \
         full sync, so it cannot take over"
    )]
    Behind,
    #[error("not all masters know this replica yet")]
    UnknownToMasters,
    #[error("the replicas compare their data when the last writes of the master have arrived")]
    StreamRuns,
    #[error("the master is dead, and the masters vote")]
    Vote,
    #[error("the master is dead: most masters must vote, or all members of the shard must answer")]
    VoteOrAllMembers,
    #[error("this replica cannot reach its master, but other Redis servers still can")]
    MasterUnreachable,
    #[error(
        "half of the masters are silent{0}: this replica takes over as soon as they can no \
         longer be accepting writes"
    )]
    HalfSilent(Machines),
    #[error("no majority of the masters can vote, so the shard waits for the silent ones{0}: {1}")]
    NoTakeover(Machines, &'static str),
    #[error("the master hands over, and shard {0} is the next to switch over")]
    Switchover(Shard),
    #[error("slots cannot move: a change of the number of shards needs Valkey 9 or Redis 8.4")]
    ServerTooOld,
    #[error("slots move when shard {0} has all its replicas in sync, and none is shutting down")]
    ShardIncomplete(Shard),
    #[error(
        "slot {0} is marked as migrating or importing, as after an interrupted reshard by hand, so \
         no resize or backup is possible: run `redis-cli --cluster fix` with the address of this node"
    )]
    MarkedSlot(u16),
    #[error(
        "slots cannot move: shard {target} has no room for about {mebibytes} MiB of shard {from}: \
         raise maxmemory, delete keys, or keep more shards"
    )]
    NoRoom { from: Shard, target: Shard, mebibytes: u64 },
    #[error(
        "the libraries of functions of shard {0} must be copied first: if that fails, the log of the target names the error"
    )]
    Libraries(Shard),
    #[error("no slots move, and the sidecar tries again after a pause: {0}")]
    BatchFailed(String),
    #[error("no slots move: {0}")]
    NoProgress(&'static str),
}

impl Wait {
    /// The wait as `status` shows it.
    pub fn problem(&self) -> Problem {
        let code = match self {
            Wait::RedisGone => Code::ClusterRedisGone,
            Wait::RedisSilent => Code::ClusterRedisSilent,
            Wait::RedisUnusable(_) => Code::ClusterRedisUnusable,
            Wait::ForeignNode(_) => Code::ClusterForeignNode,
            Wait::SlotsOwnedElsewhere => Code::ClusterStaysApart,
            Wait::AllNodes => Code::ClusterWaitsForAll,
            Wait::AllMembers(_) | Wait::VoteOrAllMembers => Code::ClusterWaitsForMember,
            Wait::Withheld(_) => Code::ClusterDataWithheld,
            Wait::NoMajority | Wait::NoTakeover(..) => Code::ClusterNoMajority,
            Wait::Sync | Wait::Behind => Code::ClusterReplicaBehind,
            Wait::StreamRuns | Wait::FilesNotReady(_) | Wait::Vote | Wait::HalfSilent(_) => {
                Code::ClusterFailover
            }
            Wait::Flushed => Code::ClusterDataFlushed,
            Wait::Incomparable { .. } => Code::ClusterIncomparable,
            Wait::MasterUnreachable => Code::ClusterMasterUnreachable,
            Wait::ServerTooOld => Code::ClusterResizeUnsupported,
            Wait::MarkedSlot(_) => Code::ClusterMarkedSlot,
            Wait::NoRoom { .. } => Code::ClusterNoRoom,
            Wait::BatchFailed(_) => Code::ClusterBatchFails,
            Wait::ShardIncomplete(_) | Wait::Libraries(_) | Wait::NoProgress(_) => {
                Code::ClusterResizeWaits
            }
            Wait::RedisLoading
            | Wait::UnknownOwners
            | Wait::Hostnames(_)
            | Wait::StaleDns
            | Wait::WrongEpoch
            | Wait::Meeting
            | Wait::RunningCopy(_)
            | Wait::BetterCopy(_)
            | Wait::SlotsDisputed
            | Wait::FormerMaster
            | Wait::AboutToClaim(_)
            | Wait::UnknownToMasters
            | Wait::Switchover(_) => Code::ClusterShortWait,
        };
        Problem::with_text(code, self.to_string())
    }
}
