//! Nodes of the released version and of this one form one hive: in rollouts in both directions, with
//! switchovers, killed sidecars and killed masters in between, no write is lost.
//!
//! `tests/released` builds that version. `HIVE_VERSIONS_ROUNDS=10` goes to and fro so often (once).

use std::path::{Path, PathBuf};
use std::time::Duration;

use hive_test_support::hive::{HiveOptions, TestHive};
use hive_test_support::keys::{assert_all_have_keys, assert_has_keys, write_keys};
use hive_test_support::prerequisites::skip_unless_ci;
use hive_test_support::process::{built_exe, exe};
use hive_test_support::wait;
use hive_test_support::writer::WriterGroup;
use redis_hive::cli::dev::nodes::NodePart;

use super::asks::run_cli;

/// A stopping node without clients ends within the drain timeout of this test.
const EXIT_TIMEOUT: Duration = Duration::from_secs(15);

/// The released program; `None`, said loudly, where it was not built.
pub fn released_exe() -> Option<PathBuf> {
    let built = built_exe();
    let target = built.parent().and_then(Path::parent).expect("a folder of builds");
    let found = target.join("released/redis-hive");
    if found.is_file() {
        return Some(found);
    }
    skip_unless_ci("the released version is missing: run tests/released");
    None
}

#[test]
fn the_released_version_and_this_one_form_one_hive() {
    let Some(released) = released_exe() else { return };
    let options = |o: &mut HiveOptions| {
        o.exe = released.clone();
        o.sidecar_args = ["--drain-timeout", "1s"].map(String::from).into();
    };
    let Some(mut hive) = TestHive::with_options(3, options) else { return };
    let rounds = std::env::var("HIVE_VERSIONS_ROUNDS").ok().and_then(|v| v.parse().ok());
    let mut hosts = [1, 2, 3];
    let mut keys_so_far = write_keys(&hive, 1, "kept", 500, 2);
    for round in 0..rounds.unwrap_or(1) {
        for program in [exe(), released.clone()] {
            hive.set_sidecar_exe(program);
            let next = hosts.map(|host| if host > 200 { host - 200 } else { host + 10 });
            // The master of the outgoing version dies beside nodes of both: a released one first, then one of today.
            add_node(&mut hive, next[0]);
            switch_master_to(&mut hive, hosts[0]);
            keys_so_far.extend(crash_master(&mut hive, next[0], &format!("mixed:{}", next[0])));
            keys_so_far.extend(roll_out_version(&mut hive, hosts, next));
            hosts = next;
            keys_so_far.extend(crash_master(
                &mut hive,
                hosts[round % 3],
                &format!("crash:{}", hosts[0]),
            ));
        }
    }
    let after = hive.wait_until_stable();
    assert_has_keys(&hive, after.leader, &hosts, &keys_so_far);
}

/// Replaces each of these nodes by an empty one of the other version, under writers. The first new node
/// runs already. Returns what was acknowledged.
fn roll_out_version(hive: &mut TestHive, old: [u8; 3], new: [u8; 3]) -> Vec<String> {
    let all: Vec<u8> = old.into_iter().chain(new).collect();
    let writers = WriterGroup::start(hive, &format!("roll:{}", new[0]), &all, 4);
    for (at, (old, new)) in old.into_iter().zip(new).enumerate() {
        if at > 0 {
            add_node(hive, new);
        }
        if at == 1 {
            // Both versions are there: the master goes from one to the other and back.
            switch_master_to(hive, new);
            switch_master_to(hive, old);
            restart_the_leaders_sidecar(hive);
        }
        assert!(hive.stop(old, NodePart::Both, EXIT_TIMEOUT).expect("stop"), "{old} stays");
        hive.remove(old).expect("remove");
        writers.wait_for(10);
    }
    let after = hive.wait_until_stable();
    let (acked, errors, pauses) = writers.stop();
    println!("{} writes, {errors} errors, worst pause {:?}", acked.len(), pauses.last());
    assert_has_keys(hive, after.leader, &new, &acked);
    acked
}

fn add_node(hive: &mut TestHive, new: u8) {
    hive.start(new).expect("start");
    wait::until(&format!("{new} holds a current copy"), || hive.is_in_sync(new));
}

/// A planned change to this node, asked for at the leader.
#[track_caller]
fn switch_master_to(hive: &mut TestHive, to: u8) {
    let target = hive.ip(to).to_string();
    wait::until(&format!("{to} leads"), || {
        let now = hive.wait_until_stable();
        let moves = || run_cli(hive, now.leader, &["switchover", "--to", &target]).code == Some(0);
        now.master == to || moves()
    });
    assert_eq!(hive.wait_until_stable().master, to);
}

/// Redis lives on: nothing is lost by that.
fn restart_the_leaders_sidecar(hive: &mut TestHive) {
    let leader = hive.wait_until_stable().leader;
    hive.kill(leader, NodePart::Sidecar).expect("kill");
    hive.restart(leader, NodePart::Sidecar).expect("revive");
    hive.wait_until_stable();
}

/// Kills the master after two replicas have confirmed some writes, and lets `witness` be asked for
/// them. Returns these.
fn crash_master(hive: &mut TestHive, witness: u8, key: &str) -> Vec<String> {
    let keys = write_keys(hive, witness, key, 200, 2);
    let before = hive.wait_until_stable();
    hive.kill(before.master, NodePart::Both).expect("kill");
    let after = hive.wait_until_stable();
    assert_ne!(after.master, before.master);
    assert_all_have_keys(hive, after.leader, &keys);
    hive.restart(before.master, NodePart::Both).expect("revive");
    hive.wait_until_stable();
    keys
}
