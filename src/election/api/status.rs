//! The snapshot of the election that `/status`, readiness and the metrics are made from, and the
//! problems that nodes report to each other.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use super::Route;
use super::settings::{Membership, Place};
use super::types::{DataCopy, Epoch, Leadership, NodeId, NodeRole, RedisAddr, Version, WallTime};
use crate::string_enum;

/// What a driver shows of the core.
#[derive(Clone, Debug)]
pub struct ElectionStatus {
    /// The role.
    pub role: NodeRole,
    /// That of the leadership; without one the highest seen.
    pub epoch: Epoch,
    /// What it follows or leads.
    pub leadership: Option<Leadership>,
    /// Where its proxies send clients.
    pub route: Route,
    /// Its copy.
    pub copy: Option<DataCopy>,
    /// Its Redis answers.
    pub redis_responsive: bool,
    /// Its peers.
    pub peers: Vec<PeerState>,
    /// Addresses that DNS or `--peer` lists and at which no node was ever heard, and for how long.
    pub unheard_addresses: Vec<(NodeId, Duration)>,
    /// It is stopping.
    pub stopping: bool,
    /// Why it is not leading or following, for people; empty when it is.
    pub wait_reason: WaitReason,
    /// The offset the master last stated, where known.
    pub master_offset: Option<u64>,
    /// When this node last lost its leader.
    pub election_timestamp: WallTime,
    /// Pause mode is on.
    pub paused: bool,
    /// Another hive has taken over the data of this one, and people have not ended the pause since then.
    pub handed_over: bool,
    /// When the pause ends by itself, on this node's clock; `None`: it does not.
    pub pause_ends_at: Option<WallTime>,
    /// What is left of the lease; `None` without `--quorum` or without one.
    pub lease: Option<Duration>,
    /// The members; `None` without `--members` or `--quorum`.
    pub members: Option<MembershipStatus>,
    /// The copies of a write; `None` without `--sync-replicas`.
    pub sync: Option<SyncStatus>,
    /// The current step of a switchover, or why a stopping node does not stop, for people;
    /// otherwise empty.
    pub activity: String,
    /// This node has no Redis.
    pub witness: bool,
    /// Only the own pod can use its Redis.
    pub redis_unreachable: bool,
    /// Copies are ranked by offset alone, as long as a released node takes part (2.6).
    pub ranks_by_offset: bool,
    /// It may count as a full member: others could use its Redis, and it is not shut while there is a
    /// better one.
    pub is_usable: bool,
}

/// What a driver shows of a peer.
#[derive(Clone, Debug)]
pub struct PeerState {
    /// Its address.
    pub node: NodeId,
    /// Its role.
    pub role: NodeRole,
    /// Its epoch.
    pub epoch: Epoch,
    /// How long it has been silent.
    pub silent_for: Duration,
    /// Its copy; `None` for a witness, and while its Redis has never answered.
    pub copy: Option<DataCopy>,
    /// `--priority`
    pub priority: u32,
    /// Whether messages arrive in both directions.
    pub reachable: bool,
    /// Where its Redis is; `None` for a witness.
    pub redis: Option<RedisAddr>,
    /// Its Redis answers.
    pub redis_responsive: bool,
    /// It is heard, whether or not it hears this node.
    pub heard: bool,
    /// DNS or `--peer` lists its address now.
    pub listed: bool,
    /// How long this node has known its address, if DNS lists it and `--peer` does not.
    pub in_dns_for: Option<Duration>,
    /// It takes part without a Redis.
    pub witness: bool,
    /// It is stopping.
    pub stopping: bool,
    /// Its version of redis-hive; `None` if it does not report one.
    pub version: Option<Version>,
    /// How far its clock is ahead of this one, in milliseconds, including the delay of the message;
    /// `None` if it does not report its clock.
    pub clock_ahead_ms: Option<i64>,
    /// Its problems; none if it does not report them.
    pub problems: NodeProblems,
    /// Its name and its settings of the members; empty if it does not report them.
    pub membership: Arc<Membership>,
    /// Where it runs; empty if it does not report it.
    pub place: Arc<Place>,
}

/// The members as this node knows them, for `/status`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MembershipStatus {
    /// The list is used.
    pub in_force: bool,
    /// The number of reachable nodes that count, including this one.
    pub counted: usize,
    /// Nodes that have no list.
    pub without_list: Vec<NodeId>,
    /// Nodes that are not on the list, with their names.
    pub unlisted: Vec<(NodeId, String)>,
    /// Nodes that share the name of another one.
    pub same_name: Vec<(NodeId, String)>,
    /// Nodes whose settings break the rule for changes.
    pub conflicting: Vec<NodeId>,
}

/// The copies that a write has now, for people.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SyncStatus {
    /// `--sync-replicas`
    pub replicas: u32,
    /// The number of other copies that a write needs now.
    pub required_copies: u32,
    /// The number of other copies that confirm writes now.
    pub confirming: u32,
    /// No election can forget an acknowledged write.
    pub in_force: bool,
}

/// A reason, in words.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct WaitReason {
    /// Its kind.
    pub kind: WaitKind,
    /// For people; empty where there is none.
    pub text: String,
}

/// What a node without a leader waits for, or what keeps it from leading.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum WaitKind {
    /// Nothing that is known.
    #[default]
    Nothing,
    /// An answer of DNS, or one that lists this node.
    Dns,
    /// Another node, which holds or may hold data.
    Node,
    /// Its own Redis, or the end of a lease.
    LocalNode,
    /// More nodes in reach.
    Quorum,
    /// More copies in reach (8.3).
    Copies,
    /// A person has to choose between two data sets.
    LineageConflict,
    /// Epochs: there are none left.
    Epoch,
    /// The end of pause mode.
    Resume,
}

impl WaitKind {
    /// The reason, in words.
    pub(crate) fn with_text(self, text: impl Into<String>) -> WaitReason {
        WaitReason { kind: self, text: text.into() }
    }
}

string_enum! {
    /// A problem of a node, its Redis or its surroundings, which only that node can detect. The number of each is its
    /// bit on the wire (`proto/peer.md`, section 5).
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
    pub enum NodeProblem {
        /// Its Redis was started without the boot fence.
        BootFence = "boot_fence",
        /// A full copy may need more memory than its Redis can have.
        Memory = "memory",
        /// The last answer of DNS failed, wholly or in part.
        Dns = "dns",
        /// It has no secret, and others reach its peer port.
        NoSecret = "no_secret",
        /// Its secrets cannot be read anew.
        SecretFile = "secret_file",
        /// Passwords or certificates for Redis are refused, end soon or cannot be read anew.
        Credentials = "credentials",
        /// Its Redis has settings that need care.
        Settings = "settings",
        /// Its Redis cannot be used, or does not come to its copy.
        Redis = "redis",
        /// It cannot write backups.
        Backup = "backup",
    }
}

impl NodeProblem {
    fn bit(self) -> u32 {
        1 << self as u32
    }
}

string_enum! {
    /// A fact about the backups of a node, by which the nodes choose the writer of the next one.
    /// The election does not depend on it. The number of each is its bit above [`FIRST_BACKUP_BIT`].
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
    pub enum BackupFlag {
        /// It could write one.
        Capable = "able",
        /// It receives a copy, or is about to.
        Running = "running",
        /// It has one that is younger than `--backup-every`.
        Fresh = "fresh",
        /// It has one of any age.
        Exists = "kept",
    }
}

impl BackupFlag {
    fn bit(self) -> u32 {
        1 << (FIRST_BACKUP_BIT + self as u32)
    }
}

/// A set of problems, and of notes. Unknown bits come from a newer node and are ignored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct NodeProblems(pub u32);

/// The lower bits are for problems, so that new ones do not move the notes.
const FIRST_BACKUP_BIT: u32 = 16;

/// The bit of the note that every silent address belongs to a node that was replaced.
const ALL_REPLACED_BIT: u32 = 1 << 24;

impl NodeProblems {
    /// Whether this is among them.
    pub fn contains(self, problem: NodeProblem) -> bool {
        self.0 & problem.bit() != 0
    }

    /// The same problems with these notes.
    #[must_use]
    pub fn with_backup_flags(self, flags: impl IntoIterator<Item = BackupFlag>) -> NodeProblems {
        NodeProblems(flags.into_iter().fold(self.0, |bits, flag| bits | flag.bit()))
    }

    /// The notes about backups.
    pub fn backup_flags(self) -> impl Iterator<Item = BackupFlag> {
        BackupFlag::ALL.into_iter().filter(move |flag| self.0 & flag.bit() != 0)
    }

    /// The same, with the note that all silent nodes were replaced if that is so.
    #[must_use]
    pub fn with_all_replaced(self, replaced: bool) -> NodeProblems {
        NodeProblems(if replaced { self.0 | ALL_REPLACED_BIT } else { self.0 })
    }

    /// Whether the node knows silent addresses, and has seen the replacement of each.
    pub fn all_replaced(self) -> bool {
        self.0 & ALL_REPLACED_BIT != 0
    }

    /// Those that are known, by their bits.
    pub fn iter(self) -> impl Iterator<Item = NodeProblem> {
        NodeProblem::ALL.into_iter().filter(move |problem| self.contains(*problem))
    }
}

impl FromIterator<NodeProblem> for NodeProblems {
    fn from_iter<I: IntoIterator<Item = NodeProblem>>(problems: I) -> NodeProblems {
        NodeProblems(problems.into_iter().fold(0, |bits, problem| bits | problem.bit()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_problem_has_the_bit_of_its_index() {
        for (index, problem) in NodeProblem::ALL.into_iter().enumerate() {
            assert_eq!([problem].into_iter().collect::<NodeProblems>(), NodeProblems(1 << index));
        }
        assert_eq!(NodeProblem::ALL.into_iter().collect::<NodeProblems>(), NodeProblems(0x1ff));
    }

    #[test]
    fn backup_flags_and_problems_use_separate_bits() {
        let flags = NodeProblems::default().with_backup_flags(BackupFlag::ALL);
        assert_eq!(flags, NodeProblems(0xf_0000));
        assert_eq!(flags.iter().count(), 0);
        assert!(flags.backup_flags().eq(BackupFlag::ALL));
        assert_eq!(NodeProblems(0x1ff).backup_flags().count(), 0);
    }

    #[test]
    fn bits_of_a_newer_version_are_ignored() {
        let newer = NodeProblems(!0xf_01ff);
        assert_eq!(newer.iter().count(), 0);
        assert_eq!(newer.backup_flags().count(), 0);
        assert!(NodeProblem::ALL.into_iter().all(|problem| !newer.contains(problem)));
        let mut both = NodeProblems(newer.0 | 0b101).iter();
        assert_eq!(both.next(), Some(NodeProblem::BootFence));
        assert_eq!(both.next(), Some(NodeProblem::Dns));
        assert_eq!(both.next(), None);
    }
}
