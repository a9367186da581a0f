//! The types that the election exchanges with its driver. The adapters use this crate, and so cannot
//! reach the election itself.
//!
//! This file holds what goes in ([`Input`]) and what comes out ([`Action`]).

#![no_std]

extern crate alloc;

mod data_set_history;
#[cfg(any(test, feature = "testing"))]
pub mod examples;
pub mod frame;
mod frame_compat;
pub mod journal_events;
mod lineage;
mod operation;
mod settings;
mod status;
mod stop_obstacle;
pub mod types;
mod volume;
mod write_obstacles;

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::IpAddr;
use core::time::Duration;

pub use data_set_history::*;
pub use frame::{AdminResult, BackupOffer, CopyCount, Frame, Message, SyncState};
pub use journal_events::Cause;
pub use operation::*;
pub use settings::*;
pub use status::*;
pub use stop_obstacle::StopObstacle;
pub use types::*;
pub use volume::*;
pub use write_obstacles::{WriteFacts, WriteObstacle};

/// Limits the addresses that are dialled, in case DNS lists far more than a hive can have. Further
/// addresses are ignored.
pub const MAX_ADDRESSES: usize = 256;

/// If this process runs later than planned by more than this, it counts as suspended. The excess
/// does not count as silence of other nodes, and an order that is about to be sent to a Redis may
/// be outdated.
pub const MAX_LATENESS: Duration = Duration::from_millis(100);

/// The longest duration that an operator can give to a pause of failovers. The end time is
/// forgotten when the whole hive restarts, so a longer one would not be reliable. In milliseconds
/// it fits into the `u32` of a heartbeat.
pub const MAX_PAUSE: Duration = Duration::from_secs(7 * 24 * 3600);

/// Declares an enum whose variants each have a fixed name in JSON, metrics and the journal.
#[macro_export]
macro_rules! string_enum {
    (
        $(#[$about:meta])*
        pub enum $name:ident {
            $($(#[$meaning:meta])* $variant:ident = $word:literal,)+
        }
    ) => {
        $(#[$about])*
        pub enum $name {
            $($(#[$meaning])* $variant,)+
        }

        impl $name {
            /// All variants, in the order of their discriminants.
            pub const ALL: [$name; [$($word),+].len()] = [$($name::$variant),+];

            /// The variant's fixed name.
            pub fn as_str(self) -> &'static str {
                match self {
                    $($name::$variant => $word,)+
                }
            }
        }
    };
}

/// The readings of all clocks when an input is handled.
#[derive(Clone, Copy, Debug)]
pub struct Clocks {
    /// The monotonic clock, called the driver's clock. It may stand still while the machine sleeps.
    pub now: Time,
    /// `CLOCK_BOOTTIME`, which also runs while the machine sleeps. Leases use it (rule 8).
    pub boot: Time,
    pub wall: WallTime,
}

/// Something that happened. An input only records facts; [`Input::Tick`] decides.
#[derive(Clone, Debug, PartialEq)]
pub enum Input {
    /// The deadline has come and no other input is waiting.
    Tick,
    /// DNS answered all queries. These are the addresses that it lists, with the peer port.
    DnsResolved(Vec<NodeId>),
    /// DNS answered for one address family and failed for the other. So an address that is missing
    /// here may still exist.
    DnsPartiallyResolved(Vec<NodeId>),
    /// The lookup failed (SERVFAIL, timeout, NXDOMAIN or an empty answer), which says nothing about
    /// the nodes.
    DnsFailed,
    /// An attempt to connect to the peer port at this address has ended.
    DialResult {
        addr: NodeId,
        result: DialResult,
    },
    /// The last connection to this node has closed. The driver dials again at once, and reports
    /// that with [`Input::DialResult`].
    LinkDown {
        node: NodeId,
        incarnation: Incarnation,
    },
    Frame(Box<Frame>),
    /// The state of the local Redis, reported at every change and at every heartbeat interval.
    LocalRedis(RedisState),
    /// Follows each [`RedisState::Up`] of the local Redis while the fault lasts, and holds until the
    /// next one.
    ReplicationFault(ReplicationFault),
    /// The state of the watched master ([`Action::Watch`]), reported at every change and at every
    /// second heartbeat interval.
    WatchedMaster {
        addr: RedisAddr,
        state: RedisState,
    },
    /// The answer to [`Action::Probe`].
    ProbeResult {
        addr: RedisAddr,
        state: RedisState,
    },
    /// Whether the local Redis lets the hive's user replicate from it. That is assumed until this
    /// input says otherwise.
    ReplicationAccess {
        run_id: RunId,
        allowed: bool,
    },
    /// `min-replicas-to-write` of the local Redis or of the watched master, at every change. Both
    /// numbers are 0 until then.
    MinReplicas {
        /// The number with which that Redis has started. The driver sets no lower one.
        configured: u32,
        current: u32,
        is_local: bool,
    },
    /// The metadata that is stored in a Redis. It comes before the first [`RedisState::Up`] of that
    /// process. The local Redis reports it again after each [`Action::StoreMetadata`] with
    /// [`StoredMetadata::sync`].
    MetadataRead {
        run_id: RunId,
        /// `None` if no metadata was stored for this run id.
        metadata: Option<StoredMetadata>,
        /// Whether this is the local Redis.
        is_local: bool,
    },
    /// All proxy threads have applied this route, so none of them still forwards clients by a
    /// previous route.
    RouteConfirmed {
        /// The number given with [`Action::Route`].
        id: u64,
    },
    /// An order to a Redis has succeeded or failed.
    OrderDone {
        /// The number given with [`Action::Redis`].
        id: u64,
        /// The `INFO` that was read after the order, on the same connection.
        result: Result<ReplicationInfo, OrderError>,
    },
    /// The answer to [`Action::CheckSidecar`]. None comes while that Redis does not answer.
    SidecarChecked {
        addr: RedisAddr,
        run_id: RunId,
        /// The node whose sidecar was looked for.
        node: NodeId,
        /// Whether that sidecar has a connection to the Redis.
        has_sidecar: bool,
    },
    /// A marker has arrived at the local Redis.
    Marker {
        marker: Marker,
        /// The replication id and the offset of the local Redis, read after the marker arrived.
        /// Without `--persistence` it may be `None` if the marker names this very Redis.
        position: Option<(ReplId, u64)>,
    },
    /// Whether the local Redis refuses the subscription to markers. It comes at every change.
    MarkersRefused(bool),
    /// With `--persistence` only.
    Volume(VolumeInput),
    /// An operator's request. [`Action::AdminResponse`] follows within ten seconds.
    AdminRequest {
        /// Returned with the response.
        token: u64,
        request: AdminRequest,
    },
    /// SIGTERM or SIGINT.
    Stop,
}

/// How an attempt to connect to a peer port ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DialResult {
    /// A node of this hive answered. `node` is the address by which it identifies itself, which may
    /// differ from the dialled one.
    Node { node: NodeId, incarnation: Incarnation },
    /// The address belongs to this node.
    Myself,
    /// The connection was refused.
    Refused,
    /// No answer in time.
    Silent,
    /// Something accepted the connection, but it is not a node of this hive and protocol.
    Foreign,
}

/// What a connection to a Redis shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RedisState {
    /// Redis answered `INFO`.
    Up(ReplicationInfo),
    /// Redis answered `-BUSY`, or `-LOADING` to `INFO`. It is alive, and its last `INFO` stays
    /// valid.
    Busy,
    /// Redis accepts connections, or keeps the old one open, but does not answer in time.
    Silent,
    /// A new connection was refused.
    Gone,
    /// The server answers but cannot be used: the password is wrong, or it is no Redis, a Cluster
    /// node, or older than 6.2.
    Unusable,
}

impl RedisState {
    pub fn info(self) -> Option<ReplicationInfo> {
        if let RedisState::Up(info) = self { Some(info) } else { None }
    }
}

/// Why a replica should not be attached to its master, although that master is sound (rule 2.8).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicationFault {
    /// Its next full sync would fail: it cannot read the master's format, or the last ones failed.
    /// Each costs the master a fork, and may cost the replica its data.
    FailingFullSyncs,
    /// It could not execute a write of its master, and a full sync would repair that now.
    SkippedWrite,
    /// Its link is up, but does not continue the master's stream. The election finds this itself.
    BrokenStream,
}

/// Why an order did not succeed. The driver reads the role of that Redis again before anything else
/// is decided.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OrderError {
    /// The Redis has another run id than the order was meant for. Nothing was done.
    OtherRun,
    /// The connection broke or a new one is refused. Whether the order was executed is unknown.
    Gone,
    /// No answer by the order's deadline; the connection was reset. Whether it was executed is
    /// unknown.
    Silent,
    /// Redis refused it with this error. Nothing was done.
    Refused(String),
}

/// A request that an operator may send to any node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AdminRequest {
    /// A planned change of the master.
    Switchover {
        /// The address of the successor; `None` lets the leader choose.
        to: Option<IpAddr>,
    },
    /// Stop failovers and all other automatic changes of the master.
    Pause {
        /// The pause ends by itself after this time, at most [`MAX_PAUSE`].
        duration: Option<Duration>,
    },
    /// End a pause. This is refused if another hive has taken over the data.
    Resume,
    /// End a pause even if another hive has taken over the data.
    ForceResume,
    /// Elect a leader without the volumes of the members with these names (rule 9.6).
    StartWithout(Vec<String>),
    /// A step of a restore, an import, or the start from a backup (rules 2.11 to 2.13).
    Operation(OperationRequest),
}

/// What the driver must do, in order.
#[derive(Clone, Debug, PartialEq, Hash)]
pub enum Action {
    /// Send this frame to every connected peer.
    Broadcast(Frame),
    /// Send to one peer. Dropped if there is no connection.
    Send { to: NodeId, frame: Frame },
    /// Keep connections to these addresses. Connections that other nodes have opened stay as they
    /// are.
    Dial(Vec<NodeId>),
    /// Look up the nodes in DNS now.
    Resolve,
    /// Set the route of all proxies; [`Input::RouteConfirmed`] with `id` follows when every thread
    /// has it.
    Route {
        /// Returned with the confirmation.
        id: u64,
        route: Route,
        /// Which client sessions of the previous master continue on this route.
        move_policy: MovePolicy,
    },
    /// Send an order to a Redis, and repeat it while Redis is busy or loading. It supersedes an
    /// unanswered order to the same Redis, whose connection is reset. [`Input::OrderDone`] with
    /// `id` follows, unless the order is superseded.
    Redis {
        /// Returned with the result.
        id: u64,
        target: Target,
        /// The Redis process that the order is meant for. Another process must not receive it.
        run_id: RunId,
        order: RedisOrder,
    },
    /// Keep a connection to this master, check its run id, and report its state with
    /// [`Input::WatchedMaster`]. The previously watched master is dropped.
    Watch(Option<Master>),
    /// Send `REPLICAOF to` to the watched master, and keep the connection open until
    /// [`Action::LiftFence`], even without an answer. A frozen master executes the command when it
    /// wakes, before it serves clients that connected later.
    Fence {
        master: Master,
        /// The address that the fenced master is to replicate from.
        to: RedisAddr,
    },
    /// Reset the connections that [`Action::Fence`] keeps open, so that an old master drops the
    /// `REPLICAOF` if it has not read it yet.
    LiftFence,
    /// Probe the Redis at this address. [`Input::ProbeResult`] follows within the election timeout.
    Probe(RedisAddr),
    /// Set `min-replicas-to-write` on a master, and retry until that Redis process has accepted it.
    /// A later number replaces an earlier one.
    SetMinReplicas { target: Target, run_id: RunId, replicas: u32 },
    /// Close the links of all replicas of the local Redis that receive a full sync or wait for one.
    EndFullSyncs,
    /// End the local Redis if a script keeps it busy.
    ShutDownIfBusy,
    /// Store this metadata in a Redis, before any later order is executed there. Later metadata
    /// replaces earlier metadata.
    StoreMetadata { target: Target, run_id: RunId, metadata: StoredMetadata },
    /// Let the local Redis log in only to a master with this stream, if that master has the replication
    /// fence, and before any later order is executed. With `None`, it may log in to any master (rule 2.15).
    ApproveStream { run_id: RunId, stream: Option<ReplId> },
    /// With `--persistence`: change the volume of this Redis process. [`VolumeInput::Done`] with
    /// `id` follows.
    Volume { id: u64, run_id: RunId, order: VolumeOrder },
    /// For `--sync-replicas`: the proxies hold each reply of this master until enough copies have
    /// the preceding writes, and put this epoch into their markers. With `None`, replies do not
    /// wait.
    AwaitCopies(Option<(Epoch, Master)>),
    /// Enough copies have everything that was written before the marker with this number.
    MarkerConfirmed(u64),
    /// Ask the watched master whether the sidecar of `node` is connected to it.
    /// [`Input::SidecarChecked`] follows.
    CheckSidecar { addr: RedisAddr, node: NodeId },
    /// The proxies forward neither requests nor replies after this time on the boot-time clock;
    /// `None` sets no limit. This action comes before the [`Action::Route`] to which the limit
    /// applies.
    Lease(Option<Time>),
    /// The answer to [`Input::AdminRequest`].
    AdminResponse {
        /// The token of the request.
        token: u64,
        result: AdminResult,
        message: String,
    },
    /// No other node needs this node any more: the process may exit when its clients are gone.
    Exit,
    /// Other nodes need this node again: the process must stay and serve clients until the next
    /// [`Action::Exit`].
    CancelExit,
}

/// Which Redis an order is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Target {
    Local,
    /// The master of [`Action::Watch`], over the connection on which its run id was checked.
    Watched,
}

/// A command that changes the role of a Redis, or whether it accepts writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RedisOrder {
    /// `REPLICAOF 127.0.0.1 1`: Redis keeps its data, receives no more, and serves no replica. A
    /// master that has keys but no backlog gets a backlog first, so that its offset counts (rule
    /// 2.5).
    Detach,
    /// `REPLICAOF NO ONE` and [`RedisOrder::Detach`] in one write. The replica gets a replication
    /// id that no master knows, so its next link begins with a full sync. Refused unless the replica
    /// is attached.
    DetachForFullSync,
    /// `REPLICAOF host port`
    Follow(RedisAddr),
    /// `REPLICAOF NO ONE`
    Promote {
        /// This is the first promotion of an empty Redis. The driver then opens and closes one
        /// `PSYNC ? -1`, which creates the backlog, so that the offset counts every write (rule
        /// 2.5).
        was_empty: bool,
    },
    /// `CLIENT PAUSE ms WRITE`: writes wait, replication continues.
    PauseWrites { ms: u32 },
    /// `CLIENT UNPAUSE`
    ResumeWrites,
    /// Save the copy (`--rescue-dir`), then [`RedisOrder::Detach`]. The writes of a master are
    /// paused first. This may take as long as the save makes progress. A failed save is reported,
    /// and Redis is detached anyway.
    Rescue,
}

impl RedisOrder {
    /// Whether this order makes Redis a master.
    pub fn promotes(self) -> bool {
        matches!(self, RedisOrder::Promote { .. })
    }

    /// Whether Redis keeps its role, master or replica, after this order.
    pub fn preserves_role(self) -> bool {
        matches!(self, RedisOrder::PauseWrites { .. } | RedisOrder::ResumeWrites)
    }
}

/// Where the proxies send clients.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Route {
    /// No master is known, or it must not receive writes now. Clients stay connected, and their
    /// requests are not read.
    Hold,
    /// Forward to this master. After that, nothing is ever sent to a master of an older epoch.
    Forward { epoch: Epoch, master: RedisAddr, run_id: RunId },
    /// Hold the clients of this master, as during a switchover (rule 6): replies pass, no request
    /// is read, and new clients wait. Sessions continue when `Forward` to the same Redis process
    /// returns.
    HoldAtMaster { epoch: Epoch, master: RedisAddr, run_id: RunId },
    /// Answer clients with an error.
    Refuse {
        /// The text after `-MASTERDOWN `.
        reason: String,
    },
}

impl Route {
    /// The run id of the master to which this route leads.
    pub fn run_id(&self) -> Option<RunId> {
        match self {
            Route::Forward { run_id, .. } | Route::HoldAtMaster { run_id, .. } => Some(*run_id),
            Route::Hold | Route::Refuse { .. } => None,
        }
    }
}

/// Which client connections to the previous master may continue on a new route
/// (docs/reference/sessions.md, "Sessions"). A client that may have seen data which the next master
/// does not have is disconnected. Times are on the driver's clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum MovePolicy {
    /// No session may move.
    #[default]
    None,
    /// The master has failed or is unreachable.
    Failover {
        /// A session may move if it received its last reply before this time.
        replied_before: Time,
    },
    /// The master was changed by a switchover.
    Switchover {
        /// A session may move if it received its last reply before this time.
        replied_before: Time,
    },
    /// The next master has everything that the old one had when a switchover demoted it. All
    /// sessions may move, and outstanding replies of the old master may still be delivered.
    Lossless,
}

/// A message that a proxy publishes on the master, for `--sync-replicas`. It is replicated in order
/// with the writes, so a Redis that delivers it has all earlier writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Marker {
    /// The node whose proxy sent the marker.
    pub node: NodeId,
    pub incarnation: Incarnation,
    /// The epoch in which the marker was sent.
    pub epoch: Epoch,
    /// The master to which the marker was sent.
    pub run_id: RunId,
    /// Grows with every marker of this incarnation, or is [`Marker::WITHOUT_WRITES`].
    pub number: u64,
}

impl Marker {
    /// The number of a marker for which no reply waits. It only shows a replica that it is in sync.
    pub const WITHOUT_WRITES: u64 = 0;
}

/// What a node stores in its Redis, so that it still knows it after a restart of the sidecar.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct StoredMetadata {
    /// The newest epoch that the node knew.
    pub epoch: Epoch,
    pub copy: Option<StoredCopy>,
    /// The copy that is about to replace `copy`. Both are stored, because a replica takes the
    /// replication id of its master before it has the data.
    pub next_copy: Option<StoredCopy>,
    /// With `--sync-replicas` only.
    pub sync: Option<StoredSyncState>,
    /// The counter of the copy's [`SiteTakeover`](frame::SiteTakeover).
    pub site_takeovers: u64,
    /// Redis has the data of a restore or an import that did not succeed.
    pub is_abandoned: bool,
}

impl StoredMetadata {
    /// The stored description of the copy that this Redis has now. `copy` goes first, because a replica
    /// that matches both has not received the data of `next_copy` by a full sync.
    pub fn copy_matching(&self, info: &ReplicationInfo) -> Option<StoredCopy> {
        self.copy.into_iter().chain(self.next_copy).find(|copy| info.continues(copy.replid))
    }
}

/// What a restarted sidecar has to know of a copy, to compare it with others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct StoredCopy {
    /// The replication id, by which `INFO` shows that Redis still has this copy. All zeros match
    /// any id, for a promotion that begins a new stream (rule 9.5).
    pub replid: ReplId,
    pub term: Term,
    /// `None` if the lineage was not certain. After two changes of the master, an old copy shares
    /// no replication id with the other copies, and only this field shows that it has the same
    /// lineage.
    pub lineage: Option<LineageId>,
}

/// What `--sync-replicas` needs to know after a restart of the sidecar (rule 8.3).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct StoredSyncState {
    /// The copy may lack acknowledged writes, so it does not count.
    pub lost: bool,
    /// No other copy counts: all other nodes with a Redis have stopped.
    pub only_copy: bool,
    /// How many members with a Redis may be missing, or have lost their copies, when a new epoch
    /// begins.
    pub tolerated_losses: u32,
    /// How many copies besides the master's have every recently acknowledged write.
    pub required_copies: u32,
    /// The master's number of restores and the epoch of the newest write that may be confirmed.
    pub last_write: Term,
}
