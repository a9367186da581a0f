//! Runs a test again in namespaces of its own, where it may have any address and its own system files.

use std::process::{Command, Stdio};

/// Set in the process that runs in the namespaces.
const INSIDE: &str = "HIVE_TEST_INSIDE";
/// As root, and as anybody else.
const WAYS: [&[&str]; 2] = [&["--net", "--mount"], &["--map-root-user", "--net", "--mount"]];

/// Whether this process is in the namespaces. If not, runs the test of this name there, after the shell command `prepare`
/// and with these variables.
pub fn inside(test: &str, prepare: &str, variables: &[(&str, &str)]) -> bool {
    if std::env::var_os(INSIDE).is_some() {
        return true;
    }
    let unshare = |way: &[&str], then: &str| {
        let mut command = Command::new("unshare");
        let script = format!("ip link set lo up && {prepare} && {then}");
        command.args(way).args(["sh", "-c", &script]).stdin(Stdio::null());
        command.envs(variables.iter().copied());
        command
    };
    let works = |way: &&&[&str]| {
        let probe = unshare(way, "true").stderr(Stdio::null()).status();
        probe.is_ok_and(|status| status.success())
    };
    let Some(way) = WAYS.iter().find(works) else {
        assert!(std::env::var("CI").is_err(), "network and mount namespaces are needed");
        eprintln!("SKIPPED, NOTHING WAS TESTED: no network and mount namespaces");
        return false;
    };
    let mut command = unshare(way, "exec \"$@\"");
    command.arg("sh").arg(std::env::current_exe().expect("this program"));
    let status = command.args(["--exact", test, "--nocapture"]).env(INSIDE, "1").status();
    assert!(status.expect("unshare").success(), "it failed in the namespace");
    false
}
