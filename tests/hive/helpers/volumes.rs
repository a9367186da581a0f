//! Hives in the persistent mode, and their volumes.

use std::path::PathBuf;
use std::time::Duration;

use hive_local::nodes::NodePart;
use hive_status::problem::Code;
use hive_test_support::hive::http_code;
use hive_test_support::prerequisites::skip;
use hive_test_support::servers::major_version;
use hive_test_support::wait;

use super::commands::{run_cli, secret_flag};
use super::hive::{Hive, LONG_TIMEOUT, SHORT_PEER_TIMEOUT_FLAG, all_but};
use super::problems::{follow_advice, has_problem, read_status, wait_for_first_problem};

pub const DURABLE_FLAGS: [&str; 3] = ["--quorum=2", "--members=n1,n2,n3", "--sync-replicas=1"];

/// A hive that starts by itself first waits this long for its missing members.
pub const WAIT_FOR_MEMBERS: Duration = Duration::from_secs(30);

pub fn supports_volumes(hive: &Hive) -> bool {
    major_version(&hive.options().redis_server) >= 7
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

/// The first number in a line of the newest record of a node, if the record has that line.
pub fn recorded(hive: &Hive, host: u8, line: &str) -> Option<u64> {
    let number = |record: &str, name: &str| -> Option<u64> {
        let mut values = record.lines().filter_map(|it| it.strip_prefix(name)?.strip_prefix(' '));
        values.next()?.split(' ').next()?.parse().ok()
    };
    let file = std::fs::read(volume_of(hive, host).join("redis-hive.record")).ok()?;
    let file = String::from_utf8_lossy(&file);
    number(file.split("redis-hive-record").max_by_key(|it| number(it, "sequence"))?, line)
}

/// For two nodes that have just started after a total outage: checks that they do not start by
/// themselves, and then starts them without `missing`.
#[track_caller]
pub fn assert_waits_for_person(hive: &mut Hive, missing: u8) {
    let present = all_but(missing);
    present.into_iter().for_each(|host| wait_for_first_problem(hive, host, Code::WaitsForDisks));
    wait::holds_for("the hive waits", WAIT_FOR_MEMBERS + Duration::from_secs(8), || {
        present.into_iter().all(|host| has_problem(&read_status(hive, host), Code::WaitsForDisks))
    });
    follow_advice(hive, present[0], Code::WaitsForDisks, |hive| {
        let command = ["start-without", &format!("n{missing}")];
        wait::until("the hive starts", || run_cli(hive, present[0], &command).success());
    });
    hive.wait_until_stable();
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
