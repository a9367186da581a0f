//! `--sync-replicas`: what was acknowledged is still there when the master dies.

use std::time::Duration;

use hive_test_support::hive::{Agreement, QUORUM_TIMEOUT, TestHive};
use hive_test_support::keys::{assert_has_keys, get, missing_keys_at, put_with_retry, write_keys};
use hive_test_support::wait;
use hive_test_support::writer::{WriteHistory, Writer};
use redis_hive::cli::dev::nodes::NodePart;

use super::asks::switch_over;
use super::beside::AppProxyProcess;
use super::old_server::{SourceServer, import_command};
use super::restore::{assert_succeeds, cli_command};

/// More than the kernel keeps for two replicas that do not read.
const BULK_WRITES: usize = 24;

/// Three members; writes are confirmed where so many copies are asked for.
fn hive_with_sync_replicas(replicas: &str, more: &[&str]) -> Option<(TestHive, Agreement)> {
    let flags = ["--quorum", "2", "--members", "n1,n2,n3", "--sync-replicas", replicas];
    let mut hive = TestHive::with_options(0, |options| {
        options.sidecar_args = flags.iter().chain(more).map(|flag| (*flag).to_owned()).collect();
    })?;
    for host in 1..=3 {
        hive.start_with(host, &[&format!("--member-name=n{host}")], &[]).expect("start");
    }
    let agreed = hive.wait_until_stable_for(QUORUM_TIMEOUT);
    if replicas != "0" {
        wait::within("writes are confirmed", QUORUM_TIMEOUT, || {
            (1..=3).all(|host| has_confirming_copies(&hive, host, 2))
        });
    }
    Some((hive, agreed))
}

fn has_confirming_copies(hive: &TestHive, host: u8, copies: u64) -> bool {
    let sync = hive.status(host).unwrap_or_default()["sync"].take();
    sync["in_force"] == true && sync["confirming"].as_u64() == Some(copies)
}

/// The replicas stand still while clients write, and the master is killed. How many writes were acknowledged, and
/// how many of them are missing. The clients share connections to the master; those of the next test do not.
fn kill_master_while_replicas_lag(replicas: &str) -> Option<(usize, usize)> {
    let (mut hive, before) = hive_with_sync_replicas(replicas, &["--pool-mode", "shared"])?;
    let others: Vec<u8> = (1..=3).filter(|host| *host != before.master).collect();
    let app_proxy = AppProxyProcess::start(&hive, &[]);
    let [writer, other] = [hive.write_addr(before.master), app_proxy.addr]
        .map(|addr| Writer::start(&hive, &format!("through {addr}"), &[addr]));
    [&writer, &other].into_iter().for_each(|writer| writer.wait_for(100));
    others.iter().for_each(|host| hive.freeze(*host, NodePart::Redis).expect("freeze"));
    // What comes behind this stays in the master's memory.
    let mut bulk = hive.connect(hive.redis_addr(before.master)).expect("connect");
    for number in 0..BULK_WRITES {
        let value = vec![b'x'; 1 << 20];
        redis::cmd("SET").arg(number).arg(value).exec(&mut bulk).expect("the master writes");
    }
    let acked = writer.acked();
    std::thread::sleep(Duration::from_millis(300));
    println!("{} writes acknowledged while no replica reads", writer.acked() - acked);
    hive.kill(before.master, NodePart::Both).expect("kill");
    others.iter().for_each(|host| hive.thaw(*host, NodePart::Redis).expect("thaw"));
    let acked = [writer.stop().acked, other.stop().acked].concat();
    let after = hive.wait_until_stable_for(QUORUM_TIMEOUT);
    let lost = missing_keys_at(&hive, hive.write_addr(after.leader), &acked).len();
    Some((acked.len(), lost))
}

/// The same run without the setting loses writes: the test can fail.
#[test]
fn nothing_acknowledged_is_missing_after_the_master_is_killed() {
    let Some((acked, lost)) = kill_master_while_replicas_lag("1") else { return };
    println!("--sync-replicas 1: {lost} of {acked} acknowledged writes are missing");
    assert_eq!(lost, 0);
    let Some((acked, lost)) = kill_master_while_replicas_lag("0") else { return };
    println!("--sync-replicas 0: {lost} of {acked} acknowledged writes are missing");
    assert!(lost > 0, "nothing was lost without the setting either");
}

/// A client reads a write that no replica has, and the master is killed. What the client read, and what is there
/// afterwards.
fn read_before_the_master_is_killed(sync_reads: &str) -> Option<[Option<String>; 2]> {
    let (mut hive, before) = hive_with_sync_replicas("1", &["--sync-reads", sync_reads])?;
    let others: Vec<u8> = (1..=3).filter(|host| *host != before.master).collect();
    others.iter().for_each(|host| hive.freeze(*host, NodePart::Redis).expect("freeze"));
    let mut direct = hive.connect(hive.redis_addr(before.master)).expect("connect");
    // What comes behind this stays in the master's memory.
    for number in 0..BULK_WRITES {
        let value = vec![b'x'; 1 << 20];
        redis::cmd("SET").arg(number).arg(value).exec(&mut direct).expect("the master writes");
    }
    redis::cmd("SET").arg("late").arg("yes").exec(&mut direct).expect("the master writes");
    let mut client = hive.connect(hive.write_addr(before.master)).expect("connect");
    let hits = hive.info_counter(before.master, "keyspace_hits");
    let reader = std::thread::spawn(move || {
        redis::cmd("GET").arg("late").query::<Option<String>>(&mut client)
    });
    wait::within("the master executes the read", QUORUM_TIMEOUT, || {
        hive.info_counter(before.master, "keyspace_hits") > hits
    });
    if sync_reads == "off" {
        wait::within("the client has its reply", QUORUM_TIMEOUT, || reader.is_finished());
    }
    hive.kill(before.master, NodePart::Both).expect("kill");
    others.iter().for_each(|host| hive.thaw(*host, NodePart::Redis).expect("thaw"));
    let read = reader.join().expect("the reader");
    println!("--sync-reads {sync_reads}: {read:?}");
    let after = hive.wait_until_stable_for(QUORUM_TIMEOUT);
    let after_failover = wait::within("a read through the new leader", QUORUM_TIMEOUT, || {
        get(&hive, hive.write_addr(after.leader), "late").ok()
    });
    Some([read.ok().flatten(), after_failover])
}

/// The same run without the setting shows a write that is lost.
#[test]
fn no_read_shows_a_write_that_is_lost() {
    let Some(values) = read_before_the_master_is_killed("on") else { return };
    assert_eq!(values, [None, None]);
    let Some(values) = read_before_the_master_is_killed("off") else { return };
    assert_eq!(
        values,
        [Some("yes".to_owned()), None],
        "nothing was lost without the setting either"
    );
}

/// Clients write all the time, and the new master is killed when its writes are confirmed: nothing of them is missing.
#[test]
fn a_file_and_another_server_replace_the_data() {
    let Some((mut hive, before)) = hive_with_sync_replicas("1", &[]) else { return };
    let existing_keys = write_keys(&hive, before.leader, "kept", 300, 2);
    let file = hive.dir().join("dump.rdb");
    let file = file.to_str().expect("a path");
    assert_succeeds(cli_command(&hive, 1, &["backup", file]));
    let addrs = [hive.write_addr(1), hive.write_addr(2), hive.write_addr(3)];
    let name = hive.status_text(1, "/name");
    let writer = Writer::start(&hive, "before", &addrs);
    writer.wait_for(50);
    assert_succeeds(cli_command(&hive, 1, &["restore", file, "--hive", &name, "--discard"]));
    let restored = hive.wait_until_stable_for(QUORUM_TIMEOUT);
    assert_ne!(restored.master, before.master);
    drop(writer);
    let later = Writer::start(&hive, "later", &addrs);
    later.wait_for(200);
    hive.kill(restored.master, NodePart::Both).expect("kill");
    later.wait_for(50);
    let all = [existing_keys, later.stop().acked].concat();
    hive.restart(restored.master, NodePart::Both).expect("start");
    hive.wait_until_stable_for(QUORUM_TIMEOUT);
    assert_has_keys(&hive, 1, &[1, 2, 3], &all);
    wait::within("writes are confirmed", QUORUM_TIMEOUT, || {
        (1..=3).all(|host| has_confirming_copies(&hive, host, 2))
    });

    let (old, keys) = SourceServer::start_default(&hive, &[], 300);
    assert_succeeds(import_command(&hive, 1, &["start", &old.url(), "--replace", "--discard"]));
    put_with_retry(&hive, 1, "meanwhile", "written");
    assert_succeeds(import_command(&hive, 1, &["cutover"]));
    hive.wait_until_stable_for(QUORUM_TIMEOUT);
    put_with_retry(&hive, 1, "after", "written");
    assert_has_keys(&hive, 1, &[1, 2, 3], &keys);
}

#[test]
fn one_silent_replica_blocks_no_write_and_two_are_reported() {
    let more = ["--hold-timeout", "1s", "--sync-reads", "on"];
    let Some((mut hive, before)) = hive_with_sync_replicas("1", &more) else { return };
    let others: Vec<u8> = (1..=3).filter(|host| *host != before.master).collect();
    let mut client = hive.connect(hive.write_addr(before.leader)).expect("connect");
    let mut incr = || redis::cmd("INCR").arg("n").query::<u64>(&mut client);
    assert_eq!(incr().expect("confirmed"), 1);
    hive.freeze(others[0], NodePart::Redis).expect("freeze");
    for number in 2..50 {
        assert_eq!(incr().expect("one copy is enough"), number);
    }
    hive.freeze(others[1], NodePart::Redis).expect("freeze");
    let error = incr().expect_err("no copy has it");
    assert_eq!(error.code(), Some("UNCONFIRMED"), "{error}");
    let mut other = hive.connect(hive.write_addr(before.leader)).expect("connect");
    let error = redis::cmd("GET").arg("n").query::<u64>(&mut other).expect_err("it may be lost");
    assert_eq!(error.code(), Some("UNCONFIRMED"), "{error}");
    redis::cmd("PING").exec(&mut other).expect("it shows no data");
    others.iter().for_each(|host| hive.thaw(*host, NodePart::Redis).expect("thaw"));
    // The same connection goes on, and nothing was done twice.
    assert_eq!(wait::within("writes are confirmed again", QUORUM_TIMEOUT, || incr().ok()), 51);
}

#[test]
fn a_switchover_while_replies_wait_loses_nothing() {
    for mode in ["session", "shared"] {
        switch_over_while_replies_wait(mode);
    }
}

fn switch_over_while_replies_wait(mode: &str) {
    let more = ["--sync-reads", "on", "--pool-mode", mode];
    let Some((mut hive, _)) = hive_with_sync_replicas("1", &more) else { return };
    let app_proxy = AppProxyProcess::start(&hive, &["--pool-mode", mode]);
    let start = |name: &str, addr| Writer::start(&hive, name, &[addr]);
    let writers: Vec<Writer> =
        (0..6).map(|id| start(&format!("meanwhile:{id}"), hive.write_addr(id % 3 + 1))).collect();
    let others = ["one", "two"].map(|name| start(&format!("beside:{name}"), app_proxy.addr));
    let all = || writers.iter().chain(&others);
    let mut before = hive.wait_until_stable_for(QUORUM_TIMEOUT);
    for _ in 0..3 {
        all().for_each(|writer| writer.wait_for(20));
        before = switch_over(&mut hive, before);
    }
    all().for_each(|writer| writer.wait_for(20));
    let written: Vec<WriteHistory> = writers.into_iter().map(Writer::stop).collect();
    let others = others.map(Writer::stop);
    let acked = written.iter().chain(&others).flat_map(|it| it.acked.clone());
    let acked: Vec<String> = acked.collect();
    let first: Vec<&str> = written.iter().filter_map(|it| it.first_error()).collect();
    let errors: usize = written.iter().map(|it| it.errors.len()).sum();
    let pause = written.iter().map(|it| it.longest_outage).max();
    println!("{mode}: {} writes, {errors} errors, worst pause {pause:?}", acked.len());
    // On a busy machine, a switchover does not wait for every node, and never for a proxy beside an application.
    assert!(errors < 9, "{errors} in 3 switchovers of 6 clients: {first:?}");
    let errors: usize = others.iter().map(|it| it.errors.len()).sum();
    assert!(errors <= 3, "{errors} in 3 switchovers: {:?}", others[0].first_error());
    assert_has_keys(&hive, before.leader, &[1, 2, 3], &acked);
}

/// All sidecars end at once: what they must not forget is in their Redis servers.
#[test]
fn sidecars_that_restart_forget_nothing() {
    let Some((mut hive, before)) = hive_with_sync_replicas("1", &[]) else { return };
    put_with_retry(&hive, before.leader, "before", "yes");
    (1..=3).for_each(|host| hive.kill(host, NodePart::Sidecar).expect("kill"));
    (1..=3).for_each(|host| hive.restart(host, NodePart::Sidecar).expect("revive"));
    let after = hive.wait_until_stable_for(QUORUM_TIMEOUT);
    assert!(after.epoch > before.epoch, "{after:?}");
    put_with_retry(&hive, after.leader, "after", "yes");
    assert_has_keys(&hive, after.leader, &[1, 2, 3], &["before".to_owned(), "after".to_owned()]);
}

/// `--sync-mode preferred`: a node that stops says that its copy does not count any more, one that dies says nothing.
#[test]
fn a_copy_declared_lost_is_not_waited_for() {
    let more = ["--sync-mode", "preferred", "--hold-timeout", "1s"];
    let Some((mut hive, before)) = hive_with_sync_replicas("2", &more) else { return };
    let others: Vec<u8> = (1..=3).filter(|host| *host != before.master).collect();
    let mut client = hive.connect(hive.write_addr(before.leader)).expect("connect");
    let mut incr = || redis::cmd("INCR").arg("n").query::<u64>(&mut client);
    assert_eq!(incr().expect("two copies confirm"), 1);
    assert!(hive.stop(others[0], NodePart::Both, QUORUM_TIMEOUT).expect("stop"), "it ends");
    wait::within("one copy is enough", QUORUM_TIMEOUT, || {
        (hive.status(before.leader)?["sync"]["needed"].as_u64() == Some(1)).then_some(())
    });
    let number = wait::within("writes are confirmed", QUORUM_TIMEOUT, || incr().ok());
    assert_eq!(incr().expect("one copy confirms"), number + 1);
    hive.kill(others[1], NodePart::Both).expect("kill");
    let error = incr().expect_err("a silent copy is waited for");
    assert!(matches!(error.code(), Some("UNCONFIRMED" | "NOREPLICAS")), "{error}");
}
