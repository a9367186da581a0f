//! When writes last waited for copies (`--sync-replicas`), and why.

use hive_status::problem::Code;
use hive_status::{CopyWait, Status};

/// The last time in which too few copies confirmed writes.
#[derive(Default)]
pub(super) struct Waits(Option<CopyWait>);

impl Waits {
    /// Takes the problems of a new status, and adds the last wait to it.
    pub fn note(&mut self, status: &mut Status) {
        let Some(sync) = &mut status.sync else { return };
        let problems = &status.diagnosis;
        let code = |code: &str| problems.iter().find(|problem| problem.code == code);
        match code(Code::WritesWait.entry().word) {
            Some(waits) => {
                let cause = waits.cause.as_deref().and_then(code).unwrap_or(waits);
                let begun = self.0.take().filter(|last| last.until.is_none());
                let since = begun.map_or_else(|| status.at.clone(), |last| last.since);
                self.0 = Some(CopyWait { since, until: None, why: cause.text.clone() });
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
    use hive_status::problem::{Problem, by_cause};
    use hive_status::{Diagnosis, SyncStatus};

    use super::*;

    fn noted(waits: &mut Waits, at: &str, problems: Vec<Problem>) -> Option<CopyWait> {
        let json = include_str!("../../tests/support/status.json");
        let mut status: Status = serde_json::from_str(json).expect("the example is a status");
        status.at = at.to_owned();
        status.sync = Some(SyncStatus::default());
        status.diagnosis = by_cause(problems).iter().map(Diagnosis::from).collect();
        waits.note(&mut status);
        status.sync.and_then(|sync| sync.last_wait)
    }

    #[test]
    fn the_last_wait_stays_with_its_cause() {
        let mut waits = Waits::default();
        assert_eq!(noted(&mut waits, "1", vec![]), None);
        let few = || Problem::new(Code::WritesWait, &[&0, &1]);
        let silent = || Problem::new(Code::NodeSilent, &[&"10.0.0.2", &"9 s"]);
        let why = silent().to_string();
        let first = noted(&mut waits, "2", vec![few(), silent()]).expect("writes wait");
        assert_eq!(first, CopyWait { since: "2".to_owned(), until: None, why });
        assert_eq!(noted(&mut waits, "3", vec![few(), silent()]), Some(first.clone()));
        let over = CopyWait { until: Some("4".to_owned()), ..first };
        assert_eq!(noted(&mut waits, "4", vec![]), Some(over.clone()));
        assert_eq!(noted(&mut waits, "5", vec![]), Some(over));
        let again = noted(&mut waits, "6", vec![few()]).expect("writes wait again");
        assert_eq!((again.since.as_str(), again.why), ("6", few().to_string()));
    }
}
