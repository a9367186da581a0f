//! Extracts the PromQL queries from `deploy/monitoring`, and checks that the metrics and labels in
//! them exist.

use std::collections::BTreeSet;

use serde_json::Value;

pub const ALERT_RULES: &str = include_str!("../../deploy/monitoring/prometheusrule.yaml");
pub const DASHBOARD: &str = include_str!("../../deploy/monitoring/dashboard.json");
pub const CLUSTER_DASHBOARD: &str = include_str!("../../deploy/monitoring/cluster-dashboard.json");

/// Labels that Prometheus adds to every scraped series.
const TARGET_LABELS: [&str; 4] = ["namespace", "job", "pod", "instance"];
/// Metrics that Prometheus itself creates.
const BUILTIN_METRICS: [&str; 1] = ["up"];
/// Keywords that are followed by a list of labels in parentheses.
const GROUPINGS: [&str; 6] = ["by", "without", "on", "ignoring", "group_left", "group_right"];
/// Keywords that would be taken for metrics, because no parenthesis need follow them directly.
const OPERATORS: [&str; 12] =
    ["and", "or", "unless", "offset", "bool", "sum", "min", "max", "avg", "count", "group", "topk"];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PromQuery {
    /// The name of the alert or the title of the panel.
    pub location: String,
    pub text: String,
    /// The labels that the alert's annotations or the panel's legend show.
    pub displayed_labels: BTreeSet<String>,
}

/// A metric in a query, such as `up{job="a"}`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selector {
    pub name: String,
    /// Each label with the value that it must match. Alternatives are separated by `|`.
    pub matchers: Vec<(String, String)>,
}

/// The metrics and labels that a query refers to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueryReferences {
    pub selectors: Vec<Selector>,
    /// The labels by which the query groups or joins.
    pub groupings: BTreeSet<String>,
}

/// The rules as a file for Prometheus, extracted as docs/operate/monitoring.md describes.
pub fn plain_rules_file() -> String {
    let (_, spec) = ALERT_RULES.split_once("\nspec:\n").expect("a specification");
    spec.lines().map(|line| format!("{}\n", line.strip_prefix("  ").unwrap_or(line))).collect()
}

/// The queries of all alerts and of the dashboard.
pub fn all_queries() -> Vec<PromQuery> {
    let mut all = alert_queries();
    all.extend(dashboard_queries());
    all
}

pub fn alert_queries() -> Vec<PromQuery> {
    let alerts = ALERT_RULES.split("        - alert: ").skip(1);
    alerts.map(parse_alert).collect()
}

fn parse_alert(text: &str) -> PromQuery {
    let (name, rest) = text.split_once('\n').expect("a name");
    let (_, rest) = rest.split_once("expr: ").expect("an expression");
    let (first, more) = rest.split_once('\n').expect("more lines");
    let indented = more.lines().take_while(|line| line.starts_with("            "));
    let text = match first {
        "|-" => indented.map(|line| &line[12..]).collect::<Vec<_>>().join("\n"),
        one => one.to_owned(),
    };
    PromQuery { location: name.to_owned(), text, displayed_labels: labels_after(more, "$labels.") }
}

/// The queries of the hive's dashboard.
pub fn dashboard_queries() -> Vec<PromQuery> {
    queries_of(DASHBOARD)
}

/// A dashboard's queries, with a fixed duration for Grafana's `$__rate_interval`.
pub fn queries_of(dashboard: &str) -> Vec<PromQuery> {
    let dashboard: Value = serde_json::from_str(dashboard).expect("JSON");
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let query = |location: &Value, query: &Value, legend: &Value| PromQuery {
        location: text(location),
        text: text(query).replace("$__rate_interval", "5m"),
        displayed_labels: labels_after(&text(legend), "{{"),
    };
    let mut found = Vec::new();
    for panel in list(&dashboard["panels"]) {
        let targets = list(&panel["targets"]).into_iter();
        found.extend(targets.map(|it| query(&panel["title"], &it["expr"], &it["legendFormat"])));
    }
    for annotation in list(&dashboard["annotations"]["list"]) {
        found.push(query(&annotation["name"], &annotation["expr"], &annotation["titleFormat"]));
    }
    found
}

/// The identifier after each occurrence of `prefix`.
fn labels_after(text: &str, prefix: &str) -> BTreeSet<String> {
    let token = |rest: &str| {
        let rest = rest.trim_start();
        rest.chars().take_while(|c| c.is_ascii_alphanumeric() || *c == '_').collect::<String>()
    };
    text.split(prefix).skip(1).map(token).filter(|token| !token.is_empty()).collect()
}

pub fn parse_references(query: &str) -> QueryReferences {
    let mut references = QueryReferences::default();
    let mut rest = query;
    while let Some(first) = rest.chars().next() {
        if matches!(first, '"' | '\'') {
            rest = rest[1..].split_once(first).map_or("", |(_, rest)| rest);
        } else if first == '[' {
            rest = rest.split_once(']').map_or("", |(_, rest)| rest);
        } else if is_identifier_char(first) {
            let end = rest.find(|c| !is_identifier_char(c)).unwrap_or(rest.len());
            let (token, after) = rest.split_at(end);
            rest = parse_token(token, after.trim_start(), &mut references);
        } else {
            rest = &rest[first.len_utf8()..];
        }
    }
    references
}

fn is_identifier_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || matches!(c, '_' | ':')
}

/// Records `token` if it is a metric or a grouping, and returns the rest of the query.
fn parse_token<'a>(token: &str, after: &'a str, references: &mut QueryReferences) -> &'a str {
    let is_number = token.starts_with(|c: char| c.is_ascii_digit());
    if GROUPINGS.contains(&token) {
        let (inside, rest) = after[1..].split_once(')').expect("labels end");
        let labels = inside.split(',').map(str::trim).filter(|label| !label.is_empty());
        references.groupings.extend(labels.map(str::to_owned));
        return rest;
    }
    if is_number || OPERATORS.contains(&token) || after.starts_with('(') {
        return after;
    }
    let mut selector = Selector { name: token.to_owned(), matchers: Vec::new() };
    let Some(inside) = after.strip_prefix('{') else {
        references.selectors.push(selector);
        return after;
    };
    let (inside, rest) = inside.split_once('}').expect("matchers end");
    for matcher in inside.split(", ") {
        let (label, value) = matcher.split_once('"').expect("a value");
        let label = label.trim_end_matches(['=', '~', '!']).to_owned();
        selector.matchers.push((label, value.trim_end_matches('"').to_owned()));
    }
    references.selectors.push(selector);
    rest
}

/// Returns a sentence for each unknown metric or label in `query`. `labels_of` returns the labels
/// of a metric, or `None` if it does not exist.
pub fn validate_query(
    query: &PromQuery,
    labels_of: impl Fn(&str) -> Option<BTreeSet<String>>,
) -> Vec<String> {
    let QueryReferences { selectors, groupings } = parse_references(&query.text);
    let mut known: BTreeSet<String> = TARGET_LABELS.map(str::to_owned).into();
    let mut found = Vec::new();
    for Selector { name, matchers } in &selectors {
        let suffixes = ["", "_bucket", "_sum", "_count"];
        let mut families = suffixes.iter().filter_map(|end| labels_of(name.strip_suffix(end)?));
        let Some(mut labels) = families.next().or(builtin_labels(name)) else {
            found.push(format!("{}: no hive tells {name}", query.location));
            continue;
        };
        if name.ends_with("_bucket") {
            labels.insert("le".to_owned());
        }
        labels.extend(TARGET_LABELS.map(str::to_owned));
        let unknown = matchers.iter().filter(|(label, _)| !labels.contains(label));
        found
            .extend(unknown.map(|(label, _)| format!("{}: {name} has no {label}", query.location)));
        known.extend(labels);
    }
    if selectors.is_empty() {
        found.push(format!("{}: {} names nothing", query.location, query.text));
    }
    let references = groupings.iter().chain(&query.displayed_labels);
    let unknown = references.filter(|label| !known.contains(*label));
    found.extend(unknown.map(|label| format!("{}: nothing has a label {label}", query.location)));
    found
}

fn builtin_labels(name: &str) -> Option<BTreeSet<String>> {
    BUILTIN_METRICS.contains(&name).then(BTreeSet::new)
}

/// Returns a sentence for each label value in `query` that no series of `page`, a response of
/// `/metrics`, has. Metrics without any series are not checked.
pub fn unknown_values(query: &PromQuery, page: &str) -> Vec<String> {
    let mut found = Vec::new();
    for Selector { name, matchers } in parse_references(&query.text).selectors {
        let start = format!("{name}{{");
        let series: Vec<&str> = page.lines().filter(|line| line.starts_with(&start)).collect();
        let own = matchers.iter().filter(|(label, _)| !TARGET_LABELS.contains(&label.as_str()));
        for (label, values) in own.filter(|_| !series.is_empty()) {
            let missing = values.split('|').map(|value| format!("{label}=\"{value}\""));
            let missing = missing.filter(|pair| !series.iter().any(|line| line.contains(pair)));
            found.extend(missing.map(|pair| format!("{}: no {name} has {pair}", query.location)));
        }
    }
    found
}
