//! Writes samples, a family at a time: its description comes first, also where it has no sample.

use std::fmt::Write;

/// The beginning of every name.
const METRIC_PREFIX: &str = "redis_hive";

/// Keys and values.
pub type Labels = Vec<(&'static str, String)>;

/// Several labels.
pub fn to_labels<'a, T: AsRef<str> + ?Sized + 'a>(
    pairs: impl IntoIterator<Item = (&'static str, &'a T)>,
) -> Labels {
    pairs.into_iter().map(|(key, value)| (key, value.as_ref().to_owned())).collect()
}

/// A sample for each value of this label.
pub fn by_label<K: Into<String>, V>(
    label: &'static str,
    samples: impl IntoIterator<Item = (K, V)>,
) -> impl Iterator<Item = (Labels, V)> {
    samples.into_iter().map(move |(key, value)| (vec![(label, key.into())], value))
}

/// A sample without labels, if there is a value.
pub fn unlabelled<V>(value: Option<V>) -> Option<(Labels, V)> {
    value.map(|value| (Labels::new(), value))
}

/// What a family is.
pub struct MetricFamily {
    name: &'static str,
    help: &'static str,
    unit: Option<&'static str>,
}

impl MetricFamily {
    /// Without a unit. `name` lacks the prefix, the unit and `_total`, which are written behind it.
    pub fn new(name: &'static str, help: &'static str) -> MetricFamily {
        MetricFamily { name, help, unit: None }
    }

    /// In seconds.
    pub fn seconds(name: &'static str, help: &'static str) -> MetricFamily {
        MetricFamily { name, help, unit: Some("seconds") }
    }

    /// In bytes.
    pub fn bytes(name: &'static str, help: &'static str) -> MetricFamily {
        MetricFamily { name, help, unit: Some("bytes") }
    }
}

/// A histogram.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct HistogramBuckets {
    /// The upper bound of each bucket, and the number of values in it, not cumulative. The last bound is infinite.
    pub counts: Vec<(f64, u64)>,
    /// The sum of all values.
    pub sum: f64,
}

/// A number in a sample.
pub trait MetricValue {
    /// The number as text.
    fn format(self) -> String;
}

impl MetricValue for u64 {
    fn format(self) -> String {
        self.to_string()
    }
}

impl MetricValue for f64 {
    fn format(self) -> String {
        if self == f64::INFINITY {
            return "+Inf".to_owned();
        }
        dtoa::Buffer::new().format(self).to_owned()
    }
}

/// A page of metrics.
#[derive(Debug, Default)]
pub struct MetricsPage {
    text: String,
    /// The format is OpenMetrics, not the older text format 0.0.4.
    open_metrics: bool,
}

impl MetricsPage {
    pub fn new(open_metrics: bool) -> MetricsPage {
        MetricsPage { text: String::new(), open_metrics }
    }

    /// The whole page.
    pub fn finish(self) -> String {
        self.text + if self.open_metrics { "# EOF\n" } else { "" }
    }

    /// A gauge without labels or a unit.
    pub fn simple_gauge(&mut self, name: &'static str, help: &'static str, value: u64) {
        self.gauge(MetricFamily::new(name, help), unlabelled(Some(value)));
    }

    /// A gauge.
    pub fn gauge<V: MetricValue>(
        &mut self,
        family: MetricFamily,
        samples: impl IntoIterator<Item = (Labels, V)>,
    ) {
        let name = self.write_header(&family, "gauge");
        samples.into_iter().for_each(|(labels, value)| self.write_sample(&name, &labels, value));
    }

    /// A counter.
    pub fn counter(
        &mut self,
        family: MetricFamily,
        samples: impl IntoIterator<Item = (Labels, u64)>,
    ) {
        let name = self.write_header(&family, "counter") + "_total";
        samples.into_iter().for_each(|(labels, value)| self.write_sample(&name, &labels, value));
    }

    /// A histogram.
    pub fn histogram(
        &mut self,
        family: MetricFamily,
        samples: impl IntoIterator<Item = (Labels, HistogramBuckets)>,
    ) {
        let name = self.write_header(&family, "histogram");
        for (labels, HistogramBuckets { counts, sum }) in samples {
            self.write_sample(&format!("{name}_sum"), &labels, sum);
            let total: u64 = counts.iter().map(|(_, count)| count).sum();
            self.write_sample(&format!("{name}_count"), &labels, total);
            let (name, mut cumulative) = (format!("{name}_bucket"), 0);
            for (bound, count) in counts {
                cumulative += count;
                self.write_sample(
                    &name,
                    &[&[("le", bound.format())], &*labels].concat(),
                    cumulative,
                );
            }
        }
    }

    /// Begins a family, and returns its name.
    fn write_header(
        &mut self,
        MetricFamily { name, help, unit }: &MetricFamily,
        kind: &str,
    ) -> String {
        let unit_suffix = unit.map_or(String::new(), |unit| format!("_{unit}"));
        let name = format!("{METRIC_PREFIX}_{name}{unit_suffix}");
        // Only the older format describes a counter by its whole name.
        let total_suffix = if kind == "counter" && !self.open_metrics { "_total" } else { "" };
        // Writing to a String does not fail.
        let _ = write!(
            self.text,
            "# HELP {name}{total_suffix} {help}\n# TYPE {name}{total_suffix} {kind}\n"
        );
        if let Some(unit) = unit.filter(|_| self.open_metrics) {
            let _ = writeln!(self.text, "# UNIT {name} {unit}");
        }
        name
    }

    fn write_sample(&mut self, name: &str, labels: &[(&str, String)], value: impl MetricValue) {
        self.text.push_str(name);
        for (index, (key, value)) in labels.iter().enumerate() {
            let value = value.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
            let _ = write!(self.text, "{}{key}=\"{value}\"", if index == 0 { '{' } else { ',' });
        }
        let end = if labels.is_empty() { "" } else { "}" };
        let _ = writeln!(self.text, "{end} {}", value.format());
    }
}
