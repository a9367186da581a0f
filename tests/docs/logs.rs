//! `docs/reference/logs.md` lists every line that the program logs at `info` and above, and no
//! other.

use std::collections::BTreeSet;
use std::path::Path;

use hive_test_support::files::repo_root;
use hive_test_support::log_events::{LogEvent, LogEvents, documented_events};

/// Collects the log events of all sources in `folder`, from the arguments of the logging macros.
fn collect_log_calls(folder: &Path, kinds: &mut LogEvents) {
    for path in std::fs::read_dir(folder).expect("a folder").map(|it| it.expect("an entry").path())
    {
        if path.is_dir() {
            collect_log_calls(&path, kinds);
            continue;
        }
        let source = std::fs::read_to_string(&path).expect("a source");
        // Tests come last in a file.
        let code = source.split("#[cfg(test)]\nmod tests").next().unwrap_or_default();
        for level in ["info", "warn", "error"] {
            for call in code.split(&format!("tracing::{level}!(")).skip(1) {
                let (event, message, fields) = parse_log_call(call, &path);
                let fields: BTreeSet<String> = fields.into_iter().collect();
                let levels = BTreeSet::new();
                let first = LogEvent { message: message.clone(), levels, fields: fields.clone() };
                let kind = kinds.entry(event).or_insert(first);
                let same = (&kind.message, &kind.fields) == (&message, &fields);
                assert!(same, "{}: two calls with one event differ", path.display());
                kind.levels.insert(level.to_owned());
            }
        }
    }
}

/// The event, the message and the names of the other fields of a call. `call` starts after the
/// opening parenthesis.
fn parse_log_call(call: &str, path: &Path) -> (String, String, Vec<String>) {
    let mut arguments = split_arguments(call);
    let last = arguments.pop().unwrap_or_default();
    let message = last.strip_prefix('"').and_then(|it| it.strip_suffix('"'));
    let message = message.unwrap_or_else(|| panic!("{}: no plain message: {last}", path.display()));
    assert!(!message.contains('{'), "{}: the message varies: {message}", path.display());
    let event = arguments.first().and_then(|it| it.strip_prefix("event = \"")?.strip_suffix('"'));
    let event = event.unwrap_or_else(|| panic!("{}: no event: {message}", path.display()));
    let name = |field: &String| {
        let name = field.split('=').next().unwrap_or_default();
        name.trim().trim_start_matches(['%', '?']).to_owned()
    };
    let lines = message.split("\\\n").map(|line| line.trim_start());
    (event.to_owned(), lines.collect(), arguments.iter().skip(1).map(name).collect())
}

/// The arguments of a call, up to its closing parenthesis.
fn split_arguments(call: &str) -> Vec<String> {
    let (mut depth, mut quoted, mut escaped) = (0, false, false);
    let (mut found, mut argument) = (Vec::new(), String::new());
    for c in call.chars() {
        match c {
            _ if escaped => escaped = false,
            '\\' if quoted => escaped = true,
            '"' => quoted = !quoted,
            _ if quoted => {}
            ')' if depth == 0 => break,
            '(' | '[' => depth += 1,
            ')' | ']' => depth -= 1,
            ',' if depth == 0 => {
                found.push(std::mem::take(&mut argument).trim().to_owned());
                continue;
            }
            _ => {}
        }
        argument.push(c);
    }
    found.push(argument.trim().to_owned());
    found.retain(|argument| !argument.is_empty());
    found
}

#[test]
fn every_line_is_documented_and_every_documented_line_is_written() {
    let (documented, mut written) = (documented_events(), LogEvents::new());
    collect_log_calls(&repo_root().join("src"), &mut written);
    assert!(written.len() > 40, "too few events were found: {written:?}");
    for (event, kind) in &written {
        assert_eq!(documented.get(event), Some(kind), "docs/reference/logs.md lacks: {event}");
    }
    let gone: Vec<_> = documented.keys().filter(|it| !written.contains_key(*it)).collect();
    assert!(gone.is_empty(), "nothing in src/ writes {gone:?}");
}

#[test]
fn the_arguments_of_a_log_call_are_parsed() {
    let call = "event = \"one\", %run_id, count = f(a, \"b)\"), reason = ?x, \"it, (so) \\\n        is\"); rest";
    let (event, message, fields) = parse_log_call(call, Path::new("here"));
    assert_eq!((&*event, &*message), ("one", "it, (so) is"));
    assert_eq!(fields, ["run_id", "count", "reason"]);
}
