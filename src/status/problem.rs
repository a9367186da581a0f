//! A problem that a node reports, and how problems are ordered by cause. Their texts are in
//! `problem_table`.

use std::fmt::{self, Display};
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::advice::{Installation, Step};
pub use crate::problem_table::Code;

/// A problem that exists now. It dereferences to its message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    pub code: Code,
    /// The nodes that have the problem; empty if it concerns the whole hive.
    pub nodes: Vec<IpAddr>,
    text: String,
    /// The names of the nodes that the commands of the advice act on; an empty name is not known.
    /// Without any, they act on the first of `nodes`, or else on the node that reports the problem.
    pub members: Vec<String>,
    /// This is a normal wait of a start or a resize, and has not lasted long.
    pub is_in_progress: bool,
    /// The `start-without` commands that the message offers.
    pub offers: Vec<StartWithout>,
}

/// A `redis-hive start-without` that a person may run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StartWithout {
    pub members: Vec<String>,
    pub loss: Loss,
}

/// What a [`StartWithout`] would lose.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Loss {
    /// All data of the named members.
    All,
    /// The writes of a master that has replaced this member.
    AfterMaster(String),
    /// The writes that had not reached this member.
    AfterReplica(String),
}

impl Problem {
    /// `parts` replace the `{}` in the message of `code`, in order.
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
        Problem::with_text(code, text)
    }

    /// A problem whose message has been made elsewhere.
    pub fn with_text(code: Code, text: String) -> Problem {
        let (nodes, members, offers) = Default::default();
        Problem { code, nodes, text, members, is_in_progress: false, offers }
    }

    #[must_use]
    pub(crate) fn with_offers(self, offers: Vec<StartWithout>) -> Problem {
        Problem { offers, ..self }
    }

    /// Names the nodes that the commands of the advice act on.
    #[must_use]
    pub fn with_members(self, names: impl IntoIterator<Item = impl Into<String>>) -> Problem {
        Problem { members: names.into_iter().map(Into::into).collect(), ..self }
    }

    /// Sets the nodes that have the problem.
    #[must_use]
    pub fn with_nodes(self, nodes: impl IntoIterator<Item = IpAddr>) -> Problem {
        Problem { nodes: nodes.into_iter().collect(), ..self }
    }

    /// Whether the two problems share a node, or one of them concerns the whole hive. The buffer of the
    /// master concerns all its replicas.
    fn overlaps(&self, other: &Problem) -> bool {
        let hive_wide =
            self.nodes.is_empty() || other.nodes.is_empty() || self.code == Code::SyncBufferLimit;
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

impl Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl From<Problem> for String {
    fn from(problem: Problem) -> String {
        problem.text
    }
}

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

/// The description of one kind of problem: a row of `problem_table`.
#[derive(Debug)]
pub struct ProblemInfo {
    pub code: Code,
    /// The code in JSON and metrics, which stays the same across versions.
    pub id: &'static str,
    pub severity: Severity,
    /// The message, with `{}` for each variable part.
    pub template: &'static str,
    /// What the problem means, for the data and for clients.
    pub meaning: &'static str,
    /// What the operator should do, in the notation of [`crate::advice`].
    pub advice: &'static [&'static str],
    /// A page and anchor in `docs/` with more about the problem; may be empty.
    pub docs_link: &'static str,
    /// Problems that can cause this one, the most likely first.
    pub causes: &'static [Code],
}

/// A problem with its cause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiagnosedProblem {
    pub problem: Problem,
    /// The current problem that caused this one; `None` if none is known.
    pub cause: Option<Code>,
}

/// Groups problems by their root cause, so that an operator reads the cause before its
/// consequences. The group with the most severe problem comes first.
pub fn sort_by_cause(problems: Vec<Problem>) -> Vec<DiagnosedProblem> {
    let causes: Vec<Option<usize>> =
        problems.iter().map(|problem| find_cause(problem, &problems)).collect();
    let root_cause = |mut index: usize| {
        // Bounded, so that a cycle among the causes in the table cannot hang the node.
        for _ in 0..problems.len() {
            let Some(cause) = causes.get(index).copied().flatten() else { break };
            index = cause;
        }
        index
    };
    let root_causes: Vec<usize> = (0..problems.len()).map(root_cause).collect();
    let rank = |code: Code| (code.entry().severity, code);
    let most_severe = |group: usize| {
        let members =
            problems.iter().zip(&root_causes).filter(|(_, root_cause)| **root_cause == group);
        members.map(|(problem, _)| rank(problem.code)).min()
    };
    let sort_key = |index: usize, root_cause: usize, code: Code| {
        (most_severe(root_cause), root_cause, index != root_cause, rank(code), index)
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

impl Code {
    /// Whether this is still reported for a while after its cause has ended.
    pub(crate) fn is_recent_event(self) -> bool {
        use Code::{ClientMemory, ClusterDataLost, DataLost, ModeLowered, RedisRestarts};
        matches!(self, DataLost | ClusterDataLost | ModeLowered | RedisRestarts | ClientMemory)
    }
}

/// Removes the recent events that cause no problem now, and returns them. They must not block those who
/// wait for the hive to recover.
pub fn take_warnings(problems: &mut Vec<DiagnosedProblem>) -> Vec<DiagnosedProblem> {
    let causes: Vec<Code> = problems.iter().filter_map(|it| it.cause).collect();
    let is_warning = |code: Code| code.is_recent_event() && !causes.contains(&code);
    problems.extract_if(.., |it| is_warning(it.problem.code)).collect()
}

/// The index of the most likely cause of `problem` among the current problems.
fn find_cause(problem: &Problem, problems: &[Problem]) -> Option<usize> {
    let causes = problem.code.entry().causes.iter();
    let mut positions = causes.filter_map(|cause| {
        problems.iter().position(|other| other.code == *cause && other.overlaps(problem))
    });
    positions.next()
}

/// A problem in `/status`, with the explanation from its [`ProblemInfo`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Diagnosis {
    /// Identifies the kind of problem. Codes stay the same across versions.
    pub code: String,
    /// `outage`, `risk` or `care`.
    pub level: String,
    /// The same sentence as in [`crate::Status::problems`].
    pub text: String,
    /// What the problem means, for the data and for clients.
    pub means: String,
    /// What the operator should do, on one line.
    pub advice: String,
    /// The same advice as a list, with a last step that checks the result. Empty up to 0.3.0.
    #[serde(default)]
    pub steps: Vec<Step>,
    /// This is a normal wait of a start or a resize in a Redis Cluster, and has not lasted long.
    #[serde(default)]
    pub in_progress: bool,
    /// The page and section of the manual with more about the problem, if there is one.
    #[serde(default)]
    pub manual: Option<String>,
    /// The `code` of the problem that caused this one, if any.
    pub cause: Option<String>,
    /// The nodes with this problem; empty if it concerns the whole hive.
    pub nodes: Vec<IpAddr>,
}

/// The explanation without the names of an installation.
impl From<&DiagnosedProblem> for Diagnosis {
    fn from(diagnosed: &DiagnosedProblem) -> Diagnosis {
        Installation::default().diagnose(diagnosed, &[])
    }
}

impl Diagnosis {
    pub fn is(&self, code: Code) -> bool {
        self.code == code.entry().id
    }

    pub fn is_loss(&self) -> bool {
        self.is(Code::DataLost) || self.is(Code::ClusterDataLost)
    }

    pub fn is_outage(&self) -> bool {
        self.level == Severity::Outage.as_str()
    }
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
    fn every_problem_has_a_message_that_fits_into_a_sentence() {
        for (position, entry) in Code::entries().iter().enumerate() {
            assert_eq!(entry.code as usize, position);
            assert!(!entry.template.is_empty() && !entry.template.ends_with('.'), "{}", entry.id);
        }
    }

    #[test]
    fn the_list_is_ordered_by_severity() {
        let rank = |entry: &ProblemInfo| (!entry.code.occurs_in_hive(), entry.severity);
        assert!(Code::entries().iter().map(rank).is_sorted());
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

    /// If a quorum is missing too, the advice to run `redis-hive resume` would not help.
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

    /// Each case has the problems of the first node, with the hosts that they concern. The last one
    /// is the cause.
    #[test]
    fn the_status_begins_with_what_a_person_has_to_repair() {
        use Code::*;
        type Found<'a> = (Code, &'a [u8]);
        let waits: [Found; 2] = [(NoLeader, &[]), (WaitsForDisks, &[])];
        let silent: [Found; 2] = [(RedisSilent, &[2]), (DiskElsewhere, &[2])];
        let behind: [Found; 2] = [(WritesWait, &[]), (CopyBehind, &[2])];
        let dead: Found = (NodeSilent, &[3]);
        let cases: [&[&[Found]]; 13] = [
            &[&waits, &silent, &[(RedisAbsent, &[1]), (DiskFull, &[1])]],
            &[&waits, &silent, &[(RedisCannotStart, &[1]), (DiskFails, &[1])]],
            &[&waits, &silent],
            // A disk with little room does not explain why another member is missing.
            &[&[(DiskFull, &[1]), dead], &waits],
            &[&[(NoLeader, &[]), dead, (StartsSoon, &[])]],
            &[&[(NoLeader, &[]), (NoCopies, &[]), dead, (WaitsForMembers, &[])]],
            &[&[(NoLeader, &[]), (NoCopies, &[]), dead, (MembersConflict, &[1, 2])]],
            &[&[(NoLeader, &[]), dead, (WritesUnrecorded, &[2]), (DiskElsewhere, &[2])]],
            &[&behind, &[dead, (SyncQueued, &[2])]],
            &[&behind, &[(RedisIsolated, &[1])]],
            &[&behind, &[(Paused, &[])]],
            &[&behind, &[(Paused, &[]), dead]],
            &[&[(WritesUnconfirmed, &[]), (Paused, &[]), (DiskSlow, &[1])]],
        ];
        for case in cases.map(<[_]>::concat) {
            let problems = case.iter().map(|(code, hosts)| {
                Problem::with_text(*code, String::new()).with_nodes(hosts.iter().copied().map(node))
            });
            let first = sort_by_cause(problems.collect()).remove(0).problem.code;
            assert_eq!(Some(first), case.last().map(|(code, _)| *code), "{case:?}");
        }
    }

    #[test]
    fn a_sentence_is_filled_in_order() {
        let problem = Problem::new(Code::ClocksDiffer, &[&node(3), &7, &node(1)]);
        assert!(["10.0.0.3", "7", "10.0.0.1"].map(|it| problem.find(it).expect(it)).is_sorted());
    }
}
