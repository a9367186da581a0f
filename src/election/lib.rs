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
//! # The layers
//!
//! Calls only go down, and only the first four layers have methods of [`Election`].
//!
//! | layer | files | may |
//! |---|---|---|
//! | the tick | this file | record inputs, and call the layers below in their order |
//! | role changes | `roles/role_change.rs` | change the role |
//! | roles and operations | `roles`, `operations` | change their state and the facts, and return a `RoleChange` |
//! | outputs | `outputs` | read that state, and emit actions |
//! | rules | `rules` | read the facts, and keep private state |
//! | facts | `facts` | record inputs, and derive what follows from them |
//!
//! The inputs, actions, peer messages, settings, events and status are in the crate
//! `hive-election-api`. `timers` has all fixed durations.
//!
//! A failover starts in `roles::leader` (the master is lost) or `roles::follower` (the leader is
//! lost). Each node becomes a `candidate` and probes for a `surviving_master`. The first one by
//! `ranking` requests votes, each `voter` freezes its copy, and the winner promotes its Redis. Then
//! `proxy_routes` sends the clients to the new master and `reconcile` attaches the replicas.

#![no_std]

extern crate alloc;

/// Whether a test has switched this rule off: `ablated!(facts, no_lease)` reads that field of
/// `Ablation`, and `a | b` is true if either rule is off. Without the feature `testing` it is
/// always `false`.
macro_rules! ablated {
    ($owner:expr, $($rule:ident)|+) => {{
        let _ = $owner;
        #[cfg(feature = "testing")]
        let ablated = $($owner.ablation().$rule)||+;
        #[cfg(not(feature = "testing"))]
        let ablated = false;
        ablated
    }};
}

mod facts;
mod operations;
mod outputs;
mod roles;
mod rules;
#[cfg(test)]
mod safety_tests;
mod timers;

use alloc::vec::Vec;
use core::mem;
use core::time::Duration;

use crate::facts::Facts;
use crate::frame::{Hold, SwitchoverRequest, SwitchoverResponse, TransferLeadership};
use crate::journal_events::EventKind;
use crate::operations::admin::PendingSwitchovers;
use crate::operations::restore::Operations;
use crate::operations::shutdown::ShutdownState;
use crate::operations::start_without::StartRequest;
use crate::outputs::heartbeat::HeartbeatTracker;
use crate::outputs::proxy_routes::{HoldState, RoutingState, SessionTracker};
use crate::outputs::report::EventLog;
use crate::roles::role::Role;
use crate::roles::role_change::RoleChange;
use crate::roles::split_brain::PeerOffsets;
use crate::roles::voter::Voter;
use crate::rules::CountEvent;
use crate::rules::{
    FailoverBackoff, HistoryTracker, Lease, MarkerAcks, MinReplicas, PauseState, ReachTracker,
    Recorder, ReplicationLinks, RescueState, SyncReplicas, stored_copy,
};
pub use hive_election_api::*;

/// The reasons that leave the election only as texts. With these names, the simulator recognises them in
/// any wording.
#[cfg(feature = "testing")]
pub mod reasons {
    pub use crate::operations::restore::LATE_MESSAGE;
    pub use crate::rules::cold_start::StartObstacle;
    pub use crate::rules::master_move::CANNOT_CONFIRM_MESSAGE;
    pub use crate::rules::pause::PAUSED_MESSAGE;
}

/// The state of the election on one node.
#[derive(Debug)]
pub struct Election {
    facts: Facts,

    // The rules that have state.
    lease: Lease,
    sync: SyncReplicas,
    marker_acks: MarkerAcks,
    recorder: Recorder,
    rescue: RescueState,
    pause: PauseState,
    reach: ReachTracker,
    links: ReplicationLinks,
    min_replicas: MinReplicas,
    backoff: FailoverBackoff,
    history: HistoryTracker,

    // The roles and operations.
    inbox: Inbox,
    role: Role,
    voter: Voter,
    peer_offsets: PeerOffsets,
    pending_switchovers: PendingSwitchovers,
    start_request: Option<StartRequest>,
    operations: Operations,
    shutdown: ShutdownState,

    // The outputs.
    routing: RoutingState,
    hold: HoldState,
    sessions: SessionTracker,
    heartbeats: HeartbeatTracker,
    event_log: EventLog,
    /// What the driver has to do after the current input, in this order.
    actions: Vec<Action>,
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
        Election {
            facts: Facts::new(settings, clocks),
            lease: Lease::new(clocks.boot),
            sync: SyncReplicas::default(),
            marker_acks: MarkerAcks::default(),
            recorder: Recorder::default(),
            rescue: RescueState::default(),
            pause: PauseState::default(),
            reach: ReachTracker::default(),
            links: ReplicationLinks::default(),
            min_replicas: MinReplicas::default(),
            backoff: FailoverBackoff::default(),
            history: HistoryTracker::default(),
            inbox: Inbox::default(),
            role: Role::Starting,
            voter: Voter::default(),
            peer_offsets: PeerOffsets::default(),
            pending_switchovers: PendingSwitchovers::default(),
            start_request: None,
            operations: Operations::default(),
            shutdown: ShutdownState::default(),
            routing: RoutingState::new(),
            hold: HoldState::default(),
            sessions: SessionTracker::default(),
            heartbeats: HeartbeatTracker::new(clocks.now),
            event_log: EventLog::default(),
            actions: Vec::new(),
        }
    }

    /// Gives a node that has just started the history that its volume has kept.
    pub fn recall_history(&mut self, history: DataSetHistory) {
        self.history.recall(history);
    }

    /// The same node with some rules switched off.
    #[cfg(feature = "testing")]
    #[must_use]
    pub fn with_ablation(mut self, ablation: Ablation) -> Election {
        self.facts.ablate(ablation);
        self
    }

    /// Whether this node would win an election with the copy `own`, if just these nodes voted, with
    /// these copies, and `others` more without a copy. The simulator tries all elections in this way.
    #[cfg(feature = "testing")]
    pub fn could_win(&self, own: DataCopy, votes: &[(&Election, DataCopy)], others: usize) -> bool {
        let voters = votes.iter().map(|(it, _)| *it).chain([self]);
        let copies = votes.iter().map(|(_, copy)| *copy).chain([own]);
        1 + votes.len() + others >= self.facts.settings.quorum as usize
            && self.sync.are_enough(&self.facts, voters.map(|it| (&it.sync, &it.facts)))
            && rules::ranking::ranks_first(&self.facts, &own, copies.collect())
    }

    /// Handles one input, and appends what the driver has to do to `actions`, in the order in which
    /// to do it.
    pub fn handle(&mut self, clocks: Clocks, input: Input, actions: &mut Vec<Action>) {
        self.facts.clock.advance(clocks);
        match input {
            Input::Tick => {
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
                self.facts.clock.request_tick();
                self.record_input(input);
            }
        }
        let deadline = self.next_deadline();
        self.facts.clock.set_deadline(deadline);
        actions.append(&mut self.actions);
    }

    /// When the next [`Input::Tick`] is due, on the driver's clock. After most inputs that is at
    /// once.
    pub fn deadline(&self) -> Time {
        self.facts.clock.deadline()
    }

    /// The copy in the local Redis, and whether that Redis answers now.
    pub fn local_copy(&self) -> (Option<DataCopy>, bool) {
        (self.facts.local.copy(), self.facts.local.is_responsive())
    }

    /// When the local Redis last answered, on the driver's clock. `None` if it has not answered
    /// since this process was last suspended for long. The first answer after a suspension does not
    /// count, because it may have waited in the socket.
    pub fn redis_answered_at(&self) -> Option<Time> {
        let at = self.facts.local.read_since(self.facts.clock.woke_at())?;
        Some(self.facts.clock.to_raw(at))
    }

    // --- The tick ---

    /// Makes all decisions: updates the derived state, lets the role act, and then brings Redis,
    /// the proxies and the peers up to date.
    fn tick(&mut self) {
        let mut gap = self.facts.clock.start_tick();
        self.refresh_derived_state();
        self.handle_holds();
        self.handle_admin_requests();
        let change = self.refresh_takeover();
        self.change_role(change);
        self.refresh_pause();
        // A new role may have something to do at once. Three rounds cover the longest chain: a
        // leader steps down, is a candidate, and follows its successor.
        for _ in 0..3 {
            let before = self.facts.role.kind();
            let change = match self.role {
                Role::Starting => self.tick_starting(),
                _ if gap >= self.facts.settings.peer_timeout => Some(RoleChange::Restart),
                Role::Candidate(_) => self.tick_candidate(gap),
                Role::Following => self.tick_follower(),
                Role::Leading(_) => self.tick_leader(),
            };
            self.change_role(change);
            if self.facts.role.kind() == before {
                self.probe_if_leader_silent();
                break;
            }
            gap = Duration::ZERO;
        }
        if self.facts.role.is_stopping() {
            self.tick_shutdown();
        }
        for (from, transfer, acked_seq) in mem::take(&mut self.inbox.transfers) {
            let change = self.accept_transfer(from, transfer, acked_seq);
            self.change_role(change);
        }
        self.history.refresh(&self.facts, &self.sync);
        self.report_lost_bytes();
        self.report_leaderless();
        self.handle_vote_requests();
        self.advance_vote();
        for addr in self.facts.next_peer_probes() {
            self.probe(addr, self.facts.now());
        }
        self.refresh_recorded_count();
        self.reconcile();
        self.end_stalled_full_syncs();
        self.store_metadata();
        self.publish_approved_stream();
        self.refresh_record();
        self.finish_start_without();
        self.publish_lease();
        self.publish_awaited_master();
        self.send_heartbeat_if_due();
    }

    /// Updates everything that follows from the recorded inputs, before the role decides.
    fn refresh_derived_state(&mut self) {
        let now = self.facts.now();
        if let Some(targets) = self.facts.refresh_addresses() {
            self.actions.push(Action::Dial(targets));
        }
        self.facts.step_downs.expire(self.pause.is_on(), now);
        self.facts.refresh_members();
        self.refresh_restore();
        self.facts.refresh_copy(now);
        self.facts.refresh_term(now, self.sync.confirms_alone(&self.facts));
        self.refresh_stored_copy();
        self.refresh_sync();
        self.refresh_confirm_obstacle();
        if self.facts.refresh_reachability() {
            self.actions.push(Action::Probe(self.facts.settings.redis));
        }
    }

    // --- Inputs ---

    /// Records an input for the next tick, without deciding anything.
    fn record_input(&mut self, input: Input) {
        let now = self.facts.now();
        match input {
            Input::Tick => {}
            Input::DnsResolved(addresses) => self.facts.record_dns(&addresses, true, now),
            Input::DnsPartiallyResolved(addresses) => self.facts.record_dns(&addresses, false, now),
            Input::DnsFailed => {}
            Input::DialResult { addr, result } => self.facts.record_dial(addr, result, now),
            Input::LinkDown { node, incarnation } => {
                self.facts.peers.record_link_down(node, incarnation)
            }
            Input::Frame(frame) => self.record_frame(*frame, now),
            Input::LocalRedis(state) => self.record_local_state(state, now),
            Input::WatchedMaster { addr, state } => self.record_watched_state(addr, state, now),
            Input::ProbeResult { addr, state } => self.record_probe_result(addr, state, now),
            Input::ReplicationFault(fault) => self.facts.local.record_fault(fault),
            Input::ReplicationAccess { run_id, allowed } => {
                self.facts.reachability.record_replication_access(run_id, allowed)
            }
            Input::MinReplicas { configured, current, is_local } => {
                self.facts.record_min_replicas(configured, current, is_local)
            }
            Input::MetadataRead { run_id, metadata, is_local } => {
                self.facts.record_metadata(run_id, metadata, is_local)
            }
            Input::RouteConfirmed { id } => self.record_route_confirmed(id, now),
            Input::OrderDone { id, result } => self.record_order_done(id, result, now),
            Input::SidecarChecked { addr, run_id, has_sidecar, .. } => {
                self.record_sidecar_check(addr, run_id, has_sidecar)
            }
            Input::Marker { .. } => {}
            Input::MarkersRefused(refused) => self.facts.record_markers_refused(refused),
            Input::Volume(input) => self.record_volume_input(input, now),
            Input::AdminRequest { token, request } => {
                self.inbox.admin_requests.push((token, request))
            }
            Input::Stop => self.facts.role.record_stop_signal(),
        }
    }

    fn record_frame(&mut self, mut frame: Frame, now: Time) {
        if !ablated!(self.facts, no_terms) {
            frame.message.merge_terms();
        }
        if !self.facts.peers.accept(&frame, now) {
            return;
        }
        let from = frame.node;
        frame.message.merge_stored_rank(self.facts.heartbeat(from));
        self.lease.extend_leader_lease(&self.facts, from);
        match frame.message {
            Message::Heartbeat(heartbeat) => {
                self.facts.epochs.observe(heartbeat.epoch);
                if heartbeat.wants_reply {
                    self.heartbeats.request();
                }
                if let Some(voted_for) =
                    heartbeat.voted_for.filter(|voted_for| voted_for.candidate == from)
                {
                    self.event_log.record_transfer(from, voted_for.epoch);
                }
                self.pause.record_pause(&self.facts, from, &heartbeat);
                self.lease.record_leader_lease(&self.facts, from, frame.incarnation, &heartbeat);
                if let Some(copy) = &heartbeat.copy {
                    self.sessions.record_if_demoted(&copy.info);
                }
                for step_down in &heartbeat.step_downs {
                    self.record_step_down(*step_down);
                }
            }
            Message::VoteRequest(request) => {
                self.facts.epochs.observe(request.epoch);
                if let Some(candidate) = self.role.candidate_mut() {
                    candidate.record_vote_request(from, now);
                }
                self.voter.queue(from, request, now);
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
                let heartbeat = self.facts.heartbeat(from);
                let acked_seq =
                    heartbeat.and_then(|heartbeat| self.facts.peers.acked_seq(heartbeat));
                self.inbox.transfers.push((from, transfer, acked_seq));
            }
            Message::Hold(hold) => self.inbox.holds.push((from, hold)),
            Message::Held(held) => self.record_held(from, held.epoch),
            Message::SwitchoverRequest(request) => {
                self.inbox.switchover_requests.push((from, request))
            }
            Message::SwitchoverResponse(SwitchoverResponse { epoch, result, reason }) => {
                self.pending_switchovers.record_result(from, Some(epoch), result, &reason);
            }
            Message::MarkerAck(_) => {}
        }
    }

    fn record_local_state(&mut self, state: RedisState, now: Time) {
        match state {
            RedisState::Up(info) => {
                self.record_local_info(info, now);
                self.sessions.record_poll(&info, now);
            }
            RedisState::Busy => self.facts.local.record_unresponsive(false, now),
            RedisState::Silent => self.facts.local.record_unresponsive(true, now),
            // Redis no longer lets the sidecar in, but it still runs and has the copy that it last
            // reported.
            RedisState::Unusable if self.facts.local.info().is_some() => {
                self.facts.local.record_unresponsive(true, now)
            }
            RedisState::Gone | RedisState::Unusable => self.record_local_gone(),
        }
    }

    fn record_local_info(&mut self, info: ReplicationInfo, now: Time) {
        self.forget_other_run(info.run_id);
        if !self.facts.has_read_volume(info.run_id) {
            return;
        }
        let sync_started =
            info.syncing && !self.facts.local.info().is_some_and(|before| before.syncing);
        self.facts.record_info_with_volume(info, now);
        if sync_started {
            self.facts.record_sync_start();
        }
    }

    fn forget_other_run(&mut self, run_id: RunId) {
        if self.facts.local.run_id().is_some_and(|known| known != run_id) {
            self.record_local_gone();
        }
    }

    fn record_local_gone(&mut self) {
        self.facts.local.record_gone();
        self.sync.record_redis_gone();
        self.facts.orders.record_redis_gone();
    }

    fn record_order_done(
        &mut self,
        id: u64,
        result: Result<ReplicationInfo, OrderError>,
        now: Time,
    ) {
        if let Some(sent_at) = self.role.record_switchover_order_done(id, &result) {
            let Ok(info) = result else { return };
            self.sessions.record_reading(&info, sent_at);
            return match self.facts.local.run_id() == Some(info.run_id) {
                true => self.record_local_info(info, now),
                false => self.facts.watch.record_info(info, now),
            };
        }
        // An unanswered order is repeated as soon as Redis answers, which may be about to begin a full sync.
        let has_failed = result.as_ref().is_err_and(|error| *error != OrderError::Silent);
        let Some((order, sent_at)) = self.facts.orders.complete(id, has_failed, now) else {
            return;
        };
        if let Ok(info) = &result {
            self.record_local_info(*info, now);
        }
        if order == RedisOrder::Rescue {
            self.facts.orders.set_rescued(self.facts.local.info());
        }
        if let RedisOrder::Promote { .. } = order {
            let expected = self.role.candidacy().is_some_and(|candidacy| candidacy.is_promoting());
            // The candidacy ended while the promotion was running, so Redis is a master without a
            // leadership. Marking it as deposed makes `reconcile` detach it again. No client has
            // written to it, so there is nothing to rescue.
            if result.is_ok() && !expected {
                self.facts.local.depose();
                self.facts.orders.set_rescued(self.facts.local.info());
            }
            if result.is_ok() {
                let duration = now.since(sent_at);
                self.report(EventKind::Promoted { duration }, self.facts.epochs.joined(), "");
            }
            self.record_promotion(result);
        }
    }

    fn record_watched_state(&mut self, addr: RedisAddr, state: RedisState, now: Time) {
        if self.facts.watch.record_state(addr, state, now)
            && let RedisState::Up(info) = state
        {
            self.sessions.record_poll(&info, now);
        }
    }

    fn record_probe_result(&mut self, addr: RedisAddr, state: RedisState, now: Time) {
        if addr == self.facts.settings.redis {
            return self.facts.reachability.record_probe(state);
        }
        self.facts.probes.record(addr, state, now);
        if let (RedisState::Up(info), Some(sent_at)) =
            (state, self.facts.probes.fresh_sent_at(addr, now))
        {
            self.sessions.record_reading(&info, sent_at);
        }
    }

    /// When the next tick is due, on the clock that omits suspensions of this process.
    ///
    /// Each deadline is derived from the state, so no code starts or cancels a timer. It only makes
    /// the driver call the tick, which checks all conditions again.
    fn next_deadline(&self) -> Time {
        let facts = &self.facts;
        let (now, settings) = (facts.now(), &facts.settings);
        if facts.clock.is_tick_requested() {
            return now;
        }
        let is_starting = facts.role.kind() == NodeRole::Starting;
        let followed = facts.leadership().filter(|_| facts.role.is_follower());
        let leader = followed.and_then(|it| facts.heard(it.leader));
        let deadlines = [
            facts.peers.silence_deadline(now),
            // A starting node stops waiting for silent addresses (rule 4.9).
            is_starting.then(|| facts.clock.woke_at() + settings.peer_timeout),
            // The follower of a silent leader probes for the master (rule 4.1).
            leader.map(|leader| leader.heard_at + settings.early_probe_delay()),
            self.lease.deadline(facts),
            self.reach.deadline(settings),
            self.role.switchover_deadline(&self.facts),
            self.pending_switchovers.deadline(),
            // A leader stops holding its own clients for its switchover (rule 6.2).
            self.role.switchover_hold_deadline(&self.facts.settings),
            self.routing.master_wait_deadline(),
        ];
        let candidate = self.role.candidate().into_iter().flat_map(|it| it.deadlines(facts));
        let leader = self.role.leader().into_iter().flat_map(|it| it.deadlines(facts));
        let all = deadlines.into_iter().chain(candidate).chain(leader);
        let all = all
            .chain(self.voter.deadlines(settings))
            .chain(self.hold.deadlines(&self.sessions, settings));
        // Past deadlines are skipped: a tick has already run for them, and they would make the driver
        // spin. An overdue heartbeat is the exception, because the next tick always sends it.
        let heartbeat = self.heartbeats.due_at(settings.heartbeat_interval).max(now);
        all.flatten().filter(|at| *at > now).fold(heartbeat, Time::min)
    }

    /// Updates whether the rules of `--sync-replicas` apply, which copies count, and how many are
    /// needed.
    fn refresh_sync(&mut self) {
        let is_configured = self.facts.has_member_list() && self.facts.settings.sync_replicas > 0;
        if is_configured && self.sync.recover_copy_state(&self.facts) {
            self.facts.recover_stream();
        }
        if self.facts.local.take_lost_rank() {
            self.sync.record(CountEvent::MemoryLost);
        }
        self.sync.refresh_enabled(&self.facts);
        if is_configured {
            self.facts.local.track_stream(self.facts.role.last_master());
            self.facts.refresh_last_write();
            self.refresh_leaving();
            self.sync.refresh_copy_counted(&self.facts, self.shutdown.is_leaving());
            self.sync.refresh_required_copies(&self.facts);
        }
    }

    fn record_volume_input(&mut self, input: VolumeInput, now: Time) {
        match input {
            VolumeInput::Read { run_id, record } => {
                // A tick before the first `INFO` would record the old copy for the new files.
                self.forget_other_run(run_id);
                if self.facts.record_volume_read(run_id, record) {
                    (self.recorder, self.rescue) = Default::default();
                }
            }
            VolumeInput::RecordErased => self.facts.volume.record_erased(),
            VolumeInput::FsyncsAlways(always) => self.facts.volume.record_fsync_policy(always),
            VolumeInput::Done { id, result } => {
                if let Some(VolumeOrder::Rescue { .. }) =
                    self.facts.volume.complete(id, result, now)
                {
                    self.rescue.record_result(result);
                }
                for (marker, replid, offset) in self.recorder.take_markers() {
                    self.handle_marker(marker, replid, offset);
                }
            }
        }
    }

    fn refresh_stored_copy(&mut self) {
        if !self.facts.settings.persistence {
            return;
        }
        self.facts.refresh_flushed();
        self.facts.refresh_write_level();
        self.facts.refresh_started_from(None);
        if let Some((admission, term, has_diverged)) = stored_copy::admit(&self.facts, &self.sync) {
            self.facts.local.admit(admission, term);
            if has_diverged {
                self.rescue.record_divergence();
            }
        }
    }
}
