//! The problems for people: each cause with its consequences and advice.

use hive_status::problem::{Code, DiagnosedProblem, Problem, sort_by_cause};
use hive_status::{Diagnosis, RouteKind, Status};

use super::StyledLine;
use crate::cli::text::{TextStyle, wrap_with_label};

/// Maximum number of causes shown; `--json` has all.
const MAX_CAUSES: usize = 8;
/// Maximum number of consequences shown for each cause.
const MAX_CONSEQUENCES: usize = 4;
/// Advice for a node of an older version, which sends none.
const FALLBACK_ADVICE: &str = "see docs/operations.md, problems that `status` reports";

/// A problem without a known cause, and its consequences.
pub(super) struct ProblemGroup {
    pub cause: Diagnosis,
    consequences: Vec<Diagnosis>,
}

/// The problems, the most severe first.
pub(super) fn group_problems(status: &Status) -> Vec<ProblemGroup> {
    let mut groups: Vec<ProblemGroup> = Vec::new();
    // A standby site refuses clients and is healthy. Older versions have none.
    let is_older_version = status.diagnosis.is_empty() && status.standby.is_none();
    for problem in
        if is_older_version { diagnose_older_node(status) } else { status.diagnosis.clone() }
    {
        match groups.last_mut().filter(|_| problem.cause.is_some()) {
            Some(group) => group.consequences.push(problem),
            None => groups.push(ProblemGroup { cause: problem, consequences: Vec::new() }),
        }
    }
    groups
}

/// A node of version 0.1.0 sends only sentences, and none for a missing master or for clients that wait.
fn diagnose_older_node(status: &Status) -> Vec<Diagnosis> {
    let mut inferred = Vec::new();
    if status.master.is_none() {
        inferred.push(Problem::new(Code::NoLeader, &[]));
    }
    match status.route {
        RouteKind::Forward => {}
        RouteKind::Hold => inferred.push(Problem::new(Code::ClientsHeld, &[&status.node])),
        RouteKind::Refuse => inferred.push(Problem::new(Code::ClientsRefused, &[&status.node])),
    }
    let inferred = sort_by_cause(inferred);
    let reported = status.problems.iter().map(|text| Diagnosis {
        code: String::new(),
        level: String::new(),
        text: text.clone(),
        means: String::new(),
        advice: FALLBACK_ADVICE.to_owned(),
        cause: None,
        nodes: Vec::new(),
    });
    inferred
        .iter()
        .map(|problem: &DiagnosedProblem| Diagnosis::from(problem))
        .chain(reported)
        .collect()
}

/// The groups as lines.
pub(super) fn problem_lines(groups: &[ProblemGroup], width: usize) -> Vec<StyledLine> {
    let mut lines: Vec<StyledLine> =
        groups.iter().take(MAX_CAUSES).flat_map(|group| group.lines(width)).collect();
    if let Some(omitted) = groups.len().checked_sub(MAX_CAUSES + 1) {
        lines.push((TextStyle::Bad, format!("! and {} more: --json has all", omitted + 1)));
    }
    lines
}

impl ProblemGroup {
    /// The cause, what it means for clients, its consequences, and what to do.
    fn lines(&self, width: usize) -> Vec<StyledLine> {
        let indented = |style, mark: &str, text: &str| {
            wrap_with_label(mark, mark.len(), text, width)
                .into_iter()
                .map(move |line| (style, line))
        };
        let mut lines: Vec<StyledLine> = indented(TextStyle::Bad, "! ", &self.cause.text).collect();
        if !self.cause.means.is_empty() {
            lines.extend(indented(TextStyle::Plain, "  ", &self.cause.means));
        }
        for consequence in self.consequences.iter().take(MAX_CONSEQUENCES) {
            lines.extend(indented(TextStyle::Plain, "  so: ", &consequence.text));
        }
        if let Some(omitted) = self.consequences.len().checked_sub(MAX_CONSEQUENCES + 1) {
            lines.push((TextStyle::Plain, format!("  so: {} more, see --json", omitted + 1)));
        }
        lines.extend(indented(TextStyle::Plain, "  -> ", &self.cause.advice));
        lines
    }
}
