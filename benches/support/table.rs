//! Summarizes samples as a Markdown table.
//!
//! `benches/election` includes only this file, so it must not use other crates.

use std::collections::HashMap;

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
