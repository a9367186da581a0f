//! The metrics of the proxy bench, and all its results as text for a terminal and as JSON.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use serde_json::json;

use crate::durable;
use crate::support::table::{format_spread, median};
use crate::systems::{DIRECT, HIVE, LEASED};

#[derive(PartialEq)]
pub struct Metric(&'static str);

/// The metrics for the CPU time of the proxy, of Redis, and of the load generator.
macro_rules! cpu {
    ($each:literal) => {
        [
            Metric(concat!("CPU s/", $each)),
            Metric(concat!("Redis: CPU s/", $each)),
            Metric(concat!("client: CPU s/", $each)),
        ]
    };
}

pub static REQUESTS: Metric = Metric("requests/s");
pub static MEGABYTES: Metric = Metric("MB/s");
pub static CONNECTIONS: Metric = Metric("connections/s");
pub static MESSAGES: Metric = Metric("messages/s");
pub static P50: Metric = Metric("p50 us");
pub static P99: Metric = Metric("p99 us");
pub static P999: Metric = Metric("p99.9 us");
pub static P99_RATIO: Metric = Metric("p99 : p99 alone");
pub static CPU_REQUESTS: [Metric; 3] = cpu!("M requests");
pub static CPU_BYTES: [Metric; 3] = cpu!("GB");
pub static CPU_CONNECTIONS: [Metric; 3] = cpu!("M connections");
pub static CPU_MESSAGES: [Metric; 3] = cpu!("M messages");
/// The CPU time of the master's Redis, of one replica's Redis, and of all sidecars together.
pub static CPU_REPLICATED: [Metric; 3] = [
    Metric("master: CPU s/M requests"),
    Metric("replica: CPU s/M requests"),
    Metric("sidecars: CPU s/M requests"),
];
/// Connections that Redis accepted for one client.
pub static REDIS_CONNECTIONS: Metric = Metric("Redis: connections");
pub static MEMORY_PER_CONNECTION: Metric = Metric("KiB/idle connection");
pub static MEMORY_GROWTH: Metric = Metric("MiB grown");
pub static INSTRUCTIONS: Metric = Metric("instructions/request");
pub static SYSCALLS: Metric = Metric("calls/request");

/// The value of one metric under one load.
pub struct Measurement {
    pub load: String,
    pub metric: &'static Metric,
    pub value: f64,
}

/// A measurement of one system in one round.
pub struct Sample {
    pub round: usize,
    pub system: String,
    pub measurement: Measurement,
}

/// All samples for one value of `--threads`.
#[derive(Default)]
pub struct Report {
    pub threads: usize,
    /// In the order of the columns.
    pub systems: Vec<String>,
    pub samples: Vec<Sample>,
}

/// The name of a load, and one of its metrics.
pub type MetricKey<'a> = (&'a str, &'static Metric);

impl Report {
    /// All samples, without any aggregation.
    pub fn json(&self) -> serde_json::Value {
        let samples = self.samples.iter().map(|Sample { round, system, measurement }| {
            let Measurement { load, metric, value } = measurement;
            json!({ "round": round, "system": system, "load": load, "measure": metric.0, "value": value })
        });
        json!({ "threads": self.threads, "samples": samples.collect::<Vec<_>>() })
    }

    /// A block for each load, with median, range and ratio to the baseline for each system.
    pub fn text(&self) -> String {
        let mut out = String::new();
        for load in self.loads() {
            let metrics = self.metrics(load);
            let mut lines = vec![
                std::iter::once(String::new())
                    .chain(metrics.iter().map(|metric| metric.0.to_owned()))
                    .collect::<Vec<_>>(),
            ];
            for system in &self.systems {
                let cells = metrics.iter().map(|metric| self.cell(system, (load, metric)));
                let line: Vec<String> = std::iter::once(system.clone()).chain(cells).collect();
                if line.iter().skip(1).any(|cell| cell != "-") {
                    lines.push(line);
                }
            }
            let _ = writeln!(out, "\n{load} (proxy threads: {})", self.threads);
            out.push_str(&align_columns(&lines));
        }
        out
    }

    fn loads(&self) -> Vec<&str> {
        let mut seen = BTreeSet::new();
        let loads = self.samples.iter().map(|sample| sample.measurement.load.as_str());
        loads.filter(|load| seen.insert(*load)).collect()
    }

    fn metrics(&self, load: &str) -> Vec<&'static Metric> {
        let mut seen = BTreeSet::new();
        let measurements = self.samples.iter().map(|sample| &sample.measurement);
        let metrics = measurements.filter(|measurement| measurement.load == load);
        metrics
            .map(|measurement| measurement.metric)
            .filter(|metric| seen.insert(metric.0))
            .collect()
    }

    fn values_by_round(&self, system: &str, (load, metric): MetricKey) -> Vec<(usize, f64)> {
        let matches = |sample: &&Sample| {
            let Measurement { load: sample_load, metric: sample_metric, .. } = &sample.measurement;
            sample.system == system && sample_load == load && *sample_metric == metric
        };
        self.samples
            .iter()
            .filter(matches)
            .map(|sample| (sample.round, sample.measurement.value))
            .collect()
    }

    pub fn values(&self, system: &str, key: MetricKey) -> Vec<f64> {
        self.values_by_round(system, key).into_iter().map(|(_, value)| value).collect()
    }

    /// The median of the ratios within each round, which cancels out changes of the machine's
    /// speed.
    pub fn ratio(&self, system: &str, baseline: &str, key: MetricKey) -> Option<f64> {
        let others = self.values_by_round(baseline, key);
        let ratios = self.values_by_round(system, key).into_iter().filter_map(|(round, value)| {
            others
                .iter()
                .find(|(other_round, _)| *other_round == round)
                .map(|(_, other)| value / other)
        });
        median(ratios.filter(|ratio| ratio.is_finite()).collect())
    }

    /// Formats the median, the range, and the ratio to the baseline.
    fn cell(&self, system: &str, key: MetricKey) -> String {
        let has_wait_baseline = self.systems.iter().any(|other| other == durable::BASELINE);
        let baseline = match system {
            _ if has_wait_baseline => durable::BASELINE,
            LEASED => HIVE,
            _ => DIRECT,
        };
        let ratio = self.ratio(system, baseline, key).filter(|_| system != baseline);
        let ratio = ratio.map_or(String::new(), |ratio| format!(" x{ratio:.2}"));
        format_spread(&self.values(system, key)) + &ratio
    }
}

/// Pads the cells. The first column is aligned left, and the others right.
fn align_columns(lines: &[Vec<String>]) -> String {
    let columns = lines.iter().map(Vec::len).max().unwrap_or(0);
    let width = |column: usize| {
        let cells = lines.iter().filter_map(|line| line.get(column));
        cells.map(|cell| cell.chars().count()).max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..columns).map(width).collect();
    let mut out = String::new();
    for line in lines {
        for (column, (cell, width)) in line.iter().zip(&widths).enumerate() {
            let _ = match column {
                0 => write!(out, "  {cell:width$}"),
                _ => write!(out, "  {cell:>width$}"),
            };
        }
        out.push('\n');
    }
    out
}
