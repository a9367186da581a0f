//! The basic types: times, addresses, ids, the state of a copy, and leaderships.

use core::cmp::Ordering;
use core::fmt;
use core::net::{IpAddr, Ipv4Addr};
use core::ops::{Add, Sub};
use core::time::Duration;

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
    /// The peer port.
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
    /// The port Redis listens on.
    pub port: u16,
}

impl RedisAddr {
    /// A Redis address; an IPv4-mapped IPv6 address becomes the IPv4 address it stands for.
    pub fn new(ip: IpAddr, port: u16) -> RedisAddr {
        RedisAddr { ip: ip.to_canonical(), port }
    }

    /// The master address of a detached Redis. Nothing listens there.
    pub const DETACHED: RedisAddr = RedisAddr { ip: IpAddr::V4(Ipv4Addr::LOCALHOST), port: 1 };

    /// The same for a master whose data another hive has taken over (2.14).
    pub const HANDED_OVER: RedisAddr = RedisAddr { port: 2, ..RedisAddr::DETACHED };

    /// Where a sidecar sends a file to its own Redis. Nothing else uses this address. So it shows that a copy is not
    /// complete, also to a sidecar that has restarted.
    pub const LOADER_IP: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 82, 68, 66));

    /// Whether a master of the hive can be there: not where a detached Redis points, nor where a sidecar sends data.
    pub fn may_be_master(self) -> bool {
        ![RedisAddr::DETACHED, RedisAddr::HANDED_OVER].contains(&self)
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

/// The number of a leadership. Only grows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Epoch(pub u64);

impl Epoch {
    /// Frames with an epoch above this close the connection (ELECTION 4.10), so that epochs cannot
    /// be used up.
    pub const MAX: Epoch = Epoch(1 << 48);

    /// The epoch after this one.
    pub fn next(self) -> Epoch {
        Epoch(self.0 + 1)
    }
}

impl fmt::Display for Epoch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// Forty hexadecimal digits as Redis prints them, kept as 20 bytes: a run id, a replication id, a root.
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

    /// Whether this is [`HexId::NONE`].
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

/// The id of one run of a Redis process.
pub type RunId = HexId;

/// The id of one replication stream (`master_replid`).
pub type ReplId = HexId;

/// The id of a history (ELECTION 2.4).
pub type LineageId = HexId;

/// A Redis (or Redis-compatible) version; ordered by age.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version {
    /// Major.
    pub major: u16,
    /// Minor.
    pub minor: u16,
    /// Patch.
    pub patch: u16,
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.major, self.minor, self.patch)
    }
}

/// The role a Redis states.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RedisRole {
    /// `role:master`
    Master,
    /// `role:slave`
    Replica,
}

/// What one `INFO` of a Redis said (ELECTION 2.1). Read on one connection, never put together from two.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ReplicationInfo {
    /// `run_id`
    pub run_id: RunId,
    /// `redis_version` (`valkey_version` where that is stated)
    pub version: Version,
    /// `role`
    pub role: RedisRole,
    /// `loading:1` or `async_loading:1`
    pub loading: bool,
    /// Progress of a copy: `master_sync_read_bytes` while syncing, `loading_loaded_bytes` while
    /// loading, otherwise 0. Only used to detect whether it moves.
    pub loaded_bytes: u64,
    /// `repl_backlog_active:1`
    pub has_backlog: bool,
    /// `master_repl_offset`, bytes, and nothing else.
    pub offset: u64,
    /// Keys in all databases.
    pub keys: u64,
    /// `used_memory_dataset`, bytes.
    pub dataset_bytes: u64,
    /// `master_replid`
    pub replid: ReplId,
    /// `master_replid2`; [`HexId::NONE`](super::Id::NONE) where there is none.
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
        matches!(self.upstream, Some(RedisAddr::DETACHED | RedisAddr::HANDED_OVER))
    }

    /// Whether this Redis is a replica of a master, even if the link is down.
    pub fn is_attached(&self) -> bool {
        self.upstream.is_some() && !self.is_detached() && !self.is_loading_from_sidecar()
    }

    /// Whether the two have a replication id in common, so that one is a continuation of the other.
    pub fn shares_replid(&self, other: &ReplicationInfo) -> bool {
        let own_ids = [self.replid, self.replid2];
        own_ids.iter().any(|id| !id.is_none() && (*id == other.replid || *id == other.replid2))
    }

    /// Whether this Redis receives a file, or was left with a part of one.
    pub fn is_loading_from_sidecar(&self) -> bool {
        self.upstream.is_some_and(|upstream| upstream.ip == RedisAddr::LOADER_IP)
    }

    /// Whether another hive has taken over the data while this Redis was the master (2.14).
    pub fn is_handed_over(&self) -> bool {
        self.upstream == Some(RedisAddr::HANDED_OVER)
    }
}

string_enum! {
    /// The state of a copy (ELECTION 2.2), worst first.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
    pub enum CopyState {
        /// No data that counts, whatever keys it has.
        Empty = "blank",
        /// Loading a whole file: will be complete even if the master is gone.
        Loading = "coming",
        /// A whole copy.
        Complete = "complete",
    }
}

/// A copy as its node reports it: the state that Redis reports, and what only the node knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct DataCopy {
    /// What Redis said.
    pub info: ReplicationInfo,
    /// Blank, coming or complete.
    pub state: CopyState,
    /// The history it belongs to; `None` while blank.
    pub lineage: Option<LineageId>,
    /// Whether the lineage was only derived from the replication id, because it was unknown.
    pub provisional_lineage: bool,
    /// The offset it ranks with: `master_repl_offset`, or for a coming copy what its leader stated when the sync began.
    pub offset: u64,
    /// Current as ELECTION 2.3 says.
    pub in_sync: bool,
    /// `None`: not known.
    pub term: Option<Term>,
}

impl DataCopy {
    pub(crate) fn is_complete(&self) -> bool {
        self.state == CopyState::Complete
    }

    /// Whether the copy is complete, or will be when it has loaded.
    pub(crate) fn has_data(&self) -> bool {
        self.state != CopyState::Empty
    }

    /// Whether its Redis has a working replication link to this master.
    pub(crate) fn is_attached_to(&self, master: &Master) -> bool {
        self.info.link_up && self.info.upstream == Some(master.addr)
    }

    /// Whether it was in sync with another copy in this epoch, and in no later one.
    pub fn has_term_epoch(&self, epoch: Epoch) -> bool {
        self.term.is_some_and(|term| term.epoch == epoch)
    }
}

/// What ranks a copy before others of its lineage. Restored data ranks before everything that was there before, in
/// whatever epochs that continues: so no election brings it back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Term {
    /// How often the data of the hive was replaced by a file, up to this copy.
    pub restores: u16,
    /// The latest epoch in which it was in sync with another copy.
    pub epoch: Epoch,
}

/// The bits of an epoch in the number of a term.
const EPOCH_BITS: u32 = Epoch::MAX.0.trailing_zeros();

impl Term {
    /// Both in one number: the epoch itself, until something is restored.
    pub fn to_number(self) -> u64 {
        u64::from(self.restores) << EPOCH_BITS | self.epoch.0.min(Epoch::MAX.0 - 1)
    }

    /// The term with this number.
    pub fn from_number(number: u64) -> Term {
        // 16 bits are left.
        let restores = (number >> EPOCH_BITS) as u16;
        Term { restores, epoch: Epoch(number % Epoch::MAX.0) }
    }

    /// The same data, in sync with another copy in this epoch.
    pub(crate) fn with_epoch(self, epoch: Epoch) -> Term {
        Term { epoch: self.epoch.max(epoch), ..self }
    }
}

/// The Redis that takes the writes of a leadership.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Master {
    /// Where replicas and proxies find it.
    pub addr: RedisAddr,
    /// The one run that is meant: another run at the same address is a stranger.
    pub run_id: RunId,
    /// Its stream.
    pub replid: ReplId,
    /// Its history.
    pub lineage: LineageId,
}

/// Epoch, leader and master (ELECTION 1).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Leadership {
    /// Its number.
    pub epoch: Epoch,
    /// The leader.
    pub leader: NodeId,
    /// Its incarnation.
    pub incarnation: Incarnation,
    /// The Redis that accepts writes. It belongs to another node if this is an acting leader.
    pub master: Master,
}

impl Leadership {
    /// Ranks leaderships that a node may follow: a higher epoch is greater, then a lower address.
    pub fn precedence(&self, other: &Leadership) -> Ordering {
        self.epoch.cmp(&other.epoch).then_with(|| other.leader.cmp(&self.leader))
    }
}

/// The role that a node reports to its peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum NodeRole {
    /// Has not yet heard enough to take part.
    Starting,
    /// Has a leader.
    Follower,
    /// Has none and says so.
    Candidate,
    /// Leads.
    Leader,
}
