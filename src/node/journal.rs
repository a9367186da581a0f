//! Turns the election's events into three things: entries of the journal (`/status`,
//! `/transitions`, `/events`), log lines, and counters for `/metrics`.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use hive_election::journal_events::{CopySummary, Event, EventKind, NewLeader, Phase};
use hive_election::{AdminRequest, Cause, ElectionStatus, Epoch, Time};
use hive_status::journal::{
    CandidateCopy, Journal, Transition, TransitionKind, TransitionPhase, VoteRecord,
};
use hive_status::metrics::{
    HistogramBuckets, MetricFamily, MetricsPage, by_label, to_labels, unlabelled,
};
use hive_status::node_names::{NodeDirectory, NodeNames};
use hive_status::{Status, format_timestamp};

use super::pending_requests::PendingRequest;
use super::status::{peer_names, redis_socket_addr};

/// How many copies and how many votes an entry lists at most. A real hive has a few dozen nodes at
/// most.
const MAX_RECORDED: usize = 64;
/// The names of the phases in JSON and metrics, in the order of [`Phase`]. `prepare` to `handover`
/// belong to a switchover, `ask` to `promote` to an election, and `open` to both.
const PHASE_NAMES: [&str; 8] =
    ["prepare", "hold", "handover", "ask", "consent", "freeze", "promote", "open"];
/// Upper bounds of the buckets of every histogram, in seconds.
const DURATION_BUCKETS: [f64; 14] =
    [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0];
/// How many journal entries `/status` includes. The status should stay small.
const MAX_STATUS_TRANSITIONS: usize = 32;

/// Collects the events of a change of the leader into one journal entry.
pub(super) struct JournalRecorder {
    entries: Journal,
    me: IpAddr,
    names: NodeNames,
    counters: ElectionCounters,
    logger: EventLogger,
    /// The change of the leader that is in progress.
    pending: PendingChange,
    /// The number of the newest journal entry about a new leader. Later events add the lost bytes
    /// and the last phase to that entry.
    last_leader_entry: Option<u64>,
    master: Option<SocketAddr>,
}

impl JournalRecorder {
    pub fn new(entries: Journal, me: IpAddr, names: NodeNames) -> JournalRecorder {
        JournalRecorder {
            entries,
            me,
            names,
            counters: ElectionCounters::default(),
            logger: EventLogger::default(),
            pending: PendingChange::default(),
            last_leader_entry: None,
            master: None,
        }
    }

    pub fn counters(&self) -> &ElectionCounters {
        &self.counters
    }

    /// The entries that a status includes: the newest ones, oldest first, without details.
    pub fn recent_entries(&self) -> Vec<Transition> {
        self.entries.last_entries(MAX_STATUS_TRANSITIONS)
    }

    /// Logs and records events. The names of the nodes in `view` are added to the addresses in the
    /// events' sentences.
    pub fn record_events(&mut self, events: Vec<Event>, view: &ElectionStatus, now: Time) {
        let others: Vec<_> =
            view.peers.iter().map(|peer| (peer.node.ip, peer_names(peer))).collect();
        let own = (self.me, &self.names.clone());
        let directory =
            NodeDirectory::new(others.iter().map(|(ip, names)| (*ip, names)).chain([own]));
        for event in events {
            let event = Event { reason: directory.insert_names(&event.reason), ..event };
            self.logger.log(&event, &directory);
            if let EventKind::BecameLeader(new) | EventKind::FollowedLeader(new) = &event.kind {
                self.pending.update_winner(new, view);
            }
            self.record_event(event, now);
        }
    }

    fn record_event(&mut self, event: Event, now: Time) {
        match &event.kind {
            EventKind::Phase(phase) => self.pending.enter_phase(*phase, now),
            EventKind::SwitchoverRolledBack => self.pending = PendingChange::default(),
            EventKind::LeaderLost { .. } => self.pending.record_leader_lost(event.reason),
            EventKind::SteppedDown { cause, lost_bytes, .. } => {
                let from = self.master.take();
                self.pending.record_leader_lost(event.reason.clone());
                self.entries.push(Transition {
                    cause: cause.as_str().to_owned(),
                    bytes_given_up: *lost_bytes,
                    ..new_entry(&event, TransitionKind::SteppedDown, from, None)
                });
            }
            EventKind::VotesRequested { copies } | EventKind::VoteGranted { copies } => {
                self.pending.set_copies(copies);
            }
            EventKind::VoteAnswered { voter, candidate, refusal, copy } => {
                self.pending.record_vote(voter.ip, candidate.ip, event.epoch, refusal.clone());
                copy.iter().for_each(|copy| self.pending.record_copy(copy));
            }
            EventKind::BecameLeader(new_leader)
            | EventKind::EpochRenewed(new_leader)
            | EventKind::FollowedLeader(new_leader) => {
                self.record_new_leader(&event, new_leader, now);
            }
            EventKind::BytesLost { bytes } => self.record_lost_bytes(*bytes),
            EventKind::ClientsServed { held_for, .. } => {
                held_for.iter().for_each(|held| self.counters.holds.observe(*held));
                self.record_clients_served(held_for.map(|held| held.as_micros() as u64), now);
            }
            EventKind::Paused { on: paused } => {
                let kind = if *paused { TransitionKind::Paused } else { TransitionKind::Resumed };
                self.entries.push(new_entry(&event, kind, self.master, self.master));
            }
            EventKind::SwitchoverStep
            | EventKind::ClientsHeld
            | EventKind::VoteRequestWithdrawn
            | EventKind::Promoted { .. }
            | EventKind::RedisOrdered(_)
            | EventKind::Waiting
            | EventKind::Leaderless { .. }
            | EventKind::Warning => {}
        }
    }

    /// Writes the entry about a new leader. The last phase and the lost bytes are added later.
    fn record_new_leader(&mut self, event: &Event, new_leader: &NewLeader, now: Time) {
        let change = std::mem::take(&mut self.pending).finish(now);
        let kind = change_kind(event, new_leader);
        self.counters.count_change(kind, new_leader.cause);
        change.observe_phases(&mut self.counters.phases);
        match kind {
            TransitionKind::Failover => self.counters.failovers.observe(new_leader.duration),
            TransitionKind::Switchover => {
                self.counters.switchovers.observe(change.total_duration())
            }
            _ => {}
        }
        let from = new_leader.previous_master.map(|old_master| redis_socket_addr(old_master.addr));
        self.master = Some(redis_socket_addr(new_leader.leadership.master.addr));
        self.last_leader_entry = Some(self.entries.push(Transition {
            took_ms: Some(new_leader.duration.as_millis() as u64),
            leader: Some(new_leader.leadership.leader.ip),
            cause: new_leader.cause.as_str().to_owned(),
            phases: change.phases(),
            why: change.reason,
            offers: change.copies,
            votes: change.votes,
            ..new_entry(event, kind, from, self.master)
        }));
        self.pending.enter_phase(Phase::Open, now);
    }

    /// Writes the number of lost bytes into the newest journal entry about a new leader. If the
    /// entry has an estimate already, the new number replaces it.
    fn record_lost_bytes(&mut self, bytes: u64) {
        let mut previous_bytes = 0;
        if let Some(newest) = self.last_leader_entry {
            let replace = |entry: &mut Transition| entry.bytes_given_up.replace(bytes);
            self.entries.amend(newest, |entry| previous_bytes = replace(entry).unwrap_or_default());
        }
        self.counters.lost_bytes += bytes.saturating_sub(previous_bytes);
    }

    /// Completes the newest change of the leader with its last phase, and with how many
    /// microseconds clients were held.
    fn record_clients_served(&mut self, held_us: Option<u64>, now: Time) {
        let Some(newest) = self.last_leader_entry.filter(|_| self.pending.is_opening()) else {
            return;
        };
        let change = std::mem::take(&mut self.pending).finish(now);
        change.observe_phases(&mut self.counters.phases);
        self.entries.amend(newest, |entry| {
            entry.phases.extend(change.phases());
            entry.held_us = entry.held_us.max(held_us);
        });
    }

    /// If an outage ends with this status, adds its length to the change of the leader that ended
    /// it. The election only measures how long it held clients, but clients also wait while their
    /// route leads to a dead master, or has no lease.
    pub fn record_outage(&self, status: &Status) {
        let ended = status.last_outage.as_ref().filter(|it| it.until.as_ref() == Some(&status.at));
        let change = status.transitions.iter().find(|it| Some(it.seq) == self.last_leader_entry);
        if let Some((outage, change)) =
            ended.zip(change).filter(|(it, change)| change.at >= it.since)
        {
            let held_us = Some(outage.ms.saturating_mul(1000));
            self.entries.amend(change.seq, |entry| entry.held_us = entry.held_us.max(held_us));
        }
    }

    /// Records an admin request and its answer. `epoch` is the epoch at the time of the answer.
    pub fn record_request(&mut self, pending: PendingRequest, result: &str, epoch: Epoch) {
        let PendingRequest { request, requester, epoch: request_epoch } = pending;
        let has_moved = matches!(request, AdminRequest::Switchover { .. }) && epoch > request_epoch;
        let (request_name, description) = match request {
            AdminRequest::Switchover { to: Some(candidate) } => {
                ("switchover", format!("a switchover to {candidate}"))
            }
            AdminRequest::Switchover { to: None } => ("switchover", "a switchover".to_owned()),
            AdminRequest::Pause { duration: None } => ("pause", "a pause of failovers".to_owned()),
            AdminRequest::Pause { duration: Some(duration) } => {
                ("pause", format!("a pause of failovers for {} s", duration.as_secs()))
            }
            AdminRequest::Resume => ("resume", "the end of the pause".to_owned()),
            AdminRequest::ForceResume => {
                ("resume", "to take the data back from the other hive".to_owned())
            }
            AdminRequest::StartWithout(names) => {
                ("start-without", format!("a start without {}", names.join(" and ")))
            }
            // Restores and imports write their own entries.
            AdminRequest::Operation(_) => return,
        };
        let reason = format!("{requester} requested {description}: {result}");
        tracing::info!(event = "requested", epoch = epoch.0, reason, "answered a request");
        self.entries.push(Transition {
            at: hive_status::timestamp_now(),
            epoch: epoch.0,
            from: self.master,
            to: self.master,
            kind: TransitionKind::Requested,
            reason,
            cause: if has_moved { Cause::Planned.as_str().to_owned() } else { String::new() },
            request: request_name.to_owned(),
            requester: Some(requester),
            ..Transition::default()
        });
    }
}

fn new_entry(
    event: &Event,
    kind: TransitionKind,
    from: Option<SocketAddr>,
    to: Option<SocketAddr>,
) -> Transition {
    Transition {
        at: format_timestamp(event.at.0),
        epoch: event.epoch.0,
        from,
        to,
        kind,
        reason: event.reason.clone(),
        ..Transition::default()
    }
}

/// The kind of a new leadership, one of [`TransitionKind::LEADER_CHANGES`].
fn change_kind(event: &Event, new_leader: &NewLeader) -> TransitionKind {
    match event.kind {
        _ if new_leader.master_changed() && new_leader.planned => TransitionKind::Switchover,
        _ if new_leader.master_changed() => TransitionKind::Failover,
        EventKind::FollowedLeader(_) => TransitionKind::Follows,
        _ => TransitionKind::Leads,
    }
}

/// The phases, copies and votes of a change of the leader that is still in progress.
#[derive(Default)]
struct PendingChange {
    /// Why the last leadership ended, as a sentence.
    reason: String,
    copies: Vec<CandidateCopy>,
    votes: Vec<VoteRecord>,
    current_phase: Option<(Phase, Time)>,
    /// The duration of each phase, in the order of [`PHASE_NAMES`].
    durations: [Duration; PHASE_NAMES.len()],
}

impl PendingChange {
    /// Begins a phase, and ends the previous phase.
    fn enter_phase(&mut self, phase: Phase, now: Time) {
        self.reset_if_opening();
        self.end_phase(now);
        self.current_phase = Some((phase, now));
    }

    fn record_leader_lost(&mut self, reason: String) {
        self.reset_if_opening();
        self.reason = reason;
    }

    /// Whether the new leader is known, and only the reopening for clients remains.
    fn is_opening(&self) -> bool {
        matches!(self.current_phase, Some((Phase::Open, _)))
    }

    /// Discards the recorded change if it only waits for clients to be served. Called when another
    /// change begins, so that the two are not mixed in one journal entry.
    fn reset_if_opening(&mut self) {
        if self.is_opening() {
            *self = PendingChange::default();
        }
    }

    /// Ends the last phase.
    fn finish(mut self, now: Time) -> PendingChange {
        self.end_phase(now);
        self
    }

    fn end_phase(&mut self, now: Time) {
        if let Some((phase, since)) = self.current_phase.take() {
            self.durations[phase as usize] += now.since(since);
        }
    }

    /// Replaces the recorded copies by those that this node has just compared.
    fn set_copies(&mut self, copies: &[CopySummary]) {
        self.copies.clear();
        copies.iter().for_each(|copy| self.record_copy(copy));
    }

    /// The winner's copy was recorded from a heartbeat, and may have grown before the frozen copies were
    /// compared. It would then look worse than those of its voters.
    fn update_winner(&mut self, new: &NewLeader, view: &ElectionStatus) {
        let master = new.leadership.master;
        let mut copies = view.peers.iter().filter_map(|peer| peer.copy).chain(view.copy);
        if let Some(copy) = copies.find(|it| it.info.run_id == master.run_id)
            && let Some(recorded) = self.copies.iter_mut().find(|it| it.node == master.addr.ip)
            && copy.info.second_offset > recorded.offset.saturating_add(1)
        {
            (recorded.offset, recorded.keys) = (copy.info.second_offset - 1, copy.info.keys);
        }
    }

    /// Records the newest known state of one node's copy.
    fn record_copy(&mut self, copy: &CopySummary) {
        let CopySummary { node, state, offset, keys, priority } = *copy;
        let state = state.map(|state| state.as_str().to_owned());
        let copy = CandidateCopy { node: node.ip, state, offset, keys, priority };
        upsert(&mut self.copies, copy, |existing| existing.node == node.ip);
    }

    /// Records the answer to a vote request; `refusal` is `None` for a granted vote.
    fn record_vote(
        &mut self,
        voter: IpAddr,
        candidate: IpAddr,
        epoch: Epoch,
        refusal: Option<String>,
    ) {
        let granted = refusal.is_none();
        let vote = VoteRecord {
            by: voter,
            to: candidate,
            epoch: epoch.0,
            granted,
            why: refusal.unwrap_or_default(),
        };
        let key = (voter, candidate, epoch.0);
        upsert(&mut self.votes, vote, |existing| (existing.by, existing.to, existing.epoch) == key);
    }

    /// The phases that occurred, in order.
    fn phases(&self) -> Vec<TransitionPhase> {
        let micros = |duration: Duration| u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        let phase = |(index, duration): (usize, _)| TransitionPhase {
            name: PHASE_NAMES[index].to_owned(),
            us: micros(duration),
        };
        self.phase_durations().map(phase).collect()
    }

    fn total_duration(&self) -> Duration {
        self.durations.iter().sum()
    }

    fn observe_phases(&self, histograms: &mut [DurationHistogram; PHASE_NAMES.len()]) {
        self.phase_durations().for_each(|(index, duration)| histograms[index].observe(duration));
    }

    fn phase_durations(&self) -> impl Iterator<Item = (usize, Duration)> {
        self.durations.into_iter().enumerate().filter(|(_, duration)| !duration.is_zero())
    }
}

/// Replaces the first item that `is_same` accepts. Otherwise appends `item`, up to [`MAX_RECORDED`]
/// items.
fn upsert<T>(items: &mut Vec<T>, item: T, is_same: impl Fn(&T) -> bool) {
    match items.iter().position(is_same) {
        Some(index) => items[index] = item,
        None if items.len() < MAX_RECORDED => items.push(item),
        None => {}
    }
}

/// Writes the log lines about changes of the leader: a few lines for each change, with stable
/// events and fields (docs/reference/logs.md).
#[derive(Default)]
struct EventLogger {
    /// The hive has had a leader since this node started.
    had_leader: bool,
    /// This node has served clients since it started.
    has_served: bool,
}

impl EventLogger {
    /// Logs an event, unless it is only a detail for the journal.
    fn log(&mut self, event: &Event, names: &NodeDirectory<'_>) {
        let (epoch, reason) = (event.epoch.0, event.reason.as_str());
        match &event.kind {
            EventKind::SwitchoverStep | EventKind::SwitchoverRolledBack if !reason.is_empty() => {
                tracing::info!(
                    event = "switchover_step",
                    epoch,
                    reason,
                    "switchover or shutdown step"
                );
            }
            EventKind::ClientsHeld => {
                tracing::info!(event = "clients_held", "clients are held until there is a master");
            }
            EventKind::LeaderLost { cause: Cause::Started } => {
                tracing::debug!(epoch, "looking for a leader");
            }
            EventKind::LeaderLost { cause } => tracing::info!(
                event = "leader_lost",
                epoch,
                cause = cause.as_str(),
                reason,
                "leader lost, election started"
            ),
            EventKind::SteppedDown { cause, .. } => tracing::info!(
                event = "stepped_down",
                epoch,
                cause = cause.as_str(),
                reason,
                "stepped down as leader"
            ),
            EventKind::VotesRequested { .. } => {
                tracing::info!(event = "vote_requested", epoch, reason, "requesting votes");
            }
            EventKind::VoteRequestWithdrawn => tracing::info!(
                event = "vote_request_withdrawn",
                epoch,
                reason,
                "vote request withdrawn"
            ),
            EventKind::VoteGranted { .. } => {
                tracing::info!(event = "vote_granted", epoch, reason, "vote granted");
            }
            EventKind::Promoted { duration } => tracing::info!(
                event = "redis_promoted",
                took_ms = millis(*duration),
                "Redis promoted to master"
            ),
            EventKind::BecameLeader(new_leader) => {
                let (kind, cause) =
                    (change_kind(event, new_leader).as_str(), new_leader.cause.as_str());
                let (master, took_ms) =
                    (new_leader.leadership.master.addr, millis(new_leader.duration));
                tracing::info!(
                    event = "leads", epoch, kind, cause, %master, took_ms, reason,
                    "this node is the leader"
                );
                self.had_leader = true;
            }
            EventKind::EpochRenewed(new_leader) => tracing::info!(
                event = "leads_in_new_epoch",
                epoch,
                cause = new_leader.cause.as_str(),
                reason,
                "still the leader, in a new epoch"
            ),
            EventKind::FollowedLeader(new_leader) => {
                let (kind, cause, leader) = (
                    change_kind(event, new_leader).as_str(),
                    new_leader.cause.as_str(),
                    new_leader.leadership.leader,
                );
                let leader_name = names.name(leader.ip).unwrap_or_default();
                let (master, took_ms) =
                    (new_leader.leadership.master.addr, millis(new_leader.duration));
                tracing::info!(
                    event = "follows", epoch, kind, cause, %leader, leader_name, %master, took_ms,
                    "following a leader"
                );
                self.had_leader = true;
            }
            EventKind::BytesLost { bytes: bytes @ 0 } => {
                tracing::info!(
                    event = "bytes_lost",
                    epoch,
                    bytes,
                    "bytes lost with the old master"
                );
            }
            EventKind::BytesLost { bytes } => {
                tracing::warn!(
                    event = "bytes_lost",
                    epoch,
                    bytes,
                    "bytes lost with the old master"
                );
            }
            EventKind::ClientsServed { master, held_for }
                if held_for.is_some() || !self.has_served =>
            {
                tracing::info!(
                    event = "clients_served", epoch, %master,
                    held_ms = millis(held_for.unwrap_or_default()), "clients are served"
                );
                self.has_served = true;
            }
            EventKind::Paused { on: paused } => {
                tracing::info!(event = "pause_changed", epoch, paused = *paused, "pause changed");
            }
            // Every node waits at its start, which is not worth a line.
            EventKind::Waiting if !self.had_leader => tracing::debug!(epoch, reason, "waiting"),
            EventKind::Waiting => tracing::info!(event = "waiting", epoch, reason, "waiting"),
            EventKind::Leaderless { duration } => tracing::warn!(
                event = "no_leader",
                seconds = duration.as_secs(),
                reason,
                "still no leader"
            ),
            EventKind::RedisOrdered(order) => {
                tracing::debug!(?order, reason, "the local Redis gets an order");
            }
            EventKind::Warning => {
                tracing::warn!(event = "warning", epoch, reason, "needs attention");
            }
            EventKind::Phase(_)
            | EventKind::SwitchoverStep
            | EventKind::SwitchoverRolledBack
            | EventKind::VoteAnswered { .. }
            | EventKind::ClientsServed { .. } => {}
        }
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// The election's metrics since the start of this node.
#[derive(Clone, Debug)]
pub(super) struct ElectionCounters {
    /// Changes of the leader, by kind and cause, including combinations that never occurred.
    changes: Vec<(TransitionKind, Cause, u64)>,
    /// For each failover, the time from the loss of the leader to the new leader.
    pub failovers: DurationHistogram,
    /// For each switchover, the duration of all its phases.
    switchovers: DurationHistogram,
    /// How long clients of this node were held or refused during a change.
    holds: DurationHistogram,
    /// The phases of all changes, in the order of [`PHASE_NAMES`].
    phases: [DurationHistogram; PHASE_NAMES.len()],
    /// Bytes of writes lost in changes of the master: the old master had reported them, and the new
    /// master does not have them.
    lost_bytes: u64,
}

impl Default for ElectionCounters {
    fn default() -> ElectionCounters {
        let changes = TransitionKind::LEADER_CHANGES
            .into_iter()
            .flat_map(|kind| Cause::ALL.map(|cause| (kind, cause, 0)));
        ElectionCounters {
            changes: changes.collect(),
            failovers: DurationHistogram::default(),
            switchovers: DurationHistogram::default(),
            holds: DurationHistogram::default(),
            phases: Default::default(),
            lost_bytes: 0,
        }
    }
}

impl ElectionCounters {
    pub fn count_change(&mut self, kind: TransitionKind, cause: Cause) {
        let mut changes = self.changes.iter_mut();
        if let Some((.., count)) = changes.find(|it| it.0 == kind && it.1 == cause) {
            *count += 1;
        }
    }

    pub fn write_metrics(&self, page: &mut MetricsPage) {
        let changes = self.changes.iter().map(|(kind, cause, count)| {
            (to_labels([("kind", kind.as_str()), ("reason", cause.as_str())]), *count)
        });
        page.counter(MetricFamily::new("leader_changes", "Changes of the leader"), changes);
        for (name, help, histogram) in [
            (
                "failover_duration",
                "Unplanned changes: from the loss of the leader to the new master",
                self.failovers,
            ),
            ("switchover_duration", "Planned changes: all phases together", self.switchovers),
            (
                "write_hold_duration",
                "How long clients were held or refused during a change",
                self.holds,
            ),
        ] {
            page.histogram(
                MetricFamily::seconds(name, help),
                unlabelled(Some(histogram.buckets())),
            );
        }
        let phases =
            PHASE_NAMES.into_iter().zip(self.phases.iter().map(DurationHistogram::buckets));
        let help = "Phases of planned and unplanned changes";
        page.histogram(
            MetricFamily::seconds("election_phase_duration", help),
            by_label("phase", phases),
        );
        let help = "Writes that old masters had reported and new masters lack";
        page.counter(MetricFamily::bytes("given_up", help), unlabelled(Some(self.lost_bytes)))
    }
}

/// A histogram with the buckets [`DURATION_BUCKETS`].
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct DurationHistogram {
    /// The count of each bucket, not cumulative. The last element counts all longer durations.
    counts: [u64; DURATION_BUCKETS.len() + 1],
    /// Sum of all durations, in seconds.
    sum: f64,
}

impl DurationHistogram {
    pub fn observe(&mut self, duration: Duration) {
        let seconds = duration.as_secs_f64();
        let bucket = DURATION_BUCKETS
            .iter()
            .position(|bound| seconds <= *bound)
            .unwrap_or(DURATION_BUCKETS.len());
        self.counts[bucket] += 1;
        self.sum += seconds;
    }

    #[cfg(test)]
    fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    fn buckets(&self) -> HistogramBuckets {
        let bounds = DURATION_BUCKETS.into_iter().chain([f64::INFINITY]);
        HistogramBuckets { counts: bounds.zip(self.counts).collect(), sum: self.sum }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use hive_election::examples::{election_status, node_id, redis_addr};
    use hive_election::{CopyState, HexId, Incarnation, Leadership, Master, WallTime};
    use tracing::field::{Field, Visit};
    use tracing_subscriber::layer::{Context, Layer};
    use tracing_subscriber::prelude::*;

    use super::*;

    fn master(host: u8) -> Master {
        Master {
            addr: redis_addr(host),
            run_id: HexId([host; 20]),
            replid: HexId::NONE,
            lineage: HexId::NONE,
        }
    }

    /// The node `host` becomes the leader, and its Redis replaces the Redis of `old_master`.
    fn new_leader(host: u8, old_master: Option<u8>) -> NewLeader {
        let (leader, incarnation) = (node_id(host), Incarnation(1));
        NewLeader {
            leadership: Leadership { epoch: Epoch(1), leader, incarnation, master: master(host) },
            previous_master: old_master.map(master),
            planned: false,
            cause: Cause::LeaderSilent,
            duration: Duration::from_millis(60),
        }
    }

    fn event(kind: EventKind, reason: &str) -> Event {
        Event { at: WallTime(0), epoch: Epoch(1), kind, reason: reason.to_owned() }
    }

    /// A journal with these events, each with its time in milliseconds.
    fn journal_with(events: impl IntoIterator<Item = (u64, EventKind)>) -> JournalRecorder {
        let me = node_id(9).ip;
        let mut journal =
            JournalRecorder::new(Journal::new(String::new()), me, NodeNames::default());
        for (ms, kind) in events {
            journal.record_events(vec![event(kind, "so")], &election_status(1, 1), Time(ms * 1000));
        }
        journal
    }

    fn kinds(journal: &JournalRecorder) -> Vec<(String, Option<u64>)> {
        journal
            .entries
            .last_entries(99)
            .into_iter()
            .map(|entry| (entry.kind.as_str().to_owned(), entry.bytes_given_up))
            .collect()
    }

    fn served(host: u8, held: Option<u64>) -> EventKind {
        EventKind::ClientsServed {
            master: redis_addr(host),
            held_for: held.map(Duration::from_millis),
        }
    }

    #[test]
    fn the_kind_of_a_change_depends_on_the_master_and_the_plan() {
        let planned = NewLeader { planned: true, cause: Cause::Planned, ..new_leader(2, Some(1)) };
        let journal = journal_with([
            (0, EventKind::FollowedLeader(new_leader(1, None))),
            (1, EventKind::BecameLeader(planned)),
            (2, EventKind::Paused { on: true }),
            (3, EventKind::Paused { on: false }),
            (
                4,
                EventKind::SteppedDown {
                    cause: Cause::RedisLost,
                    lost_bytes: None,
                    handed_to: None,
                },
            ),
            (5, EventKind::FollowedLeader(new_leader(3, Some(2)))),
            (6, EventKind::BecameLeader(NewLeader { planned: true, ..new_leader(3, Some(3)) })),
        ]);
        let kinds = kinds(&journal).into_iter().map(|(kind, _)| kind).collect::<Vec<_>>();
        let expected =
            ["follows", "switchover", "paused", "resumed", "resigned", "failover", "leads"];
        assert_eq!(kinds, expected);
    }

    #[test]
    fn the_winner_is_recorded_with_the_copy_that_it_has_promoted() {
        let (mut view, new) = (election_status(1, 1), new_leader(1, Some(2)));
        let copy = view.copy.insert(hive_election::examples::copy(1, None));
        let outdated =
            CopySummary { offset: 0, keys: 0, ..CopySummary::new(node_id(1), Some(*copy), 100) };
        (copy.info.run_id, copy.info.second_offset, copy.info.keys) =
            (new.leadership.master.run_id, 51, 1);
        let mut journal = journal_with([(0, EventKind::VotesRequested { copies: vec![outdated] })]);
        journal.record_events(vec![event(EventKind::BecameLeader(new), "")], &view, Time(1));
        let offer = &journal.entries.entries_after(0)[0].offers[0];
        assert_eq!((offer.offset, offer.keys), (50, 1));
    }

    /// Replays the events that the winner of an election sees.
    #[test]
    fn a_failover_is_recorded_with_its_phases_votes_and_cost() {
        let copy = |host, offset| CopySummary {
            node: node_id(host),
            state: Some(CopyState::Complete),
            offset,
            keys: 7,
            priority: 100,
        };
        let answered = |offset| EventKind::VoteAnswered {
            voter: node_id(3),
            candidate: node_id(2),
            refusal: None,
            copy: Some(copy(3, offset)),
        };
        let mut journal = journal_with([
            (0, EventKind::FollowedLeader(new_leader(1, None))),
            (0, served(1, None)),
            (100, EventKind::LeaderLost { cause: Cause::LeaderSilent }),
            (100, EventKind::Phase(Phase::Campaign)),
            (140, EventKind::Phase(Phase::Vote)),
            (140, EventKind::VotesRequested { copies: vec![copy(2, 900), copy(3, 800)] }),
            (150, answered(900)),
            (150, EventKind::Phase(Phase::Freeze)),
            (155, EventKind::Phase(Phase::Promote)),
            (160, EventKind::BecameLeader(new_leader(2, Some(1)))),
            (161, served(2, Some(11))),
        ]);
        let entry = journal.entries.entries_after(1).pop().expect("an entry");
        assert_eq!((entry.kind.as_str(), entry.cause.as_str()), ("failover", "leader_silent"));
        assert_eq!(
            (entry.from, entry.to),
            (Some(redis_socket_addr(redis_addr(1))), Some(redis_socket_addr(redis_addr(2))))
        );
        assert_eq!(
            (entry.why.as_str(), entry.took_ms, entry.held_us),
            ("so", Some(60), Some(11_000))
        );
        let phases: Vec<_> = entry.phases.iter().map(|it| (it.name.as_str(), it.us)).collect();
        let expected = [
            ("ask", 40_000),
            ("consent", 10_000),
            ("freeze", 5_000),
            ("promote", 5_000),
            ("open", 1_000),
        ];
        assert_eq!(phases, expected);
        assert_eq!(entry.offers.iter().map(|it| it.offset).collect::<Vec<_>>(), [900, 900]);
        assert!(
            entry.votes.len() == 1 && entry.votes[0].granted && entry.votes[0].by == node_id(3).ip
        );

        let lost = event(EventKind::BytesLost { bytes: 100 }, "");
        journal.record_events(vec![lost], &election_status(1, 1), Time(170_000));
        assert_eq!(journal.entries.last_entries(1)[0].bytes_given_up, Some(100));
        let counters = journal.counters();
        assert_eq!(
            (counters.lost_bytes, counters.failovers.count(), counters.holds.count()),
            (100, 1, 1)
        );
        let changes: Vec<_> = counters.changes.iter().filter(|(.., count)| *count > 0).collect();
        assert_eq!(
            changes,
            [
                &(TransitionKind::Follows, Cause::LeaderSilent, 1),
                &(TransitionKind::Failover, Cause::LeaderSilent, 1)
            ]
        );
    }

    /// The election first estimates the lost bytes, without the writes that no node knew of. The
    /// true number is known when the split brain is resolved.
    #[test]
    fn lost_bytes_of_a_split_brain_replace_the_estimate() {
        let journal = journal_with([
            (
                0,
                EventKind::SteppedDown {
                    cause: Cause::SplitBrain,
                    lost_bytes: Some(2_707),
                    handed_to: None,
                },
            ),
            (1, EventKind::FollowedLeader(new_leader(2, Some(1)))),
            (2, EventKind::BytesLost { bytes: 7 }),
            (3, EventKind::BytesLost { bytes: 2_707 }),
        ]);
        let lost = |kind: &str| (kind.to_owned(), Some(2_707));
        assert_eq!(kinds(&journal), [lost("resigned"), lost("failover")]);
        assert_eq!(journal.counters().lost_bytes, 2_707, "nothing counts twice");
    }

    /// Neither a rolled-back switchover nor a leader that was lost before clients were served
    /// leaves phases in the next entry.
    #[test]
    fn an_entry_has_the_phases_of_its_own_change() {
        let journal = journal_with([
            (0, EventKind::BecameLeader(new_leader(1, None))),
            (1, served(1, None)),
            (10, EventKind::Phase(Phase::Prepare)),
            (20, EventKind::Phase(Phase::Hold)),
            (30, EventKind::SwitchoverRolledBack),
            (31, served(1, Some(10))),
            (40, EventKind::LeaderLost { cause: Cause::LeaderSilent }),
            (40, EventKind::Phase(Phase::Campaign)),
            (45, EventKind::FollowedLeader(new_leader(2, Some(1)))),
            (49, EventKind::LeaderLost { cause: Cause::LeaderSilent }),
            (49, EventKind::Phase(Phase::Campaign)),
            (51, EventKind::FollowedLeader(new_leader(3, Some(2)))),
        ]);
        assert_eq!(journal.counters().holds.count(), 1);
        let phases = journal
            .entries
            .last_entries(9)
            .into_iter()
            .map(|entry| (entry.phases.len(), entry.held_us));
        assert_eq!(phases.collect::<Vec<_>>(), [(1, None), (1, None), (1, None)]);
        assert_eq!(journal.entries.last_entries(1)[0].phases[0].us, 2_000);
    }

    /// Collects the level and the `event` of each line at `info` and above.
    #[derive(Clone, Default)]
    struct CapturedLogs(Arc<Mutex<Vec<String>>>);

    struct CapturedLine(String);

    impl Visit for CapturedLine {
        fn record_debug(&mut self, _: &Field, _: &dyn std::fmt::Debug) {}

        fn record_str(&mut self, field: &Field, value: &str) {
            if field.name() == "event" {
                self.0.push_str(&format!(" {value}"));
            }
        }
    }

    impl<S: tracing::Subscriber> Layer<S> for CapturedLogs {
        fn on_event(&self, event: &tracing::Event<'_>, _: Context<'_, S>) {
            let level = *event.metadata().level();
            if level <= tracing::Level::INFO {
                let mut line = CapturedLine(level.to_string());
                event.record(&mut line);
                self.0.lock().expect("no panic").push(line.0);
            }
        }
    }

    /// The log lines that these events cause.
    fn logged(events: impl IntoIterator<Item = EventKind>) -> Vec<String> {
        let captured = CapturedLogs::default();
        let subscriber = tracing_subscriber::registry().with(captured.clone());
        tracing::subscriber::with_default(subscriber, || {
            let mut logger = EventLogger::default();
            for kind in events {
                logger.log(&event(kind, "so"), &NodeDirectory::default());
            }
        });
        captured.0.lock().expect("no panic").clone()
    }

    #[test]
    fn a_start_logs_no_lost_leader() {
        let lost = |cause| EventKind::LeaderLost { cause };
        let lines = logged([
            EventKind::Waiting,
            lost(Cause::Started),
            EventKind::BecameLeader(new_leader(1, None)),
            lost(Cause::LeaderSilent),
            EventKind::Waiting,
            EventKind::Warning,
        ]);
        assert_eq!(lines, ["INFO leads", "INFO leader_lost", "INFO waiting", "WARN warning"]);
    }

    #[test]
    fn lost_bytes_are_a_warning() {
        let lines = logged([0, 7].map(|bytes| EventKind::BytesLost { bytes }));
        assert_eq!(lines, ["INFO bytes_lost", "WARN bytes_lost"]);
    }

    #[test]
    fn a_new_route_is_logged_if_clients_waited_for_it() {
        let served = |held| EventKind::ClientsServed { master: redis_addr(1), held_for: held };
        let lines = logged([None, None, Some(Duration::ZERO)].map(served));
        assert_eq!(lines, ["INFO clients_served"; 2]);
    }
}
