//! What clients with small requests suffer beside a greedy or slow client.

use std::io::{self, Read as _, Write as _};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use super::memory::stable_memory_kib;
use super::{LoadResults, RunParams};
use crate::report::{MEGABYTES, MEMORY_GROWTH, Measurement, P99_RATIO, REQUESTS};
use crate::support::exchange::{Exchange, SMALL_VALUE_BYTES};
use crate::support::load::{LoadGenerator, RunResult};
use crate::support::{exchange, usage};
use crate::systems::System;

const GREEDY_VALUE_BYTES: usize = 1024 * 1024;
/// The measurement begins after this many exchanges of the background client.
const WARMUP_EXCHANGES: u64 = 10;

/// One small client, alone and beside a client that reads large values without a pause.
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
    let contended = summarize("the same beside one that pumps 1 MiB values", contended);
    let mut measurements = summarize("1 small client alone", alone).measurements;
    measurements.extend(contended.add(&P99_RATIO, p99_ratio).add(&MEGABYTES, rate).measurements);
    Ok(measurements)
}

/// What the background client and the measuring thread share.
#[derive(Default)]
struct BackgroundControl {
    stop: AtomicBool,
    started: AtomicU64,
}

impl BackgroundControl {
    /// The background client reports how many exchanges it has started, and learns whether to
    /// continue.
    fn should_continue(&self, started: u64) -> bool {
        self.started.store(started, Ordering::Relaxed);
        !self.stop.load(Ordering::Relaxed)
    }
}

/// Calls `measure` while `greedy` runs in another thread, and returns both results.
fn measure_with_background<G: Send, T>(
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

/// A background client that repeats the exchange on one connection.
fn repeat_exchange(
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

fn summarize(load: &str, mut result: RunResult) -> LoadResults {
    LoadResults::new(load)
        .add(&REQUESTS, result.exchanges as f64 / result.seconds)
        .add_latency(&mut result)
}

const SMALL_CLIENTS: usize = 20;
/// The number of requests that the greedy client sends at once.
const GREEDY_PIPELINE: usize = 5_000;
/// The number of requests that the slow client sends at once.
const SLOW_PIPELINE: usize = 16;
/// The slow client reads less each time than the replies to one pipeline, so it falls behind.
const SLOW_READ_BYTES: usize = 256;
const SLOW_READ_INTERVAL: Duration = Duration::from_micros(200);

/// Several small clients, alone and beside each kind of neighbor. Also measures the proxy's growth.
pub fn noisy_neighbor(params: &RunParams, system: &mut System) -> io::Result<Vec<Measurement>> {
    let addr = system.addr;
    let mut measurements =
        summarize("20 small clients", run_small_clients(params, addr)?).measurements;
    let (pipeline, bulk) = (
        Exchange::get(SMALL_VALUE_BYTES).pipelined(GREEDY_PIPELINE),
        Exchange::get(GREEDY_VALUE_BYTES),
    );
    type BackgroundClient<'a> = Box<dyn FnOnce(&BackgroundControl) -> io::Result<()> + Send + 'a>;
    let neighbors: [(&str, BackgroundClient); 3] = [
        (
            "the same beside 5,000 GETs at once",
            Box::new(|control| repeat_exchange(control, addr, &pipeline).map(drop)),
        ),
        (
            "the same beside 1 MiB values",
            Box::new(|control| repeat_exchange(control, addr, &bulk).map(drop)),
        ),
        ("the same beside a slow reader", Box::new(|control| read_slowly(control, addr))),
    ];
    for (load, neighbor) in neighbors {
        let before = stable_memory_kib(system)?;
        let pids = system.processes();
        let measure = || Ok((run_small_clients(params, addr)?, usage::resident_kib(&pids)?));
        let ((result, after), ()) = measure_with_background(neighbor, measure)?;
        let results = summarize(load, result);
        let results = match system.is_proxy() {
            true => results.add(&MEMORY_GROWTH, (after - before).max(0.0) / 1024.0),
            false => results,
        };
        measurements.extend(results.measurements);
    }
    Ok(measurements)
}

/// Sends pipelines whenever the socket accepts them, and reads only a part of the replies.
fn read_slowly(control: &BackgroundControl, addr: SocketAddr) -> io::Result<()> {
    let mut stream = exchange::open_connection(addr)?;
    stream.set_nonblocking(true)?;
    let request = Exchange::get(SMALL_VALUE_BYTES).pipelined(SLOW_PIPELINE).request;
    let (mut sent, mut started) = (0, 0);
    let mut buffer = [0; SLOW_READ_BYTES];
    while control.should_continue(started) {
        // After a partial write, the next write continues the same pipeline.
        match stream.write(&request[sent..]) {
            Ok(len) => sent += len,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
        if sent == request.len() {
            (sent, started) = (0, started + 1);
        }
        match stream.read(&mut buffer) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
            _ => {}
        }
        std::thread::sleep(SLOW_READ_INTERVAL);
    }
    Ok(())
}

fn run_small_clients(params: &RunParams, addr: SocketAddr) -> io::Result<RunResult> {
    let mut load = LoadGenerator::connect(addr, SMALL_CLIENTS)?;
    load.run_for(&Exchange::get(SMALL_VALUE_BYTES), params.duration / 8)?;
    load.run_for(&Exchange::get(SMALL_VALUE_BYTES), params.duration)
}
