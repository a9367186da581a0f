//! Samples to figures, and figures to a table.

/// All samples of one thing that was measured.
pub struct Metric {
    label: String,
    unit: &'static str,
    /// Digits after the point.
    digits: usize,
    budget: Option<Budget>,
    samples: Vec<f64>,
}

/// The budget of a figure: the limits that the tables show beside it.
#[derive(Clone, Copy)]
pub struct Budget {
    pub median: Option<f64>,
    pub max: Option<f64>,
    /// The median has to be at least this.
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

    /// Whether one sample is above what is allowed in the median, or else at all.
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

    /// Median, smallest, largest; `None` without a sample.
    fn summary(&self) -> Option<(f64, f64, f64)> {
        let mut sorted = self.samples.clone();
        sorted.sort_unstable_by(f64::total_cmp);
        let (min, max) = (*sorted.first()?, *sorted.last()?);
        let half = sorted.len() / 2;
        let median = if sorted.len() % 2 == 1 {
            sorted[half]
        } else {
            (sorted[half - 1] + sorted[half]) / 2.0
        };
        Some((median, min, max))
    }

    /// A line of the table.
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

/// Prints the figures as a markdown table.
pub fn print_table(title: &str, metrics: &[Metric]) {
    println!("\n### {title}\n");
    println!("| what | runs | median | min | max | budget | |");
    println!("|---|---:|---:|---:|---:|---|---|");
    metrics.iter().for_each(|metric| println!("{}", metric.format_row()));
    println!();
}

/// The arguments of a program without those that cargo adds.
pub fn bench_args() -> Vec<String> {
    std::env::args().skip(1).filter(|arg| arg != "--bench").collect()
}
