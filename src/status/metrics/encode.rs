//! Writes samples, a family at a time: its description comes first, also where it has no sample.

use std::fmt::Write;

/// The beginning of every name.
const PREFIX: &str = "redis_hive";

/// Keys and values.
pub type Labels = Vec<(&'static str, String)>;

/// Several labels.
pub fn labelled<'a, T: AsRef<str> + ?Sized + 'a>(
    pairs: impl IntoIterator<Item = (&'static str, &'a T)>,
) -> Labels {
    pairs.into_iter().map(|(key, value)| (key, value.as_ref().to_owned())).collect()
}

/// A sample for each value of this label.
pub fn by<K: Into<String>, V>(
    label: &'static str,
    samples: impl IntoIterator<Item = (K, V)>,
) -> impl Iterator<Item = (Labels, V)> {
    samples.into_iter().map(move |(key, value)| (vec![(label, key.into())], value))
}

/// A sample without labels, if there is a value.
pub fn one<V>(value: Option<V>) -> Option<(Labels, V)> {
    value.map(|value| (Labels::new(), value))
}

/// What a family is.
pub struct About {
    name: &'static str,
    help: &'static str,
    unit: Option<&'static str>,
}

impl About {
    /// Without a unit. `name` lacks the prefix, the unit and `_total`, which are written behind it.
    pub fn of(name: &'static str, help: &'static str) -> About {
        About { name, help, unit: None }
    }

    /// In seconds.
    pub fn seconds(name: &'static str, help: &'static str) -> About {
        About { name, help, unit: Some("seconds") }
    }

    /// In bytes.
    pub fn bytes(name: &'static str, help: &'static str) -> About {
        About { name, help, unit: Some("bytes") }
    }
}

/// A histogram.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Buckets {
    /// The upper bound of each bucket, and the number of values in it, not cumulative. The last bound is infinite.
    pub counts: Vec<(f64, u64)>,
    /// The sum of all values.
    pub sum: f64,
}

/// A number in a sample.
pub trait Value {
    /// The number as text.
    fn text(self) -> String;
}

impl Value for u64 {
    fn text(self) -> String {
        self.to_string()
    }
}

impl Value for f64 {
    fn text(self) -> String {
        if self == f64::INFINITY {
            return "+Inf".to_owned();
        }
        dtoa::Buffer::new().format(self).to_owned()
    }
}

/// A page of metrics.
#[derive(Debug, Default)]
pub struct Page {
    text: String,
    /// The format is OpenMetrics, not the older text format 0.0.4.
    open: bool,
}

impl Page {
    pub fn new(open: bool) -> Page {
        Page { text: String::new(), open }
    }

    /// The whole page.
    pub fn end(self) -> String {
        self.text + if self.open { "# EOF\n" } else { "" }
    }

    /// A gauge without labels or a unit.
    pub fn single(&mut self, name: &'static str, help: &'static str, value: u64) {
        self.gauge(About::of(name, help), one(Some(value)));
    }

    /// A gauge.
    pub fn gauge<V: Value>(
        &mut self,
        about: About,
        samples: impl IntoIterator<Item = (Labels, V)>,
    ) {
        let name = self.describe(&about, "gauge");
        samples.into_iter().for_each(|(labels, value)| self.sample(&name, &labels, value));
    }

    /// A counter.
    pub fn counter(&mut self, about: About, samples: impl IntoIterator<Item = (Labels, u64)>) {
        let name = self.describe(&about, "counter") + "_total";
        samples.into_iter().for_each(|(labels, value)| self.sample(&name, &labels, value));
    }

    /// A histogram.
    pub fn histogram(
        &mut self,
        about: About,
        samples: impl IntoIterator<Item = (Labels, Buckets)>,
    ) {
        let name = self.describe(&about, "histogram");
        for (labels, Buckets { counts, sum }) in samples {
            self.sample(&format!("{name}_sum"), &labels, sum);
            let all: u64 = counts.iter().map(|(_, count)| count).sum();
            self.sample(&format!("{name}_count"), &labels, all);
            let (name, mut below) = (format!("{name}_bucket"), 0);
            for (bound, count) in counts {
                below += count;
                self.sample(&name, &[&[("le", bound.text())], &*labels].concat(), below);
            }
        }
    }

    /// Begins a family, and returns its name.
    fn describe(&mut self, About { name, help, unit }: &About, kind: &str) -> String {
        let unit_of = unit.map_or(String::new(), |unit| format!("_{unit}"));
        let name = format!("{PREFIX}_{name}{unit_of}");
        // Only the older format describes a counter by its whole name.
        let total = if kind == "counter" && !self.open { "_total" } else { "" };
        // Writing to a String does not fail.
        let _ = write!(self.text, "# HELP {name}{total} {help}\n# TYPE {name}{total} {kind}\n");
        if let Some(unit) = unit.filter(|_| self.open) {
            let _ = writeln!(self.text, "# UNIT {name} {unit}");
        }
        name
    }

    fn sample(&mut self, name: &str, labels: &[(&str, String)], value: impl Value) {
        self.text.push_str(name);
        for (at, (key, value)) in labels.iter().enumerate() {
            let value = value.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
            let _ = write!(self.text, "{}{key}=\"{value}\"", if at == 0 { '{' } else { ',' });
        }
        let end = if labels.is_empty() { "" } else { "}" };
        let _ = writeln!(self.text, "{end} {}", value.text());
    }
}
