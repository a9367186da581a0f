//! The files that tests work with: the checkout, temporary directories, scripts, and mounted
//! Secrets.

use std::ffi::OsStr;
use std::ops::Deref;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

use crate::process::run_for_stdout;

/// The root of the checkout.
pub fn repo_root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("this is tests/support")
}

/// Creates an empty directory that is removed when the value is dropped.
pub fn temp_dir() -> TempDir {
    TempDir(tempfile::TempDir::with_prefix("redis-hive-test-").expect("a temporary directory"))
}

/// A [`tempfile::TempDir`] that can be used like a path.
pub struct TempDir(tempfile::TempDir);

impl TempDir {
    /// Writes a file into the directory and returns its path.
    pub fn write(&self, name: &str, contents: impl AsRef<[u8]>) -> PathBuf {
        let path = self.join(name);
        std::fs::write(&path, contents).expect("the directory is writable");
        path
    }
}

impl Deref for TempDir {
    type Target = Path;

    fn deref(&self) -> &Path {
        self.0.path()
    }
}

impl AsRef<Path> for TempDir {
    fn as_ref(&self) -> &Path {
        self
    }
}

impl AsRef<OsStr> for TempDir {
    fn as_ref(&self) -> &OsStr {
        self.as_os_str()
    }
}

/// Copies the contents of a directory, with their times and hard links.
pub fn copy_dir(from: &Path, to: &Path) {
    run_for_stdout(Command::new("cp").arg("-aT").args([from, to]), b"");
}

/// Writes an executable script.
///
/// Another process writes the file. If this process did, a program that another thread starts at
/// the same moment would inherit the open file for an instant, and the kernel refuses to execute a
/// file that is open for writing.
pub fn write_script(path: &Path, text: &str) {
    let mut install = Command::new("install");
    run_for_stdout(install.args(["-m", "755", "/dev/stdin"]).arg(path), text.as_bytes());
}

/// A directory as Kubernetes mounts a Secret: every file is a link through `..data`, which is
/// replaced in one step.
pub struct SecretMount {
    dir: TempDir,
    next_version: AtomicU32,
}

impl SecretMount {
    /// Mounts files, each given by its name and contents.
    pub fn new(files: &[(&str, &str)]) -> SecretMount {
        let mount = SecretMount { dir: temp_dir(), next_version: AtomicU32::new(0) };
        mount.swap(files);
        for (name, _) in files {
            symlink(Path::new("..data").join(name), mount.path(name)).expect("a link");
        }
        mount
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    /// Replaces the contents of all files at once.
    pub fn swap(&self, files: &[(&str, &str)]) {
        let version = format!("..{}", self.next_version.fetch_add(1, Ordering::Relaxed));
        std::fs::create_dir(self.dir.join(&version)).expect("a new directory");
        for (name, contents) in files {
            self.dir.write(&format!("{version}/{name}"), contents);
        }
        let link = self.dir.join("..tmp");
        symlink(&version, &link).expect("a link");
        std::fs::rename(&link, self.dir.join("..data")).expect("the link is replaced");
    }
}
