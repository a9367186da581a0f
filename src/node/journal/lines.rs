//! The log lines about changes of the leader: few lines for each change, with stable events and
//! fields (docs/logs.md).

use std::time::Duration;

use hive_election::Cause;
use hive_election::events::{Event, EventKind};
use hive_status::names::NodeDirectory;

use super::change_kind;

/// Writes the lines.
#[derive(Default)]
pub(super) struct EventLogger {
    /// There was a leader since this node started.
    had_leader: bool,
    /// Clients were served since then.
    has_served: bool,
}

impl EventLogger {
    /// Logs an event, if people should hear of it.
    pub fn log(&mut self, event: &Event, names: &NodeDirectory<'_>) {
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
            EventKind::Promoted { duration: took } => tracing::info!(
                event = "redis_promoted",
                took_ms = millis(*took),
                "Redis promoted to master"
            ),
            EventKind::BecameLeader(new_leader) => {
                let (kind, cause) = (change_kind(event, new_leader), new_leader.cause.as_str());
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
                    change_kind(event, new_leader),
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
            EventKind::ClientsServed { master, held_for: held }
                if held.is_some() || !self.has_served =>
            {
                tracing::info!(
                    event = "clients_served", epoch, %master,
                    held_ms = millis(held.unwrap_or_default()), "clients are served"
                );
                self.has_served = true;
            }
            EventKind::Paused { on: paused } => {
                tracing::info!(event = "pause_changed", epoch, paused = *paused, "pause changed");
            }
            // At the start every node has a reason to wait.
            EventKind::Waiting if !self.had_leader => tracing::debug!(epoch, reason, "waiting"),
            EventKind::Waiting => tracing::info!(event = "waiting", epoch, reason, "waiting"),
            EventKind::Leaderless { duration: since } => tracing::warn!(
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
            | EventKind::SwitchoverRolledBack
            | EventKind::VoteAnswered { .. }
            | EventKind::ClientsServed { .. } => {}
        }
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use hive_election::examples::redis_addr;
    use tracing::field::{Field, Visit};
    use tracing_subscriber::layer::{Context, Layer};
    use tracing_subscriber::prelude::*;

    use super::super::tests::{event, new_leader};
    use super::*;

    /// Keeps lines at `info` and above: the level and the message.
    #[derive(Clone, Default)]
    struct CapturedLogs(Arc<Mutex<Vec<String>>>);

    struct CapturedLine(String);

    impl Visit for CapturedLine {
        fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
            if field.name() == "message" {
                self.0.push_str(&format!(" {value:?}"));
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

    /// The lines about these events.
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
        assert_eq!(
            lines,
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
        let lines = logged([0, 7].map(|bytes| EventKind::BytesLost { bytes }));
        assert_eq!(
            lines,
            ["INFO bytes lost with the old master", "WARN bytes lost with the old master"]
        );
    }

    #[test]
    fn a_new_route_is_logged_if_clients_waited_for_it() {
        let served = |held| EventKind::ClientsServed { master: redis_addr(1), held_for: held };
        let lines = logged([None, None, Some(Duration::ZERO)].map(served));
        assert_eq!(lines, ["INFO clients are served"; 2]);
    }
}
