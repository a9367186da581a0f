//! Counters of elections, and their metrics.

use std::time::Duration;

use hive_election::Cause;
use hive_status::metrics::{About, Buckets, Page, by, labelled, one};

use super::KINDS;

/// The phases of a change, in order: `prepare` to `handover` belong to a switchover, `ask` to
/// `promote` to an election, `open` to both.
pub const PHASE_NAMES: [&str; 8] =
    ["prepare", "hold", "handover", "ask", "consent", "freeze", "promote", "open"];
/// Upper bounds of the buckets of every histogram, in seconds.
const BUCKETS: [f64; 14] =
    [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0];

/// The counters since the start of the sidecar.
#[derive(Clone, Debug)]
pub struct Counts {
    /// Changes of the leader, by kind ([`KINDS`]) and cause, including combinations that never
    /// occurred.
    pub(super) changes: Vec<(&'static str, Cause, u64)>,
    /// Unplanned changes of the master: time from the loss of the leader to the next one.
    pub failovers: Histogram,
    /// The same for switchovers.
    pub switchovers: Histogram,
    /// How long clients of this node were held or refused during a change.
    pub holds: Histogram,
    /// The phases of all changes, in the order of [`PHASE_NAMES`].
    pub phases: [Histogram; PHASE_NAMES.len()],
    /// Writes that old masters had reported and new masters lack, in bytes.
    pub given_up: u64,
}

/// The number of durations in each of [`BUCKETS`].
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Histogram {
    /// Not cumulative. The last number counts longer durations.
    counts: [u64; BUCKETS.len() + 1],
    /// Sum of all durations, in seconds.
    sum: f64,
}

impl Histogram {
    /// Adds a duration.
    pub fn observe(&mut self, span: Duration) {
        let seconds = span.as_secs_f64();
        let bucket = BUCKETS.iter().position(|bound| seconds <= *bound).unwrap_or(BUCKETS.len());
        self.counts[bucket] += 1;
        self.sum += seconds;
    }

    /// The number of durations.
    #[cfg(test)]
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    fn buckets(&self) -> Buckets {
        let bounds = BUCKETS.into_iter().chain([f64::INFINITY]);
        Buckets { counts: bounds.zip(self.counts).collect(), sum: self.sum }
    }
}

impl Default for Counts {
    fn default() -> Counts {
        let changes = KINDS.into_iter().flat_map(|kind| Cause::ALL.map(|cause| (kind, cause, 0)));
        Counts {
            changes: changes.collect(),
            failovers: Histogram::default(),
            switchovers: Histogram::default(),
            holds: Histogram::default(),
            phases: Default::default(),
            given_up: 0,
        }
    }
}

impl Counts {
    /// Counts a change of the leader.
    pub fn changed(&mut self, kind: &str, cause: Cause) {
        let mut changes = self.changes.iter_mut();
        if let Some((.., count)) = changes.find(|it| it.0 == kind && it.1 == cause) {
            *count += 1;
        }
    }

    /// Writes the metrics.
    pub fn write(&self, page: &mut Page) {
        let changes = self.changes.iter().map(|(kind, cause, count)| {
            (labelled([("kind", *kind), ("reason", cause.word())]), *count)
        });
        page.counter(About::of("leader_changes", "Changes of the leader"), changes);
        for (name, help, spans) in [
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
            page.histogram(About::seconds(name, help), one(Some(spans.buckets())));
        }
        let phases = PHASE_NAMES.into_iter().zip(self.phases.iter().map(Histogram::buckets));
        let help = "Phases of planned and unplanned changes";
        page.histogram(About::seconds("election_phase_duration", help), by("phase", phases));
        let help = "Writes that old masters had reported and new masters lack";
        page.counter(About::bytes("given_up", help), one(Some(self.given_up)))
    }
}
