//! `docs/configuration.md` lists the flags that the program takes.

use std::fmt::Write as _;
use std::path::PathBuf;

use clap::{Arg, Command, CommandFactory as _};
use hive_test_support::files::repo_root;
use redis_hive::cli::args::Cli;

/// With this variable set the test writes the tables instead of comparing them.
const WRITE_TABLE_ENV: &str = "HIVE_WRITE_TABLE";

/// Between these lines are the tables.
const SETTINGS_MARKERS: [&str; 2] = ["<!-- settings: begin -->\n", "<!-- settings: end -->\n"];

fn settings_document_path() -> PathBuf {
    repo_root().join("docs/configuration.md")
}

/// What a person may give to a command.
fn visible_flags(command: &Command) -> impl Iterator<Item = &Arg> {
    command.get_arguments().filter(|arg| {
        !arg.is_hide_set() && arg.get_long().is_some_and(|long| !matches!(long, "help" | "version"))
    })
}

/// The help text on one line, and the default that it tells at its end, if any.
fn help_and_default(arg: &Arg) -> (String, Option<String>) {
    let text = arg.get_help().map(ToString::to_string).unwrap_or_default();
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ").replace('|', "\\|");
    match text.split_once(" [default: ") {
        Some((text, default)) => (text.to_owned(), Some(default.trim_end_matches(']').to_owned())),
        None => (text, None),
    }
}

/// Whether the flag is enough, and a value may follow.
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

/// A table for each command that takes flags; `check` takes those of `run`.
fn flag_tables() -> String {
    let mut tables = String::new();
    for command in Cli::command().get_subcommands_mut() {
        command.build();
        if command.get_name() == "check" || visible_flags(command).next().is_none() {
            continue;
        }
        write!(tables, "\n## `redis-hive {}`\n\n", command.get_name()).expect("a string takes it");
        tables.push_str("| flag | variable | default | |\n|---|---|---|---|\n");
        tables.extend(visible_flags(command).map(flag_row));
    }
    tables
}

#[test]
fn the_document_lists_all_flags() {
    let old = std::fs::read_to_string(settings_document_path()).expect("the document");
    let (before, rest) = old.split_once(SETTINGS_MARKERS[0]).expect("the tables begin");
    let (documented, after) = rest.split_once(SETTINGS_MARKERS[1]).expect("the tables end");
    let tables = flag_tables();
    if std::env::var_os(WRITE_TABLE_ENV).is_some() {
        let new = [before, SETTINGS_MARKERS[0], &tables, SETTINGS_MARKERS[1], after].concat();
        std::fs::write(settings_document_path(), new).expect("the document is written");
    } else {
        assert_eq!(
            documented, tables,
            "{WRITE_TABLE_ENV}=1 cargo test --test docs writes the tables anew"
        );
    }
}

#[test]
fn a_row_tells_flag_variable_default_and_meaning() {
    let tables = flag_tables();
    for row in [
        "| `--heartbeat TIME` | `HIVE_HEARTBEAT` | `200ms` | Interval between messages to each other node |",
        "| `--watch` |  | off | Repeat every second until interrupted. If the node dies, another one is asked |",
        "| `--base-port PORT` |  | `7000` |",
        "| `--witness[=true\\|false]` | `HIVE_WITNESS` | off |",
    ] {
        assert!(tables.contains(row), "{row} is missing in\n{tables}");
    }
    assert!(tables.contains("| POD_IP, else the local address that DNS lists"), "{tables}");
    assert!(!tables.contains("--dns-server"), "what is hidden stays hidden");
}
