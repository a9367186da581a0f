//! Compares the response of `/metrics` with the table in `docs/reference/metrics.md`.

use std::collections::{BTreeMap, BTreeSet};

/// The type of a metric and the names of its labels. The labels are `None` if it has no sample.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MetricFamily {
    pub kind: String,
    pub labels: Option<BTreeSet<String>>,
}

type MetricFamilies = BTreeMap<String, MetricFamily>;

/// Parses the table in `docs/reference/metrics.md`.
pub fn documented_metrics() -> MetricFamilies {
    let page = include_str!("../../docs/reference/metrics.md");
    let rows = page.lines().filter(|line| line.starts_with("| `redis_hive_"));
    let row = |line: &str| {
        let cells: Vec<&str> = line.trim_matches('|').split('|').map(str::trim).collect();
        let [name, kind, labels, meaning, action] = cells[..] else {
            panic!("not five columns: {line}");
        };
        assert!(!meaning.is_empty() && !action.is_empty(), "{line}");
        let names = labels.split(',').map(|label| label.trim().trim_matches('`'));
        let labels = names.filter(|label| *label != "-").map(str::to_owned).collect();
        (
            name.trim_matches('`').to_owned(),
            MetricFamily { kind: kind.to_owned(), labels: Some(labels) },
        )
    };
    rows.map(row).collect()
}

/// Parses a response of `/metrics` in the Prometheus text format 0.0.4.
pub fn parse_metrics(page: &str) -> MetricFamilies {
    let mut families = MetricFamilies::new();
    for line in page.lines() {
        if let Some((name, kind)) =
            line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' '))
        {
            let family = MetricFamily { kind: kind.to_owned(), labels: None };
            assert!(families.insert(name.to_owned(), family).is_none(), "twice: {name}");
        } else if !line.starts_with('#') {
            let (series, value) = line.rsplit_once(' ').expect("a value");
            assert!(value.parse::<f64>().is_ok(), "{line}");
            let (name, labels) = series.split_once('{').unwrap_or((series, ""));
            let family = family_of(&families, name);
            let keys = labels.trim_end_matches('}').split(',').filter_map(|pair| {
                pair.split_once('=').map(|(key, _)| key.to_owned()).filter(|key| key != "le")
            });
            let keys: BTreeSet<String> = keys.collect();
            let known = &mut families.get_mut(&family).expect("described before").labels;
            assert!(known.as_ref().is_none_or(|known| *known == keys), "{line}");
            *known = Some(keys);
        }
    }
    families
}

/// The metric to which a sample belongs. Samples of histograms have a suffix.
fn family_of(families: &MetricFamilies, name: &str) -> String {
    let suffixes = ["", "_sum", "_count", "_bucket"];
    let mut found = suffixes.iter().filter_map(|suffix| name.strip_suffix(suffix));
    let family = found.find(|family| families.contains_key(*family));
    family.unwrap_or_else(|| panic!("{name} has no description")).to_owned()
}

/// Panics unless `page` has exactly the documented metrics with their types. Labels are compared
/// only for metrics that have a sample.
pub fn assert_as_documented(page: &str) {
    let (documented, served) = (documented_metrics(), parse_metrics(page));
    let names = |families: &MetricFamilies| families.keys().cloned().collect::<BTreeSet<_>>();
    let (documented_names, served_names) = (names(&documented), names(&served));
    let missing: Vec<_> = documented_names.difference(&served_names).collect();
    let undocumented: Vec<_> = served_names.difference(&documented_names).collect();
    assert!(
        missing.is_empty() && undocumented.is_empty(),
        "only documented {missing:?}, only served {undocumented:?}"
    );
    for (name, family) in served {
        let expected = &documented[&name];
        assert_eq!(family.kind, expected.kind, "{name}");
        if family.labels.is_some() {
            assert_eq!(family.labels, expected.labels, "{name}");
        }
    }
}
