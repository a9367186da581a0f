//! The read endpoint: from the local Redis while its copy is current, else from the master; away at
//! once, back by and by, and no connection is cut for a change of master.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use hive_test_support::hive::TestHive;
use hive_test_support::keys::{put, write_keys};
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;
use redis::{Connection, RedisResult};
use redis_hive::cli::dev::nodes::NodePart;

use super::asks::switch_over;

/// A client's own wait for an answer.
const READ_TIMEOUT: Duration = Duration::from_secs(3);

fn connect_reader(hive: &TestHive, addr: SocketAddr) -> RedisResult<Connection> {
    let connection = hive.connect(addr)?;
    connection.set_read_timeout(Some(READ_TIMEOUT))?;
    Ok(connection)
}

/// Which run of a Redis answers on this connection.
fn run_id_of(connection: &mut Connection) -> RedisResult<String> {
    let info: String = redis::cmd("INFO").arg("server").query(connection)?;
    let run = info.lines().find_map(|line| line.strip_prefix("run_id:"));
    Ok(run.unwrap_or_default().trim_end().to_owned())
}

/// Whether the Redis of `node` answers behind the read endpoint of `host`.
fn reads_are_served_by(hive: &TestHive, node: u8, host: u8) -> bool {
    let run =
        connect_reader(hive, hive.read_addr(host)).and_then(|mut reader| run_id_of(&mut reader));
    run.is_ok_and(|run| hive.info_field(node, "run_id") == Some(run))
}

fn reads_locally(hive: &TestHive, host: u8) -> Option<bool> {
    hive.status(host)?.pointer("/proxy/read/local")?.as_bool()
}

fn reader_count(hive: &TestHive, host: u8) -> Option<u64> {
    hive.status(host)?.pointer("/proxy/read/clients")?.as_u64()
}

/// Reads one key again and again, and never opens a second connection.
struct Reader {
    stop: Arc<AtomicBool>,
    reads: Arc<AtomicU64>,
    thread: Option<JoinHandle<(Option<String>, Duration)>>,
}

impl Reader {
    fn start(hive: &TestHive, host: u8) -> Reader {
        let (stop, reads) = (Arc::<AtomicBool>::default(), Arc::<AtomicU64>::default());
        let (ended, counted) = (stop.clone(), reads.clone());
        let mut connection = connect_reader(hive, hive.read_addr(host)).expect("connect to read");
        let thread = std::thread::spawn(move || {
            let (mut longest, mut last) = (Duration::ZERO, Instant::now());
            while !ended.load(Ordering::Relaxed) {
                let read: RedisResult<Option<String>> =
                    redis::cmd("GET").arg("kept:0").query(&mut connection);
                match read {
                    Ok(Some(_)) => {}
                    Ok(None) => return (Some("the key is gone".to_owned()), longest),
                    Err(error) => return (Some(error.to_string()), longest),
                }
                longest = longest.max(last.elapsed());
                last = Instant::now();
                counted.fetch_add(1, Ordering::Relaxed);
                std::thread::sleep(Duration::from_millis(1));
            }
            (None, longest)
        });
        Reader { stop, reads, thread: Some(thread) }
    }

    #[track_caller]
    fn wait_for(&self, more: u64) {
        let target = self.reads.load(Ordering::Relaxed) + more;
        wait::until("more reads", || {
            let finished = self.thread.as_ref().is_none_or(JoinHandle::is_finished);
            finished || self.reads.load(Ordering::Relaxed) >= target
        });
    }

    /// Its first error, and the longest time between two answers.
    fn stop(mut self) -> (Option<String>, Duration) {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.take().expect("a thread").join().expect("the reader")
    }
}

/// Every node reads from its own Redis, only the master's takes writes there.
#[test]
fn every_node_reads_from_its_own_redis() {
    let Some(mut hive) = TestHive::with_nodes(3) else { return };
    let agreed = hive.wait_until_stable();
    for host in 1..=3 {
        assert!(reads_are_served_by(&hive, host, host));
        assert_eq!(reads_locally(&hive, host), Some(true));
        let written = put(&hive, hive.read_addr(host), &format!("by{host}"), "x");
        match written {
            Ok(()) => assert_eq!(host, agreed.master),
            Err(error) => assert_eq!(error.code(), Some("READONLY"), "{error}"),
        }
    }
    let own: Vec<_> =
        (0..5).map(|_| connect_reader(&hive, hive.read_addr(1)).expect("connect")).collect();
    let write = connect_reader(&hive, hive.write_addr(1)).expect("connect");
    wait::until("both endpoints are counted", || {
        let status = hive.status(1)?;
        let count = |pointer| status.pointer(pointer).and_then(serde_json::Value::as_u64);
        (count("/proxy/read/clients") == Some(5) && count("/proxy/clients") == Some(1))
            .then_some(())
    });
    drop((own, write));
}

/// Planned changes round the hive, of which no reader notices anything, and the death of a master.
#[test]
fn no_reader_is_cut_for_a_change_of_master() {
    let Some(mut hive) = TestHive::with_nodes(3) else { return };
    let mut agreed = hive.wait_until_stable();
    write_keys(&hive, 1, "kept", 10, 2);
    let readers: Vec<Reader> = (1..=3).map(|host| Reader::start(&hive, host)).collect();
    for _ in 0..4 {
        readers.iter().for_each(|reader| reader.wait_for(100));
        agreed = switch_over(&mut hive, agreed);
    }
    readers.iter().for_each(|reader| reader.wait_for(100));
    for (host, reader) in (1..).zip(readers) {
        let (error, longest) = reader.stop();
        assert_eq!(error, None, "a reader of {host} in planned changes");
        assert!(longest < Duration::from_secs(1), "{longest:?} without an answer at {host}");
    }
    assert_readers_survive_failover(&mut hive);
}

/// A Redis that becomes a replica keeps its connections with all that they have set; so does the read
/// endpoint.
#[test]
fn sessions_at_a_local_master_stay_there_when_it_becomes_a_replica() {
    let Some(mut hive) = TestHive::with_nodes(3) else { return };
    let before = hive.wait_until_stable();
    let host = before.master;
    let mut session = connect_reader(&hive, hive.read_addr(host)).expect("connect");
    let id = |session: &mut Connection| redis::cmd("CLIENT").arg("ID").query::<u64>(session);
    let get = |session: &mut Connection| redis::cmd("GET").arg("mine").query::<String>(session);
    let set = |session: &mut Connection| {
        redis::cmd("SET").arg(&["mine", "written"]).query::<String>(session)
    };
    redis::cmd("SELECT").arg(3).exec(&mut session).expect("SELECT");
    set(&mut session).expect("its Redis is the master");
    let old_id = id(&mut session).expect("CLIENT ID");
    let mut watcher = connect_reader(&hive, hive.read_addr(host)).expect("connect");
    redis::cmd("WATCH").arg("other").exec(&mut watcher).expect("WATCH");
    let mut listener = connect_reader(&hive, hive.read_addr(host)).expect("connect");
    let mut listener = listener.as_pubsub();
    listener.subscribe("channel").expect("SUBSCRIBE");

    switch_over(&mut hive, before);
    wait::until("the old master serves reads", || reads_are_served_by(&hive, host, host));
    assert_eq!(id(&mut session).expect("the same connection"), old_id);
    assert_eq!(get(&mut session).expect("in the same database"), "written");
    assert_eq!(set(&mut session).expect_err("a replica").code(), Some("READONLY"));
    redis::cmd("MULTI").exec(&mut watcher).expect("the same connection");
    let mut publisher = connect_reader(&hive, hive.write_addr(host)).expect("connect");
    redis::cmd("PUBLISH").arg(&["channel", "message"]).exec(&mut publisher).expect("PUBLISH");
    let message: String = listener.get_message().and_then(|m| m.get_payload()).expect("a message");
    assert_eq!(message, "message");
}

/// The same when it takes a second to find the next master.
#[test]
fn no_reader_of_a_copy_is_cut_for_a_failover_with_a_quorum() {
    let quorum = ["--quorum", "2"].map(String::from);
    let Some(mut hive) = TestHive::with_options(3, |options| options.sidecar_args = quorum.into())
    else {
        return;
    };
    write_keys(&hive, 1, "kept", 10, 2);
    assert_readers_survive_failover(&mut hive);
}

/// Who reads from the copies that are left goes on as if nothing had happened.
#[track_caller]
fn assert_readers_survive_failover(hive: &mut TestHive) {
    let agreed = hive.wait_until_stable();
    let others: Vec<u8> = (1..=3).filter(|host| *host != agreed.leader).collect();
    let readers: Vec<Reader> = others.iter().map(|host| Reader::start(hive, *host)).collect();
    readers.iter().for_each(|reader| reader.wait_for(100));
    hive.kill(agreed.leader, NodePart::Both).expect("kill");
    hive.wait_until_stable();
    readers.iter().for_each(|reader| reader.wait_for(100));
    for (host, reader) in others.into_iter().zip(readers) {
        let (error, longest) = reader.stop();
        assert_eq!(error, None, "a reader of {host} when the master died");
        assert!(longest < Duration::from_secs(1), "{longest:?} without an answer at {host}");
        assert!(reads_are_served_by(hive, host, host));
    }
}

/// A link that breaks again and again, and comes back at once, cuts nobody.
#[test]
fn a_copy_that_flaps_cuts_nobody() {
    let Some(mut hive) = TestHive::with_nodes(2) else { return };
    let agreed = hive.wait_until_stable();
    write_keys(&hive, 1, "kept", 10, 1);
    let follower = hive.follower(agreed);
    let reader = Reader::start(&hive, follower);
    let mut direct = hive.connect(hive.redis_addr(follower)).expect("connect");
    for _ in 0..5 {
        reader.wait_for(50);
        let killed: u64 = redis::cmd("CLIENT")
            .arg(&["KILL", "TYPE", "master"])
            .query(&mut direct)
            .expect("the link is cut");
        assert_eq!(killed, 1);
        hive.wait_until_stable();
    }
    assert_eq!(reader.stop().0, None);
    assert_eq!(reads_locally(&hive, follower), Some(true));
}

/// The local Redis dies: reads go on at the master at once. It comes back, is current, and stays so
/// for a while: new clients go there, the others by and by.
#[test]
fn reads_leave_a_lost_copy_at_once_and_come_back_gently() {
    const READERS: usize = 50;
    let Some(mut hive) = TestHive::with_nodes(3) else { return };
    let agreed = hive.wait_until_stable();
    write_keys(&hive, 1, "kept", 10, 2);
    let follower = hive.follower(agreed);
    let mut early = connect_reader(&hive, hive.read_addr(follower)).expect("connect");
    run_id_of(&mut early).expect("an answer");

    hive.kill(follower, NodePart::Redis).expect("kill");
    let killed = Instant::now();
    assert!(run_id_of(&mut early).is_err(), "its connection went with the Redis");
    wait::until("another Redis answers", || reads_are_served_by(&hive, agreed.master, follower));
    assert!(killed.elapsed() < Duration::from_millis(1_700), "{:?}", killed.elapsed());
    let mut readers: Vec<_> = (0..READERS)
        .map(|_| connect_reader(&hive, hive.read_addr(follower)).expect("connect"))
        .collect();
    readers.iter_mut().for_each(|reader| drop(run_id_of(reader).expect("an answer")));
    wait::until("all are counted", || {
        (reader_count(&hive, follower)? == READERS as u64).then_some(())
    });
    assert_eq!(reads_locally(&hive, follower), Some(false));

    hive.restart(follower, NodePart::Redis).expect("revive");
    wait::until("the copy is current", || hive.is_in_sync(follower));
    let current = Instant::now();
    wait::holds_for(
        "a copy that has just come back is not read from",
        Duration::from_secs(3),
        || reads_locally(&hive, follower) == Some(false),
    );
    wait::until("new clients go there", || reads_are_served_by(&hive, follower, follower));
    let returned_at = Instant::now();
    assert!(returned_at - current > Duration::from_secs(4), "{:?}", returned_at - current);
    // The others go in the next ten seconds, never many at a time.
    let mut remaining = READERS as u64;
    let mut steps = 0;
    wait::until("all have come back", || {
        // The connection that asked above may still be counted.
        let now = reader_count(&hive, follower)?.min(remaining);
        assert!(remaining - now <= 10, "{} of {READERS} went at once", remaining - now);
        steps += u64::from(now < remaining);
        remaining = now;
        (remaining == 0).then_some(())
    });
    let took = returned_at.elapsed();
    assert!(took > Duration::from_secs(7) && took < Duration::from_secs(13), "{took:?}");
    assert!(steps > 15, "in {steps} steps");
    hive.assert_stable_as(agreed);
}

/// A Redis that hangs keeps its connections and says nothing: its readers are cut in time.
#[test]
fn readers_of_a_hung_copy_wait_for_two_seconds() {
    let Some(mut hive) = TestHive::with_nodes(3) else { return };
    let agreed = hive.wait_until_stable();
    let mut waits = Vec::new();
    // A busy machine may add to one wait, but hardly to three.
    for follower in (1..=3).filter(|host| *host != agreed.master).cycle().take(3) {
        wait::until("its own Redis answers", || reads_are_served_by(&hive, follower, follower));
        let mut reader = connect_reader(&hive, hive.read_addr(follower)).expect("connect");
        reader.set_read_timeout(Some(TIMEOUT)).expect("timeout");
        run_id_of(&mut reader).expect("an answer");
        hive.freeze(follower, NodePart::Redis).expect("freeze");
        let frozen = Instant::now();
        assert!(run_id_of(&mut reader).is_err(), "nobody answers there");
        let waited = frozen.elapsed();
        assert!(waited > Duration::from_secs(1), "a short pause cuts nobody: {waited:?}");
        assert!(
            reads_are_served_by(&hive, agreed.master, follower),
            "the next connection goes to the master"
        );
        if waited < Duration::from_millis(2_700) {
            return;
        }
        waits.push(waited);
        hive.thaw(follower, NodePart::Redis).expect("thaw");
    }
    panic!("readers waited for {waits:?}");
}

/// A replica that slept with its sidecar still has the old data, and was in sync when it fell asleep.
#[test]
fn a_woken_copy_answers_nothing_old() {
    let Some(mut hive) = TestHive::with_nodes(3) else { return };
    let agreed = hive.wait_until_stable();
    let follower = hive.follower(agreed);
    put(&hive, hive.write_addr(agreed.leader), "value", "old").expect("put");
    let mut readers: Vec<Connection> =
        (0..8).map(|_| connect_reader(&hive, hive.read_addr(follower)).expect("connect")).collect();
    assert!(readers.iter_mut().all(|reader| run_id_of(reader).is_ok()));
    hive.freeze(follower, NodePart::Both).expect("freeze");
    // As after `repl-timeout`: nothing newer waits in the connection to the master.
    let mut master = hive.connect(hive.redis_addr(agreed.master)).expect("connect");
    let kill = redis::cmd("CLIENT").arg(&["KILL", "TYPE", "replica"]).query::<u8>(&mut master);
    assert!(kill.expect("they are cut") > 0);
    put(&hive, hive.write_addr(agreed.leader), "value", "new").expect("put");
    let value = |hive: &TestHive, host: u8| -> Option<String> {
        let mut reader = connect_reader(hive, hive.read_addr(host)).ok()?;
        redis::cmd("GET").arg("value").query(&mut reader).ok()
    };
    let third = (1..=3).find(|host| ![follower, agreed.master].contains(host)).expect("three");
    wait::until("the third one has it", || (value(&hive, third)? == "new").then_some(()));
    // When it wakes, it cannot copy from the old master, and does not know the new one yet.
    hive.kill(agreed.master, NodePart::Both).expect("kill");
    wait::until("the third one leads", || hive.agreement(&[third]));
    // Longer than the grace for a copy that has lost its master.
    std::thread::sleep(Duration::from_secs(3));
    hive.thaw(follower, NodePart::Both).expect("thaw");
    let requests: Vec<_> = readers
        .into_iter()
        .map(|mut reader| {
            std::thread::spawn(move || redis::cmd("GET").arg("value").query::<String>(&mut reader))
        })
        .collect();
    for reader in requests {
        let value = reader.join().expect("a reader").ok();
        assert_ne!(value.as_deref(), Some("old"));
    }
    wait::until("it has the new one", || (value(&hive, follower)? == "new").then_some(()));
}

/// A hive without a Redis reads from the master, whoever that is.
#[test]
fn a_witness_reads_from_the_master() {
    let Some(mut hive) = TestHive::with_nodes(2) else { return };
    hive.start_with(3, &["--witness"], &[]).expect("start");
    hive.kill(3, NodePart::Redis).expect("a witness has none");
    let agreed = hive.wait_until_stable();
    assert!(reads_locally(&hive, 3) == Some(false) && reads_are_served_by(&hive, agreed.master, 3));
    hive.kill(agreed.leader, NodePart::Both).expect("kill");
    let after = hive.wait_until_stable();
    assert!(reads_are_served_by(&hive, after.master, 3));
}

/// Without it nothing is listened on.
#[test]
fn it_can_be_switched_off() {
    let off = ["--read-port", "0"].map(String::from);
    let Some(hive) = TestHive::with_options(1, |options| options.sidecar_args = off.into()) else {
        return;
    };
    let refused = std::net::TcpStream::connect(hive.read_addr(1)).expect_err("nobody listens");
    assert_eq!(refused.kind(), std::io::ErrorKind::ConnectionRefused);
    assert_eq!(hive.status(1).expect("status")["proxy"]["read"], serde_json::Value::Null);
}

/// Where the local Redis is the master, the lease counts for reads too: after its end the read
/// endpoint says as little as the write endpoint.
#[test]
fn a_master_without_a_lease_is_not_read_from() {
    let quorum = ["--quorum", "2"].map(String::from);
    let Some(mut hive) = TestHive::with_options(3, |options| options.sidecar_args = quorum.into())
    else {
        return;
    };
    let agreed = hive.wait_until_stable();
    write_keys(&hive, 1, "kept", 10, 2);
    let mut reader = connect_reader(&hive, hive.read_addr(agreed.leader)).expect("connect");
    run_id_of(&mut reader).expect("an answer");
    for host in (1..=3).filter(|host| *host != agreed.leader) {
        hive.freeze(host, NodePart::Sidecar).expect("freeze");
    }
    wait::until("the lease is over", || {
        let status = hive.status(agreed.leader)?;
        status["lease_ms"].as_u64().is_none_or(|remaining| remaining == 0).then_some(())
    });
    reader.set_read_timeout(Some(Duration::from_millis(500))).expect("timeout");
    let read: RedisResult<String> = redis::cmd("GET").arg("kept:0").query(&mut reader);
    assert!(read.is_err(), "the open connection reads {read:?}");
    let late = connect_reader(&hive, hive.read_addr(agreed.leader)).and_then(|mut reader| {
        reader.set_read_timeout(Some(Duration::from_millis(500)))?;
        redis::cmd("GET").arg("kept:0").query::<String>(&mut reader)
    });
    assert!(late.is_err(), "a new connection reads {late:?}");
    for host in (1..=3).filter(|host| *host != agreed.leader) {
        hive.thaw(host, NodePart::Sidecar).expect("thaw");
    }
    let after = hive.wait_until_stable();
    assert!(reads_are_served_by(&hive, after.leader, after.leader));
}
