//! The metrics of the proxy bench, and its reports: text for a terminal, Markdown, and JSON.

use std::collections::BTreeSet;
use std::fmt::Write as _;

use serde_json::json;

use crate::competitors::{COMPETITORS, TWEMPROXY};
use crate::durable;
use crate::support::table::median;
use crate::systems::{BARE, DIRECT, HIVE, LEASED, SHARED};

pub struct Metric {
    pub name: &'static str,
    higher_is_better: bool,
    /// The number of decimal places.
    digits: usize,
    goal: Goal,
    visibility: Visibility,
}

/// The value that redis-hive must reach.
#[derive(Clone, Copy)]
enum Goal {
    None,
    /// At least as good as the best competitor.
    BestCompetitor,
    AtMost(f64),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Visibility {
    AllTables,
    /// Not in the Markdown table.
    TerminalOnly,
    /// Only in the JSON file.
    SamplesOnly,
}

impl Metric {
    const fn higher_better(name: &'static str) -> Metric {
        Metric {
            name,
            higher_is_better: true,
            digits: 0,
            goal: Goal::BestCompetitor,
            visibility: Visibility::AllTables,
        }
    }

    const fn lower_better(name: &'static str, digits: usize, goal: Goal) -> Metric {
        Metric { name, higher_is_better: false, digits, goal, visibility: Visibility::AllTables }
    }

    const fn shown_in(self, visibility: Visibility) -> Metric {
        Metric { visibility, ..self }
    }
}

/// The metrics for the CPU time of the proxy, of Redis, and of the load generator.
macro_rules! cpu {
    ($each:literal) => {
        [
            Metric::lower_better(concat!("CPU s/", $each), 2, Goal::BestCompetitor),
            Metric::lower_better(concat!("Redis: CPU s/", $each), 2, Goal::None)
                .shown_in(Visibility::TerminalOnly),
            Metric::lower_better(concat!("client: CPU s/", $each), 2, Goal::None)
                .shown_in(Visibility::SamplesOnly),
        ]
    };
}

pub static REQUESTS: Metric = Metric::higher_better("requests/s");
pub static MEGABYTES: Metric = Metric::higher_better("MB/s");
pub static CONNECTIONS: Metric = Metric::higher_better("connections/s");
pub static MESSAGES: Metric = Metric::higher_better("messages/s");
pub static P50: Metric =
    Metric::lower_better("p50 us", 0, Goal::None).shown_in(Visibility::TerminalOnly);
/// Like [`P50`], but also shown in the Markdown table.
pub static P50_HEADLINE: Metric = Metric::lower_better("p50 us", 0, Goal::None);
pub static P99: Metric = Metric::lower_better("p99 us", 0, Goal::BestCompetitor);
pub static P999: Metric = Metric::lower_better("p99.9 us", 0, Goal::BestCompetitor);
pub static P99_RATIO: Metric = Metric::lower_better("p99 : p99 alone", 2, Goal::BestCompetitor);
pub static CPU_REQUESTS: [Metric; 3] = cpu!("M requests");
pub static CPU_BYTES: [Metric; 3] = cpu!("GB");
pub static CPU_CONNECTIONS: [Metric; 3] = cpu!("M connections");
pub static CPU_MESSAGES: [Metric; 3] = cpu!("M messages");
/// The CPU time of the master's Redis, of one replica's Redis, and of all sidecars together.
pub static CPU_REPLICATED: [Metric; 3] = [
    Metric::lower_better("master: CPU s/M requests", 2, Goal::None),
    Metric::lower_better("replica: CPU s/M requests", 2, Goal::None),
    Metric::lower_better("sidecars: CPU s/M requests", 2, Goal::None),
];
/// Connections that Redis accepted for one client.
pub static REDIS_CONNECTIONS: Metric =
    Metric::lower_better("Redis: connections", 2, Goal::None).shown_in(Visibility::TerminalOnly);
pub static MEMORY_PER_CONNECTION: Metric =
    Metric::lower_better("KiB/idle connection", 2, Goal::AtMost(1.0));
pub static MEMORY_GROWTH: Metric = Metric::lower_better("MiB grown", 2, Goal::AtMost(1.0));
pub static INSTRUCTIONS: Metric = Metric::lower_better("instructions/request", 0, Goal::None);
pub static SYSCALLS: Metric = Metric::lower_better("calls/request", 2, Goal::None);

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
type MetricKey<'a> = (&'a str, &'static Metric);

impl Report {
    /// All samples, without any aggregation.
    pub fn json(&self) -> serde_json::Value {
        let samples = self.samples.iter().map(|Sample { round, system, measurement }| {
            let Measurement { load, metric, value } = measurement;
            json!({ "round": round, "system": system, "load": load, "measure": metric.name, "value": value })
        });
        json!({ "threads": self.threads, "samples": samples.collect::<Vec<_>>() })
    }

    /// A block for each load, with median, range and ratio to the baseline for each system, and a
    /// comparison of each hive with the best competitor.
    pub fn text(&self) -> String {
        let mut out = String::new();
        for load in self.loads() {
            let metrics = self.metrics(load);
            let mut lines = vec![
                std::iter::once(String::new())
                    .chain(metrics.iter().map(|metric| metric.name.to_owned()))
                    .collect::<Vec<_>>(),
            ];
            for system in &self.systems {
                let cells = metrics.iter().map(|metric| self.cell(system, (load, metric)));
                let line: Vec<String> = std::iter::once(system.clone()).chain(cells).collect();
                if line.iter().skip(1).any(|cell| cell != "-") {
                    lines.push(line);
                }
            }
            for system in self.systems.iter().filter(|system| is_hive(system)) {
                let cells =
                    metrics.iter().map(|metric| self.format_comparison(system, (load, metric)));
                let cells: Vec<String> = cells.collect();
                if cells.iter().any(|cell| cell != "-") {
                    let reference = if system == SHARED { HIVE } else { "best peer" };
                    let title = format!("{system} : {reference}");
                    lines.push(std::iter::once(title).chain(cells).collect());
                }
            }
            let _ = writeln!(out, "\n{load} (proxy threads: {})", self.threads);
            out.push_str(&align_columns(&lines));
        }
        out
    }

    /// A row of medians for each load and metric. GET and SET share a cell.
    pub fn markdown(&self) -> String {
        let columns: Vec<&String> = self.systems.iter().collect();
        let format_row = |cells: Vec<&str>| format!("| {} |\n", cells.join(" | "));
        let mut names = vec!["median"];
        names.extend(columns.iter().map(|name| name.as_str()));
        let has_competitors = self.systems.iter().any(|system| system != BARE && !is_hive(system));
        names.extend(has_competitors.then_some("hive : best peer"));
        let mut out = format_row(names.clone());
        out.push_str(&format!("|---|{}\n", "---:|".repeat(names.len() - 1)));
        for keys in self.grouped_keys() {
            let (load, metric) = keys[0];
            let load = if keys.len() > 1 { strip_command_suffix(load) } else { load };
            let commands = if keys.len() > 1 { ", GET / SET" } else { "" };
            let mut cells = vec![format!("{load}{commands}: {}", metric.name)];
            let joined = |format_key: &dyn Fn(MetricKey) -> String| {
                keys.iter().map(|key| format_key(*key)).collect::<Vec<_>>().join(" / ")
            };
            for system in &columns {
                cells.push(joined(&|key| {
                    let value = format_value(median(self.values(system, key)), metric.digits);
                    let ratio = self.ratio(system, durable::BASELINE, key);
                    match ratio.filter(|_| metric.higher_is_better && *system != durable::BASELINE)
                    {
                        Some(ratio) => format!("{value} x{ratio:.2}"),
                        None => value,
                    }
                }));
            }
            if has_competitors {
                cells.push(joined(&|key| {
                    format_value(
                        self.best_competitor(key)
                            .and_then(|competitor| self.ratio(HIVE, competitor, key)),
                        2,
                    )
                }));
            }
            out.push_str(&format_row(cells.iter().map(String::as_str).collect()));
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
        let metrics =
            metrics.filter(|measurement| measurement.metric.visibility != Visibility::SamplesOnly);
        metrics
            .map(|measurement| measurement.metric)
            .filter(|metric| seen.insert(metric.name))
            .collect()
    }

    /// The rows of the Markdown table. Keys that differ only in GET and SET are one group, with GET
    /// first.
    fn grouped_keys(&self) -> Vec<Vec<MetricKey<'_>>> {
        let mut groups: Vec<Vec<MetricKey>> = Vec::new();
        for load in self.loads() {
            for metric in self
                .metrics(load)
                .into_iter()
                .filter(|metric| metric.visibility == Visibility::AllTables)
            {
                let matches = |(other, other_metric): &MetricKey| {
                    strip_command_suffix(other) == strip_command_suffix(load)
                        && other_metric.name == metric.name
                };
                match groups.iter_mut().find(|group| matches(&group[0])) {
                    Some(group) => group.push((load, metric)),
                    None => groups.push(vec![(load, metric)]),
                }
            }
        }
        groups.iter_mut().for_each(|group| group.sort_by_key(|(load, _)| *load));
        groups
    }

    fn values_by_round(&self, system: &str, (load, metric): MetricKey) -> Vec<(usize, f64)> {
        let matches = |sample: &&Sample| {
            let Measurement { load: sample_load, metric: sample_metric, .. } = &sample.measurement;
            sample.system == system && sample_load == load && sample_metric.name == metric.name
        };
        self.samples
            .iter()
            .filter(matches)
            .map(|sample| (sample.round, sample.measurement.value))
            .collect()
    }

    fn values(&self, system: &str, key: MetricKey) -> Vec<f64> {
        self.values_by_round(system, key).into_iter().map(|(_, value)| value).collect()
    }

    /// The median of the ratios within each round, which cancels out changes of the machine's
    /// speed.
    fn ratio(&self, system: &str, baseline: &str, key: MetricKey) -> Option<f64> {
        let others = self.values_by_round(baseline, key);
        let ratios = self.values_by_round(system, key).into_iter().filter_map(|(round, value)| {
            others
                .iter()
                .find(|(other_round, _)| *other_round == round)
                .map(|(_, other)| value / other)
        });
        median(ratios.filter(|ratio| ratio.is_finite()).collect())
    }

    /// twemproxy is left out: unlike redis-hive in its default mode, it shares its connection to
    /// Redis.
    fn best_competitor(&self, key: MetricKey) -> Option<&'static str> {
        let names =
            COMPETITORS.iter().map(|competitor| competitor.name).filter(|name| *name != TWEMPROXY);
        let medians = names.filter_map(|name| Some((name, median(self.values(name, key))?)));
        let sign = if key.1.higher_is_better { -1.0 } else { 1.0 };
        let best = medians.min_by(|(_, one), (_, other)| (one * sign).total_cmp(&(other * sign)));
        best.map(|(name, _)| name)
    }

    /// Formats the median, the range, and the ratio to the baseline.
    fn cell(&self, system: &str, key: MetricKey) -> String {
        let values = self.values(system, key);
        let digits = key.1.digits;
        let Some(median_value) = median(values.clone()) else { return "-".to_owned() };
        let min = values.iter().copied().fold(f64::INFINITY, f64::min);
        let max = values.iter().copied().fold(f64::NEG_INFINITY, f64::max);
        let has_wait_baseline = self.systems.iter().any(|other| other == durable::BASELINE);
        let baseline = match system {
            _ if has_wait_baseline => durable::BASELINE,
            LEASED => HIVE,
            _ => DIRECT,
        };
        let ratio = self.ratio(system, baseline, key).filter(|_| system != baseline);
        let ratio = ratio.map_or(String::new(), |ratio| format!(" x{ratio:.2}"));
        format!("{median_value:.digits$} ({min:.digits$}-{max:.digits$}){ratio}")
    }

    /// Formats a hive's ratio to the best competitor, and whether it reaches the goal. The hive
    /// with shared connections is compared with the default hive instead.
    fn format_comparison(&self, system: &str, key: MetricKey) -> String {
        let best = if system == SHARED { Some(HIVE) } else { self.best_competitor(key) };
        let ratio = best.and_then(|best| self.ratio(system, best, key));
        let reached = match key.1.goal {
            Goal::None => None,
            Goal::BestCompetitor if system == SHARED => None,
            Goal::BestCompetitor => {
                ratio.map(|value| if key.1.higher_is_better { value >= 1.0 } else { value <= 1.0 })
            }
            Goal::AtMost(max) => median(self.values(system, key)).map(|value| value <= max),
        };
        let outcome = reached.map(|reached| if reached { "ok" } else { "MISSED" });
        let comparison = ratio.zip(best).map(|(ratio, best)| format!("{ratio:.2} {best}"));
        match (comparison, outcome) {
            (None, None) => "-".to_owned(),
            (comparison, outcome) => {
                [comparison.as_deref(), outcome].into_iter().flatten().collect::<Vec<_>>().join(" ")
            }
        }
    }
}

fn is_hive(system: &str) -> bool {
    system != DIRECT
        && system != BARE
        && COMPETITORS.iter().all(|competitor| competitor.name != system)
}

fn strip_command_suffix(load: &str) -> &str {
    load.strip_suffix(", GET").or_else(|| load.strip_suffix(", SET")).unwrap_or(load)
}

fn format_value(value: Option<f64>, digits: usize) -> String {
    value.map_or("-".to_owned(), |value| format!("{value:.digits$}"))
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
