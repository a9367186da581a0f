//! The bounds and the state of the model.
//!
//! A message is what its sender has left in the state: a request, a vote, the log of a master.
//! Its receiver may act on it at any later time, again, or never. So messages are lost, repeated,
//! reordered and late without any queue.
//!
//! The model watches one write, w, which any master may accept at any time. That covers all
//! writes, because the reply to one write has no effect on another.

use std::hash::{Hash, Hasher};

use crate::changes::Change;
use crate::replication::Replication;
use crate::rules::Rule;

/// The bounds for a hive of D members.
#[derive(Clone, Copy, Debug)]
pub struct Hive<const D: usize> {
    pub k: u8,
    /// The highest number of an epoch. The property looks one election further.
    pub epochs: Epoch,
    /// The number of writes besides w.
    pub other_writes: u8,
    /// How often a memory is lost in a run. `None` leaves only the page's limit.
    pub losses: Option<u8>,
    /// Whether a vote may be lost after it was cast, a request may expire, and a candidate may
    /// request a number again that it has forgotten. The first two only leave higher promises and
    /// longer waits behind, which permit nothing new. So most searches do without them.
    pub failed_elections: bool,
    pub replication: Replication,
    pub change: Change,
    pub without: Option<Rule>,
}

/// Epochs begin at 1, and 0 is none.
pub type Epoch = u8;
pub const MAX_EPOCHS: usize = 4;
/// Bit n stands for epoch n.
pub type Epochs = u8;
/// Each bit stands for one write. A log holds its writes in the order in which they were made.
pub type Log = u8;
/// The term, and the offset.
pub type Rank = (Epoch, u8);

/// The table "The state of a member".
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Memory {
    pub log: Log,
    pub promise: Epoch,
    pub term: Epoch,
    pub counts: bool,
    /// The epoch whose master the member has last told its Redis to follow; 0 if it follows none.
    pub approved: Epoch,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Member {
    pub memory: Memory,
    /// What a restart with a volume leaves.
    pub stored: Memory,
    /// The log of an unapproved stream that Redis has copied since the member last looked.
    pub unseen: Option<Log>,
    pub leads: Epoch,
    pub requests: Epoch,
    /// A number belongs to the member that first requests it, which covers every way to deal.
    pub owns: Epochs,
    /// The owner of the promised epoch has lost its memory since, so it can hear no lower promise.
    pub owner_has_heard: bool,
    /// The open requests that rule 5a waits for, and the epochs that rule 5b accepts.
    pub waits_for: Epochs,
    pub may_count_in: Epochs,
    /// What this member has sent: its votes by epoch, and its confirmations by marker.
    pub votes: [Option<Vote>; MAX_EPOCHS],
    pub confirmed: [bool; 2],
    pub k: u8,
    /// During a change of members, only the longer list has the extra members.
    pub is_extra: bool,
    pub lists_all: bool,
    /// The epochs in which this member has told the extra members that it lists them.
    pub listed_in: Epochs,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Vote {
    pub counts: bool,
    pub k: u8,
    pub lists_all: bool,
}

/// What the master of an epoch has sent: its log at the beginning, and with all that it appended.
#[derive(Clone, Copy, PartialEq, Hash)]
pub struct Stream {
    pub first: Log,
    pub last: Log,
    /// The epoch in which this master was promoted. Its later epochs continue the same stream.
    pub replid: Epoch,
}

impl Stream {
    /// Whether the master has all of this log, and more.
    pub fn continues(&self, log: Log) -> bool {
        log != self.last && log == prefix(self.last, offset(log))
    }
}

#[derive(Clone, Copy, PartialEq, Hash)]
pub struct Marker {
    pub epoch: Epoch,
    pub log: Log,
    /// The number of members besides the master that have to confirm.
    pub k: u8,
    pub lists_all: bool,
    pub is_confirmed: bool,
}

/// The marker behind w, and the marker with which a master prepares a change of K.
pub const W: usize = 0;
pub const NEW_K: usize = 1;

/// All that names no member.
#[derive(Clone, Copy, Default, PartialEq, Hash)]
pub struct Shared {
    pub requested: Epochs,
    /// For each request, the highest rank that a voter has reported above the candidate's rank.
    pub best: [Rank; MAX_EPOCHS],
    pub streams: [Option<Stream>; MAX_EPOCHS],
    pub markers: [Option<Marker>; 2],
    pub writes: u8,
    pub losses: u8,
    pub began_twice: bool,
    /// An election has failed, and the bounds exclude that.
    pub is_out_of_bounds: bool,
}

#[derive(Clone, Copy, PartialEq)]
pub struct State<const D: usize> {
    pub members: [Member; D],
    pub shared: Shared,
}

/// The rules treat all members alike, so states that differ only in their names are one state.
impl<const D: usize> Hash for State<D> {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        let mut members = self.members.each_ref();
        members.sort_unstable();
        (members, self.shared).hash(hasher);
    }
}

impl<const D: usize> State<D> {
    pub fn count(&self, condition: impl Fn(&Member) -> bool) -> u8 {
        self.members.iter().filter(|member| condition(member)).count() as u8
    }

    pub fn acknowledged(&self) -> Option<Marker> {
        self.shared.markers[W].filter(|marker| marker.is_confirmed)
    }

    pub fn replid(&self, epoch: Epoch) -> Option<Epoch> {
        if epoch == 0 { None } else { Some(self.shared.streams[at(epoch)]?.replid) }
    }

    pub fn newest_epoch(&self) -> Epoch {
        self.shared.streams.iter().rposition(Option::is_some).map_or(0, |at| at as u8 + 1)
    }
}

impl<const D: usize> Hive<D> {
    pub fn has(&self, rule: Rule) -> bool {
        self.without != Some(rule)
    }

    pub fn new_hive(&self) -> State<D> {
        let member = Member { k: self.k, lists_all: true, ..Member::default() };
        State { members: [member; D], shared: Shared::default() }
    }

    /// All are in sync in epoch 1. A change of members may be at any point of its rollout.
    pub fn running(&self) -> Vec<State<D>> {
        let mut state = self.new_hive();
        for (n, member) in state.members.iter_mut().enumerate() {
            let approved = if n == 0 { 0 } else { self.tracked(1) };
            member.memory = Memory { log: 0, promise: 1, term: 1, counts: true, approved };
            member.stored = member.memory;
        }
        (state.members[0].leads, state.shared.requested) = (1, 1 << 1);
        state.members[0].owns = u8::from(self.failed_elections) << 1;
        state.shared.streams[0] = Some(Stream { first: 0, last: 0, replid: self.tracked(1) });
        self.rollouts(state)
    }
}

impl Member {
    pub fn rank(&self) -> Rank {
        (self.memory.term, offset(self.memory.log))
    }

    /// The memory is lost with the full sync, and not only when the member learns of it.
    pub fn has_memory(&self) -> bool {
        self.memory.counts && self.unseen.is_none()
    }

    pub fn vote(&self) -> Vote {
        Vote { counts: self.memory.counts, k: self.k, lists_all: self.lists_all }
    }

    pub fn promise(&mut self, epoch: Epoch) {
        if epoch > self.memory.promise {
            (self.memory.promise, self.owner_has_heard) = (epoch, false);
        }
    }
}

/// The index of an epoch in an array.
pub fn at(epoch: Epoch) -> usize {
    usize::from(epoch) - 1
}

pub fn contains(set: u8, bit: u8) -> bool {
    set >> bit & 1 == 1
}

pub fn offset(log: Log) -> u8 {
    log.count_ones() as u8
}

pub fn prefix(mut log: Log, length: u8) -> Log {
    while offset(log) > length {
        log ^= 1 << log.ilog2();
    }
    log
}
