//! A folder as Kubernetes mounts a Secret: every file is a link through `..data`, which is swapped in
//! one step.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

/// Such a folder; removed with the value.
pub struct SecretMount {
    dir: PathBuf,
    versions: AtomicU32,
}

impl SecretMount {
    /// With these files.
    pub fn new(files: &[(&str, &str)]) -> SecretMount {
        static NEXT_MOUNT: AtomicU32 = AtomicU32::new(0);
        let number = NEXT_MOUNT.fetch_add(1, Ordering::Relaxed);
        let name = format!("redis-hive-mount-{}-{number}", std::process::id());
        let dir = std::env::temp_dir().join(name);
        std::fs::create_dir(&dir).expect("a folder");
        let mount = SecretMount { dir, versions: AtomicU32::new(0) };
        mount.swap(files);
        for (name, _) in files {
            symlink(Path::new("..data").join(name), mount.path(name)).expect("a link");
        }
        mount
    }

    /// Where it is.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Where a file is.
    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    /// Other contents for all files, at once.
    pub fn swap(&self, files: &[(&str, &str)]) {
        let version = format!("..{}", self.versions.fetch_add(1, Ordering::Relaxed));
        let dir = self.dir.join(&version);
        std::fs::create_dir(&dir).expect("a folder");
        for (name, content) in files {
            std::fs::write(dir.join(name), content).expect("a file");
        }
        let link = self.dir.join("..tmp");
        symlink(&version, &link).expect("a link");
        std::fs::rename(&link, self.dir.join("..data")).expect("a swap");
    }
}

impl Drop for SecretMount {
    fn drop(&mut self) {
        // Files that remain in the temporary directory do no harm.
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}
