//! The last five minutes of a few numbers, so that the charts of the web page start with data from
//! before it was opened.
//!
//! A sample is taken from the status every two seconds. All samples together use about 23 KiB.

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use hive_net::lock;
use serde::Serialize;

use crate::{RedisStatus, Status};

/// The minimum interval between two samples.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);
/// The samples cover five minutes.
const MAX_SAMPLES: usize = 150;
/// The number of replicas whose lag is charted separately. With more replicas only the largest lag
/// is kept.
const LAG_COLUMNS: usize = 5;

/// The samples since the start of the sidecar. The event loop writes them, and HTTP requests read
/// them. Clones share the samples.
#[derive(Clone, Debug)]
pub struct ChartHistory(Arc<Mutex<ChartSamples>>);

impl Default for ChartHistory {
    /// Allocates the full capacity at once, because a growing queue would round it up.
    fn default() -> ChartHistory {
        let queue = VecDeque::with_capacity(MAX_SAMPLES);
        ChartHistory(Arc::new(Mutex::new(ChartSamples {
            queue,
            replicas: [None; LAG_COLUMNS],
            master: None,
        })))
    }
}

impl ChartHistory {
    /// Takes a sample of this status, if the interval has passed.
    pub fn record(&self, status: &Status, now: Instant) {
        let mut samples = lock(&self.0);
        let last = samples.queue.back().map(|sample| sample.at);
        if last.is_none_or(|at| now.saturating_duration_since(at) >= SAMPLE_INTERVAL) {
            samples.add(status, now);
        }
    }

    /// All samples, with their ages at `now`.
    pub fn snapshot(&self, run: &str, now: Instant) -> ChartSnapshot {
        let samples = lock(&self.0);
        let row = |it: &ChartSample| {
            let age_ms = now.saturating_duration_since(it.at).as_millis() as u64;
            (
                age_ms,
                it.master_generation,
                it.offset,
                it.bytes_up,
                it.bytes_down,
                it.lags.to_vec(),
                it.max_lag,
            )
        };
        ChartSnapshot {
            run: run.to_owned(),
            master: samples.master,
            replicas: samples.replicas.to_vec(),
            rows: samples.queue.iter().map(row).collect(),
        }
    }
}

/// The JSON of `/page/history`. Rows are arrays instead of objects, to keep the response small.
#[derive(Debug, PartialEq, Serialize)]
pub struct ChartSnapshot {
    /// Identifies this start of the sidecar, so that the page notices a restart.
    run: String,
    /// The master at the time of the newest row. Rows with the same `master_generation` had this
    /// master too.
    master: Option<SocketAddr>,
    replicas: Vec<Option<IpAddr>>,
    rows: Vec<ChartRow>,
}

/// One sample as a JSON array: its age in milliseconds, a counter of master changes, the master's
/// offset, bytes from clients, bytes to clients, the lag of each replica, and the largest lag.
type ChartRow = (u64, u32, Option<u64>, u64, u64, Vec<Option<u64>>, Option<u64>);

#[derive(Debug)]
struct ChartSamples {
    /// Oldest first.
    queue: VecDeque<ChartSample>,
    /// The replica to which each column of [`ChartSample::lags`] belongs.
    replicas: [Option<IpAddr>; LAG_COLUMNS],
    /// The master of the newest sample.
    master: Option<SocketAddr>,
}

impl ChartSamples {
    fn add(&mut self, status: &Status, at: Instant) {
        let master_generation = self.queue.back().map_or(0, |last| last.master_generation);
        let master_generation =
            master_generation.wrapping_add(u32::from(self.master != status.master));
        self.master = status.master;
        let (bytes_up, bytes_down) = (status.proxy.bytes_up, status.proxy.bytes_down);
        let offset = master_offset(status);
        let (lags, max_lag) = match replica_lags(status).count() {
            0..=LAG_COLUMNS => (self.assign_lag_columns(status), None),
            _ => ([None; LAG_COLUMNS], replica_lags(status).map(|(_, lag)| lag).max()),
        };
        if self.queue.len() == MAX_SAMPLES {
            self.queue.pop_front();
        }
        self.queue.push_back(ChartSample {
            at,
            master_generation,
            offset,
            bytes_up,
            bytes_down,
            lags,
            max_lag,
        });
    }

    /// Puts the lag of each replica into its column. If all columns are used, a new replica takes
    /// the column of a replica that is gone, whose old lags are erased.
    fn assign_lag_columns(&mut self, status: &Status) -> [Option<u64>; LAG_COLUMNS] {
        let mut lags = [None; LAG_COLUMNS];
        for (ip, lag) in replica_lags(status) {
            let column = |matches: &dyn Fn(Option<IpAddr>) -> bool| {
                self.replicas.iter().position(|replica| matches(*replica))
            };
            let is_gone =
                |replica: IpAddr| !replica_lags(status).any(|(known, _)| known == replica);
            let known = column(&|replica| replica == Some(ip));
            let free = || {
                column(&|replica| replica.is_none())
                    .or_else(|| column(&|it| it.is_some_and(is_gone)))
            };
            let Some(column) = known.or_else(free) else { continue };
            if known.is_none() {
                self.replicas[column] = Some(ip);
                self.queue.iter_mut().for_each(|sample| sample.lags[column] = None);
            }
            lags[column] = Some(lag);
        }
        lags
    }
}

#[derive(Clone, Copy, Debug)]
struct ChartSample {
    at: Instant,
    /// Increases when the master changes. Offsets are only comparable if this number is equal.
    master_generation: u32,
    /// The replication offset of the master, in bytes.
    offset: Option<u64>,
    /// Bytes received from clients since the start.
    bytes_up: u64,
    bytes_down: u64,
    /// The lag of each replica, in bytes.
    lags: [Option<u64>; LAG_COLUMNS],
    /// The largest lag, instead of `lags`, if there are more replicas than columns.
    max_lag: Option<u64>,
}

/// The reachable replicas with their lags.
fn replica_lags(status: &Status) -> impl Iterator<Item = (IpAddr, u64)> {
    let lag = |(ip, redis): (IpAddr, &RedisStatus)| {
        (redis.addr != status.master).then_some((ip, redis.lag_bytes?))
    };
    status.reachable_servers().filter_map(lag)
}

/// The master's offset. It is computed as the local offset plus the local lag if possible, because
/// that works even while the master's sidecar is silent.
fn master_offset(status: &Status) -> Option<u64> {
    let mut redis = status.peers.iter().filter_map(|peer| peer.redis.as_ref());
    match status.redis.lag_bytes {
        Some(lag) => Some(status.redis.offset.saturating_add(lag)),
        None => redis.find(|redis| redis.addr == status.master).map(|redis| redis.offset),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::PeerStatus;

    /// The status of 10.0.0.2. It and 10.0.0.3 are replicas of 10.0.0.1.
    fn example() -> Status {
        let json = include_str!("../../tests/support/status.json");
        serde_json::from_str(json).expect("the example is a status")
    }

    /// The example with further replicas at 10.0.0.`hosts`, in place of 10.0.0.3.
    fn with_replicas(hosts: std::ops::RangeInclusive<u8>) -> Status {
        let mut status = example();
        let replica = status.peers.pop().expect("10.0.0.3");
        status.peers.extend(hosts.map(|host| {
            let mut peer: PeerStatus = replica.clone();
            peer.addr.set_ip([10, 0, 0, host].into());
            if let Some(redis) = &mut peer.redis {
                redis.addr = Some(([10, 0, 0, host], 6379).into());
                redis.lag_bytes = Some(u64::from(host));
            }
            peer
        }));
        status
    }

    fn seconds_after(from: Instant, count: u64) -> Instant {
        from + Duration::from_secs(count)
    }

    #[test]
    fn a_sample_has_the_values_of_the_status() {
        let (history, status, start) = (ChartHistory::default(), example(), Instant::now());
        history.record(&status, start);
        let snapshot = history.snapshot("ab", start + Duration::from_millis(1500));
        assert_eq!((&*snapshot.run, snapshot.master), ("ab", status.master));
        assert_eq!(
            snapshot.replicas[..2],
            [Some([10, 0, 0, 3].into()), Some([10, 0, 0, 2].into())]
        );
        let lags = vec![Some(1024), Some(100), None, None, None];
        let (bytes_up, bytes_down) = (status.proxy.bytes_up, status.proxy.bytes_down);
        assert_eq!(snapshot.rows, [(1500, 1, Some(123_556), bytes_up, bytes_down, lags, None)]);
    }

    #[test]
    fn samples_are_two_seconds_apart_and_five_minutes_are_kept() {
        let (history, status, start) = (ChartHistory::default(), example(), Instant::now());
        for tenth in 0..4_000 {
            history.record(&status, start + Duration::from_millis(tenth * 100));
        }
        let rows = history.snapshot("ab", seconds_after(start, 400)).rows;
        assert_eq!(rows.len(), MAX_SAMPLES);
        let ages: Vec<u64> = rows.iter().map(|row| row.0).collect();
        assert_eq!((ages[0], ages[1], ages[149]), (300_000, 298_000, 2_000));
        let bytes = lock(&history.0).queue.capacity() * size_of::<ChartSample>();
        assert!((22 << 10..=23 << 10).contains(&bytes), "{bytes} bytes");
    }

    #[test]
    fn offsets_of_another_master_are_marked() {
        let (history, mut status, start) = (ChartHistory::default(), example(), Instant::now());
        history.record(&status, start);
        status.master = None;
        history.record(&status, seconds_after(start, 2));
        status.master = Some(([10, 0, 0, 3], 6379).into());
        status.redis.lag_bytes = None;
        history.record(&status, seconds_after(start, 4));
        let snapshot = history.snapshot("ab", seconds_after(start, 4));
        assert_eq!(snapshot.rows.iter().map(|row| row.1).collect::<Vec<_>>(), [1, 2, 3]);
        assert_eq!(snapshot.rows[2].2, Some(122_532), "the offset that the new master reports");
    }

    #[test]
    fn a_new_replica_takes_the_column_of_one_that_is_gone() {
        let (history, start) = (ChartHistory::default(), Instant::now());
        // Together with the node itself, 10.0.0.2, these fill all five columns.
        history.record(&with_replicas(3..=6), start);
        history.record(&with_replicas(4..=7), seconds_after(start, 2));
        let snapshot = history.snapshot("ab", seconds_after(start, 2));
        let lag_at = |row: usize, host: u8| {
            let ip = Some([10, 0, 0, host].into());
            snapshot
                .replicas
                .iter()
                .position(|it| *it == ip)
                .and_then(|at| snapshot.rows[row].5[at])
        };
        assert_eq!((lag_at(0, 4), lag_at(1, 4), lag_at(0, 3)), (Some(4), Some(4), None));
        assert_eq!(
            (lag_at(0, 7), lag_at(1, 7)),
            (None, Some(7)),
            "the column's old lags are erased"
        );
    }

    #[test]
    fn of_many_replicas_only_the_largest_lag_is_kept() {
        let (history, start) = (ChartHistory::default(), Instant::now());
        history.record(&with_replicas(3..=50), start);
        let snapshot = history.snapshot("ab", start);
        assert_eq!(
            (snapshot.rows[0].5.clone(), snapshot.rows[0].6),
            (vec![None; LAG_COLUMNS], Some(100))
        );
    }

    #[test]
    fn a_silent_replica_has_no_lag() {
        let (history, mut status, start) = (ChartHistory::default(), example(), Instant::now());
        status.peers.iter_mut().for_each(|peer| peer.reachable = false);
        history.record(&status, start);
        assert_eq!(history.snapshot("ab", start).rows[0].5, [Some(100), None, None, None, None]);
    }
}
