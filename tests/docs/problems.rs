//! `docs/operations.md` explains every problem as the program does.

use std::fmt::Write as _;

use hive_status::problem::{Code, ProblemInfo, Severity};
use hive_test_support::files::repo_root;

/// With this variable set the test writes the tables instead of comparing them.
const WRITE_TABLE_ENV: &str = "HIVE_WRITE_TABLE";

/// Between these lines are the tables.
const PROBLEM_MARKERS: [&str; 2] = ["<!-- problems: begin -->\n", "<!-- problems: end -->\n"];

fn problem_row(entry: &ProblemInfo) -> String {
    let ProblemInfo {
        id: code, template: message, meaning, advice, docs_link: link, causes, ..
    } = entry;
    let message = message.replace("{}", "…");
    let link = match *link {
        "" => String::new(),
        link => format!("; [more]({})", link.strip_prefix("operations.md").unwrap_or(link)),
    };
    let cause_codes: Vec<String> = causes.iter().map(|it| format!("`{}`", it.entry().id)).collect();
    let cause_list = if cause_codes.is_empty() { String::new() } else { cause_codes.join(", ") };
    format!("| `{code}` | {message} | {meaning} | {advice}{link} | {cause_list} |\n")
}

fn problem_tables() -> String {
    let mut tables = String::new();
    for (level, heading) in [
        (Severity::Outage, "Outages: clients cannot write"),
        (Severity::Risk, "Risks: one more failure may cost data or service"),
        (Severity::Notice, "Care: no risk yet"),
    ] {
        write!(tables, "\n### {heading}\n\n").expect("a string takes it");
        tables.push_str(
            "| code | message | meaning | what to do | possible causes |\n|---|---|---|---|---|\n",
        );
        tables.extend(
            Code::entries().iter().filter(|entry| entry.severity == level).map(problem_row),
        );
    }
    tables
}

#[test]
fn the_document_explains_every_problem() {
    let file = repo_root().join("docs/operations.md");
    let old = std::fs::read_to_string(&file).expect("the document");
    let (before, rest) = old.split_once(PROBLEM_MARKERS[0]).expect("the tables begin");
    let (documented, after) = rest.split_once(PROBLEM_MARKERS[1]).expect("the tables end");
    let tables = problem_tables();
    if std::env::var_os(WRITE_TABLE_ENV).is_some() {
        let new = [before, PROBLEM_MARKERS[0], &tables, PROBLEM_MARKERS[1], after].concat();
        std::fs::write(file, new).expect("the document is written");
    } else {
        assert_eq!(
            documented, tables,
            "{WRITE_TABLE_ENV}=1 cargo test --test docs writes the tables anew"
        );
    }
}
