//! The read endpoint leads to the local Redis while its copy is in sync, and otherwise to the
//! master. A change of the master disconnects no reader. The unit tests in
//! `src/node/read_endpoint.rs` check the exact times.

use std::collections::BTreeSet;
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use std::{io, thread};

use hive_local::nodes::NodePart;
use hive_net::MAX_STRETCH_FACTOR;
use hive_test_support::keys::{get, write_keys};
use hive_test_support::redis_server::info_value;
use hive_test_support::wait;
use redis::{Connection, RedisResult};

use crate::helpers::commands::{pause_failovers, resume_failovers};
use crate::helpers::hive::{
    Hive, LONG_TIMEOUT, QUORUM_FLAGS, SHORT_PEER_TIMEOUT, SHORT_PEER_TIMEOUT_FLAG, all_but,
};
use crate::helpers::problems::{
    read_status, reads_are_local, wait_for_status, wait_until_reads_are_local,
};
use crate::helpers::servers::{first_reply_line, open, query, query_redis};
use crate::helpers::switchover::switch_over;

/// With [`SHORT_PEER_TIMEOUT_FLAG`], a copy is read for this long after it was last in sync.
const SHORT_READ_GRACE: Duration =
    SHORT_PEER_TIMEOUT.saturating_add(Duration::from_secs(MAX_STRETCH_FACTOR as u64));

/// The run id of the Redis that answers on this connection.
fn run_id_of(connection: &mut Connection) -> RedisResult<String> {
    let info: String = query(connection, "INFO server")?;
    Ok(info_value(&info, "run_id").unwrap_or_default().to_owned())
}

/// Waits until a new client of the read endpoint of `host` reaches the Redis of `server_host`, and
/// returns that client.
#[track_caller]
fn wait_for_reader(hive: &Hive, host: u8, server_host: u8) -> Connection {
    wait::until(&format!("readers of node {host} reach the Redis of node {server_host}"), || {
        let mut reader = hive.connect(hive.read_addr(host)).ok()?;
        (run_id_of(&mut reader).ok()? == hive.info_field(server_host, "run_id")?).then_some(reader)
    })
}

fn reader_count(hive: &Hive, host: u8) -> u64 {
    read_status(hive, host).proxy.read.expect("the node has a read endpoint").clients
}

/// How a [`Reader`] has ended: without an error, or with its first error.
type ReaderResult = RedisResult<()>;

/// A thread that reads the key `kept:0` again and again from a node's own Redis, on one connection.
struct Reader {
    stop: Arc<AtomicBool>,
    reads: Arc<AtomicU64>,
    thread: JoinHandle<ReaderResult>,
}

impl Reader {
    #[track_caller]
    fn start(hive: &Hive, host: u8) -> Reader {
        let (stop, reads) = (Arc::<AtomicBool>::default(), Arc::<AtomicU64>::default());
        let (is_stopped, counter) = (Arc::clone(&stop), Arc::clone(&reads));
        let mut connection = wait_for_reader(hive, host, host);
        let thread = thread::spawn(move || {
            while !is_stopped.load(Ordering::Relaxed) {
                // A missing key is an error too, because it is no string.
                query::<String>(&mut connection, "GET kept:0")?;
                counter.fetch_add(1, Ordering::Relaxed);
                thread::sleep(Duration::from_millis(1));
            }
            Ok(())
        });
        Reader { stop, reads, thread }
    }

    /// Waits for `more` further reads, or for an error. Returns whether the reader still runs.
    #[track_caller]
    fn wait_for(&self, more: u64) -> bool {
        let target = self.reads.load(Ordering::Relaxed) + more;
        wait::until("more reads", || {
            self.thread.is_finished() || self.reads.load(Ordering::Relaxed) >= target
        });
        !self.thread.is_finished()
    }

    /// Reads a little longer, and returns the first error with its time.
    fn stop(self) -> ReaderResult {
        self.wait_for(100);
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().expect("no panic")
    }
}

/// Only the node of the master accepts writes there.
#[test]
fn every_node_reads_from_its_own_redis() {
    let Some(mut hive) = Hive::with_nodes(3) else { return };
    let master = hive.wait_until_stable().master;
    for host in 1..=3 {
        let written = query::<()>(&mut wait_for_reader(&hive, host, host), "SET key value");
        let expected_error = (host != master).then_some("READONLY");
        assert_eq!(written.as_ref().err().map(|it| it.code().unwrap_or_default()), expected_error);
        wait_until_reads_are_local(&hive, host);
    }
    let _readers = [(); 5].map(|()| open(&hive, hive.read_addr(1)));
    let _writer = open(&hive, hive.write_addr(1));
    wait::until("the endpoints are counted separately", || {
        reader_count(&hive, 1) == 5 && read_status(&hive, 1).proxy.clients == 1
    });
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn no_reader_is_disconnected_by_switchovers_or_a_failover() {
    let Some(mut hive) = Hive::with_nodes(3) else { return };
    let mut agreed = hive.wait_until_stable();
    write_keys(&hive, 1, "kept", 10, 2);
    let readers = [1, 2, 3].map(|host| Reader::start(&hive, host));
    for _ in 0..4 {
        readers.iter().for_each(|reader| _ = reader.wait_for(100));
        agreed = switch_over(&mut hive, agreed);
    }
    assert_eq!(readers.map(Reader::stop), [Ok(()), Ok(()), Ok(())]);
    assert_eq!(read_through_failover(&mut hive), [Ok(()), Ok(())]);
}

/// The election has to wait for the end of the old lease, and reads of a replica do not.
#[test]
#[ignore = "a part of `tests/run all`"]
fn no_reader_of_a_replica_is_disconnected_by_a_failover_with_a_quorum() {
    let Some(mut hive) = Hive::with_flags(3, &QUORUM_FLAGS) else { return };
    write_keys(&hive, 1, "kept", 10, 2);
    assert_eq!(read_through_failover(&mut hive), [Ok(()), Ok(())]);
}

/// Kills the leader while clients read from the two replicas, and checks that they are served while
/// there is no master. Returns how each reader ended.
#[track_caller]
fn read_through_failover(hive: &mut Hive) -> [ReaderResult; 2] {
    let before = hive.wait_until_stable();
    let others = all_but(before.leader);
    let readers = others.map(|host| Reader::start(hive, host));
    // The pause keeps the hive without a master for as long as the test needs.
    pause_failovers(hive, before.leader);
    hive.kill(before.leader, NodePart::Both);
    for (host, reader) in others.into_iter().zip(&readers) {
        wait_for_status(hive, host, "the leader is lost", |status| status.leader.is_none());
        assert!(reader.wait_for(10), "node {host} serves no reads without a master");
    }
    resume_failovers(hive, others[0]);
    hive.wait_until_stable();
    let results = readers.map(Reader::stop);
    others.into_iter().for_each(|host| drop(wait_for_reader(hive, host, host)));
    results
}

/// A Redis that becomes a replica keeps its connections with all their state, and so does the read
/// endpoint.
#[test]
#[ignore = "a part of `tests/run all`"]
fn sessions_at_a_local_master_stay_there_when_it_becomes_a_replica() {
    let Some(mut hive) = Hive::with_nodes(3) else { return };
    let before = hive.wait_until_stable();
    let host = before.master;
    let [mut session, mut watcher, mut subscriber] =
        [(); 3].map(|()| wait_for_reader(&hive, host, host));
    for command in ["SELECT 3", "SET key written"] {
        query::<()>(&mut session, command).expect(command);
    }
    let client_id: u64 = query(&mut session, "CLIENT ID").expect("the session is served");
    query::<()>(&mut watcher, "WATCH other").expect("the watcher is served");
    let mut subscriber = subscriber.as_pubsub();
    subscriber.subscribe("channel").expect("the subscriber is served");

    let after = switch_over(&mut hive, before);
    wait_for_reader(&hive, host, host);
    assert_eq!(query(&mut session, "CLIENT ID"), Ok(client_id));
    assert_eq!(query(&mut session, "GET key"), Ok("written".to_owned()));
    let error = query::<()>(&mut session, "SET key again").expect_err("the Redis is a replica");
    assert_eq!(error.code(), Some("READONLY"));
    query::<()>(&mut watcher, "MULTI").expect("the watcher is still connected");
    query_redis::<()>(&hive, after.master, "PUBLISH channel message");
    assert_eq!(subscriber.get_message().and_then(|it| it.get_payload()), Ok("message".to_owned()));
}

#[test]
fn a_replication_link_that_keeps_breaking_disconnects_no_reader() {
    let Some(mut hive) = Hive::with_nodes(2) else { return };
    let agreed = hive.wait_until_stable();
    write_keys(&hive, 1, "kept", 10, 1);
    let follower = hive.follower(agreed);
    let reader = Reader::start(&hive, follower);
    for _ in 0..5 {
        reader.wait_for(50);
        assert_eq!(query_redis::<u64>(&hive, follower, "CLIENT KILL TYPE master"), 1);
        hive.wait_until_stable();
    }
    assert_eq!(reader.stop(), Ok(()));
    assert!(reads_are_local(&hive, follower));
}

/// When the local Redis dies, reads go to the master without waiting for a timeout. When its new
/// copy has been in sync for a while, new clients use it, and the others are sent back gradually.
#[test]
#[ignore = "a part of `tests/run all`"]
fn reads_leave_a_dead_redis_at_once_and_return_gradually() {
    const READERS: u64 = 50;
    const MIN_STABLE_TIME: Duration = Duration::from_secs(5);
    const RETURN_WINDOW: Duration = Duration::from_secs(10);
    let Some(mut hive) = Hive::with_nodes(3) else { return };
    let agreed = hive.wait_until_stable();
    write_keys(&hive, 1, "kept", 10, 2);
    let follower = hive.follower(agreed);
    let mut local_reader = wait_for_reader(&hive, follower, follower);

    hive.kill(follower, NodePart::Redis);
    assert!(run_id_of(&mut local_reader).is_err(), "the connection outlived its Redis");
    let _readers: Vec<_> =
        (0..READERS).map(|_| wait_for_reader(&hive, follower, agreed.master)).collect();
    wait::until("all readers are counted", || reader_count(&hive, follower) == READERS);
    assert!(!reads_are_local(&hive, follower));

    // The copy is in sync later than this, so all times that count from here are too long, if
    // anything.
    let restarted_at = Instant::now();
    hive.restart(follower, NodePart::Redis);
    hive.wait_until_in_sync(follower);
    wait_until_reads_are_local(&hive, follower);
    assert!(restarted_at.elapsed() >= MIN_STABLE_TIME, "a new copy was read at once");
    let mut counts_seen = BTreeSet::new();
    wait::within("all readers are sent back", LONG_TIMEOUT, || {
        let remaining = reader_count(&hive, follower);
        let window_used =
            (restarted_at.elapsed() - MIN_STABLE_TIME).div_duration_f64(RETURN_WINDOW);
        // Readers are chosen at random. The odds of exceeding this margin are below 1 in a million.
        let limit = (window_used * READERS as f64) as u64 + 20;
        assert!(READERS - remaining <= limit, "only {remaining} readers are left");
        counts_seen.insert(remaining);
        remaining == 0
    });
    assert!(counts_seen.len() > 3, "the readers left in few steps: {counts_seen:?}");
    wait_for_reader(&hive, follower, follower);
    hive.assert_stable_as(agreed);
}

/// A frozen Redis keeps its connections open, so the sidecar has to close those of its readers. It
/// does so after the grace, long before `--redis-timeout`.
#[test]
#[ignore = "a part of `tests/run all`"]
fn readers_of_a_frozen_redis_are_disconnected_after_a_grace() {
    let Some(mut hive) = Hive::with_flags(3, &[SHORT_PEER_TIMEOUT_FLAG]) else { return };
    let agreed = hive.wait_until_stable();
    let follower = hive.follower(agreed);
    let mut reader = wait_for_reader(&hive, follower, follower);
    let frozen_at = Instant::now();
    hive.freeze(follower, NodePart::Redis);
    let error = run_id_of(&mut reader).expect_err("a frozen Redis has answered");
    assert!(!error.is_timeout(), "the reader was left waiting");
    // The grace counts from the last answer of Redis, which came before the freeze.
    assert!(frozen_at.elapsed() > SHORT_READ_GRACE / 2, "a short hang disconnects readers");
    let next_run_id = run_id_of(&mut open(&hive, hive.read_addr(follower))).ok();
    assert_eq!(next_run_id, hive.info_field(agreed.master, "run_id"));
}

/// A replica that was frozen with its sidecar has old data, although it was last seen in sync.
#[test]
fn a_woken_replica_serves_nothing_stale() {
    let Some(mut hive) = Hive::with_flags(3, &[SHORT_PEER_TIMEOUT_FLAG]) else { return };
    let agreed = hive.wait_until_stable();
    let [frozen, third] = all_but(agreed.master);
    let wait_for_value = |hive: &Hive, host: u8, value: &str| {
        wait::until(&format!("node {host} reads {value:?}"), || {
            get(hive, hive.read_addr(host), "value").is_ok_and(|it| it.as_deref() == Some(value))
        });
    };
    query_redis::<()>(&hive, agreed.master, "SET value old");
    wait_for_value(&hive, frozen, "old");
    let mut readers = [(); 8].map(|()| wait_for_reader(&hive, frozen, frozen));
    hive.freeze(frozen, NodePart::Both);
    let frozen_at = Instant::now();
    // As after `repl-timeout`, no newer write waits in the replica's socket.
    assert!(query_redis::<u8>(&hive, agreed.master, "CLIENT KILL TYPE replica") > 0);
    query_redis::<()>(&hive, agreed.master, "SET value new");
    wait_for_value(&hive, third, "new");
    // The woken replica can neither copy from the old master, nor does it know the new one.
    hive.kill(agreed.master, NodePart::Both);
    wait::until("the third node leads", || hive.agreement(&[third]));
    let freeze_duration = SHORT_READ_GRACE + Duration::from_secs(1);
    thread::sleep(freeze_duration.saturating_sub(frozen_at.elapsed()));
    let request = redis::cmd("GET").arg("value").get_packed_command();
    for reader in &mut readers {
        reader.send_packed_command(&request).expect("the kernel accepts the request");
    }
    hive.thaw(frozen, NodePart::Both);
    for mut reader in readers {
        assert_ne!(reader.recv_response(), Ok(redis::Value::BulkString(b"old".to_vec())));
    }
    wait_for_value(&hive, frozen, "new");
}

#[test]
#[ignore = "a part of `tests/run all`"]
fn a_witness_reads_from_the_current_master() {
    let Some(mut hive) = Hive::with_nodes(2) else { return };
    hive.start_witness(3);
    let before = hive.wait_until_stable();
    wait_for_reader(&hive, 3, before.master);
    assert!(!reads_are_local(&hive, 3));
    hive.kill(before.master, NodePart::Both);
    let after = hive.wait_until_stable();
    wait_for_reader(&hive, 3, after.master);
}

#[test]
fn the_read_endpoint_can_be_switched_off() {
    let Some(hive) = Hive::with_flags(1, &["--read-port=0"]) else { return };
    let error = TcpStream::connect(hive.read_addr(1)).expect_err("the port is open");
    assert_eq!(error.kind(), io::ErrorKind::ConnectionRefused);
    assert!(read_status(&hive, 1).proxy.read.is_none());
}

/// Where the local Redis is the master, the lease applies to the read endpoint too.
#[test]
fn a_master_without_a_lease_is_not_read_from() {
    let Some(mut hive) = Hive::with_flags(3, &QUORUM_FLAGS) else { return };
    let leader = hive.wait_until_stable().leader;
    write_keys(&hive, 1, "kept", 10, 2);
    let mut reader = wait_for_reader(&hive, leader, leader);
    all_but(leader).into_iter().for_each(|host| hive.freeze(host, NodePart::Sidecar));
    wait_for_status(&hive, leader, "the lease is over", |status| status.lease_ms.unwrap_or(0) == 0);
    let patience = Duration::from_millis(500);
    reader.set_read_timeout(Some(patience)).expect("a live socket");
    assert_eq!(query::<String>(&mut reader, "GET kept:0").ok(), None, "an old client was served");
    let reply = first_reply_line(hive.read_addr(leader), "GET kept:0", patience);
    assert!(reply.is_none_or(|line| line.starts_with('-')), "a new client was served");
    all_but(leader).into_iter().for_each(|host| hive.thaw(host, NodePart::Sidecar));
    let after = hive.wait_until_stable();
    wait_for_reader(&hive, after.leader, after.leader);
}
