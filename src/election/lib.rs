//! The election: decides which node leads and which Redis is the master, so that no failover
//! replaces good data with worse data.
//!
//! It is a pure state machine. It has no clock, socket, thread or randomness of its own, so the
//! simulator can replay every run from a seed. "ELECTION 4.5", or "(rule 4.5)" in this crate, cites
//! a rule of docs/internals/election-rules.md.
//!
//! # Driving it
//!
//! The *driver* is the code that calls the election: the sidecar's event loop, or the simulator.
//!
//! 1. Call [`Election::handle`] with one input and the clocks. Execute all actions in their order,
//!    and call [`Election::take_events`].
//! 2. Repeat that for all input that waits. When none is left and [`Election::deadline`] has come,
//!    pass [`Input::Tick`].
//! 3. Sleep until the next input or the deadline.
//!
//! An input only records facts, and the tick decides. So a node that was busy reads the heartbeats
//! that wait in its sockets before it concludes that a peer is silent (rule 3).
//!
//! # The files
//!
//! Each file outside of `api/` holds a part of the state and the methods of [`Election`] for it.
//!
//! | file | subject |
//! |---|---|
//! | `api/` | inputs, actions, peer messages, settings, events and status; no decisions |
//! | **What a node knows** | |
//! | `timers` | the table of deadlines, the clock, and all fixed durations (3) |
//! | `peers` | the addresses of other nodes, and which nodes are heard |
//! | `local_redis` | the local Redis, its copy, and the metadata stored in it (2.1 to 2.4) |
//! | `remote_redis` | the watched master, probes, and the search for a surviving master (4.3) |
//! | `redis_reachability` | which node can use which Redis, and handing over for that reason (4.11) |
//! | `ranking` | which copy, candidate or leader is better, and lineages (2.4, 2.6) |
//! | `terms` | when a copy gets a newer term (2.4) |
//! | `compat` | the rankings of the released versions, for rolling updates |
//! | **Roles** | |
//! | `role` | the roles and their transitions, epochs, invariants (4, 4.10) |
//! | `startup` | a node that starts, and the first master of an empty hive (4.9, 2.7) |
//! | `follower` | losing and finding a leader (4.1, 4.7) |
//! | `candidate` | campaign, vote request and promotion (4.2, 4.4, 4.6) |
//! | `voter` | answering a vote request (4.5) |
//! | `leader` | leading, stepping down, the acting leader (4.3, 4.8) |
//! | `split_brain` | two leaders decide which of them stays (5) |
//! | **Operations** | |
//! | `admin` | requests of operators, and their answers |
//! | `switchover` | the planned change of the master (6) |
//! | `pause` | pause mode (6) |
//! | `handover` | data that another hive has taken over (2.14) |
//! | `shutdown` | when a stopping node may exit (6) |
//! | `restore` | replacing the data by a backup or an import (2.11 to 2.13) |
//! | **Durability** | |
//! | `quorum` | which nodes count for `--quorum` (8.1, 8.2) |
//! | `lease` | how long a leader with a quorum may accept writes (8) |
//! | `sync_replicas` | `--sync-replicas`: when enough copies have a write (8.3) |
//! | `volume` | `--persistence`: the record on the volume, and the copy that Redis loads from it (9) |
//! | `cold_start` | an election without a running copy, and `start-without` (9.4 to 9.6) |
//! | **Outputs** | |
//! | `reconcile` | which order the local Redis needs (2.8, 2.10) |
//! | `orders` | orders that are under way, and their results (7) |
//! | `min_replicas` | `min-replicas-to-write` of the master |
//! | `proxy_routes` | where the proxies send clients, and which sessions move |
//! | `heartbeat` | what this node sends to its peers |
//! | `report` | events and status, for people |
//!
//! A failover starts in `leader` (the master is lost) or `follower` (the leader is lost). Each node
//! becomes a `candidate` and probes for a surviving master (`remote_redis`). The first one by
//! `ranking` requests votes, each `voter` freezes its copy, and the winner promotes its Redis. Then
//! `proxy_routes` sends the clients to the new master and `reconcile` attaches the replicas.

#![no_std]

extern crate alloc;

/// Whether a test has switched this rule off: `ablated!(self, no_lease)` reads that field of
/// `Ablation`, and `a | b` is true if either rule is off. Without the feature `testing` it is
/// always `false`.
macro_rules! ablated {
    ($owner:expr, $($rule:ident)|+) => {{
        #[cfg(feature = "testing")]
        let ablated = $($owner.ablation.$rule)||+;
        #[cfg(not(feature = "testing"))]
        let ablated = false;
        ablated
    }};
}

mod admin;
mod api;
mod candidate;
mod cold_start;
mod compat;
#[cfg(any(test, feature = "testing"))]
pub mod examples;
mod follower;
mod handover;
mod heartbeat;
mod leader;
mod lease;
mod local_redis;
mod min_replicas;
mod orders;
mod pause;
mod peers;
mod proxy_routes;
mod quorum;
mod ranking;
mod reconcile;
mod redis_reachability;
mod remote_redis;
mod report;
mod restore;
mod role;
mod shutdown;
mod split_brain;
mod startup;
mod switchover;
mod sync_replicas;
mod terms;
mod timers;
mod volume;
mod voter;

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;

use admin::PendingSwitchovers;
pub use api::frame::{AdminResult, BackupOffer, Frame, Message, SyncState};
use api::frame::{Hold, SwitchoverRequest, TransferLeadership};
pub use api::journal_events::Cause;
pub use api::operation::*;
pub use api::settings::*;
pub use api::status::*;
pub use api::types::*;
pub use api::volume::*;
pub use api::{
    Action, AdminRequest, Clocks, DialResult, Input, Marker, MovePolicy, OrderError, RedisOrder,
    RedisState, ReplicationFault, Route, StoredCopy, StoredMetadata, StoredSyncState, Target,
    frame, journal_events, types,
};
use cold_start::ColdStart;
use heartbeat::HeartbeatTracker;
use leader::StepDownLog;
use lease::Lease;
use local_redis::{LocalRedis, MetadataCache};
use orders::OrderTracker;
use pause::PauseState;
pub use peers::MAX_ADDRESSES;
use peers::{KnownPeers, PeerAddresses};
use proxy_routes::{HoldState, RoutingState, SessionTracker};
pub use ranking::{copy_state, lost_bytes};
use redis_reachability::{ReachTracker, RedisReachability};
use remote_redis::{MasterWatch, ProbeCache};
use report::EventLog;
use restore::{Operations, PendingRestore, RestoredCopy};
use role::{Epochs, Role, RoleState};
use shutdown::ShutdownState;
use sync_replicas::{MarkerAcks, SyncTracker};
use timers::ElectionClock;
pub use timers::{MAX_LATENESS, MAX_PAUSE};
use volume::Volume;
use voter::VoteRequestQueue;

/// The state of the election on one node.
#[derive(Debug)]
pub struct Election {
    settings: Settings,
    /// The time without the suspensions of this process, and when the next tick is due.
    clock: ElectionClock,

    peers: KnownPeers,
    addresses: PeerAddresses,
    /// This node's `--member-name`, `--quorum` and `--members`.
    membership: Arc<Membership>,
    /// The `--members` and `--quorum` of the last leader, if they conflict with this node's. This
    /// node counts for no quorum while enough nodes may have those settings to elect a
    /// leader (rule 8.2).
    outvoted_by: Option<Arc<Membership>>,
    local: LocalRedis,
    metadata: MetadataCache,
    watch: MasterWatch,
    /// When this node last knew of a copy anywhere, or started. An empty hive waits
    /// `--bootstrap-timeout` from then on for silent addresses before it elects its first
    /// master (rule 2.7).
    copy_seen_at: Time,
    /// The replication id and offset that each peer last reported in the master's stream. After a
    /// split brain, they show where the data of the two leaders diverged.
    peer_offsets: BTreeMap<NodeId, (ReplId, u64)>,
    probes: ProbeCache,
    reachability: RedisReachability,
    inbox: Inbox,
    vote_requests: VoteRequestQueue,

    role: RoleState,
    epochs: Epochs,
    step_downs: StepDownLog,
    reach: ReachTracker,
    lease: Lease,
    sync: SyncTracker,
    marker_acks: MarkerAcks,
    volume: Volume,
    cold_start: ColdStart,

    pending_switchovers: PendingSwitchovers,
    hold: HoldState,
    pause: PauseState,
    shutdown: ShutdownState,

    routing: RoutingState,
    sessions: SessionTracker,
    orders: OrderTracker,
    /// The file or import that the local Redis is loading (rule 2.11).
    restore: Option<PendingRestore>,
    /// The data that the local Redis has restored, until it is the master.
    restored: Option<RestoredCopy>,
    /// With `--restore-from`: no node has a backup, so the hive may start empty (rule 2.13).
    bootstrap_empty: bool,
    operations: Operations,
    heartbeats: HeartbeatTracker,
    event_log: EventLog,
    /// What the driver has to do after the current input, in this order.
    actions: Vec<Action>,

    #[cfg(feature = "testing")]
    ablation: Ablation,
}

/// Messages and requests that wait for the next tick.
#[derive(Debug, Default)]
struct Inbox {
    /// Each transfer with its sender, and the number of the newest frame of this node that the
    /// sender had received. The inherited lease counts from the send time of that frame.
    transfers: Vec<(NodeId, TransferLeadership, Option<u64>)>,
    holds: Vec<(NodeId, Hold)>,
    switchover_requests: Vec<(NodeId, SwitchoverRequest)>,
    admin_requests: Vec<(u64, AdminRequest)>,
}

impl Election {
    /// A node that has just started.
    pub fn new(settings: Settings, clocks: Clocks) -> Election {
        let clock = ElectionClock::new(clocks, settings.seed);
        let now = clock.awake();
        Election {
            peers: KnownPeers::new(settings.me, settings.incarnation, settings.peer_timeout),
            addresses: PeerAddresses::new(
                settings.me,
                &settings.fixed_peers,
                settings.uses_dns,
                now,
            ),
            local: LocalRedis::default(),
            metadata: MetadataCache::default(),
            watch: MasterWatch::default(),
            copy_seen_at: now,
            peer_offsets: BTreeMap::new(),
            sessions: SessionTracker::default(),
            probes: ProbeCache::default(),
            reachability: RedisReachability::default(),
            epochs: Epochs::default(),
            role: RoleState::new(now, clocks.wall),
            step_downs: StepDownLog::default(),
            routing: RoutingState::new(),
            inbox: Inbox::default(),
            vote_requests: VoteRequestQueue::default(),
            orders: OrderTracker::default(),
            restore: None,
            restored: None,
            bootstrap_empty: false,
            operations: Operations::default(),
            heartbeats: HeartbeatTracker::new(now),
            event_log: EventLog::default(),
            actions: Vec::new(),
            shutdown: ShutdownState::default(),
            pending_switchovers: PendingSwitchovers::default(),
            hold: HoldState::default(),
            pause: PauseState::default(),
            lease: Lease::new(clocks.boot),
            outvoted_by: None,
            membership: Arc::new(Membership {
                name: settings.member_name.clone(),
                quorum: settings.quorum,
                members: settings.members.clone(),
            }),
            sync: SyncTracker::new(),
            marker_acks: MarkerAcks::default(),
            volume: Volume::default(),
            cold_start: ColdStart::default(),
            reach: ReachTracker::default(),
            clock,
            settings,
            #[cfg(feature = "testing")]
            ablation: Ablation::default(),
        }
    }

    /// The same node with some rules switched off.
    #[cfg(feature = "testing")]
    #[must_use]
    pub fn with_ablation(mut self, ablation: Ablation) -> Election {
        (self.ablation, self.clock.ablation, self.epochs.ablation) = (ablation, ablation, ablation);
        self
    }

    /// Handles one input, and appends what the driver has to do to `actions`, in the order in which
    /// to do it.
    pub fn handle(&mut self, clocks: Clocks, input: Input, actions: &mut Vec<Action>) {
        self.clock.advance(clocks);
        match input {
            Input::Tick => {
                self.clock.tick_requested = false;
                self.tick();
                self.check_invariants();
            }
            // With `--sync-replicas`, replies to clients wait for markers and their
            // acknowledgements, so these two inputs are handled at once, without a tick.
            Input::Marker { marker, position } => self.record_marker(marker, position),
            Input::Frame(frame) if matches!(frame.message, Message::MarkerAck(_)) => {
                self.handle_marker_ack(*frame);
            }
            input => {
                self.clock.tick_requested = true;
                self.record_input(input);
            }
        }
        let deadline = self.next_deadline();
        self.clock.set_deadline(deadline);
        actions.append(&mut self.actions);
    }

    /// When the next [`Input::Tick`] is due, on the driver's clock. After most inputs that is at
    /// once.
    pub fn deadline(&self) -> Time {
        self.clock.deadline()
    }

    /// The copy in the local Redis, and whether that Redis answers now.
    pub fn local_copy(&self) -> (Option<DataCopy>, bool) {
        (self.local.copy(), self.local.responsive)
    }

    /// When the local Redis last answered, on the driver's clock. `None` if it has not answered
    /// since this process was last suspended for long. The first answer after a suspension does not
    /// count, because it may have waited in the socket.
    pub fn redis_answered_at(&self) -> Option<Time> {
        let at = self.local.read_since(self.clock.woke_at)?;
        Some(self.clock.to_raw(at))
    }

    // --- The tick ---

    /// Makes all decisions: updates the derived state, lets the role act, and then brings Redis,
    /// the proxies and the peers up to date.
    fn tick(&mut self) {
        let mut gap = self.clock.take_gap();
        self.refresh_derived_state();
        self.handle_holds();
        self.handle_admin_requests();
        self.refresh_handover();
        self.refresh_pause();
        // A new role may have something to do at once. Three rounds cover the longest chain: a
        // leader steps down, is a candidate, and follows its successor.
        for _ in 0..3 {
            let before = self.role.kind();
            match &self.role.current {
                Role::Starting => self.tick_starting(),
                Role::Candidate(_) => self.tick_candidate(gap),
                Role::Following(_) => self.tick_follower(gap),
                Role::Leading(_) => self.tick_leader(gap),
            }
            if self.role.kind() == before {
                break;
            }
            gap = Duration::ZERO;
        }
        if self.shutdown.requested {
            self.tick_shutdown();
        }
        self.handle_transfers();
        self.report_lost_bytes();
        self.report_leaderless();
        self.handle_vote_requests();
        self.advance_vote();
        self.probe_peer_redis();
        self.reconcile();
        self.store_metadata();
        self.refresh_record();
        self.finish_start_without();
        self.publish_lease();
        self.publish_awaited_master();
        self.send_heartbeat_if_due();
    }

    /// Updates everything that follows from the recorded inputs, before the role decides.
    fn refresh_derived_state(&mut self) {
        let now = self.now();
        if self.addresses.begin_refresh(now) {
            self.refresh_addresses(now);
        }
        self.step_downs.expire(self.pause.is_on(), now);
        self.refresh_members();
        self.refresh_restore();
        self.refresh_copy(now);
        self.refresh_term(now);
        self.refresh_sync();
        self.refresh_reachability();
    }

    // --- Inputs ---

    /// Records an input for the next tick, without deciding anything.
    fn record_input(&mut self, input: Input) {
        let now = self.now();
        match input {
            Input::Tick => {}
            Input::DnsResolved(addresses) => self.record_dns(&addresses, true, now),
            Input::DnsPartiallyResolved(addresses) => self.record_dns(&addresses, false, now),
            Input::DnsFailed => {}
            Input::DialResult { addr, result } => self.record_dial(addr, result, now),
            Input::LinkDown { node, incarnation } => self.peers.record_link_down(node, incarnation),
            Input::Frame(frame) => self.record_frame(*frame, now),
            Input::LocalRedis(state) => self.record_local_state(state, now),
            Input::WatchedMaster { addr, state } => self.record_watched_state(addr, state, now),
            Input::ProbeResult { addr, state } => self.record_probe_result(addr, state, now),
            Input::ReplicationFault(fault) => self.local.fault = Some(fault),
            Input::ReplicationAccess { run_id, allowed } => {
                self.reachability.record_replication_access(run_id, allowed)
            }
            Input::MetadataRead { run_id, metadata, is_local } => {
                self.record_metadata(run_id, metadata, is_local)
            }
            Input::RouteConfirmed { id } => self.record_route_confirmed(id, now),
            Input::OrderDone { id, result } => self.record_order_done(id, result, now),
            Input::SidecarChecked { addr, run_id, has_sidecar, .. } => {
                self.record_sidecar_check(addr, run_id, has_sidecar)
            }
            Input::Marker { .. } => {}
            Input::Volume(input) => self.record_volume_input(input, now),
            Input::AdminRequest { token, request } => {
                self.inbox.admin_requests.push((token, request))
            }
            Input::Stop => self.shutdown.requested = true,
        }
    }

    fn record_frame(&mut self, mut frame: Frame, now: Time) {
        if !ablated!(self, no_terms) {
            frame.message.merge_terms();
        }
        if !self.peers.accept(&frame, now) {
            return;
        }
        let from = frame.node;
        frame.message.merge_stored_rank(self.peers.heartbeat(from, now));
        self.extend_leader_lease(from);
        match frame.message {
            Message::Heartbeat(heartbeat) => {
                self.epochs.observe(heartbeat.epoch);
                if heartbeat.wants_reply {
                    self.heartbeats.send_requested = true;
                }
                if let Some(voted_for) =
                    heartbeat.voted_for.filter(|voted_for| voted_for.candidate == from)
                {
                    self.event_log.transfer_target = Some((from, voted_for.epoch));
                }
                self.record_pause(from, &heartbeat);
                self.record_leader_lease(from, frame.incarnation, &heartbeat);
                if let Some(copy) = &heartbeat.copy {
                    self.sessions.record_if_demoted(&copy.info);
                }
                for step_down in &heartbeat.step_downs {
                    self.record_step_down(*step_down, now);
                }
            }
            Message::VoteRequest(request) => {
                self.epochs.observe(request.epoch);
                if let Some(candidate) = self.role.candidate_mut() {
                    candidate.record_vote_request(from, now);
                }
                self.vote_requests.push(from, request, now);
            }
            Message::Vote(vote) => self.record_vote(from, vote),
            Message::VoteRefusal(refusal) => self.record_vote_refusal(from, refusal),
            Message::VoteRequestWithdrawal(withdrawal) => {
                self.record_vote_withdrawal(from, withdrawal)
            }
            Message::TransferLeadership(transfer) => {
                // The inherited lease counts from the newest frame of this node that the sender has
                // confirmed. Read that number now: a later heartbeat would confirm a newer frame,
                // and make the lease too long.
                let heartbeat = self.peers.heartbeat(from, now);
                let acked_seq = heartbeat.and_then(|heartbeat| self.peers.acked_seq(heartbeat));
                self.inbox.transfers.push((from, transfer, acked_seq));
            }
            Message::Hold(hold) => self.inbox.holds.push((from, hold)),
            Message::Held(held) => self.record_held(from, held.epoch),
            Message::SwitchoverRequest(request) => {
                self.inbox.switchover_requests.push((from, request))
            }
            Message::SwitchoverResponse(response) => {
                self.pending_switchovers.record_result(
                    from,
                    Some(response.epoch),
                    response.result,
                    &response.reason,
                );
            }
            Message::MarkerAck(_) => {}
        }
    }

    /// The current time on a clock that does not advance while this process is suspended.
    fn now(&self) -> Time {
        self.clock.awake()
    }

    /// The leadership that this node follows or leads.
    fn leadership(&self) -> Option<Leadership> {
        self.role.leadership()
    }
}
