//! The secrets that are currently accepted, and the reloading of their file, so that a secret can
//! be rotated without a restart.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use hive_status::problem::{Code, Problem};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::{SecretSource, Secrets, SecretsError};

/// The interval between two reloads of a file. Kubernetes itself takes up to a minute to update a
/// mounted file.
pub const RELOAD_INTERVAL: Duration = Duration::from_secs(2);

/// The secrets of one kind that are currently accepted. Clones see every reload.
#[derive(Clone, Debug)]
pub struct Keyring(watch::Receiver<KeyringState>);

impl Default for Keyring {
    /// A keyring without secrets.
    fn default() -> Keyring {
        Keyring::fixed(Secrets::default())
    }
}

impl Keyring {
    /// Secrets that never change.
    pub fn fixed(secrets: Secrets) -> Keyring {
        let state = KeyringState { secrets: secrets.into(), ..KeyringState::default() };
        Keyring(watch::channel(state).1)
    }

    /// Starts with the secrets of `source`, and reloads its file until the last clone is dropped.
    /// Must be called within a tokio runtime.
    pub fn start(source: SecretSource, kind: SecretKind) -> Keyring {
        Keyring::start_with_interval(source, kind, RELOAD_INTERVAL)
    }

    /// Like [`Keyring::start`], with another interval between two reloads.
    pub fn start_with_interval(
        source: SecretSource,
        kind: SecretKind,
        interval: Duration,
    ) -> Keyring {
        let read_at = source.file.as_ref().map(|_| Instant::now());
        let state = KeyringState { secrets: source.secrets, error: None, read_at };
        let (sender, receiver) = watch::channel(state);
        if let Some(file) = source.file {
            let path = file.clone();
            let read = move || Secrets::read(&path);
            let apply = move |state: &mut KeyringState, read| state.apply_reload(kind, &file, read);
            tokio::spawn(reload_periodically(interval, sender, read, apply));
        }
        Keyring(receiver)
    }

    pub fn secrets(&self) -> Arc<Secrets> {
        self.0.borrow().secrets.clone()
    }

    /// The problem to report while the content of the file cannot be used.
    pub fn problem(&self) -> Option<Problem> {
        self.0.borrow().error.as_ref().map(secret_file_problem)
    }

    /// Time since the file was last read successfully; `None` without a file.
    pub fn read_age(&self) -> Option<Duration> {
        self.0.borrow().read_at.map(|at| at.elapsed())
    }

    /// Waits for the next change of the secrets or of the problem. Never returns if there is no
    /// file.
    pub async fn changed(&mut self) {
        if self.0.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// What a secret allows, which also selects the flag that log lines name.
#[derive(Clone, Copy, Debug)]
pub enum SecretKind {
    /// `--secret-file`: allows a process to be a node, and to change the hive.
    Hive,
    /// `--client-secret-file`: allows `redis-hive proxy` to read routes.
    Client,
    /// `--view-secret-file`: allows people to read the state, but not to change it.
    View,
}

/// Calls `read` at every `interval` on a thread that may block, and passes the result to `apply`,
/// which returns whether to notify the receivers. Ends when `sender` has no receivers.
pub async fn reload_periodically<S, T: Send + 'static>(
    interval: Duration,
    sender: watch::Sender<S>,
    read: impl Fn() -> T + Clone + Send + 'static,
    mut apply: impl FnMut(&mut S, T) -> bool,
) {
    while timeout(interval, sender.closed()).await.is_err() {
        // Read on another thread: a network volume may hang, and the thread of this task has to
        // keep sending heartbeats.
        let Ok(result) = tokio::task::spawn_blocking(read.clone()).await else { return };
        sender.send_if_modified(|state| apply(state, result));
    }
}

#[derive(Clone, Debug, Default)]
struct KeyringState {
    secrets: Arc<Secrets>,
    /// Why the current content of the file is not used.
    error: Option<SecretsError>,
    /// When the file was last read successfully; `None` without a file.
    read_at: Option<Instant>,
}

impl KeyringState {
    /// Applies the result of a reload, and returns whether anything changed. If the file cannot be
    /// used, the previous secrets stay in force.
    fn apply_reload(
        &mut self,
        kind: SecretKind,
        file: &Path,
        result: Result<Secrets, SecretsError>,
    ) -> bool {
        match result {
            Ok(secrets) => {
                self.read_at = Some(Instant::now());
                let recovered = self.error.take().is_some();
                let changed = secrets != *self.secrets;
                if changed {
                    log_secrets_changed(kind, file, secrets.all().len());
                    self.secrets = secrets.into();
                }
                changed || recovered
            }
            Err(error) => {
                let is_new = self.error.as_ref() != Some(&error);
                if is_new {
                    log_reload_error(kind, &error);
                }
                self.error = Some(error);
                is_new
            }
        }
    }
}

fn secret_file_problem(error: &SecretsError) -> Problem {
    Problem::new(Code::SecretFile, &[error])
}

fn log_secrets_changed(kind: SecretKind, file: &Path, count: usize) {
    let file = file.display();
    match kind {
        SecretKind::Hive => tracing::info!(
            event = "secrets_changed", %file, count, "using the new content of --secret-file"
        ),
        SecretKind::Client => tracing::info!(
            event = "client_secrets_changed",
            count,
            "using the new content of --client-secret-file"
        ),
        SecretKind::View => tracing::info!(
            event = "view_secrets_changed",
            count,
            "using the new content of --view-secret-file"
        ),
    }
}

fn log_reload_error(kind: SecretKind, error: &SecretsError) {
    let message = error.to_string();
    match kind {
        SecretKind::Hive => tracing::warn!(
            event = "secrets_unusable",
            what = &*secret_file_problem(error),
            "cannot use the new content of --secret-file"
        ),
        SecretKind::Client => tracing::warn!(
            event = "client_secrets_unusable",
            what = message,
            "cannot use the new content of --client-secret-file"
        ),
        SecretKind::View => tracing::warn!(
            event = "view_secrets_unusable",
            what = message,
            "cannot use the new content of --view-secret-file"
        ),
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use tokio::time::timeout;

    use super::*;

    const OLD: &str = "old-secret-of-this-test";
    const NEW: &str = "new-secret-of-this-test";

    /// A directory as Kubernetes mounts a Secret: the file is a link through `..data`, which is
    /// swapped atomically.
    struct Mount(PathBuf);

    impl Mount {
        fn new(name: &str) -> Mount {
            let dir = std::env::temp_dir().join(format!("hive-{name}-{}", std::process::id()));
            std::fs::create_dir(&dir).expect("a directory");
            let mount = Mount(dir);
            mount.swap("1", OLD);
            std::os::unix::fs::symlink("..data/hive-secret", mount.file()).expect("a link");
            mount
        }

        fn file(&self) -> PathBuf {
            self.0.join("hive-secret")
        }

        fn swap(&self, version: &str, text: &str) {
            let dir = self.0.join(version);
            std::fs::create_dir(&dir).expect("a directory");
            std::fs::write(dir.join("hive-secret"), text).expect("a file");
            let link = self.0.join("..tmp");
            std::os::unix::fs::symlink(version, &link).expect("a link");
            std::fs::rename(&link, self.0.join("..data")).expect("a swap");
        }

        fn keyring(&self) -> Keyring {
            let secrets = Arc::new(Secrets::read(&self.file()).expect("secrets"));
            let source = SecretSource { secrets, file: Some(self.file()) };
            Keyring::start_with_interval(source, SecretKind::Hive, Duration::from_millis(5))
        }
    }

    impl Drop for Mount {
        fn drop(&mut self) {
            // A failure only leaves files in the temporary directory.
            let _ = std::fs::remove_dir_all(&self.0);
        }
    }

    async fn wait_for_change(keyring: &mut Keyring) {
        timeout(Duration::from_secs(20), keyring.changed()).await.expect("a change");
    }

    #[tokio::test]
    async fn a_swapped_file_is_in_force_without_a_restart() {
        let mount = Mount::new("swap");
        let mut keyring = mount.keyring();
        assert!(keyring.secrets().accepts(OLD));
        mount.swap("2", &format!("{OLD}\n{NEW}\n"));
        wait_for_change(&mut keyring).await;
        assert!(keyring.secrets().accepts(OLD) && keyring.secrets().accepts(NEW));
        mount.swap("3", NEW);
        wait_for_change(&mut keyring).await;
        assert!(!keyring.secrets().accepts(OLD) && keyring.secrets().accepts(NEW));
    }

    #[tokio::test]
    async fn a_broken_file_changes_nothing_and_is_reported_until_it_is_fixed() {
        let mount = Mount::new("broken");
        let mut keyring = mount.keyring();
        mount.swap("2", "short");
        wait_for_change(&mut keyring).await;
        assert!(keyring.secrets().accepts(OLD));
        let problem = keyring.problem().expect("a problem");
        assert!(keyring.read_age().is_some());
        assert!(
            problem.contains("hive-secret")
                && problem.contains(&SecretsError::TooShort(1).to_string()),
            "{problem}"
        );
        std::fs::remove_file(mount.0.join("..data")).expect("the link");
        wait_for_change(&mut keyring).await;
        assert!(matches!(keyring.0.borrow().error, Some(SecretsError::Unreadable { .. })));
        let repaired_at = Instant::now();
        mount.swap("3", OLD);
        wait_for_change(&mut keyring).await;
        assert_eq!(keyring.problem(), None);
        assert!(keyring.secrets().accepts(OLD));
        assert!(keyring.read_age().is_some_and(|age| age <= repaired_at.elapsed()));
    }

    #[tokio::test]
    async fn a_problem_is_reported_once() {
        let mut state = KeyringState::default();
        let file = Path::new("/etc/hive/secret");
        let mut is_reported = |error| state.apply_reload(SecretKind::View, file, Err(error));
        assert!(is_reported(SecretsError::Empty));
        assert!(!is_reported(SecretsError::Empty));
        assert!(is_reported(SecretsError::TooMany));
    }
}
