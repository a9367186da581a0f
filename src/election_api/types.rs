//! The basic types: times, addresses, ids, the state of a copy, and leaderships.

use core::cmp::Ordering;
use core::fmt;
use core::net::{IpAddr, Ipv4Addr};
use core::ops::{Add, Sub};
use core::time::Duration;

use super::volume::StoredRank;
use crate::string_enum;

/// A time on the monotonic clock of this node, in microseconds since an arbitrary origin.
///
/// Times of two nodes are not comparable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Time(pub u64);

impl Time {
    /// The time passed since `earlier`; zero when `earlier` is later.
    pub fn since(self, earlier: Time) -> Duration {
        Duration::from_micros(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Duration> for Time {
    type Output = Time;
    fn add(self, duration: Duration) -> Time {
        Time(self.0.saturating_add(duration.as_micros() as u64))
    }
}

impl Sub<Duration> for Time {
    type Output = Time;
    fn sub(self, duration: Duration) -> Time {
        Time(self.0.saturating_sub(duration.as_micros() as u64))
    }
}

/// The wall clock, in milliseconds since the Unix epoch. It is only compared between nodes as the
/// election timestamp (ELECTION 2.6), and never used to measure a duration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WallTime(pub u64);

/// The address of a node: IP address and peer port. Ordered as a number, IPv4 before IPv6, then by
/// port, so that 127.0.0.9 comes before 127.0.0.10.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId {
    /// The IP; an IPv4 address mapped into IPv6 is stored as IPv4.
    pub ip: IpAddr,
    pub port: u16,
}

impl NodeId {
    /// A node's address; an IPv4-mapped IPv6 address becomes the IPv4 address it stands for.
    pub fn new(ip: IpAddr, port: u16) -> NodeId {
        NodeId { ip: ip.to_canonical(), port }
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_address(f, self.ip, self.port)
    }
}

/// The address of a Redis as its replicas and the proxies dial it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RedisAddr {
    /// The IP; an IPv4 address mapped into IPv6 is stored as IPv4.
    pub ip: IpAddr,
    pub port: u16,
}

impl RedisAddr {
    /// A Redis address; an IPv4-mapped IPv6 address becomes the IPv4 address it stands for.
    pub fn new(ip: IpAddr, port: u16) -> RedisAddr {
        RedisAddr { ip: ip.to_canonical(), port }
    }

    /// The master address that a detached Redis has. Nothing listens there, so Redis receives no
    /// data.
    pub const DETACHED: RedisAddr = RedisAddr { ip: IpAddr::V4(Ipv4Addr::LOCALHOST), port: 1 };

    /// The master address of a former master whose data another hive has taken over (rule 2.14).
    /// Nothing listens there either, so that Redis is detached, and the address shows why.
    pub const TAKEN_OVER: RedisAddr = RedisAddr { port: 2, ..RedisAddr::DETACHED };

    /// The address at which a sidecar serves a file to its own Redis. Nothing else uses it, so a
    /// Redis that replicates from it is known to have no complete copy, even after the sidecar has
    /// restarted.
    pub const LOADER_IP: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 82, 68, 66));

    /// Whether this can be the address of a real master, and is none of the special addresses
    /// above.
    pub fn may_be_master(self) -> bool {
        ![RedisAddr::DETACHED, RedisAddr::TAKEN_OVER].contains(&self)
            && self.ip != RedisAddr::LOADER_IP
    }
}

impl fmt::Display for RedisAddr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_address(f, self.ip, self.port)
    }
}

fn write_address(f: &mut fmt::Formatter<'_>, ip: IpAddr, port: u16) -> fmt::Result {
    match ip {
        IpAddr::V4(ip) => write!(f, "{ip}:{port}"),
        IpAddr::V6(ip) => write!(f, "[{ip}]:{port}"),
    }
}

/// A random number that a sidecar chooses when it starts. It distinguishes a restarted node from
/// its previous run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Incarnation(pub u64);

/// The number of a leadership, like a term in Raft. It only grows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Epoch(pub u64);

impl Epoch {
    /// Frames with an epoch above this close the connection (ELECTION 4.10), so that epochs cannot
    /// be used up.
    pub const MAX: Epoch = Epoch(1 << 48);

    pub fn next(self) -> Epoch {
        Epoch(self.0 + 1)
    }
}

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// A run id, replication id or lineage id: 20 bytes, which Redis prints as 40 hexadecimal digits.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HexId(pub [u8; 20]);

impl HexId {
    /// All zeros: how Redis prints an absent `master_replid2`.
    pub const NONE: HexId = HexId([0; 20]);

    /// Reads 40 hexadecimal digits; anything else is `None`.
    pub fn parse(text: &str) -> Option<HexId> {
        let digits = text.as_bytes();
        if digits.len() != 40 {
            return None;
        }
        let mut id = [0; 20];
        for (byte, pair) in id.iter_mut().zip(digits.chunks_exact(2)) {
            let high = (pair[0] as char).to_digit(16)?;
            let low = (pair[1] as char).to_digit(16)?;
            *byte = (high * 16 + low) as u8;
        }
        Some(HexId(id))
    }

    pub fn is_none(self) -> bool {
        self == HexId::NONE
    }
}

impl fmt::Display for HexId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for HexId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:02x}{:02x}{:02x}{:02x}", self.0[0], self.0[1], self.0[2], self.0[3])
    }
}

/// The id of one Redis process. It changes when Redis restarts.
pub type RunId = HexId;

/// The id of one replication stream (`master_replid`).
pub type ReplId = HexId;

/// The id of a data set since its first write. Unlike the replication id, it survives changes of
/// the master (rule 2.4).
pub type LineageId = HexId;

/// A version of Redis or of redis-hive. The older version is less.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version {
    pub major: u16,
    pub minor: u16,
    pub patch: u16,
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.major, self.minor, self.patch)
    }
}

/// The role that a Redis reports in `INFO`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RedisRole {
    /// `role:master`
    Master,
    /// `role:slave`
    Replica,
}

/// The fields of one `INFO` reply that the election needs (rule 2.1). They are never combined from
/// two replies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ReplicationInfo {
    /// `run_id`
    pub run_id: RunId,
    /// `redis_version`, or `valkey_version` if the server reports that
    pub version: Version,
    /// `role`
    pub role: RedisRole,
    /// `loading:1` or `async_loading:1`
    pub loading: bool,
    /// `master_sync_read_bytes` while syncing, `loading_loaded_bytes` while loading, otherwise 0.
    /// It is only used to detect whether a full sync makes progress.
    pub loaded_bytes: u64,
    /// `repl_backlog_active:1`
    pub has_backlog: bool,
    /// `master_repl_offset`. The field `slave_repl_offset` is unusable: an empty Redis reports 1
    /// there.
    pub offset: u64,
    /// Keys in all databases.
    pub keys: u64,
    /// `used_memory_dataset`, bytes.
    pub dataset_bytes: u64,
    /// `master_replid`
    pub replid: ReplId,
    /// `master_replid2`; [`HexId::NONE`] if there is none.
    pub replid2: ReplId,
    /// `second_repl_offset`; 0 where there is none (Redis prints -1).
    pub second_offset: u64,
    /// `master_host:master_port` of a replica.
    pub upstream: Option<RedisAddr>,
    /// `master_link_status:up`
    pub link_up: bool,
    /// `master_sync_in_progress:1`
    pub syncing: bool,
    /// `connected_slaves`
    pub replicas: u32,
}

impl ReplicationInfo {
    /// Whether this Redis is detached: it has no master, and no replica can copy from it.
    pub fn is_detached(&self) -> bool {
        matches!(self.upstream, Some(RedisAddr::DETACHED | RedisAddr::TAKEN_OVER))
    }

    /// Whether this Redis is a replica of a master, even if the link is down.
    pub fn is_attached(&self) -> bool {
        self.upstream.is_some() && !self.is_detached() && !self.is_loading_from_sidecar()
    }

    /// Whether both have a replication id in common, so that one stream continues the other.
    pub fn shares_replid(&self, other: &ReplicationInfo) -> bool {
        let own_ids = [self.replid, self.replid2];
        own_ids.iter().any(|id| !id.is_none() && (*id == other.replid || *id == other.replid2))
    }

    /// Whether the data of this Redis is of that stream, or continues it. [`HexId::NONE`] stands for the
    /// stream that a promotion begins, and so cannot be the stream of an attached replica (rule 9.5).
    pub fn continues(&self, stream: ReplId) -> bool {
        if stream.is_none() {
            !self.is_attached()
        } else {
            [self.replid, self.replid2].contains(&stream)
        }
    }

    /// Whether this Redis receives a restore or an import, or was left with a part of one.
    pub fn is_loading_from_sidecar(&self) -> bool {
        self.upstream.is_some_and(|upstream| upstream.ip == RedisAddr::LOADER_IP)
    }

    /// Whether another hive has taken over the data while this Redis was the master (rule 2.14).
    pub fn is_taken_over(&self) -> bool {
        self.upstream == Some(RedisAddr::TAKEN_OVER)
    }
}

string_enum! {
    /// The state of a copy (ELECTION 2.2), worst first.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
    pub enum CopyState {
        /// No data that counts, even if Redis has keys from its disk or from an unfinished restore.
        Empty = "blank",
        /// Redis is loading a file that it has received in full, so the copy will be complete even
        /// if the master dies.
        Loading = "coming",
        /// A whole copy of the data, although perhaps not the newest.
        Complete = "complete",
    }
}

/// The data in one Redis as its node reports it: the `INFO` of Redis, and what only the node knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct DataCopy {
    pub info: ReplicationInfo,
    pub state: CopyState,
    /// `None` while the copy is empty or unknown.
    pub lineage: Option<LineageId>,
    /// No node knew the lineage, so `lineage` holds the replication id for now.
    pub provisional_lineage: bool,
    /// The offset by which the copy ranks: `master_repl_offset`, or for a loading copy the master's
    /// offset when the full sync began.
    pub offset: u64,
    /// The copy is the master's, or has caught up with the master over a working link (rule 2.3).
    pub in_sync: bool,
    /// `None` if the term is not known.
    pub term: Option<Term>,
    /// Set if Redis has only loaded this copy from its volume. The replication id and the offset in
    /// `info` are then those of the record (rule 9.3).
    pub stored: Option<StoredRank>,
}

impl DataCopy {
    /// Whether the copy has data that has not merely been loaded from a disk.
    pub fn is_running(&self) -> bool {
        let loads_from_disk = self.info.loading && self.info.is_detached();
        self.has_data() && self.stored.is_none() && !loads_from_disk
    }

    pub fn is_complete(&self) -> bool {
        self.state == CopyState::Complete
    }

    /// Whether Redis has copied data that its node has not approved and no node recognises (rule 2.4).
    pub fn is_unknown(&self) -> bool {
        self.is_complete() && self.lineage.is_none()
    }

    /// Whether the copy is complete, or will be when it has loaded.
    pub fn has_data(&self) -> bool {
        self.state != CopyState::Empty
    }

    /// Whether the Redis with this copy has a working replication link to this master.
    pub fn is_attached_to(&self, master: &Master) -> bool {
        self.info.link_up && self.info.upstream == Some(master.addr)
    }

    /// Whether `epoch` is the latest epoch in which this copy was in sync with another copy.
    pub fn has_term_epoch(&self, epoch: Epoch) -> bool {
        self.term.is_some_and(|term| term.epoch == epoch)
    }
}

/// The state of the copy that this `INFO` shows (rule 2.2).
///
/// A master without a backlog and without keys was never promoted by redis-hive and never written
/// to. Every new Redis that was not started as a detached replica looks like this, so it counts as
/// empty.
pub fn copy_state(info: &ReplicationInfo) -> CopyState {
    // A restore or an import does not count until it is finished, so that a partial one never
    // wins (rule 2.11).
    if info.is_loading_from_sidecar() {
        return CopyState::Empty;
    }
    if info.loading {
        return CopyState::Loading;
    }
    let complete = match info.role {
        RedisRole::Master => info.has_backlog || info.keys > 0,
        RedisRole::Replica => info.has_backlog,
    };
    if complete { CopyState::Complete } else { CopyState::Empty }
}

/// The bytes that a copy has and a master lacks, which are lost if the copy follows that master.
pub fn lost_bytes(copy: &ReplicationInfo, master: &ReplicationInfo) -> u64 {
    let last_shared = |second_offset: u64| second_offset.saturating_sub(1);
    let known = |id: HexId| !id.is_none();
    let fork = if copy.replid == master.replid {
        master.offset
    } else if known(master.replid2) && copy.replid == master.replid2 {
        last_shared(master.second_offset)
    } else if known(copy.replid2) && copy.replid2 == master.replid {
        master.offset.min(last_shared(copy.second_offset))
    } else if known(copy.replid2) && copy.replid2 == master.replid2 {
        last_shared(copy.second_offset.min(master.second_offset))
    } else {
        0
    };
    copy.offset.saturating_sub(fork)
}

/// How recent a copy is, which counts before its offset. Restored data ranks above all earlier
/// data, whatever epochs that data reaches later, so no election can undo a restore.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Term {
    /// Grows when a person replaces or discards data. The upper byte counts how often the hive was
    /// started without a member, and the lower one is [`Term::restores`].
    pub data_version: u16,
    /// The latest epoch in which the copy was in sync with another copy.
    pub epoch: Epoch,
}

/// The lower bits of [`Term::to_number`], which hold the epoch.
const EPOCH_BITS: u32 = Epoch::MAX.0.trailing_zeros();

impl Term {
    /// Packs the term into one number, for the wire and for Redis. Without a data version, that is
    /// the epoch.
    pub fn to_number(self) -> u64 {
        u64::from(self.data_version) << EPOCH_BITS | self.epoch.0.min(Epoch::MAX.0 - 1)
    }

    /// The inverse of [`Term::to_number`].
    pub fn from_number(number: u64) -> Term {
        // The cast loses nothing: only 16 bits remain after the shift.
        let data_version = (number >> EPOCH_BITS) as u16;
        Term { data_version, epoch: Epoch(number % Epoch::MAX.0) }
    }

    /// How often a restore or an import had replaced the data when this copy was made. After 255
    /// the count begins again at 1.
    pub fn restores(self) -> u8 {
        self.data_version.to_le_bytes()[0]
    }

    /// The term of data that a restore or an import brings to replace this term's.
    pub fn after_restore(self, epoch: Epoch) -> Term {
        let step = if self.restores() == u8::MAX { 2 } else { 1 };
        Term { data_version: self.data_version.saturating_add(step), epoch }
    }

    /// The term that `redis-hive start-without` gives to the winner. It ranks above a missing disk
    /// even if that disk has had restores that no other node knows of (rule 9.6).
    pub fn after_start_without(self, epoch: Epoch) -> Term {
        Term { data_version: self.data_version.saturating_add(1 << 8), epoch }
    }

    /// Whether a restore or an import has made this term out of `earlier`, and no `start-without`.
    pub fn is_restored_from(self, earlier: Term) -> bool {
        self.data_version > earlier.data_version
            && self.data_version >> 8 == earlier.data_version >> 8
    }

    /// What two reports of one stream show together, because neither number ever falls in a stream.
    pub fn merge(self, other: Term) -> Term {
        Term {
            data_version: self.data_version.max(other.data_version),
            ..self.with_epoch(other.epoch)
        }
    }

    /// The term of the same data after it was in sync with another copy in this epoch.
    pub fn with_epoch(self, epoch: Epoch) -> Term {
        Term { epoch: self.epoch.max(epoch), ..self }
    }
}

/// The Redis that accepts the writes of a leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Master {
    /// Where replicas and proxies connect.
    pub addr: RedisAddr,
    /// The process that is the master. Another process at the same address may have any data.
    pub run_id: RunId,
    pub replid: ReplId,
    pub lineage: LineageId,
}

/// A leader and its master in one epoch (ELECTION 1).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Leadership {
    pub epoch: Epoch,
    pub leader: NodeId,
    pub incarnation: Incarnation,
    /// The Redis that accepts writes. With an acting leader, it belongs to another node.
    pub master: Master,
}

impl Leadership {
    /// Orders the leaderships that a node could follow: the higher epoch is greater, then the lower
    /// address.
    pub fn precedence(&self, other: &Leadership) -> Ordering {
        self.epoch.cmp(&other.epoch).then_with(|| other.leader.cmp(&self.leader))
    }

    /// The run of the sidecar that leads.
    pub fn holder(&self) -> (NodeId, Incarnation) {
        (self.leader, self.incarnation)
    }

    /// Whether both are one leadership, although the master may have a new replication id.
    pub fn is_same(&self, other: &Leadership) -> bool {
        self.holder() == other.holder() && self.epoch == other.epoch
    }
}

/// The role that a node reports to its peers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum NodeRole {
    /// The node has not yet heard enough about the others to take part in elections.
    #[default]
    Starting,
    /// The node follows a leader.
    Follower,
    /// The node has no leader.
    Candidate,
    Leader,
}
