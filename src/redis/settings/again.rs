//! Checks the settings of the local Redis again while there is something to report: people may have changed them since then,
//! or granted the missing rights.

use hive_status::problem::Problem;
use tokio::time::Instant;

use super::checks::first_contact;
use crate::connection::attend::Attended;
use crate::connection::keeper::{Charge, Keeper};
use crate::info::Info;
use crate::timing::SETTINGS_CHECKED;

/// What the last check has reported.
#[derive(Default)]
pub(crate) struct Checked {
    found: Vec<Problem>,
    at: Option<Instant>,
}

impl Checked {
    /// These warnings were found just now.
    pub fn now(found: &[Problem]) -> Checked {
        Checked { found: found.to_vec(), at: Some(Instant::now()) }
    }

    fn is_due(&self) -> bool {
        !self.found.is_empty() && self.at.is_none_or(|at| at.elapsed() >= SETTINGS_CHECKED)
    }
}

impl Keeper {
    /// Returns `false` if the connection is no longer needed.
    pub(crate) async fn check_again(&mut self, info: &Info) -> bool {
        // An import needs other settings.
        let imports = self.plain.is_some() || info.passport.takes_file();
        if !self.checked.is_due() || self.job.is_some() || imports {
            return true;
        }
        let Charge::Local(local) = &self.charge else { return true };
        let (Some(link), timeout) = (self.link.clone(), local.redis_timeout) else { return true };
        self.checked.at = Some(Instant::now());
        let (access, info) = (self.dialer.access.clone(), info.clone());
        let check = async move { first_contact(&link, &access, &info, timeout).await };
        match self.await_answer(check).await {
            Attended::Done(Some(met)) => {
                let checked = Checked::now(&met.facts.warnings);
                let before = std::mem::replace(&mut self.checked, checked);
                self.board.checked_again(&before.found, met.facts);
                true
            }
            Attended::Done(None) | Attended::Late | Attended::Interrupted => true,
            Attended::Stop => false,
        }
    }
}
