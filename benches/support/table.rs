//! Summarizes samples as a Markdown table, and compares them with their budgets.
//!
//! `benches/election` includes only this file, so it must not use other crates.

use std::collections::HashMap;

/// The samples of one row of the table.
pub struct Metric {
    label: String,
    unit: &'static str,
    /// The number of decimal places.
    digits: usize,
    budget: Option<Budget>,
    samples: Vec<f64>,
}

/// The limits that the table shows beside a metric.
#[derive(Clone, Copy)]
pub struct Budget {
    pub median: Option<f64>,
    pub max: Option<f64>,
    /// A lower limit, for metrics in which more is better.
    pub min_median: Option<f64>,
}

impl Budget {
    const NONE: Budget = Budget { median: None, max: None, min_median: None };

    pub const fn median(median: f64) -> Budget {
        Budget { median: Some(median), ..Budget::NONE }
    }

    pub const fn max(max: f64) -> Budget {
        Budget { max: Some(max), ..Budget::NONE }
    }

    pub const fn median_and_max(median: f64, max: f64) -> Budget {
        Budget { median: Some(median), max: Some(max), ..Budget::NONE }
    }

    pub const fn min_median(min_median: f64) -> Budget {
        Budget { min_median: Some(min_median), ..Budget::NONE }
    }

    /// Whether a sample is above the limit for the median, or without one, above that for the
    /// maximum.
    pub fn is_exceeded_by(self, sample: f64) -> bool {
        self.median.or(self.max).is_some_and(|limit| sample > limit)
    }
}

impl Metric {
    pub fn new(label: impl Into<String>, unit: &'static str, digits: usize) -> Metric {
        Metric { label: label.into(), unit, digits, budget: None, samples: Vec::new() }
    }

    pub fn with_budget(mut self, budget: Budget) -> Metric {
        self.budget = Some(budget);
        self
    }

    pub fn add(&mut self, sample: f64) {
        self.samples.push(sample);
    }

    pub fn is_empty(&self) -> bool {
        self.samples.is_empty()
    }

    /// The median, minimum and maximum, or `None` without samples.
    fn summary(&self) -> Option<(f64, f64, f64)> {
        let samples = || self.samples.iter().copied();
        let (min, max) = (samples().reduce(f64::min)?, samples().reduce(f64::max)?);
        Some((median(self.samples.clone())?, min, max))
    }

    fn format_row(&self) -> String {
        let Metric { label, unit, digits, .. } = self;
        let Some((median, min, max)) = self.summary() else {
            return format!("| {label} | 0 | - | - | - | - | |");
        };
        let n = self.samples.len();
        let (allowed, outcome) = match self.budget {
            None => ("-".to_owned(), ""),
            Some(budget) => {
                let is_within_budget = budget.median.is_none_or(|limit| median <= limit)
                    && budget.max.is_none_or(|limit| max <= limit)
                    && budget.min_median.is_none_or(|min_median| median >= min_median);
                let part = |name: &str, limit: Option<f64>| {
                    limit.map(|limit| format!("{name} {limit} {unit}"))
                };
                let parts = [
                    part("median", budget.median),
                    part("max", budget.max),
                    part("at least", budget.min_median),
                ];
                let text: Vec<String> = parts.into_iter().flatten().collect();
                (text.join(", "), if is_within_budget { "ok" } else { "MISSED" })
            }
        };
        format!(
            "| {label} | {n} | {median:.digits$} {unit} | {min:.digits$} {unit} | \
             {max:.digits$} {unit} | {allowed} | {outcome} |"
        )
    }
}

pub fn print_table(title: &str, metrics: &[Metric]) {
    println!("\n### {title}\n");
    println!("| what | runs | median | min | max | budget | |");
    println!("|---|---:|---:|---:|---:|---|---|");
    metrics.iter().for_each(|metric| println!("{}", metric.format_row()));
    println!();
}

/// The command line without the `--bench` that cargo adds.
pub fn bench_args() -> Vec<String> {
    std::env::args().skip(1).filter(|arg| arg != "--bench").collect()
}

/// Returns `None` if there are no values.
pub fn median(mut values: Vec<f64>) -> Option<f64> {
    values.sort_unstable_by(f64::total_cmp);
    let half = values.len() / 2;
    if values.len() % 2 == 1 {
        return values.get(half).copied();
    }
    Some((values.get(half.checked_sub(1)?)? + values.get(half)?) / 2.0)
}

/// A table as `benches/README.md` shows it. Rows and columns appear in the order of their first use.
pub struct Table {
    title: String,
    rows: Vec<String>,
    columns: Vec<String>,
    cells: HashMap<(usize, usize), Cell>,
}

#[derive(Default)]
struct Cell {
    samples: Vec<f64>,
    shows_sum: bool,
}

impl Table {
    /// The title is the heading of the first column.
    pub fn new(title: impl Into<String>) -> Table {
        Table { title: title.into(), rows: Vec::new(), columns: Vec::new(), cells: HashMap::new() }
    }

    /// Adds a sample to a cell that shows the median and the range.
    pub fn add(&mut self, row: &str, column: &str, sample: f64) {
        self.cell(row, column).samples.push(sample);
    }

    /// Adds to a cell that shows the sum. A median would hide a loss in one round.
    pub fn count(&mut self, row: &str, column: &str, count: usize) {
        let cell = self.cell(row, column);
        cell.shows_sum = true;
        cell.samples.push(count as f64);
    }

    fn cell(&mut self, row: &str, column: &str) -> &mut Cell {
        let index = |names: &mut Vec<String>, name: &str| {
            names.iter().position(|it| it == name).unwrap_or_else(|| {
                names.push(name.to_owned());
                names.len() - 1
            })
        };
        self.cells
            .entry((index(&mut self.rows, row), index(&mut self.columns, column)))
            .or_default()
    }

    /// Prints nothing if the table is empty.
    pub fn print(&self) {
        if self.rows.is_empty() {
            return;
        }
        println!("\n| {} | {} |", self.title, self.columns.join(" | "));
        println!("|---|{}", "---:|".repeat(self.columns.len()));
        for (row, label) in self.rows.iter().enumerate() {
            let format_cell = |column| match self.cells.get(&(row, column)) {
                None => " |".to_owned(),
                Some(Cell { samples, shows_sum: true }) => {
                    format!(" {} |", format_number(samples.iter().sum(), 0))
                }
                Some(Cell { samples, .. }) => format!(" {} |", format_spread(samples)),
            };
            println!("| {label} |{}", (0..self.columns.len()).map(format_cell).collect::<String>());
        }
        println!();
    }
}

/// The median, and the range if the samples differ.
pub fn format_spread(samples: &[f64]) -> String {
    let Some(median) = median(samples.to_vec()) else { return "-".to_owned() };
    let min = samples.iter().copied().fold(median, f64::min);
    let max = samples.iter().copied().fold(median, f64::max);
    let decimals = match median.abs() {
        100.0.. => 0,
        10.0.. => 1,
        _ => 2,
    };
    let [median, min, max] = [median, min, max].map(|value| format_number(value, decimals));
    if min == max { median } else { format!("{median} ({min}-{max})") }
}

fn format_number(value: f64, decimals: usize) -> String {
    let mut text = format!("{value:.decimals$}");
    let mut end = text.find('.').unwrap_or(text.len());
    while end > 3 + usize::from(value < 0.0) {
        end -= 3;
        text.insert(end, ',');
    }
    text
}
