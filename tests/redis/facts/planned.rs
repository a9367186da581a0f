//! What a planned change (ELECTION 6) rests on: paused writes, a demotion before the promotion, and
//! the way back from it.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::{Duration, Instant};

use hive_test_support::client::ClientConfig;
use hive_test_support::redis_server::{RedisServer, send};
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;
use hive_test_support::writer::{Reconnect, Writer, WriterGroup, WriterOptions};

use super::master_with_keys;

const PROMOTE: [&str; 3] = ["REPLICAOF", "NO", "ONE"];
/// Demoted so, it replicates nothing: it never meets a successor that is behind (see below).
const DETACH: [&str; 3] = ["REPLICAOF", "127.0.0.1", "1"];

/// Clients that write at once.
const WRITERS: usize = 5;

/// Starts clients that write as fast as they can, each until its first error.
fn start_writers(server: &RedisServer) -> WriterGroup {
    let options = WriterOptions {
        client: ClientConfig::default().with_timeout(TIMEOUT),
        reconnect: Reconnect::Never,
        write_interval: Duration::ZERO,
        ..WriterOptions::new(&[(server.addr.ip, server.addr.port).into()])
    };
    let writers = WriterGroup::spawn("w", &options, WRITERS);
    writers.wait_for(1);
    writers
}

/// A master with two replicas that have all it has, and which tells them often that it lives.
fn master_and_two_replicas(binary: &Path) -> [RedisServer; 3] {
    let master = master_with_keys(binary);
    // On 6.2 a PING in the wrong millisecond is a reason to go back (see below), so not there.
    if !binary.ends_with("redis-6.2") {
        ping_often(&master);
    }
    let replicas = [RedisServer::fenced(binary), RedisServer::fenced(binary)];
    for replica in &replicas {
        replica.follow(&master);
        replica.wait_for_sync_with(&master);
    }
    let [b, c] = replicas;
    [master, b, c]
}

fn ping_often(master: &RedisServer) {
    master.query(&["CONFIG", "SET", "repl-ping-replica-period", "1"]);
}

fn full_syncs(servers: &[RedisServer]) -> Vec<String> {
    servers.iter().map(|it| it.info_field("sync_full")).collect()
}

fn replicate_from(server: &RedisServer, master: &RedisServer) {
    server.query(&["REPLICAOF", &master.addr.ip.to_string(), &master.addr.port.to_string()]);
}

fn key_count(server: &RedisServer) -> u64 {
    server.replication_info().keys
}

/// Waits until this server has more keys than that.
fn await_writes(server: &RedisServer, more_than: u64) {
    wait::until("the writers write", || key_count(server) > more_than);
}

/// How many clients wait for the end of a pause.
fn paused_client_count(master: &RedisServer) -> usize {
    let redis::Value::BulkString(list) = master.query(&["CLIENT", "LIST"]) else { return 0 };
    let list = String::from_utf8_lossy(&list).into_owned();
    list.lines().filter(|line| line.contains(" flags=b ")).count()
}

/// Pauses the master, waits until the successor has what it has, and demotes the master.
fn pause_and_demote(master: &RedisServer, successor: &RedisServer, ms: &str) {
    master.query(&["CLIENT", "PAUSE", ms, "WRITE"]);
    // A write that arrives after the demotion is not held: it gets -READONLY at once.
    wait::until("all writers wait", || paused_client_count(master) == WRITERS);
    let paused_at = master.replication_info().offset;
    wait::until("the successor is near", || successor.replication_info().offset >= paused_at);
    master.query(&DETACH);
    // A PING of the master may have come in between: it is what is read now that counts.
    let last = master.replication_info().offset;
    wait::until("the successor has it", || successor.replication_info().offset >= last);
}

pub fn a_pause_holds_writes_and_neither_info_nor_replication(binary: &Path) {
    let [master, replica, _other] = master_and_two_replicas(binary);
    ping_often(&master);
    replica.freeze();
    let mut client = master.client();
    for key in 0..2_000 {
        send(&mut client, &["SET", &format!("behind{key}"), "value"]).expect("it is taken");
    }
    master.query(&["CLIENT", "PAUSE", "60000", "WRITE"]);
    let sent_at = Instant::now();
    let paused_at = master.replication_info();
    assert!(sent_at.elapsed() < Duration::from_secs(1), "{:?}", sent_at.elapsed());
    let writer = std::thread::spawn(move || send(&mut client, &["SET", "held", "value"]).is_ok());
    replica.thaw();
    wait::until("it has what was written before the pause", || {
        replica.replication_info().offset >= paused_at.offset
    });
    assert_eq!(replica.replication_info().keys, paused_at.keys);
    wait::until("the pause does not keep a PING out of the stream", || {
        master.replication_info().offset > paused_at.offset
    });
    assert_eq!(master.replication_info().keys, paused_at.keys, "the write waits");
    assert!(!writer.is_finished());
    master.query(&["CLIENT", "UNPAUSE"]);
    assert!(writer.join().expect("the writer ended"));
}

/// ELECTION 6, step 3 and 4: demote first, promote second.
pub fn a_planned_change_loses_nothing_and_every_resync_is_partial(binary: &Path) {
    let servers = master_and_two_replicas(binary);
    let [a, b, c] = &servers;
    let before = full_syncs(&servers);
    let writers = start_writers(a);
    await_writes(a, key_count(a) + 200);

    pause_and_demote(a, b, "60000");
    b.query(&PROMOTE);
    replicate_from(c, b);
    send(&mut b.client(), &["SET", "new", "value"]).expect("it takes writes");
    c.wait_for_sync_with(b);
    a.follow(b);
    // The pause holds the stream of the new master too: it has to be ended. (6.2 counts the first
    // command that waits as received, so its offset does not show this.)
    assert_eq!(a.query(&["GET", "new"]), redis::Value::Nil);
    a.query(&["CLIENT", "UNPAUSE"]);
    a.wait_for_sync_with(b);

    let outcomes = writers.stop_each();
    for outcome in &outcomes {
        assert_eq!(
            outcome.errors_by_kind().get("READONLY"),
            Some(&1),
            "who waited there is told so"
        );
    }
    let keys: BTreeSet<&String> = outcomes.iter().flat_map(|it| &it.acked).collect();
    assert!(keys.len() > 200);
    for server in [a, b, c] {
        let mut client = server.client();
        for key in &keys {
            let found = send(&mut client, &["GET", key]).expect("it answers");
            assert_ne!(found, redis::Value::Nil, "{key} was acknowledged");
        }
    }
    assert_eq!(full_syncs(&servers), before);
}

/// The undoing of step 3: the writers that waited go on without an error.
pub fn the_way_back_from_a_demotion_costs_nobody_anything(binary: &Path) {
    let servers = master_and_two_replicas(binary);
    let [a, b, c] = &servers;
    let before = full_syncs(&servers);
    let writers = start_writers(a);
    await_writes(a, key_count(a) + 200);

    pause_and_demote(a, b, "60000");
    a.query(&PROMOTE);
    a.query(&["CLIENT", "UNPAUSE"]);

    await_writes(a, key_count(a) + 200);
    let outcomes = writers.stop_each();
    assert!(outcomes.iter().all(|it| it.errors.is_empty()), "nobody got an error");
    for replica in [b, c] {
        wait::until("the link is up again", || replica.replication_info().link_up);
        replica.wait_for_sync_with(a);
        assert_eq!(key_count(replica), key_count(a));
    }
    assert_eq!(full_syncs(&servers), before);
}

/// A pause that nobody ends: its end is the end of the wait.
pub fn a_pause_ends_by_itself_and_waiting_writers_learn_of_the_demotion(binary: &Path) {
    let [a, b, _c] = master_and_two_replicas(binary);
    let writers = start_writers(&a);
    await_writes(&a, key_count(&a) + 200);
    pause_and_demote(&a, &b, "1500");
    assert!(!writers.0.iter().any(Writer::has_ended), "the demotion alone tells nobody");
    wait::until("every writer has its error", || writers.0.iter().all(Writer::has_ended));
    for outcome in writers.stop_each() {
        assert_eq!(outcome.errors_by_kind().get("READONLY"), Some(&1));
    }
}

/// Lets the replica stand still while 20 MB are written: more than the kernel takes for it.
fn fall_behind(master: &RedisServer, replica: &RedisServer) {
    replica.freeze();
    let mut client = master.client();
    let value = "x".repeat(100_000);
    for key in 0..200 {
        send(&mut client, &["SET", &format!("behind{key}"), &value]).expect("a master takes it");
    }
}

/// Where the versions differ: whether a parked master goes on feeding its replicas. In all of them it
/// keeps what it has.
pub fn a_detached_master_feeds_its_replicas_from_7_0_on(binary: &Path) {
    let [a, b, _c] = master_and_two_replicas(binary);
    fall_behind(&a, &b);
    a.query(&DETACH);
    let (last, fed) = (a.replication_info(), a.replication_info().replicas);
    b.thaw();
    if binary.ends_with("redis-6.2") {
        assert_eq!(fed, 0, "6.2 disconnects them: what they lack then, they never get");
        wait::until("its link is down", || !b.replication_info().link_up);
        assert!(b.replication_info().offset < last.offset);
    } else {
        assert_eq!(fed, 2);
        wait::until("it has the rest", || b.replication_info().offset >= last.offset);
        assert_eq!(b.replication_info().keys, last.keys);
    }
    assert_eq!((a.replication_info().offset, a.replication_info().keys), (last.offset, last.keys));
}

/// Why the old master is parked first and follows only when its successor has everything: pointed at
/// one that is behind, it takes a whole copy from it, and its own newer writes are gone. Seen on all
/// servers; on 6.2 and Valkey it depends on who is faster, so it is asserted on the others.
pub fn a_master_pointed_at_a_successor_that_is_behind_loses_its_writes(binary: &Path) {
    if binary.ends_with("redis-6.2") || binary.ends_with("valkey-9.1") {
        return;
    }
    let [a, b, _c] = master_and_two_replicas(binary);
    let before = b.info_field("sync_full");
    fall_behind(&a, &b);
    a.query(&["CLIENT", "PAUSE", "60000", "WRITE"]);
    let written = a.replication_info().keys;
    replicate_from(&a, &b);
    b.thaw();
    wait::until("it took a whole copy of what is behind", || {
        a.try_query(&["PING"]).is_ok() && a.replication_info().keys < written
    });
    assert_ne!(b.info_field("sync_full"), before);
}

/// A shorter pause does not shorten a longer one; only its end is moved forward.
pub fn a_shorter_pause_does_not_shorten_a_longer_one(binary: &Path) {
    let server = master_with_keys(binary);
    server.query(&["CLIENT", "PAUSE", "60000", "WRITE"]);
    server.query(&["CLIENT", "PAUSE", "1", "WRITE"]);
    let mut client = server.client();
    client.set_read_timeout(Some(Duration::from_millis(300))).expect("a timeout");
    send(&mut client, &["SET", "held", "value"]).expect_err("it waits");
    server.query(&["CLIENT", "UNPAUSE"]);
    server.query(&["SET", "free", "value"]);
}
