//! Logs one line when a problem of the status begins, and one when it ends.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use hive_status::Diagnosis;

/// A problem is logged once it has lasted this long. Every start and every change of the master
/// causes shorter ones, which the lines of the election already describe.
const MIN_LOGGED_DURATION: Duration = Duration::from_secs(3);

/// A problem that returns within this time has not ended.
const MIN_ABSENCE: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct ProblemLog {
    current: Vec<CurrentProblem>,
}

struct CurrentProblem {
    code: String,
    nodes: Vec<IpAddr>,
    since: Instant,
    /// Since when the status has lacked it.
    absent_since: Option<Instant>,
    /// The sentence in the log; `None` while the problem is too young.
    logged: Option<String>,
}

impl CurrentProblem {
    /// A problem goes on while one of its nodes has it, because some sentences count the seconds. A missing
    /// member keeps only its sentence once DNS no longer lists its address.
    fn is_continued_by(&self, Diagnosis { code, nodes, text, .. }: &Diagnosis) -> bool {
        self.code == *code
            && (self.nodes == *nodes
                || self.logged.as_ref() == Some(text)
                || self.nodes.iter().any(|node| nodes.contains(node)))
    }
}

impl ProblemLog {
    pub fn update(&mut self, problems: &[Diagnosis], now: Instant) {
        for known in &mut self.current {
            let is_present = problems.iter().any(|problem| known.is_continued_by(problem));
            known.absent_since = (!is_present).then(|| known.absent_since.unwrap_or(now));
        }
        for problem in problems {
            let Diagnosis { code, nodes, text, advice, .. } = problem;
            let Some(known) = self.current.iter_mut().find(|it| it.is_continued_by(problem)) else {
                let (code, nodes) = (code.clone(), nodes.clone());
                let new =
                    CurrentProblem { code, nodes, since: now, absent_since: None, logged: None };
                self.current.push(new);
                continue;
            };
            known.nodes.clone_from(nodes);
            if known.logged.is_none() && now - known.since >= MIN_LOGGED_DURATION {
                tracing::warn!(
                    event = "problem_began",
                    code,
                    what = text,
                    advice,
                    "a problem began"
                );
                known.logged = Some(text.clone());
            }
        }
        self.current.retain(|CurrentProblem { code, since, absent_since, logged, .. }| {
            let Some(end) = absent_since.filter(|end| now - *end >= MIN_ABSENCE) else {
                return true;
            };
            if let Some(what) = logged {
                let seconds = (end - *since).as_secs();
                tracing::info!(event = "problem_ended", code, what, seconds, "a problem ended");
            }
            false
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The sentences that the log has begun and not ended, after these steps. Each step has its time
    /// in milliseconds, and the hosts with the problem.
    fn logged_after(steps: &[(u64, &[u8])]) -> Vec<String> {
        let (mut log, start) = (ProblemLog::default(), Instant::now());
        for (ms, hosts) in steps {
            let problem = (!hosts.is_empty()).then(|| Diagnosis {
                code: "peer-unreachable".into(),
                level: "risk".into(),
                text: format!("{hosts:?}"),
                nodes: hosts.iter().map(|host| IpAddr::from([127, 0, 0, *host])).collect(),
                ..Diagnosis::default()
            });
            log.update(problem.as_slice(), start + Duration::from_millis(*ms));
        }
        log.current.into_iter().filter_map(|problem| problem.logged).collect()
    }

    #[test]
    fn a_problem_goes_on_when_it_reaches_another_node() {
        assert_eq!(logged_after(&[(0, &[1]), (2000, &[1, 2]), (3000, &[2])]), ["[2]"]);
        assert_eq!(
            logged_after(&[(0, &[1]), (3000, &[1]), (3100, &[1, 2]), (9000, &[2])]),
            ["[1]"]
        );
        assert!(logged_after(&[(0, &[1]), (2000, &[2]), (3000, &[2])]).is_empty());
    }

    #[test]
    fn a_problem_goes_on_when_the_address_of_its_node_is_forgotten() {
        let (mut log, start) = (ProblemLog::default(), Instant::now());
        let with_address = Diagnosis { nodes: vec![[127, 0, 0, 1].into()], ..Diagnosis::default() };
        for (problem, step) in
            [with_address.clone(), with_address, Diagnosis::default()].into_iter().zip(0..)
        {
            log.update(&[problem], start + MIN_LOGGED_DURATION * step);
        }
        assert_eq!(log.current.iter().map(|it| it.absent_since).collect::<Vec<_>>(), [None]);
    }

    #[test]
    fn a_problem_ends_after_a_second_of_absence() {
        assert_eq!(logged_after(&[(0, &[1]), (2000, &[]), (2900, &[]), (3000, &[1])]), ["[1]"]);
        assert!(logged_after(&[(0, &[1]), (3000, &[1]), (3100, &[]), (4100, &[])]).is_empty());
    }
}
