//! The result of the rules: what a sidecar does to its Redis, and why it waits. The log, the probes
//! and the status show these reasons.

use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use crate::identity::{NodeId, Shard};
use crate::report::MigrationSide;
use crate::slots::Slots;

#[derive(Clone, Debug, Default, PartialEq)]
pub struct Decision {
    pub actions: Vec<Action>,
    pub wait: Option<Wait>,
    /// The next turn needs the reports of all nodes, and not only those of this shard.
    pub ask_everyone: bool,
    /// No slot depends on this node, so it may end after a signal.
    pub may_stop: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    Meet {
        member: String,
        ip: IpAddr,
    },
    SetElectable(bool),
    /// Closes a master without slots, so that no replica copies it.
    Close,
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
    /// Lets the master of this shard send slots to this Valkey.
    AdmitSource(Shard),
    MoveSlots {
        slots: Slots,
        from: Shard,
        to: NodeId,
    },
    CancelMove(MigrationSide),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClaimReason {
    NoOwner,
    /// The owner is dead, and this node has an older copy.
    OlderCopy,
    /// The owner is dead, and all members of the shard are empty.
    DataLost,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailoverReason {
    MasterDead,
    NoVote,
    MasterStops,
    SpreadMasters,
}

impl Action {
    /// How long the same action is not repeated, because its effect takes time.
    pub fn repeat_after(&self) -> Duration {
        Duration::from_millis(match self {
            Action::SetElectable(_) | Action::Close => 0,
            // Redis abandons a manual failover after 5 s, and a repetition would begin it anew.
            Action::Failover(FailoverReason::MasterDead | FailoverReason::MasterStops) => 5_500,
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
            Action::SetElectable(false) => write!(f, "forbid the election of this outdated copy"),
            Action::Close => write!(f, "close this master, which has no slots"),
            Action::Follow { member, .. } => write!(f, "become a replica of {member}"),
            Action::OpenAsMaster { keys } => write!(f, "open as the master, with {keys} keys"),
            Action::OpenAsReplica => write!(f, "open as a replica in sync"),
            Action::Claim { add, reason, .. } => {
                let reason = match reason {
                    ClaimReason::NoOwner => "they have no owner",
                    ClaimReason::OlderCopy => "their master is lost, and this copy is older",
                    ClaimReason::DataLost => "their data is lost with all copies",
                };
                write!(f, "claim the slots of the shard, {} of them new: {reason}", add.len())
            }
            Action::Failover(reason) => f.write_str(match reason {
                FailoverReason::MasterDead => "ask for votes: the master is dead",
                FailoverReason::NoVote => "take over: the master is dead, and no vote succeeded",
                FailoverReason::MasterStops => "switch over: the master stops",
                FailoverReason::SpreadMasters => "switch over: spread the masters over machines",
            }),
            Action::Forget(id) => write!(f, "forget the replaced or removed node {id}"),
            Action::AdmitSource(shard) => write!(f, "accept slots from shard {shard}"),
            Action::MoveSlots { slots, from, to } => {
                write!(f, "move {} slots from shard {from} to shard {}", slots.len(), to.shard())
            }
            Action::CancelMove(_) => write!(f, "cancel the move of slots: a copy is missing"),
        }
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
    #[error(
        "Redis knows the node {0} of another cluster, so the sidecar changes nothing: stop that \
         node, and run CLUSTER FORGET on all nodes"
    )]
    ForeignNode(NodeId),
    #[error(
        "this node is new but has keys, and their slots have an owner, so it stays apart: start it \
         with an empty volume, and without a backup to restore"
    )]
    SlotsOwnedElsewhere,
    #[error("all members of all shards must answer, and want the same number of shards")]
    AllNodes,
    #[error("all members of shard {0} must answer and load their data: any may have the best copy")]
    AllMembers(Shard),
    #[error("this node has not met all others yet")]
    Meeting,
    #[error("{0} has the running copy")]
    RunningCopy(String),
    #[error("{0} has the best copy, and will be the master")]
    BetterCopy(String),
    #[error("another node claims slots of this node")]
    SlotsDisputed,
    #[error("Cluster does not suspect the former master yet")]
    FormerMaster,
    #[error("about to claim {} slots", .0.len())]
    AboutToClaim(Slots),
    #[error("the sync with the master is not complete")]
    Sync,
    #[error("the masters must learn of this replica")]
    UnknownToMasters,
    #[error("the master is dead, and the masters vote")]
    Vote,
    #[error("the master is dead: most masters must vote, or all members of the shard must answer")]
    VoteOrAllMembers,
    #[error("the master stops, and shard {0} is the next to switch over")]
    Switchover(Shard),
    #[error("slots cannot move: a change of the number of shards needs Valkey 9 or Redis 8.4")]
    ServerTooOld,
    #[error("slots move when shard {0} has all its copies in sync, and none stops")]
    ShardIncomplete(Shard),
}
