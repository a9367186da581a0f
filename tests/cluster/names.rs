//! Nodes have names: people see them, and use them in commands.

use std::process::{Command, Stdio};

use hive_test_support::hive::TestHive;
use hive_test_support::process::exe;
use hive_test_support::wait;
use redis_hive::cli::dev::nodes::HTTP_PORT;

use super::asks::run_cli;

#[test]
fn nodes_are_seen_and_addressed_by_their_names() {
    let Some(mut hive) = TestHive::empty(|_| {}) else { return };
    for host in 1..=3 {
        let pod = format!("--pod-name=redis-{host}");
        let machine = format!("--machine-name=worker-{host}");
        hive.start_with(host, &[&pod, &machine], &[]).expect("start");
    }
    let before = hive.wait_until_stable();
    let names = |host: u8| (format!("redis-{host}"), format!("worker-{host}"));
    wait::until("every node knows all names", || {
        let knows_names = |host: u8| {
            let all = run_cli(&hive, host, &["status", "--json"]).text;
            (1..=3).all(|it| all.contains(&names(it).0) && all.contains(&names(it).1))
        };
        (1..=3).all(knows_names)
    });
    let status = run_cli(&hive, 1, &["status", "--all"]).text;
    let master = hive.redis_addr(before.master);
    assert!(status.contains(&format!("\nmaster redis-{} ({master})", before.master)), "{status}");

    // `--http` takes a name too: the usual node knows the address.
    let to = hive.follower(before);
    let mut command = Command::new(exe());
    command.env("HIVE_HTTP", format!("{}:{HTTP_PORT}", hive.ip(before.leader)));
    command.args(["switchover", "--http", &format!("redis-{to}"), "--to", &format!("REDIS-{to}")]);
    let moved = command.stdin(Stdio::null()).output().expect("it runs");
    assert!(moved.status.success(), "{moved:?}");
    assert_eq!(hive.wait_until_stable().master, to);
    let unknown_target = run_cli(&hive, 1, &["switchover", "--to", "redis-7"]);
    assert!(
        unknown_target.code == Some(1) && unknown_target.text.contains("no node has"),
        "{unknown_target:?}"
    );
    // Only the old leader logs each step of the change.
    let log = hive.sidecar_log(before.leader);
    assert!(log.contains(&format!("redis-{to} (")), "{log}");
}
