//! The problems for people: each cause with its consequences and advice.

use hive_status::problem::{Code, Found, Problem, by_cause};
use hive_status::{Diagnosis, RouteKind, Status};

use super::Line;
use crate::cli::text::{Style, hang};

/// Maximum number of causes shown; `--json` has all.
const CAUSES: usize = 8;
/// Maximum number of consequences shown for each cause.
const CONSEQUENCES: usize = 4;
/// Advice for a node of an older version, which sends none.
const OTHERWISE: &str = "see docs/operations.md, problems that `status` reports";

/// A problem without a known cause, and its consequences.
pub(super) struct Group {
    pub cause: Diagnosis,
    consequences: Vec<Diagnosis>,
}

/// The problems, the most severe first.
pub(super) fn groups(status: &Status) -> Vec<Group> {
    let mut groups: Vec<Group> = Vec::new();
    // A standby site refuses clients and is healthy. Older versions have none.
    let is_older = status.diagnosis.is_empty() && status.standby.is_none();
    for problem in if is_older { older(status) } else { status.diagnosis.clone() } {
        match groups.last_mut().filter(|_| problem.cause.is_some()) {
            Some(group) => group.consequences.push(problem),
            None => groups.push(Group { cause: problem, consequences: Vec::new() }),
        }
    }
    groups
}

/// A node of version 0.1.0 sends only sentences, and none for a missing master or for clients that wait.
fn older(status: &Status) -> Vec<Diagnosis> {
    let mut seen = Vec::new();
    if status.master.is_none() {
        seen.push(Problem::new(Code::NoLeader, &[]));
    }
    match status.route {
        RouteKind::Forward => {}
        RouteKind::Hold => seen.push(Problem::new(Code::ClientsHeld, &[&status.node])),
        RouteKind::Refuse => seen.push(Problem::new(Code::ClientsRefused, &[&status.node])),
    }
    let seen = by_cause(seen);
    let said = status.problems.iter().map(|text| Diagnosis {
        code: String::new(),
        level: String::new(),
        text: text.clone(),
        means: String::new(),
        advice: OTHERWISE.to_owned(),
        cause: None,
        nodes: Vec::new(),
    });
    seen.iter().map(|found: &Found| Diagnosis::from(found)).chain(said).collect()
}

/// The groups as lines.
pub(super) fn lines(groups: &[Group], width: usize) -> Vec<Line> {
    let mut page: Vec<Line> =
        groups.iter().take(CAUSES).flat_map(|group| group.lines(width)).collect();
    if let Some(more) = groups.len().checked_sub(CAUSES + 1) {
        page.push((Style::Bad, format!("! and {} more: --json has all", more + 1)));
    }
    page
}

impl Group {
    /// The cause, what it means for clients, its consequences, and what to do.
    fn lines(&self, width: usize) -> Vec<Line> {
        let indented = |style, mark: &str, text: &str| {
            hang(mark, mark.len(), text, width).into_iter().map(move |line| (style, line))
        };
        let mut page: Vec<Line> = indented(Style::Bad, "! ", &self.cause.text).collect();
        if !self.cause.means.is_empty() {
            page.extend(indented(Style::Plain, "  ", &self.cause.means));
        }
        for consequence in self.consequences.iter().take(CONSEQUENCES) {
            page.extend(indented(Style::Plain, "  so: ", &consequence.text));
        }
        if let Some(more) = self.consequences.len().checked_sub(CONSEQUENCES + 1) {
            page.push((Style::Plain, format!("  so: {} more, see --json", more + 1)));
        }
        page.extend(indented(Style::Plain, "  -> ", &self.cause.advice));
        page
    }
}
