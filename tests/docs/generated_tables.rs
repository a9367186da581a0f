//! The tables that are generated from the program: its flags in `docs/reference/configuration.md`,
//! and its problems in `docs/reference/problems.md`.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use clap::{Arg, Command, CommandFactory as _};
use hive_status::problem::{Code, ProblemInfo, Severity};
use hive_test_support::files::repo_root;
use redis_hive::cli::args::Cli;

/// With this variable, the tests write the tables instead of comparing them.
const WRITE_TABLE_ENV: &str = "HIVE_WRITE_TABLE";

/// Compares `tables` with the text between the two markers with this name in a document.
#[track_caller]
fn assert_up_to_date(document: &str, marker: &str, tables: &str) {
    let file = repo_root().join(document);
    let text = std::fs::read_to_string(&file).expect("the document exists");
    let [begin, end] = ["begin", "end"].map(|side| format!("<!-- {marker}: {side} -->\n"));
    let (before, rest) = text.split_once(&begin).expect("the first marker");
    let (documented, after) = rest.split_once(&end).expect("the second marker");
    if std::env::var_os(WRITE_TABLE_ENV).is_some() {
        let text = [before, &begin, tables, &end, after].concat();
        std::fs::write(file, text).expect("the document is writable");
    } else {
        assert_eq!(documented, tables, "`{WRITE_TABLE_ENV}=1 cargo test --test docs` updates them");
    }
}

// Flags

/// The flags that `--help` shows, without `--help` and `--version`.
fn visible_flags(command: &Command) -> impl Iterator<Item = &Arg> {
    command.get_arguments().filter(|arg| {
        !arg.is_hide_set() && arg.get_long().is_some_and(|long| !matches!(long, "help" | "version"))
    })
}

/// The help text on one line, and the default if the text ends with one.
fn help_and_default(arg: &Arg) -> (String, Option<String>) {
    let text = arg.get_help().map(ToString::to_string).unwrap_or_default();
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ").replace('|', "\\|");
    match text.split_once(" [default: ") {
        Some((text, default)) => (text.to_owned(), Some(default.trim_end_matches(']').to_owned())),
        None => (text, None),
    }
}

/// Whether the flag may be given with or without a value.
fn has_optional_value(arg: &Arg) -> bool {
    arg.get_num_args().is_some_and(|count| count.min_values() == 0)
}

fn default_cell(arg: &Arg, help_default: Option<String>) -> String {
    if !arg.get_action().takes_values() || has_optional_value(arg) {
        return "off".to_owned();
    }
    let values = arg.get_default_values().iter().filter_map(|value| value.to_str());
    let values: Vec<&str> = values.collect();
    match (values.is_empty(), help_default) {
        (false, _) => format!("`{}`", values.join(",")),
        (true, Some(help_default)) => help_default,
        (true, None) => "none".to_owned(),
    }
}

fn flag_row(arg: &Arg) -> String {
    let flag = arg.get_long().unwrap_or_default();
    let takes_value = arg.get_action().takes_values();
    let value = arg.get_value_names().filter(|_| takes_value).and_then(|names| names.first());
    let value = value.map(|value| value.replace('|', "\\|"));
    let value = match value {
        None => String::new(),
        Some(value) if has_optional_value(arg) => format!("[={value}]"),
        Some(value) => format!(" {value}"),
    };
    let variable = arg.get_env().and_then(|name| name.to_str());
    let variable = variable.map(|name| format!("`{name}`")).unwrap_or_default();
    let (help, help_default) = help_and_default(arg);
    format!("| `--{flag}{value}` | {variable} | {} | {help} |\n", default_cell(arg, help_default))
}

/// A table for each command that takes flags; `check` takes those of `run`. A flag whose row an
/// earlier table has is only named.
fn flag_tables() -> String {
    let mut tables = String::new();
    // Each row, with the command in whose table it is.
    let mut listed: Vec<(String, String)> = Vec::new();
    for command in Cli::command().get_subcommands_mut().filter(|it| !it.is_hide_set()) {
        command.build();
        let name = command.get_name();
        if name == "check" || visible_flags(command).next().is_none() {
            continue;
        }
        let (mut rows, mut repeated) = (String::new(), BTreeMap::<String, Vec<String>>::new());
        for flag in visible_flags(command) {
            let row = flag_row(flag);
            if let Some((_, earlier)) = listed.iter().find(|(it, _)| *it == row) {
                let flag = format!("`--{}`", flag.get_long().unwrap_or_default());
                repeated.entry(earlier.clone()).or_default().push(flag);
            } else {
                rows.push_str(&row);
                listed.push((row, name.to_owned()));
            }
        }
        write!(tables, "\n## `redis-hive {name}`\n").expect("a string has space");
        if !rows.is_empty() {
            tables.push_str("\n| flag | variable | default | |\n|---|---|---|---|\n");
            tables.push_str(&rows);
        }
        for (earlier, flags) in repeated {
            let flags = flags.join(", ");
            writeln!(tables, "\nAs for [`{earlier}`](#redis-hive-{earlier}): {flags}.")
                .expect("a string has space");
        }
    }
    tables
}

#[test]
fn the_tables_of_flags_are_up_to_date() {
    assert_up_to_date("docs/reference/configuration.md", "settings", &flag_tables());
}

#[test]
fn a_row_has_flag_variable_default_and_meaning() {
    let tables = flag_tables();
    for row in [
        "| `--heartbeat TIME` | `HIVE_HEARTBEAT` | `200ms` | How often the sidecar sends a heartbeat to each of the other sidecars |",
        "| `--watch` |  | off | Refresh the status every second until interrupted. If the sidecar stops answering, another one is asked |",
        "| `--base-port PORT` |  | `7000` |",
        "| `--witness[=true\\|false]` | `HIVE_WITNESS` | off |",
        "## `redis-hive explain`\n\nAs for [`status`](#redis-hive-status): `--http`.\n",
    ] {
        assert!(tables.contains(row), "{row} is missing in\n{tables}");
    }
    assert!(tables.contains("| POD_IP, else the local address that DNS lists"), "{tables}");
    assert!(!tables.contains("--dns-server"), "a hidden flag is listed");
}

// Problems

fn problem_section(entry: &ProblemInfo) -> String {
    let ProblemInfo { id, template, code, severity, docs_link, .. } = entry;
    let (message, level) = (template.replace("{}", "…"), severity.as_str());
    let link = match *docs_link {
        "" => String::new(),
        link => format!(" [More in the manual](../{link})."),
    };
    format!("\n### `{id}`\n\n> {message}\n\n{}\nLevel: `{level}`.{link}\n", code.explanation())
}

fn problem_tables() -> String {
    let mut text = String::new();
    for (level, heading) in [
        (Severity::Outage, "Outages: clients cannot write"),
        (Severity::Risk, "Risks: one more failure may cost data or service"),
        (Severity::Notice, "Care: no risk yet"),
    ] {
        writeln!(text, "\n## {heading}").expect("a string has space");
        let of_hive = Code::entries().iter().filter(|entry| entry.code.occurs_in_hive());
        text.extend(of_hive.filter(|entry| entry.severity == level).map(problem_section));
    }
    let of_cluster = Code::entries().iter().filter(|entry| entry.code.occurs_in_cluster());
    let (shared, own): (Vec<_>, Vec<_>) = of_cluster.partition(|it| it.code.occurs_in_hive());
    let shared: Vec<String> = shared.iter().map(|it| format!("[`{0}`](#{0})", it.id)).collect();
    writeln!(
        text,
        "\n## Redis Cluster\n\nA cluster reports the problems below, and also these problems of a \
         hive: {}.\n\nWhere several messages share a code, the message shown here sums them up.",
        shared.join(", ")
    )
    .expect("a string has space");
    text.extend(own.into_iter().map(problem_section));
    text
}

#[test]
fn the_tables_of_problems_are_up_to_date() {
    assert_up_to_date("docs/reference/problems.md", "problems", &problem_tables());
}
