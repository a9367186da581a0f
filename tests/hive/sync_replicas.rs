//! `--sync-replicas` and `--sync-reads`: what a client has been told is still true after the master
//! has died.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::thread;
use std::time::Duration;

use hive_local::nodes::NodePart;
use hive_status::problem::Code;
use hive_test_support::agreement::Agreement;
use hive_test_support::keys::{
    assert_all_have_keys, get, missing_keys_at, put, put_with_retry, write_keys,
};
use hive_test_support::snapshots::assert_text;
use hive_test_support::wait;
use hive_test_support::writer::{
    WriteCommand, Writer, WriterGroup, WriterOptions, wait_for_writes,
};

use crate::helpers::app_proxy::AppProxyProcess;
use crate::helpers::commands::{
    assert_succeeds, cli_command, import_command, refusal, restore_command, take_backup,
};
use crate::helpers::hive::{
    Hive, LONG_TIMEOUT, QUORUM_FLAGS, SHORT_HOLD_TIMEOUT_FLAG, add_missing_flags, all_but,
};
use crate::helpers::old_server::{OldServer, assert_cutover_succeeds, wait_until_following};
use crate::helpers::problems::{read_status, wait_for_problem, wait_for_status};
use crate::helpers::servers::{open, query, query_redis, write_keys_at_once};
use crate::helpers::switchover::switch_over;

const MEMBERS_FLAG: &str = "--members=n1,n2,n3";

/// Starts the member whose number is the last digit of `host`.
fn start_member(hive: &mut Hive, host: u8, sync_replicas: u32) {
    let name = format!("--member-name=n{}", host % 10);
    hive.start_with(host, &[MEMBERS_FLAG, &name, &format!("--sync-replicas={sync_replicas}")], &[]);
}

/// Starts three members with a quorum, and waits until both replicas confirm writes.
fn start_members(sync_replicas: u32, more_flags: &[&str]) -> Option<(Hive, Agreement)> {
    let mut hive = Hive::with_options(0, |options| {
        options.add_flags(more_flags);
        add_missing_flags(&mut options.sidecar_args, &QUORUM_FLAGS);
    })?;
    (1..=3).for_each(|host| start_member(&mut hive, host, sync_replicas));
    hive.wait_until_stable_for(LONG_TIMEOUT);
    wait_for_sync_state(&hive, &[1, 2, 3], SyncState::in_force(2, sync_replicas));
    let agreed = hive.wait_until_stable();
    Some((hive, agreed))
}

/// What a node reports about `--sync-replicas`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SyncState {
    Off,
    /// Not all members have the setting yet.
    Pending,
    InForce {
        confirming: u32,
        needed: u32,
    },
}

impl SyncState {
    /// The state of a hive in which all members need the same number of copies.
    fn in_force(confirming: u32, needed: u32) -> SyncState {
        if needed == 0 { SyncState::Off } else { SyncState::InForce { confirming, needed } }
    }
}

#[track_caller]
fn wait_for_sync_state(hive: &Hive, hosts: &[u8], expected: SyncState) {
    for host in hosts {
        wait::within(&format!("node {host} reports {expected:?}"), LONG_TIMEOUT, || {
            let state = match read_status(hive, *host).sync {
                None => SyncState::Off,
                Some(sync) if !sync.in_force => SyncState::Pending,
                Some(sync) => {
                    SyncState::InForce { confirming: sync.confirming, needed: sync.needed }
                }
            };
            if state == expected { Ok(()) } else { Err(format!("{state:?}")) }
        });
    }
}

/// Freezes both replicas, and writes more than their sockets hold. Later writes then exist only in
/// the memory of the master.
fn stall_replication(hive: &mut Hive, master: u8) {
    all_but(master).into_iter().for_each(|host| hive.freeze(host, NodePart::Redis));
    write_keys_at_once(&mut open(hive, hive.redis_addr(master)), "bulk", 24, 1 << 20);
}

/// Kills the master after [`stall_replication`], and returns the next leadership.
fn fail_over_to_stalled_replicas(hive: &mut Hive, master: u8) -> Agreement {
    hive.kill(master, NodePart::Both);
    all_but(master).into_iter().for_each(|host| hive.thaw(host, NodePart::Redis));
    hive.wait_until_stable_for(LONG_TIMEOUT)
}

/// The run without the setting shows that this test can fail.
#[test]
fn no_acknowledged_write_is_lost_with_the_master() {
    assert!(count_lost_writes(1).is_none_or(|lost| lost == 0));
    assert_ne!(count_lost_writes(0), Some(0), "nothing is lost without the setting either");
}

/// Returns the number of acknowledged writes that a failover to stalled replicas loses. The clients
/// use a node and an application proxy, and share connections at the node.
fn count_lost_writes(sync_replicas: u32) -> Option<usize> {
    let (mut hive, before) = start_members(sync_replicas, &["--pool-mode", "shared"])?;
    let app_proxy = AppProxyProcess::start(&hive, &[]);
    let options = WriterOptions::for_hive(&hive, &[hive.write_addr(before.master), app_proxy.addr]);
    let writers = WriterGroup::spawn("meanwhile", &options, 2);
    writers.wait_for(100);
    stall_replication(&mut hive, before.master);
    // Writes that are acknowledged from now on will be lost.
    match sync_replicas {
        0 => writers.wait_for(10),
        _ => thread::sleep(Duration::from_millis(300)),
    }
    let after = fail_over_to_stalled_replicas(&mut hive, before.master);
    Some(missing_keys_at(&hive, hive.write_addr(after.leader), &writers.stop().acked).len())
}

/// The run without the setting shows that this test can fail.
#[test]
fn no_read_shows_a_write_that_is_lost() {
    let Some(value) = read_a_write_that_is_lost("on") else { return };
    assert_eq!(value, None);
    assert_eq!(read_a_write_that_is_lost("off"), Some(Some("yes".to_owned())));
}

/// A client reads a key that no replica has, and the master dies. Returns what the client has read.
fn read_a_write_that_is_lost(sync_reads: &str) -> Option<Option<String>> {
    let (mut hive, before) = start_members(1, &["--sync-reads", sync_reads])?;
    let mut client = open(&hive, hive.write_addr(before.master));
    stall_replication(&mut hive, before.master);
    query_redis::<()>(&hive, before.master, "SET late yes");
    let hits = hive.info_counter(before.master, "keyspace_hits");
    let reader = thread::spawn(move || query::<String>(&mut client, "GET late").ok());
    wait::until("the master executes the read", || {
        hive.info_counter(before.master, "keyspace_hits") > hits
    });
    if sync_reads == "off" {
        wait::until("the client has its reply", || reader.is_finished());
    }
    let after = fail_over_to_stalled_replicas(&mut hive, before.master);
    let value =
        wait::until("the new master answers", || get(&hive, hive.write_addr(after.leader), "late"));
    assert_eq!(value, None, "the write was not lost");
    Some(reader.join().expect("no panic"))
}

/// After a restore, acknowledged writes survive a failover again. An import works too.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_restore_and_an_import_replace_the_data() {
    let Some((mut hive, before)) = start_members(1, &[]) else { return };
    let keys = write_keys(&hive, before.leader, "kept", 300, 2);
    let file = take_backup(&hive);
    let addrs = [1, 2, 3].map(|host| hive.write_addr(host));
    let writer = Writer::start(&hive, "replaced", &addrs);
    assert_succeeds(restore_command(&hive, 1, &file, &["--discard"]));
    let restored = hive.wait_until_stable_for(LONG_TIMEOUT);
    assert_ne!(restored.master, before.master);
    drop(writer);
    let writer = Writer::start(&hive, "later", &addrs);
    writer.wait_for(200);
    hive.kill(restored.master, NodePart::Both);
    writer.wait_for(50);
    let keys = [keys, writer.stop().acked].concat();
    hive.restart(restored.master, NodePart::Both);
    hive.wait_until_stable_for(LONG_TIMEOUT);
    assert_all_have_keys(&mut hive, 1, &keys);
    wait_for_sync_state(&hive, &[1, 2, 3], SyncState::in_force(2, 1));

    let old = OldServer::start(&hive, &[]);
    let keys = old.fill(300);
    assert_succeeds(import_command(&hive, 1, &["start", &old.url(), "--replace", "--discard"]));
    put_with_retry(&hive, 1, "meanwhile", "written");
    assert_cutover_succeeds(&mut hive, &[], &keys);
    put_with_retry(&hive, 1, "after", "written");
}

/// The replication link of the standby site carries the markers, so it must not wait for them.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_standby_site_takes_over_and_causes_no_markers() {
    let Some((first, before)) = start_members(1, &["--sync-reads=on"]) else { return };
    let keys = write_keys(&first, before.leader, "kept", 100, 2);
    let mut site = first.second_hive();
    let source_flag = format!("--standby-of=redis://{}", first.write_addr(1));
    (1..=2).for_each(|host| site.start_with(host, &[&source_flag], &[]));
    wait_until_following(&mut site);
    let offset = || first.info_counter(before.master, "master_repl_offset");
    wait::until("the idle hive sends no markers", || {
        let earlier = offset();
        thread::sleep(Duration::from_millis(300));
        offset() == earlier
    });
    assert_cutover_succeeds(&mut site, &[], &keys);
}

/// Encoded requests that write. Only the first ones find no marker under way, and so get their own.
fn forms_of_a_write() -> [String; 8] {
    let encode = |requests: &[&[&str]]| -> String {
        let encode = |args| String::from_utf8_lossy(&hive_resp::encode_request(args)).into_owned();
        requests.iter().map(|args| encode(*args)).collect()
    };
    let incr: &[&str] = &["INCR", "other"];
    [
        encode(&[incr]),
        encode(&[incr; 100]),
        encode(&[&["APPEND", "large", &"x".repeat(200_000)]]),
        encode(&[&["MULTI"], incr, &["EXEC"]]),
        encode(&[&["EVAL", "return redis.call('INCR', 'other')", "0"]]),
        encode(&[incr, &["WAIT", "0", "0"]]),
        encode(&[&["AUTH", "app", "any"], incr]),
        "INCR other\r\n".to_owned(),
    ]
}

fn send_raw(addr: SocketAddr, requests: &str) -> BufReader<TcpStream> {
    let mut stream = TcpStream::connect(addr).expect("the node accepts clients");
    stream.set_read_timeout(Some(LONG_TIMEOUT)).expect("a timeout");
    stream.write_all(requests.as_bytes()).expect("the node reads requests");
    BufReader::new(stream)
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn sessions_continue_when_the_masters_sidecar_stalls_past_its_lease() {
    /// A little longer than the lease with this `--peer-timeout`.
    const STALL: Duration = Duration::from_millis(3100);
    for pool_mode in ["session", "shared"] {
        let flags = ["--pool-mode", pool_mode, "--peer-timeout=5s"];
        let Some((mut hive, before)) = start_members(1, &flags) else { return };
        let open_all = |request| [1, 2, 3].map(|host| send_raw(hive.write_addr(host), request));
        let (blocked, subscribers) =
            (open_all("BLPOP queue 0\r\n"), open_all("SUBSCRIBE news\r\n"));
        wait::until("all six wait", || {
            let count = |field| hive.info_counter(before.master, field);
            let listeners =
                query_redis::<(String, u64)>(&hive, before.master, "PUBSUB NUMSUB news");
            (count("blocked_clients"), listeners.1) == (3, 3)
        });
        let options = WriterOptions::for_hive(&hive, &[1, 2, 3].map(|host| hive.write_addr(host)));
        let client = options.client.clone().with_timeout(LONG_TIMEOUT);
        let writers = WriterGroup::spawn("key", &WriterOptions { client, ..options }, 3);
        writers.wait_for(20);

        // Redis keeps running: after a second without an answer, an election may replace it.
        hive.freeze(before.master, NodePart::Sidecar);
        thread::sleep(STALL);
        hive.thaw(before.master, NodePart::Sidecar);
        writers.wait_for(20);
        let after = hive.wait_until_stable();
        assert!(after.master == before.master && after.epoch > before.epoch, "{after:?}");

        let history = writers.stop();
        history.assert_no_errors();
        assert_all_have_keys(&mut hive, after.leader, &history.acked);
        query_redis::<()>(&hive, after.master, "RPUSH queue still still still");
        query_redis::<()>(&hive, after.master, "PUBLISH news still");
        for client in blocked.into_iter().chain(subscribers) {
            assert!(client.lines().map_while(Result::ok).any(|line| line == "still"));
        }
    }
}

#[test]
fn one_frozen_replica_blocks_no_write_and_two_cause_errors() {
    let flags = [SHORT_HOLD_TIMEOUT_FLAG, "--sync-reads=on"];
    let Some((mut hive, before)) = start_members(1, &flags) else { return };
    let replicas = all_but(before.master);
    let [mut writer, mut reader] = [(); 2].map(|()| open(&hive, hive.write_addr(before.leader)));
    assert_eq!(query(&mut writer, "INCR n"), Ok(1));
    hive.freeze(replicas[0], NodePart::Redis);
    for expected in 2..50 {
        assert_eq!(query(&mut writer, "INCR n"), Ok(expected), "one copy is enough");
    }
    // A write gets no marker of its own while a periodic one is under way.
    wait::until("a marker travels behind a write", || {
        query::<u64>(&mut writer, "INCR other").expect("one copy is enough");
        let clients: String = query_redis(&hive, before.master, "CLIENT LIST");
        let has_marker = |it: &str| it.contains("publish ") && !it.contains("redis-hive-marker");
        if clients.lines().any(has_marker) { Ok(()) } else { Err(clients) }
    });
    query::<()>(&mut writer, "ACL SETUSER app on nopass ~* +@all").expect("a new user");
    let blocked = send_raw(hive.write_addr(before.leader), "BLPOP queue 0\r\n");
    hive.freeze(replicas[1], NodePart::Redis);
    let mut pending = vec![("BLPOP".to_owned(), blocked)];
    for requests in forms_of_a_write() {
        for host in [before.leader, replicas[0]] {
            pending.push((format!("{requests:.60}"), send_raw(hive.write_addr(host), &requests)));
        }
    }
    query_redis::<()>(&hive, before.master, "RPUSH queue job");
    for (client, command) in [(&mut writer, "INCR n"), (&mut reader, "GET n")] {
        let error = query::<u64>(client, command).expect_err("no replica has the value");
        assert_eq!(error.code(), Some("UNCONFIRMED"), "{command}: {error}");
    }
    for (requests, replies) in pending {
        // Only `AUTH` and `MULTI` may be answered with `OK`, because every write here returns data.
        let mut lines = replies.lines().map(|line| line.expect("a reply"));
        let result = lines.find(|line| !matches!(line.as_str(), "+OK" | "+QUEUED"));
        assert!(
            result.as_ref().is_some_and(|it| it.starts_with("-UNCONFIRMED")),
            "{requests}: {result:?}"
        );
    }
    query::<()>(&mut reader, "PING").expect("a command that shows no data is answered");
    replicas.into_iter().for_each(|host| hive.thaw(host, NodePart::Redis));
    // Both connections continue, and the unconfirmed write was executed once.
    assert_eq!(wait::until("reads are confirmed", || query::<u64>(&mut reader, "GET n")), 50);
    assert_eq!(wait::until("writes are confirmed", || query::<u64>(&mut writer, "INCR n")), 51);
}

/// The replicas lack a command, as older versions do. They skip it, and advance their offsets.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_replica_that_skips_a_write_is_not_in_sync_without_a_new_copy() {
    let flags = [QUORUM_FLAGS[0], QUORUM_FLAGS[1], MEMBERS_FLAG, "--sync-replicas=1"];
    let Some(mut hive) = Hive::with_flags(0, &flags) else { return };
    hive.start_with(1, &["--member-name=n1"], &[]);
    for host in [2, 3] {
        let flags = [&format!("--member-name=n{host}"), "--priority=0"];
        hive.start_with(host, &flags, &["--rename-command", "APPEND", "NOT-APPEND"]);
    }
    wait::within("node 1 is the master", LONG_TIMEOUT, || {
        hive.agreement(&[1, 2, 3]).is_some_and(|agreed| agreed.master == 1)
    });
    wait_for_sync_state(&hive, &[1], SyncState::in_force(2, 1));
    let mut client = open(&hive, hive.write_addr(1));
    let copies = |hive: &Hive| {
        [2, 3].map(|host| get(hive, hive.redis_addr(host), "text").unwrap_or_default())
    };
    // The first time, each replica gets a full sync at once.
    assert_eq!(query(&mut client, "APPEND text a"), Ok(1));
    assert!(copies(&hive).contains(&Some("a".to_owned())), "no replica has a confirmed write");
    wait::within("both replicas have a new copy", LONG_TIMEOUT, || {
        copies(&hive) == ["a", "a"].map(|it| Some(it.to_owned()))
    });
    hive.wait_until_stable_for(LONG_TIMEOUT);

    let writer = thread::spawn(move || query::<u64>(&mut client, "APPEND text b"));
    for host in [2, 3] {
        wait_for_problem(&hive, host, Code::CopySkips, "");
        wait::until("the copy is not in sync", || !hive.is_in_sync(host));
    }
    wait_for_status(&hive, 1, "the leader knows it", |status| {
        status.peers.iter().all(|peer| peer.redis.as_ref().is_some_and(|it| !it.current))
    });
    assert_text("switchover_without_a_copy", refusal(cli_command(&hive, 1, &["switchover"])));
    assert!(!writer.is_finished(), "a write was confirmed that no replica has");
    // The two copies still have every confirmed write.
    hive.kill(1, NodePart::Both);
    assert!(writer.join().expect("no panic").is_err());
    // A copy counts as lost for a while after a full sync, so the election may need all members.
    // The master returns empty.
    hive.restart(1, NodePart::Both);
    let after = hive.wait_until_stable_for(LONG_TIMEOUT);
    put_with_retry(&hive, after.leader, "after", "written");
    assert_eq!(copies(&hive), ["a", "a"].map(|it| Some(it.to_owned())));
}

/// Replies are waiting for their confirmation when the switchover begins.
#[test]
#[ignore = "a part of `tests/run all`"]
fn switchovers_lose_nothing_and_move_all_clients() {
    for mode in ["session", "shared"] {
        let Some((mut hive, _)) = start_members(1, &["--sync-reads=on", "--pool-mode", mode])
        else {
            return;
        };
        let app_proxy = AppProxyProcess::start(&hive, &["--pool-mode", mode]);
        let options = WriterOptions::for_hive(&hive, &[app_proxy.addr]);
        for round in 0..2 {
            let before = hive.wait_until_stable();
            wait_for_sync_state(&hive, &[1, 2, 3], SyncState::in_force(2, 1));
            let groups = [
                WriterGroup::start(&hive, &format!("node:{round}"), &[1, 2, 3], 6),
                WriterGroup::spawn(&format!("app:{round}"), &options, 2),
            ];
            // A confirmed write passes through up to six processes, so it can take a second on a
            // busy machine. The second write of each client has begun after the call.
            let wait_for_all_clients = || groups.iter().for_each(|group| group.wait_for(2));
            wait_for_all_clients();
            let after = switch_over(&mut hive, before);
            wait_for_all_clients();
            let [at_nodes, at_proxy] = groups.map(WriterGroup::stop);
            for written in [at_nodes, at_proxy] {
                assert_all_have_keys(&mut hive, after.leader, &written.acked);
                written.assert_no_errors();
            }
        }
    }
}

/// The epoch, which must never go back, is stored in the Redis servers.
#[test]
fn sidecars_that_all_restart_forget_nothing() {
    let Some((mut hive, before)) = start_members(1, &[]) else { return };
    put_with_retry(&hive, before.leader, "before", "yes");
    (1..=3).for_each(|host| hive.kill(host, NodePart::Sidecar));
    (1..=3).for_each(|host| hive.restart(host, NodePart::Sidecar));
    let after = hive.wait_until_stable_for(LONG_TIMEOUT);
    assert!(after.epoch > before.epoch, "{before:?} became {after:?}");
    put_with_retry(&hive, after.leader, "after", "yes");
    assert_all_have_keys(&mut hive, after.leader, &["before".to_owned(), "after".to_owned()]);
}

/// With `--sync-mode preferred`, a stopping node declares its copy as lost. A killed node cannot.
#[test]
#[ignore = "a part of `tests/run all`"]
fn a_copy_that_was_declared_lost_is_not_waited_for() {
    let flags = ["--sync-mode=preferred", SHORT_HOLD_TIMEOUT_FLAG];
    let Some((mut hive, before)) = start_members(2, &flags) else { return };
    let [stopped, killed] = all_but(before.master);
    let mut client = open(&hive, hive.write_addr(before.leader));
    let mut increment = || query::<u64>(&mut client, "INCR n");
    assert_eq!(increment(), Ok(1));
    hive.stop_gracefully(stopped, NodePart::Both);
    wait_for_sync_state(&hive, &[before.leader], SyncState::in_force(1, 1));
    let value = wait::until("one copy confirms writes", &mut increment);
    assert_eq!(increment(), Ok(value + 1));
    // The leader loses its lease too, so the error depends on how soon the write arrives.
    hive.kill(killed, NodePart::Both);
    let error = increment().expect_err("a write was acknowledged without a copy");
    assert!(DOCUMENTED_ERRORS.contains(&error.code().unwrap_or("closed")), "{error}");
}

/// The errors that `docs/reference/sessions.md` lists for writes, and the end of a connection with its node.
const DOCUMENTED_ERRORS: [&str; 4] = ["MASTERDOWN", "NOREPLICAS", "UNCONFIRMED", "closed"];
/// `--sync-replicas` at the start, and after each rollout.
const SYNC_REPLICAS_STEPS: [u32; 4] = [1, 2, 0, 1];

/// Rollouts replace one pod after the other, while clients write through every node.
#[test]
#[ignore = "a part of `tests/run all`"]
fn the_number_of_copies_changes_while_clients_write() {
    let Some(mut set) = StatefulSet::start() else { return };
    for sync_replicas in SYNC_REPLICAS_STEPS.into_iter().skip(1) {
        set.roll_out(sync_replicas);
        set.assert_copies_are_required();
        if sync_replicas > 0 {
            set.kill_master();
        }
    }
    let StatefulSet { mut hive, writers, .. } = set;
    let (setters, counters) = writers.into_iter().map(|[set, incr]| (set, incr)).unzip();
    let (written, counted) = (WriterGroup(setters).stop(), WriterGroup(counters).stop());
    let leader = hive.wait_until_stable().leader;
    assert_all_have_keys(&mut hive, leader, &written.acked);
    let distinct: BTreeSet<&String> = counted.acked.iter().collect();
    assert_eq!(distinct.len(), counted.acked.len(), "INCR returned a result twice");
    for error in written.errors.iter().chain(&counted.errors) {
        assert!(DOCUMENTED_ERRORS.contains(&error.kind.as_str()), "{error:?}");
    }
}

/// Three members that are replaced as a StatefulSet replaces its pods.
struct StatefulSet {
    hive: Hive,
    /// The `host` of a new pod is its predecessor's `host` plus 10.
    hosts: [u8; 3],
    sync_replicas: u32,
    /// For each pod and its successors, a client that sets keys and a client that increments.
    writers: [[Writer; 2]; 3],
}

impl StatefulSet {
    fn start() -> Option<StatefulSet> {
        let (hosts, sync_replicas) = ([1, 2, 3], SYNC_REPLICAS_STEPS[0]);
        let (hive, _) = start_members(sync_replicas, &[SHORT_HOLD_TIMEOUT_FLAG])?;
        let writers = hosts.map(|first: u8| {
            let successors = (first..).step_by(10).take(SYNC_REPLICAS_STEPS.len());
            let addrs: Vec<_> = successors.map(|host| hive.write_addr(host)).collect();
            let write_interval = Duration::from_millis(5);
            let set = WriterOptions { write_interval, ..WriterOptions::for_hive(&hive, &addrs) };
            let incr = WriterOptions { command: WriteCommand::Incr, ..set.clone() };
            [
                Writer::start_with(&format!("through{first}"), set),
                Writer::start_with("counter", incr),
            ]
        });
        Some(StatefulSet { hive, hosts, sync_replicas, writers })
    }

    /// Waits until the clients of these pods have written again.
    #[track_caller]
    fn wait_for_writes(&self, hosts: &[u8]) {
        for host in hosts {
            wait_for_writes(&self.writers[usize::from(host % 10 - 1)], 10);
        }
    }

    /// Replaces the pods by ones with this setting, the last pod first. While the settings differ,
    /// the larger one applies, but only if no pod has 0.
    #[track_caller]
    fn roll_out(&mut self, sync_replicas: u32) {
        let mixed = match self.sync_replicas.min(sync_replicas) {
            0 => SyncState::Pending,
            _ => SyncState::in_force(2, self.sync_replicas.max(sync_replicas)),
        };
        for index in [2, 1, 0] {
            self.hive.delete_pod(self.hosts[index]);
            self.hosts[index] += 10;
            start_member(&mut self.hive, self.hosts[index], sync_replicas);
            self.hive.wait_until_stable_for(LONG_TIMEOUT);
            let (old_hosts, new_hosts) = self.hosts.split_at(index);
            if !old_hosts.is_empty() {
                for (hosts, own) in [(old_hosts, self.sync_replicas), (new_hosts, sync_replicas)] {
                    wait_for_sync_state(
                        &self.hive,
                        hosts,
                        if own > 0 { mixed } else { SyncState::Off },
                    );
                }
            }
            self.wait_for_writes(&self.hosts);
        }
        self.sync_replicas = sync_replicas;
        wait_for_sync_state(&self.hive, &self.hosts, SyncState::in_force(2, sync_replicas));
    }

    /// With one replica fewer than the setting, no write is acknowledged. With the setting 0, a
    /// write needs no replica.
    #[track_caller]
    fn assert_copies_are_required(&mut self) {
        let agreed = self.hive.wait_until_stable();
        let replicas = self.hosts.into_iter().filter(|host| *host != agreed.master);
        let frozen: Vec<u8> = replicas.take(3 - self.sync_replicas as usize).collect();
        frozen.iter().for_each(|host| self.hive.freeze(*host, NodePart::Redis));
        let written = put(&self.hive, self.hive.write_addr(agreed.leader), "alone", "yes");
        assert_eq!(written.is_ok(), self.sync_replicas == 0, "{frozen:?} are frozen: {written:?}");
        frozen.iter().for_each(|host| self.hive.thaw(*host, NodePart::Redis));
    }

    /// The master's pod dies, and returns empty.
    #[track_caller]
    fn kill_master(&mut self) {
        let master = self.hive.wait_until_stable().master;
        self.hive.kill(master, NodePart::Both);
        assert_ne!(self.hive.wait_until_stable_for(LONG_TIMEOUT).master, master);
        let others = self.hive.running_hosts();
        wait_for_sync_state(&self.hive, &others, SyncState::in_force(1, self.sync_replicas));
        if self.sync_replicas < 2 {
            self.wait_for_writes(&others);
        }
        self.hive.restart(master, NodePart::Both);
        self.hive.wait_until_stable_for(LONG_TIMEOUT);
        wait_for_sync_state(&self.hive, &self.hosts, SyncState::in_force(2, self.sync_replicas));
        self.wait_for_writes(&self.hosts);
    }
}
