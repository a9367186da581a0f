//! Hives in the persistent mode, and their volumes.

use std::path::PathBuf;
use std::process::Command;

use hive_local::nodes::NodePart;
use hive_test_support::hive::http_code;
use hive_test_support::prerequisites::skip;
use hive_test_support::process::run_for_stdout;
use hive_test_support::wait;

use super::commands::{run_cli, secret_flag};
use super::hive::{Hive, LONG_TIMEOUT, SHORT_PEER_TIMEOUT_FLAG, all_but};

pub const DURABLE_FLAGS: [&str; 3] = ["--quorum=2", "--members=n1,n2,n3", "--sync-replicas=1"];

pub fn supports_volumes(hive: &Hive) -> bool {
    let version = run_for_stdout(Command::new(&hive.options().redis_server).arg("--version"), b"");
    !version.contains(" v=6.")
}

/// Reports the test as skipped, and returns `None`, if the server is too old for volumes.
pub fn require_volumes(hive: &Hive) -> Option<()> {
    if !supports_volumes(hive) {
        skip("before Redis 7.0 there are no volumes");
        return None;
    }
    Some(())
}

/// Three recorded members in the persistent mode; `None` if the server has no volumes.
pub fn persistent_hive(flags: &[&str]) -> Option<Hive> {
    let mut hive = Hive::with_flags(0, &[SHORT_PEER_TIMEOUT_FLAG])?;
    require_volumes(&hive)?;
    start_persistent(&mut hive, flags);
    wait_until_recorded(&hive, &[1, 2, 3]);
    Some(hive)
}

/// Starts three members in the persistent mode.
pub fn start_persistent(hive: &mut Hive, flags: &[&str]) {
    let (secret, options) = (secret_flag(hive), hive.options_mut());
    options.persistence = true;
    options.redis_args.extend(["--appendfsync", "always"].map(String::from));
    for host in 1..=3 {
        let name = format!("--member-name=n{host}");
        hive.start_with(host, &[&DURABLE_FLAGS[..], &[&secret, &name], flags].concat(), &[]);
    }
}

#[track_caller]
pub fn wait_until_recorded(hive: &Hive, hosts: &[u8]) {
    for host in hosts {
        wait::within(&format!("the copy of node {host} is recorded"), LONG_TIMEOUT, || {
            http_code(hive.ip(*host), "/readyz") == 200
        });
    }
}

pub fn volume_of(hive: &Hive, host: u8) -> PathBuf {
    hive.dir().join(format!("node-{host}/redis"))
}

pub fn kill_all(hive: &mut Hive) {
    [NodePart::Sidecar, NodePart::Redis]
        .into_iter()
        .for_each(|part| (1..=3).for_each(|host| hive.kill(host, part)));
}

/// Kills all members, and starts the hive without `missing`.
#[track_caller]
pub fn restart_without(hive: &mut Hive, missing: u8) {
    kill_all(hive);
    let present = all_but(missing);
    present.into_iter().for_each(|host| hive.restart(host, NodePart::Both));
    wait::within("the hive starts without the member", LONG_TIMEOUT, || {
        run_cli(hive, present[0], &["start-without", &format!("n{missing}")]).success()
    });
}
