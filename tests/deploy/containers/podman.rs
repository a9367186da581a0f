//! A podman that is isolated from this machine's containers, images and networks.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, PoisonError};

use hive_test_support::namespaces::isolate;
use hive_test_support::prerequisites::{has_program, skip};
use hive_test_support::process::{combined_output, run_command, run_for_stdout};

use super::images::copy_with_libraries;

/// The folder of all podman's files. It is on a tmpfs of the mount namespace.
const PODMAN_DIR: &str = "/run/redis-hive";
/// The parent cgroup of pods. podman puts other containers below [`OTHER_CGROUP`].
pub const CGROUP: &str = "/redis-hive-deploy";
const OTHER_CGROUP: &str = "/libpod_parent";
/// The ulimits are low enough to need no capability, and cgroups are managed without systemd.
const CONTAINERS_CONF: &str = "[containers]\n\
    default_ulimits = [\"nofile=1024:1024\", \"nproc=1024:1024\"]\n\
    [engine]\nruntime = \"runc\"\ncgroup_manager = \"cgroupfs\"\nevents_logger = \"file\"\n\
    tmp_dir = \"/run/redis-hive/libpod\"\n\
    [network]\nnetwork_config_dir = \"/run/redis-hive/networks\"\n";
const STORAGE_CONF: &str = "[storage]\ndriver = \"overlay\"\n\
    graphroot = \"/run/redis-hive/images\"\nrunroot = \"/run/redis-hive/containers\"\n";

/// A podman that starts without images, containers and networks.
pub struct ContainerEngine(());

impl ContainerEngine {
    /// A folder for the test's own files, which disappears with the namespaces.
    pub fn dir(&self) -> &'static Path {
        Path::new(PODMAN_DIR)
    }

    /// A command whose environment makes it use this podman.
    pub fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = Command::new(program);
        command
            .env("CONTAINERS_CONF", self.dir().join("containers.conf"))
            .env("CONTAINERS_STORAGE_CONF", self.dir().join("storage.conf"))
            .env("TMPDIR", self.dir().join("tmp"));
        command
    }

    /// Runs podman, and returns its output without the last line end. Panics if it fails.
    #[track_caller]
    pub fn podman<A: AsRef<std::ffi::OsStr>>(&self, arguments: &[A]) -> String {
        run_for_stdout(self.command("podman").args(arguments), b"").trim_end().to_owned()
    }

    /// Imports a folder as an image. `changes` are instructions of a Dockerfile.
    pub fn import(&self, folder: &Path, name: &str, changes: &[&str]) {
        let archive = folder.with_extension("tar");
        run_for_stdout(
            Command::new("tar").arg("-cf").arg(&archive).arg("-C").arg(folder).arg("."),
            b"",
        );
        let mut command = self.command("podman");
        command.args(["import", "--quiet"]);
        for change in changes {
            command.args(["--change", change]);
        }
        run_for_stdout(command.arg(&archive).arg(name), b"");
        std::fs::remove_file(archive).expect("tar has created the archive");
    }

    fn can_run_containers(&self) -> bool {
        let mut command = self.command("podman");
        command.args(["run", "--rm", "--network=none", "--rootfs"]);
        let root = self.dir().join("probe");
        copy_with_libraries(&root, Path::new("/bin/true"), "true");
        let output = run_command(command.arg(root).arg("/usr/bin/true"), b"");
        if !output.status.success() {
            skip(format!("no container runs: {}", combined_output(&output).trim()));
        }
        output.status.success()
    }
}

/// Runs the calling test again in new namespaces, and returns the engine only there.
pub fn isolated_engine() -> Option<ContainerEngine> {
    // Two of these tests would compete for the CPU, and build in the same folder.
    static SERIAL_LOCK: Mutex<()> = Mutex::new(());
    let _serial_guard = SERIAL_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    if !rustix::process::geteuid().is_root() {
        skip("containers with cgroups of their own need root");
    } else if has_program("podman") && isolate() {
        return Some(prepare_engine()).filter(ContainerEngine::can_run_containers);
    }
    remove_stale_cgroups();
    None
}

fn prepare_engine() -> ContainerEngine {
    let engine = ContainerEngine(());
    for folder in ["tmp", "networks"] {
        std::fs::create_dir_all(engine.dir().join(folder)).expect("a folder");
    }
    std::fs::write(engine.dir().join("containers.conf"), CONTAINERS_CONF).expect("a file");
    std::fs::write(engine.dir().join("storage.conf"), STORAGE_CONF).expect("a file");
    engine
}

/// Removes the cgroups that a test has left. Unlike everything else, they outlive the namespaces.
fn remove_stale_cgroups() {
    let mut all: Vec<PathBuf> = vec![PathBuf::from("/sys/fs/cgroup")];
    all.extend(subdirectories(Path::new("/sys/fs/cgroup")));
    for controller in all {
        for name in [CGROUP, OTHER_CGROUP] {
            remove_empty_cgroups(&controller.join(name.trim_start_matches('/')));
        }
    }
}

fn subdirectories(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let is_dir = |entry: &std::fs::DirEntry| entry.file_type().is_ok_and(|kind| kind.is_dir());
    entries.filter(is_dir).map(|entry| entry.path()).collect()
}

/// The kernel refuses to remove a cgroup that has processes, so those of other programs stay.
fn remove_empty_cgroups(cgroup: &Path) {
    subdirectories(cgroup).iter().for_each(|child| remove_empty_cgroups(child));
    // Most of the paths do not exist.
    let _ = std::fs::remove_dir(cgroup);
}
