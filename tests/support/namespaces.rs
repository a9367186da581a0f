//! Runs a test or a bench in `tests/isolate`, where it may use any address, change the firewall
//! and mount over system files.

use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use crate::files::repo_root;
use crate::prerequisites::skip;
use crate::process::{combined_output, rerun_this_test, run_command, run_for_stdout, test_exe};

fn is_isolated() -> bool {
    std::env::var_os("HIVE_TEST_ISOLATED").is_some()
}

/// Runs its arguments in new namespaces, which end with the calling thread.
pub fn isolate_command() -> Command {
    let mut command = Command::new("setpriv");
    command.arg("--pdeathsig=KILL").arg(repo_root().join("tests/isolate"));
    command
}

/// Fails with the reason if this machine cannot make namespaces.
pub fn check_namespaces() -> Result<(), String> {
    let output = run_command(isolate_command().arg("true"), b"");
    if output.status.success() { Ok(()) } else { Err(combined_output(&output).trim().to_owned()) }
}

/// Returns `true` inside the namespaces. Outside, it runs the calling test again in new ones, or
/// skips it, and returns `false`.
#[must_use]
pub fn isolate() -> bool {
    if !is_isolated() && check_namespaces().map_err(skip).is_ok() {
        let (code, _) = rerun_this_test(&mut isolate_command());
        assert_eq!(code, Some(0), "the test failed in its namespaces");
    }
    is_isolated()
}

/// Replaces this program by the same one in new namespaces, and only returns there.
pub fn isolate_program() {
    if !is_isolated() {
        let error = isolate_command().arg(test_exe()).args(std::env::args_os().skip(1)).exec();
        panic!("tests/isolate: {error}");
    }
}

/// Runs a shell command that changes the network or the mounts of the namespaces.
pub fn configure(script: &str) {
    assert!(is_isolated(), "this would change the machine: {script}");
    run_for_stdout(Command::new("sh").args(["-ec", script]), b"");
}

/// Lets all processes see `file` in place of a system file.
pub fn replace_system_file(system_file: &str, file: &Path) {
    configure(&format!("mount --bind '{}' {system_file}", file.display()));
}

/// Replaces all rules of nftables by these for incoming packets.
pub fn set_firewall(rules: &str) {
    set_firewall_and_nat(rules, "");
}

/// Like [`set_firewall`], with rules that change the destination of outgoing connections.
pub fn set_firewall_and_nat(rules: &str, nat_rules: &str) {
    configure(&format!(
        "nft 'flush ruleset\ntable ip test {{\n\
         chain incoming {{ type filter hook input priority 0;\n{rules}\n}}\n\
         chain outgoing {{ type nat hook output priority -100;\n{nat_rules}\n}}\n}}'"
    ));
}
