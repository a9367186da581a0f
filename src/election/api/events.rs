//! The events that the election reports to people. The journal, the log and the metrics are made
//! from them. No decision depends on them.

use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use super::types::{CopyState, DataCopy, Epoch, Leadership, Master, NodeId, RedisAddr, WallTime};
use crate::string_enum;

/// Something that happened on this node.
#[derive(Clone, Debug, PartialEq, Hash)]
pub struct Event {
    /// When.
    pub at: WallTime,
    /// The epoch it belongs to.
    pub epoch: Epoch,
    /// What happened.
    pub kind: EventKind,
    /// The details as a sentence; may be empty.
    pub reason: String,
}

/// The kinds of events. In a change of the master they come in this order, from the first phase to
/// [`EventKind::ClientsServed`].
#[derive(Clone, Debug, PartialEq, Hash)]
pub enum EventKind {
    /// A phase of the change began, and ended the phase before it.
    Phase(Phase),
    /// A step of a switchover, or of stopping.
    SwitchoverStep,
    /// The switchover ended before the leadership was handed over. The master stays.
    SwitchoverRolledBack,
    /// Clients of this node wait from now on.
    ClientsHeld,
    /// This node has no leader: it lost it, or has just started.
    LeaderLost {
        /// Why.
        cause: Cause,
    },
    /// This node is no longer the leader.
    SteppedDown {
        /// Why.
        cause: Cause,
        /// The size of the writes that only this leader's master has, if two leaders compared them.
        lost_bytes: Option<u64>,
    },
    /// This node requests votes.
    VotesRequested {
        /// The copies that it compared before.
        copies: Vec<CopySummary>,
    },
    /// The request was refused or taken back.
    VoteRequestWithdrawn,
    /// This node decided to vote for another one.
    VoteGranted {
        /// The copies that it compared before.
        copies: Vec<CopySummary>,
    },
    /// A vote request of this node was answered, or this node answered one.
    VoteAnswered {
        /// The node that answered.
        voter: NodeId,
        /// The node that requested the vote.
        candidate: NodeId,
        /// Why it refused; `None`: it voted.
        refusal: Option<String>,
        /// Its copy, which does not change any more.
        copy: Option<CopySummary>,
    },
    /// The local Redis became a master.
    Promoted {
        /// Time since it was ordered.
        duration: Duration,
    },
    /// This node is the leader.
    BecameLeader(NewLeader),
    /// This node is still the leader, in a new epoch.
    EpochRenewed(NewLeader),
    /// This node follows another leader, or another master of the same one.
    FollowedLeader(NewLeader),
    /// The new master lacks so many bytes that the old one had, as far as this node knows. Comes again
    /// if two leaders find out more.
    BytesLost {
        /// Their size in the stream of the old master.
        bytes: u64,
    },
    /// All proxies forward clients to the master.
    ClientsServed {
        /// The master.
        master: RedisAddr,
        /// How long clients waited; `None`: they did not, or this node has just started.
        held_for: Option<Duration>,
    },
    /// Pause mode began or ended.
    Paused {
        /// It began.
        on: bool,
    },
    /// There is no leader, and this is why.
    Waiting,
    /// There has been no leader for long.
    Leaderless {
        /// Since then.
        duration: Duration,
    },
    /// A person should know of this.
    Warning,
}

/// The phases of a change, in order. `Prepare` to `Handover` belong to a switchover, `Ask` to `Promote` to an election,
/// `Open` to both.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Phase {
    /// The successor is checked.
    Prepare,
    /// Clients are held until the successor has every byte.
    Hold,
    /// The successor takes over.
    Handover,
    /// Which nodes are reachable is asked.
    Campaign,
    /// Votes are collected.
    Vote,
    /// Copies are detached.
    Freeze,
    /// Redis becomes a master.
    Promote,
    /// Clients are connected to the master.
    Open,
}

string_enum! {
    /// Why a leadership ended, as far as this node can see: a fixed set, for people and metrics.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
    pub enum Cause {
        /// None has ended: this node has just started.
        #[default]
        Started = "started",
        /// The leader is silent or gone.
        LeaderSilent = "leader_silent",
        /// The leader was restarted or replaced.
        LeaderRestarted = "leader_restarted",
        /// The leader resigned, or says that it does not lead. It knows why.
        LeaderSteppedDown = "leader_resigned",
        /// The master's Redis is gone, hung, restarted or demoted.
        RedisLost = "redis_lost",
        /// The leader slept longer than the peer timeout.
        Suspended = "slept",
        /// The leader's lease ended, or its quorum is too small.
        LeaseExpired = "lease_ended",
        /// Another node has a better copy.
        BetterCopy = "better_copy",
        /// There were two leaders.
        SplitBrain = "two_leaders",
        /// Another node reaches more nodes.
        BetterReach = "reach",
        /// An acting leader handed over to the node that has the master.
        ActingLeader = "regent",
        /// A planned change: asked for, or because the leader stops.
        Planned = "planned",
        /// None has ended: the leader continues in a new epoch.
        NewEpoch = "new_epoch",
    }
}

/// A new leadership, compared with the one before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct NewLeader {
    /// The new one.
    pub leadership: Leadership,
    /// The last master that this node knew.
    pub previous_master: Option<Master>,
    /// The last leader named this one as its successor in a switchover.
    pub planned: bool,
    /// Why the last leadership ended.
    pub cause: Cause,
    /// Time without a leader.
    pub duration: Duration,
}

impl NewLeader {
    /// Whether the master is another one.
    pub fn master_changed(&self) -> bool {
        self.previous_master
            .is_some_and(|previous| previous.run_id != self.leadership.master.run_id)
    }
}

/// What a node brings into an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct CopySummary {
    /// The node.
    pub node: NodeId,
    /// The state of its copy; `None`: it has no Redis, or one that never answered.
    pub state: Option<CopyState>,
    /// The offset of its copy, in bytes.
    pub offset: u64,
    /// The number of its keys.
    pub keys: u64,
    /// `--priority`
    pub priority: u32,
}

impl CopySummary {
    /// From the copy of this node.
    pub(crate) fn new(node: NodeId, copy: Option<DataCopy>, priority: u32) -> CopySummary {
        CopySummary {
            node,
            state: copy.map(|copy| copy.state),
            offset: copy.map_or(0, |copy| copy.offset),
            keys: copy.map_or(0, |copy| copy.info.keys),
            priority,
        }
    }
}
