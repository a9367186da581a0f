//! Makes the journal (`/status`, `/transitions`, `/events`) and its counters (`/metrics`) from the events of the
//! election. `lines` logs them.

mod counts;
mod draft;
mod lines;

use std::net::{IpAddr, SocketAddr};

pub use counts::Counts;
use draft::Draft;
use hive_election::events::{Event, EventKind, NewLeader, Phase};
use hive_election::{Ask, Cause, Epoch, RedisAddr, Time, View};
use hive_status::journal::{Journal as Pages, Transition};
use hive_status::names::{Directory, Names};
use hive_status::timestamp;
use lines::Lines;

use super::asks::Request;
use super::show::names;

/// The kinds of changes of the leader.
const KINDS: [&str; 4] = ["leads", "follows", "failover", "switchover"];

/// The recorder.
pub(super) struct Journal {
    pages: Pages,
    me: IpAddr,
    names: Names,
    counts: Counts,
    lines: Lines,
    /// The change under way.
    draft: Draft,
    /// The number of the newest entry about a leader.
    newest: Option<u64>,
    master: Option<SocketAddr>,
}

impl Journal {
    /// For the node with this address.
    pub fn new(pages: Pages, me: IpAddr, names: Names) -> Journal {
        Journal {
            pages,
            me,
            names,
            counts: Counts::default(),
            lines: Lines::default(),
            draft: Draft::default(),
            newest: None,
            master: None,
        }
    }

    /// The counters.
    pub fn counts(&self) -> &Counts {
        &self.counts
    }

    /// The last entries, newest last, without details.
    pub fn last(&self, count: usize) -> Vec<Transition> {
        self.pages.last(count)
    }

    /// Logs and records these events. Their sentences get the names of nodes, which `view` has.
    pub fn write(&mut self, events: Vec<Event>, view: &View, now: Time) {
        let others: Vec<_> = view.peers.iter().map(|peer| (peer.node.ip, names(peer))).collect();
        let own = (self.me, &self.names.clone());
        let directory = Directory::new(others.iter().map(|(ip, names)| (*ip, names)).chain([own]));
        for event in events {
            let event = Event { reason: directory.told(&event.reason), ..event };
            self.lines.log(&event, &directory);
            self.record(event, now);
        }
    }

    fn record(&mut self, event: Event, now: Time) {
        match &event.kind {
            EventKind::Phase(phase) => self.draft.enter(*phase, now),
            EventKind::SwitchoverUndone => self.draft = Draft::default(),
            EventKind::LeaderLost { .. } => self.draft.lost(event.reason),
            EventKind::SteppedDown { cause, discards } => {
                let from = self.master.take();
                self.draft.lost(event.reason.clone());
                self.pages.push(Transition {
                    cause: cause.word().to_owned(),
                    bytes_given_up: *discards,
                    ..entry(&event, "resigned", from, None)
                });
            }
            EventKind::VotesRequested { offers } | EventKind::VoteGranted { offers } => {
                self.draft.chose(offers);
            }
            EventKind::Answered { by, to, refusal, offer } => {
                self.draft.answered(by.ip, to.ip, event.epoch, refusal.clone());
                offer.iter().for_each(|offer| self.draft.offered(offer));
            }
            EventKind::Leads(new) | EventKind::LeadsOn(new) | EventKind::Follows(new) => {
                self.has_leader(&event, new, now);
            }
            EventKind::BytesLost { bytes } => self.lost(*bytes),
            EventKind::ClientsServed { held, .. } => {
                held.iter().for_each(|held| self.counts.holds.observe(*held));
                self.opened(held.map(|held| held.as_micros() as u64), now);
            }
            EventKind::Paused { on } => {
                let kind = if *on { "paused" } else { "resumed" };
                self.pages.push(entry(&event, kind, self.master, self.master));
            }
            EventKind::SwitchoverStep
            | EventKind::ClientsHeld
            | EventKind::RequestWithdrawn
            | EventKind::Promoted { .. }
            | EventKind::Waiting
            | EventKind::Leaderless { .. }
            | EventKind::Warning => {}
        }
    }

    /// There is a leader again, or another one: the entry is complete but for the last phase and the lost bytes.
    fn has_leader(&mut self, event: &Event, new: &NewLeader, now: Time) {
        let draft = std::mem::take(&mut self.draft).end(now);
        let kind = kind(event, new);
        self.counts.changed(kind, new.cause);
        draft.count(&mut self.counts.phases);
        match kind {
            "failover" => self.counts.failovers.observe(new.took),
            "switchover" => self.counts.switchovers.observe(draft.whole()),
            _ => {}
        }
        let from = new.before.map(|before| socket(before.addr));
        self.master = Some(socket(new.leadership.master.addr));
        self.newest = Some(self.pages.push(Transition {
            took_ms: Some(new.took.as_millis() as u64),
            leader: Some(new.leadership.leader.ip),
            cause: new.cause.word().to_owned(),
            phases: draft.phases(),
            why: draft.why,
            offers: draft.offers,
            votes: draft.votes,
            ..entry(event, kind, from, self.master)
        }));
        self.draft.enter(Phase::Open, now);
    }

    /// A later figure replaces an earlier one.
    fn lost(&mut self, bytes: u64) {
        let mut known = 0;
        if let Some(newest) = self.newest {
            let replace = |entry: &mut Transition| entry.bytes_given_up.replace(bytes);
            self.pages.amend(newest, |entry| known = replace(entry).unwrap_or_default());
        }
        self.counts.given_up += bytes.saturating_sub(known);
    }

    /// Clients are served, after they were held for this many microseconds.
    fn opened(&mut self, held_us: Option<u64>, now: Time) {
        let Some(newest) = self.newest.filter(|_| self.draft.opens()) else { return };
        let draft = std::mem::take(&mut self.draft).end(now);
        draft.count(&mut self.counts.phases);
        self.pages.amend(newest, |entry| {
            entry.phases.extend(draft.phases());
            entry.held_us = held_us;
        });
    }

    /// Records a request that has its result in this epoch.
    pub fn requested(&mut self, request: Request, result: &str, epoch: Epoch) {
        let Request { ask, requester, epoch: before } = request;
        let has_moved = matches!(ask, Ask::Switchover { .. }) && epoch > before;
        let (word, what) = match ask {
            Ask::Switchover { to: Some(to) } => ("switchover", format!("a switchover to {to}")),
            Ask::Switchover { to: None } => ("switchover", "a switchover".to_owned()),
            Ask::Pause { lasting: None } => ("pause", "a pause of failovers".to_owned()),
            Ask::Pause { lasting: Some(lasting) } => {
                ("pause", format!("a pause of failovers for {} s", lasting.as_secs()))
            }
            Ask::Resume => ("resume", "the end of the pause".to_owned()),
            Ask::TakeBack => ("resume", "to take the data back from the other hive".to_owned()),
            // A restore has an entry of its own.
            Ask::Restore { .. }
            | Ask::Begin(_)
            | Ask::EndRestore
            | Ask::Import { .. }
            | Ask::MayImport
            | Ask::Cutover { .. } => return,
        };
        let reason = format!("{requester} requested {what}: {result}");
        tracing::info!(event = "requested", epoch = epoch.0, reason, "answered a request");
        self.pages.push(Transition {
            at: hive_status::now(),
            epoch: epoch.0,
            from: self.master,
            to: self.master,
            kind: "requested".to_owned(),
            reason,
            cause: if has_moved { Cause::Planned.word().to_owned() } else { String::new() },
            request: word.to_owned(),
            requester: Some(requester),
            ..Transition::default()
        });
    }
}

fn entry(
    event: &Event,
    kind: &str,
    from: Option<SocketAddr>,
    to: Option<SocketAddr>,
) -> Transition {
    Transition {
        at: timestamp(event.at.0),
        epoch: event.epoch.0,
        from,
        to,
        kind: kind.to_owned(),
        reason: event.reason.clone(),
        ..Transition::default()
    }
}

/// The kind of a new leadership, one of [`KINDS`].
fn kind(event: &Event, new: &NewLeader) -> &'static str {
    match event.kind {
        _ if new.has_moved() && new.planned => "switchover",
        _ if new.has_moved() => "failover",
        EventKind::Follows(_) => "follows",
        _ => "leads",
    }
}

/// Converts the address of a Redis.
pub(super) fn socket(addr: RedisAddr) -> SocketAddr {
    SocketAddr::new(addr.ip, addr.port)
}

#[cfg(test)]
mod tests;
