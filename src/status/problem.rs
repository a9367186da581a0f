//! The list of all problems of a hive. `status`, the web page, `/status`, the metrics and tables in
//! `docs/` are made from it. To add a problem, add it to [`list`], and report it with
//! [`Problem::new`] where it is detected.

mod list;

use std::fmt::{self, Display};
use std::net::IpAddr;

pub use list::Code;

/// The severity of a problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Level {
    /// Clients cannot write now.
    Outage,
    /// Clients can write; one more failure may cost data or service.
    Risk,
    /// Nothing is at risk yet.
    Care,
}

impl Level {
    /// The word used in JSON and metrics.
    pub fn word(self) -> &'static str {
        match self {
            Level::Outage => "outage",
            Level::Risk => "risk",
            Level::Care => "care",
        }
    }
}

/// The description of a kind of problem.
#[derive(Debug)]
pub struct Entry {
    /// The problem.
    pub code: Code,
    /// Its code for programs, which never changes.
    pub word: &'static str,
    /// Its severity.
    pub level: Level,
    /// The message, with `{}` for each variable part.
    pub says: &'static str,
    /// Its meaning, especially for clients.
    pub means: &'static str,
    /// What to do.
    pub advice: &'static str,
    /// A page in `docs/` with more about it; may be empty.
    pub see: &'static str,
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
        let says = code.entry().says;
        debug_assert_eq!(says.matches("{}").count(), parts.len(), "parts of {says:?}");
        let mut parts = parts.iter();
        let mut text = String::new();
        for (at, piece) in says.split("{}").enumerate() {
            if at > 0 {
                text += &parts.next().map_or_else(|| "?".to_owned(), |part| part.to_string());
            }
            text += piece;
        }
        Problem { code, nodes: Vec::new(), text }
    }

    /// Sets the nodes that have the problem.
    #[must_use]
    pub fn of(self, nodes: impl IntoIterator<Item = IpAddr>) -> Problem {
        Problem { nodes: nodes.into_iter().collect(), ..self }
    }

    /// Whether both concern the same node, or one of them the whole hive.
    fn touches(&self, other: &Problem) -> bool {
        let everywhere = self.nodes.is_empty() || other.nodes.is_empty();
        everywhere || self.nodes.iter().any(|node| other.nodes.contains(node))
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
pub struct Found {
    /// The problem.
    pub problem: Problem,
    /// The problem that caused it; `None` if none is known.
    pub cause: Option<Code>,
}

/// Sorts problems so that each cause comes before its consequences, and the most severe group
/// first.
pub fn by_cause(problems: Vec<Problem>) -> Vec<Found> {
    let causes: Vec<Option<usize>> =
        problems.iter().map(|problem| cause_of(problem, &problems)).collect();
    let root = |mut at: usize| {
        // The number of steps is limited, even if the list has a cycle.
        for _ in 0..problems.len() {
            let Some(cause) = causes.get(at).copied().flatten() else { break };
            at = cause;
        }
        at
    };
    let roots: Vec<usize> = (0..problems.len()).map(root).collect();
    let gravest = |group: usize| {
        let members = problems.iter().zip(&roots).filter(|(_, root)| **root == group);
        members.map(|(problem, _)| problem.code).min()
    };
    let place = |at: usize, root: usize, code: Code| (gravest(root), root, at != root, code, at);
    let mut found: Vec<_> = problems
        .iter()
        .enumerate()
        .zip(&roots)
        .zip(&causes)
        .map(|(((at, problem), root), cause)| {
            let cause = cause.and_then(|at| problems.get(at)).map(|cause| cause.code);
            (place(at, *root, problem.code), Found { problem: problem.clone(), cause })
        })
        .collect();
    found.sort_by_key(|(place, _)| *place);
    found.into_iter().map(|(_, found)| found).collect()
}

/// The first of these problems that the list names as a cause of this one.
fn cause_of(problem: &Problem, problems: &[Problem]) -> Option<usize> {
    let causes = problem.code.entry().causes.iter();
    let mut found = causes.filter_map(|cause| {
        problems.iter().position(|other| other.code == *cause && other.touches(problem))
    });
    found.next()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn node(host: u8) -> IpAddr {
        [10, 0, 0, host].into()
    }

    #[test]
    fn every_word_is_there_once_and_stays_in_a_label() {
        let words: BTreeSet<&str> = Code::entries().iter().map(|entry| entry.word).collect();
        assert_eq!(words.len(), Code::entries().len());
        let plain = |c: char| c.is_ascii_lowercase() || c == '-';
        assert!(words.iter().all(|word| word.chars().all(plain)), "{words:?}");
    }

    #[test]
    fn every_problem_says_what_to_do() {
        for (place, entry) in Code::entries().iter().enumerate() {
            assert_eq!(entry.code as usize, place);
            for text in [entry.says, entry.means, entry.advice] {
                assert!(!text.is_empty() && !text.ends_with('.'), "{}: {text:?}", entry.word);
            }
        }
    }

    /// The gravest come first in the list, so that a place in it is a rank.
    #[test]
    fn the_list_is_ordered_by_level() {
        let levels = Code::entries().iter().map(|entry| entry.level);
        assert!(levels.is_sorted());
    }

    #[test]
    fn nothing_is_a_cause_of_its_own_cause() {
        fn above(code: Code, depth: usize) {
            assert!(depth < 10, "{code:?} is its own cause");
            code.entry().causes.iter().for_each(|cause| above(*cause, depth + 1));
        }
        Code::entries().iter().for_each(|entry| above(entry.code, 0));
    }

    #[test]
    fn a_cause_comes_before_what_it_brought_about() {
        let silent = |host| Problem::new(Code::NodeSilent, &[&node(host), &7]).of([node(host)]);
        let behind = |host| {
            Problem::new(Code::CopyBehind, &[&node(host), &"it has no data yet"]).of([node(host)])
        };
        let alone = Problem::new(Code::OneCopy, &[]);
        let found = by_cause(vec![alone.clone(), behind(2), silent(3)]);
        let told: Vec<_> = found.iter().map(|it| (it.problem.code, it.cause)).collect();
        let expected = [
            (Code::NodeSilent, None),
            (Code::OneCopy, Some(Code::NodeSilent)),
            (Code::CopyBehind, None),
        ];
        assert_eq!(told, expected, "a silent node says nothing about another node's copy");
    }

    /// `redis-hive resume` would not help.
    #[test]
    fn a_pause_is_blamed_only_if_nothing_else_keeps_nodes_from_leading() {
        let paused = || Problem::new(Code::Paused, &[&"`redis-hive resume`"]);
        let no_leader = || Problem::new(Code::NoLeader, &[]);
        let no_quorum = Problem::new(Code::NoQuorum, &[&node(1), &"1 node is reachable"]);
        let silent = Problem::new(Code::NodeSilent, &[&node(3), &7]).of([node(3)]);
        let first = |problems| by_cause(problems).remove(0).problem.code;
        assert_eq!(first(vec![no_leader(), paused(), no_quorum, silent]), Code::NodeSilent);
        assert_eq!(first(vec![no_leader(), paused()]), Code::Paused);
    }

    #[test]
    fn a_sentence_is_filled_in_order() {
        let problem = Problem::new(Code::ClocksDiffer, &[&node(3), &7, &node(1)]);
        assert_eq!(&*problem, "the clock of 10.0.0.3 is 7 s ahead of the clock of 10.0.0.1");
    }
}
