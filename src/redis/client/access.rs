//! The credentials for Redis servers: user, passwords and certificates, which are reloaded from
//! their files at run time.
//!
//! Changes are applied in two steps. Every new connection first tries the **newest** credentials.
//! The previous ones are kept for servers that do not accept the newest yet, until the local Redis
//! and the watched master have accepted them. Then the previous ones are forgotten. If a file has
//! several passwords, only the first one counts as new.

mod ages;
mod credentials;
mod passwords;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::SystemTime;

pub use ages::AccessAges;
pub use credentials::{AccessSettings, Password, TlsFiles};
pub(crate) use credentials::{Credentials, Used};
use hive_secrets::reading::{READ_EVERY, keep_reading};
use hive_status::problem::{Code, Problem};
pub use passwords::Passwords;
use secrecy::{ExposeSecret, SecretString};
use subtle::{Choice, ConstantTimeEq};
use tokio::sync::watch;
use tokio::time::Instant;

use super::certificate::Validity;
use super::dialer::Endpoint;
use super::tls::AccessError;

/// Identifies a server in reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Who {
    /// The local Redis.
    Local,
    /// The watched master.
    Watched,
}

/// The credentials for Redis servers. Clones share them.
#[derive(Clone)]
pub struct Access {
    settings: Arc<AccessSettings>,
    state: watch::Sender<State>,
    /// Reading the files stops when the last of these is dropped.
    _alive: watch::Receiver<State>,
}

struct State {
    newest: Arc<Credentials>,
    /// Time of the last change.
    changed_at: Instant,
    /// When the files were last read successfully.
    read_at: Instant,
    /// The previous credentials, until all needed servers have accepted the newest ones.
    proven: Option<Arc<Credentials>>,
    /// The servers that have to accept the newest credentials.
    needed: BTreeSet<Who>,
    /// The servers that have accepted them.
    met: BTreeSet<Who>,
    /// The password that the master accepts, and the number of its changes.
    replication: (u64, Option<SecretString>),
    /// Errors of the last read. Files may be replaced one after the other, so an error counts only
    /// if two consecutive reads find it.
    suspected: Option<Vec<AccessError>>,
    broken: Vec<AccessError>,
    /// What servers refuse.
    doubts: BTreeMap<Who, Doubt>,
    /// The certificates of the servers.
    shown: BTreeMap<Who, (Endpoint, Validity)>,
}

/// Something that a server refuses.
#[derive(PartialEq, Eq)]
struct Doubt {
    problem: Problem,
    /// It concerns new credentials, and the previous ones are still used.
    is_new: bool,
}

impl Access {
    /// Reads all files for the first time.
    ///
    /// # Errors
    ///
    /// All errors in the files.
    pub fn open(settings: AccessSettings) -> Result<Access, Vec<AccessError>> {
        let newest = Credentials::read(&settings)?;
        Ok(Access::with(settings, newest))
    }

    fn with(settings: AccessSettings, newest: Credentials) -> Access {
        let now = Instant::now();
        let state = State {
            newest: Arc::new(newest),
            changed_at: now,
            read_at: now,
            proven: None,
            needed: BTreeSet::new(),
            met: BTreeSet::new(),
            replication: (0, None),
            suspected: None,
            broken: Vec::new(),
            doubts: BTreeMap::new(),
            shown: BTreeMap::new(),
        };
        let (state, _alive) = watch::channel(state);
        Access { settings: Arc::new(settings), state, _alive }
    }

    /// For a server outside of the hive, with credentials that never change: `ca` has the certificates that sign its own
    /// (PEM), for TLS. If that server asks for a certificate, it is shown the present one of this node.
    pub fn outside(
        &self,
        username: Option<String>,
        password: Option<SecretString>,
        ca: Option<&[u8]>,
    ) -> Result<Access, String> {
        let credentials = self.newest().outside(username, password, ca)?;
        Ok(Access::with(AccessSettings::default(), credentials))
    }

    /// Without TLS, and with credentials that never change.
    pub fn fixed(username: Option<String>, password: Option<SecretString>) -> Access {
        let password = password.map_or(Password::None, Password::Given);
        let settings = AccessSettings { username, password, tls: None };
        // No file is read, so there can be no error.
        Access::open(settings).unwrap_or_else(|_| Access::none())
    }

    /// Without a password and without TLS.
    pub fn none() -> Access {
        Access::fixed(None, None)
    }

    /// Whether connections use TLS.
    pub fn uses_tls(&self) -> bool {
        self.settings.tls.is_some()
    }

    /// Whether there is a password.
    pub fn has_password(&self) -> bool {
        !self.newest().passwords.is_empty()
    }

    /// The ACL user; `None`: the default one.
    pub(crate) fn username(&self) -> Option<&str> {
        self.settings.username.as_deref()
    }

    /// All passwords, in the order in which they are tried.
    pub fn passwords(&self) -> Vec<SecretString> {
        self.newest().passwords.clone()
    }

    /// Whether this password is in use, or was until all servers accept the newest one.
    pub fn accepts(&self, password: &str) -> bool {
        let sets = self.choices();
        let known = sets.iter().flat_map(|set| &set.passwords);
        let same = known.map(|it| it.expose_secret().as_bytes().ct_eq(password.as_bytes()));
        same.fold(Choice::from(0), |any, this| any | this).into()
    }

    /// Errors in the files, refusals of servers, and certificates that expire soon. Contains no
    /// secrets.
    pub fn problems(&self, now: SystemTime) -> Vec<Problem> {
        let state = self.state.borrow();
        let broken = state.broken.iter().map(unusable);
        let mut problems: Vec<Problem> =
            broken.chain(state.doubts.values().map(|doubt| doubt.problem.clone())).collect();
        if let Some(tls) = &state.newest.tls {
            let own = [("in --redis-cert", tls.own), ("in --redis-ca that lasts longest", tls.ca)];
            let own = own.into_iter().filter_map(|(whose, validity)| Some((whose, validity?)));
            for (whose, validity) in own.filter(|(_, validity)| validity.needs_care(now)) {
                let standing = validity.standing(now);
                problems.push(Problem::new(Code::CertificateEnds, &[&whose, &standing]));
            }
        }
        for (endpoint, validity) in state.shown.values().filter(|(_, it)| it.needs_care(now)) {
            let standing = validity.standing(now);
            let whose = format!("of the Redis at {endpoint} (tls-cert-file)");
            problems.push(Problem::new(Code::CertificateEnds, &[&whose, &standing]));
        }
        problems
    }

    /// Number of changes of the files that are in use; `None` while a server has not accepted the
    /// last one.
    pub fn settled(&self) -> Option<u64> {
        let state = self.state.borrow();
        let settled = state.proven.is_none() && state.met.is_superset(&state.needed);
        settled.then_some(state.newest.generation)
    }

    /// How long the certificate of the local Redis is valid; `None` without TLS.
    pub fn local_certificate(&self, now: SystemTime) -> Option<String> {
        let state = self.state.borrow();
        state.shown.get(&Who::Local).map(|(_, validity)| validity.standing(now).to_string())
    }

    /// Starts to reload the files, and sets which servers have to accept new credentials. Requires
    /// a tokio runtime.
    pub(crate) fn start(&self, local: bool) {
        self.need(Who::Local, local);
        if !self.settings.has_files() {
            return;
        }
        let (settings, state) = (self.settings.clone(), self.state.clone());
        let read = move || {
            let known = state.borrow().newest.clone();
            Credentials::read_again(&settings, &known)
        };
        tokio::spawn(keep_reading(READ_EVERY, self.state.clone(), read, State::take));
    }

    /// The watched master has changed, or there is none.
    pub(crate) fn watching(&self, watching: bool) {
        self.need(Who::Watched, watching);
    }

    fn need(&self, who: Who, needed: bool) {
        self.state.send_modify(|state| {
            state.met.remove(&who);
            state.doubts.remove(&who);
            state.shown.remove(&who);
            if needed {
                state.needed.insert(who);
            } else {
                state.needed.remove(&who);
                state.settle();
            }
        });
    }

    /// The credentials for new connections.
    pub(crate) fn newest(&self) -> Arc<Credentials> {
        self.state.borrow().newest.clone()
    }

    /// All credentials that new connections may try, in order.
    pub(crate) fn choices(&self) -> Vec<Arc<Credentials>> {
        let state = self.state.borrow();
        [Some(&state.newest), state.proven.as_ref()].into_iter().flatten().cloned().collect()
    }

    /// A server accepted these credentials.
    pub(crate) fn accepted(&self, who: Who, endpoint: &Endpoint, used: &Used) {
        let password = used.password();
        self.state.send_modify(|state| {
            let newest = used.with.generation == state.newest.generation;
            if newest && used.is_older() {
                state.met.remove(&who);
                state.doubt(
                    who,
                    Doubt { problem: Problem::new(Code::OldLoginUsed, &[endpoint]), is_new: true },
                );
            } else if newest {
                state.met.insert(who);
                state.doubts.remove(&who);
                state.settle();
            }
            // If `masterauth` appears during the handshake of a replica, that Redis waits for an
            // answer in vain. So the local Redis decides until the master has answered.
            let decides = who == Who::Watched
                || !state.needed.contains(&Who::Watched)
                || state.replication.1.is_none();
            let known = state.replication.1.as_ref().map(ExposeSecret::expose_secret);
            if decides && known != password.map(ExposeSecret::expose_secret) {
                state.replication = (state.replication.0 + 1, password.cloned());
            }
        });
    }

    /// A server refused these credentials on a new connection. `in_use`: the existing connection
    /// was opened with them.
    pub(crate) fn refused(&self, who: Who, endpoint: &Endpoint, reason: &str, in_use: bool) {
        let code = if in_use { Code::LoginEnds } else { Code::NewLoginRefused };
        let doubt = Doubt { problem: Problem::new(code, &[endpoint, &reason]), is_new: !in_use };
        self.state.send_if_modified(|state| state.doubt(who, doubt));
    }

    /// A server presented this certificate.
    pub(crate) fn shown(&self, who: Who, endpoint: &Endpoint, validity: Validity) {
        self.state.send_modify(|state| {
            state.shown.insert(who, (endpoint.clone(), validity));
        });
    }

    /// Whether a new connection to this server may fail: it refused one, or its certificate expires
    /// soon.
    pub(crate) fn is_doubtful(&self, who: Who, now: SystemTime) -> bool {
        let state = self.state.borrow();
        state.doubts.contains_key(&who)
            || state.shown.get(&who).is_some_and(|(_, validity)| validity.needs_care(now))
    }

    /// The password for replication, and a number that changes with it.
    pub(crate) fn replication(&self) -> (u64, Option<SecretString>) {
        self.state.borrow().replication.clone()
    }
}

impl std::fmt::Debug for Access {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Access").field("settings", &self.settings).finish_non_exhaustive()
    }
}

impl State {
    /// Records and logs a refusal. Returns whether it is new.
    fn doubt(&mut self, who: Who, doubt: Doubt) -> bool {
        let news = self.doubts.get(&who) != Some(&doubt);
        if news {
            tracing::warn!(
                event = "credentials_refused",
                what = &*doubt.problem,
                "Redis refuses the password or certificate from the files"
            );
        }
        self.doubts.insert(who, doubt);
        news
    }

    /// Drops the previous credentials when all needed servers have accepted the newest ones.
    fn settle(&mut self) {
        if self.proven.is_some() && self.met.is_superset(&self.needed) && !self.met.is_empty() {
            self.proven = None;
            tracing::info!(
                event = "credentials_accepted",
                "all Redis servers accept the new password and certificates"
            );
        }
    }

    /// Applies the result of a read, if it has changed. Broken files change nothing.
    fn take(&mut self, read: Result<Option<Credentials>, Vec<AccessError>>) -> bool {
        match read {
            Ok(read) => {
                self.read_at = Instant::now();
                self.suspected = None;
                self.broken.clear();
                let Some(mut read) = read else { return false };
                read.generation = self.newest.generation + 1;
                self.changed_at = self.read_at;
                let old = std::mem::replace(&mut self.newest, Arc::new(read));
                // The newest credentials may not have been accepted anywhere yet, so the older ones
                // are kept.
                self.proven.get_or_insert(old);
                self.met.clear();
                self.doubts.clear();
                tracing::info!(
                    event = "credentials_changed",
                    "the password or certificate files changed: new connections use the new content"
                );
                true
            }
            Err(errors) if self.suspected.as_ref() != Some(&errors) => {
                self.suspected = Some(errors);
                false
            }
            Err(errors) => {
                for error in errors.iter().filter(|error| !self.broken.contains(error)) {
                    tracing::warn!(
                        event = "credentials_unusable",
                        what = &*unusable(error),
                        "cannot use the password or certificate files"
                    );
                }
                let news = self.broken != errors;
                self.broken = errors;
                news
            }
        }
    }
}

fn unusable(error: &AccessError) -> Problem {
    Problem::new(Code::FileUnusable, &[&error.flag, &error.problem])
}

#[cfg(test)]
mod tests;
