//! The log lines about changes of the leader: few lines for each change, with stable events and
//! fields (docs/logs.md).

use std::time::Duration;

use hive_election::Cause;
use hive_election::events::{Event, EventKind};
use hive_status::names::Directory;

use super::kind;

/// Writes the lines.
#[derive(Default)]
pub(super) struct Lines {
    /// There was a leader since this node started.
    had_leader: bool,
    /// Clients were served since then.
    has_served: bool,
}

impl Lines {
    /// Logs an event, if people should hear of it.
    pub fn log(&mut self, event: &Event, names: &Directory<'_>) {
        let (epoch, reason) = (event.epoch.0, event.reason.as_str());
        match &event.kind {
            EventKind::SwitchoverStep | EventKind::SwitchoverUndone if !reason.is_empty() => {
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
                cause = cause.word(),
                reason,
                "leader lost, election started"
            ),
            EventKind::SteppedDown { cause, .. } => tracing::info!(
                event = "stepped_down",
                epoch,
                cause = cause.word(),
                reason,
                "stepped down as leader"
            ),
            EventKind::VotesRequested { .. } => {
                tracing::info!(event = "vote_requested", epoch, reason, "requesting votes");
            }
            EventKind::RequestWithdrawn => tracing::info!(
                event = "vote_request_withdrawn",
                epoch,
                reason,
                "vote request withdrawn"
            ),
            EventKind::VoteGranted { .. } => {
                tracing::info!(event = "vote_granted", epoch, reason, "vote granted");
            }
            EventKind::Promoted { took } => tracing::info!(
                event = "redis_promoted",
                took_ms = millis(*took),
                "Redis promoted to master"
            ),
            EventKind::Leads(new) => {
                let (kind, cause) = (kind(event, new), new.cause.word());
                let (master, took_ms) = (new.leadership.master.addr, millis(new.took));
                tracing::info!(
                    event = "leads", epoch, kind, cause, %master, took_ms, reason,
                    "this node is the leader"
                );
                self.had_leader = true;
            }
            EventKind::LeadsOn(new) => tracing::info!(
                event = "leads_in_new_epoch",
                epoch,
                cause = new.cause.word(),
                reason,
                "still the leader, in a new epoch"
            ),
            EventKind::Follows(new) => {
                let (kind, cause, leader) =
                    (kind(event, new), new.cause.word(), new.leadership.leader);
                let leader_name = names.name(leader.ip).unwrap_or_default();
                let (master, took_ms) = (new.leadership.master.addr, millis(new.took));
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
            EventKind::ClientsServed { master, held } if held.is_some() || !self.has_served => {
                tracing::info!(
                    event = "clients_served", epoch, %master,
                    held_ms = millis(held.unwrap_or_default()), "clients are served"
                );
                self.has_served = true;
            }
            EventKind::Paused { on } => {
                tracing::info!(event = "pause_changed", epoch, paused = *on, "pause changed");
            }
            // At the start every node has a reason to wait.
            EventKind::Waiting if !self.had_leader => tracing::debug!(epoch, reason, "waiting"),
            EventKind::Waiting => tracing::info!(event = "waiting", epoch, reason, "waiting"),
            EventKind::Leaderless { since } => tracing::warn!(
                event = "no_leader",
                seconds = since.as_secs(),
                reason,
                "still no leader"
            ),
            EventKind::Warning => {
                tracing::warn!(event = "warning", epoch, reason, "needs attention");
            }
            EventKind::Phase(_)
            | EventKind::SwitchoverStep
            | EventKind::SwitchoverUndone
            | EventKind::Answered { .. }
            | EventKind::ClientsServed { .. } => {}
        }
    }
}

fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use hive_election::examples::redis;
    use tracing::field::{Field, Visit};
    use tracing_subscriber::layer::{Context, Layer};
    use tracing_subscriber::prelude::*;

    use super::super::tests::{event, new};
    use super::*;

    /// Keeps lines at `info` and above: the level and the message.
    #[derive(Clone, Default)]
    struct Paper(Arc<Mutex<Vec<String>>>);

    struct Line(String);

    impl Visit for Line {
        fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
            if field.name() == "message" {
                self.0.push_str(&format!(" {value:?}"));
            }
        }
    }

    impl<S: tracing::Subscriber> Layer<S> for Paper {
        fn on_event(&self, event: &tracing::Event<'_>, _: Context<'_, S>) {
            let level = *event.metadata().level();
            if level <= tracing::Level::INFO {
                let mut line = Line(level.to_string());
                event.record(&mut line);
                self.0.lock().expect("no panic").push(line.0);
            }
        }
    }

    /// The lines about these events.
    fn written(events: impl IntoIterator<Item = EventKind>) -> Vec<String> {
        let paper = Paper::default();
        let log = tracing_subscriber::registry().with(paper.clone());
        tracing::subscriber::with_default(log, || {
            let mut lines = Lines::default();
            for kind in events {
                lines.log(&event(kind, "so"), &Directory::default());
            }
        });
        paper.0.lock().expect("no panic").clone()
    }

    #[test]
    fn a_start_is_no_reason_to_worry() {
        let lost = |cause| EventKind::LeaderLost { cause };
        let told = written([
            EventKind::Waiting,
            lost(Cause::Started),
            EventKind::Leads(new(1, None)),
            lost(Cause::Silent),
            EventKind::Waiting,
            EventKind::Warning,
        ]);
        assert_eq!(
            told,
            [
                "INFO this node is the leader",
                "INFO leader lost, election started",
                "INFO waiting",
                "WARN needs attention"
            ]
        );
    }

    #[test]
    fn lost_bytes_are_a_warning() {
        let told = written([0, 7].map(|bytes| EventKind::BytesLost { bytes }));
        assert_eq!(
            told,
            ["INFO bytes lost with the old master", "WARN bytes lost with the old master"]
        );
    }

    #[test]
    fn a_new_route_is_news_if_clients_waited_for_it() {
        let served = |held| EventKind::ClientsServed { master: redis(1), held };
        let told = written([None, None, Some(Duration::ZERO)].map(served));
        assert_eq!(told, ["INFO clients are served"; 2]);
    }
}
