//! The types that the election exchanges with its driver. They contain no decisions, and import
//! nothing from the rest of the crate.
//!
//! This file holds what goes in ([`Input`]) and what comes out ([`Action`]).

pub mod events;
pub mod frame;
pub mod settings;
pub mod status;
pub mod types;

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::IpAddr;
use core::time::Duration;

use frame::{AdminResult, Frame};
use types::{
    Epoch, Incarnation, LineageId, Master, NodeId, RedisAddr, ReplId, ReplicationInfo, RunId, Term,
    Time, WallTime,
};

/// Declares an enum with the word of each variant in JSON, metrics and the journal.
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
            /// All of them, each at the place that is its number.
            pub const ALL: [$name; [$($word),+].len()] = [$($name::$variant),+];

            /// The word for it.
            pub fn as_str(self) -> &'static str {
                match self {
                    $($name::$variant => $word,)+
                }
            }
        }
    };
}

/// One input with the clocks at its arrival.
#[derive(Clone, Copy, Debug)]
pub struct Clocks {
    /// Monotonic; may stand still while the machine sleeps.
    pub now: Time,
    /// `CLOCK_BOOTTIME`, microseconds: runs through every sleep. Leases (ELECTION 8) count in it.
    pub boot: Time,
    /// Wall clock.
    pub wall: WallTime,
}

/// Something that happened. An input only records facts; [`Input::Tick`] decides.
#[derive(Clone, Debug, PartialEq)]
pub enum Input {
    /// The deadline has come and no other input is waiting.
    Tick,
    /// DNS answered every question: these are the addresses (with the peer port) it lists.
    DnsResolved(Vec<NodeId>),
    /// One address family answered, the other failed: only additions can be believed.
    DnsPartiallyResolved(Vec<NodeId>),
    /// SERVFAIL, timeout, NXDOMAIN or an empty answer: no information.
    DnsFailed,
    /// An attempt to reach the peer port of an address ended so.
    DialResult {
        /// The address dialled.
        addr: NodeId,
        /// How it ended.
        result: DialResult,
    },
    /// The last connection to this node has closed. A new one was started at once; `Dialled`
    /// reports its result.
    LinkDown {
        /// The other node.
        node: NodeId,
        /// Which run of it.
        incarnation: Incarnation,
    },
    /// A frame came in.
    Frame(Box<Frame>),
    /// What the connection to the local Redis says: at every change, and every heartbeat.
    LocalRedis(RedisState),
    /// What the identified connection to the watched master says: at every change, and every other heartbeat.
    WatchedMaster {
        /// The master watched.
        addr: RedisAddr,
        /// What is seen there.
        state: RedisState,
    },
    /// The answer to [`Action::Probe`].
    ProbeResult {
        /// The address asked.
        addr: RedisAddr,
        /// What is there.
        state: RedisState,
    },
    /// Whether the local Redis lets the user of the nodes replicate. It is assumed to, until this says otherwise.
    ReplicationAccess {
        /// The run that was tested.
        run_id: RunId,
        /// Replicas can copy from it.
        allowed: bool,
    },
    /// What a Redis keeps for its node: comes before the first [`RedisState::Up`] of that run, and from
    /// the local one again when it has executed an [`Action::StoreMetadata`] with [`MetadataRead::sync`].
    MetadataRead {
        /// The run that answered.
        run_id: RunId,
        /// What it keeps, if anything of this run.
        metadata: Option<StoredMetadata>,
        /// It is the local one.
        is_local: bool,
    },
    /// All proxy threads have confirmed this route: none forwards by an older one.
    RouteConfirmed {
        /// The number given with [`Action::Route`].
        id: u64,
    },
    /// An order has ended.
    OrderDone {
        /// The number given with [`Action::Redis`].
        id: u64,
        /// The copy state that was read after the order on the same connection, or an error.
        result: Result<ReplicationInfo, OrderError>,
    },
    /// The answer to [`Action::CheckSidecar`]; none comes while that Redis does not answer.
    SidecarChecked {
        /// The master asked.
        addr: RedisAddr,
        /// The run that answered.
        run_id: RunId,
        /// The node in question.
        node: NodeId,
        /// Whether it has a connection to that Redis.
        has_sidecar: bool,
    },
    /// The local Redis has passed on a marker.
    Marker {
        /// What it says.
        marker: Marker,
        /// The replication id of the local Redis, read after that.
        replid: ReplId,
    },
    /// A person asks for something; [`Action::AdminResponse`] with `token` follows, at the latest after ten seconds
    /// (except for [`AdminRequest::Restore`] and [`AdminRequest::Import`]).
    AdminRequest {
        /// Returned with the answer.
        token: u64,
        /// What.
        request: AdminRequest,
    },
    /// SIGTERM or SIGINT.
    Stop,
}

/// How a dial to a peer port ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DialResult {
    /// A node of this hive answered. This is the address by which it identifies itself.
    Node {
        /// Its identity.
        node: NodeId,
        /// Which run of it.
        incarnation: Incarnation,
    },
    /// It is this node itself.
    Myself,
    /// The connection was refused.
    Refused,
    /// No answer in time.
    Silent,
    /// Something accepted the connection, but it is not a node of this hive and protocol.
    Foreign,
}

/// What a connection to a Redis says.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RedisState {
    /// It answered `INFO`.
    Up(ReplicationInfo),
    /// It answered `-BUSY` (or `-LOADING` to `INFO`): it is alive, and the last copy state stays
    /// valid.
    Busy,
    /// It accepts connections (or the old one stays open) and does not answer within the deadline.
    Silent,
    /// A new connection was refused.
    Gone,
    /// It answers and is of no use: wrong password, no Redis, a Cluster node, older than 6.2.
    Unusable,
}

/// Why an order did not succeed. The role is read again before anything else is decided.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OrderError {
    /// The Redis has another run id than the order was meant for. Nothing was done.
    OtherRun,
    /// The connection broke or a new one is refused. Whether the order was executed is unknown.
    Gone,
    /// No answer by the order's deadline; the connection was reset. Whether it was executed is unknown.
    Silent,
    /// Redis refused it with this error. Nothing was done.
    Refused(String),
}

/// A request that a person may send to any node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AdminRequest {
    /// A planned change of the master.
    Switchover {
        /// The node with this address, or the best one.
        to: Option<IpAddr>,
    },
    /// Observe, do not fail over.
    Pause {
        /// The pause ends by itself after this time, at most [`MAX_PAUSE`](crate::PAUSE_MAX).
        duration: Option<Duration>,
    },
    /// End a pause; refused if another hive has taken over the data of this one.
    Resume,
    /// The same, not refused.
    ForceResume,
    /// Replace the data of the hive (2.11): the local Redis receives a file from this address. The answer comes when
    /// it has the data, or loading has failed.
    Restore {
        /// At [`RedisAddr::LOADER_IP`].
        from: RedisAddr,
        /// The replication id that the data gets.
        replid: ReplId,
    },
    /// A hive that has no copy begins (2.13).
    Bootstrap(InitialData),
    /// No file is sent any longer.
    EndRestore,
    /// As [`AdminRequest::Restore`], but the data comes from a server outside of the hive, and keeps changing until
    /// [`AdminRequest::Cutover`].
    Import {
        /// At [`RedisAddr::LOADER_IP`].
        from: RedisAddr,
    },
    /// Only ask whether [`AdminRequest::Import`] would be accepted.
    CheckImport,
    /// The local Redis has all data of that server, which accepts no more writes.
    Cutover {
        /// The replication id of the data.
        replid: ReplId,
        /// Only ask whether that would be accepted.
        dry_run: bool,
    },
}

/// With which data a hive begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InitialData {
    /// A backup, as in [`AdminRequest::Restore`].
    Backup {
        /// Where the local Redis receives it.
        from: RedisAddr,
        /// The replication id that the data gets.
        replid: ReplId,
    },
    /// The keys that the local Redis has loaded from its disk.
    Disk,
    /// None.
    Empty,
}

/// What the driver must do, in order.
#[derive(Clone, Debug, PartialEq, Hash)]
pub enum Action {
    /// Send one message to every linked peer.
    Broadcast(Frame),
    /// Send to one peer. Dropped if there is no connection.
    Send {
        /// The receiver.
        to: NodeId,
        /// What.
        frame: Frame,
    },
    /// The addresses to keep links to. Links to others are left to their owners.
    Dial(Vec<NodeId>),
    /// Resolve the service now.
    Resolve,
    /// Set the route of all proxies; [`Input::RouteConfirmed`] with `id` follows when every thread has it.
    Route {
        /// Returned with the confirmation.
        id: u64,
        /// The route.
        route: Route,
        /// Which sessions of the master before live on under it.
        move_policy: MovePolicy,
    },
    /// An order for a Redis. Supersedes an order still out at the same one, whose connection is reset.
    /// Repeated while Redis is busy or loading. [`Input::OrderDone`] with `id` follows unless superseded.
    Redis {
        /// Returned with the outcome.
        id: u64,
        /// Which one.
        target: Target,
        /// The run it is meant for.
        run_id: RunId,
        /// What.
        order: RedisOrder,
    },
    /// Keep an identified connection to this master, and to no other ([`Input::WatchedMaster`]).
    Watch(Option<Master>),
    /// Send the watched master `REPLICAOF to` over its identified connection and leave it standing
    /// there, unanswered if need be, until [`Action::LiftFence`].
    Fence {
        /// The master that is fenced off.
        master: Master,
        /// The master it shall follow.
        to: RedisAddr,
    },
    /// Give up standing fences, by reset.
    LiftFence,
    /// Probe the Redis at this address. [`Input::ProbeResult`] follows within the election timeout.
    Probe(RedisAddr),
    /// Set `min-replicas-to-write` of a master, and repeat it until that run has taken it. The
    /// newest number counts.
    SetMinReplicas {
        /// Which Redis.
        target: Target,
        /// The run it is meant for.
        run_id: RunId,
        /// The number.
        replicas: u32,
    },
    /// Let a Redis keep this for its node, before any later order is executed there. The newest counts.
    StoreMetadata {
        /// Which Redis.
        target: Target,
        /// The run it is meant for.
        run_id: RunId,
        /// What.
        metadata: StoredMetadata,
    },
    /// Replies of this master wait until enough copies have what was written before them, and markers name
    /// this epoch; `None`: they do not wait.
    AwaitCopies(Option<(Epoch, Master)>),
    /// Enough copies have everything that was written before the marker with this number.
    MarkerConfirmed(u64),
    /// Ask the watched master whether this node is connected to it. [`Input::SidecarChecked`] follows.
    CheckSidecar {
        /// The master.
        addr: RedisAddr,
        /// The node.
        node: NodeId,
    },
    /// From now on nothing is passed on by the proxies, in either direction, after this moment on the
    /// boot-time clock; `None`: no lease. Comes before the route that it is for.
    Lease(Option<Time>),
    /// The answer to [`Input::AdminRequest`].
    AdminResponse {
        /// Given with the question.
        token: u64,
        /// What became of it.
        result: AdminResult,
        /// In words, for people.
        message: String,
    },
    /// No other node needs this one: the process may exit when its clients are gone.
    Exit,
    /// Other nodes need this one again: the process must stay and serve clients until the next [`Action::Exit`].
    CancelExit,
}

/// Which Redis an order is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Target {
    /// The local one.
    Local,
    /// The watched master, over the identified connection.
    Watched,
}

/// An order to a Redis.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RedisOrder {
    /// `REPLICAOF 127.0.0.1 1`. A master that has keys and no backlog gets its backlog first (2.5).
    Detach,
    /// `REPLICAOF host port`
    Follow(RedisAddr),
    /// `REPLICAOF NO ONE`; then, if the copy was blank, one `PSYNC ? -1` is opened and closed (2.5).
    Promote {
        /// First promotion of a blank Redis.
        was_empty: bool,
    },
    /// `CLIENT PAUSE ms WRITE`: writes wait, replication continues.
    PauseWrites {
        /// For how long, in milliseconds.
        ms: u32,
    },
    /// `CLIENT UNPAUSE`
    ResumeWrites,
    /// Save the copy (`--rescue-dir`), then [`RedisOrder::Detach`]. The writes of a master are paused
    /// first. This may take as long as the save makes progress. A failed save is reported, and
    /// Redis is detached anyway.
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
    /// No master is known, or it must not be written to now: keep clients, read nothing from them.
    Hold,
    /// To this master, in this epoch. Nothing is ever sent to a master of an older epoch.
    Forward {
        /// The leadership's number.
        epoch: Epoch,
        /// The master's address.
        master: RedisAddr,
        /// The master's run.
        run_id: RunId,
    },
    /// The same master during a switchover (ELECTION 6): replies pass, no request is read, and new
    /// clients wait. Sessions stay, and continue when `Forward` to the same run returns.
    Held {
        /// The leadership's number.
        epoch: Epoch,
        /// The master's address.
        master: RedisAddr,
        /// The master's run.
        run_id: RunId,
    },
    /// Turn clients away with this reason.
    Refuse {
        /// Goes to the client behind `-MASTERDOWN `.
        reason: String,
    },
}

impl Route {
    /// The run of the master it leads to.
    pub fn run_id(&self) -> Option<RunId> {
        match self {
            Route::Forward { run_id, .. } | Route::Held { run_id, .. } => Some(*run_id),
            Route::Hold | Route::Refuse { .. } => None,
        }
    }
}

/// Which client connections to the previous master may continue on a new route (docs/endpoints.md,
/// "Sessions"). A client that may have seen data which the next master does not have is
/// disconnected. Times are on the driver's clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum MovePolicy {
    /// None.
    #[default]
    None,
    /// The master failed, or is lost from sight.
    Failover {
        /// Those whose last reply was passed on before this.
        replied_before: Time,
    },
    /// The master was changed as planned.
    Switchover {
        /// Those whose last reply was passed on before this.
        replied_before: Time,
    },
    /// The same, and the next master has all that the old one had when it was demoted: replies of the old one may still
    /// be passed on.
    Lossless,
}

/// A message in the stream of a master. A copy from which it is read has all earlier writes of that master.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Marker {
    /// The node whose proxy sent it.
    pub node: NodeId,
    /// Which run of it.
    pub incarnation: Incarnation,
    /// The leadership that it was sent under.
    pub epoch: Epoch,
    /// The Redis that it was sent to.
    pub run_id: RunId,
    /// Grows with every marker of this incarnation.
    pub number: u64,
}

/// The text that a node stores in its Redis.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct StoredMetadata {
    /// The newest epoch that the node knew.
    pub epoch: Epoch,
    /// Its copy.
    pub copy: Option<StoredCopy>,
    /// The copy that may replace it. A replica takes the id of its master before it has the data.
    pub next_copy: Option<StoredCopy>,
    /// With `--sync-replicas` only.
    pub sync: Option<StoredSyncState>,
}

impl StoredMetadata {
    /// What the text says about the copy that this Redis has now. Its term is the older one, if both may be meant.
    pub(crate) fn copy_matching(&self, info: &ReplicationInfo) -> Option<StoredCopy> {
        let matches_replid =
            |id: ReplId| !id.is_none() && [info.replid, info.replid2].contains(&id);
        let both = [self.copy, self.next_copy].into_iter().flatten();
        both.filter(|copy| matches_replid(copy.replid)).min_by_key(|copy| copy.term)
    }
}

/// What a restarted sidecar has to know of a copy, to compare it with others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct StoredCopy {
    /// Its replication id, by which Redis shows that it still has this copy.
    pub replid: ReplId,
    /// Its term.
    pub term: Term,
    /// Its lineage. After two changes of the master no other node has a replication id in common with an old copy, so
    /// nothing else shows that both are of one lineage. `None`: it was not certain.
    pub lineage: Option<LineageId>,
}

/// What `--sync-replicas` needs to know after a restart of the sidecar (8.3).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct StoredSyncState {
    /// The copy does not count.
    pub lost: bool,
    /// No other copy counts: all other nodes with a Redis have stopped.
    pub only_copy: bool,
    /// As in [`crate::SyncState`].
    pub tolerated_losses: u32,
    /// As in [`crate::SyncState`].
    pub required_copies: u32,
}
