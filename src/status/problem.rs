//! The list of all problems of a hive. `status`, the web page, `/status`, the metrics and tables in
//! `docs/` are made from it. To add a problem, add it to [`list`], and report it with
//! [`Problem::new`] where it is detected.

mod list;

use std::fmt::{self, Display};
use std::net::IpAddr;

pub use list::Code;

/// The severity of a problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// Clients cannot write now.
    Outage,
    /// Clients can write; one more failure may cost data or service.
    Risk,
    /// Nothing is at risk yet.
    Notice,
}

impl Severity {
    /// The word used in JSON and metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            Severity::Outage => "outage",
            Severity::Risk => "risk",
            Severity::Notice => "care",
        }
    }
}

/// The description of a kind of problem.
#[derive(Debug)]
pub struct ProblemInfo {
    /// The problem.
    pub code: Code,
    /// Its code for programs, which never changes.
    pub id: &'static str,
    /// Its severity.
    pub severity: Severity,
    /// The message, with `{}` for each variable part.
    pub template: &'static str,
    /// Its meaning, especially for clients.
    pub meaning: &'static str,
    /// What to do.
    pub advice: &'static str,
    /// A page in `docs/` with more about it; may be empty.
    pub docs_link: &'static str,
    /// Problems that can cause this one, the most likely first.
    pub causes: &'static [Code],
}

/// A current problem. It can be used like its message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// The kind of problem.
    pub code: Code,
    /// The nodes that have it; empty if it concerns the whole hive.
    pub nodes: Vec<IpAddr>,
    text: String,
}

impl Problem {
    /// Creates a problem. `parts` replace the `{}` in its message, in order.
    pub fn new(code: Code, parts: &[&dyn Display]) -> Problem {
        let template = code.entry().template;
        debug_assert_eq!(template.matches("{}").count(), parts.len(), "parts of {template:?}");
        let mut parts = parts.iter();
        let mut text = String::new();
        for (index, literal) in template.split("{}").enumerate() {
            if index > 0 {
                text += &parts.next().map_or_else(|| "?".to_owned(), |part| part.to_string());
            }
            text += literal;
        }
        Problem { code, nodes: Vec::new(), text }
    }

    /// Sets the nodes that have the problem.
    #[must_use]
    pub fn with_nodes(self, nodes: impl IntoIterator<Item = IpAddr>) -> Problem {
        Problem { nodes: nodes.into_iter().collect(), ..self }
    }

    /// Whether both concern the same node, or one of them the whole hive.
    fn overlaps(&self, other: &Problem) -> bool {
        let hive_wide = self.nodes.is_empty() || other.nodes.is_empty();
        hive_wide || self.nodes.iter().any(|node| other.nodes.contains(node))
    }
}

impl std::ops::Deref for Problem {
    type Target = str;

    fn deref(&self) -> &str {
        &self.text
    }
}

impl PartialEq<&str> for Problem {
    fn eq(&self, text: &&str) -> bool {
        self.text == *text
    }
}

impl From<Problem> for String {
    fn from(problem: Problem) -> String {
        problem.text
    }
}

impl Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// A problem with its cause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiagnosedProblem {
    /// The problem.
    pub problem: Problem,
    /// The problem that caused it; `None` if none is known.
    pub cause: Option<Code>,
}

/// Sorts problems so that each cause comes before its consequences, and the most severe group
/// first.
pub fn sort_by_cause(problems: Vec<Problem>) -> Vec<DiagnosedProblem> {
    let causes: Vec<Option<usize>> =
        problems.iter().map(|problem| find_cause(problem, &problems)).collect();
    let root_cause = |mut index: usize| {
        // The number of steps is limited, even if the list has a cycle.
        for _ in 0..problems.len() {
            let Some(cause) = causes.get(index).copied().flatten() else { break };
            index = cause;
        }
        index
    };
    let root_causes: Vec<usize> = (0..problems.len()).map(root_cause).collect();
    let most_severe = |group: usize| {
        let members =
            problems.iter().zip(&root_causes).filter(|(_, root_cause)| **root_cause == group);
        members.map(|(problem, _)| problem.code).min()
    };
    let sort_key = |index: usize, root_cause: usize, code: Code| {
        (most_severe(root_cause), root_cause, index != root_cause, code, index)
    };
    let mut diagnosed: Vec<_> = problems
        .iter()
        .enumerate()
        .zip(&root_causes)
        .zip(&causes)
        .map(|(((index, problem), root_cause), cause)| {
            let cause = cause.and_then(|index| problems.get(index)).map(|cause| cause.code);
            (
                sort_key(index, *root_cause, problem.code),
                DiagnosedProblem { problem: problem.clone(), cause },
            )
        })
        .collect();
    diagnosed.sort_by_key(|(sort_key, _)| *sort_key);
    diagnosed.into_iter().map(|(_, diagnosed)| diagnosed).collect()
}

/// The first of these problems that the list names as a cause of this one.
fn find_cause(problem: &Problem, problems: &[Problem]) -> Option<usize> {
    let causes = problem.code.entry().causes.iter();
    let mut positions = causes.filter_map(|cause| {
        problems.iter().position(|other| other.code == *cause && other.overlaps(problem))
    });
    positions.next()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn node(host: u8) -> IpAddr {
        [10, 0, 0, host].into()
    }

    #[test]
    fn every_id_is_unique_and_valid_as_a_label() {
        let ids: BTreeSet<&str> = Code::entries().iter().map(|entry| entry.id).collect();
        assert_eq!(ids.len(), Code::entries().len());
        let is_allowed = |c: char| c.is_ascii_lowercase() || c == '-';
        assert!(ids.iter().all(|id| id.chars().all(is_allowed)), "{ids:?}");
    }

    #[test]
    fn every_problem_has_a_meaning_and_advice() {
        for (position, entry) in Code::entries().iter().enumerate() {
            assert_eq!(entry.code as usize, position);
            for text in [entry.template, entry.meaning, entry.advice] {
                assert!(!text.is_empty() && !text.ends_with('.'), "{}: {text:?}", entry.id);
            }
        }
    }

    /// The gravest come first in the list, so that a place in it is a rank.
    #[test]
    fn the_list_is_ordered_by_severity() {
        let severities = Code::entries().iter().map(|entry| entry.severity);
        assert!(severities.is_sorted());
    }

    #[test]
    fn nothing_is_a_cause_of_its_own_cause() {
        fn check_causes(code: Code, depth: usize) {
            assert!(depth < 10, "{code:?} is its own cause");
            code.entry().causes.iter().for_each(|cause| check_causes(*cause, depth + 1));
        }
        Code::entries().iter().for_each(|entry| check_causes(entry.code, 0));
    }

    #[test]
    fn a_cause_comes_before_its_consequences() {
        let silent =
            |host| Problem::new(Code::NodeSilent, &[&node(host), &7]).with_nodes([node(host)]);
        let behind = |host| {
            Problem::new(Code::CopyBehind, &[&node(host), &"it has no data yet"])
                .with_nodes([node(host)])
        };
        let one_copy = Problem::new(Code::OneCopy, &[]);
        let diagnosed = sort_by_cause(vec![one_copy.clone(), behind(2), silent(3)]);
        let actual: Vec<_> = diagnosed.iter().map(|it| (it.problem.code, it.cause)).collect();
        let expected = [
            (Code::NodeSilent, None),
            (Code::OneCopy, Some(Code::NodeSilent)),
            (Code::CopyBehind, None),
        ];
        assert_eq!(actual, expected, "a silent node says nothing about another node's copy");
    }

    /// `redis-hive resume` would not help.
    #[test]
    fn a_pause_is_blamed_only_if_nothing_else_keeps_nodes_from_leading() {
        let paused = || Problem::new(Code::Paused, &[&"`redis-hive resume`"]);
        let no_leader = || Problem::new(Code::NoLeader, &[]);
        let no_quorum = Problem::new(Code::NoQuorum, &[&node(1), &"1 node is reachable"]);
        let silent = Problem::new(Code::NodeSilent, &[&node(3), &7]).with_nodes([node(3)]);
        let first = |problems| sort_by_cause(problems).remove(0).problem.code;
        assert_eq!(first(vec![no_leader(), paused(), no_quorum, silent]), Code::NodeSilent);
        assert_eq!(first(vec![no_leader(), paused()]), Code::Paused);
    }

    #[test]
    fn a_sentence_is_filled_in_order() {
        let problem = Problem::new(Code::ClocksDiffer, &[&node(3), &7, &node(1)]);
        assert_eq!(&*problem, "the clock of 10.0.0.3 is 7 s ahead of the clock of 10.0.0.1");
    }
}
