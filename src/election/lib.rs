//! The election: decides which node may lead, and protects the data. It is a pure function of its
//! inputs.
//!
//! No clock, no socket, no thread and no randomness of its own: everything comes in as an argument.
//! The rules are numbered as in docs/election-rules.md. Where to look:
//!
//! | folder or file | holds |
//! |---|---|
//! | `state` | the parts of the state. Only the file of a part changes its fields |
//! | `facts` | what is known: inputs, the ranking of copies (2), probes (4.3) |
//! | `candidate` | an election, from the start of a node to the new master (2.7, 4.2 to 4.6, 4.9) |
//! | `follow` | following a leader, and losing it (4.1, 4.7) |
//! | `leader` | leading, stepping down, two leaders (4.8, 4.11, 5) |
//! | `switchover` | requests of people, planned changes of the master, stopping, pause mode (6) |
//! | `outputs` | orders to the own Redis (2.8, 2.10, 7), routes, state messages |
//! | `lease`, `members` | `--quorum` and `--members` (8) |
//! | `sync`, `epochs`, `markers` | `--sync-replicas` (8.3) |
//! | `restore` | replacing the data of the hive by a file (2.11) |
//! | `timing` | every duration |
//! | `events` | what people hear of all this |
//!
//! The contract with the driver:
//! 1. Call [`Election::handle`] with one input and the clocks, then execute all actions in their order.
//! 2. Read all input that waits; when none is left and [`Election::deadline`] has come, hand in [`Input::Tick`].
//! 3. Sleep until the next input or the deadline.
//!
//! [`Election::take_events`] returns what people should hear of. The driver has to call it after every turn.
//!
//! An input only records facts; the tick judges them, so that all waiting input is read before any
//! timer is judged (ELECTION 3).

#![no_std]

extern crate alloc;

mod candidate;
mod cause;
mod epochs;
pub mod events;
#[cfg(feature = "testing")]
pub mod examples;
mod facts;
mod follow;
pub mod frame;
mod invariants;
pub mod io;
mod leader;
mod lease;
mod markers;
pub mod members;
mod outputs;
mod restore;
pub mod settings;
mod state;
mod switchover;
mod sync;
mod timing;
mod trouble;
pub mod types;
mod waits;
mod word;

use alloc::vec::Vec;
use core::time::Duration;

pub use cause::Cause;
pub use facts::copies::{copy_state, lost_bytes};
use facts::outside::RedisReachability;
pub use frame::{AdminResult, Frame, Message};
pub use io::{
    Action, AdminRequest, Clocks, DialResult, InitialData, Input, OrderError, RedisOrder,
    RedisState, Target,
};
use leader::reach::ReachTracker;
use lease::Lease;
pub use markers::{Marker, SyncStatus};
pub use members::{Member, Membership, MembershipStatus};
pub use outputs::kept::{StoredCopy, StoredMetadata, StoredSyncState};
pub use outputs::view::{ElectionStatus, PeerState};
pub use settings::*;
pub use state::MAX_ADDRESSES;
use state::{
    ElectionClock, Epochs, EventLog, HeartbeatTracker, HoldState, Inbox, KnownPeers, LocalRedis,
    MarkerAcks, MembershipState, MetadataCache, OrderTracker, PauseState, PeerAddresses,
    PendingSwitchovers, ProbeCache, RemoteCopies, Role, RoleState, RoutingState, SessionTracker,
    StepDownLog, StopState, SyncTracker,
};
pub use sync::SyncState;
use timing::PEER_RETENTION;
pub use timing::{MAX_LATENESS, MAX_PAUSE};
pub use trouble::{BackupFlag, NodeProblem, NodeProblems};
pub use types::*;
pub use waits::{WaitKind, WaitReason};

/// The state of the election on one node.
#[derive(Debug)]
pub struct Election {
    settings: Settings,
    /// Time without the sleeps of this process, and when the next turn is due.
    clock: ElectionClock,

    /// Other nodes: whether they are heard, and their last messages.
    peers: KnownPeers,
    /// The addresses at which nodes may be found.
    addresses: PeerAddresses,
    /// The own settings of `--members`, and settings of other nodes that outvote them (8.2).
    members: MembershipState,
    /// The own Redis and its copy.
    local: LocalRedis,
    /// The texts that nodes store in their Redis (2.6).
    metadata: MetadataCache,
    /// Copies elsewhere: the copy of the watched master, and when any copy was last known.
    remote_copies: RemoteCopies,
    /// Probes of Redis servers, and their answers (4.3).
    probes: ProbeCache,
    /// Whether other nodes can use the own Redis.
    reachability: RedisReachability,
    /// What came in and waits for a turn.
    inbox: Inbox,

    /// The role, the last leadership, and the vote that is out.
    role: RoleState,
    /// The epochs that are known.
    epochs: Epochs,
    /// The leaders that stepped down, and in whose favour.
    step_downs: StepDownLog,
    /// Which follower reaches more nodes, and since when (4.11).
    reach: ReachTracker,
    /// How long the master may accept writes (8).
    lease: Lease,
    /// Which copies count with `--sync-replicas` (8.3).
    sync: SyncTracker,
    /// Which writes these copies have.
    marker_acks: MarkerAcks,

    /// Switchovers that people asked for, until they have a result.
    pending_switchovers: PendingSwitchovers,
    /// For whom clients are held in a switchover, and when the next one may begin.
    hold: HoldState,
    /// Pause mode.
    pause: PauseState,
    /// How far a shutdown is.
    shutdown: StopState,

    /// Where the proxies send clients.
    routing: RoutingState,
    /// What the clients of the proxies can have seen.
    sessions: SessionTracker,
    /// The orders to the own Redis, and their results.
    orders: OrderTracker,
    /// A file that the own Redis loads (2.11).
    restore: Option<restore::PendingRestore>,
    /// What it has loaded, until a leader takes it.
    restored: Option<restore::RestoredCopy>,
    /// With `--restore-from`: no node has a backup (2.13).
    bootstrap_empty: bool,
    /// What was said to other nodes, and what is due.
    heartbeats: HeartbeatTracker,
    /// Events that were not reported yet.
    event_log: EventLog,
    /// What the driver has to do, in this order.
    actions: Vec<Action>,
}

impl Election {
    /// A node that has just started.
    pub fn new(settings: Settings, clocks: Clocks) -> Election {
        let clock = ElectionClock::new(clocks, !settings.ablation.no_gap_counting, settings.seed);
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
            remote_copies: RemoteCopies::new(now),
            sessions: SessionTracker::default(),
            probes: ProbeCache::default(),
            reachability: RedisReachability::default(),
            epochs: Epochs::new(settings.ablation.accepts_any_epoch),
            role: RoleState::new(now, clocks.wall),
            step_downs: StepDownLog::default(),
            routing: RoutingState::new(),
            inbox: Inbox::default(),
            orders: OrderTracker::default(),
            restore: None,
            restored: None,
            bootstrap_empty: false,
            heartbeats: HeartbeatTracker::new(now),
            event_log: EventLog::default(),
            actions: Vec::new(),
            shutdown: StopState::default(),
            pending_switchovers: PendingSwitchovers::default(),
            hold: HoldState::default(),
            pause: PauseState::default(),
            lease: Lease::new(clocks.boot),
            members: MembershipState::new(Membership {
                name: settings.member_name.clone(),
                quorum: settings.quorum,
                members: settings.members.clone(),
            }),
            sync: SyncTracker::new(),
            marker_acks: MarkerAcks::default(),
            reach: ReachTracker::default(),
            clock,
            settings,
        }
    }

    /// Takes one input in. Whatever has to be done is pushed to `out`, in the order to do it.
    pub fn handle(&mut self, clocks: Clocks, input: Input, actions: &mut Vec<Action>) {
        self.clock.advance(clocks);
        match input {
            Input::Tick => {
                self.clock.begin_tick();
                self.tick();
                self.check_invariants();
            }
            // Clients wait for these, and they change nothing: no turn follows.
            Input::Marker { marker, replid } => self.handle_marker(marker, replid),
            Input::Frame(frame) if matches!(frame.message, Message::MarkerAck(_)) => {
                self.handle_marker_ack(*frame);
            }
            input => {
                self.clock.request_tick();
                self.record_input(input);
            }
        }
        let deadline = self.next_deadline();
        self.clock.set_deadline(deadline);
        actions.append(&mut self.actions);
    }

    /// When a tick is wanted, on the driver's clock; at once after an input.
    pub fn deadline(&self) -> Time {
        self.clock.deadline()
    }

    /// The copy of the local Redis, and whether that answers now.
    pub fn local_copy(&self) -> (Option<DataCopy>, bool) {
        (self.local.copy(), self.local.is_responsive())
    }

    /// When the local Redis answered last, on the driver's clock. `None`: not since this process was last suspended for
    /// long. The first answer after that does not count: it may have waited in the socket.
    pub fn redis_answered_at(&self) -> Option<Time> {
        let at = self.local.read_since(self.clock.woke_at())?;
        Some(self.clock.to_raw(at))
    }

    fn tick(&mut self) {
        let mut gap = self.clock.take_gap();
        self.refresh_derived_state();
        self.handle_holds();
        self.handle_admin_requests();
        self.pause_if_handed_over();
        self.refresh_handed_over();
        self.refresh_pause();
        // A turn may end in a role that has something to do at once: three is a leader that resigns,
        // becomes a candidate and follows its successor.
        for _ in 0..3 {
            let before = self.role.kind();
            match self.role.current() {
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
        if self.shutdown.is_requested() {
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
        self.publish_lease();
        self.publish_awaited_master();
        self.send_heartbeat_if_due();
    }

    /// Brings what is derived from the facts up to date.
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

    /// Updates which addresses to connect to, and which nodes are remembered.
    fn refresh_addresses(&mut self, now: Time) {
        let heard: Vec<NodeId> = self
            .peers
            .reachable(now)
            .flat_map(|(_, _, heartbeat)| heartbeat.heard_peers.iter().map(|heard| heard.node))
            .collect();
        self.addresses.record_gossiped(heard.into_iter(), now);
        self.addresses.prune(|node| self.peers.heard(node, now).is_some());
        if let Some(targets) = self.addresses.take_changed_targets() {
            self.actions.push(Action::Dial(targets));
        }
        self.forget_silent_peers(now);
    }

    /// Hives that are gone for good and no longer listed leave the record.
    fn forget_silent_peers(&mut self, now: Time) {
        let gone = self.peers.iter().filter(|(node, peer)| {
            now.since(peer.heard_at) > PEER_RETENTION && !self.addresses.is_target(*node)
        });
        for node in gone.map(|(node, _)| node).collect::<Vec<_>>() {
            self.peers.forget(node);
        }
    }

    fn now(&self) -> Time {
        self.clock.awake()
    }

    /// The leadership that this node follows or leads.
    fn leadership(&self) -> Option<Leadership> {
        self.role.leadership()
    }
}
