//! The facts about Redis on which ELECTION 2, 6 and 7 rest, on every server of the matrix: a version that
//! breaks one is noticed here.

mod planned;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use hive_election::{RedisRole, ReplicationInfo};
use hive_test_support::prerequisites::find_server;
use hive_test_support::redis_server::{RedisServer, on_every_server, send};
use hive_test_support::wait::TIMEOUT;
use hive_test_support::{redis_server, wait};
use planned::{
    a_detached_master_feeds_its_replicas_from_7_0_on,
    a_master_pointed_at_a_successor_that_is_behind_loses_its_writes,
    a_pause_ends_by_itself_and_waiting_writers_learn_of_the_demotion,
    a_pause_holds_writes_and_neither_info_nor_replication,
    a_planned_change_loses_nothing_and_every_resync_is_partial,
    a_shorter_pause_does_not_shorten_a_longer_one,
    the_way_back_from_a_demotion_costs_nobody_anything,
};
use socket2::SockRef;

on_every_server!(
    an_empty_replica_shows_an_offset_that_means_nothing,
    a_fenced_server_gives_no_copy,
    a_restarted_fenced_master_costs_its_replicas_nothing,
    a_fenced_empty_server_answers_no_read,
    a_complete_replica_has_a_backlog,
    detaching_keeps_the_copy_and_the_way_back_is_partial,
    promotion_carries_the_offset_and_names_the_old_stream,
    a_promoted_empty_server_counts_writes_only_with_a_backlog,
    a_flushed_copy_is_complete_with_no_keys,
    a_loading_server_answers_info_and_says_so,
    a_busy_server_refuses_orders_and_info,
    a_reset_does_not_take_back_what_a_stopped_server_has_received,
    orders_sent_together_are_executed_with_nobody_in_between,
    a_restart_is_another_run_with_another_stream,
    a_pause_holds_writes_and_neither_info_nor_replication,
    a_planned_change_loses_nothing_and_every_resync_is_partial,
    the_way_back_from_a_demotion_costs_nobody_anything,
    a_pause_ends_by_itself_and_waiting_writers_learn_of_the_demotion,
    a_detached_master_feeds_its_replicas_from_7_0_on,
    a_master_pointed_at_a_successor_that_is_behind_loses_its_writes,
    a_shorter_pause_does_not_shorten_a_longer_one,
);

fn write_keys(master: &RedisServer, count: u32) {
    let mut client = master.client();
    for key in 0..count {
        send(&mut client, &["SET", &format!("key{key}"), "value"]).expect("a master takes it");
    }
}

/// A master whose writes count, with keys.
fn master_with_keys(binary: &Path) -> RedisServer {
    let master = RedisServer::master(binary);
    create_backlog(&master);
    write_keys(&master, 100);
    master
}

/// A raw connection to a server, for what no client library does.
fn raw_connection(server: &RedisServer) -> TcpStream {
    let stream = TcpStream::connect((server.addr.ip, server.addr.port)).expect("it listens");
    stream.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    // What is written has arrived when the call returns.
    stream.set_nodelay(true).expect("a live socket");
    SockRef::from(&stream).set_linger(Some(Duration::ZERO)).expect("a live socket");
    stream
}

fn read_reply(stream: &mut TcpStream) -> String {
    let mut bytes = [0; 512];
    let count = stream.read(&mut bytes).expect("an answer");
    String::from_utf8_lossy(&bytes[..count]).into_owned()
}

fn create_backlog(master: &RedisServer) {
    let mut fake_replica = raw_connection(master);
    fake_replica.write_all(b"REPLCONF capa eof capa psync2\r\n").expect("it is sent");
    // PSYNC is refused while an answer is still to be sent.
    assert_eq!(read_reply(&mut fake_replica), "+OK\r\n");
    fake_replica.write_all(b"PSYNC ? -1\r\n").expect("it is sent");
    wait::until("there is a backlog", || master.replication_info().has_backlog);
}

fn an_empty_replica_shows_an_offset_that_means_nothing(binary: &Path) {
    let server = RedisServer::fenced(binary);
    assert_eq!(server.info_field("slave_repl_offset"), "1");
    let replication = server.replication_info();
    assert_eq!(replication.role, RedisRole::Replica);
    assert!(replication.is_detached() && !replication.link_up);
    assert_eq!((replication.offset, replication.has_backlog, replication.keys), (0, false, 0));
}

fn a_fenced_server_gives_no_copy(binary: &Path) {
    let server = RedisServer::fenced(binary);
    server.query(&["CONFIG", "SET", "replica-serve-stale-data", "no"]);
    let reply = psync(&server);
    assert!(reply.starts_with("-MASTERDOWN"), "while stale data are refused: {reply}");
    server.query(&["CONFIG", "SET", "replica-serve-stale-data", "yes"]);
    let reply = psync(&server);
    assert!(reply.starts_with("-NOMASTERLINK"), "{reply}");

    // The same question to a master is answered with a copy.
    assert!(psync(&master_with_keys(binary)).starts_with("+FULLRESYNC"));
}

fn psync(server: &RedisServer) -> String {
    let mut fake_replica = raw_connection(server);
    fake_replica.write_all(b"PSYNC ? -1\r\n").expect("it is sent");
    read_reply(&mut fake_replica)
}

/// The boot fence at work: what Redis 6.2 and 7.0 lose without it.
fn a_restarted_fenced_master_costs_its_replicas_nothing(binary: &Path) {
    let mut master = master_with_keys(binary);
    let replicas = [RedisServer::fenced(binary), RedisServer::fenced(binary)];
    for replica in &replicas {
        replica.follow(&master);
        replica.wait_for_sync_with(&master);
    }
    let stable_fields =
        |it: ReplicationInfo| (it.run_id, it.replid, it.offset, it.keys, it.has_backlog);
    let before = replicas.each_ref().map(|it| stable_fields(it.replication_info()));
    master.kill();
    master.restart();
    wait::until("both have tried again", || refused_sync_count(&master) >= 4);
    assert_eq!(replicas.each_ref().map(|it| stable_fields(it.replication_info())), before);

    let [next, other] = &replicas;
    next.query(&["REPLICAOF", "NO", "ONE"]);
    other.follow(next);
    other.wait_for_sync_with(next);
    assert_eq!(
        (next.info_field("sync_full"), next.info_field("sync_partial_ok")),
        ("0".into(), "1".into())
    );
}

/// How often a server refused to be replicated from because it is fenced.
fn refused_sync_count(server: &RedisServer) -> u32 {
    let info = server.query(&["INFO", "everything"]);
    let redis::Value::BulkString(bytes) = info else { panic!("INFO answered {info:?}") };
    let text = String::from_utf8_lossy(&bytes).into_owned();
    let count = |prefix| {
        let found = text.lines().find_map(|line| line.strip_prefix(prefix));
        found.map_or(0, |count| count.trim_end().parse::<u32>().expect("a number"))
    };
    count("errorstat_MASTERDOWN:count=") + count("errorstat_NOMASTERLINK:count=")
}

/// Why 6.2 is started without `replica-serve-stale-data no`: it answers PING all the same, the replica
/// goes on to PSYNC, and gives up its backlog over the answer. Its copy is not known as complete then.
#[test]
fn a_fenced_redis_6_2_that_refuses_stale_data_costs_replicas_their_backlog() {
    let Some(binary) = find_server("redis-6.2") else { return };
    let master = master_with_keys(&binary);
    let replica = RedisServer::fenced(&binary);
    replica.follow(&master);
    replica.wait_for_sync_with(&master);
    let fenced = RedisServer::fenced(&binary);
    fenced.query(&["CONFIG", "SET", "replica-serve-stale-data", "no"]);
    replica.query(&["REPLICAOF", &fenced.addr.ip.to_string(), &fenced.addr.port.to_string()]);
    wait::until("the backlog is gone", || !replica.replication_info().has_backlog);
    assert_eq!(replica.replication_info().keys, 100);
}

fn a_fenced_empty_server_answers_no_read(binary: &Path) {
    let server = RedisServer::fenced(binary);
    server.query(&["CONFIG", "SET", "replica-serve-stale-data", "no"]);
    assert_eq!(server.error_code(&["GET", "key"]), "MASTERDOWN");
    server.query(&["CONFIG", "SET", "replica-serve-stale-data", "yes"]);
    assert_eq!(server.query(&["GET", "key"]), redis::Value::Nil);
}

fn a_complete_replica_has_a_backlog(binary: &Path) {
    let master = master_with_keys(binary);
    let replica = RedisServer::fenced(binary);
    assert!(!replica.replication_info().has_backlog);
    replica.follow(&master);
    replica.wait_for_sync_with(&master);
    let replication = replica.replication_info();
    assert!(replication.has_backlog && !replication.loading && !replication.syncing);
    assert_eq!((replication.keys, replication.replid), (100, master.replication_info().replid));
    assert!(replication.dataset_bytes > 0);
}

fn detaching_keeps_the_copy_and_the_way_back_is_partial(binary: &Path) {
    let master = master_with_keys(binary);
    let replica = RedisServer::fenced(binary);
    replica.follow(&master);
    replica.wait_for_sync_with(&master);
    let before = replica.replication_info();
    let syncs = |name: &str| master.info_field(name).parse::<u32>().expect("a number");
    let (full, partial) = (syncs("sync_full"), syncs("sync_partial_ok"));

    replica.query(&["REPLICAOF", "127.0.0.1", "1"]);
    wait::until("the link is down", || !replica.replication_info().link_up);
    let detached = replica.replication_info();
    let stable_fields =
        |it: ReplicationInfo| (it.run_id, it.replid, it.offset, it.keys, it.has_backlog);
    assert_eq!(stable_fields(detached), stable_fields(before));
    assert!(detached.is_detached());

    write_keys(&master, 20);
    assert_eq!(replica.replication_info().offset, before.offset, "a parked one receives nothing");
    replica.follow(&master);
    replica.wait_for_sync_with(&master);
    assert_eq!((syncs("sync_full"), syncs("sync_partial_ok")), (full, partial + 1));
}

fn promotion_carries_the_offset_and_names_the_old_stream(binary: &Path) {
    let master = master_with_keys(binary);
    let replica = RedisServer::fenced(binary);
    replica.follow(&master);
    replica.wait_for_sync_with(&master);
    replica.query(&["REPLICAOF", "127.0.0.1", "1"]);
    let before = replica.replication_info();

    replica.query(&["REPLICAOF", "NO", "ONE"]);

    let after = replica.replication_info();
    assert_eq!(after.role, RedisRole::Master);
    assert_eq!((after.run_id, after.offset, after.keys), (before.run_id, before.offset, 100));
    assert_eq!(after.replid2, before.replid);
    assert_ne!(after.replid, before.replid);
    assert_eq!(after.second_offset, before.offset + 1);
    write_keys(&replica, 1);
    assert!(replica.replication_info().offset > before.offset, "writes count at once");
}

fn a_promoted_empty_server_counts_writes_only_with_a_backlog(binary: &Path) {
    let server = RedisServer::master(binary);
    write_keys(&server, 10);
    let uncounted = server.replication_info();
    assert_eq!((uncounted.offset, uncounted.has_backlog, uncounted.keys), (0, false, 10));

    create_backlog(&server);

    let started = server.replication_info();
    assert_ne!(started.replid, uncounted.replid, "a replid that changes is news");
    assert_eq!(started.run_id, uncounted.run_id);
    write_keys(&server, 10);
    let counted = server.replication_info();
    assert!(counted.offset > started.offset);
    assert_eq!(counted.replid, started.replid);
    wait::until("the copier is forgotten", || server.replication_info().replicas == 0);
    assert!(server.replication_info().has_backlog, "and the backlog stays");
}

fn a_flushed_copy_is_complete_with_no_keys(binary: &Path) {
    let master = master_with_keys(binary);
    let replica = RedisServer::fenced(binary);
    replica.follow(&master);
    master.query(&["FLUSHALL"]);
    replica.wait_for_sync_with(&master);
    let replication = replica.replication_info();
    assert_eq!((replication.keys, replication.has_backlog), (0, true));
    assert!(replication.offset > 0);
}

fn a_loading_server_answers_info_and_says_so(binary: &Path) {
    let master = master_with_keys(binary);
    let replica = RedisServer::fenced(binary);
    redis_server::slow_down_full_sync(&master, &replica);
    let (ip, port) = (master.addr.ip.to_string(), master.addr.port.to_string());
    replica.query(&["REPLICAOF", &ip, &port]);

    let loading =
        wait::until("it loads", || Some(replica.replication_info()).filter(|it| it.loading));
    assert!(!loading.link_up);
    assert_eq!(replica.error_code(&["REPLICAOF", "127.0.0.1", "1"]), "LOADING");
    let moved = |it: &ReplicationInfo| it.loading && it.loaded_bytes > loading.loaded_bytes;
    wait::until("the load moves", || Some(replica.replication_info()).filter(moved));

    // The whole file is there: it becomes complete though the master is gone.
    drop(master);
    let loaded =
        wait::until("it is loaded", || Some(replica.replication_info()).filter(|it| !it.loading));
    assert_eq!((loaded.has_backlog, loaded.keys), (true, 200));
}

/// Keeps a server busy with a script until it is killed.
fn keep_busy(server: &RedisServer) -> std::thread::JoinHandle<()> {
    // The name before 7.0, which later versions still know.
    server.query(&["CONFIG", "SET", "lua-time-limit", "50"]);
    let mut client = server.client();
    let script = std::thread::spawn(move || {
        let _ = send(&mut client, &["EVAL", "while true do end", "0"]);
    });
    wait::until("it is busy", || {
        server.try_query(&["INFO"]).is_err_and(|error| error.code() == Some("BUSY"))
    });
    script
}

fn a_busy_server_refuses_orders_and_info(binary: &Path) {
    let server = RedisServer::master(binary);
    let script = keep_busy(&server);
    assert_eq!(server.error_code(&["REPLICAOF", "127.0.0.1", "1"]), "BUSY");
    assert_eq!(server.error_code(&["INFO"]), "BUSY");
    server.query(&["SCRIPT", "KILL"]);
    script.join().expect("the script ended");
    assert_eq!(server.replication_info().role, RedisRole::Master, "the refused order did nothing");
}

fn a_reset_does_not_take_back_what_a_stopped_server_has_received(binary: &Path) {
    let server = RedisServer::master(binary);
    let mut connection = raw_connection(&server);
    connection.write_all(b"PING\r\n").expect("it is sent");
    read_reply(&mut connection);
    server.freeze();
    connection.write_all(b"REPLICAOF 127.0.0.1 9\r\n").expect("it is sent");
    connection.write_all(b"REPLICAOF 127.0.0.1 1\r\n").expect("it is sent");
    drop(connection);
    server.thaw();
    wait::until("both orders are executed", || server.replication_info().is_detached());
}

fn orders_sent_together_are_executed_with_nobody_in_between(binary: &Path) {
    let server = RedisServer::fenced(binary);
    let mut orders = raw_connection(&server);
    let mut clients: Vec<TcpStream> = (0..20).map(|_| raw_connection(&server)).collect();
    for stream in clients.iter_mut().chain([&mut orders]) {
        stream.write_all(b"PING\r\n").expect("it is sent");
        read_reply(stream);
    }
    server.freeze();
    let (early, late) = clients.split_at_mut(10);
    early.iter_mut().for_each(|it| it.write_all(b"SET key value\r\n").expect("it is sent"));
    orders.write_all(b"REPLICAOF NO ONE\r\n").expect("it is sent");
    orders.write_all(b"REPLICAOF 127.0.0.1 1\r\n").expect("it is sent");
    late.iter_mut().for_each(|it| it.write_all(b"SET key value\r\n").expect("it is sent"));
    server.thaw();
    for client in &mut clients {
        let reply = read_reply(client);
        assert!(reply.starts_with('-'), "a write came between the two orders: {reply}");
    }
    let replication = server.replication_info();
    assert!(replication.is_detached());
    assert!(!replication.replid2.is_none(), "and yet it was promoted");
}

fn a_restart_is_another_run_with_another_stream(binary: &Path) {
    let mut server = master_with_keys(binary);
    let before = server.replication_info();
    server.kill();
    server.restart();
    let after = server.replication_info();
    assert_ne!((after.run_id, after.replid), (before.run_id, before.replid));
    assert_eq!((after.keys, after.has_backlog, after.offset), (0, false, 0));
    assert!(after.is_detached());
}
