//! Connections that do nothing.

use std::io;
use std::time::{Duration, Instant};

use hive_test_support::wait;

use super::small::MANY_CLIENTS;
use super::{LoadResults, RunParams, run_steady_load};
use crate::load::LoadGenerator;
use crate::meter;
use crate::report::{CPU_REQUESTS, MEMORY_PER_CONNECTION, Measurement, P50, P99, REQUESTS};
use crate::systems::System;
use crate::talk::{self, Exchange, SMALL_VALUE_BYTES, TIMEOUT};

/// Connections that are opened before each says its PING.
const CONNECT_BATCH: usize = 50;
/// How long memory has to stay as it is to count as settled.
const STABLE_PERIOD: Duration = Duration::from_millis(300);
/// Longest wait for that.
const STABLE_TIMEOUT: Duration = Duration::from_secs(3);

/// What each takes of a fresh proxy after one PING, and how others fare beside them.
pub fn idle_connections(params: &RunParams, system: &mut System) -> io::Result<Vec<Measurement>> {
    system.restart()?;
    // Whatever is allocated once is there before the first of them.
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
    let results = LoadResults::new(format!(
        "50 connections beside {} idle ones, GET",
        params.idle_connections
    ))
    .add(&REQUESTS, requests / run.result.seconds)
    .add(&P50, run.result.quantile(0.5))
    .add(&P99, run.result.quantile(0.99))
    .add_cpu(&run, &CPU_REQUESTS, requests / 1e6);
    // None of them was lost meanwhile.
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

/// Memory of the proxy in KiB once it stays as it is.
pub fn stable_memory_kib(system: &mut System) -> io::Result<f64> {
    let pids = system.processes();
    let (deadline, mut since) = (Instant::now() + STABLE_TIMEOUT, Instant::now());
    let mut last_kib = meter::resident_kib(&pids)?;
    while since.elapsed() < STABLE_PERIOD && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(20));
        let kib = meter::resident_kib(&pids)?;
        if kib != last_kib {
            (last_kib, since) = (kib, Instant::now());
        }
    }
    Ok(last_kib)
}

/// Waits until Redis has forgotten the clients.
fn wait_for_disconnects(system: &System) -> io::Result<()> {
    wait::try_within("connections to Redis end with their clients", TIMEOUT, || {
        talk::info_number(system.redis, "connected_clients")
            .is_ok_and(|count| count <= MANY_CLIENTS as u64)
    })
    .map_err(io::Error::other)
}
