//! Switchovers under ten writers: how long the writers wait, and whether a write is lost.

use std::fmt::Write as _;
use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant, SystemTime};

use hive_local::nodes::HTTP_PORT;
use hive_test_support::hive::TestHive;
use hive_test_support::http;
use hive_test_support::keys::missing_keys_at;
use hive_test_support::writer::{WriterGroup, WriterOptions, longest_gap};

use crate::outage::SWITCHOVER_BUDGET;
use crate::round::{
    HOSTS, RoundLogs, WRITES_PER_PHASE, format_time_of_day, log_lengths, reset_hive,
    wait_until_healthy,
};
use crate::support::millis;
use crate::support::table::{Budget, Metric};
use crate::support::writer::{RECONNECT_DELAY, writer_options};

/// The writers are spread over all nodes.
const WRITERS: usize = 10;
/// At the usual pace, ten writers would only measure how two CPUs are shared.
const WRITE_INTERVAL: Duration = Duration::from_millis(1);
/// For comparison, the writers' gaps are also measured for this long before the switchover.
const BASELINE_DURATION: Duration = Duration::from_millis(100);
/// Longer than a node may take to answer the request for a switchover.
const TIMEOUT: Duration = Duration::from_secs(12);

/// The results of one switchover. Times are in milliseconds.
pub struct SwitchoverResult {
    /// The longest gap between two acknowledgements of any one writer.
    pub worst_pause: f64,
    /// The longest time in which no writer had an acknowledgement.
    pub total_pause: f64,
    /// The longest gap of any one writer in the [`BASELINE_DURATION`] before the switchover.
    pub baseline_gap: f64,
    /// The duration of the HTTP request.
    pub request_time: f64,
    /// The duration that the response states, or `None` if it reports no success.
    pub reported_time: Option<f64>,
    pub response: String,
    /// The number of errors of all writers.
    pub errors: usize,
    /// Acknowledged writes that the hive does not have afterwards.
    pub lost_writes: usize,
    /// The number of full syncs during the round.
    pub full_syncs: u64,
    pub logs: RoundLogs,
}

/// Runs one switchover. The hive is healthy before and afterwards. The round's `number` selects the
/// node that gets the request.
pub fn measure_switchover(
    hive: &mut TestHive,
    number: usize,
    reconnect: Duration,
) -> SwitchoverResult {
    let before = reset_hive(hive);
    let (logs, full_syncs_before) = (log_lengths(hive), count_full_syncs(hive));
    let target_host = HOSTS[number % HOSTS.len()];
    let options = WriterOptions {
        reconnect_delay: reconnect,
        write_interval: WRITE_INTERVAL,
        ..writer_options(&HOSTS.map(|host| hive.write_addr(host)))
    };
    let writers = WriterGroup::spawn("w", &options, WRITERS);
    writers.wait_for(WRITES_PER_PHASE);
    std::thread::sleep(BASELINE_DURATION);

    let (requested_at, wall) = (Instant::now(), SystemTime::now());
    let to = SocketAddr::from((hive.ip(target_host), HTTP_PORT));
    let response = request_switchover(to).unwrap_or_else(|error| error.to_string());
    let answered_at = Instant::now();
    writers.wait_for(WRITES_PER_PHASE);
    let after = wait_until_healthy(hive);
    let history = writers.stop_each();
    let keys: Vec<String> = history.iter().flat_map(|history| history.acked.clone()).collect();
    let lost_writes = missing_keys_at(hive, hive.write_addr(target_host), &keys).len();

    let gaps = |from: Instant, until: Instant| {
        let each =
            history.iter().map(move |history| longest_gap(&history.ack_times, from, Some(until)));
        each.collect::<Vec<(Instant, Duration)>>()
    };
    let pauses = gaps(requested_at, answered_at);
    let longest = |gaps: &[(Instant, Duration)]| {
        gaps.iter().map(|(_, length)| *length).max().unwrap_or_default()
    };
    let mut all: Vec<Instant> =
        history.iter().flat_map(|history| history.ack_times.clone()).collect();
    all.sort_unstable();
    let total_pause = longest_gap(&all, requested_at, Some(answered_at));
    let request_time = answered_at - requested_at;
    let mut summary = format!(
        "planned change from node {} to node {}, node {target_host} asked at {}, answered after {request_time:?}: \
         {response}\n",
        before.master,
        after.master,
        format_time_of_day(wall)
    );
    let describe_gap = |(start, length): (Instant, Duration)| {
        let (from, to) =
            (start.saturating_duration_since(requested_at), (start + length) - requested_at);
        format!("{length:?}, from {from:?} to {to:?} (until {})", format_time_of_day(wall + to))
    };
    let _ = writeln!(summary, "nobody: {}", describe_gap(total_pause));
    for (id, pause) in pauses.iter().enumerate() {
        let _ = writeln!(
            summary,
            "writer {id} at node {}: {}",
            HOSTS[id % HOSTS.len()],
            describe_gap(*pause)
        );
    }
    SwitchoverResult {
        worst_pause: millis(longest(&pauses)),
        total_pause: millis(total_pause.1),
        baseline_gap: millis(longest(&gaps(requested_at - BASELINE_DURATION, requested_at))),
        request_time: millis(request_time),
        reported_time: parse_reported_millis(&response),
        response,
        errors: history.iter().map(|history| history.errors.len()).sum(),
        lost_writes,
        full_syncs: count_full_syncs(hive) - full_syncs_before,
        logs: RoundLogs::new(summary, logs),
    }
}

fn count_full_syncs(hive: &TestHive) -> u64 {
    hive.full_sync_counts(&HOSTS).into_iter().sum()
}

/// Returns the text of the response.
fn request_switchover(addr: SocketAddr) -> io::Result<String> {
    let (_, body) = http::post(addr, "/switchover", TIMEOUT)?;
    Ok(body["text"].as_str().unwrap_or_default().to_owned())
}

/// The milliseconds in "10.0.0.2:7000 leads since epoch 5, after 7 ms".
fn parse_reported_millis(text: &str) -> Option<f64> {
    let (_, elapsed) = text.split_once("leads since epoch")?.1.split_once(", after ")?;
    elapsed.split_once(" ms")?.0.parse().ok()
}

pub struct SwitchoverMetrics {
    pauses: Vec<Metric>,
    total_pause: Metric,
    baseline_gap: Metric,
    request_time: Metric,
    reported_time: Metric,
    refused: Metric,
    errors: Metric,
    lost_writes: Metric,
    full_syncs: Metric,
}

/// The label and the delay of each way in which the writers reconnect.
pub const RECONNECT_MODES: [(&str, Duration); 2] =
    [("reconnecting after 10 ms", RECONNECT_DELAY), ("reconnecting at once", Duration::ZERO)];

impl SwitchoverMetrics {
    pub fn new() -> SwitchoverMetrics {
        let row = |description: &str, unit, digits| {
            Metric::new(format!("planned switchover: {description}"), unit, digits)
        };
        let pause = |(mode, _)| {
            row(&format!("pause of the worst of 10 writers, {mode}"), "ms", 1)
                .with_budget(SWITCHOVER_BUDGET)
        };
        SwitchoverMetrics {
            pauses: RECONNECT_MODES.into_iter().map(pause).collect(),
            total_pause: row("no writer at all is served", "ms", 1),
            baseline_gap: row("the worst writer's longest gap just before it", "ms", 1),
            request_time: row("request to answer", "ms", 1),
            reported_time: row("how long the answer says that it took", "ms", 0),
            refused: row("answers that do not say that it is done", "", 0)
                .with_budget(Budget::max(0.0)),
            errors: row("errors of all writers", "", 0),
            lost_writes: row("acknowledged writes lost", "", 0).with_budget(Budget::max(0.0)),
            full_syncs: row("whole copies", "", 0).with_budget(Budget::max(0.0)),
        }
    }

    /// Adds a round; `mode` is an index into [`RECONNECT_MODES`]. Returns whether the round has
    /// missed a budget, so that its logs should be saved.
    pub fn add(&mut self, mode: usize, round: &SwitchoverResult) -> bool {
        self.refused.add(f64::from(u8::from(round.reported_time.is_none())));
        if let Some(reported_time) = round.reported_time {
            self.pauses[mode].add(round.worst_pause);
            self.total_pause.add(round.total_pause);
            self.request_time.add(round.request_time);
            self.reported_time.add(reported_time);
        }
        self.baseline_gap.add(round.baseline_gap);
        self.errors.add(round.errors as f64);
        self.lost_writes.add(round.lost_writes as f64);
        self.full_syncs.add(round.full_syncs as f64);
        let is_clean =
            round.lost_writes == 0 && round.full_syncs == 0 && round.reported_time.is_some();
        !is_clean || SWITCHOVER_BUDGET.is_exceeded_by(round.worst_pause)
    }

    pub fn into_metrics(self) -> Vec<Metric> {
        let SwitchoverMetrics {
            mut pauses,
            total_pause,
            baseline_gap,
            request_time,
            reported_time,
            refused,
            errors,
            lost_writes,
            full_syncs,
        } = self;
        pauses.extend([
            total_pause,
            baseline_gap,
            request_time,
            reported_time,
            refused,
            errors,
            lost_writes,
            full_syncs,
        ]);
        pauses
    }
}
