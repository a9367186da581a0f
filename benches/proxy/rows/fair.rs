//! One client with small requests while another one takes all it can get.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use super::{LoadResults, RunParams};
use crate::load::{LoadGenerator, RunResult};
use crate::report::{MEGABYTES, Measurement, P50, P99, P99_RATIO, REQUESTS};
use crate::systems::System;
use crate::talk::{Exchange, SMALL_VALUE_BYTES};

/// Bytes of each value that the greedy client gets.
pub const GREEDY_VALUE_BYTES: usize = 1024 * 1024;
/// Exchanges of the greedy client before anything is measured beside it.
const WARMUP_EXCHANGES: u64 = 10;

/// Without the greedy client, and with it.
pub fn fairness(params: &RunParams, system: &mut System) -> io::Result<Vec<Measurement>> {
    let mut alone = run_small_client(params, system)?;
    let before = alone.quantile(0.99);
    let greedy = |control: &BackgroundControl| {
        repeat_exchange(control, system.addr, &Exchange::get(GREEDY_VALUE_BYTES))
    };
    let (mut contended, greedy_result) =
        measure_with_background(greedy, || run_small_client(params, system))?;
    let rate =
        greedy_result.exchanges as f64 * GREEDY_VALUE_BYTES as f64 / 1e6 / greedy_result.seconds;
    let p99_ratio = contended.quantile(0.99) / before;
    let contended = summarize_client("the same beside one that pumps 1 MiB values", contended);
    let mut measurements = summarize_client("1 small client alone", alone).measurements;
    measurements.extend(contended.add(&P99_RATIO, p99_ratio).add(&MEGABYTES, rate).measurements);
    Ok(measurements)
}

/// What the greedy client and the measuring thread share.
#[derive(Default)]
pub struct BackgroundControl {
    stop: AtomicBool,
    started: AtomicU64,
}

impl BackgroundControl {
    /// So many exchanges of the greedy client have begun. Returns whether it continues.
    pub fn should_continue(&self, started: u64) -> bool {
        self.started.store(started, Ordering::Relaxed);
        !self.stop.load(Ordering::Relaxed)
    }
}

/// Measures while a greedy client is at work; what both return.
pub fn measure_with_background<G: Send, T>(
    greedy: impl FnOnce(&BackgroundControl) -> io::Result<G> + Send,
    measure: impl FnOnce() -> io::Result<T>,
) -> io::Result<(T, G)> {
    let control = BackgroundControl::default();
    std::thread::scope(|scope| {
        let greedy = scope.spawn(|| greedy(&control));
        while control.started.load(Ordering::Relaxed) < WARMUP_EXCHANGES && !greedy.is_finished() {
            std::thread::sleep(Duration::from_millis(1));
        }
        let contended = measure();
        control.stop.store(true, Ordering::Relaxed);
        let greedy = greedy.join().map_err(|_| io::Error::other("a panic"))?;
        Ok((contended?, greedy?))
    })
}

/// A greedy client that repeats this exchange on one connection.
pub fn repeat_exchange(
    control: &BackgroundControl,
    addr: SocketAddr,
    exchange: &Exchange,
) -> io::Result<RunResult> {
    LoadGenerator::connect(addr, 1)?.run(exchange, |started, _| control.should_continue(started))
}

fn run_small_client(params: &RunParams, system: &System) -> io::Result<RunResult> {
    LoadGenerator::connect(system.addr, 1)?
        .run_for(&Exchange::get(SMALL_VALUE_BYTES), params.duration)
}

fn summarize_client(load: &str, mut result: RunResult) -> LoadResults {
    LoadResults::new(load)
        .add(&REQUESTS, result.exchanges as f64 / result.seconds)
        .add(&P50, result.quantile(0.5))
        .add(&P99, result.quantile(0.99))
}
