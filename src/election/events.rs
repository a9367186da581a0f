//! What a node reports to people about the election: one stream of events. The journal, the log and the metrics are made
//! from it. No decision depends on it.

use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use crate::cause::Cause;
use crate::types::{Copy, CopyState, Epoch, Leadership, Master, NodeId, RedisAddr, Wall};

/// Something that happened on this node.
#[derive(Clone, Debug, PartialEq, Hash)]
pub struct Event {
    /// When.
    pub at: Wall,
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
    SwitchoverUndone,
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
        discards: Option<u64>,
    },
    /// This node requests votes.
    VotesRequested {
        /// The copies that it compared before.
        offers: Vec<Offer>,
    },
    /// The request was refused or taken back.
    RequestWithdrawn,
    /// This node decided to vote for another one.
    VoteGranted {
        /// The copies that it compared before.
        offers: Vec<Offer>,
    },
    /// A vote request of this node was answered, or this node answered one.
    Answered {
        /// The node that answered.
        by: NodeId,
        /// The node that requested the vote.
        to: NodeId,
        /// Why it refused; `None`: it voted.
        refusal: Option<String>,
        /// Its copy, which does not change any more.
        offer: Option<Offer>,
    },
    /// The local Redis became a master.
    Promoted {
        /// Time since it was ordered.
        took: Duration,
    },
    /// This node is the leader.
    Leads(NewLeader),
    /// This node is still the leader, in a new epoch.
    LeadsOn(NewLeader),
    /// This node follows another leader, or another master of the same one.
    Follows(NewLeader),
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
        held: Option<Duration>,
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
        since: Duration,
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
    Ask,
    /// Votes are collected.
    Consent,
    /// Copies are detached.
    Freeze,
    /// Redis becomes a master.
    Promote,
    /// Clients are connected to the master.
    Open,
}

/// A new leadership, compared with the one before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct NewLeader {
    /// The new one.
    pub leadership: Leadership,
    /// The last master that this node knew.
    pub before: Option<Master>,
    /// The last leader named this one as its successor in a switchover.
    pub planned: bool,
    /// Why the last leadership ended.
    pub cause: Cause,
    /// Time without a leader.
    pub took: Duration,
}

impl NewLeader {
    /// Whether the master is another one.
    pub fn has_moved(&self) -> bool {
        self.before.is_some_and(|before| before.run_id != self.leadership.master.run_id)
    }
}

/// What a node brings into an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Offer {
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

impl Offer {
    /// From the copy of this node.
    pub(super) fn new(node: NodeId, copy: Option<Copy>, priority: u32) -> Offer {
        Offer {
            node,
            state: copy.map(|copy| copy.state),
            offset: copy.map_or(0, |copy| copy.offset),
            keys: copy.map_or(0, |copy| copy.passport.keys),
            priority,
        }
    }
}
