//! The proxy's memory for idle connections, and for a reply that its client does not read.

use std::io::{self, Write as _};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use hive_test_support::wait;

use super::throughput::MANY_CLIENTS;
use super::{LoadResults, RunParams, run_steady_load};
use crate::report::{CPU_REQUESTS, MEMORY_GROWTH, MEMORY_PER_CONNECTION, Measurement, REQUESTS};
use crate::support::exchange::{Exchange, SMALL_VALUE_BYTES, TIMEOUT};
use crate::support::load::LoadGenerator;
use crate::support::{exchange, usage};
use crate::systems::System;

pub const IDLE_LOAD: &str = "50 connections beside idle ones, GET";
/// Idle connections are opened in batches, so that they do not overflow the listen queue.
const CONNECT_BATCH: usize = 50;
/// Memory counts as stable when it has not changed for this long.
const STABLE_PERIOD: Duration = Duration::from_millis(300);
/// If memory is still changing after this time, the last value is used.
const STABLE_TIMEOUT: Duration = Duration::from_secs(3);

/// The memory of a new proxy for each connection that has sent one PING, and the throughput of busy
/// clients beside these connections.
pub fn idle_connections(params: &RunParams, system: &mut System) -> io::Result<Vec<Measurement>> {
    system.restart()?;
    // A warm-up, so that one-time allocations are not attributed to the idle connections.
    LoadGenerator::connect(system.addr, MANY_CLIENTS)?
        .run_times(&Exchange::get(SMALL_VALUE_BYTES), 1000)?;
    let before = stable_memory_kib(system)?;
    let mut idle = Vec::new();
    while idle.len() * CONNECT_BATCH < params.idle_connections {
        let count = CONNECT_BATCH.min(params.idle_connections - idle.len() * CONNECT_BATCH);
        let mut batch = LoadGenerator::connect(system.addr, count)?;
        batch.run_times(&Exchange::ping(), 0)?;
        idle.push(batch);
    }
    let after = stable_memory_kib(system)?;
    let exchange = Exchange::get(SMALL_VALUE_BYTES);
    let mut run = run_steady_load(params, system, MANY_CLIENTS, &exchange)?;
    let requests = run.result.exchanges as f64;
    let results = LoadResults::new(IDLE_LOAD)
        .add(&REQUESTS, requests / run.result.seconds)
        .add_latency(&mut run.result)
        .add_cpu(&run, &CPU_REQUESTS, requests / 1e6);
    // All idle connections must still work.
    idle.iter_mut().try_for_each(|batch| batch.run_times(&Exchange::ping(), 0).map(drop))?;
    drop(idle);
    wait_for_disconnects(system)?;
    let results = match system.is_proxy() {
        true => {
            results.add(&MEMORY_PER_CONNECTION, (after - before) / params.idle_connections as f64)
        }
        false => results,
    };
    Ok(results.measurements)
}

/// Waits until the proxy's memory is stable, and returns it.
pub fn stable_memory_kib(system: &mut System) -> io::Result<f64> {
    let pids = system.processes();
    let (deadline, mut since) = (Instant::now() + STABLE_TIMEOUT, Instant::now());
    let mut last_kib = usage::resident_kib(&pids)?;
    while since.elapsed() < STABLE_PERIOD && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(20));
        let kib = usage::resident_kib(&pids)?;
        if kib != last_kib {
            (last_kib, since) = (kib, Instant::now());
        }
    }
    Ok(last_kib)
}

/// Waits until Redis has closed the idle connections, so that they do not affect the next scenario.
fn wait_for_disconnects(system: &System) -> io::Result<()> {
    wait::try_within("connections to Redis end with their clients", TIMEOUT, || {
        exchange::info_number(system.redis, "connected_clients")
            .is_ok_and(|count| count <= MANY_CLIENTS as u64)
    })
    .map_err(io::Error::other)
}

const UNREAD_REPLY_BYTES: usize = 200_000_000;

/// How much a new proxy grows while a client does not read its reply. Then the client must get all
/// of the reply.
pub fn unread_reply(params: &RunParams, system: &mut System) -> io::Result<Vec<Measurement>> {
    static EXCHANGE: OnceLock<Exchange> = OnceLock::new();
    let exchange = EXCHANGE.get_or_init(|| Exchange::get(UNREAD_REPLY_BYTES));
    if exchange::value_length(system.redis, UNREAD_REPLY_BYTES)? != UNREAD_REPLY_BYTES as u64 {
        Exchange::set(UNREAD_REPLY_BYTES).run_once(system.redis)?;
    }
    system.restart()?;
    // A warm-up, so that the buffers for ordinary large replies are not counted.
    LoadGenerator::connect(system.addr, 1)?.run_times(&Exchange::get(1024 * 1024), 20)?;
    let before = stable_memory_kib(system)?;
    let pids = system.processes();
    let mut client = exchange::open_connection(system.addr)?;
    client.write_all(&exchange.request)?;
    let (sent_at, mut peak) = (Instant::now(), before);
    while sent_at.elapsed() < params.duration.max(Duration::from_secs(1)) {
        peak = peak.max(usage::resident_kib(&pids)?);
        std::thread::sleep(Duration::from_millis(5));
    }
    exchange.read_reply(&mut client)?;
    Ok(LoadResults::new("200 MB that are not read")
        .add(&MEMORY_GROWTH, (peak - before) / 1024.0)
        .measurements)
}
