//! Warnings about environment variables: misspelt names of our variables, which would otherwise be
//! ignored silently, and quotes that became part of a value.

use std::collections::BTreeSet;

const ENV_PREFIX: &str = "HIVE_";
/// Variables of the project's own tests and tools.
const TOOL_PREFIXES: [&str; 5] =
    ["HIVE_BENCH_", "HIVE_CHAOS_", "HIVE_DEV_", "HIVE_SIM_", "HIVE_TEST_"];
/// An unknown name with at most this many wrong letters counts as a misspelling of a known name.
const MAX_TYPOS: usize = 3;
/// The number of wrong letters allowed in a name that does not begin with [`ENV_PREFIX`]. With two
/// allowed, the unrelated `SITE_NAME` would look like a misspelt `HIVE_NAME`.
const MAX_TYPOS_WITHOUT_PREFIX: usize = 1;
/// Maximum length of a name in a warning.
const MAX_SHOWN_NAME_LEN: usize = 80;

/// A warning for each unknown variable that is meant for redis-hive.
pub fn unknown_variable_warnings<'a>(
    variables: impl Iterator<Item = (&'a str, &'a str)>,
    known: &BTreeSet<String>,
) -> Vec<String> {
    let unknown = variables.filter(|(name, value)| {
        let is_tool_variable = TOOL_PREFIXES.iter().any(|tool| name.starts_with(tool));
        !known.contains(*name) && !is_tool_variable && !is_service_link(name, value)
    });
    let mut warnings: Vec<String> =
        unknown.filter_map(|(name, _)| describe_unknown_variable(name, known)).collect();
    warnings.sort_unstable();
    warnings
}

/// A warning for each known variable with quotes around its value, which `docker run --env-file`
/// does not remove. We do not remove them either, because an existing hive may have quotes in its
/// name or password.
pub fn quoted_variable_warnings<'a>(
    variables: impl Iterator<Item = (&'a str, &'a str)>,
    known: &BTreeSet<String>,
) -> Vec<String> {
    let quoted = variables.filter(|(name, value)| known.contains(*name) && is_quoted(value));
    let mut warnings: Vec<String> = quoted
        .map(|(name, _)| format!("the quotes in {name} are part of the value: remove them"))
        .collect();
    warnings.sort_unstable();
    warnings
}

/// Whether a value begins and ends with the same quote.
pub fn is_quoted(value: &str) -> bool {
    let is_wrapped_in = |quote| value.strip_prefix(quote).is_some_and(|rest| rest.ends_with(quote));
    is_wrapped_in('"') || is_wrapped_in('\'')
}

/// The warning about an unknown variable, or `None` if the variable seems to belong to another
/// program.
fn describe_unknown_variable(name: &str, known: &BTreeSet<String>) -> Option<String> {
    let normalized = normalize_variable_name(name);
    let has_prefix = normalized.starts_with(ENV_PREFIX);
    let hint = match closest_variable(name, &normalized, known) {
        Some(suggestion) => format!("did you mean {suggestion}?"),
        None if has_prefix => "`redis-hive run --help` lists all".to_owned(),
        None => return None,
    };
    let name: String = name.chars().take(MAX_SHOWN_NAME_LEN).collect();
    Some(format!("{name} is no variable of redis-hive and has no effect: {hint}"))
}

/// Converts a name to upper case with underscores: a key of a ConfigMap may have dashes, dots or
/// stray characters.
fn normalize_variable_name(name: &str) -> String {
    let chars = name.chars().map(|c| match c {
        '-' | '.' => '_',
        other => other.to_ascii_uppercase(),
    });
    chars.filter(|c| c.is_ascii_alphanumeric() || *c == '_').collect()
}

/// The known variable that the user most likely meant by `name`, if any is close enough.
fn closest_variable<'a>(
    name: &str,
    normalized: &str,
    known: &'a BTreeSet<String>,
) -> Option<&'a String> {
    // A lower-case name such as `quorum` was probably copied from the Helm chart's values and means
    // `HIVE_QUORUM`. An upper-case name such as `SERVICE` may belong to any program.
    let flag = known.get(&format!("{ENV_PREFIX}{normalized}"));
    if let Some(flag) = flag.filter(|_| !name.contains(|c: char| c.is_uppercase())) {
        return Some(flag);
    }
    let limit =
        if normalized.starts_with(ENV_PREFIX) { MAX_TYPOS } else { MAX_TYPOS_WITHOUT_PREFIX };
    let candidates = known.iter().filter(|known| known.len().abs_diff(normalized.len()) <= limit);
    let closest = candidates.map(|known| (edit_distance(normalized, known), known)).min();
    closest.filter(|(distance, _)| *distance <= limit).map(|(_, known)| known)
}

/// Whether this is one of the variables that Kubernetes sets in every pod for each Service. For
/// Services whose names begin with `hive` they look like ours: `HIVE_SERVICE_HOST`,
/// `HIVE_PORT=tcp://10.0.0.1:6379`, `HIVE_WRITE_PORT_6379_TCP_ADDR`.
fn is_service_link(name: &str, value: &str) -> bool {
    let is_address = ["tcp://", "udp://", "sctp://"].iter().any(|scheme| value.starts_with(scheme));

    // Matches `NAME_PORT_6379_TCP`, with or without a suffix such as `_ADDR`.
    let mut parts = name.split("_PORT_").nth(1).unwrap_or_default().split('_');
    let is_port_variable = parts.next().is_some_and(|port| port.parse::<u16>().is_ok())
        && parts.next().is_some_and(|protocol| ["TCP", "UDP", "SCTP"].contains(&protocol));
    name.ends_with("_SERVICE_HOST")
        || name.ends_with("_SERVICE_PORT")
        || name.contains("_SERVICE_PORT_")
        || (name.ends_with("_PORT") && is_address)
        || is_port_variable
}

/// The number of letters that must be changed, inserted, removed or swapped with a neighbour to
/// turn `a` into `b`.
fn edit_distance(a: &str, b: &str) -> usize {
    let (a, b) = (a.as_bytes(), b.as_bytes());
    let mut two_rows_back: Vec<usize> = Vec::new();
    let mut previous_row: Vec<usize> = (0..=b.len()).collect();
    for (i, x) in a.iter().enumerate() {
        let mut row = vec![i + 1];
        for (j, y) in b.iter().enumerate() {
            let cell = |row: &[usize], j: usize| row.get(j).copied().unwrap_or(usize::MAX / 2);
            let mut cost = (cell(&previous_row, j) + usize::from(x != y))
                .min(cell(&previous_row, j + 1) + 1)
                .min(cell(&row, j) + 1);
            let swapped = i > 0 && j > 0 && a.get(i - 1) == Some(y) && b.get(j - 1) == Some(x);
            if swapped {
                cost = cost.min(cell(&two_rows_back, j - 1) + 1);
            }
            row.push(cost);
        }
        two_rows_back = std::mem::replace(&mut previous_row, row);
    }
    previous_row.last().copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn warnings_for(name: &str, value: &str) -> Vec<String> {
        let known =
            ["HIVE_QUORUM", "HIVE_PEER", "HIVE_PEER_PORT", "HIVE_SECRET_FILE", "HIVE_SERVICE"];
        let known = known.into_iter().map(str::to_owned).collect();
        unknown_variable_warnings([(name, value)].into_iter(), &known)
    }

    #[test]
    fn a_typo_is_reported_with_a_suggestion() {
        for (typo, suggestion) in [
            ("HIVE_QUORUN", "HIVE_QUORUM"),
            ("HIVE_QOURUM", "HIVE_QUORUM"),
            ("hive_quorum", "HIVE_QUORUM"),
            ("HIVE_PEERS", "HIVE_PEER"),
            ("HIVE_SECRETFILE", "HIVE_SECRET_FILE"),
            ("HIVE_SERVICES", "HIVE_SERVICE"),
            ("HVIE_QUORUM", "HIVE_QUORUM"),
            ("HIVEQUORUM", "HIVE_QUORUM"),
            ("HIVE-QUORUM", "HIVE_QUORUM"),
            ("hive.secret-file", "HIVE_SECRET_FILE"),
            ("\u{feff}HIVE_QUORUM", "HIVE_QUORUM"),
            ("quorum", "HIVE_QUORUM"),
            ("secret-file", "HIVE_SECRET_FILE"),
        ] {
            let warnings = warnings_for(typo, "2");
            let text = warnings.concat();
            let mut words = text.split(|it: char| !it.is_alphanumeric() && it != '_');
            assert!(warnings.len() == 1 && words.any(|it| it == suggestion), "{warnings:?}");
        }
        let texts = ["HIVE_QUORUN", "HIVE_METASTORE_WAREHOUSE"].map(|it| warnings_for(it, "x"));
        insta::assert_snapshot!(texts.concat().join("\n"));
    }

    #[test]
    fn quotes_around_a_value_are_noticed() {
        let known = ["HIVE_NAME", "HIVE_SECRET"].map(str::to_owned).into();
        let variables = [("HIVE_SECRET", "'x'"), ("HIVE_NAME", "\"shop\""), ("PATH", "\"x\"")];
        let warnings = quoted_variable_warnings(variables.into_iter(), &known);
        assert_eq!(warnings.len(), 2, "{warnings:?}");
        assert!(warnings[0].contains("HIVE_NAME"), "{warnings:?}");
        assert!(["", "\"", "\"x", "x\"", "\"x'"].iter().all(|value| !is_quoted(value)));
    }

    #[test]
    fn what_kubernetes_and_others_set_is_no_typo() {
        for (name, value) in [
            ("HIVE_QUORUM", "2"),
            ("HIVE_SERVICE_HOST", "10.0.0.1"),
            ("HIVE_SERVICE_PORT", "6379"),
            ("HIVE_SERVICE_PORT_REDIS", "6379"),
            ("HIVE_PORT", "tcp://10.0.0.1:6379"),
            ("HIVE_PORT_6379_TCP", "tcp://10.0.0.1:6379"),
            ("HIVE_PORT_6379_TCP_PROTO", "tcp"),
            ("HIVE_WRITE_PORT_6379_TCP_ADDR", "10.0.0.1"),
            ("HIVE_WRITE_SERVICE_PORT", "6379"),
            ("HIVE_TEST_REDIS_SERVER", "x"),
            ("HIVES", "x"),
            ("SITE_QUORUM", "x"),
            ("SERVICE", "x"),
            ("PEER_PORT", "x"),
            ("PATH", "x"),
            ("É", "x"),
        ] {
            assert_eq!(warnings_for(name, value), [""; 0], "{name}");
        }
    }
}
