//! Applies new passwords and certificates: tests them on a separate connection, then logs in again
//! on the open one, which is never closed for this.

use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use hive_status::problem::{Code, Problem};
use tokio::time::{Instant, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::checks::{MASTERAUTH_SET_MESSAGE, set_masterauth};
use super::{get_setting, set_setting};
use crate::client::{
    ConnectError, Credentials, RedisConnection, RedisLogin, RedisReply, ServerKind,
};
use crate::connection_task::{ConnectionTask, TaskTarget};
use crate::probe::InfoQueryResult;
use crate::task_context::WaitInterrupted;
use crate::timing::{
    CREDENTIAL_CHECK_INTERVAL, CREDENTIAL_RETRY_INTERVAL, CREDENTIAL_TEST_TIMEOUT,
};

/// Setting this makes Redis reload all its certificates, even if the value is the same.
const CERTIFICATE_SETTING: &str = "tls-cert-file";

/// The running test, and the last results.
#[derive(Default)]
pub(crate) struct CredentialRotation {
    test: Option<CredentialTest>,
    /// The last tested credentials, and the time of the test.
    last_test: Option<(u64, Instant)>,
    /// The credentials with which the local Redis last reloaded its certificates, and the time.
    last_reload: Option<(u64, Instant)>,
    /// Why this run of Redis could not reload them, until it succeeds.
    reload_problem: Option<Problem>,
    /// The last reported connection, with its credentials and its password.
    reported_login: Option<(Weak<RedisConnection>, u64, Option<usize>)>,
    /// Number of the `masterauth` that the local Redis has.
    masterauth_generation: Option<u64>,
    /// Number of the `masterauth` that it refused, and the time.
    masterauth_refused: Option<(u64, Instant)>,
}

struct CredentialTest {
    generation: u64,
    task: AbortOnDropHandle<InfoQueryResult>,
}

impl CredentialRotation {
    /// A new run of the local Redis: it has just read its files, and has received its `masterauth`.
    pub fn start_run(&mut self, generation: u64, refused: bool) {
        self.reload_problem = None;
        self.record_masterauth(generation, refused);
    }

    /// The current problems.
    pub fn problems(&self) -> impl Iterator<Item = Problem> {
        let refused = self.masterauth_refused.map(|_| Problem::new(Code::MasterAuth, &[]));
        self.reload_problem.clone().into_iter().chain(refused)
    }

    fn record_masterauth(&mut self, generation: u64, refused: bool) {
        self.masterauth_generation = (!refused).then_some(generation);
        self.masterauth_refused = refused.then(|| (generation, Instant::now()));
    }

    fn is_masterauth_due(&self, generation: u64) -> bool {
        self.masterauth_generation != Some(generation)
            && is_retry_due(self.masterauth_refused, generation, CREDENTIAL_CHECK_INTERVAL)
    }
}

impl ConnectionTask {
    /// Reports the credentials of the open connection.
    pub(crate) fn report_login(&mut self) {
        let Some(connection) = self.connection.clone() else { return };
        let login = connection.login();
        let (current, login_key) =
            (Arc::downgrade(&connection), (login.credentials.generation, login.password_index));
        let reported = self.credential_rotation.reported_login.as_ref();
        if reported.is_some_and(|(reported_connection, generation, password_index)| {
            reported_connection.ptr_eq(&current) && (*generation, *password_index) == login_key
        }) {
            return;
        }
        self.connector.access.record_accepted(self.server_kind(), &self.connector.endpoint, &login);
        self.credential_rotation.reported_login = Some((current, login_key.0, login_key.1));
    }

    /// Continues with new credentials, on a Redis that has just answered.
    pub(crate) async fn rotate_credentials(&mut self) -> Result<(), WaitInterrupted> {
        if let Some(tested) = self.take_tested_login().await {
            // Earlier complaints about the open connection no longer apply.
            self.credential_rotation.reported_login = None;
            if self.is_newer_login(&tested) {
                self.reauthenticate(tested.credentials).await?;
            }
        }
        self.report_login();
        let test_due = self.is_credential_test_due();
        if (test_due || self.credential_rotation.reload_problem.is_some()) && self.is_reload_due() {
            self.reload_certificates().await?;
        }
        if test_due {
            self.start_credential_test();
        }
        self.update_masterauth().await
    }

    fn server_kind(&self) -> ServerKind {
        match self.target {
            TaskTarget::Local(_) => ServerKind::Local,
            TaskTarget::Watched(_) => ServerKind::Watched,
        }
    }

    fn is_credential_test_due(&self) -> bool {
        let newest = self.connector.access.newest().generation;
        let Some(connection) =
            self.connection.as_ref().filter(|_| self.credential_rotation.test.is_none())
        else {
            return false;
        };
        let is_due = |interval| is_retry_due(self.credential_rotation.last_test, newest, interval);
        let login = connection.login();
        if login.credentials.generation != newest || login.used_fallback_password() {
            return is_due(CREDENTIAL_RETRY_INTERVAL);
        }
        self.connector.access.needs_recheck(self.server_kind(), SystemTime::now())
            && is_due(CREDENTIAL_CHECK_INTERVAL)
    }

    fn start_credential_test(&mut self) {
        let mut connector = self.connector.clone();
        connector.client_name = format!("{}-trial", connector.client_name);
        let credentials = connector.access.newest();
        let generation = credentials.generation;
        self.credential_rotation.last_test = Some((generation, Instant::now()));
        let task = tokio::spawn(async move {
            let result =
                timeout(CREDENTIAL_TEST_TIMEOUT, connector.connect_and_info_with(&credentials))
                    .await;
            result.unwrap_or(Err(ConnectError::Unreachable))
        });
        self.credential_rotation.test =
            Some(CredentialTest { generation, task: AbortOnDropHandle::new(task) });
    }

    /// The credentials of a successful test.
    async fn take_tested_login(&mut self) -> Option<RedisLogin> {
        let test = self.credential_rotation.test.take_if(|test| test.task.is_finished())?;
        let tested = test.generation;
        match test.task.await.ok()? {
            Ok((connection, RedisReply::Text(_))) => Some(connection.login()),
            Err(ConnectError::Failed(
                RedisReply::Denied(reason) | RedisReply::TlsRefused(reason),
            ))
            | Ok((_, RedisReply::Denied(reason) | RedisReply::TlsRefused(reason))) => {
                let connection = self.connection.as_ref();
                let in_use = connection
                    .is_some_and(|connection| connection.login().credentials.generation == tested);
                let endpoint = &self.connector.endpoint;
                self.connector.access.record_refused(self.server_kind(), endpoint, &reason, in_use);
                None
            }
            // The test has no result.
            _ => None,
        }
    }

    /// Whether these credentials are newer than the credentials of the open connection.
    fn is_newer_login(&self, tested: &RedisLogin) -> bool {
        self.connection.as_ref().is_some_and(|connection| {
            let login = connection.login();
            tested.credentials.generation != login.credentials.generation
                || tested.password_index < login.password_index
        })
    }

    /// Logs in again on the open connection.
    async fn reauthenticate(
        &mut self,
        credentials: Arc<Credentials>,
    ) -> Result<(), WaitInterrupted> {
        let Some(connection) = self.connection.clone() else { return Ok(()) };
        self.try_query(async move { connection.authenticate(&credentials).await }).await.map(|_| ())
    }

    /// Whether to make the local Redis reload its certificates: once after each change of the
    /// sidecar's own files, which change together with the files of Redis, and later at intervals.
    fn is_reload_due(&self) -> bool {
        let access = &self.connector.access;
        matches!(self.target, TaskTarget::Local(_))
            && access.uses_tls()
            && is_retry_due(
                self.credential_rotation.last_reload,
                access.newest().generation,
                CREDENTIAL_CHECK_INTERVAL,
            )
    }

    /// Makes Redis reload its certificates, because it does not watch its files.
    async fn reload_certificates(&mut self) -> Result<(), WaitInterrupted> {
        let Some(connection) = self.connection.clone() else { return Ok(()) };
        let reload = async move {
            let name = get_setting(&connection, CERTIFICATE_SETTING)
                .await
                .filter(|name| !name.is_empty())?;
            set_setting(&connection, CERTIFICATE_SETTING, &name).await
        };
        let Some(result) = self.try_query(reload).await? else { return Ok(()) };
        let generation = self.connector.access.newest().generation;
        self.credential_rotation.last_reload = Some((generation, Instant::now()));
        if let Some(result) = result {
            let to_problem = |text| Problem::new(Code::CertificatesUnread, &[&text]);
            self.credential_rotation.reload_problem = result.err().map(to_problem);
        }
        Ok(())
    }

    /// Sets a changed `masterauth` on the local Redis.
    async fn update_masterauth(&mut self) -> Result<(), WaitInterrupted> {
        let (generation, password) = self.connector.access.replication_password();
        let (TaskTarget::Local(_), Some(connection)) = (&self.target, self.connection.clone())
        else {
            return Ok(());
        };
        let Some(password) =
            password.filter(|_| self.credential_rotation.is_masterauth_due(generation))
        else {
            return Ok(());
        };
        let update = async move { set_masterauth(&connection, &password).await };
        if let Some(result) = self.try_query(update).await?.flatten() {
            self.credential_rotation.record_masterauth(generation, result.is_err());
            if let Ok(true) = result {
                self.registry.record_setting_change(MASTERAUTH_SET_MESSAGE.to_owned());
            }
        }
        Ok(())
    }
}

/// Whether this was not done yet for the newest credentials, or not for this long.
fn is_retry_due(last_attempt: Option<(u64, Instant)>, newest: u64, interval: Duration) -> bool {
    last_attempt.is_none_or(|(generation, at)| generation != newest || at.elapsed() >= interval)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_masterauth_is_retried_after_a_delay() {
        let mut rotation = CredentialRotation::default();
        assert!(rotation.is_masterauth_due(1));
        rotation.start_run(1, true);
        assert_eq!(rotation.problems().collect::<Vec<_>>(), [Problem::new(Code::MasterAuth, &[])]);
        assert!(
            !rotation.is_masterauth_due(1) && rotation.is_masterauth_due(2),
            "a new one at once"
        );
        rotation.masterauth_refused =
            Instant::now().checked_sub(CREDENTIAL_CHECK_INTERVAL).map(|refused_at| (1, refused_at));
        assert!(rotation.is_masterauth_due(1));
        rotation.record_masterauth(1, false);
        assert!(!rotation.is_masterauth_due(1) && rotation.problems().next().is_none());
    }
}
