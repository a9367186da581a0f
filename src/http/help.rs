//! `GET /help?problem=CODE`: what the documentation says about a problem, as text. It is part of the program, so it fits
//! its version, and people can read it where there is no internet.

use hive_status::problem::{Code, Entry};
use hyper::StatusCode;

use crate::{Answer, text};

/// The path.
pub const PATH: &str = "/help";

macro_rules! documents {
    ($($name:literal)+) => {
        /// The documents that [`Entry::see`] names.
        const DOCUMENTS: &[(&str, &str)] =
            &[$(($name, include_str!(concat!("../../docs/", $name)))),+];
    };
}

documents! {
    "backup.md" "data-safety.md" "endpoints.md" "kubernetes.md" "limits.md" "migrate.md" "operations.md" "security.md"
    "standby.md" "upgrade.md"
}

/// The explanation of the problem with this code.
pub fn answer(problem: &str) -> Answer {
    match Code::entries().iter().find(|entry| entry.word == problem) {
        Some(entry) => text(StatusCode::OK, &explain(entry)),
        None => text(StatusCode::NOT_FOUND, "there is no such problem\n"),
    }
}

fn explain(entry: &Entry) -> String {
    let Entry { says, means, advice, see, .. } = entry;
    let says = says.replace("{}", "...");
    let mut told = format!("{says}\n\nMeaning: {means}.\n\nWhat to do: {advice}.\n");
    if let Some(section) = section(see) {
        told += &format!("\nFrom docs/{see}:\n\n{section}");
    }
    told
}

/// The section of a document that a link such as `operations.md#maintenance` leads to.
fn section(see: &str) -> Option<String> {
    let (name, anchor) = see.split_once('#').unwrap_or((see, ""));
    let (_, document) = DOCUMENTS.iter().find(|(known, _)| *known == name)?;
    let level = |line: &str| line.split(' ').next().filter(|it| it.starts_with('#')).map(str::len);
    let mut lines = document
        .lines()
        .skip_while(|line| level(line).is_none_or(|_| !anchor.is_empty() && slug(line) != anchor));
    let heading = lines.next()?;
    let own = level(heading)?;
    let rest = lines.take_while(|line| level(line).is_none_or(|it| it > own));
    Some([heading].into_iter().chain(rest).map(|line| format!("{line}\n")).collect())
}

/// The anchor of a heading, as Markdown viewers make it.
fn slug(heading: &str) -> String {
    let words = heading.trim_start_matches('#').trim().to_lowercase();
    let kept = words.chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c));
    kept.map(|c| if c == ' ' { '-' } else { c }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_problem_has_the_section_that_it_names() {
        for entry in Code::entries() {
            let told = explain(entry);
            assert!(told.contains(entry.advice), "{told}");
            assert_eq!(told.contains("From docs/"), !entry.see.is_empty(), "{}", entry.see);
        }
    }

    #[test]
    fn a_section_ends_with_the_next_of_its_level() {
        let section = section("operations.md#maintenance").expect("a section");
        assert!(section.starts_with("## Maintenance\n") && section.contains("redis-hive pause"));
        assert_eq!(section.matches("\n## ").count(), 0, "{section}");
        assert_eq!(slug("### `--sync-replicas`: two modes"), "--sync-replicas-two-modes");
    }
}
