//! Short connections.

use std::io;
use std::time::Instant;

use super::{LoadResults, RunParams, run_metered};
use crate::load::RunResult;
use crate::report::{CONNECTIONS, CPU_CONNECTIONS, Measurement, P50, P99, REDIS_CONNECTIONS};
use crate::systems::System;
use crate::talk::{self, Exchange};

/// Clients at the same time, a thread each.
const CONNECTING_CLIENTS: usize = 8;

/// Connect, PING, close.
pub fn short_connections(params: &RunParams, system: &mut System) -> io::Result<Vec<Measurement>> {
    let (addr, redis) = (system.addr, system.redis);
    let accepted = || talk::info_number(redis, "total_connections_received");
    let before = accepted()?;
    let mut run = run_metered(system, || {
        let start = Instant::now();
        let client = || -> io::Result<Vec<u32>> {
            let ping = Exchange::ping();
            let mut latencies = Vec::new();
            while start.elapsed() < params.duration {
                let started = Instant::now();
                ping.run_on(&mut talk::open_connection(addr)?)?;
                latencies.push(u32::try_from(started.elapsed().as_nanos()).unwrap_or(u32::MAX));
            }
            Ok(latencies)
        };
        let all: io::Result<Vec<Vec<u32>>> = std::thread::scope(|scope| {
            let clients: Vec<_> = (0..CONNECTING_CLIENTS).map(|_| scope.spawn(client)).collect();
            let joined = clients.into_iter().map(|client| client.join());
            joined.map(|client| client.map_err(|_| io::Error::other("a panic"))?).collect()
        });
        let latencies = all?.concat();
        let seconds = start.elapsed().as_secs_f64();
        Ok(RunResult { exchanges: latencies.len() as u64, seconds, latencies })
    })?;
    let connections = run.result.exchanges as f64;
    // The question itself came on another one.
    let accepted = accepted()?.saturating_sub(before + 1) as f64;
    let results = LoadResults::new("connect, PING, close")
        .add(&CONNECTIONS, connections / run.result.seconds)
        .add(&P50, run.result.quantile(0.5))
        .add(&P99, run.result.quantile(0.99))
        .add(&REDIS_CONNECTIONS, accepted / connections);
    Ok(results.add_cpu(&run, &CPU_CONNECTIONS, connections / 1e6).measurements)
}
