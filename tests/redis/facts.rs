//! The facts about Redis on which ELECTION 2, 6 and 7 rely. They are tested on every supported
//! server, so that a version that breaks one is noticed here.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use hive_election::{HexId, RedisRole, ReplicationInfo};
use hive_redis::RedisInfo;
use hive_test_support::client::ClientConfig;
use hive_test_support::fake_redis::MeteredRelay;
use hive_test_support::keys::missing_keys;
use hive_test_support::redis_server::{RedisServer, info_value, send};
use hive_test_support::servers::{find_server, on_every_server};
use hive_test_support::wait;
use hive_test_support::wait::TIMEOUT;
use hive_test_support::writer::{Reconnect, Writer, WriterGroup, WriterOptions};
use socket2::SockRef;

use crate::harness::{finish_load, prepare_slow_load, start_endless_script, write_keys};

on_every_server!(
    // The boot fence
    an_empty_replica_shows_an_offset_that_means_nothing,
    a_fenced_server_refuses_a_full_sync,
    a_restarted_fenced_master_leaves_the_data_of_its_replicas_alone,
    a_fenced_empty_server_answers_no_read,
    // Replication ids, offsets and the backlog
    a_complete_replica_has_a_backlog,
    a_detached_replica_keeps_its_data_and_returns_with_a_partial_sync,
    a_promotion_keeps_the_offset_and_names_the_old_stream,
    a_promoted_empty_server_counts_writes_only_with_a_backlog,
    a_flushed_replica_is_complete_with_no_keys,
    a_restart_changes_the_run_id_and_the_replication_id,
    // Orders
    a_loading_server_answers_info_and_refuses_orders,
    a_busy_server_refuses_orders_and_info,
    a_reset_does_not_take_back_what_a_frozen_server_has_received,
    no_client_is_served_between_two_orders_that_arrive_together,
    // The switchover
    a_pause_holds_writes_but_neither_info_nor_replication,
    a_shorter_pause_does_not_shorten_a_longer_one,
    a_pause_ends_by_itself_and_then_a_demoted_server_refuses_the_blocked_write,
    a_switchover_loses_nothing_and_needs_no_full_sync,
    an_undone_demotion_causes_no_error_and_no_full_sync,
    a_detached_master_feeds_its_replicas_from_7_0_on,
    a_master_that_follows_a_successor_that_is_behind_loses_its_writes,
);

const PROMOTE: [&str; 3] = ["REPLICAOF", "NO", "ONE"];
const DETACH: [&str; 3] = ["REPLICAOF", "127.0.0.1", "1"];
/// A pause that does not end by itself during a test.
const PAUSE: [&str; 4] = ["CLIENT", "PAUSE", "3600000", "WRITE"];
const UNPAUSE: [&str; 2] = ["CLIENT", "UNPAUSE"];
const PING_PERIOD: &str = "repl-ping-replica-period";

/// A master with a backlog and 100 keys, whose offset changes only through writes.
fn master_with_keys(binary: &Path) -> RedisServer {
    let master = RedisServer::master(binary);
    master.config_set(PING_PERIOD, "3600");
    create_backlog(&master);
    write_keys(&master, 100, 5);
    master
}

fn synced_replica(binary: &Path, master: &RedisServer) -> RedisServer {
    let replica = RedisServer::fenced(binary);
    replica.follow(master);
    replica.wait_for_sync_with(master);
    replica
}

/// The fields that identify the data of a server.
fn data_of(server: &RedisServer) -> (HexId, HexId, u64, u64, bool) {
    let info = server.replication_info();
    (info.run_id, info.replid, info.offset, info.keys, info.has_backlog)
}

/// How many full and partial syncs the server has served.
fn sync_counts(server: &RedisServer) -> [u32; 2] {
    ["sync_full", "sync_partial_ok"].map(|name| server.info_field(name).parse().expect("a number"))
}

/// A connection without a client library. Dropping it resets the connection.
struct RawClient(TcpStream);

impl RawClient {
    fn connect(server: &RedisServer) -> RawClient {
        let stream = TcpStream::connect(server.socket_addr()).expect("the server listens");
        stream.set_read_timeout(Some(TIMEOUT)).expect("a live socket");
        stream.set_nodelay(true).expect("a live socket");
        SockRef::from(&stream).set_linger(Some(Duration::ZERO)).expect("a live socket");
        RawClient(stream)
    }

    /// Like [`Self::connect`], but waits until the server has accepted the connection.
    fn accepted_by(server: &RedisServer) -> RawClient {
        let mut client = RawClient::connect(server);
        client.query("PING");
        client
    }

    /// The command is in the server's socket when this returns.
    fn send(&mut self, command: &str) {
        self.0.write_all(format!("{command}\r\n").as_bytes()).expect("the socket is open");
    }

    /// Skips the empty lines that a master sends while a full sync waits.
    fn read_line(&mut self) -> String {
        let mut line = Vec::new();
        while !line.ends_with(b"\r\n") {
            let mut byte = [0];
            self.0.read_exact(&mut byte).expect("the server replies");
            line.extend(byte);
        }
        String::from_utf8_lossy(&line).trim().to_owned()
    }

    fn query(&mut self, command: &str) -> String {
        self.send(command);
        self.read_line()
    }
}

fn create_backlog(master: &RedisServer) {
    let mut fake_replica = RawClient::connect(master);
    // Redis refuses `PSYNC` while it still has a reply to send, so this reply is awaited.
    assert_eq!(fake_replica.query("REPLCONF capa eof capa psync2"), "+OK");
    fake_replica.send("PSYNC ? -1");
    wait::until("the backlog exists", || master.replication_info().has_backlog);
}

// The boot fence

fn an_empty_replica_shows_an_offset_that_means_nothing(binary: &Path) {
    let server = RedisServer::fenced(binary);
    assert_eq!(server.info_field("slave_repl_offset"), "1");
    let info = server.replication_info();
    assert_eq!(info.role, RedisRole::Replica);
    assert!(info.is_detached() && !info.link_up);
    assert_eq!((info.offset, info.has_backlog, info.keys), (0, false, 0));
}

fn a_fenced_server_refuses_a_full_sync(binary: &Path) {
    let psync = |server| RawClient::connect(server).query("PSYNC ? -1");
    let (fenced, master) = (RedisServer::fenced(binary), master_with_keys(binary));
    for (serves_stale, error) in [("no", "-MASTERDOWN"), ("yes", "-NOMASTERLINK")] {
        fenced.config_set("replica-serve-stale-data", serves_stale);
        let reply = psync(&fenced);
        assert!(reply.starts_with(error), "{reply}");
    }
    let reply = psync(&master);
    assert!(reply.starts_with("+FULLRESYNC"), "{reply}");
}

/// Without the boot fence, the replicas would sync from the empty master.
fn a_restarted_fenced_master_leaves_the_data_of_its_replicas_alone(binary: &Path) {
    let mut master = master_with_keys(binary);
    let replicas = [synced_replica(binary, &master), synced_replica(binary, &master)];
    let before = replicas.each_ref().map(data_of);
    master.restart();
    wait::until("four syncs are refused", || {
        let info = master.info();
        let count = |error| info_value(&info, error)?.strip_prefix("count=")?.parse::<u32>().ok();
        ["errorstat_MASTERDOWN", "errorstat_NOMASTERLINK"]
            .into_iter()
            .filter_map(count)
            .sum::<u32>()
            >= 4
    });
    assert_eq!(replicas.each_ref().map(data_of), before);

    let [successor, other] = &replicas;
    successor.query(&PROMOTE);
    other.follow(successor);
    other.wait_for_sync_with(successor);
    assert_eq!(sync_counts(successor), [0, 1]);
}

/// This is why Redis 6.2 is started without `--replica-serve-stale-data no`. It answers `PING` all
/// the same, so a replica continues with `PSYNC`, and discards its backlog when that is refused.
/// The data of the replica then no longer counts as complete.
#[test]
fn a_fenced_redis_6_2_that_refuses_stale_data_makes_replicas_lose_their_backlog() {
    let Some(binary) = find_server("redis-6.2") else { return };
    let master = master_with_keys(&binary);
    let (replica, fenced) = (synced_replica(&binary, &master), RedisServer::fenced(&binary));
    fenced.config_set("replica-serve-stale-data", "no");
    replica.replicate_from(fenced.addr);
    wait::until("the backlog is gone", || !replica.replication_info().has_backlog);
    assert_eq!(replica.replication_info().keys, 100);
}

fn a_fenced_empty_server_answers_no_read(binary: &Path) {
    let server = RedisServer::fenced(binary);
    server.config_set("replica-serve-stale-data", "no");
    assert_eq!(server.error_code(&["GET", "key"]), "MASTERDOWN");
    server.config_set("replica-serve-stale-data", "yes");
    assert_eq!(server.query(&["GET", "key"]), redis::Value::Nil);
}

// Replication ids, offsets and the backlog

fn a_complete_replica_has_a_backlog(binary: &Path) {
    let master = master_with_keys(binary);
    let info = synced_replica(binary, &master).replication_info();
    assert!(info.has_backlog && !info.loading && !info.syncing);
    assert_eq!((info.keys, info.replid), (100, master.replication_info().replid));
    assert!(info.dataset_bytes > 0);
}

fn a_detached_replica_keeps_its_data_and_returns_with_a_partial_sync(binary: &Path) {
    let master = master_with_keys(binary);
    let replica = synced_replica(binary, &master);
    let (before, [full, partial]) = (data_of(&replica), sync_counts(&master));

    replica.query(&DETACH);
    wait::until("the link is down", || !replica.replication_info().link_up);
    assert!(replica.replication_info().is_detached());
    assert_eq!(data_of(&replica), before);

    write_keys(&master, 20, 5);
    assert_eq!(data_of(&replica), before, "a detached replica has received writes");
    replica.follow(&master);
    replica.wait_for_sync_with(&master);
    assert_eq!(sync_counts(&master), [full, partial + 1]);
}

fn a_promotion_keeps_the_offset_and_names_the_old_stream(binary: &Path) {
    let master = master_with_keys(binary);
    let replica = synced_replica(binary, &master);
    replica.query(&DETACH);
    let before = replica.replication_info();

    replica.query(&PROMOTE);

    let after = replica.replication_info();
    assert_eq!(after.role, RedisRole::Master);
    assert_eq!((after.run_id, after.offset, after.keys), (before.run_id, before.offset, 100));
    assert_eq!((after.replid2, after.second_offset), (before.replid, before.offset + 1));
    assert_ne!(after.replid, before.replid);
    write_keys(&replica, 1, 5);
    assert!(replica.replication_info().offset > before.offset, "the write was not counted");
}

fn a_promoted_empty_server_counts_writes_only_with_a_backlog(binary: &Path) {
    let server = RedisServer::master(binary);
    write_keys(&server, 10, 5);
    let uncounted = server.replication_info();
    assert_eq!((uncounted.offset, uncounted.has_backlog, uncounted.keys), (0, false, 10));

    create_backlog(&server);

    let started = server.replication_info();
    assert_ne!(started.replid, uncounted.replid, "a new backlog begins a new stream");
    assert_eq!(started.run_id, uncounted.run_id);
    write_keys(&server, 10, 5);
    let counted = server.replication_info();
    assert!(counted.offset > started.offset);
    assert_eq!(counted.replid, started.replid);
    wait::until("the fake replica is gone", || server.replication_info().replicas == 0);
    assert!(server.replication_info().has_backlog, "the backlog ended with the last replica");
}

fn a_flushed_replica_is_complete_with_no_keys(binary: &Path) {
    let master = master_with_keys(binary);
    let replica = synced_replica(binary, &master);
    master.query(&["FLUSHALL"]);
    replica.wait_for_sync_with(&master);
    let info = replica.replication_info();
    assert_eq!((info.keys, info.has_backlog), (0, true));
    assert!(info.offset > 0);
}

fn a_restart_changes_the_run_id_and_the_replication_id(binary: &Path) {
    let mut server = master_with_keys(binary);
    let before = server.replication_info();
    server.restart();
    let after = server.replication_info();
    assert!(after.run_id != before.run_id && after.replid != before.replid);
    assert_eq!((after.keys, after.has_backlog, after.offset), (0, false, 0));
    assert!(after.is_detached());
}

// Orders

fn a_loading_server_answers_info_and_refuses_orders(binary: &Path) {
    let (master, replica) = (master_with_keys(binary), RedisServer::fenced(binary));
    prepare_slow_load(&master, &replica);
    let keys = master.replication_info().keys;
    // A loading Redis 6.2 rarely serves its clients, so new connections would miss the load.
    let (mut client, mut order_client) = (replica.client(), replica.client());
    let mut wait_for = |description, predicate: &dyn Fn(&ReplicationInfo) -> bool| {
        wait::until(description, || {
            let text: String = redis::cmd("INFO").query(&mut client).expect("INFO is answered");
            Some(RedisInfo::parse(&text).expect("INFO is readable").replication).filter(predicate)
        })
    };
    replica.replicate_from(master.addr);

    let first = wait_for("the load", &|it| it.loading);
    assert!(!first.link_up);
    let error = send(&mut order_client, &DETACH).expect_err("the order is refused");
    assert_eq!(error.code(), Some("LOADING"));
    wait_for("the load moves", &|it| it.loading && it.loaded_bytes > first.loaded_bytes);

    // The replica has the whole file, so it no longer needs the master.
    drop(master);
    finish_load(&replica);
    let loaded = wait_for("the end of the load", &|it| !it.loading);
    assert_eq!((loaded.has_backlog, loaded.keys), (true, keys));
}

fn a_busy_server_refuses_orders_and_info(binary: &Path) {
    let server = RedisServer::master(binary);
    let script = start_endless_script(&server);
    assert_eq!(server.error_code(&DETACH), "BUSY");
    assert_eq!(server.error_code(&["INFO"]), "BUSY");
    server.query(&["SCRIPT", "KILL"]);
    script.join().expect("the script has ended");
    assert_eq!(server.replication_info().role, RedisRole::Master, "the order was executed late");
}

fn a_reset_does_not_take_back_what_a_frozen_server_has_received(binary: &Path) {
    let server = RedisServer::master(binary);
    let mut client = RawClient::accepted_by(&server);
    server.freeze();
    client.send("REPLICAOF 127.0.0.1 9");
    client.send("REPLICAOF 127.0.0.1 1");
    drop(client);
    server.thaw();
    wait::until("both orders are executed", || server.replication_info().is_detached());
}

fn no_client_is_served_between_two_orders_that_arrive_together(binary: &Path) {
    let server = RedisServer::fenced(binary);
    let mut clients: Vec<_> = (0..20).map(|_| RawClient::accepted_by(&server)).collect();
    let mut sidecar = RawClient::accepted_by(&server);
    server.freeze();
    let (early, late) = clients.split_at_mut(10);
    early.iter_mut().for_each(|client| client.send("SET key value"));
    sidecar.send("REPLICAOF NO ONE");
    sidecar.send("REPLICAOF 127.0.0.1 1");
    late.iter_mut().for_each(|client| client.send("SET key value"));
    server.thaw();
    for reply in clients.iter_mut().map(RawClient::read_line) {
        assert!(reply.starts_with('-'), "a write came between the two orders: {reply}");
    }
    let info = server.replication_info();
    assert!(info.is_detached());
    assert!(!info.replid2.is_none(), "the promotion was never executed");
}

// The switchover (ELECTION 6)

const WRITERS: usize = 5;

/// Starts clients that write as fast as they can, each until its first error.
fn start_writers(server: &RedisServer) -> WriterGroup {
    let options = WriterOptions {
        client: ClientConfig::default().with_timeout(TIMEOUT * 3),
        reconnect: Reconnect::Never,
        write_interval: Duration::ZERO,
        ..WriterOptions::new(&[server.socket_addr()])
    };
    let writers = WriterGroup::spawn("w", &options, WRITERS);
    writers.wait_for(50);
    writers
}

/// The master also sends a `PING` to its replicas every second, which changes its offset.
fn master_and_two_replicas(binary: &Path) -> [RedisServer; 3] {
    let master = master_with_keys(binary);
    // Redis 6.2 disconnects its replicas when it is detached, so they could miss its last `PING`.
    if !binary.ends_with("redis-6.2") {
        master.config_set(PING_PERIOD, "1");
    }
    let (first, second) = (synced_replica(binary, &master), synced_replica(binary, &master));
    [master, first, second]
}

fn full_syncs(servers: &[RedisServer; 3]) -> [u32; 3] {
    servers.each_ref().map(|server| sync_counts(server)[0])
}

fn blocked_clients(server: &RedisServer) -> usize {
    server.client_list().matches(" flags=b ").count()
}

/// Pauses the writes, waits until the successor has them all, and detaches the master.
fn pause_and_demote(master: &RedisServer, successor: &RedisServer) {
    master.query(&PAUSE);
    // A write that arrives after the demotion is not blocked, but refused at once.
    wait::until("all writers are blocked", || blocked_clients(master) == WRITERS);
    let catch_up = || {
        let offset = master.replication_info().offset;
        wait::until("the successor catches up", || successor.replication_info().offset >= offset);
    };
    catch_up();
    master.query(&DETACH);
    // The master may have sent a `PING` since its offset was read.
    catch_up();
    assert_eq!(blocked_clients(master), WRITERS, "the demotion has released a writer");
}

fn a_pause_holds_writes_but_neither_info_nor_replication(binary: &Path) {
    let master = master_with_keys(binary);
    let replica = synced_replica(binary, &master);
    master.config_set(PING_PERIOD, "1");
    replica.freeze();
    write_keys(&master, 2_000, 5);
    master.query(&PAUSE);
    let paused = master.replication_info();
    let mut writer = RawClient::connect(&master);
    writer.send("SET held value");
    replica.thaw();
    wait::until("the replica has the earlier writes", || {
        replica.replication_info().offset >= paused.offset
    });
    assert_eq!(replica.replication_info().keys, paused.keys);
    // Whether a `PING` is sent during the pause matters for comparing offsets.
    wait::until("the master sends a PING", || master.replication_info().offset > paused.offset);
    assert_eq!((master.replication_info().keys, blocked_clients(&master)), (paused.keys, 1));
    master.query(&UNPAUSE);
    assert_eq!(writer.read_line(), "+OK");
}

fn a_shorter_pause_does_not_shorten_a_longer_one(binary: &Path) {
    let server = RedisServer::master(binary);
    server.query(&PAUSE);
    server.query(&["CLIENT", "PAUSE", "1", "WRITE"]);
    let mut writer = RawClient::accepted_by(&server);
    writer.send("SET held value");
    // Redis ends pauses ten times a second.
    let period = Duration::from_millis(300);
    wait::holds_for("the write is blocked", period, || server.replication_info().keys == 0);
    server.query(&UNPAUSE);
    assert_eq!(writer.read_line(), "+OK");
}

/// The sidecar may die after the demotion, and the writers must not wait forever then.
fn a_pause_ends_by_itself_and_then_a_demoted_server_refuses_the_blocked_write(binary: &Path) {
    let server = RedisServer::master(binary);
    let (mut sidecar, mut writer) =
        (RawClient::accepted_by(&server), RawClient::accepted_by(&server));
    // The thawed server reads both connections in this order and in one turn of its event loop, so
    // the pause cannot end before the demotion.
    server.freeze();
    writer.send("CLIENT PAUSE 200 WRITE\r\nSET held value");
    sidecar.send("REPLICAOF 127.0.0.1 1\r\nINFO clients");
    server.thaw();
    let mut info = std::iter::repeat_with(|| sidecar.read_line());
    assert_eq!(
        info.find(|it| it.starts_with("blocked_clients:")).as_deref(),
        Some("blocked_clients:1")
    );
    assert_eq!(writer.read_line(), "+OK");
    let reply = writer.read_line();
    assert!(reply.starts_with("-READONLY"), "{reply}");
}

/// The old master is demoted before its successor is promoted (ELECTION 6, steps 3 and 4).
fn a_switchover_loses_nothing_and_needs_no_full_sync(binary: &Path) {
    let servers = master_and_two_replicas(binary);
    let [old, new, other] = &servers;
    let (before, writers) = (full_syncs(&servers), start_writers(old));

    pause_and_demote(old, new);
    new.query(&PROMOTE);
    other.replicate_from(new.addr);
    new.query(&["SET", "new", "value"]);
    other.wait_for_sync_with(new);
    old.follow(new);
    // The pause also holds the stream of the new master, so it has to be ended. The offset does not
    // show that: Redis 6.2 counts the first blocked command as received.
    assert_eq!(old.query(&["GET", "new"]), redis::Value::Nil);
    old.query(&UNPAUSE);
    old.wait_for_sync_with(new);

    wait::until("every writer has a reply", || writers.0.iter().all(Writer::has_ended));
    for history in writers.stop_each() {
        assert_eq!(history.errors_by_kind().get("READONLY"), Some(&1));
        for server in &servers {
            let lost = missing_keys(&ClientConfig::default(), server.socket_addr(), &history.acked);
            assert_eq!(lost, [""; 0], "acknowledged writes are missing");
        }
    }
    assert_eq!(full_syncs(&servers), before);
}

/// A switchover that fails after step 3 promotes the old master again.
fn an_undone_demotion_causes_no_error_and_no_full_sync(binary: &Path) {
    let servers = master_and_two_replicas(binary);
    let [master, successor, other] = &servers;
    let (before, writers) = (full_syncs(&servers), start_writers(master));

    pause_and_demote(master, successor);
    master.query(&PROMOTE);
    master.query(&UNPAUSE);

    writers.wait_for(50);
    writers.stop_each().iter().for_each(|history| history.assert_no_errors());
    for replica in [successor, other] {
        wait::until("the link is up again", || replica.replication_info().link_up);
        replica.wait_for_sync_with(master);
        assert_eq!(replica.replication_info().keys, master.replication_info().keys);
    }
    assert_eq!(full_syncs(&servers), before);
}

/// In all versions, the detached master keeps its own data.
fn a_detached_master_feeds_its_replicas_from_7_0_on(binary: &Path) {
    let [master, behind, _other] = master_and_two_replicas(binary);
    behind.freeze();
    // 20 MB are more than the kernel buffers for the frozen replica.
    write_keys(&master, 200, 100_000);
    master.query(&DETACH);
    let detached = master.replication_info();
    behind.thaw();
    if binary.ends_with("redis-6.2") {
        assert_eq!(detached.replicas, 0, "Redis 6.2 disconnects its replicas");
        wait::until("the link is down", || !behind.replication_info().link_up);
        assert!(behind.replication_info().offset < detached.offset);
    } else {
        assert_eq!(detached.replicas, 2);
        wait::until("the replica catches up", || {
            behind.replication_info().offset >= detached.offset
        });
        assert_eq!(behind.replication_info().keys, detached.keys);
    }
    let after = master.replication_info();
    assert_eq!((after.offset, after.keys), (detached.offset, detached.keys));
}

/// This is why the old master is first detached, and only follows when its successor has all
/// writes.
fn a_master_that_follows_a_successor_that_is_behind_loses_its_writes(binary: &Path) {
    let (master, successor) = (master_with_keys(binary), RedisServer::fenced(binary));
    let relay = MeteredRelay::in_front_of(&master);
    successor.replicate_from(relay.addr);
    wait::until("the link is up", || successor.replication_info().link_up);
    // This waits until the master streams its writes. So the relay gets the next write, and holds it
    // back together with the end of the connection.
    master.query(&["SET", "key0", "other"]);
    successor.wait_for_sync_with(&master);
    relay.allow(0);
    master.query(&["SET", "newer", "value"]);
    master.query(&PAUSE);
    master.follow(&successor);
    assert_eq!(master.replication_info().keys, 100);
    assert_eq!(sync_counts(&successor), [1, 0]);
}
