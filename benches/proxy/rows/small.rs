//! Small requests: alone, of many at once, pipelined.

use std::io;

use super::{LoadResults, RunParams, run_steady_load};
use crate::report::{CPU_REQUESTS, Measurement, P50, P99, P999, REQUESTS};
use crate::systems::System;
use crate::talk::{Exchange, SMALL_VALUE_BYTES};

/// Clients of the loads with many,
pub const MANY_CLIENTS: usize = 50;
/// and of those with more.
const VERY_MANY_CLIENTS: usize = 500;

/// One connection, one request at a time.
pub fn latency(params: &RunParams, system: &mut System) -> io::Result<Vec<Measurement>> {
    measure_get_and_set(
        params,
        system,
        &LoadSpec { name: "1 connection", connections: 1, depth: 1, reports_p999: true },
    )
}

/// Many connections, one request at a time on each.
pub fn many_connections(params: &RunParams, system: &mut System) -> io::Result<Vec<Measurement>> {
    let mut measurements = Vec::new();
    for (name, connections) in
        [("50 connections", MANY_CLIENTS), ("500 connections", VERY_MANY_CLIENTS)]
    {
        measurements.extend(measure_get_and_set(
            params,
            system,
            &LoadSpec { name, connections, depth: 1, reports_p999: false },
        )?);
    }
    Ok(measurements)
}

/// The same beside a hive that has a lease.
pub fn lease(params: &RunParams, system: &mut System) -> io::Result<Vec<Measurement>> {
    let name = "50 connections, lease";
    measure_get_and_set(
        params,
        system,
        &LoadSpec { name, connections: MANY_CLIENTS, depth: 1, reports_p999: false },
    )
}

/// Many connections, several requests at a time on each.
pub fn pipeline(params: &RunParams, system: &mut System) -> io::Result<Vec<Measurement>> {
    let mut measurements = Vec::new();
    for (name, depth) in [("pipeline 16", 16), ("pipeline 64", 64)] {
        let load = LoadSpec { name, connections: MANY_CLIENTS, depth, reports_p999: false };
        measurements.extend(measure_get_and_set(params, system, &load)?);
    }
    Ok(measurements)
}

struct LoadSpec {
    name: &'static str,
    connections: usize,
    depth: usize,
    /// Whether rare latencies are told.
    reports_p999: bool,
}

fn measure_get_and_set(
    params: &RunParams,
    system: &mut System,
    load: &LoadSpec,
) -> io::Result<Vec<Measurement>> {
    let mut measurements = Vec::new();
    for (command, exchange) in
        [("GET", Exchange::get(SMALL_VALUE_BYTES)), ("SET", Exchange::set(SMALL_VALUE_BYTES))]
    {
        let exchange = exchange.pipelined(load.depth);
        let mut run = run_steady_load(params, system, load.connections, &exchange)?;
        let requests = (run.result.exchanges * exchange.request_count) as f64;
        let results = LoadResults::new(format!("{}, {command}", load.name))
            .add(&REQUESTS, requests / run.result.seconds)
            .add(&P50, run.result.quantile(0.5))
            .add(&P99, run.result.quantile(0.99));
        let results = if load.reports_p999 {
            results.add(&P999, run.result.quantile(0.999))
        } else {
            results
        };
        let results = results.add_cpu(&run, &CPU_REQUESTS, requests / 1e6);
        measurements.extend(results.measurements);
    }
    Ok(measurements)
}
