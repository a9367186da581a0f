//! Runs a test again in network and mount namespaces, where it may use any address and replace
//! system files.

use std::process::{Command, Stdio};

use hive_test_support::prerequisites::skip;
use hive_test_support::process::rerun_this_test;

/// This variable is set in the process that runs in the namespaces.
const IN_NAMESPACE_VAR: &str = "HIVE_TEST_INSIDE";
/// The options of `unshare` for root, and for other users.
const UNSHARE_OPTIONS: [&[&str]; 2] =
    [&["--net", "--mount"], &["--map-root-user", "--net", "--mount"]];

/// Returns `true` inside the namespaces. Outside, runs the calling test in new namespaces, after
/// the shell command `prepare` and with these variables, and returns `false`.
pub fn enter_namespaces(prepare: &str, variables: &[(&str, &str)]) -> bool {
    if std::env::var_os(IN_NAMESPACE_VAR).is_some() {
        return true;
    }
    let unshare = |options: &[&str], script: &str| {
        let mut command = Command::new("unshare");
        let script = format!("ip link set lo up && {prepare} && {script}");
        command.args(options).args(["sh", "-c", &script]).stdin(Stdio::null());
        command.envs(variables.iter().copied());
        command
    };
    let works = |options: &&[&str]| {
        let probe = unshare(options, "true").stderr(Stdio::null()).status();
        probe.is_ok_and(|status| status.success())
    };
    let Some(options) = UNSHARE_OPTIONS.into_iter().find(works) else {
        skip("this needs network and mount namespaces");
        return false;
    };
    let mut command = unshare(options, "exec \"$@\"");
    let (code, _) = rerun_this_test(command.arg("sh").env(IN_NAMESPACE_VAR, "1"));
    assert_eq!(code, Some(0), "the test failed in the namespaces");
    false
}
