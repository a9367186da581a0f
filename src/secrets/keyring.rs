//! The secrets in force, which are reloaded at run time.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use hive_status::problem::{Code, Problem};
use tokio::sync::watch;

use crate::reading::{READ_EVERY, keep_reading};
use crate::{SecretSource, Secrets, SecretsError};

/// What a secret allows.
#[derive(Clone, Copy, Debug)]
pub enum Allows {
    /// `--secret-file`: to be a node, and to change the hive.
    Everything,
    /// `--client-secret-file`: a proxy beside an application reads routes.
    Routes,
    /// `--view-secret-file`: people look at everything, and change nothing.
    View,
}

/// The secrets of one kind that are in force. Clones see every change.
#[derive(Clone, Debug)]
pub struct Keyring(watch::Receiver<InForce>);

#[derive(Clone, Debug, Default)]
struct InForce {
    secrets: Arc<Secrets>,
    /// Why the current content of the file is not used.
    fault: Option<SecretsError>,
    /// When the file was last read successfully; `None` without a file.
    read_at: Option<Instant>,
}

impl Default for Keyring {
    /// No secrets.
    fn default() -> Keyring {
        Keyring::fixed(Secrets::default())
    }
}

impl Keyring {
    /// Secrets that never change.
    pub fn fixed(secrets: Secrets) -> Keyring {
        let in_force = InForce { secrets: secrets.into(), ..InForce::default() };
        Keyring(watch::channel(in_force).1)
    }

    /// The secrets of the start, and later the ones in the file. Requires a tokio runtime. Reading
    /// stops when the last clone is dropped.
    pub fn start(source: SecretSource, allows: Allows) -> Keyring {
        Keyring::reading(source, allows, READ_EVERY)
    }

    /// Like [`Keyring::start`], with this interval between two reads.
    pub fn reading(source: SecretSource, allows: Allows, every: Duration) -> Keyring {
        let read_at = source.file.as_ref().map(|_| Instant::now());
        let in_force = InForce { secrets: source.secrets, fault: None, read_at };
        let (sender, receiver) = watch::channel(in_force);
        if let Some(file) = source.file {
            let path = file.clone();
            let read = move || Secrets::read(&path);
            let take = move |in_force: &mut InForce, read| in_force.take(allows, &file, read);
            tokio::spawn(keep_reading(every, sender, read, take));
        }
        Keyring(receiver)
    }

    /// The secrets in force.
    pub fn secrets(&self) -> Arc<Secrets> {
        self.0.borrow().secrets.clone()
    }

    /// Why the current content of `--secret-file` is not in force.
    pub fn problem(&self) -> Option<Problem> {
        self.0.borrow().fault.as_ref().map(problem)
    }

    /// Time since the file was last read successfully; `None` without a file.
    pub fn read_age(&self) -> Option<Duration> {
        self.0.borrow().read_at.map(|at| at.elapsed())
    }

    /// Returns after the next change, or never.
    pub async fn changed(&mut self) {
        if self.0.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

fn problem(fault: &SecretsError) -> Problem {
    Problem::new(Code::SecretFile, &[fault])
}

impl InForce {
    /// Applies the result of a read. Returns whether anything changed. If the file cannot be used,
    /// the previous secrets stay in force.
    fn take(&mut self, allows: Allows, file: &Path, read: Result<Secrets, SecretsError>) -> bool {
        match read {
            Ok(secrets) => {
                self.read_at = Some(Instant::now());
                let cured = self.fault.take().is_some();
                let changed = secrets != *self.secrets;
                if changed {
                    log_change(allows, file, secrets.all().len());
                    self.secrets = secrets.into();
                }
                changed || cured
            }
            Err(fault) => {
                let news = self.fault.as_ref() != Some(&fault);
                if news {
                    log_fault(allows, &fault);
                }
                self.fault = Some(fault);
                news
            }
        }
    }
}

fn log_change(allows: Allows, file: &Path, count: usize) {
    let file = file.display();
    match allows {
        Allows::Everything => tracing::info!(
            event = "secrets_changed", %file, count, "using the new content of --secret-file"
        ),
        Allows::Routes => tracing::info!(
            event = "client_secrets_changed",
            count,
            "using the new content of --client-secret-file"
        ),
        Allows::View => tracing::info!(
            event = "view_secrets_changed",
            count,
            "using the new content of --view-secret-file"
        ),
    }
}

fn log_fault(allows: Allows, fault: &SecretsError) {
    let what = fault.to_string();
    match allows {
        Allows::Everything => tracing::warn!(
            event = "secrets_unusable",
            what = &*problem(fault),
            "cannot use the new content of --secret-file"
        ),
        Allows::Routes => tracing::warn!(
            event = "client_secrets_unusable",
            what,
            "cannot use the new content of --client-secret-file"
        ),
        Allows::View => tracing::warn!(
            event = "view_secrets_unusable",
            what,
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
    /// swapped in one step.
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
            Keyring::reading(source, Allows::Everything, Duration::from_millis(5))
        }
    }

    impl Drop for Mount {
        fn drop(&mut self) {
            // What is left in the temporary directory hurts nobody.
            let _ = std::fs::remove_dir_all(&self.0);
        }
    }

    async fn change(keyring: &mut Keyring) {
        timeout(Duration::from_secs(10), keyring.changed()).await.expect("a change");
    }

    #[tokio::test]
    async fn a_swapped_file_is_in_force_without_a_restart() {
        let mount = Mount::new("swap");
        let mut keyring = mount.keyring();
        assert!(keyring.secrets().accepts(OLD));
        mount.swap("2", &format!("{OLD}\n{NEW}\n"));
        change(&mut keyring).await;
        assert!(keyring.secrets().accepts(OLD) && keyring.secrets().accepts(NEW));
        mount.swap("3", NEW);
        change(&mut keyring).await;
        assert!(!keyring.secrets().accepts(OLD) && keyring.secrets().accepts(NEW));
    }

    #[tokio::test]
    async fn a_broken_file_changes_nothing_and_is_told_until_it_is_mended() {
        let mount = Mount::new("broken");
        let mut keyring = mount.keyring();
        mount.swap("2", "short");
        change(&mut keyring).await;
        assert!(keyring.secrets().accepts(OLD));
        let problem = keyring.problem().expect("a problem");
        let broken_for = keyring.read_age();
        assert!(broken_for.is_some());
        assert!(problem.contains("hive-secret: the secret in line 1 is shorter"), "{problem}");
        std::fs::remove_file(mount.0.join("..data")).expect("the link");
        change(&mut keyring).await;
        assert!(keyring.problem().expect("a problem").contains("cannot read"));
        mount.swap("3", OLD);
        change(&mut keyring).await;
        assert_eq!(keyring.problem(), None);
        assert!(keyring.secrets().accepts(OLD));
        let read_again = async {
            while keyring.read_age() >= broken_for {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        timeout(Duration::from_secs(10), read_again).await.expect("it is read again");
    }

    #[tokio::test]
    async fn a_problem_is_told_once() {
        let mut in_force = InForce::default();
        let file = Path::new("/etc/hive/secret");
        let mut told = |error| in_force.take(Allows::View, file, Err(error));
        assert!(told(SecretsError::Empty));
        assert!(!told(SecretsError::Empty));
        assert!(told(SecretsError::TooMany));
    }
}
