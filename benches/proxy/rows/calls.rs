//! System calls, counted by strace; of Redis itself where nothing stands before it.

use std::{fs, io};

use super::bulk::{self, VALUE_SIZES};
use super::small::MANY_CLIENTS;
use super::{LoadResults, RunParams};
use crate::load::LoadGenerator;
use crate::meter::{Strace, total_calls};
use crate::report::{Measurement, SYSCALLS};
use crate::systems::System;
use crate::talk::{Exchange, SMALL_VALUE_BYTES};

/// Everything is slow under strace, so few requests of each kind.
pub fn syscalls(params: &RunParams, system: &mut System) -> io::Result<Vec<Measurement>> {
    let [(medium, medium_bytes), (large, large_bytes)] = VALUE_SIZES;
    let bulk = bulk::BULK_CONNECTIONS;
    let loads = [
        ("1 connection, GET".to_owned(), 1, 1000, Exchange::get(SMALL_VALUE_BYTES)),
        ("50 connections, GET".to_owned(), MANY_CLIENTS, 3000, Exchange::get(SMALL_VALUE_BYTES)),
        (format!("{medium}, GET"), bulk, 320, Exchange::get(medium_bytes)),
        (format!("{medium}, SET"), bulk, 320, Exchange::set(medium_bytes)),
        (format!("{large}, GET"), bulk, 64, Exchange::get(large_bytes)),
        (format!("{large}, SET"), bulk, 64, Exchange::set(large_bytes)),
    ];
    fs::create_dir_all(&params.out_dir)?;
    let mut measurements = Vec::new();
    for (name, connections, times, exchange) in loads {
        let file = format!("{} {name}.calls", system.name).replace(", ", "-").replace(' ', "-");
        let file = params.out_dir.join(file);
        let per_request = syscalls_per_request(system, connections, times, &exchange, &file)?;
        measurements.extend(
            LoadResults::new(format!("system calls: {name}"))
                .add(&SYSCALLS, per_request)
                .measurements,
        );
    }
    Ok(measurements)
}

/// Calls per request.
fn syscalls_per_request(
    system: &mut System,
    connections: usize,
    times: u64,
    exchange: &Exchange,
    file: &std::path::Path,
) -> io::Result<f64> {
    let pids = if system.is_proxy() { system.processes() } else { vec![system.redis_pid] };
    let mut load = LoadGenerator::connect(system.addr, connections)?;
    load.run_times(exchange, times / 8)?;
    let mut strace = Strace::attach(&pids, file)?;
    let result = load.run_times(exchange, times)?;
    strace.detach()?;
    Ok(total_calls(&fs::read_to_string(file)?)? / result.exchanges as f64)
}
