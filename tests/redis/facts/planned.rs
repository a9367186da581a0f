//! What a planned change (ELECTION 6) rests on: paused writes, a demotion before the promotion, and
//! the way back from it.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use super::full_master;
use crate::facts::support::servers::{Server, eventually, send};

const PROMOTE: [&str; 3] = ["REPLICAOF", "NO", "ONE"];
/// Demoted so, it replicates nothing: it never meets a successor that is behind (see below).
const PARK: [&str; 3] = ["REPLICAOF", "127.0.0.1", "1"];

/// Clients that write at once.
const WRITERS: usize = 5;

/// What one writer was told.
struct Told {
    acknowledged: Vec<String>,
    /// The word of the error that ended it.
    error: Option<String>,
}

/// Clients that write unique keys until one gets an error or all are told to stop.
struct Writers {
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<Told>>,
}

impl Writers {
    fn at(server: &Server) -> Writers {
        let stop = Arc::new(AtomicBool::new(false));
        let threads = (0..WRITERS).map(|writer| {
            let (stop, mut client) = (stop.clone(), server.client());
            std::thread::spawn(move || {
                let mut told = Told { acknowledged: Vec::new(), error: None };
                for number in 0.. {
                    let key = format!("w{writer}-{number}");
                    match send(&mut client, &["SET", &key, "value"]) {
                        Ok(_) => told.acknowledged.push(key),
                        Err(error) => {
                            told.error = Some(error.code().unwrap_or_default().to_owned());
                            break;
                        }
                    }
                    if stop.load(Ordering::Relaxed) {
                        break;
                    }
                }
                told
            })
        });
        let threads = threads.collect();
        Writers { stop, threads }
    }

    fn end(self) -> Vec<Told> {
        self.stop.store(true, Ordering::Relaxed);
        self.threads.into_iter().map(|it| it.join().expect("a writer ended")).collect()
    }
}

/// A master with two replicas that have all it has, and which tells them often that it lives.
fn set_of_three(binary: &Path) -> [Server; 3] {
    let master = full_master(binary);
    // On 6.2 a PING in the wrong millisecond is a reason to go back (see below), so not there.
    if !binary.ends_with("redis-6.2") {
        ping_often(&master);
    }
    let replicas = [Server::fenced(binary), Server::fenced(binary)];
    for replica in &replicas {
        replica.follow(&master);
        replica.await_copy_of(&master);
    }
    let [b, c] = replicas;
    [master, b, c]
}

fn ping_often(master: &Server) {
    master.ask(&["CONFIG", "SET", "repl-ping-replica-period", "1"]);
}

fn full_syncs(servers: &[Server]) -> Vec<String> {
    servers.iter().map(|it| it.field("sync_full")).collect()
}

fn point(server: &Server, at: &Server) {
    server.ask(&["REPLICAOF", &at.addr.ip.to_string(), &at.addr.port.to_string()]);
}

fn written(server: &Server) -> u64 {
    server.passport().keys
}

/// Waits until this server has more keys than that.
fn await_writes(server: &Server, more_than: u64) {
    eventually("the writers write", || (written(server) > more_than).then_some(()));
}

/// How many clients wait for the end of a pause.
fn waiting(master: &Server) -> usize {
    let redis::Value::BulkString(list) = master.ask(&["CLIENT", "LIST"]) else { return 0 };
    let list = String::from_utf8_lossy(&list).into_owned();
    list.lines().filter(|line| line.contains(" flags=b ")).count()
}

/// Pauses the master, waits until the successor has what it has, and demotes the master.
fn pause_and_demote(master: &Server, successor: &Server, ms: &str) {
    master.ask(&["CLIENT", "PAUSE", ms, "WRITE"]);
    // A write that arrives after the demotion is not held: it gets -READONLY at once.
    eventually("all writers wait", || (waiting(master) == WRITERS).then_some(()));
    let paused_at = master.passport().offset;
    eventually("the successor is near", || {
        (successor.passport().offset >= paused_at).then_some(())
    });
    master.ask(&PARK);
    // A PING of the master may have come in between: it is what is read now that counts.
    let last = master.passport().offset;
    eventually("the successor has it", || (successor.passport().offset >= last).then_some(()));
}

pub fn a_pause_holds_writes_and_neither_info_nor_replication(binary: &Path) {
    let [master, replica, _other] = set_of_three(binary);
    ping_often(&master);
    replica.freeze();
    let mut client = master.client();
    for key in 0..2_000 {
        send(&mut client, &["SET", &format!("behind{key}"), "value"]).expect("it is taken");
    }
    master.ask(&["CLIENT", "PAUSE", "60000", "WRITE"]);
    let asked = Instant::now();
    let paused_at = master.passport();
    assert!(asked.elapsed() < Duration::from_secs(1), "{:?}", asked.elapsed());
    let writer = std::thread::spawn(move || send(&mut client, &["SET", "held", "value"]).is_ok());
    replica.thaw();
    eventually("it has what was written before the pause", || {
        (replica.passport().offset >= paused_at.offset).then_some(())
    });
    assert_eq!(replica.passport().keys, paused_at.keys);
    eventually("the pause does not keep a PING out of the stream", || {
        (master.passport().offset > paused_at.offset).then_some(())
    });
    assert_eq!(master.passport().keys, paused_at.keys, "the write waits");
    assert!(!writer.is_finished());
    master.ask(&["CLIENT", "UNPAUSE"]);
    assert!(writer.join().expect("the writer ended"));
}

/// ELECTION 6, step 3 and 4: demote first, promote second.
pub fn a_planned_change_loses_nothing_and_every_resync_is_partial(binary: &Path) {
    let servers = set_of_three(binary);
    let [a, b, c] = &servers;
    let before = full_syncs(&servers);
    let writers = Writers::at(a);
    await_writes(a, written(a) + 200);

    pause_and_demote(a, b, "60000");
    b.ask(&PROMOTE);
    point(c, b);
    send(&mut b.client(), &["SET", "new", "value"]).expect("it takes writes");
    c.await_copy_of(b);
    a.follow(b);
    // The pause holds the stream of the new master too: it has to be ended. (6.2 counts the first
    // command that waits as received, so its offset does not show this.)
    assert_eq!(a.ask(&["GET", "new"]), redis::Value::Nil);
    a.ask(&["CLIENT", "UNPAUSE"]);
    a.await_copy_of(b);

    let told = writers.end();
    for told in &told {
        assert_eq!(told.error.as_deref(), Some("READONLY"), "who waited there is told so");
    }
    let keys: BTreeSet<&String> = told.iter().flat_map(|it| &it.acknowledged).collect();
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
    let servers = set_of_three(binary);
    let [a, b, c] = &servers;
    let before = full_syncs(&servers);
    let writers = Writers::at(a);
    await_writes(a, written(a) + 200);

    pause_and_demote(a, b, "60000");
    a.ask(&PROMOTE);
    a.ask(&["CLIENT", "UNPAUSE"]);

    await_writes(a, written(a) + 200);
    let told = writers.end();
    assert!(told.iter().all(|it| it.error.is_none()), "nobody got an error");
    for replica in [b, c] {
        eventually("the link is up again", || replica.passport().link_up.then_some(()));
        replica.await_copy_of(a);
        assert_eq!(written(replica), written(a));
    }
    assert_eq!(full_syncs(&servers), before);
}

/// A pause that nobody ends: its end is the end of the wait.
pub fn a_pause_ends_by_itself_and_waiting_writers_learn_of_the_demotion(binary: &Path) {
    let [a, b, _c] = set_of_three(binary);
    let writers = Writers::at(&a);
    await_writes(&a, written(&a) + 200);
    pause_and_demote(&a, &b, "1500");
    assert!(
        !writers.threads.iter().any(JoinHandle::is_finished),
        "the demotion alone tells nobody"
    );
    eventually("every writer has its error", || {
        writers.threads.iter().all(JoinHandle::is_finished).then_some(())
    });
    for told in writers.end() {
        assert_eq!(told.error.as_deref(), Some("READONLY"));
    }
}

/// Lets the replica stand still while 20 MB are written: more than the kernel takes for it.
fn fall_behind(master: &Server, replica: &Server) {
    replica.freeze();
    let mut client = master.client();
    let value = "x".repeat(100_000);
    for key in 0..200 {
        send(&mut client, &["SET", &format!("behind{key}"), &value]).expect("a master takes it");
    }
}

/// Where the versions differ: whether a parked master goes on feeding its replicas. In all of them it
/// keeps what it has.
pub fn a_parked_master_feeds_its_replicas_from_7_0_on(binary: &Path) {
    let [a, b, _c] = set_of_three(binary);
    fall_behind(&a, &b);
    a.ask(&PARK);
    let (last, fed) = (a.passport(), a.passport().replicas);
    b.thaw();
    if binary.ends_with("redis-6.2") {
        assert_eq!(fed, 0, "6.2 disconnects them: what they lack then, they never get");
        eventually("its link is down", || (!b.passport().link_up).then_some(()));
        assert!(b.passport().offset < last.offset);
    } else {
        assert_eq!(fed, 2);
        eventually("it has the rest", || (b.passport().offset >= last.offset).then_some(()));
        assert_eq!(b.passport().keys, last.keys);
    }
    assert_eq!((a.passport().offset, a.passport().keys), (last.offset, last.keys));
}

/// Why the old master is parked first and follows only when its successor has everything: pointed at
/// one that is behind, it takes a whole copy from it, and its own newer writes are gone. Seen on all
/// servers; on 6.2 and Valkey it depends on who is faster, so it is asserted on the others.
pub fn a_master_pointed_at_a_successor_that_is_behind_loses_its_writes(binary: &Path) {
    if binary.ends_with("redis-6.2") || binary.ends_with("valkey-9.1") {
        return;
    }
    let [a, b, _c] = set_of_three(binary);
    let before = b.field("sync_full");
    fall_behind(&a, &b);
    a.ask(&["CLIENT", "PAUSE", "60000", "WRITE"]);
    let written = a.passport().keys;
    point(&a, &b);
    b.thaw();
    eventually("it took a whole copy of what is behind", || {
        (a.try_ask(&["PING"]).is_ok() && a.passport().keys < written).then_some(())
    });
    assert_ne!(b.field("sync_full"), before);
}

/// A shorter pause does not shorten a longer one; only its end is moved forward.
pub fn a_shorter_pause_does_not_shorten_a_longer_one(binary: &Path) {
    let server = full_master(binary);
    server.ask(&["CLIENT", "PAUSE", "60000", "WRITE"]);
    server.ask(&["CLIENT", "PAUSE", "1", "WRITE"]);
    let mut client = server.client();
    client.set_read_timeout(Some(Duration::from_millis(300))).expect("a timeout");
    send(&mut client, &["SET", "held", "value"]).expect_err("it waits");
    server.ask(&["CLIENT", "UNPAUSE"]);
    server.ask(&["SET", "free", "value"]);
}
