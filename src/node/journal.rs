//! Makes the journal (`/status`, `/transitions`, `/events`) and its counters (`/metrics`) from the events of the
//! election. `lines` logs them.

mod counts;
mod draft;
mod lines;

use std::net::{IpAddr, SocketAddr};

pub use counts::ElectionCounters;
use draft::PendingChange;
use hive_election::events::{Event, EventKind, NewLeader, Phase};
use hive_election::{AdminRequest, Cause, ElectionStatus, Epoch, RedisAddr, Time};
use hive_status::format_timestamp;
use hive_status::journal::{Journal as Pages, Transition};
use hive_status::names::{NodeDirectory, NodeNames};
use lines::EventLogger;

use super::asks::PendingRequest;
use super::show::peer_names;

/// The kinds of changes of the leader.
const CHANGE_KINDS: [&str; 4] = ["leads", "follows", "failover", "switchover"];

/// The recorder.
pub(super) struct JournalRecorder {
    entries: Pages,
    me: IpAddr,
    names: NodeNames,
    counters: ElectionCounters,
    logger: EventLogger,
    /// The change under way.
    pending: PendingChange,
    /// The number of the newest entry about a leader.
    last_leader_entry: Option<u64>,
    master: Option<SocketAddr>,
}

impl JournalRecorder {
    /// For the node with this address.
    pub fn new(entries: Pages, me: IpAddr, names: NodeNames) -> JournalRecorder {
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

    /// The counters.
    pub fn counters(&self) -> &ElectionCounters {
        &self.counters
    }

    /// The last entries, newest last, without details.
    pub fn last_entries(&self, count: usize) -> Vec<Transition> {
        self.entries.last_entries(count)
    }

    /// Logs and records these events. Their sentences get the names of nodes, which `view` has.
    pub fn record_events(&mut self, events: Vec<Event>, view: &ElectionStatus, now: Time) {
        let others: Vec<_> =
            view.peers.iter().map(|peer| (peer.node.ip, peer_names(peer))).collect();
        let own = (self.me, &self.names.clone());
        let directory =
            NodeDirectory::new(others.iter().map(|(ip, names)| (*ip, names)).chain([own]));
        for event in events {
            let event = Event { reason: directory.insert_names(&event.reason), ..event };
            self.logger.log(&event, &directory);
            self.record_event(event, now);
        }
    }

    fn record_event(&mut self, event: Event, now: Time) {
        match &event.kind {
            EventKind::Phase(phase) => self.pending.enter_phase(*phase, now),
            EventKind::SwitchoverRolledBack => self.pending = PendingChange::default(),
            EventKind::LeaderLost { .. } => self.pending.record_leader_lost(event.reason),
            EventKind::SteppedDown { cause, lost_bytes: discarded_bytes } => {
                let from = self.master.take();
                self.pending.record_leader_lost(event.reason.clone());
                self.entries.push(Transition {
                    cause: cause.as_str().to_owned(),
                    bytes_given_up: *discarded_bytes,
                    ..new_entry(&event, "resigned", from, None)
                });
            }
            EventKind::VotesRequested { copies: offers }
            | EventKind::VoteGranted { copies: offers } => {
                self.pending.set_offers(offers);
            }
            EventKind::VoteAnswered { voter, candidate, refusal, copy: offer } => {
                self.pending.record_vote(voter.ip, candidate.ip, event.epoch, refusal.clone());
                offer.iter().for_each(|offer| self.pending.record_offer(offer));
            }
            EventKind::BecameLeader(new_leader)
            | EventKind::EpochRenewed(new_leader)
            | EventKind::FollowedLeader(new_leader) => {
                self.record_new_leader(&event, new_leader, now);
            }
            EventKind::BytesLost { bytes } => self.record_lost_bytes(*bytes),
            EventKind::ClientsServed { held_for: held, .. } => {
                held.iter().for_each(|held| self.counters.holds.observe(*held));
                self.record_clients_served(held.map(|held| held.as_micros() as u64), now);
            }
            EventKind::Paused { on: paused } => {
                let kind = if *paused { "paused" } else { "resumed" };
                self.entries.push(new_entry(&event, kind, self.master, self.master));
            }
            EventKind::SwitchoverStep
            | EventKind::ClientsHeld
            | EventKind::VoteRequestWithdrawn
            | EventKind::Promoted { .. }
            | EventKind::Waiting
            | EventKind::Leaderless { .. }
            | EventKind::Warning => {}
        }
    }

    /// There is a leader again, or another one: the entry is complete but for the last phase and the lost bytes.
    fn record_new_leader(&mut self, event: &Event, new_leader: &NewLeader, now: Time) {
        let change = std::mem::take(&mut self.pending).finish(now);
        let kind = change_kind(event, new_leader);
        self.counters.count_change(kind, new_leader.cause);
        change.observe_phases(&mut self.counters.phases);
        match kind {
            "failover" => self.counters.failovers.observe(new_leader.duration),
            "switchover" => self.counters.switchovers.observe(change.total_duration()),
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
            offers: change.offers,
            votes: change.votes,
            ..new_entry(event, kind, from, self.master)
        }));
        self.pending.enter_phase(Phase::Open, now);
    }

    /// A later figure replaces an earlier one.
    fn record_lost_bytes(&mut self, bytes: u64) {
        let mut previous_bytes = 0;
        if let Some(newest) = self.last_leader_entry {
            let replace = |entry: &mut Transition| entry.bytes_given_up.replace(bytes);
            self.entries.amend(newest, |entry| previous_bytes = replace(entry).unwrap_or_default());
        }
        self.counters.lost_bytes += bytes.saturating_sub(previous_bytes);
    }

    /// Clients are served, after they were held for this many microseconds.
    fn record_clients_served(&mut self, held_us: Option<u64>, now: Time) {
        let Some(newest) = self.last_leader_entry.filter(|_| self.pending.is_opening()) else {
            return;
        };
        let change = std::mem::take(&mut self.pending).finish(now);
        change.observe_phases(&mut self.counters.phases);
        self.entries.amend(newest, |entry| {
            entry.phases.extend(change.phases());
            entry.held_us = held_us;
        });
    }

    /// Records a request that has its result in this epoch.
    pub fn record_request(&mut self, pending: PendingRequest, result: &str, epoch: Epoch) {
        let PendingRequest { request, requester, epoch: request_epoch } = pending;
        let has_moved = matches!(request, AdminRequest::Switchover { .. }) && epoch > request_epoch;
        let (request_name, description) = match request {
            AdminRequest::Switchover { to: Some(candidate) } => {
                ("switchover", format!("a switchover to {candidate}"))
            }
            AdminRequest::Switchover { to: None } => ("switchover", "a switchover".to_owned()),
            AdminRequest::Pause { duration: None } => ("pause", "a pause of failovers".to_owned()),
            AdminRequest::Pause { duration: Some(lasting) } => {
                ("pause", format!("a pause of failovers for {} s", lasting.as_secs()))
            }
            AdminRequest::Resume => ("resume", "the end of the pause".to_owned()),
            AdminRequest::ForceResume => {
                ("resume", "to take the data back from the other hive".to_owned())
            }
            // A restore has an entry of its own.
            AdminRequest::Restore { .. }
            | AdminRequest::Bootstrap(_)
            | AdminRequest::EndRestore
            | AdminRequest::Import { .. }
            | AdminRequest::CheckImport
            | AdminRequest::Cutover { .. } => return,
        };
        let reason = format!("{requester} requested {description}: {result}");
        tracing::info!(event = "requested", epoch = epoch.0, reason, "answered a request");
        self.entries.push(Transition {
            at: hive_status::timestamp_now(),
            epoch: epoch.0,
            from: self.master,
            to: self.master,
            kind: "requested".to_owned(),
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
    kind: &str,
    from: Option<SocketAddr>,
    to: Option<SocketAddr>,
) -> Transition {
    Transition {
        at: format_timestamp(event.at.0),
        epoch: event.epoch.0,
        from,
        to,
        kind: kind.to_owned(),
        reason: event.reason.clone(),
        ..Transition::default()
    }
}

/// The kind of a new leadership, one of [`CHANGE_KINDS`].
fn change_kind(event: &Event, new_leader: &NewLeader) -> &'static str {
    match event.kind {
        _ if new_leader.master_changed() && new_leader.planned => "switchover",
        _ if new_leader.master_changed() => "failover",
        EventKind::FollowedLeader(_) => "follows",
        _ => "leads",
    }
}

/// Converts the address of a Redis.
pub(super) fn redis_socket_addr(addr: RedisAddr) -> SocketAddr {
    SocketAddr::new(addr.ip, addr.port)
}

#[cfg(test)]
mod tests;
