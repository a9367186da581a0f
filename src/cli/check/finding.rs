//! The findings of `check`: text for people, JSON for programs.

use std::borrow::Cow;

use hive_status::problem::Problem;
use serde::Serialize;

use crate::cli::text::{DEFAULT_WIDTH, TextStyle, wrap_with_label};

/// Where the text of a finding begins.
const FINDING_INDENT: usize = 15;

/// How serious a finding is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(in crate::cli) enum FindingLevel {
    /// As it should be.
    #[serde(rename = "ok")]
    Good,
    /// Works, and may hurt later.
    #[serde(rename = "warn")]
    Odd,
    /// Does not work.
    #[serde(rename = "bad")]
    Bad,
}

/// The result of one check. Its JSON is for programs: fields and ids stay as they are.
#[derive(Clone, Debug, Serialize)]
pub(in crate::cli) struct Finding {
    /// The subject, one word; for a fault followed by a dot and its kind.
    pub id: Cow<'static, str>,
    /// How serious it is.
    pub level: FindingLevel,
    /// What the check found.
    pub seen: String,
    /// Why it matters; empty if nothing is wrong.
    pub why: String,
    /// How to correct it; empty if nothing is wrong.
    pub mend: String,
}

impl Finding {
    pub(super) fn ok(id: &'static str, observed: impl Into<String>) -> Finding {
        let (id, observed) = (id.into(), observed.into());
        Finding {
            id,
            level: FindingLevel::Good,
            seen: observed,
            why: String::new(),
            mend: String::new(),
        }
    }

    pub(super) fn warn(
        id: impl Into<Cow<'static, str>>,
        observed: impl Into<String>,
        reason: impl Into<String>,
        fix: impl Into<String>,
    ) -> Finding {
        let (observed, reason, fix) = (observed.into(), reason.into(), fix.into());
        Finding { id: id.into(), level: FindingLevel::Odd, seen: observed, why: reason, mend: fix }
    }

    pub(super) fn bad(
        id: impl Into<Cow<'static, str>>,
        observed: impl Into<String>,
        reason: impl Into<String>,
        fix: impl Into<String>,
    ) -> Finding {
        Finding { level: FindingLevel::Bad, ..Finding::warn(id, observed, reason, fix) }
    }

    /// A problem that `status` would report too, with the texts of the list.
    pub(super) fn from_problem(
        id: impl Into<Cow<'static, str>>,
        level: FindingLevel,
        problem: &Problem,
    ) -> Finding {
        let entry = problem.code.entry();
        Finding { level, ..Finding::warn(id, &**problem, entry.meaning, entry.advice) }
    }

    /// The first word of the id.
    fn subject(&self) -> &str {
        self.id.split('.').next().unwrap_or_default()
    }
}

/// All findings and their number, for people.
pub(super) fn findings_to_text(findings: &[Finding], colours: bool) -> String {
    let count = |level| findings.iter().filter(|finding| finding.level == level).count();
    let (bad, warnings) = (count(FindingLevel::Bad), count(FindingLevel::Odd));
    let body: String = findings.iter().map(|finding| format_finding(finding, colours)).collect();
    let hint = match (bad, warnings) {
        (0, 0) => "; next: start the hive, and look at `redis-hive status`",
        _ => "; each says how",
    };
    format!("{body}\n{bad} to fix, {warnings} to think about{hint}\n")
}

/// All findings, for programs.
pub(super) fn findings_to_json(findings: &[Finding]) -> String {
    // Texts always serialise.
    serde_json::to_string_pretty(findings).unwrap_or_default() + "\n"
}

fn format_finding(finding: &Finding, colours: bool) -> String {
    let (tag, style) = match finding.level {
        FindingLevel::Good => ("ok", TextStyle::Good),
        FindingLevel::Odd => ("warn", TextStyle::Warning),
        FindingLevel::Bad => ("BAD", TextStyle::Bad),
    };
    let tag = style.paint(&format!("{tag:5}"), colours);
    let parts = [("", &finding.seen), ("why:  ", &finding.why), ("fix:  ", &finding.mend)];
    let parts = parts.into_iter().filter(|(_, part)| !part.is_empty());
    let lines = parts.flat_map(|(label, part)| {
        wrap_with_label(label, label.len(), part, DEFAULT_WIDTH - FINDING_INDENT)
    });
    let lines = lines.collect::<Vec<_>>().join(&format!("\n{:FINDING_INDENT$}", ""));
    format!("{tag} {:8} {lines}\n", finding.subject())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bad_finding(message: &str) -> Finding {
        Finding::bad("redis.old", message, message, message)
    }

    #[test]
    fn a_finding_shows_observation_reason_and_fix_in_eighty_columns() {
        for long in ["word ".repeat(40), "x".repeat(300)] {
            let text = format_finding(&bad_finding(&long), false);
            assert!(text.starts_with(&format!("BAD   redis    {}", &long[..5])), "{text}");
            assert!(text.contains(&format!("\n               why:  {}", &long[..5])), "{text}");
            assert!(text.contains(&format!("\n               fix:  {}", &long[..5])), "{text}");
            assert!(text.lines().all(|line| line.chars().count() <= DEFAULT_WIDTH), "{text}");
        }
        assert_eq!(format_finding(&Finding::ok("dns", "fine"), false), "ok    dns      fine\n");
        assert_eq!(
            format_finding(&Finding::ok("dns", "a\x1b[2J"), false),
            "ok    dns      a?[2J\n"
        );
        assert!(format_finding(&bad_finding("x"), true).starts_with("\x1b[31mBAD  \x1b[0m redis "));
    }

    #[test]
    fn json_output_is_a_stable_list_of_objects() {
        let parsed = findings_to_json(&[Finding::ok("dns", "fine"), bad_finding("\"x\"")]);
        let parsed: serde_json::Value = serde_json::from_str(&parsed).expect("JSON");
        let quoted = "\"x\"";
        let expected = serde_json::json!([
            {"id": "dns", "level": "ok", "seen": "fine", "why": "", "mend": ""},
            {"id": "redis.old", "level": "bad", "seen": quoted, "why": quoted, "mend": quoted},
        ]);
        assert_eq!(parsed, expected);
    }

    #[test]
    fn the_totals_are_printed_last() {
        let warning = Finding::warn("clock.unset", "a", "b", "c");
        let text = findings_to_text(&[bad_finding("x"), warning], false);
        assert!(text.ends_with("\n1 to fix, 1 to think about; each says how\n"), "{text}");
    }
}
