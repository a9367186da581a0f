//! A full resync that can never end: its failing is seen on both sides, and the master's hive mends
//! what makes it fail.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use hive_election::{RedisOrder, RedisView, Target};
use hive_redis::Facts;

use super::servers;
use super::support::room::{Room, soon};
use super::support::servers::{Server, boot_flags, send};

/// Ends a writer when dropped, also by a test that fails.
struct Writer {
    stop: Arc<AtomicBool>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl Writer {
    /// Overwrites a few keys at some 4 MB a second.
    fn at(server: &Server) -> Writer {
        let stop = Arc::new(AtomicBool::new(false));
        let (stopped, mut client) = (stop.clone(), server.client());
        let value = "x".repeat(20_000);
        let thread = std::thread::spawn(move || {
            for number in (0..50).cycle() {
                let written = send(&mut client, &["SET", &format!("hot{number}"), &value]);
                if stopped.load(Ordering::Relaxed) || written.is_err() {
                    return;
                }
                std::thread::sleep(Duration::from_millis(4));
            }
        });
        Writer { stop, thread: Some(thread) }
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        let _ = self.thread.take().map(std::thread::JoinHandle::join);
    }
}

fn full_syncs(server: &Server) -> u32 {
    server.field("sync_full").parse().expect("a number")
}

async fn has_problem(room: &Room, words: &'static str) -> Facts {
    room.facts(words, |it| it.problems.iter().any(|it| it.contains(words))).await
}

// Not on 8.2: its replicas take the stream while they load, so this limit does not end a resync.

#[tokio::test]
async fn redis_6_2_is_mended() {
    a_resync_that_can_never_end_is_explained_and_mended("redis-6.2").await;
}

#[tokio::test]
async fn redis_system_is_mended() {
    a_resync_that_can_never_end_is_explained_and_mended("redis-system").await;
}

#[tokio::test]
async fn valkey_9_1_is_mended() {
    a_resync_that_can_never_end_is_explained_and_mended("valkey-9.1").await;
}

async fn a_resync_that_can_never_end_is_explained_and_mended(name: &str) {
    let Some(binary) = servers::binary(name) else { return };
    let (master, replica) = (Server::master(&binary), Server::fenced(&binary));
    master.ask(&["CONFIG", "SET", "rdbcompression", "no"]);
    master.ask(&["CONFIG", "SET", "repl-backlog-size", "16384"]);
    master.ask(&["CONFIG", "SET", "client-output-buffer-limit", "replica 1mb 1mb 1"]);
    let big = "x".repeat(20_000);
    let mut client = master.client();
    for key in 0..500 {
        send(&mut client, &["SET", &format!("key{key}"), &big]).expect("a master takes it");
    }
    // Microseconds a key: a second for all of them.
    replica.ask(&["CONFIG", "SET", "key-load-delay", "2000"]);
    let writer = Writer::at(&master);
    let mut own = Room::at(replica.addr);
    own.up("the replica", |_| true).await;
    replica.ask(&["REPLICAOF", &master.addr.ip.to_string(), "6379"]);

    // No sidecar raises the settings of the master: the copy fails again and again, until the replica pauses.
    let facts = has_problem(&own, "The local Redis began a full resync").await;
    assert!(facts.problems.iter().any(|it| it.contains("its master's client-output")));
    assert!(facts.changed.is_empty(), "{name}: nothing here mends it: {facts:?}");
    has_problem(&own, "next attempt after 1 min").await;
    soon("it pauses", || replica.passport().parked().then_some(())).await;

    drop(own);
    let (room, own) = (Room::at(master.addr), Room::at(replica.addr));
    replica.ask(&["REPLICAOF", &master.addr.ip.to_string(), "6379"]);
    let mended = async {
        let facts = has_problem(&room, "began a full resync 2 times").await;
        let text = format!("{:?}", facts.problems);
        assert!(text.contains("client-output-buffer-limit replica (1048576 1048576 1)"), "{text}");
        let raised = "client-output-buffer-limit replica: 1048576 1048576 1 -> 268435456";
        assert!(facts.changed.iter().any(|it| it.starts_with(raised)), "{name}: {facts:?}");
        soon("the link is up", || replica.passport().link_up.then_some(())).await;
        let synced = full_syncs(&master);
        // Both forget what was wrong once the link has stood for a while.
        own.facts("the end of it", |it| it.problems.is_empty()).await;
        room.facts("the end of it", |it| it.problems.is_empty()).await;
        assert_eq!(full_syncs(&master), synced, "{name}");
    };
    tokio::select! {
        () = mended => {}
        () = never_rests(&replica, &master) => {}
    }
    drop(writer);
    replica.await_copy_of(&master);
}

/// The master's node does not see an attempt that fails between two heartbeats. So the replica may fail so often before the
/// settings are raised that its own node lets it pause for a minute. Here it tries again at once.
async fn never_rests(replica: &Server, master: &Server) {
    loop {
        tokio::time::sleep(Duration::from_millis(500)).await;
        if replica.passport().parked() {
            replica.ask(&["REPLICAOF", &master.addr.ip.to_string(), "6379"]);
        }
    }
}

/// An older Redis throws away what it has, fails to load the copy of a newer one, and asks again at once.
#[tokio::test]
async fn a_copy_that_cannot_be_loaded_is_named_and_rarely_asked_for() {
    let (Some(newer), Some(older)) = (servers::binary("redis-8.8"), servers::binary("redis-6.2"))
    else {
        return;
    };
    let (master, replica) = (Server::master(&newer), Server::fenced(&older));
    master.ask(&["SET", "key", "value"]);
    let (room, mut own) = (Room::at(master.addr), Room::at(replica.addr));
    let run_id = own.up("the replica", |_| true).await.run_id;
    own.redis.order(1, Target::Own, run_id, RedisOrder::Follow(master.addr));
    own.done(1).await.expect("it tries");
    let words = "Redis 6.2.6 cannot load a copy of Redis 8.8.0";
    has_problem(&own, words).await;
    let before = full_syncs(&master);
    own.redis.order(2, Target::Own, run_id, RedisOrder::Follow(master.addr));
    own.done(2).await.expect_err("not so soon");
    let facts = has_problem(&own, words).await;
    assert!(facts.changed.is_empty(), "no buffer is to blame: {facts:?}");
    let facts = room.facts("the master", |it| it.run_id.is_some()).await;
    assert!(facts.changed.is_empty(), "no buffer is to blame: {facts:?}");
    assert!(full_syncs(&master) <= before + 1, "one may have been on its way");
    assert!(replica.passport().parked());

    // Another master is another matter.
    let fit = Server::master(&older);
    own.redis.order(3, Target::Own, run_id, RedisOrder::Follow(fit.addr));
    own.done(3).await.expect("it follows");
    own.up("the link is up", |it| it.link_up).await;
    own.facts("the end of it", |it| it.problems.is_empty()).await;
}

/// The master has a key in a database that the replica lacks, which ends a Redis like a key of a missing module.
#[tokio::test]
async fn a_replica_that_ends_while_it_loads_its_copy_is_named_and_no_buffer_is_raised() {
    let Some(binary) = servers::binary("redis-system") else { return };
    let more = [&boot_flags(&binary)[..], &["--databases", "32"]].concat();
    let (master, mut replica) = (Server::start(&binary, &more), Server::fenced(&binary));
    master.ask(&["REPLICAOF", "NO", "ONE"]);
    let mut client = master.client();
    send(&mut client, &["SELECT", "20"]).expect("a database");
    for key in 0..200 {
        send(&mut client, &["SET", &format!("key{key}"), "value"]).expect("a master takes it");
    }
    // Microseconds a key: long enough for the master's node to see the replica.
    master.ask(&["CONFIG", "SET", "rdb-key-save-delay", "5000"]);
    let (room, mut own) = (Room::at(master.addr), Room::at(replica.addr));
    for order in 1..=2 {
        let run_id = own.up("the replica", |it| it.parked()).await.run_id;
        // All loopback connections come from one address.
        replica.ask(&["CONFIG", "SET", "replica-announce-ip", &replica.addr.ip.to_string()]);
        own.redis.order(order, Target::Own, run_id, RedisOrder::Follow(master.addr));
        own.view(RedisView::Gone).await;
        own.clear();
        // It has ended by itself. Kubernetes starts a container again after a while.
        tokio::time::sleep(Duration::from_secs(2)).await;
        replica.kill();
        replica.revive();
    }
    has_problem(&own, "The local Redis ends each time").await;
    let name = format!("The replica {} ends each time", replica.addr);
    let facts = room.facts(&name, |it| it.problems.iter().any(|it| it.contains(&name))).await;
    assert!(!facts.changed.iter().any(|it| it.contains("limit")), "{facts:?}");

    master.ask(&["FLUSHALL"]);
    let run_id = own.up("the replica", |it| it.parked()).await.run_id;
    own.redis.order(3, Target::Own, run_id, RedisOrder::Follow(master.addr));
    own.facts("the end of it", |it| it.problems.is_empty()).await;
}

/// A resync that succeeds at the first try changes nothing and is no problem.
#[tokio::test]
async fn a_resync_that_ends_is_no_problem() {
    for (name, binary) in servers::all() {
        let (master, replica) = (Server::master(&binary), Server::fenced(&binary));
        servers::make_a_copy_slow(&master, &replica);
        let (mut room, mut own) = (Room::at(master.addr), Room::at(replica.addr));
        own.up("the replica", |_| true).await;
        room.facts("the master", |it| it.run_id.is_some()).await;
        replica.ask(&["REPLICAOF", &master.addr.ip.to_string(), "6379"]);
        own.up("a load", |it| it.loading).await;
        own.up("the link", |it| it.link_up).await;
        room.clear();
        room.up("the replica is fed", |it| it.replicas == 1).await;
        for facts in [room.redis.facts(), own.redis.facts()] {
            let facts = facts.borrow();
            assert_eq!(facts.problems, [""; 0], "{name}");
            assert!(!facts.changed.iter().any(|it| it.contains("limit")), "{name}: {facts:?}");
        }
    }
}

/// A replica that never completes its copy, whatever the reason, does not take the memory of the master's data.
#[tokio::test]
async fn a_master_keeps_room_for_its_data_while_a_replica_fails() {
    let Some(binary) = servers::binary("redis-system") else { return };
    let (master, replica) = (Server::master(&binary), Server::fenced(&binary));
    let value = "x".repeat(20_000);
    let mut client = master.client();
    let mut write = |number: u32| {
        send(&mut client, &["SET", &format!("key{}", number % 20), &value])
            .unwrap_or_else(|error| panic!("write {number}: {error}"));
    };
    (0..20).for_each(&mut write);
    let used: u64 = master.field("used_memory").parse().expect("a number");
    master.ask(&["CONFIG", "SET", "maxmemory", &(used + 12_000_000).to_string()]);
    // Microseconds a key: 20 s for all of them.
    master.ask(&["CONFIG", "SET", "rdb-key-save-delay", "1000000"]);
    let mut room = Room::at(master.addr);
    for _ in 0..3 {
        replica.ask(&["REPLICAOF", &master.addr.ip.to_string(), "6379"]);
        room.up("the replica is there", |it| it.replicas == 1).await;
        // If the master closed the connection, the replica could be back before anybody sees that it was gone, or notice
        // nothing until the process that writes the copy has ended.
        replica.ask(&["REPLICAOF", "127.0.0.1", "1"]);
        room.up("it is gone", |it| it.replicas == 0).await;
    }
    room.facts("a larger backlog", |it| it.changed.iter().any(|it| it.contains("backlog-size")))
        .await;
    drop(replica);
    // 30 MB: the backlog is full.
    (0..1500).for_each(write);
}
