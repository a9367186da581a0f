//! A podman that is isolated from this machine's containers, images and networks.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, PoisonError};

use hive_test_support::prerequisites::{has_program, skip};
use hive_test_support::process::{combined_output, rerun_this_test, run_command, run_for_stdout};

/// Is set when a test runs itself again inside the namespaces.
const IN_NAMESPACE_ENV: &str = "HIVE_DEPLOY_INSIDE";
/// The folder of all podman's files. It is on a tmpfs of the mount namespace.
const PODMAN_DIR: &str = "/run/redis-hive";
/// The parent cgroup of pods. podman puts other containers below [`OTHER_CGROUP`].
pub const CGROUP: &str = "/redis-hive-deploy";
const OTHER_CGROUP: &str = "/libpod_parent";
/// After this time, a test is killed with every process that it has started.
const TIMEOUT_SECONDS: &str = "1200";
/// The exit code with which the inner test reports that this machine cannot run containers.
const NO_CONTAINERS_EXIT_CODE: i32 = 77;
/// The arguments of `setpriv` that run a command in new namespaces, below an init process. Each
/// program in this chain dies with its parent, so nothing outlives the test runner.
const NAMESPACE_ARGS: [&str; 15] = [
    "--pdeathsig=KILL",
    "timeout",
    "--foreground",
    "--signal=KILL",
    TIMEOUT_SECONDS,
    "setpriv",
    "--pdeathsig=KILL",
    "unshare",
    "--net",
    "--mount",
    "--pid",
    "--kill-child",
    "--mount-proc",
    "catatonit",
    "--",
];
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

    /// Exits, so that the test counts as skipped, if this machine cannot run the image.
    pub fn skip_unless_runnable(&self, image: &str) {
        let mut command = self.command("podman");
        command.args([
            "run",
            "--rm",
            "--network=none",
            "--pull=never",
            image,
            "/bin/sh",
            "-c",
            ":",
        ]);
        let output = run_command(&mut command, b"");
        if !output.status.success() {
            eprintln!("no container runs: {}", String::from_utf8_lossy(&output.stderr));
            std::process::exit(NO_CONTAINERS_EXIT_CODE);
        }
    }
}

/// Runs the calling test again inside new namespaces, where this function returns the engine.
///
/// Outside, it returns `None` after the inner test has passed or was skipped, and panics if the
/// inner test has failed.
pub fn enter_namespaces() -> Option<ContainerEngine> {
    if std::env::var_os(IN_NAMESPACE_ENV).is_some() {
        return Some(prepare_engine());
    }
    // Two of these tests would compete for the CPU, and build in the same folder.
    static SERIAL_LOCK: Mutex<()> = Mutex::new(());
    let _serial_guard = SERIAL_LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    if !can_run_containers() {
        return None;
    }
    let (code, printed) = rerun_this_test(namespace_command().env(IN_NAMESPACE_ENV, "1"));
    remove_stale_cgroups();
    match code {
        Some(NO_CONTAINERS_EXIT_CODE) => skip(printed.trim()),
        code => assert_eq!(code, Some(0), "the test failed in the namespaces"),
    }
    None
}

fn namespace_command() -> Command {
    let mut command = Command::new("setpriv");
    command.args(NAMESPACE_ARGS);
    command
}

/// Whether containers can be tried at all. If not, the test is reported as skipped.
fn can_run_containers() -> bool {
    if !rustix::process::geteuid().is_root() {
        skip("containers with cgroups of their own need root");
        return false;
    }
    let programs = ["podman", "runc", "catatonit", "iptables", "ip", "setpriv", "redis-server"];
    if !programs.into_iter().all(has_program) {
        return false;
    }
    let mount = "mount -t tmpfs none /run && ip link set lo up";
    let output = run_command(namespace_command().args(["sh", "-c", mount]), b"");
    if !output.status.success() {
        skip(format!("no namespaces: {}", combined_output(&output).trim()));
    }
    output.status.success()
}

fn prepare_engine() -> ContainerEngine {
    let engine = ContainerEngine(());
    run_for_stdout(Command::new("mount").args(["-t", "tmpfs", "redis-hive", "/run"]), b"");
    run_for_stdout(Command::new("ip").args(["link", "set", "lo", "up"]), b"");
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
