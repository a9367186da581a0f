//! Applies new passwords and certificates to a Redis. They are tested on a separate connection
//! first. Then the connection task logs in again on its open connection. That connection is never
//! closed for this, so wrong credentials cannot cut the node off from its Redis.

use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use hive_status::problem::{Code, Problem};
use tokio::time::{Instant, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::certificates::CertificateReload;
use super::checks::{MASTERAUTH_SET_MESSAGE, set_masterauth};
use crate::client::{ConnectError, InfoQueryResult, RedisConnection, RedisLogin, RedisReply};
use crate::task_context::{TaskContext, WaitInterrupted};
use crate::timing::{
    CREDENTIAL_CHECK_INTERVAL, CREDENTIAL_RETRY_INTERVAL, CREDENTIAL_TEST_TIMEOUT,
};

/// The part of a connection task that applies new credentials. A `u64` in its fields is a
/// generation, which increases with every change of the credentials.
#[derive(Default)]
pub(crate) struct CredentialRotation {
    test: Option<CredentialTest>,
    /// The generation that was tested last, and the time of the test.
    last_test: Option<(u64, Instant)>,
    certificates: CertificateReload,
    /// The login that was last reported as accepted, so that it is reported only once: its
    /// connection, the generation of its credentials, and the index of its password.
    reported_login: Option<(Weak<RedisConnection>, u64, Option<usize>)>,
    /// The generation of the `masterauth` that the local Redis has.
    masterauth_generation: Option<u64>,
    /// The generation of the `masterauth` that the local Redis refused, and the time.
    masterauth_refused: Option<(u64, Instant)>,
}

struct CredentialTest {
    generation: u64,
    task: AbortOnDropHandle<InfoQueryResult>,
}

impl CredentialRotation {
    /// Resets the state for a new Redis process, which has just read its certificates. `generation`
    /// is the generation of the `masterauth` that was sent to that process, and `refused` is
    /// whether the process refused it.
    pub fn start_run(&mut self, generation: u64, refused: bool) {
        self.certificates.problem = None;
        self.record_masterauth(generation, refused);
    }

    pub fn problems(&self) -> impl Iterator<Item = Problem> {
        let refused = self.masterauth_refused.map(|_| Problem::new(Code::MasterAuth, &[]));
        self.certificates.problem.clone().into_iter().chain(refused)
    }

    /// Records that Redis has accepted the credentials of the open connection, once for each login.
    pub fn report_login(&mut self, context: &TaskContext) {
        let Some(connection) = context.connection.clone() else { return };
        let login = connection.login();
        let (current, login_key) =
            (Arc::downgrade(&connection), (login.credentials.generation, login.password_index));
        let reported = self.reported_login.as_ref();
        if reported.is_some_and(|(reported_connection, generation, password_index)| {
            reported_connection.ptr_eq(&current) && (*generation, *password_index) == login_key
        }) {
            return;
        }
        context.connector.access.record_accepted(
            context.target.server_kind(),
            &context.connector.endpoint,
            &login,
        );
        self.reported_login = Some((current, login_key.0, login_key.1));
    }

    /// Applies changed credentials step by step: tests them, logs in with them, makes Redis reload
    /// its certificates, and updates `masterauth`. Called after each successful poll.
    pub async fn advance(&mut self, context: &mut TaskContext) -> Result<(), WaitInterrupted> {
        if let Some(tested) = self.take_tested_login(context).await {
            // Report the login again, which clears an earlier refusal.
            self.reported_login = None;
            if let Some(connection) = context.connection.clone()
                && is_newer_login(&tested, &connection.login())
            {
                context.try_query(connection.authenticate(&tested.credentials)).await?;
            }
        }
        self.report_login(context);
        let test_due = self.is_credential_test_due(context);
        let access = context.connector.access.clone();
        if (test_due || self.certificates.problem.is_some())
            && self.certificates.is_due(&access)
            && let Some(connection) = context.connection.clone().filter(|_| context.is_local())
        {
            context.try_query(self.certificates.reload(&connection, &access)).await?;
        }
        if test_due {
            self.start_credential_test(context);
        }
        self.update_masterauth(context).await
    }

    fn is_credential_test_due(&self, context: &TaskContext) -> bool {
        let newest = context.connector.access.newest().generation;
        let Some(connection) = context.connection.as_ref().filter(|_| self.test.is_none()) else {
            return false;
        };
        let is_due = |interval| is_retry_due(self.last_test, newest, interval);
        let login = connection.login();
        if login.credentials.generation != newest || login.used_fallback_password() {
            return is_due(CREDENTIAL_RETRY_INTERVAL);
        }
        context.connector.access.needs_recheck(context.target.server_kind(), SystemTime::now())
            && is_due(CREDENTIAL_CHECK_INTERVAL)
    }

    fn start_credential_test(&mut self, context: &TaskContext) {
        let connector = context.connector.for_purpose("trial");
        let credentials = connector.access.newest();
        let generation = credentials.generation;
        self.last_test = Some((generation, Instant::now()));
        let task = tokio::spawn(async move {
            let result =
                timeout(CREDENTIAL_TEST_TIMEOUT, connector.connect_and_info_with(&credentials))
                    .await;
            result.unwrap_or(Err(ConnectError::Unreachable))
        });
        self.test = Some(CredentialTest { generation, task: AbortOnDropHandle::new(task) });
    }

    /// Takes the result of a finished test. Returns the login if it succeeded, and records a
    /// refusal.
    async fn take_tested_login(&mut self, context: &TaskContext) -> Option<RedisLogin> {
        let test = self.test.take_if(|test| test.task.is_finished())?;
        let tested = test.generation;
        match test.task.await.ok()? {
            Ok((connection, RedisReply::Text(_))) => Some(connection.login()),
            Err(ConnectError::Failed(
                RedisReply::Denied(reason) | RedisReply::TlsRefused(reason),
            ))
            | Ok((_, RedisReply::Denied(reason) | RedisReply::TlsRefused(reason))) => {
                let connection = context.connection.as_ref();
                let in_use = connection
                    .is_some_and(|connection| connection.login().credentials.generation == tested);
                let endpoint = &context.connector.endpoint;
                context.connector.access.record_refused(
                    context.target.server_kind(),
                    endpoint,
                    &reason,
                    in_use,
                );
                None
            }
            // Redis was busy or did not reply, which says nothing about the credentials.
            _ => None,
        }
    }

    /// Sets a changed `masterauth` on the local Redis.
    async fn update_masterauth(
        &mut self,
        context: &mut TaskContext,
    ) -> Result<(), WaitInterrupted> {
        let (generation, password) = context.connector.access.replication_password();
        let Some(connection) = context.connection.clone().filter(|_| context.is_local()) else {
            return Ok(());
        };
        let Some(password) = password.filter(|_| self.is_masterauth_due(generation)) else {
            return Ok(());
        };
        let update = set_masterauth(&connection, &password);
        if let Some(result) = context.try_query(update).await?.flatten() {
            self.record_masterauth(generation, result.is_err());
            if let Ok(true) = result {
                context.registry.record_setting_change(MASTERAUTH_SET_MESSAGE.to_owned());
            }
        }
        Ok(())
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

/// Whether the open connection should switch to the tested login: that login has credentials of
/// another generation, or a password that is earlier in the list and so preferred.
fn is_newer_login(tested: &RedisLogin, current: &RedisLogin) -> bool {
    tested.credentials.generation != current.credentials.generation
        || tested.password_index < current.password_index
}

/// Whether to try again: there was no attempt, or the last one was for older credentials than
/// `newest`, or was at least `interval` ago. `last_attempt` holds the generation of the credentials
/// and the time of that attempt.
pub(super) fn is_retry_due(
    last_attempt: Option<(u64, Instant)>,
    newest: u64,
    interval: Duration,
) -> bool {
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
            "a new password is set at once"
        );
        rotation.masterauth_refused =
            Instant::now().checked_sub(CREDENTIAL_CHECK_INTERVAL).map(|refused_at| (1, refused_at));
        assert!(rotation.is_masterauth_due(1));
        rotation.record_masterauth(1, false);
        assert!(!rotation.is_masterauth_due(1) && rotation.problems().next().is_none());
    }
}
