//! `docs/operations.md` explains every problem as the program does.

use std::fmt::Write as _;

use hive_status::problem::{Code, Entry, Level};

use crate::markdown::root;

/// With this variable set the test writes the tables instead of comparing them.
const WRITE: &str = "HIVE_WRITE_TABLE";

/// Between these lines are the tables.
const MARKS: [&str; 2] = ["<!-- problems: begin -->\n", "<!-- problems: end -->\n"];

fn row(entry: &Entry) -> String {
    let Entry { word, says, means, advice, see, causes, .. } = entry;
    let says = says.replace("{}", "…");
    let see = match *see {
        "" => String::new(),
        see => format!("; [more]({})", see.strip_prefix("operations.md").unwrap_or(see)),
    };
    let words: Vec<String> = causes.iter().map(|it| format!("`{}`", it.entry().word)).collect();
    let because = if words.is_empty() { String::new() } else { words.join(", ") };
    format!("| `{word}` | {says} | {means} | {advice}{see} | {because} |\n")
}

fn tables() -> String {
    let mut tables = String::new();
    for (level, heading) in [
        (Level::Outage, "Outages: clients cannot write"),
        (Level::Risk, "Risks: one more failure may cost data or service"),
        (Level::Care, "Care: no risk yet"),
    ] {
        write!(tables, "\n### {heading}\n\n").expect("a string takes it");
        tables.push_str(
            "| code | message | meaning | what to do | possible causes |\n|---|---|---|---|---|\n",
        );
        tables.extend(Code::entries().iter().filter(|entry| entry.level == level).map(row));
    }
    tables
}

#[test]
fn the_document_explains_every_problem() {
    let file = root().join("docs/operations.md");
    let old = std::fs::read_to_string(&file).expect("the document");
    let (before, rest) = old.split_once(MARKS[0]).expect("the tables begin");
    let (there, after) = rest.split_once(MARKS[1]).expect("the tables end");
    let tables = tables();
    if std::env::var_os(WRITE).is_some() {
        let new = [before, MARKS[0], &tables, MARKS[1], after].concat();
        std::fs::write(file, new).expect("the document is written");
    } else {
        assert_eq!(there, tables, "{WRITE}=1 cargo test --test docs writes the tables anew");
    }
}
