//! Formats the problems of a status. The most severe cause comes first, with its meaning and its
//! steps. Each further cause gets one sentence, so that the page stays short enough to read.

use hive_status::advice::Step;
use hive_status::problem::{Code, Problem, sort_by_cause};
use hive_status::{Diagnosis, RouteKind, Status};

use super::text::{DetailLevel, StyledLine};
use crate::cli::terminal::{TextStyle, sanitize, wrap_with_label};

/// The maximum number of root problems that are printed. Further ones are only counted, so that the
/// table of nodes stays visible. `--json` has all.
const MAX_CAUSES: usize = 8;
/// Maximum number of consequences shown for each cause.
const MAX_CONSEQUENCES: usize = 4;
/// The advice that is printed for a problem reported by an older version, which sends no advice.
const FALLBACK_ADVICE: &str = "see docs/operate/troubleshooting.md";

/// The root cause of the most severe problem, or `None` if the hive is healthy. If the hive has no
/// master, the result says why.
pub(crate) fn primary_cause(status: &Status) -> Option<Diagnosis> {
    group_problems(status).into_iter().next().map(|group| group.cause)
}

/// Groups the problems by cause, the most severe first.
pub(super) fn group_problems(status: &Status) -> Vec<ProblemGroup> {
    // Older versions send no diagnosis, so it is inferred from other fields. A healthy standby site
    // also has no diagnosis, but its refusal of clients must not be taken for a problem. Older
    // versions are never standby sites.
    let is_older_version = status.diagnosis.is_empty() && status.standby.is_none();
    let problems =
        if is_older_version { diagnose_older_node(status) } else { status.diagnosis.clone() };
    group_by_cause(problems)
}

/// The node sends each cause directly before its consequences.
pub(super) fn group_by_cause(problems: Vec<Diagnosis>) -> Vec<ProblemGroup> {
    let mut groups: Vec<ProblemGroup> = Vec::new();
    for problem in problems {
        match groups.last_mut().filter(|_| problem.cause.is_some()) {
            Some(group) => group.consequences.push(problem),
            None => groups.push(ProblemGroup { cause: problem, consequences: Vec::new() }),
        }
    }
    groups
}

/// Builds a diagnosis for an older node, which reports problems only as sentences, and does not
/// report a missing master or waiting clients at all.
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
        text: text.clone(),
        advice: FALLBACK_ADVICE.to_owned(),
        ..Diagnosis::default()
    });
    inferred.iter().map(Diagnosis::from).chain(reported).collect()
}

/// A problem that no other problem explains, and the problems that follow from it.
pub(super) struct ProblemGroup {
    pub cause: Diagnosis,
    consequences: Vec<Diagnosis>,
}

pub(super) fn problem_lines(
    groups: &[ProblemGroup],
    detail: DetailLevel,
    width: usize,
) -> Vec<StyledLine> {
    let mut page = Page { lines: Vec::new(), width };
    let (waits, groups): (Vec<_>, Vec<_>) = groups.iter().partition(|it| it.cause.in_progress);
    for (index, group) in groups.iter().take(MAX_CAUSES).enumerate() {
        let is_explained = index == 0 || detail == DetailLevel::All;
        if index == 1 && !is_explained {
            page.add(TextStyle::Bold, "", "Other problems (--all shows their steps)");
        }
        page.add(
            TextStyle::Bad,
            "! ",
            &match group.cause.code.as_str() {
                "" => group.cause.text.clone(),
                code => format!("{} [{code}]", group.cause.text),
            },
        );
        if is_explained {
            page.explain(group);
        }
    }
    if groups.len() > MAX_CAUSES {
        let omitted = groups.len() - MAX_CAUSES;
        page.add(TextStyle::Bad, "! ", &format!("and {omitted} more: --json has all"));
    }
    for wait in waits.iter().take(MAX_CAUSES) {
        page.add(TextStyle::Plain, "in progress: ", &wait.cause.text);
    }
    page.end_paragraph();
    page.lines
}

struct Page {
    lines: Vec<StyledLine>,
    width: usize,
}

impl Page {
    fn add(&mut self, style: TextStyle, label: &str, text: &str) {
        let lines = wrap_with_label(label, label.len(), text, self.width);
        self.lines.extend(lines.into_iter().map(|line| (style, line)));
    }

    fn end_paragraph(&mut self) {
        if self.lines.last().is_some_and(|(_, line)| !line.is_empty()) {
            self.lines.push((TextStyle::Plain, String::new()));
        }
    }

    fn explain(&mut self, ProblemGroup { cause, consequences }: &ProblemGroup) {
        for consequence in consequences.iter().take(MAX_CONSEQUENCES) {
            self.add(TextStyle::Plain, "  so: ", &consequence.text);
        }
        if consequences.len() > MAX_CONSEQUENCES {
            let omitted = consequences.len() - MAX_CONSEQUENCES;
            self.add(TextStyle::Plain, "  so: ", &format!("{omitted} more, see --json"));
        }
        if !cause.means.is_empty() {
            self.end_paragraph();
            self.add(TextStyle::Bold, "  ", "What this means");
            self.add(TextStyle::Plain, "    ", &cause.means);
        }
        self.end_paragraph();
        self.add(TextStyle::Bold, "  ", "What to do");
        if cause.steps.is_empty() {
            self.add(TextStyle::Plain, "    ", &cause.advice);
        }
        for (Step { text, commands }, number) in cause.steps.iter().zip(1..) {
            self.add(TextStyle::Plain, &format!("    {number}. "), text);
            // A command is neither wrapped nor cut, so that it can be copied.
            let commands = commands.iter().map(|it| format!("         {}", sanitize(it)));
            self.lines.extend(commands.map(|line| (TextStyle::Plain, line)));
        }
        if let Some(link) = &cause.manual {
            self.lines.push((TextStyle::Faint, format!("    Manual: {}", sanitize(link))));
        }
        self.end_paragraph();
    }
}
