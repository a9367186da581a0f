//! Large values.

use std::io;

use super::{LoadResults, RunParams, run_steady_load};
use crate::report::{CPU_BYTES, MEGABYTES, Measurement, P50, P99};
use crate::systems::System;
use crate::talk::Exchange;

/// Clients.
pub const BULK_CONNECTIONS: usize = 8;
/// The values, with how they are called.
pub const VALUE_SIZES: [(&str, usize); 2] = [("64 KiB", 64 * 1024), ("1 MiB", 1024 * 1024)];

/// Some connections, one value at a time on each.
pub fn large_values(params: &RunParams, system: &mut System) -> io::Result<Vec<Measurement>> {
    let mut measurements = Vec::new();
    for (name, bytes) in VALUE_SIZES {
        for (command, exchange) in [("GET", Exchange::get(bytes)), ("SET", Exchange::set(bytes))] {
            let mut run = run_steady_load(params, system, BULK_CONNECTIONS, &exchange)?;
            let transferred = run.result.exchanges as f64 * bytes as f64;
            let results = LoadResults::new(format!("{name}, {command}"))
                .add(&MEGABYTES, transferred / 1e6 / run.result.seconds)
                .add(&P50, run.result.quantile(0.5))
                .add(&P99, run.result.quantile(0.99))
                .add_cpu(&run, &CPU_BYTES, transferred / 1e9);
            measurements.extend(results.measurements);
        }
    }
    Ok(measurements)
}
