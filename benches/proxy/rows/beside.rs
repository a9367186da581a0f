//! Several clients with small requests beside one that is greedy or slow.

use std::io::{self, Read as _, Write as _};
use std::net::SocketAddr;
use std::time::Duration;

use super::fair::{
    BackgroundControl, GREEDY_VALUE_BYTES, measure_with_background, repeat_exchange,
};
use super::idle::stable_memory_kib;
use super::{LoadResults, RunParams};
use crate::load::{LoadGenerator, RunResult};
use crate::meter;
use crate::report::{MEMORY_GROWTH, Measurement, P50, P99, REQUESTS};
use crate::systems::System;
use crate::talk::{self, Exchange, SMALL_VALUE_BYTES};

/// Clients with small requests.
const SMALL_CLIENTS: usize = 20;
/// Requests that the greedy client sends at once.
const GREEDY_PIPELINE: usize = 5_000;
/// Requests that the slow client sends at once,
const SLOW_PIPELINE: usize = 16;
/// and what it reads each time, in bytes: less than the replies to these.
const SLOW_READ_BYTES: usize = 256;
/// Its pause between two reads.
const SLOW_READ_INTERVAL: Duration = Duration::from_micros(200);

/// Alone, and beside each of the others; with the growth of the proxy's memory.
pub fn noisy_neighbor(params: &RunParams, system: &mut System) -> io::Result<Vec<Measurement>> {
    let addr = system.addr;
    let mut measurements =
        summarize_clients("20 small clients", run_small_clients(params, addr)?).measurements;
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
        let measure = || Ok((run_small_clients(params, addr)?, meter::resident_kib(&pids)?));
        let ((result, after), ()) = measure_with_background(neighbor, measure)?;
        let results = summarize_clients(load, result);
        let results = match system.is_proxy() {
            true => results.add(&MEMORY_GROWTH, (after - before).max(0.0) / 1024.0),
            false => results,
        };
        measurements.extend(results.measurements);
    }
    Ok(measurements)
}

/// Sends small requests whenever there is room, and takes few of the replies.
fn read_slowly(control: &BackgroundControl, addr: SocketAddr) -> io::Result<()> {
    let mut stream = talk::open_connection(addr)?;
    stream.set_nonblocking(true)?;
    let request = Exchange::get(SMALL_VALUE_BYTES).pipelined(SLOW_PIPELINE).request;
    let (mut sent, mut started) = (0, 0);
    let mut buffer = [0; SLOW_READ_BYTES];
    while control.should_continue(started) {
        // A request that was begun has to be completed.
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

fn summarize_clients(load: &str, mut result: RunResult) -> LoadResults {
    LoadResults::new(load)
        .add(&REQUESTS, result.exchanges as f64 / result.seconds)
        .add(&P50, result.quantile(0.5))
        .add(&P99, result.quantile(0.99))
}
