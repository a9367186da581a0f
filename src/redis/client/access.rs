//! The credentials for Redis servers: user, passwords and certificates, which are reloaded from
//! their files at run time.
//!
//! Every new connection first tries the newest credentials. The previous credentials are kept for
//! servers that do not accept the newest yet, and are forgotten once the local Redis and the
//! watched master have both accepted the newest. If a file has several passwords, only the first
//! one counts as the newest.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use hive_secrets::{RELOAD_INTERVAL, reload_periodically};
use hive_status::problem::{Code, Problem};
use secrecy::{ExposeSecret, SecretString};
use subtle::{Choice, ConstantTimeEq};
use tokio::sync::watch;
use tokio::time::Instant;

use super::credential_files::{AccessSettings, Credentials, PasswordSource, RedisLogin};
use super::tls::{CertificateValidity, CredentialsError};

/// A server that has refused `CLIENT NO-EVICT` is not asked again for this long, because each
/// refusal appears in its error statistics and its `ACL LOG`.
const NO_EVICT_RETRY_INTERVAL: Duration = Duration::from_secs(3600);

/// One of the two servers that have to accept new credentials.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ServerKind {
    Local,
    Watched,
}

/// The credentials for Redis servers. Clones share them.
#[derive(Clone)]
pub struct RedisAccess {
    settings: Arc<AccessSettings>,
    state: watch::Sender<AccessState>,
    /// Keeps the task that reloads the files running. That task ends when the last clone of this
    /// receiver is dropped.
    _alive: watch::Receiver<AccessState>,
}

/// The ages of the credentials and the expiry dates of the certificates, for the metrics.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CredentialMetrics {
    /// Time since the files last changed, or since the start; `None` without a password and without
    /// TLS.
    pub since_change: Option<Duration>,
    /// Time since the files were last read successfully; `None` without files.
    pub since_read: Option<Duration>,
    /// A server rejects the new credentials.
    pub refused: bool,
    /// When each certificate expires, in seconds since the Unix epoch: `client` and `ca` from the
    /// files, `redis` and `master` as these servers present them.
    pub certificate_expiries: Vec<(&'static str, u64)>,
}

struct AccessState {
    newest: Arc<Credentials>,
    changed_at: Instant,
    /// When the files were last read successfully.
    read_at: Instant,
    /// The previous credentials, until all needed servers have accepted the newest ones.
    previous: Option<Arc<Credentials>>,
    /// The servers that have to accept the newest credentials.
    required: BTreeSet<ServerKind>,
    /// The servers that have accepted the newest credentials.
    accepted_by: BTreeSet<ServerKind>,
    /// A generation that increases when the password changes, and the password for `masterauth`,
    /// which is the one that the master accepts.
    replication_password: (u64, Option<SecretString>),
    /// The errors of the last read of the files. They are reported only if the next read finds them
    /// again, because a read may happen while the files are replaced one after the other.
    unconfirmed_errors: Option<Vec<CredentialsError>>,
    file_errors: Vec<CredentialsError>,
    refusals: BTreeMap<ServerKind, CredentialsRefusal>,
    /// The address of each server, and the validity of the certificate that it presented.
    server_certificates: BTreeMap<ServerKind, (String, CertificateValidity)>,
    /// When the server at each address has refused `CLIENT NO-EVICT`.
    no_evict_refusals: BTreeMap<String, Instant>,
}

#[derive(PartialEq, Eq)]
struct CredentialsRefusal {
    problem: Problem,
    /// The server refuses new credentials, and the previous credentials are still in use.
    concerns_new: bool,
}

impl RedisAccess {
    /// Reads all files for the first time.
    ///
    /// # Errors
    ///
    /// Returns the errors of all files together.
    pub fn open(settings: AccessSettings) -> Result<RedisAccess, Vec<CredentialsError>> {
        let newest = Credentials::read(&settings)?;
        Ok(RedisAccess::new(settings, newest))
    }

    fn new(settings: AccessSettings, newest: Credentials) -> RedisAccess {
        let now = Instant::now();
        let state = AccessState {
            newest: Arc::new(newest),
            changed_at: now,
            read_at: now,
            previous: None,
            required: BTreeSet::new(),
            accepted_by: BTreeSet::new(),
            replication_password: (0, None),
            unconfirmed_errors: None,
            file_errors: Vec::new(),
            refusals: BTreeMap::new(),
            server_certificates: BTreeMap::new(),
            no_evict_refusals: BTreeMap::new(),
        };
        let (state, _alive) = watch::channel(state);
        RedisAccess { settings: Arc::new(settings), state, _alive }
    }

    /// Fixed credentials for a server outside of the hive. With `ca`, the connection uses TLS and
    /// trusts these PEM certificates. If the server asks for a client certificate, it gets the
    /// current certificate of this node.
    pub fn for_external_server(
        &self,
        username: Option<String>,
        password: Option<SecretString>,
        ca: Option<&[u8]>,
    ) -> Result<RedisAccess, String> {
        let credentials = self.newest().for_external_server(username, password, ca)?;
        Ok(RedisAccess::new(AccessSettings::default(), credentials))
    }

    /// The same TLS settings, with another user and password.
    pub fn with_login(&self, username: String, password: SecretString) -> RedisAccess {
        let mut credentials = self.newest().without_login();
        (credentials.username, credentials.passwords) = (Some(username), vec![password]);
        RedisAccess::new(AccessSettings::default(), credentials)
    }

    /// A fixed user and password, without TLS.
    pub fn fixed(username: Option<String>, password: Option<SecretString>) -> RedisAccess {
        let password = password.map_or(PasswordSource::None, PasswordSource::Fixed);
        let settings = AccessSettings { username, password, tls: None };
        // No file is read, so there can be no error.
        RedisAccess::open(settings).unwrap_or_else(|_| RedisAccess::none())
    }

    /// For servers that need neither a login nor TLS.
    pub fn none() -> RedisAccess {
        RedisAccess::fixed(None, None)
    }

    pub(crate) fn uses_tls(&self) -> bool {
        self.settings.tls.is_some()
    }

    pub fn has_password(&self) -> bool {
        !self.newest().passwords.is_empty()
    }

    /// The ACL user; `None` for the default user.
    pub(crate) fn username(&self) -> Option<&str> {
        self.settings.username.as_deref()
    }

    /// All passwords, in the order in which they are tried.
    pub fn passwords(&self) -> Vec<SecretString> {
        self.newest().passwords.clone()
    }

    /// Whether this password is among the newest or the previous credentials. The comparison takes
    /// constant time.
    pub fn accepts(&self, password: &str) -> bool {
        let candidates = self.candidates();
        let passwords = candidates.iter().flat_map(|credentials| &credentials.passwords);
        let matches = passwords.map(|it| it.expose_secret().as_bytes().ct_eq(password.as_bytes()));
        matches.fold(Choice::from(0), |any, matched| any | matched).into()
    }

    pub(super) fn is_no_evict_refused(&self, address: &impl Display) -> bool {
        let refused_at = self.state.borrow().no_evict_refusals.get(&address.to_string()).copied();
        refused_at.is_some_and(|at| at.elapsed() < NO_EVICT_RETRY_INTERVAL)
    }

    pub(super) fn record_no_evict_refusal(&self, address: &impl Display) {
        self.state.send_if_modified(|state| {
            state.no_evict_refusals.retain(|_, at| at.elapsed() < NO_EVICT_RETRY_INTERVAL);
            state.no_evict_refusals.insert(address.to_string(), Instant::now());
            false
        });
    }

    /// Errors in the files, refusals of servers, and certificates that expire soon. Contains no
    /// secrets.
    pub fn problems(&self, now: SystemTime) -> Vec<Problem> {
        let state = self.state.borrow();
        let file_problems = state.file_errors.iter().map(unusable_file_problem);
        let mut problems: Vec<Problem> = file_problems
            .chain(state.refusals.values().map(|refusal| refusal.problem.clone()))
            .collect();
        if let Some(tls) = &state.newest.tls {
            let certificates = [
                ("in --redis-cert", tls.client_validity),
                ("in --redis-ca that lasts longest", tls.ca_validity),
            ];
            let certificates =
                certificates.into_iter().filter_map(|(label, validity)| Some((label, validity?)));
            for (label, validity) in
                certificates.filter(|(_, validity)| validity.needs_warning(now))
            {
                let status = validity.status(now);
                problems.push(Problem::new(Code::CertificateEnds, &[&label, &status]));
            }
        }
        for (endpoint, validity) in
            state.server_certificates.values().filter(|(_, it)| it.needs_warning(now))
        {
            let status = validity.status(now);
            let label = format!("of the Redis at {endpoint} (tls-cert-file)");
            problems.push(Problem::new(Code::CertificateEnds, &[&label, &status]));
        }
        problems
    }

    /// Whether `--redis-ca` lacks the issuer of one of its certificates.
    pub fn ca_lacks_root(&self) -> bool {
        self.state.borrow().newest.tls.as_ref().is_some_and(|tls| tls.context.lacks_root)
    }

    pub fn metrics(&self) -> CredentialMetrics {
        let state = self.state.borrow();
        let tls = state.newest.tls.as_ref();
        let server_validity =
            |server| state.server_certificates.get(&server).map(|(_, validity)| *validity);
        let validities = [
            ("client", tls.and_then(|tls| tls.client_validity)),
            ("ca", tls.and_then(|tls| tls.ca_validity)),
            ("redis", server_validity(ServerKind::Local)),
            ("master", server_validity(ServerKind::Watched)),
        ];
        let has_credentials = tls.is_some() || !state.newest.passwords.is_empty();
        CredentialMetrics {
            since_change: has_credentials.then(|| state.changed_at.elapsed()),
            since_read: self.settings.has_files().then(|| state.read_at.elapsed()),
            refused: state.refusals.values().any(|refusal| refusal.concerns_new),
            certificate_expiries: validities
                .into_iter()
                .filter_map(|(label, validity)| Some((label, validity?.not_after)))
                .collect(),
        }
    }

    /// The generation of the newest credentials, or `None` while a server has not accepted them.
    pub fn accepted_generation(&self) -> Option<u64> {
        let state = self.state.borrow();
        let all_accepted =
            state.previous.is_none() && state.accepted_by.is_superset(&state.required);
        all_accepted.then_some(state.newest.generation)
    }

    /// How long the certificate of the local Redis is valid; `None` without TLS.
    pub fn local_certificate_status(&self, now: SystemTime) -> Option<String> {
        let state = self.state.borrow();
        state
            .server_certificates
            .get(&ServerKind::Local)
            .map(|(_, validity)| validity.status(now).to_string())
    }

    /// Starts the task that reloads the files. With `has_local`, the local Redis has to accept new
    /// credentials. Must be called within a tokio runtime.
    pub fn start_reloading(&self, has_local: bool) {
        self.set_required(ServerKind::Local, has_local);
        if !self.settings.has_files() {
            return;
        }
        let (settings, state) = (self.settings.clone(), self.state.clone());
        let reload = move || {
            let current = state.borrow().newest.clone();
            Credentials::read_if_changed(&settings, &current)
        };
        tokio::spawn(reload_periodically(
            RELOAD_INTERVAL,
            self.state.clone(),
            reload,
            AccessState::apply_reload,
        ));
    }

    /// Sets whether this server has to accept new credentials, and forgets what the server of this
    /// kind has reported so far.
    pub(crate) fn set_required(&self, server: ServerKind, required: bool) {
        self.state.send_modify(|state| {
            state.accepted_by.remove(&server);
            state.refusals.remove(&server);
            state.server_certificates.remove(&server);
            if required {
                state.required.insert(server);
            } else {
                state.required.remove(&server);
                state.drop_previous_if_accepted();
            }
        });
    }

    pub(crate) fn newest(&self) -> Arc<Credentials> {
        self.state.borrow().newest.clone()
    }

    /// All credentials that new connections may try, in order.
    pub(crate) fn candidates(&self) -> Vec<Arc<Credentials>> {
        let state = self.state.borrow();
        [Some(&state.newest), state.previous.as_ref()].into_iter().flatten().cloned().collect()
    }

    /// Records that a server has accepted this login, which may complete a rotation or change the
    /// password for replication.
    pub(crate) fn record_accepted(
        &self,
        server: ServerKind,
        endpoint: &dyn Display,
        login: &RedisLogin,
    ) {
        let password = login.password();
        self.state.send_modify(|state| {
            let is_newest = login.credentials.generation == state.newest.generation;
            if is_newest && login.used_fallback_password() {
                state.accepted_by.remove(&server);
                state.record_refusal(
                    server,
                    CredentialsRefusal {
                        problem: Problem::new(Code::OldLoginUsed, &[endpoint]),
                        concerns_new: true,
                    },
                );
            } else if is_newest {
                state.accepted_by.insert(server);
                state.refusals.remove(&server);
                state.drop_previous_if_accepted();
            }
            // `masterauth` is the password that the watched master has accepted. While no master is
            // watched or no password is known yet, the password that the local Redis has accepted
            // is used. So `masterauth` is set before Redis follows a master: if it appears during
            // the handshake of a replica, the replica waits for a reply that never comes.
            let is_authoritative = server == ServerKind::Watched
                || !state.required.contains(&ServerKind::Watched)
                || state.replication_password.1.is_none();
            let current = state.replication_password.1.as_ref().map(ExposeSecret::expose_secret);
            if is_authoritative && current != password.map(ExposeSecret::expose_secret) {
                state.replication_password = (state.replication_password.0 + 1, password.cloned());
            }
        });
    }

    /// Records that a server has refused the newest credentials on a new connection. `in_use` is
    /// `true` if the existing connection was opened with the same credentials.
    pub(crate) fn record_refused(
        &self,
        server: ServerKind,
        endpoint: &dyn Display,
        reason: &str,
        in_use: bool,
    ) {
        let code = if in_use { Code::LoginEnds } else { Code::NewLoginRefused };
        let refusal = CredentialsRefusal {
            problem: Problem::new(code, &[endpoint, &reason]),
            concerns_new: !in_use,
        };
        self.state.send_if_modified(|state| state.record_refusal(server, refusal));
    }

    pub(crate) fn record_certificate(
        &self,
        server: ServerKind,
        endpoint: &dyn Display,
        validity: CertificateValidity,
    ) {
        self.state.send_modify(|state| {
            state.server_certificates.insert(server, (endpoint.to_string(), validity));
        });
    }

    /// Whether new connections to this server have to be tested regularly: the server has refused
    /// the credentials, or its certificate expires soon.
    pub(crate) fn needs_recheck(&self, server: ServerKind, now: SystemTime) -> bool {
        let state = self.state.borrow();
        state.refusals.contains_key(&server)
            || state
                .server_certificates
                .get(&server)
                .is_some_and(|(_, validity)| validity.needs_warning(now))
    }

    /// A generation that increases when the password changes, and the password for `masterauth`.
    pub(crate) fn replication_password(&self) -> (u64, Option<SecretString>) {
        self.state.borrow().replication_password.clone()
    }
}

impl std::fmt::Debug for RedisAccess {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Access").field("settings", &self.settings).finish_non_exhaustive()
    }
}

impl AccessState {
    /// Records a refusal. If it differs from the last refusal of this server, logs it and returns
    /// `true`.
    fn record_refusal(&mut self, server: ServerKind, refusal: CredentialsRefusal) -> bool {
        let changed = self.refusals.get(&server) != Some(&refusal);
        if changed {
            tracing::warn!(
                event = "credentials_refused",
                what = &*refusal.problem,
                "Redis refuses the password or certificate from the files"
            );
        }
        self.refusals.insert(server, refusal);
        changed
    }

    /// Drops the previous credentials when all needed servers have accepted the newest ones.
    fn drop_previous_if_accepted(&mut self) {
        if self.previous.is_some()
            && self.accepted_by.is_superset(&self.required)
            && !self.accepted_by.is_empty()
        {
            self.previous = None;
            tracing::info!(
                event = "credentials_accepted",
                "all Redis servers accept the new password and certificates"
            );
        }
    }

    /// Applies the result of reading the files, and returns whether anything has changed. Broken
    /// files leave the credentials as they are.
    fn apply_reload(
        &mut self,
        reloaded: Result<Option<Credentials>, Vec<CredentialsError>>,
    ) -> bool {
        match reloaded {
            Ok(reloaded) => {
                self.read_at = Instant::now();
                self.unconfirmed_errors = None;
                self.file_errors.clear();
                let Some(mut reloaded) = reloaded else { return false };
                reloaded.generation = self.newest.generation + 1;
                self.changed_at = self.read_at;
                let old = std::mem::replace(&mut self.newest, Arc::new(reloaded));
                // If `previous` is already set, keep it as the fallback: the credentials that were
                // just replaced may never have been accepted, for example because of a typo.
                self.previous.get_or_insert(old);
                self.accepted_by.clear();
                self.refusals.clear();
                tracing::info!(
                    event = "credentials_changed",
                    "the password or certificate files changed: new connections use the new content"
                );
                true
            }
            Err(errors) if self.unconfirmed_errors.as_ref() != Some(&errors) => {
                self.unconfirmed_errors = Some(errors);
                false
            }
            Err(errors) => {
                for error in errors.iter().filter(|error| !self.file_errors.contains(error)) {
                    tracing::warn!(
                        event = "credentials_unusable",
                        what = &*unusable_file_problem(error),
                        "cannot use the password or certificate files"
                    );
                }
                let changed = self.file_errors != errors;
                self.file_errors = errors;
                changed
            }
        }
    }
}

fn unusable_file_problem(error: &CredentialsError) -> Problem {
    Problem::new(Code::FileUnusable, &[&error.flag, &error.problem])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn credentials(password: &str) -> Credentials {
        let settings = AccessSettings {
            password: PasswordSource::Fixed(SecretString::from(password.to_owned())),
            ..AccessSettings::default()
        };
        Credentials::read(&settings).expect("no file is read")
    }

    fn access(password: &str) -> RedisAccess {
        let access = RedisAccess::none();
        access.state.send_modify(|state| state.newest = Arc::new(credentials(password)));
        access
    }

    fn reload(access: &RedisAccess, read: Result<Credentials, Vec<CredentialsError>>) {
        access.state.send_if_modified(|state| state.apply_reload(read.map(Some)));
    }

    fn passwords(access: &RedisAccess) -> Vec<String> {
        let candidates = access.candidates();
        candidates.iter().map(|it| it.passwords[0].expose_secret().to_owned()).collect()
    }

    fn accept(access: &RedisAccess, server: ServerKind) {
        accept_password(access, server, 0);
    }

    fn accept_password(access: &RedisAccess, server: ServerKind, password_index: usize) {
        let login =
            RedisLogin { credentials: access.newest(), password_index: Some(password_index) };
        access.record_accepted(server, &"a:1", &login);
    }

    #[test]
    fn old_credentials_stay_until_all_required_servers_accept_the_newest() {
        let access = access("old");
        access.set_required(ServerKind::Local, true);
        access.set_required(ServerKind::Watched, true);
        accept(&access, ServerKind::Local);
        reload(&access, Ok(credentials("new")));
        assert_eq!(passwords(&access), ["new", "old"]);
        assert!(access.accepts("new") && access.accepts("old") && !access.accepts("ol"));
        accept(&access, ServerKind::Local);
        assert_eq!(passwords(&access), ["new", "old"], "the master has not accepted yet");
        accept(&access, ServerKind::Watched);
        assert_eq!(passwords(&access), ["new"]);
        assert!(!access.accepts("old"));
        // When no master is watched any more, the local Redis alone completes the rotation.
        reload(&access, Ok(credentials("newer")));
        accept(&access, ServerKind::Local);
        access.set_required(ServerKind::Watched, false);
        assert_eq!(passwords(&access), ["newer"]);
    }

    #[test]
    fn credentials_that_were_never_accepted_do_not_replace_accepted_ones() {
        let access = access("old");
        access.set_required(ServerKind::Local, true);
        reload(&access, Ok(credentials("mistyped")));
        reload(&access, Ok(credentials("new")));
        assert_eq!(passwords(&access), ["new", "old"]);
    }

    #[test]
    fn a_fallback_password_does_not_count_as_accepting_the_newest() {
        let access = access("old");
        access.set_required(ServerKind::Local, true);
        let mut both = credentials("new");
        both.passwords.push(SecretString::from("old".to_owned()));
        reload(&access, Ok(both));
        accept_password(&access, ServerKind::Local, 1);
        assert_eq!(passwords(&access), ["new", "old"], "the old credentials are kept");
        assert_eq!(access.accepted_generation(), None);
        assert_eq!(access.replication_password().1.expect("a password").expose_secret(), "old");
        let problems = access.problems(SystemTime::now());
        assert!(problems.len() == 1 && problems[0].code == Code::OldLoginUsed, "{problems:?}");
        accept_password(&access, ServerKind::Local, 0);
        assert_eq!(access.accepted_generation(), Some(1));
        assert_eq!(access.replication_password().1.expect("a password").expose_secret(), "new");
        assert_eq!(access.problems(SystemTime::now()), [""; 0]);
    }

    #[test]
    fn replicas_log_in_with_the_password_that_the_master_accepted() {
        let access = access("old");
        access.set_required(ServerKind::Local, true);
        accept(&access, ServerKind::Local);
        let (first, password) = access.replication_password();
        assert_eq!(password.expect("a password").expose_secret(), "old");
        access.set_required(ServerKind::Watched, true);
        reload(&access, Ok(credentials("new")));
        accept(&access, ServerKind::Local);
        assert_eq!(access.replication_password().0, first, "the master has not accepted yet");
        accept(&access, ServerKind::Watched);
        let (second, password) = access.replication_password();
        assert!(second > first);
        assert_eq!(password.expect("a password").expose_secret(), "new");
        accept(&access, ServerKind::Watched);
        assert_eq!(access.replication_password().0, second, "nothing has changed");
    }

    /// The local Redis must get `masterauth` before it follows a master, even if a master is
    /// already watched.
    #[test]
    fn a_starting_node_has_a_replication_password_before_the_master_answers() {
        let access = access("only");
        access.set_required(ServerKind::Local, true);
        access.set_required(ServerKind::Watched, true);
        accept(&access, ServerKind::Local);
        assert_eq!(access.replication_password().1.expect("a password").expose_secret(), "only");
    }

    /// Files that belong together are replaced one after the other, so a single read may find a
    /// mismatch.
    #[test]
    fn broken_files_are_reported_when_they_stay_broken_and_change_nothing() {
        let access = access("old");
        let broken = || {
            Err(vec![CredentialsError::new("--redis-key", "it does not belong to --redis-cert")])
        };
        reload(&access, broken());
        assert_eq!(access.problems(SystemTime::now()), [""; 0]);
        reload(&access, broken());
        let problems = access.problems(SystemTime::now());
        assert!(problems.len() == 1 && problems[0].contains("--redis-key"), "{problems:?}");
        assert_eq!(problems[0].code, Code::FileUnusable);
        assert_eq!(passwords(&access), ["old"]);
        access.state.send_if_modified(|state| state.apply_reload(Ok(None)));
        assert_eq!(access.problems(SystemTime::now()), [""; 0]);
        assert_eq!(access.newest().generation, 0, "nothing has changed");
    }

    #[test]
    fn refused_credentials_are_rechecked_until_accepted() {
        let access = access("only");
        access.set_required(ServerKind::Watched, true);
        let now = SystemTime::now();
        let refuse = |in_use| {
            access.record_refused(
                ServerKind::Watched,
                &"a:1",
                "its certificate has expired",
                in_use,
            );
        };
        refuse(true);
        let problems = access.problems(now);
        assert_eq!(
            problems,
            [Problem::new(Code::LoginEnds, &[&"a:1", &"its certificate has expired"])]
        );
        assert!(
            access.needs_recheck(ServerKind::Watched, now)
                && !access.needs_recheck(ServerKind::Local, now)
        );
        refuse(false);
        assert_eq!(access.problems(now)[0].code, Code::NewLoginRefused);
        accept(&access, ServerKind::Watched);
        assert_eq!(access.problems(now), [""; 0]);
        assert!(!access.needs_recheck(ServerKind::Watched, now));
    }

    #[test]
    fn unchanged_files_are_not_reloaded() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("password");
        let settings = AccessSettings {
            password: PasswordSource::File(path.clone()),
            ..AccessSettings::default()
        };
        std::fs::write(&path, "old\n").expect("a file");
        let current = Credentials::read(&settings).expect("a valid file");
        assert!(Credentials::read_if_changed(&settings, &current).expect("a valid file").is_none());
        std::fs::write(&path, "new\nold\n").expect("a file");
        let read = Credentials::read_if_changed(&settings, &current)
            .expect("a valid file")
            .expect("a change");
        assert_eq!(read.passwords.len(), 2);
        std::fs::write(&path, "\n").expect("a file");
        let errors = Credentials::read_if_changed(&settings, &current)
            .err()
            .expect("an empty file is an error");
        assert_eq!(errors[0].flag, "--redis-password-file");
    }

    #[test]
    fn no_secret_is_shown() {
        let access =
            RedisAccess::fixed(Some("hive".into()), Some(SecretString::from("sesame".to_owned())));
        access.record_refused(ServerKind::Local, &"a:1", "WRONGPASS", false);
        let output = format!("{access:?} {:?}", access.problems(SystemTime::now()));
        assert!(!output.contains("sesame") && output.contains("WRONGPASS"), "{output}");
    }
}
