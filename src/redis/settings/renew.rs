//! Applies new passwords and certificates: tests them on a separate connection, then logs in again
//! on the open one, which is never closed for this.

use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use hive_status::problem::{Code, Problem};
use tokio::time::{Instant, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::checks::{MASTERAUTH_SET, set_masterauth};
use super::values::{get_text, set};
use crate::client::{Answer, Credentials, DialError, Link, Used, Who};
use crate::connection::attend::Interrupted;
use crate::connection::keeper::{Charge, Keeper};
use crate::probes::contact::Contact;
use crate::timing::{CREDENTIALS_CHECKED, TRIAL_AGAIN, TRIAL_TIMEOUT};

/// Setting this makes Redis reload all its certificates, even if the value is the same.
const CERTIFICATE: &str = "tls-cert-file";

/// The running test, and the last results.
#[derive(Default)]
pub(crate) struct Renewal {
    trial: Option<Trial>,
    /// The last tested credentials, and the time of the test.
    tried: Option<(u64, Instant)>,
    /// The credentials with which the local Redis last reloaded its certificates, and the time.
    reloaded: Option<(u64, Instant)>,
    /// Why this run of Redis could not reload them, until it succeeds.
    unread: Option<Problem>,
    /// The last reported connection, with its credentials and its password.
    noted: Option<(Weak<Link>, u64, Option<usize>)>,
    /// Number of the `masterauth` that the local Redis has.
    masterauth: Option<u64>,
    /// Number of the `masterauth` that it refused, and the time.
    locked_out: Option<(u64, Instant)>,
}

struct Trial {
    generation: u64,
    task: AbortOnDropHandle<Contact>,
}

impl Renewal {
    /// A new run of the local Redis: it has just read its files, and has received its `masterauth`.
    pub fn begin_run(&mut self, masterauth: u64, locked_out: bool) {
        self.unread = None;
        self.note_masterauth(masterauth, locked_out);
    }

    /// The current problems.
    pub fn problems(&self) -> impl Iterator<Item = Problem> {
        let locked_out = self.locked_out.map(|_| Problem::new(Code::MasterAuth, &[]));
        self.unread.clone().into_iter().chain(locked_out)
    }

    fn note_masterauth(&mut self, number: u64, locked_out: bool) {
        self.masterauth = (!locked_out).then_some(number);
        self.locked_out = locked_out.then(|| (number, Instant::now()));
    }

    fn is_masterauth_due(&self, number: u64) -> bool {
        self.masterauth != Some(number) && has_rested(self.locked_out, number, CREDENTIALS_CHECKED)
    }
}

impl Keeper {
    /// Reports the credentials of the open connection.
    pub(crate) fn note_access(&mut self) {
        let Some(link) = self.link.clone() else { return };
        let used = link.used();
        let (this, at) = (Arc::downgrade(&link), (used.with.generation, used.line));
        let noted = self.renewal.noted.as_ref();
        if noted
            .is_some_and(|(of, generation, line)| of.ptr_eq(&this) && (*generation, *line) == at)
        {
            return;
        }
        self.dialer.access.accepted(self.who(), &self.dialer.endpoint, &used);
        self.renewal.noted = Some((this, at.0, at.1));
    }

    /// Continues with new credentials, on a Redis that has just answered.
    pub(crate) async fn renew(&mut self) -> Result<(), Interrupted> {
        if let Some(tried) = self.tried_well().await {
            // Earlier complaints about the open connection no longer apply.
            self.renewal.noted = None;
            if self.is_better(&tried) {
                self.authenticate(tried.with).await?;
            }
        }
        self.note_access();
        let trial = self.is_trial_due();
        if (trial || self.renewal.unread.is_some()) && self.is_reload_due() {
            self.reload_certificates().await?;
        }
        if trial {
            self.begin_trial();
        }
        self.renew_masterauth().await
    }

    fn who(&self) -> Who {
        match self.charge {
            Charge::Local(_) => Who::Local,
            Charge::Watched(_) => Who::Watched,
        }
    }

    fn is_trial_due(&self) -> bool {
        let newest = self.dialer.access.newest().generation;
        let Some(link) = self.link.as_ref().filter(|_| self.renewal.trial.is_none()) else {
            return false;
        };
        let rested = |span| has_rested(self.renewal.tried, newest, span);
        let used = link.used();
        if used.with.generation != newest || used.is_older() {
            return rested(TRIAL_AGAIN);
        }
        self.dialer.access.is_doubtful(self.who(), SystemTime::now()) && rested(CREDENTIALS_CHECKED)
    }

    fn begin_trial(&mut self) {
        let mut dialer = self.dialer.clone();
        dialer.client_name = format!("{}-trial", dialer.client_name);
        let with = dialer.access.newest();
        let generation = with.generation;
        self.renewal.tried = Some((generation, Instant::now()));
        let task = tokio::spawn(async move {
            let contact = timeout(TRIAL_TIMEOUT, dialer.contact_with(&with)).await;
            contact.unwrap_or(Err(DialError::Unreachable))
        });
        self.renewal.trial = Some(Trial { generation, task: AbortOnDropHandle::new(task) });
    }

    /// The credentials of a successful test.
    async fn tried_well(&mut self) -> Option<Used> {
        let trial = self.renewal.trial.take_if(|trial| trial.task.is_finished())?;
        let tried = trial.generation;
        match trial.task.await.ok()? {
            Ok((link, Answer::Text(_))) => Some(link.used()),
            Err(DialError::Failed(Answer::Denied(reason) | Answer::Untrusted(reason)))
            | Ok((_, Answer::Denied(reason) | Answer::Untrusted(reason))) => {
                let link = self.link.as_ref();
                let in_use = link.is_some_and(|link| link.used().with.generation == tried);
                let endpoint = &self.dialer.endpoint;
                self.dialer.access.refused(self.who(), endpoint, &reason, in_use);
                None
            }
            // The test has no result.
            _ => None,
        }
    }

    /// Whether these credentials are newer than the credentials of the open connection.
    fn is_better(&self, tried: &Used) -> bool {
        self.link.as_ref().is_some_and(|link| {
            let used = link.used();
            tried.with.generation != used.with.generation || tried.line < used.line
        })
    }

    /// Logs in again on the open connection.
    async fn authenticate(&mut self, with: Arc<Credentials>) -> Result<(), Interrupted> {
        let Some(link) = self.link.clone() else { return Ok(()) };
        self.ask(async move { link.authenticate(&with).await }).await.map(|_| ())
    }

    /// Whether to make the local Redis reload its certificates: once after each change of the
    /// sidecar's own files, which change together with the files of Redis, and later at intervals.
    fn is_reload_due(&self) -> bool {
        let access = &self.dialer.access;
        matches!(self.charge, Charge::Local(_))
            && access.uses_tls()
            && has_rested(self.renewal.reloaded, access.newest().generation, CREDENTIALS_CHECKED)
    }

    /// Makes Redis reload its certificates, because it does not watch its files.
    async fn reload_certificates(&mut self) -> Result<(), Interrupted> {
        let Some(link) = self.link.clone() else { return Ok(()) };
        let reload = async move {
            let name = get_text(&link, CERTIFICATE).await.filter(|name| !name.is_empty())?;
            set(&link, CERTIFICATE, &name).await
        };
        let Some(outcome) = self.ask(reload).await? else { return Ok(()) };
        let generation = self.dialer.access.newest().generation;
        self.renewal.reloaded = Some((generation, Instant::now()));
        if let Some(outcome) = outcome {
            let told = |text| Problem::new(Code::CertificatesUnread, &[&text]);
            self.renewal.unread = outcome.err().map(told);
        }
        Ok(())
    }

    /// Sets a changed `masterauth` on the local Redis.
    async fn renew_masterauth(&mut self) -> Result<(), Interrupted> {
        let (number, password) = self.dialer.access.replication();
        let (Charge::Local(_), Some(link)) = (&self.charge, self.link.clone()) else {
            return Ok(());
        };
        let Some(password) = password.filter(|_| self.renewal.is_masterauth_due(number)) else {
            return Ok(());
        };
        let renew = async move { set_masterauth(&link, &password).await };
        if let Some(outcome) = self.ask(renew).await?.flatten() {
            self.renewal.note_masterauth(number, outcome.is_err());
            if let Ok(true) = outcome {
                self.board.changed(MASTERAUTH_SET.to_owned());
            }
        }
        Ok(())
    }
}

/// Whether this was not done yet for the newest credentials, or not for this long.
fn has_rested(done: Option<(u64, Instant)>, newest: u64, span: Duration) -> bool {
    done.is_none_or(|(generation, at)| generation != newest || at.elapsed() >= span)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_redis_did_not_take_is_given_again_after_a_rest() {
        let mut renewal = Renewal::default();
        assert!(renewal.is_masterauth_due(1));
        renewal.begin_run(1, true);
        assert_eq!(renewal.problems().collect::<Vec<_>>(), [Problem::new(Code::MasterAuth, &[])]);
        assert!(!renewal.is_masterauth_due(1) && renewal.is_masterauth_due(2), "a new one at once");
        renewal.locked_out = Instant::now().checked_sub(CREDENTIALS_CHECKED).map(|then| (1, then));
        assert!(renewal.is_masterauth_due(1));
        renewal.note_masterauth(1, false);
        assert!(!renewal.is_masterauth_due(1) && renewal.problems().next().is_none());
    }
}
