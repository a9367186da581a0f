//! When writes last waited for copies (`--sync-replicas`), and why.

use hive_status::problem::Code;
use hive_status::{Status, SyncWait};

/// The last time in which too few copies confirmed writes.
#[derive(Default)]
pub(super) struct SyncWaitTracker(Option<SyncWait>);

impl SyncWaitTracker {
    /// Takes the problems of a new status, and adds the last wait to it.
    pub fn update(&mut self, status: &mut Status) {
        let Some(sync) = &mut status.sync else { return };
        let problems = &status.diagnosis;
        let code = |code: &str| problems.iter().find(|problem| problem.code == code);
        match code(Code::WritesWait.entry().id) {
            Some(writes_wait) => {
                let cause = writes_wait.cause.as_deref().and_then(code).unwrap_or(writes_wait);
                let ongoing = self.0.take().filter(|last| last.until.is_none());
                let since = ongoing.map_or_else(|| status.at.clone(), |last| last.since);
                self.0 = Some(SyncWait { since, until: None, why: cause.text.clone() });
            }
            None => {
                if let Some(last) = &mut self.0 {
                    last.until.get_or_insert_with(|| status.at.clone());
                }
            }
        }
        sync.last_wait.clone_from(&self.0);
    }
}

#[cfg(test)]
mod tests {
    use hive_status::problem::{Problem, sort_by_cause};
    use hive_status::{Diagnosis, SyncReplicasStatus};

    use super::*;

    fn last_wait_after(
        tracker: &mut SyncWaitTracker,
        at: &str,
        problems: Vec<Problem>,
    ) -> Option<SyncWait> {
        let json = include_str!("../../tests/support/status.json");
        let mut status: Status = serde_json::from_str(json).expect("the example is a status");
        status.at = at.to_owned();
        status.sync = Some(SyncReplicasStatus::default());
        status.diagnosis = sort_by_cause(problems).iter().map(Diagnosis::from).collect();
        tracker.update(&mut status);
        status.sync.and_then(|sync| sync.last_wait)
    }

    #[test]
    fn the_last_wait_stays_with_its_cause() {
        let mut tracker = SyncWaitTracker::default();
        assert_eq!(last_wait_after(&mut tracker, "1", vec![]), None);
        let too_few = || Problem::new(Code::WritesWait, &[&0, &1]);
        let silent = || Problem::new(Code::NodeSilent, &[&"10.0.0.2", &"9 s"]);
        let reason = silent().to_string();
        let first =
            last_wait_after(&mut tracker, "2", vec![too_few(), silent()]).expect("writes wait");
        assert_eq!(first, SyncWait { since: "2".to_owned(), until: None, why: reason });
        assert_eq!(
            last_wait_after(&mut tracker, "3", vec![too_few(), silent()]),
            Some(first.clone())
        );
        let ended = SyncWait { until: Some("4".to_owned()), ..first };
        assert_eq!(last_wait_after(&mut tracker, "4", vec![]), Some(ended.clone()));
        assert_eq!(last_wait_after(&mut tracker, "5", vec![]), Some(ended));
        let next_wait =
            last_wait_after(&mut tracker, "6", vec![too_few()]).expect("writes wait again");
        assert_eq!((next_wait.since.as_str(), next_wait.why), ("6", too_few().to_string()));
    }
}
