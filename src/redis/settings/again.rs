//! Checks the settings of the local Redis again while there is something to report: people may have changed them since then,
//! or granted the missing rights.

use hive_status::problem::Problem;
use tokio::time::Instant;

use super::checks::check_settings;
use crate::connection::attend::WaitResult;
use crate::connection::keeper::{ConnectionTask, TaskTarget};
use crate::info::RedisInfo;
use crate::timing::SETTINGS_CHECK_INTERVAL;

/// What the last check has reported.
#[derive(Default)]
pub(crate) struct LastSettingsCheck {
    warnings: Vec<Problem>,
    checked_at: Option<Instant>,
}

impl LastSettingsCheck {
    /// These warnings were found just now.
    pub fn new(warnings: &[Problem]) -> LastSettingsCheck {
        LastSettingsCheck { warnings: warnings.to_vec(), checked_at: Some(Instant::now()) }
    }

    fn is_due(&self) -> bool {
        !self.warnings.is_empty()
            && self
                .checked_at
                .is_none_or(|checked_at| checked_at.elapsed() >= SETTINGS_CHECK_INTERVAL)
    }
}

impl ConnectionTask {
    /// Returns `false` if the connection is no longer needed.
    pub(crate) async fn recheck_settings(&mut self, info: &RedisInfo) -> bool {
        // An import needs other settings.
        let is_importing =
            self.plaintext_run.is_some() || info.replication.is_loading_from_sidecar();
        if !self.last_check.is_due() || self.pending_order.is_some() || is_importing {
            return true;
        }
        let TaskTarget::Local(local) = &self.target else { return true };
        let (Some(connection), timeout) = (self.connection.clone(), local.redis_timeout) else {
            return true;
        };
        self.last_check.checked_at = Some(Instant::now());
        let (access, info) = (self.connector.access.clone(), info.clone());
        let check = async move { check_settings(&connection, &access, &info, timeout).await };
        match self.await_reply(check).await {
            WaitResult::Done(Some(result)) => {
                let checked = LastSettingsCheck::new(&result.status.warnings);
                let previous = std::mem::replace(&mut self.last_check, checked);
                self.registry.record_recheck(&previous.warnings, result.status);
                true
            }
            WaitResult::Done(None) | WaitResult::TimedOut | WaitResult::Interrupted => true,
            WaitResult::Stopped => false,
        }
    }
}
