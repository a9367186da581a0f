//! The events that the election reports to people. The journal, the log and the metrics are made
//! from them. No decision depends on them.

use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use super::RedisOrder;
use super::types::{CopyState, DataCopy, Epoch, Leadership, Master, NodeId, RedisAddr, WallTime};
use crate::string_enum;

/// Something that happened on this node.
#[derive(Clone, Debug, PartialEq, Hash)]
pub struct Event {
    pub at: WallTime,
    /// The epoch to which the event belongs.
    pub epoch: Epoch,
    pub kind: EventKind,
    /// The details as a sentence; may be empty.
    pub reason: String,
}

/// The kinds of events. During a change of the master they occur in this order, from the first
/// phase to [`EventKind::ClientsServed`].
#[derive(Clone, Debug, PartialEq, Hash)]
pub enum EventKind {
    /// A phase of the change began, which ends the previous phase.
    Phase(Phase),
    /// A step of a switchover or of a shutdown.
    SwitchoverStep,
    /// The switchover ended before the leadership was handed over. The master stays.
    SwitchoverRolledBack,
    /// The proxies of this node began to hold their clients.
    ClientsHeld,
    /// This node has lost its leader, or has just started without one.
    LeaderLost { cause: Cause },
    /// This node is no longer the leader.
    SteppedDown {
        cause: Cause,
        /// The bytes of writes that only this leader's master has. Known only after a split brain.
        lost_bytes: Option<u64>,
        /// The successor of a switchover, which has every byte of this leader's master.
        handed_to: Option<NodeId>,
    },
    /// This node requests votes.
    VotesRequested {
        /// The copies that this node compared before it requested votes.
        copies: Vec<CopySummary>,
    },
    /// This node's vote request was refused or withdrawn.
    VoteRequestWithdrawn,
    /// This node decided to vote for another node.
    VoteGranted {
        /// The copies that this node compared before it voted.
        copies: Vec<CopySummary>,
    },
    /// A vote request of this node was answered, or this node answered one.
    VoteAnswered {
        voter: NodeId,
        candidate: NodeId,
        /// Why the voter refused; `None` if it voted.
        refusal: Option<String>,
        /// The copy that the voter reported with its vote.
        copy: Option<CopySummary>,
    },
    /// The local Redis became a master.
    Promoted {
        /// How long the promotion took.
        duration: Duration,
    },
    /// This node is the leader.
    BecameLeader(NewLeader),
    /// This node is still the leader, in a new epoch.
    EpochRenewed(NewLeader),
    /// This node follows a new leader, or the same leader with a new master.
    FollowedLeader(NewLeader),
    /// The new master lacks writes that the old one had, as far as this node knows. The event is
    /// repeated if the leaders of a split brain find out more.
    BytesLost {
        /// The size of these writes in the replication stream of the old master.
        bytes: u64,
    },
    /// All proxies forward clients to the master.
    ClientsServed {
        master: RedisAddr,
        /// How long clients were held; `None` if they were not, or this node has just started.
        held_for: Option<Duration>,
    },
    /// This node attaches, detaches or rescues its Redis. [`Event::reason`] says why.
    RedisOrdered(RedisOrder),
    /// Pause mode began or ended.
    Paused { on: bool },
    /// This node has no leader. [`Event::reason`] says what it waits for.
    Waiting,
    /// This node has had no leader for unusually long.
    Leaderless { duration: Duration },
    /// Something needs an operator's attention. [`Event::reason`] says what.
    Warning,
}

/// The phases of a change of the master, in order. `Prepare` to `Handover` belong to a switchover,
/// `Campaign` to `Promote` to an election, and `Open` to both.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Phase {
    /// The leader checks that the successor is in sync.
    Prepare,
    /// Clients are held until the successor has every byte.
    Hold,
    /// The successor takes over.
    Handover,
    /// The node asks its peers whether they have a leader, and probes for a surviving master.
    Campaign,
    /// Votes are collected.
    Vote,
    /// Redis servers are detached, so that their copies cannot change while they are compared.
    Freeze,
    /// The winner promotes its Redis.
    Promote,
    /// The proxies connect clients to the new master.
    Open,
}

string_enum! {
    /// Why a leadership ended, as far as this node can see: a fixed set, for people and metrics.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
    pub enum Cause {
        /// No leadership has ended: this node has just started.
        #[default]
        Started = "started",
        /// The leader is silent or gone.
        LeaderSilent = "leader_silent",
        /// The leader was restarted or replaced.
        LeaderRestarted = "leader_restarted",
        /// The leader stepped down, or reports that it does not lead. Its own journal has the
        /// reason.
        LeaderSteppedDown = "leader_resigned",
        /// The master's Redis is gone, hung, restarted or demoted.
        RedisLost = "redis_lost",
        /// The process was suspended for longer than `--peer-timeout`.
        Suspended = "slept",
        /// The leader's lease ended, or its quorum is too small.
        LeaseExpired = "lease_ended",
        /// Another node has a better copy.
        BetterCopy = "better_copy",
        /// There were two leaders.
        SplitBrain = "two_leaders",
        /// Another node is better connected (rule 4.11).
        BetterReach = "reach",
        /// An acting leader handed over to the node whose Redis is the master.
        ActingLeader = "regent",
        /// A switchover: an operator requested it, or the leader is stopping.
        Planned = "planned",
        /// A switchover without a request, because another node suits better as the leader: for
        /// example, the leader's disk fails. Only that leader knows this cause.
        Unfit = "unfit",
        /// No leadership has ended: the leader continues in a new epoch.
        NewEpoch = "new_epoch",
    }
}

/// A new leadership, and how it differs from the previous one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct NewLeader {
    pub leadership: Leadership,
    /// The last master that this node knew.
    pub previous_master: Option<Master>,
    /// The previous leader named this leader as its successor in a switchover.
    pub planned: bool,
    /// Why the last leadership ended.
    pub cause: Cause,
    /// How long this node had no leader.
    pub duration: Duration,
}

impl NewLeader {
    /// Whether another Redis process is the master than before.
    pub fn master_changed(&self) -> bool {
        self.previous_master
            .is_some_and(|previous| previous.run_id != self.leadership.master.run_id)
    }
}

/// What the journal shows of one node's copy in an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct CopySummary {
    pub node: NodeId,
    /// `None` if the node has no Redis, or its Redis has never answered.
    pub state: Option<CopyState>,
    pub offset: u64,
    pub keys: u64,
    pub priority: u32,
}

impl CopySummary {
    pub fn new(node: NodeId, copy: Option<DataCopy>, priority: u32) -> CopySummary {
        CopySummary {
            node,
            state: copy.map(|copy| copy.state),
            offset: copy.map_or(0, |copy| copy.offset),
            keys: copy.map_or(0, |copy| copy.info.keys),
            priority,
        }
    }
}
