//! Nodes of the released version and of this one form one hive: in rollouts in both directions, with
//! switchovers, killed sidecars and killed masters in between, no write is lost.
//!
//! `tests/released` builds that version. `HIVE_VERSIONS_ROUNDS=10` goes to and fro so often (once).

use std::path::{Path, PathBuf};
use std::time::Duration;

use hive_test_support::clients::{Crew, assert_kept, assert_kept_everywhere, fill};
use hive_test_support::harness::{Hive, SOON, exe, wait_until};
use redis_hive::cli::dev::nodes::Part;

use super::asks::cli;

/// A stopping node without clients ends within the drain timeout of this test.
const ENDS: Duration = Duration::from_secs(15);

/// The released program; `None`, said loudly, where it was not built.
pub fn released() -> Option<PathBuf> {
    let built = Path::new(env!("CARGO_BIN_EXE_redis-hive"));
    let target = built.parent().and_then(Path::parent).expect("a folder of builds");
    let found = target.join("released/redis-hive");
    if found.is_file() {
        return Some(found);
    }
    let missing = "the released version is missing: run tests/released";
    assert!(std::env::var("CI").as_deref() != Ok("true"), "{missing}");
    eprintln!("SKIPPED, NOTHING WAS TESTED: {missing}");
    None
}

#[test]
fn the_released_version_and_this_one_form_one_hive() {
    let Some(released) = released() else { return };
    let options = |o: &mut hive_test_support::harness::Options| {
        o.exe = released.clone();
        o.hive_args = ["--drain-timeout", "1s"].map(String::from).into();
    };
    let Some(mut hive) = Hive::with(3, options) else { return };
    let rounds = std::env::var("HIVE_VERSIONS_ROUNDS").ok().and_then(|v| v.parse().ok());
    let mut hosts = [1, 2, 3];
    let mut kept = fill(&hive, 1, "kept", 500, 2);
    for round in 0..rounds.unwrap_or(1) {
        for program in [exe(), released.clone()] {
            hive.run_from(program);
            let next = hosts.map(|host| if host > 200 { host - 200 } else { host + 10 });
            // The master of the outgoing version dies beside nodes of both: a released one first, then one of today.
            join(&mut hive, next[0]);
            switch(&mut hive, hosts[0]);
            kept.extend(crash(&mut hive, next[0], &format!("mixed:{}", next[0])));
            kept.extend(roll(&mut hive, hosts, next));
            hosts = next;
            kept.extend(crash(&mut hive, hosts[round % 3], &format!("crash:{}", hosts[0])));
        }
    }
    let after = hive.settle();
    assert_kept(&hive, after.leader, &hosts, &kept);
}

/// Replaces each of these nodes by an empty one of the other version, under writers. The first new node
/// runs already. Returns what was acknowledged.
fn roll(hive: &mut Hive, old: [u8; 3], new: [u8; 3]) -> Vec<String> {
    let all: Vec<u8> = old.into_iter().chain(new).collect();
    let crew = Crew::start(hive, &format!("roll:{}", new[0]), &all, 4);
    for (at, (old, new)) in old.into_iter().zip(new).enumerate() {
        if at > 0 {
            join(hive, new);
        }
        if at == 1 {
            // Both versions are there: the master goes from one to the other and back.
            switch(hive, new);
            switch(hive, old);
            restart_the_leaders_sidecar(hive);
        }
        assert!(hive.stop(old, Part::Both, ENDS).expect("stop"), "{old} stays");
        hive.remove(old).expect("remove");
        crew.wait_for(10);
    }
    let after = hive.settle();
    let (acked, errors, pauses) = crew.stop();
    println!("{} writes, {errors} errors, worst pause {:?}", acked.len(), pauses.last());
    assert_kept(hive, after.leader, &new, &acked);
    acked
}

fn join(hive: &mut Hive, new: u8) {
    hive.start(new).expect("start");
    wait_until(&format!("{new} holds a current copy"), SOON, || hive.current(new).then_some(()));
}

/// A planned change to this node, asked for at the leader.
#[track_caller]
fn switch(hive: &mut Hive, to: u8) {
    let wish = hive.ip(to).to_string();
    wait_until(&format!("{to} leads"), SOON, || {
        let now = hive.settle();
        let moves = || cli(hive, now.leader, &["switchover", "--to", &wish]).code == Some(0);
        (now.master == to || moves()).then_some(())
    });
    assert_eq!(hive.settle().master, to);
}

/// Redis lives on: nothing is lost by that.
fn restart_the_leaders_sidecar(hive: &mut Hive) {
    let leader = hive.settle().leader;
    hive.kill(leader, Part::Hive).expect("kill");
    hive.revive(leader, Part::Hive).expect("revive");
    hive.settle();
}

/// Kills the master after two replicas have confirmed some writes, and lets `witness` be asked for
/// them. Returns these.
fn crash(hive: &mut Hive, witness: u8, key: &str) -> Vec<String> {
    let keys = fill(hive, witness, key, 200, 2);
    let before = hive.settle();
    hive.kill(before.master, Part::Both).expect("kill");
    let after = hive.settle();
    assert_ne!(after.master, before.master);
    assert_kept_everywhere(hive, after.leader, &keys);
    hive.revive(before.master, Part::Both).expect("revive");
    hive.settle();
    keys
}
