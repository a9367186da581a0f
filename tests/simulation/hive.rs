//! A running hive process: its core, and what its driver and its proxies hold.

use std::collections::VecDeque;

use hive_election::{
    Election, Epoch, Incarnation, Input, Leadership, Master, NodeId, NodeRole, RedisAddr,
    RedisOrder, Route, RunId, StoredMetadata, Target,
};

use crate::history::WriteId;
use crate::redis::ClientRequest;
use crate::world::Micros;

/// A running hive process.
pub struct Sidecar {
    pub election: Election,
    pub generation: u32,
    pub me: NodeId,
    pub incarnation: Incarnation,
    pub inbox: VecDeque<Input>,
    pub frozen: bool,
    /// A throttled loop: when it runs again.
    pub wakes_at: Option<Micros>,
    /// A throttled loop: until when it runs unhindered.
    pub runs_until: Micros,
    pub tick_at: Micros,
    /// What its monotonic clock shows beyond virtual time.
    pub clock_offset: u64,
    pub dial_targets: Vec<NodeId>,
    /// What the proxies do, and how often that changed.
    pub route: Route,
    pub route_no: u32,
    /// The newest route confirmed: an older one cannot overtake it.
    pub route_id: u64,
    /// When proxies pass nothing on any more; `None`: there is no lease.
    pub lease_deadline: Option<Micros>,
    /// Until when the proxies go on without a sign of life of the loop.
    pub liveness_deadline: Micros,
    /// Requests of clients, and replies to them, that came while it slept.
    pub queued_requests: u32,
    pub queued_replies: Vec<(ClientRequest, usize, RunId, WriteId)>,
    /// Replies that wait for copies.
    pub sync_waits: crate::markers::SyncWaits,
    /// Orders to the local Redis and to the watched one that have not ended.
    pub orders: [Option<PendingOrder>; 2],
    pub order_no: u32,
    /// `min-replicas-to-write` as it shall be.
    pub pending_min_replicas: Option<(Target, RunId, u32)>,
    /// What the local Redis and the watched one shall keep, and the run of which it was read.
    pub pending_metadata: [Option<(RunId, StoredMetadata)>; 2],
    pub known_run: Option<RunId>,
    /// When it was told to stop.
    pub stopping_since: Option<Micros>,
    /// When it ends, if it may: unless it is needed again before that.
    pub exits_at: Option<Micros>,
    /// For which leadership clients are held for a planned change, and since when.
    pub held_since: Option<(Epoch, Micros)>,
    /// The reason of its newest report.
    pub reported_reason: String,
    /// The lost bytes that it last reported.
    pub reported_lost_bytes: Option<u64>,
    /// The newest leadership that it reported.
    pub reported_leadership: Option<Leadership>,
    /// What its proxies' sessions have seen.
    pub sessions: crate::sessions::SessionTracker,
    pub watch: Option<MasterWatch>,
    pub fence: Option<PendingFence>,
    pub fence_no: u32,
    pub local_silent_since: Option<Micros>,
    /// What was seen of the core after its last step.
    pub observed: ObservedState,
    /// The highest epoch a route of this life went to.
    pub routed_epoch: Epoch,
    /// The highest epoch its newest state stated.
    pub heartbeat_epoch: Epoch,
    /// The number of that frame.
    pub heartbeat_number: u64,
}

/// An order that has not ended.
pub struct PendingOrder {
    pub id: u64,
    pub run_id: RunId,
    pub order: RedisOrder,
    pub order_no: u32,
    /// Host and life of the Redis it goes to; `None`: there is no connection.
    pub process: Option<(usize, u32)>,
    /// The copy to be rescued is saved.
    pub saved: bool,
}

impl Sidecar {
    /// Whether its proxies pass anything on now.
    pub fn can_forward(&self, now: Micros) -> bool {
        !self.frozen && now < self.liveness_deadline && self.has_lease(now)
    }

    /// Whether it holds a lease, or needs none.
    pub fn has_lease(&self, now: Micros) -> bool {
        self.lease_deadline.is_none_or(|until| now < until)
    }

    /// An order that is out and matches.
    pub fn has_pending_order(&self, predicate: impl Fn(&RedisOrder) -> bool) -> bool {
        self.orders.iter().flatten().any(|pending| predicate(&pending.order))
    }
}

/// The connection to the watched master.
pub struct MasterWatch {
    pub master: Master,
    /// The process at its other end, once it was identified.
    pub process: Option<(usize, u32)>,
    pub silent_since: Option<Micros>,
}

pub struct PendingFence {
    pub to: RedisAddr,
    pub process: (usize, u32),
}

/// The core's own account of itself.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct ObservedState {
    pub role: NodeRole,
    pub epoch: Epoch,
    pub leadership: Option<Leadership>,
}
