//! Switchovers under ten writers: how long the writers wait, and whether a write is lost.
//!
//! The pause is the longest gap of any writer that ended after `POST /switchover` was sent and began
//! before its answer. A disconnected writer counts as an error, and does not repeat its write.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::time::{Duration, Instant, SystemTime};

use hive_local::nodes::HTTP_PORT;
use hive_test_support::hive::TestHive;
use hive_test_support::http;
use hive_test_support::keys::missing_keys_at;
use hive_test_support::writer::{WriteHistory, WriterGroup, WriterOptions, longest_gap};

use crate::round::{
    HOSTS, RoundLogs, WRITES_PER_PHASE, format_time_of_day, log_lengths, reset_hive,
    wait_until_healthy,
};
use crate::support::millis;
use crate::support::writer::writer_options;

/// The writers are spread over all nodes.
const WRITERS: usize = 10;
/// At the usual pace, ten writers would only measure how two CPUs are shared.
const WRITE_INTERVAL: Duration = Duration::from_millis(1);
/// Longer than a node may take to answer the request for a switchover.
const TIMEOUT: Duration = Duration::from_secs(12);

pub struct SwitchoverResult {
    /// In milliseconds.
    pub pause: f64,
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
pub fn measure_switchover(hive: &mut TestHive, number: usize) -> SwitchoverResult {
    let before = reset_hive(hive);
    let (logs, full_syncs_before) = (log_lengths(hive), count_full_syncs(hive));
    let target_host = HOSTS[number % HOSTS.len()];
    let options = WriterOptions {
        write_interval: WRITE_INTERVAL,
        ..writer_options(&HOSTS.map(|host| hive.write_addr(host)))
    };
    let writers = WriterGroup::spawn("w", &options, WRITERS);
    writers.wait_for(WRITES_PER_PHASE);

    let (requested_at, wall) = (Instant::now(), SystemTime::now());
    let to = SocketAddr::from((hive.ip(target_host), HTTP_PORT));
    let (code, response) = http::post(to, "/switchover", TIMEOUT).expect("an answer");
    let answered_at = Instant::now();
    assert_eq!(code, 200, "no switchover: {response}");
    writers.wait_for(WRITES_PER_PHASE);
    let after = wait_until_healthy(hive);
    let history = writers.stop_each();
    let keys: Vec<String> = history.iter().flat_map(|history| history.acked.clone()).collect();
    let lost_writes = missing_keys_at(hive, hive.write_addr(target_host), &keys).len();

    let gap =
        |history: &WriteHistory| longest_gap(&history.ack_times, requested_at, Some(answered_at));
    let pauses: Vec<(Instant, Duration)> = history.iter().map(gap).collect();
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
    for (id, pause) in pauses.iter().enumerate() {
        let _ = writeln!(
            summary,
            "writer {id} at node {}: {}",
            HOSTS[id % HOSTS.len()],
            describe_gap(*pause)
        );
    }
    SwitchoverResult {
        pause: millis(pauses.iter().map(|(_, length)| *length).max().unwrap_or_default()),
        errors: history.iter().map(|history| history.errors.len()).sum(),
        lost_writes,
        full_syncs: count_full_syncs(hive) - full_syncs_before,
        logs: RoundLogs::new(summary, logs),
    }
}

fn count_full_syncs(hive: &TestHive) -> u64 {
    hive.full_sync_counts(&HOSTS).into_iter().sum()
}
