//! The protections of a running process, checked from outside.

use std::os::unix::fs::MetadataExt;
use std::os::unix::process::ExitStatusExt;

use hive_test_support::files::temp_dir;
use hive_test_support::prerequisites::skip;
use hive_test_support::process::built_exe;
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;
use rustix::process::{Pid, Signal, getuid, kill_process};

use super::stop::SingleNode;
use super::*;

/// A user other than root, who could read everything.
const NOBODY_UID: u32 = 65_534;

/// The value behind `Name:` or of a column-aligned name in a file of `/proc`.
pub fn proc_value(pid: u32, file: &str, name: &str) -> String {
    let text = std::fs::read_to_string(format!("/proc/{pid}/{file}")).expect("its file in /proc");
    let line = text.lines().find_map(|line| line.strip_prefix(name)).expect("a line");
    line.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// A shell that lifts the limit on core files as far as it may, and becomes what is behind it.
fn shell_with_core_dumps(dir: &std::path::Path) -> tokio::process::Command {
    let mut shell = tokio::process::Command::new("sh");
    shell.args(["-c", "ulimit -S -c \"$(ulimit -H -c)\"; exec \"$0\" \"$@\""]).current_dir(dir);
    shell
}

/// Whether a process that aborts leaves a core file behind.
async fn dumps_core_on_abort(child: &mut tokio::process::Child) -> bool {
    let pid = child.id().and_then(|pid| Pid::from_raw(pid as i32)).expect("it runs");
    kill_process(pid, Signal::ABORT).expect("it takes signals");
    let status = timeout(TIMEOUT, child.wait()).await.expect("it dies").expect("waited");
    assert_eq!(status.signal(), Some(Signal::ABORT.as_raw()), "{status}");
    status.core_dumped()
}

#[tokio::test]
async fn a_hive_leaves_no_core_and_gains_no_rights() {
    let dir = temp_dir();
    let mut shell = shell_with_core_dumps(&dir);
    shell.arg(built_exe());
    let mut node = SingleNode::launch(shell, &[]).await;
    let pid = node.sidecar.id().expect("it runs");
    assert_eq!(proc_value(pid, "limits", "Max core file size"), "0 0 bytes");
    assert_eq!(proc_value(pid, "status", "NoNewPrivs:"), "1");
    assert!(!node.read_log().contains("cannot be closed"), "{}", node.read_log());
    assert!(!dumps_core_on_abort(&mut node.sidecar).await);
    assert_eq!(std::fs::read_dir(&dir).expect("the directory").count(), 0, "it left a core");

    // The same death of something else is seen to dump, or this has shown nothing.
    let mut other = shell_with_core_dumps(&dir).args(["sleep", "600"]).spawn().expect("sleep");
    let comm = format!("/proc/{}/comm", other.id().expect("it runs"));
    wait::until_async("the shell has become sleep", async || {
        std::fs::read_to_string(&comm).is_ok_and(|name| name.trim() == "sleep")
    })
    .await;
    if !dumps_core_on_abort(&mut other).await {
        skip("no process of this machine leaves a core, so its absence for a node proves little");
    }
}

/// What belongs to a process that is not dumpable belongs to root, in `/proc`.
#[tokio::test]
async fn other_processes_of_its_user_cannot_read_a_hive() {
    let is_root = getuid().is_root();
    // Other users may not be able to enter the checkout.
    let dir = temp_dir();
    let program = dir.join("redis-hive");
    std::fs::copy(built_exe(), &program).expect("a copy");
    let start = |program: &std::path::Path, args: &[&str]| {
        let mut command = tokio::process::Command::new(program);
        command.args(args).stdout(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true);
        if is_root {
            command.uid(NOBODY_UID).gid(NOBODY_UID);
        }
        command.spawn().expect("it starts")
    };
    let owner = |child: &tokio::process::Child| {
        let environ = format!("/proc/{}/environ", child.id().expect("it runs"));
        std::fs::metadata(environ).expect("its environment").uid()
    };
    let user = if is_root { NOBODY_UID } else { getuid().as_raw() };
    let sleeper = start("sleep".as_ref(), &["600"]);
    assert_eq!(owner(&sleeper), user, "what is open belongs to its user");

    // Any command that keeps running: this one waits for an answer.
    let silent = StdListener::bind((LOCALHOST, 0)).expect("a free port");
    let http = silent.local_addr().expect("bound").to_string();
    let mut hive = start(&program, &["pause", "--http", &http]);
    wait::until_async("it belongs to root", async || {
        let closed = owner(&hive) == 0;
        assert!(closed || hive.try_wait().expect("waited").is_none(), "it has ended");
        closed
    })
    .await;
}
