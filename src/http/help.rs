//! `GET /help?problem=CODE`: what the documentation says about a problem, as text. It is part of the program, so it fits
//! its version, and people can read it where there is no internet.

use hive_status::problem::{Code, ProblemInfo};
use hyper::StatusCode;

use crate::{HttpResponse, text_response};

/// The path.
pub const HELP_PATH: &str = "/help";

macro_rules! documents {
    ($($name:literal)+) => {
        /// The documents that [`Entry::docs_link`] names.
        const DOCUMENTS: &[(&str, &str)] =
            &[$(($name, include_str!(concat!("../../docs/", $name)))),+];
    };
}

documents! {
    "backup.md" "data-safety.md" "endpoints.md" "kubernetes.md" "limits.md" "migrate.md" "operations.md" "security.md"
    "standby.md" "upgrade.md"
}

/// The explanation of the problem with this code.
pub fn help_response(problem: &str) -> HttpResponse {
    match Code::entries().iter().find(|entry| entry.id == problem) {
        Some(entry) => text_response(StatusCode::OK, &explain_problem(entry)),
        None => text_response(StatusCode::NOT_FOUND, "there is no such problem\n"),
    }
}

fn explain_problem(entry: &ProblemInfo) -> String {
    let ProblemInfo { template, meaning, advice, docs_link, .. } = entry;
    let template = template.replace("{}", "...");
    let mut explanation = format!("{template}\n\nMeaning: {meaning}.\n\nWhat to do: {advice}.\n");
    if let Some(section) = docs_section(docs_link) {
        explanation += &format!("\nFrom docs/{docs_link}:\n\n{section}");
    }
    explanation
}

/// The section of a document that a link such as `operations.md#maintenance` leads to.
fn docs_section(docs_link: &str) -> Option<String> {
    let (name, anchor) = docs_link.split_once('#').unwrap_or((docs_link, ""));
    let (_, document) = DOCUMENTS.iter().find(|(file, _)| *file == name)?;
    let level = |line: &str| line.split(' ').next().filter(|it| it.starts_with('#')).map(str::len);
    let mut lines = document.lines().skip_while(|line| {
        level(line).is_none_or(|_| !anchor.is_empty() && heading_anchor(line) != anchor)
    });
    let heading = lines.next()?;
    let heading_level = level(heading)?;
    let rest = lines.take_while(|line| level(line).is_none_or(|it| it > heading_level));
    Some([heading].into_iter().chain(rest).map(|line| format!("{line}\n")).collect())
}

/// The anchor of a heading, as Markdown viewers make it.
fn heading_anchor(heading: &str) -> String {
    let title = heading.trim_start_matches('#').trim().to_lowercase();
    let allowed = title.chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c));
    allowed.map(|c| if c == ' ' { '-' } else { c }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_problem_has_the_section_that_it_names() {
        for entry in Code::entries() {
            let explanation = explain_problem(entry);
            assert!(explanation.contains(entry.advice), "{explanation}");
            assert_eq!(
                explanation.contains("From docs/"),
                !entry.docs_link.is_empty(),
                "{}",
                entry.docs_link
            );
        }
    }

    #[test]
    fn a_section_ends_with_the_next_of_its_level() {
        let section = docs_section("operations.md#maintenance").expect("a section");
        assert!(section.starts_with("## Maintenance\n") && section.contains("redis-hive pause"));
        assert_eq!(section.matches("\n## ").count(), 0, "{section}");
        assert_eq!(heading_anchor("### `--sync-replicas`: two modes"), "--sync-replicas-two-modes");
    }
}
