//! The results of the proxy bench that `benches/README.md` shows.

use crate::competitors::TWEMPROXY;
use crate::durable::BASELINE;
use crate::report::{
    CONNECTIONS, CPU_BYTES, CPU_CONNECTIONS, CPU_MESSAGES, CPU_REPLICATED, CPU_REQUESTS, MEGABYTES,
    MEMORY_PER_CONNECTION, MESSAGES, Metric, MetricKey, P50, P99, REQUESTS, Report, SYSCALLS,
};
use crate::scenarios::IDLE_LOAD;
use crate::support::table::{Table, median};
use crate::systems::{BARE, DIRECT, HIVE, SHARED};

/// What a cell shows of the system with this name.
#[derive(Clone, Copy)]
enum Cell {
    /// The median and the range.
    Spread(&'static str),
    Median(&'static str),
    /// The ratio to the system of the first column.
    Ratio(&'static str),
    /// The ratio of the first column to the system with the lowest median.
    RatioToLowest(&'static [&'static str]),
}

use Cell::{Median, Ratio, RatioToLowest, Spread};

/// A row's label, and its load and metric.
type Row = (&'static str, &'static str, &'static Metric);

/// A table has only the rows and columns that were measured.
pub fn print_tables(reports: &[Report]) {
    let cpu = &CPU_REQUESTS[0];
    print_table(
        reports,
        "CPU seconds of the proxy",
        &[
            ("redis-hive", Spread(HIVE)),
            ("HAProxy", Median("haproxy")),
            ("nginx", Median("nginx")),
            ("Envoy", Median("envoy")),
            ("ratio to the better of HAProxy and nginx", RatioToLowest(&["haproxy", "nginx"])),
        ],
        &[
            ("a million GET, 1 client", "1 connection, GET", cpu),
            ("a million GET, 50 clients", "50 connections, GET", cpu),
            ("a million SET, 50 clients", "50 connections, SET", cpu),
            ("a million GET, 500 clients", "500 connections, GET", cpu),
            ("a million GET, pipelines of 64", "pipeline 64, GET", cpu),
            ("a million messages, 50 subscribers", "pub/sub, 1 to 50", &CPU_MESSAGES[0]),
            ("a million connections", "connect, PING, close", &CPU_CONNECTIONS[0]),
            ("1 GB in values of 64 KiB", "64 KiB, GET", &CPU_BYTES[0]),
            ("1 GB in values of 1 MiB", "1 MiB, GET", &CPU_BYTES[0]),
            ("memory: KiB per idle connection", IDLE_LOAD, &MEMORY_PER_CONNECTION),
        ],
    );
    print_table(
        reports,
        "ratio to no proxy",
        &[
            ("no proxy", Spread(DIRECT)),
            ("`shared`", Ratio(SHARED)),
            ("`session`", Ratio(HIVE)),
            ("twemproxy", Ratio(TWEMPROXY)),
            ("HAProxy", Ratio("haproxy")),
        ],
        &[
            ("GET/s, 50 clients", "50 connections, GET", &REQUESTS),
            ("SET/s, 50 clients", "50 connections, SET", &REQUESTS),
            ("GET/s, 500 clients", "500 connections, GET", &REQUESTS),
            ("GET/s, pipelines of 16", "pipeline 16, GET", &REQUESTS),
            ("connections/s", "connect, PING, close", &CONNECTIONS),
            ("messages/s, 50 subscribers", "pub/sub, 1 to 50", &MESSAGES),
            ("MB/s, SET of 64 KiB", "64 KiB, SET", &MEGABYTES),
            (
                "Redis: CPU seconds per million GET, 50 clients",
                "50 connections, GET",
                &CPU_REQUESTS[1],
            ),
            ("the same, 500 clients", "500 connections, GET", &CPU_REQUESTS[1]),
        ],
    );
    print_table(
        reports,
        "ratio to `WAIT 1`",
        &[
            ("`WAIT 1`", Spread(BASELINE)),
            ("default mode", Ratio("K=0")),
            ("durable", Ratio("K=1")),
            ("durable, `shared`", Ratio("K=1, shared")),
            ("durable, `--sync-reads on`", Ratio("K=1, reads")),
            ("`bare`", Ratio(BARE)),
        ],
        &[
            ("SET/s, 1 client", "1 connection, SET", &REQUESTS),
            ("SET/s, 50 clients", "50 connections, SET", &REQUESTS),
            ("SET/s, 500 clients", "500 connections, SET", &REQUESTS),
            ("SET/s, pipelines of 16", "50 connections, pipeline 16, SET", &REQUESTS),
            ("GET/s, 1 client", "1 connection, GET", &REQUESTS),
            ("GET/s, 50 clients", "50 connections, GET", &REQUESTS),
        ],
    );
    print_table(
        reports,
        "cost of a SET",
        &[
            ("durable, `shared`", Median("K=1, shared")),
            ("`bare`", Median(BARE)),
            ("`WAIT 1`", Median(BASELINE)),
        ],
        &[
            ("50 clients: µs of all three sidecars", "50 connections, SET", &CPU_REPLICATED[2]),
            ("50 clients: µs of the master's Redis", "50 connections, SET", &CPU_REPLICATED[0]),
            ("50 clients: µs of each replica's Redis", "50 connections, SET", &CPU_REPLICATED[1]),
            ("1 client: µs of all three sidecars", "1 connection, SET", &CPU_REPLICATED[2]),
            ("1 client: their system calls", "1 connection, SET", &SYSCALLS),
        ],
    );
    print_table(
        reports,
        "time of a SET, µs",
        &[
            ("`WAIT 1`", Median(BASELINE)),
            ("default mode", Median("K=0")),
            ("durable", Median("K=1")),
            ("durable, at a replica's node", Median("K=1, replica's node")),
            ("durable, `shared`", Median("K=1, shared")),
        ],
        &[
            ("1 client", "1 connection, SET", &P50),
            ("50 clients", "50 connections, SET", &P50),
            ("50 clients, 99th percentile", "50 connections, SET", &P99),
            ("distant nodes, 1 client", "0.5 ms between nodes, 1 connection, SET", &P50),
            ("distant nodes, 50 clients", "0.5 ms between nodes, 50 connections, SET", &P50),
        ],
    );
}

fn print_table(reports: &[Report], title: &str, columns: &[(&str, Cell)], rows: &[Row]) {
    let (Spread(first) | Median(first)) = columns[0].1 else {
        unreachable!("ratios refer to the first column");
    };
    let mut table = Table::new(title);
    for &(label, load, metric) in rows {
        let key = (load, metric);
        // Reports share the names of loads, but not the system of the first column.
        let Some(report) = reports.iter().find(|it| !it.values(first, key).is_empty()) else {
            continue;
        };
        for &(heading, cell) in columns {
            for sample in samples(report, cell, first, key) {
                table.add(label, heading, sample);
            }
        }
    }
    table.print();
}

fn samples(report: &Report, cell: Cell, first: &str, key: MetricKey) -> Vec<f64> {
    let median_of = |system| median(report.values(system, key));
    Vec::from_iter(match cell {
        Spread(system) => return report.values(system, key),
        Median(system) => median_of(system),
        Ratio(system) => report.ratio(system, first, key),
        RatioToLowest(systems) => {
            let medians = systems.iter().filter_map(|system| Some((*system, median_of(system)?)));
            let lowest = medians.min_by(|(_, one), (_, other)| one.total_cmp(other));
            lowest.and_then(|(system, _)| report.ratio(first, system, key))
        }
    })
}
