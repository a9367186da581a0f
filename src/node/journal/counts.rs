//! Counters of elections, and their metrics.

use std::time::Duration;

use hive_election::Cause;
use hive_status::metrics::{
    HistogramBuckets, MetricFamily, MetricsPage, by_label, to_labels, unlabelled,
};

use super::CHANGE_KINDS;

/// The phases of a change, in order: `prepare` to `handover` belong to a switchover, `ask` to
/// `promote` to an election, `open` to both.
pub const PHASE_NAMES: [&str; 8] =
    ["prepare", "hold", "handover", "ask", "consent", "freeze", "promote", "open"];
/// Upper bounds of the buckets of every histogram, in seconds.
const DURATION_BUCKETS: [f64; 14] =
    [0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0];

/// The counters since the start of the sidecar.
#[derive(Clone, Debug)]
pub struct ElectionCounters {
    /// Changes of the leader, by kind ([`CHANGE_KINDS`]) and cause, including combinations that never
    /// occurred.
    pub(super) changes: Vec<(&'static str, Cause, u64)>,
    /// Unplanned changes of the master: time from the loss of the leader to the next one.
    pub failovers: DurationHistogram,
    /// The same for switchovers.
    pub switchovers: DurationHistogram,
    /// How long clients of this node were held or refused during a change.
    pub holds: DurationHistogram,
    /// The phases of all changes, in the order of [`PHASE_NAMES`].
    pub phases: [DurationHistogram; PHASE_NAMES.len()],
    /// Writes that old masters had reported and new masters lack, in bytes.
    pub lost_bytes: u64,
}

/// The number of durations in each of [`DURATION_BUCKETS`].
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct DurationHistogram {
    /// Not cumulative. The last number counts longer durations.
    counts: [u64; DURATION_BUCKETS.len() + 1],
    /// Sum of all durations, in seconds.
    sum: f64,
}

impl DurationHistogram {
    /// Adds a duration.
    pub fn observe(&mut self, duration: Duration) {
        let seconds = duration.as_secs_f64();
        let bucket = DURATION_BUCKETS
            .iter()
            .position(|bound| seconds <= *bound)
            .unwrap_or(DURATION_BUCKETS.len());
        self.counts[bucket] += 1;
        self.sum += seconds;
    }

    /// The number of durations.
    #[cfg(test)]
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    fn buckets(&self) -> HistogramBuckets {
        let bounds = DURATION_BUCKETS.into_iter().chain([f64::INFINITY]);
        HistogramBuckets { counts: bounds.zip(self.counts).collect(), sum: self.sum }
    }
}

impl Default for ElectionCounters {
    fn default() -> ElectionCounters {
        let changes =
            CHANGE_KINDS.into_iter().flat_map(|kind| Cause::ALL.map(|cause| (kind, cause, 0)));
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
    /// Counts a change of the leader.
    pub fn count_change(&mut self, kind: &str, cause: Cause) {
        let mut changes = self.changes.iter_mut();
        if let Some((.., count)) = changes.find(|it| it.0 == kind && it.1 == cause) {
            *count += 1;
        }
    }

    /// Writes the metrics.
    pub fn write_metrics(&self, page: &mut MetricsPage) {
        let changes = self.changes.iter().map(|(kind, cause, count)| {
            (to_labels([("kind", *kind), ("reason", cause.as_str())]), *count)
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
