//! States that are easy to misreport: `status`, `explain`, `check` and the log have to say what is
//! so, and name the true cause.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use hive_election::StopObstacle;
use hive_local::nodes::NodePart;
use hive_status::TransitionKind;
use hive_status::problem::{Code, Problem};
use hive_test_support::files::copy_dir;
use hive_test_support::keys::{assert_all_have_keys, put_with_retry, write_keys};
use hive_test_support::namespaces::{configure, isolate};
use hive_test_support::process::exe;
use hive_test_support::snapshots::{assert_text, without_numbers};
use hive_test_support::wait;

use crate::helpers::commands::{assert_refused, run_cli, wait_for_explanation, write_file};
use crate::helpers::hive::{Hive, LONG_TIMEOUT, QUORUM_FLAGS, all_but};
use crate::helpers::problems::{
    follow_advice, read_status, wait_for_first_problem, wait_for_logged_problem, wait_for_problem,
    wait_for_status, wait_until_healthy,
};
use crate::helpers::servers::{open, query, query_redis, write_keys_at_once};
use crate::helpers::volumes::{require_volumes, volume_of};

const DURABLE_FLAGS: [&str; 3] = [QUORUM_FLAGS[0], QUORUM_FLAGS[1], "--sync-replicas=1"];

/// Starts the members n1 to n3, and waits until they are healthy.
fn start_members(hive: &mut Hive, members: &str) {
    for host in 1..=3 {
        let (list, name) = (format!("--members={members}"), format!("--member-name=n{host}"));
        if members.contains(&format!("n{host}:witness")) {
            hive.start_with(host, &[&list, &name, "--witness"], &[]);
            hive.kill(host, NodePart::Redis);
        } else {
            hive.start_with(host, &[&list, &name], &[]);
        }
    }
    hive.wait_until_stable_for(LONG_TIMEOUT);
    wait_until_healthy(hive, &[1, 2, 3]);
}

/// Three members with volumes and `appendfsync always`.
fn persistent_hive() -> Option<Hive> {
    let mut hive = Hive::with_options(0, |options| {
        options.persistence = true;
        options.add_flags(&DURABLE_FLAGS);
        options.add_redis_args(&["--appendfsync", "always"]);
    })?;
    require_volumes(&hive)?;
    start_members(&mut hive, "n1,n2,n3");
    Some(hive)
}

fn stop_all(hive: &mut Hive) {
    (1..=3).for_each(|host| hive.freeze(host, NodePart::Both));
    (1..=3).for_each(|host| hive.kill(host, NodePart::Both));
}

/// Waits until a command at a node exits with `code`, and prints all `parts`.
#[track_caller]
fn wait_for_output(hive: &Hive, host: u8, args: &[&str], code: i32, parts: &[&str]) {
    wait::within(&format!("{args:?} prints {parts:?}"), LONG_TIMEOUT, || {
        let output = run_cli(hive, host, args);
        let text = output.unwrapped();
        let is_right = output.code == Some(code) && parts.iter().all(|part| text.contains(part));
        if is_right { Ok(()) } else { Err(format!("{:?}: {text}", output.code)) }
    });
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_member_that_was_stopped_is_missed_and_no_other_one_may_stop() {
    let Some(mut hive) = Hive::with_flags(0, &DURABLE_FLAGS) else { return };
    start_members(&mut hive, "n1,n2,n3");
    wait_for_output(&hive, 1, &["status", "--before-rollout"], 0, &[]);

    hive.delete_pod(3);
    for host in [1, 2] {
        wait_for_first_problem(&hive, host, Code::MemberMissing);
        wait_for_status(&hive, host, "writes work", |it| {
            it.is_writable() && it.expected_replicas == 2
        });
        wait_for_output(&hive, host, &["status"], 1, &["! n3 ", "[member-missing]"]);
    }
    let reason = &*StopObstacle::Quorum { left: 1, quorum: 2, is_permanent: false }.to_string();
    wait_for_output(&hive, 1, &["status", "--before-rollout"], 1, &[reason]);
    assert_eq!(read_status(&hive, 2).stop.map(|stop| stop.why).as_deref(), Some(reason));
    wait_for_logged_problem(&hive, 1, Code::MemberMissing);

    follow_advice(&mut hive, 1, Code::MemberMissing, |hive| {
        hive.start_with(3, &["--members=n1,n2,n3", "--member-name=n3"], &[]);
    });
    wait::until("the end is logged", || hive.sidecar_log(1).contains("problem_ended"));
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn with_two_copies_and_a_witness_only_the_witness_may_stop() {
    let Some(mut hive) = Hive::with_flags(0, &DURABLE_FLAGS) else { return };
    start_members(&mut hive, "n1,n2,n3:witness");
    let reason = &*StopObstacle::Copies { left: 1, needed: 2, is_permanent: true }.to_string();
    wait_for_output(&hive, 3, &["status", "--before-rollout"], 0, &["warning: ", reason]);
    wait_for_status(&hive, 3, "only the witness may stop", |status| {
        let mut peers = status.peers.iter().map(|peer| peer.stop.clone().unwrap_or_default());
        status.stop.as_ref().is_some_and(|stop| stop.safe)
            && peers.all(|stop| !stop.safe && stop.permanent && stop.why == reason)
    });

    // A missing member still refuses the rollout.
    hive.delete_pod(3);
    let reason = StopObstacle::Quorum { left: 1, quorum: 2, is_permanent: false }.to_string();
    wait_for_output(&hive, 1, &["status", "--before-rollout"], 1, &[&reason]);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn after_a_total_stop_the_status_shows_that_writes_wait_for_a_replica() {
    let Some(mut hive) = persistent_hive() else { return };
    write_keys_at_once(&mut open(&hive, hive.write_addr(1)), "key", 100, 10);
    stop_all(&mut hive);
    // The first full sync takes longer than this test.
    hive.options_mut().redis_args.extend(["--rdb-key-save-delay", "5000000"].map(String::from));
    (1..=2).for_each(|host| hive.restart(host, NodePart::Both));
    // A person need not wait until the hive starts by itself.
    wait_for_problem(&hive, 1, Code::StartsSoon, "");
    wait_for_output(&hive, 1, &["start-without", "n3"], 0, &["n3"]);
    for host in [1, 2] {
        let problem = Problem::new(Code::WritesWait, &[&0, &1]);
        wait_for_status(&hive, host, "there is a master", |status| status.master.is_some());
        wait_for_output(&hive, host, &["status", "--all"], 1, &[&problem]);
        assert!(!read_status(&hive, host).is_writable());
    }
    wait_for_status(&hive, 1, "only the replica is missing", |status| {
        status.lease_ms.is_some() && status.proxy.requests == 0 && !status.is_writable()
    });
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn disks_without_records_wait_until_a_person_names_all_but_one() {
    let Some(mut hive) = persistent_hive() else { return };
    put_with_retry(&hive, 1, "key", "value");
    wait::until("all copies have the key", || {
        (1..=3).all(|host| query_redis::<u8>(&hive, host, "DBSIZE") == 1)
    });
    stop_all(&mut hive);
    for host in 1..=3 {
        let record = aof_dir(&hive, host).with_file_name("redis-hive.record");
        fs::remove_file(record).expect("the node has recorded");
        hive.restart(host, NodePart::Both);
    }
    (1..=3).for_each(|host| wait_for_first_problem(&hive, host, Code::DisksUnranked));
    follow_advice(&mut hive, 1, Code::DisksUnranked, |hive| {
        wait_for_output(hive, 1, &["start-without", "n2", "n3"], 0, &[]);
    });
}

/// With `appendfsync always`, a Redis that cannot write its AOF exits.
#[test]
#[ignore = "a part of `tests/run all`"]
fn full_volumes_are_named_before_the_wait_that_they_cause() {
    if !isolate() {
        return;
    }
    configure("mount -t tmpfs -o size=16m volumes /mnt");
    let Some(mut hive) = persistent_hive() else { return };
    stop_all(&mut hive);
    for host in 1..=3 {
        let (volume, small) = (volume_of(&hive, host), PathBuf::from(format!("/mnt/{host}")));
        copy_dir(&volume, &small);
        fs::remove_dir_all(&volume).expect("the volume is moved");
        std::os::unix::fs::symlink(small, volume).expect("a link takes its place");
        hive.restart(host, NodePart::Both);
    }
    wait_until_healthy(&hive, &[1, 2, 3]);
    put_with_retry(&hive, 1, "key", "value");
    assert!(fs::write("/mnt/filler", vec![1; 16 << 20]).is_err(), "the volumes are full");
    // Each Redis has to write more than fits into the last block of its AOF.
    for host in 1..=3 {
        let _ = hive.connect(hive.redis_addr(host)).and_then(|mut redis| {
            query::<()>(&mut redis, "CONFIG SET replica-read-only no min-replicas-to-write 0")?;
            query::<()>(&mut redis, "CONFIG SET replica-serve-stale-data yes")?;
            query::<()>(&mut redis, &format!("SET large {}", "x".repeat(100_000)))
        });
    }
    for host in 1..=3 {
        wait_for_problem(&hive, host, Code::WaitsForDisks, "start-without n1 n2 n3`");
        wait_for_first_problem(&hive, host, Code::DiskFull);
    }
    follow_advice(&mut hive, 1, Code::DiskFull, |hive| {
        fs::remove_file("/mnt/filler").expect("the file exists");
        (1..=3).for_each(|host| hive.restart(host, NodePart::Redis));
    });
    hive.wait_until_stable_for(LONG_TIMEOUT);
    assert_all_have_keys(&mut hive, 1, &["key".to_owned()]);
}

fn aof_dir(hive: &Hive, host: u8) -> PathBuf {
    hive.dir().join(format!("node-{host}/redis/appendonlydir"))
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_failing_disk_is_named_as_the_cause_in_the_status_the_log_and_the_explanation() {
    let Some(mut hive) = persistent_hive() else { return };
    let master = hive.wait_until_stable().master;
    let [other, _] = all_but(master);

    // Redis begins a rewrite by writing this file.
    let obstacle = aof_dir(&hive, other).join("temp-appendonly.aof.manifest");
    fs::create_dir(&obstacle).expect("the volume is writable");
    let rewrite =
        |hive: &Hive| query::<()>(&mut open(hive, hive.redis_addr(other)), "BGREWRITEAOF");
    assert!(rewrite(&hive).is_err());
    wait_for_problem(&hive, master, Code::DiskElsewhere, "");
    wait_for_logged_problem(&hive, other, Code::RewriteFails);
    follow_advice(&mut hive, other, Code::RewriteFails, |hive| {
        fs::remove_dir(&obstacle).expect("the directory is empty");
        rewrite(hive).expect("the rewrite begins");
    });

    // Redis keeps writing to its open file, but the sidecar finds no AOF to record.
    let aof = aof_dir(&hive, master);
    fs::rename(&aof, aof.with_extension("away")).expect("the volume is writable");
    query_redis::<()>(&hive, master, "SET key value");
    let change = wait::until("the master has moved", || {
        let changes = read_status(&hive, master).transitions;
        changes.into_iter().rfind(|it| it.kind == TransitionKind::Switchover)
    });
    let cause = change.why.split(',').next().unwrap_or_default();
    assert_text("master_cannot_record", cause);
    for host in all_but(master) {
        let text = wait_for_explanation(&hive, host, &[], &["automatic", cause]);
        assert!(!text.contains("planned"), "{text}");
    }
    assert!(hive.sidecar_log(master).contains(cause));
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_node_with_another_password_is_reported_as_such() {
    let Some(mut hive) = Hive::with_nodes(0) else { return };
    let start = |hive: &mut Hive, host: u8, password: &str| {
        let file = write_file(hive, &format!("password-{host}"), password);
        let flag = format!("--redis-password-file={file}");
        hive.start_with(host, &[&flag], &["--requirepass", password]);
        flag
    };
    for host in [1, 2] {
        start(&mut hive, host, "the-usual-password");
    }
    wait_until_healthy(&hive, &[1, 2]);
    let flag = start(&mut hive, 3, "another-password");
    for host in 1..=3 {
        wait_for_first_problem(&hive, host, Code::PeerLogin);
        wait_for_logged_problem(&hive, host, Code::PeerLogin);
    }
    let mut check = Command::new(exe());
    check.arg("check").args(&hive.sidecar_args(hive.ip(3))[1..]).arg(flag);
    assert_refused(check, "WRONGPASS");

    follow_advice(&mut hive, 1, Code::PeerLogin, |hive| {
        hive.remove(3);
        start(hive, 3, "the-usual-password");
    });
    wait_until_healthy(&hive, &[1, 2, 3]);
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_node_that_started_after_a_failover_explains_it_from_the_journal_of_another() {
    let Some(mut hive) = Hive::with_nodes(3) else { return };
    let old = hive.wait_until_stable().master;
    put_with_retry(&hive, old, "key", "value");
    let keys = write_keys(&hive, old, "kept", 1, 1);
    hive.kill(old, NodePart::Both);
    let new = hive.wait_until_stable().master;
    hive.restart(old, NodePart::Both);
    hive.wait_until_stable();
    assert_all_have_keys(&mut hive, new, &keys);

    let seen = all_but(old).map(|host| {
        let mut changes = read_status(&hive, host).transitions.into_iter();
        changes.find(|it| it.kind == TransitionKind::Failover).expect("the node saw the failover")
    });
    assert!(seen.iter().any(|it| !it.why.is_empty()), "{seen:?}");
    // Only the journals of the other nodes have the time and the cause of the change.
    let text = wait::until("the old master explains the failover", || {
        let text = wait_for_explanation(&hive, old, &[], &["failover"]);
        let is_complete = seen.iter().any(|it| text.contains(&it.at) && text.contains(&it.why));
        if is_complete { Ok(text) } else { Err(text) }
    });
    assert!(text.contains(&hive.redis_addr(new).to_string()), "{text}");
    wait_until_healthy(&hive, &[old]);
    let status = run_cli(&hive, old, &["status"]).text;
    let line = status.lines().find(|it| it.contains(&hive.redis_addr(new).to_string()));
    assert_text("master_since_an_unknown_time", without_numbers(line.expect(&status)));
}
