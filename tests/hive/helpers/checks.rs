//! Assertions about a hive or a sidecar that tests of several subjects make.

use std::fs;
use std::time::{Duration, Instant};

use hive_local::nodes::NodePart;
use hive_local::process::ChildProcess;
use hive_test_support::hive::http_code;
use hive_test_support::keys::{
    assert_all_have_keys, assert_has_keys, missing_keys_at, put, write_keys,
};
use hive_test_support::wait;

use crate::helpers::hive::{Hive, LONG_TIMEOUT};
use crate::helpers::problems::wait_for_status;
use crate::helpers::servers::query_redis;

/// Every node accepts a write that every Redis then has, all probes pass, and there is one master.
#[track_caller]
pub fn assert_hive_works(hive: &mut Hive) {
    let agreed = wait::until("the leader's own Redis is the master", || {
        Some(hive.wait_until_stable()).filter(|now| now.leader == now.master)
    });
    let hosts = hive.running_hosts();
    let keys: Vec<String> = hosts.iter().map(|host| format!("through:{host}")).collect();
    for (host, key) in hosts.iter().zip(&keys) {
        put(hive, hive.write_addr(*host), key, "yes").expect("every node accepts writes");
        for probe in ["/livez", "/readyz", "/readyz/read"] {
            wait::until(probe, || http_code(hive.ip(*host), probe) == 200);
        }
    }
    assert_has_keys(hive, agreed.leader, &hosts, &keys);
    let roles: Vec<_> = hosts.iter().map(|host| hive.info_field(*host, "role")).collect();
    let masters = roles.iter().filter(|role| role.as_deref() == Some("master")).count();
    assert_eq!(masters, 1, "{roles:?}");
}

/// Kills the node of the master after two replicas have confirmed some writes, checks that the next
/// master has them, and starts the node again. Returns the written keys.
#[track_caller]
pub fn assert_failover_works(hive: &mut Hive, key_prefix: &str) -> Vec<String> {
    let before = hive.wait_until_stable();
    let follower = hive.follower(before);
    let keys = write_keys(hive, follower, key_prefix, 200, 2);
    hive.kill(before.master, NodePart::Both);
    let after = hive.wait_until_stable();
    assert_ne!(after.master, before.master);
    assert_all_have_keys(hive, after.leader, &keys);
    hive.restart(before.master, NodePart::Both);
    hive.wait_until_stable();
    keys
}

/// The secret is in no log, no status and no command line.
#[track_caller]
pub fn assert_secret_not_leaked(hive: &mut Hive, secret: &str) {
    for host in hive.running_hosts() {
        assert!(!hive.sidecar_log(host).contains(secret), "the log of node {host} has {secret}");
        let status = wait::until("the node answers", || hive.status(host)).to_string();
        assert!(!status.contains(secret), "the status of node {host} has {secret}");
        for pid in hive.node(host).expect("the node exists").pids() {
            let args = fs::read(format!("/proc/{pid}/cmdline")).expect("the process runs");
            assert!(!String::from_utf8_lossy(&args).contains(secret), "process {pid} has {secret}");
        }
    }
}

/// Disconnects both replicas, and checks that they log in again and resync partially.
#[track_caller]
pub fn assert_replicas_reconnect(hive: &Hive, master: u8) {
    let count = |field| hive.info_counter(master, field);
    let (full_syncs, partial_syncs) = (count("sync_full"), count("sync_partial_ok"));
    query_redis::<()>(hive, master, "CLIENT KILL TYPE replica");
    wait::until("both replicas are back", || count("sync_partial_ok") >= partial_syncs + 2);
    assert_eq!(count("sync_full"), full_syncs, "a replica needed a full sync");
}

/// Waits until no node reports a problem with its password or its certificates.
#[track_caller]
pub fn wait_until_credentials_work(hive: &Hive) {
    for host in 1..=3 {
        // All such problems name a flag such as `--redis-password-file`.
        wait_for_status(hive, host, "the credentials work", |status| {
            !status.problems.iter().any(|problem| problem.contains("--redis-"))
        });
    }
}

/// No Redis of these nodes has any of the keys.
#[track_caller]
pub fn assert_lacks_keys(hive: &Hive, hosts: &[u8], keys: &[String]) {
    for host in hosts {
        let missing = missing_keys_at(hive, hive.redis_addr(*host), keys);
        assert_eq!(missing.len(), keys.len(), "the Redis of node {host} has replaced data");
    }
}

/// Waits for a warning with `word`, and checks that it is repeated at most about once a second. A
/// busy machine can only lower that rate.
#[track_caller]
pub fn assert_warns_without_flooding(sidecar: &ChildProcess, word: &str) {
    let log = || fs::read_to_string(sidecar.log()).unwrap_or_default();
    wait::within(&format!("a warning with {word:?}"), LONG_TIMEOUT, || {
        log().lines().any(|line| line.contains("WARN") && line.contains(word))
    });
    let count = || log().lines().filter(|line| line.contains(word)).count() as u64;
    let (started, first_count) = (Instant::now(), count());
    wait::holds_for("the warning is not repeated in a loop", Duration::from_secs(3), || {
        count() - first_count <= started.elapsed().as_secs().max(3) + 1
    });
}
