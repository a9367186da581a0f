//! The snapshot of the election that `/status`, readiness and the metrics are made from, and the
//! problems that nodes report to each other.

use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use super::Route;
use super::settings::{Member, Membership, Place};
use super::types::{DataCopy, Epoch, Leadership, NodeId, NodeRole, RedisAddr, Version, WallTime};
use super::volume::VolumeStatus;
use crate::{DataSetHistory, DataSetHolders, string_enum};

/// A snapshot of the election on this node.
#[derive(Clone, Debug)]
pub struct ElectionStatus {
    pub me: NodeId,
    /// `--quorum`
    pub quorum: u32,
    pub role: NodeRole,
    /// The epoch of the leadership; without a leader, the highest epoch seen.
    pub epoch: Epoch,
    /// The leadership that this node follows or leads.
    pub leadership: Option<Leadership>,
    /// Where the proxies of this node send clients.
    pub route: Route,
    pub copy: Option<DataCopy>,
    /// Whether the local Redis answers.
    pub redis_responsive: bool,
    pub peers: Vec<PeerState>,
    /// Addresses that DNS or `--peer` lists and at which no node was ever heard, each with the time
    /// since it was listed.
    pub unheard_addresses: Vec<(NodeId, Duration)>,
    /// Two reachable peers of which at least one does not hear the other, if there are any.
    pub cut_link: Option<[NodeId; 2]>,
    /// The data sets among which a person has to choose; empty if the hive can choose.
    pub conflict: Vec<DataSetHolders>,
    /// This node has received a stop signal.
    pub stopping: bool,
    /// Why this node neither leads nor follows; empty if it does.
    pub wait_reason: WaitReason,
    /// The replication offset that the master last reported, if known.
    pub master_offset: Option<u64>,
    /// The master of the leadership has executed this node's last request, or was not asked yet.
    pub master_responsive: bool,
    /// The `min-replicas-to-write` that this node has set on the local master; otherwise 0.
    pub min_replicas: u32,
    /// The master has no lower `min-replicas-to-write`.
    pub lowest_min_replicas: u32,
    /// The replicas that are connected to the master, if that is remote and has reported them.
    pub master_replicas: Option<u32>,
    /// The master is remote, and has last reported that it is a replica.
    pub master_demoted: bool,
    /// When this node last lost its leader.
    pub election_timestamp: WallTime,
    pub paused: bool,
    /// Another hive has taken over the data, and no operator has ended the pause since then.
    pub taken_over: bool,
    /// Too few volumes have recorded that yet, so clients are held instead of refused.
    pub awaits_takeover_records: bool,
    /// When the pause ends by itself, on this node's clock; `None` if it has no end.
    pub pause_ends_at: Option<WallTime>,
    /// The remaining time of the lease; `None` without `--quorum` or without a valid lease.
    pub lease: Option<Duration>,
    /// `None` unless both `--members` and `--quorum` are set.
    pub members: Option<MembershipStatus>,
    /// `None` without `--sync-replicas`.
    pub sync: Option<SyncStatus>,
    /// `None` without `--persistence`.
    pub volume: Option<VolumeStatus>,
    /// A sentence about the running switchover, why a stopping node stays, or for which master this
    /// node is acting leader. Otherwise it is empty.
    pub activity: String,
    /// This node has no Redis.
    pub witness: bool,
    /// The local Redis answers its sidecar, but other nodes cannot use it.
    pub redis_unreachable: bool,
    /// Copies are ranked by offset alone, because a node of the first release takes part (rule
    /// 2.6).
    pub ranks_by_offset: bool,
    /// This node may count as ready: other nodes have used its Redis, and they still can or no
    /// better Redis exists. With `--persistence`, its copy is recorded too.
    pub is_usable: bool,
    pub failover_delay: Option<FailoverDelay>,
    /// `None` until this node knows of a master.
    pub history: Option<DataSetHistory>,
}

/// What the hive waits for because one master has failed after another (rule 4.12).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailoverDelay {
    /// Clients are held until another Redis has the data too.
    SecondCopy,
    /// The master hangs like the one before it, and is only replaced after this time.
    HungMaster(Duration),
}

/// A snapshot of what this node knows about a peer.
#[derive(Clone, Debug)]
pub struct PeerState {
    pub node: NodeId,
    pub role: NodeRole,
    pub epoch: Epoch,
    /// The time since the peer's last frame.
    pub silent_for: Duration,
    /// `None` for a witness, and while the peer's Redis has never answered.
    pub copy: Option<DataCopy>,
    pub priority: u32,
    /// Whether messages arrive in both directions.
    pub reachable: bool,
    /// The address of the peer's Redis; `None` for a witness.
    pub redis: Option<RedisAddr>,
    /// Whether the peer's Redis answers.
    pub redis_responsive: bool,
    /// The peer has a volume that has not recorded its copy.
    pub unrecorded: bool,
    /// The peer does not report its copy as lost (rule 8.3).
    pub copy_counts: bool,
    /// This node hears the peer, whether or not the peer hears this node.
    pub heard: bool,
    /// DNS or `--peer` lists the peer's address.
    pub listed: bool,
    /// How long this node has known the address, if DNS lists it and `--peer` does not.
    pub in_dns_for: Option<Duration>,
    /// The peer has no Redis, and only votes.
    pub witness: bool,
    /// The peer has received a stop signal.
    pub stopping: bool,
    /// The peer's version of redis-hive; `None` if it reports none.
    pub version: Option<Version>,
    /// How far the peer's wall clock is ahead of this node's, in milliseconds, including the delay
    /// of the message. `None` if the peer does not report its clock.
    pub clock_ahead_ms: Option<i64>,
    /// Empty if the peer does not report problems.
    pub problems: NodeProblems,
    /// The peer's name, quorum and member list; empty if it does not report them.
    pub membership: Arc<Membership>,
    /// The peer's pod and machine; empty if it does not report them.
    pub place: Arc<Place>,
}

/// The members as this node knows them, for `/status`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MembershipStatus {
    /// Nodes count by name, because every heard node has a member list.
    pub in_force: bool,
    /// The number of reachable nodes that count, including this one.
    pub counted: usize,
    /// The members that are not in reach, for whatever reason.
    pub absent: Vec<Member>,
    /// Nodes that have no list.
    pub without_list: Vec<NodeId>,
    /// Nodes that are not on the list, with their names.
    pub unlisted: Vec<(NodeId, String)>,
    /// Nodes that have the same name as another node.
    pub same_name: Vec<(NodeId, String)>,
    /// Nodes whose settings allow a quorum that shares no member with a quorum of this node.
    pub conflicting: Vec<NodeId>,
}

/// The state of `--sync-replicas`, for `/status` and the metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SyncStatus {
    /// `--sync-replicas`
    pub replicas: u32,
    /// The number of other copies that a write needs now.
    pub required_copies: u32,
    /// The number of other copies that confirm writes now.
    pub confirming: u32,
    /// The guarantee holds: no election can lose an acknowledged write.
    pub in_force: bool,
    /// How much longer the first activation waits for missing members, if it does.
    pub activates_in: Option<Duration>,
    /// The local copy has every write that this node has confirmed.
    pub copy_counts: bool,
    /// Why the members in reach could begin no epoch, which an election and a lost copy need.
    pub epoch_obstacle: Option<CopyShortage>,
}

/// Too few of the `total` data members have a copy that counts (rule 8.3).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CopyShortage {
    pub counting: usize,
    pub needed: usize,
    pub total: usize,
}

impl core::fmt::Display for CopyShortage {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        let CopyShortage { counting, needed, total } = self;
        write!(
            f,
            "it needs {needed} of the {total} Redis servers with their data intact, and has {counting}"
        )
    }
}

/// What a node without a leader waits for.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct WaitReason {
    pub kind: WaitKind,
    /// A sentence for people; empty if there is nothing to wait for.
    pub text: String,
}

/// What a node without a leader waits for, or what keeps it from leading.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum WaitKind {
    /// No known reason.
    #[default]
    Nothing,
    /// An answer from DNS, or an answer that lists this node.
    Dns,
    /// Another node, which holds or may hold data.
    Node,
    /// The local Redis, or the end of a lease.
    LocalNode,
    /// Enough reachable nodes for `--quorum`.
    Quorum,
    /// Enough reachable copies for `--sync-replicas` (rule 8.3).
    Copies,
    /// With `--persistence`: all members, or an operator who starts without some (rule 9.4).
    Disks,
    /// With `--persistence`: an operator who knows which of the volumes without a record is the newest.
    NewestDisk,
    /// With `--persistence`: an operator who chooses between the data sets on the volumes (rule 9.10).
    DataSets,
    /// An operator has to choose between two running data sets.
    LineageConflict,
    /// All epoch numbers are used up.
    Epoch,
    /// The end of pause mode.
    Resume,
}

impl WaitKind {
    pub fn with_text(self, text: impl Into<String>) -> WaitReason {
        WaitReason { kind: self, text: text.into() }
    }
}

string_enum! {
    /// A problem that only the affected node can detect, and that it reports to its peers. The
    /// discriminant is the number of its bit on the wire (`proto/peer.md`, section 5).
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
    pub enum NodeProblem {
        /// Redis was not started as a detached replica, so replicas could copy its empty data set
        /// after a restart.
        BootFence = "boot_fence",
        /// A full sync may need more memory than Redis may use.
        Memory = "memory",
        /// The last DNS lookup failed, wholly or in part.
        Dns = "dns",
        /// The node has no secret, although other machines can reach its peer port.
        NoSecret = "no_secret",
        /// The node cannot reload its secrets.
        SecretFile = "secret_file",
        /// Passwords or certificates for Redis are refused, expire soon or cannot be reloaded.
        Credentials = "credentials",
        /// Redis has settings that need an operator's attention.
        Settings = "settings",
        /// Redis cannot be used by other nodes, or does not get its copy.
        Redis = "redis",
        /// The node cannot write backups.
        Backup = "backup",
        /// Redis is the master, and refuses writes.
        Writes = "writes",
        /// The disk of `--data-dir` is full or slow, or the copy on it is not recorded.
        Disk = "disk",
        /// The volume keeps a rescued copy that only a person deletes.
        Rescued = "rescued",
        /// Redis cannot read the format of its master's full sync.
        Format = "format",
        /// The buffers of clients have recently taken too much memory in Redis.
        ClientMemory = "client_memory",
        /// Redis has ended more than once within minutes.
        Restarts = "restarts",
        /// Full syncs from this Redis fail, although its buffer for replicas is as large as is safe.
        SyncBuffer = "sync_buffer",
    }
}

impl NodeProblem {
    fn bit(self) -> u32 {
        1 << self as u32
    }
}

string_enum! {
    /// A fact about a node's backups, by which the nodes choose who writes the next one. The
    /// election does not depend on it. The discriminant is the number of its bit, counted from bit
    /// 16.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
    pub enum BackupFlag {
        /// The node could write a backup.
        Capable = "able",
        /// The node is writing a backup, or is about to.
        Running = "running",
        /// The node has a backup that is younger than `--backup-every`.
        Fresh = "fresh",
        /// The node has a backup of any age.
        Exists = "kept",
    }
}

impl BackupFlag {
    fn bit(self) -> u32 {
        1 << (FIRST_BACKUP_BIT + self as u32)
    }
}

/// A bit set of [`NodeProblem`]s and [`BackupFlag`]s. Unknown bits come from a newer node and are
/// ignored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct NodeProblems(pub u32);

/// The lower bits are reserved for problems, so that a new problem does not move the backup flags.
const FIRST_BACKUP_BIT: u32 = 16;

/// Set if the reporting node has seen a new node replace each listed address that is silent.
const ALL_REPLACED_BIT: u32 = 1 << 24;

impl NodeProblems {
    pub fn contains(self, problem: NodeProblem) -> bool {
        self.0 & problem.bit() != 0
    }

    /// The same set with these backup flags added.
    #[must_use]
    pub fn with_backup_flags(self, flags: impl IntoIterator<Item = BackupFlag>) -> NodeProblems {
        NodeProblems(flags.into_iter().fold(self.0, |bits, flag| bits | flag.bit()))
    }

    pub fn backup_flags(self) -> impl Iterator<Item = BackupFlag> {
        BackupFlag::ALL.into_iter().filter(move |flag| self.0 & flag.bit() != 0)
    }

    /// The same set. If `replaced` is true, it also reports that a new node has replaced each
    /// silent address.
    #[must_use]
    pub fn with_all_replaced(self, replaced: bool) -> NodeProblems {
        NodeProblems(if replaced { self.0 | ALL_REPLACED_BIT } else { self.0 })
    }

    /// Whether the reporting node knows listed addresses that are silent, such as the pod of a dead
    /// machine, and has seen a new node replace each of them.
    pub fn all_replaced(self) -> bool {
        self.0 & ALL_REPLACED_BIT != 0
    }

    /// The problems that this version knows, in the order of their bits.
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
        assert_eq!(NodeProblem::ALL.into_iter().collect::<NodeProblems>(), NodeProblems(0xffff));
    }

    #[test]
    fn backup_flags_and_problems_use_separate_bits() {
        let flags = NodeProblems::default().with_backup_flags(BackupFlag::ALL);
        assert_eq!(flags, NodeProblems(0xf_0000));
        assert_eq!(flags.iter().count(), 0);
        assert!(flags.backup_flags().eq(BackupFlag::ALL));
        assert_eq!(NodeProblems(0xffff).backup_flags().count(), 0);
    }

    #[test]
    fn bits_of_a_newer_version_are_ignored() {
        let newer = NodeProblems(!0xf_ffff);
        assert_eq!(newer.iter().count(), 0);
        assert_eq!(newer.backup_flags().count(), 0);
        assert!(NodeProblem::ALL.into_iter().all(|problem| !newer.contains(problem)));
        let mut both = NodeProblems(newer.0 | 0b101).iter();
        assert_eq!(both.next(), Some(NodeProblem::BootFence));
        assert_eq!(both.next(), Some(NodeProblem::Dns));
        assert_eq!(both.next(), None);
    }
}
