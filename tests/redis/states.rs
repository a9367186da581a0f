//! The state that the driver reports of the local Redis, of the watched master, and of a probed
//! address.

use std::time::Duration;

use hive_election::{
    HexId, Input, Master, OrderError, RedisOrder, RedisRole, RedisState, ReplicationInfo, Target,
};
use hive_redis::RedisSettings;
use hive_redis::client::RedisAccess;
use hive_status::problem::Code;
use hive_test_support::clock::{run_ready_tasks, with_stopped_clock};
use hive_test_support::fake_redis::{
    MeteredRelay, start_canned_server, start_refusing_server, start_scripted_server,
};
use hive_test_support::redis_server::{RedisServer, unused_address};
use hive_test_support::servers::{find_redis, find_server, tested_servers};
use hive_test_support::settings::redis_settings;
use hive_test_support::snapshots::Texts;
use hive_test_support::wait;

use crate::harness::{
    Driver, PASSWORD, PROMOTE, assert_alive_when_full, find, finish_load, is_up, login, master_of,
    prepare_slow_load, server_with_password, start_endless_script,
};

const HTTP_ERROR: &[u8] = b"HTTP/1.1 400 Bad Request\r\n\r\n";
/// With this heartbeat, the driver polls only when a command or an event makes it.
const NO_HEARTBEAT: Duration = Duration::from_secs(3600);

// The local Redis

#[tokio::test]
async fn a_death_is_reported_at_once_and_a_restart_as_another_run() {
    let Some(binary) = find_redis() else { return };
    let mut server = RedisServer::fenced(&binary);
    Driver::for_addr(server.addr).assert_restart_detected(&mut server).await;
}

#[tokio::test]
async fn a_role_that_was_changed_by_hand_is_reported() {
    let Some(binary) = find_redis() else { return };
    let server = RedisServer::fenced(&binary);
    let mut driver = Driver::for_addr(server.addr);
    driver.expect_up("a detached replica", ReplicationInfo::is_detached).await;
    server.query(&["REPLICAOF", "NO", "ONE"]);
    driver.expect_up("a master", |it| it.role == RedisRole::Master).await;
}

#[tokio::test]
async fn a_load_a_link_and_its_loss_are_reported() {
    let Some(binary) = find_redis() else { return };
    let (mut master, replica) = (RedisServer::master(&binary), RedisServer::fenced(&binary));
    prepare_slow_load(&master, &replica);
    let keys = master.replication_info().keys;
    let mut driver = Driver::for_addr(replica.addr);
    let (run_id, follow) = (driver.expect_run().await, RedisOrder::Follow(master.addr));
    let following = driver.order(run_id, follow).await.expect("Redis follows");
    assert_eq!(following.upstream, Some(master.addr));
    driver.expect_up("the load", |it| it.loading).await;

    // A loading Redis refuses the order, so the driver has to repeat it.
    let id = driver.send(Target::Local, run_id, follow);
    driver.expect_polls(3).await;
    finish_load(&replica);
    assert!(!driver.expect_order_result(id).await.expect("Redis follows").loading);

    driver.expect_up("the link", |it| it.link_up && it.keys == keys && it.has_backlog).await;
    master.kill();
    driver.expect_up("the loss of the link", |it| !it.link_up && it.keys == keys).await;
}

#[tokio::test]
async fn the_progress_of_a_full_sync_is_reported() {
    let Some(binary) = find_redis() else { return };
    let (master, replica) = (RedisServer::master(&binary), RedisServer::fenced(&binary));
    prepare_slow_load(&master, &replica);
    let relay = MeteredRelay::in_front_of(&master);
    let mut driver = Driver::for_addr(replica.addr);
    let run_id = driver.expect_run().await;
    let is_receiving = |it: &ReplicationInfo| it.syncing && !it.loading;

    relay.allow(100_000);
    driver.send(Target::Local, run_id, RedisOrder::Follow(relay.addr));
    driver.expect_up("the transfer", |it| is_receiving(it) && it.loaded_bytes > 90_000).await;
    relay.allow(100_000);
    let received =
        driver.expect_up("more bytes", |it| is_receiving(it) && it.loaded_bytes > 190_000).await;
    relay.allow_all();
    let load = driver
        .expect_up("the load", |it| it.loading && it.loaded_bytes > received.loaded_bytes)
        .await;
    driver
        .expect_up("the load moves", |it| it.loading && it.loaded_bytes > load.loaded_bytes)
        .await;
    finish_load(&replica);
    assert_eq!(driver.expect_up("the link", |it| it.link_up && !it.loading).await.loaded_bytes, 0);
}

/// Clients may be waiting for the replicas of a new master.
#[tokio::test]
async fn a_link_to_a_new_master_is_reported_before_the_next_heartbeat() {
    let Some(binary) = find_redis() else { return };
    let (master, replica) = (RedisServer::master(&binary), RedisServer::fenced(&binary));
    let mut driver =
        Driver::start(RedisSettings { heartbeat: NO_HEARTBEAT, ..redis_settings(replica.addr) });
    let run_id = driver.expect_run().await;
    // The result is not awaited: the link may be up before it, and is then reported only once.
    driver.send(Target::Local, run_id, RedisOrder::Follow(master.addr));
    driver.expect_up("the link", |it| it.link_up).await;
}

#[tokio::test]
async fn a_frozen_server_is_silent_and_not_gone() {
    let Some(binary) = find_redis() else { return };
    let mut server = RedisServer::fenced(&binary);
    let mut driver = Driver::for_addr(server.addr);
    let run_id = driver.expect_run().await;
    server.freeze();
    driver.expect_state(RedisState::Silent).await;
    assert_eq!(driver.order(run_id, PROMOTE).await, Err(OrderError::Silent));
    driver.expect_state(RedisState::Silent).await;
    server.thaw();
    let thawed = driver.expect_up("the server is back", |_| true).await;
    assert_eq!((thawed.run_id, thawed.role), (run_id, RedisRole::Replica), "the order was sent");
    server.freeze();
    driver.expect_state(RedisState::Silent).await;
    server.kill();
    driver.expect_state(RedisState::Gone).await;
}

#[tokio::test]
async fn a_server_in_a_script_is_busy_and_gets_the_newest_order_afterwards() {
    let Some(binary) = find_redis() else { return };
    let server = RedisServer::master(&binary);
    let mut driver = Driver::for_addr(server.addr);
    let run_id = driver.expect_run().await;
    let script = start_endless_script(&server);
    driver.expect_state(RedisState::Busy).await;
    driver.send(Target::Local, run_id, RedisOrder::Follow(unused_address()));
    let id = driver.send(Target::Local, run_id, RedisOrder::Detach);
    for _ in 0..3 {
        driver.expect_state(RedisState::Busy).await;
    }
    server.query(&["SCRIPT", "KILL"]);
    assert!(driver.expect_order_result(id).await.expect("Redis is detached").is_detached());
    script.join().expect("the script has ended");
}

#[tokio::test]
async fn killed_connections_are_not_taken_for_a_death() {
    let Some(binary) = find_redis() else { return };
    let server = RedisServer::fenced(&binary);
    let mut driver = Driver::for_addr(server.addr);
    driver.watch(&server).await;
    let run_id = driver.expect_run().await;
    for _ in 0..5 {
        driver.drain_inputs();
        server.query(&["CLIENT", "KILL", "TYPE", "normal"]);
        for _ in 0..4 {
            let state = driver.expect("a state", |input| match input {
                Input::LocalRedis(state) | Input::WatchedMaster { state, .. } => Some(*state),
                _ => None,
            });
            let state = state.await;
            assert!(matches!(state, RedisState::Up(it) if it.run_id == run_id), "{state:?}");
        }
    }
    wait::until_async("both connections are open again", async || {
        let list = server.client_list();
        list.contains("name=redis-hive-test ") && list.contains("name=redis-hive-watch-test ")
    })
    .await;
}

#[tokio::test]
async fn a_full_redis_is_never_taken_for_dead() {
    let Some(binary) = find_redis() else { return };
    assert_alive_when_full(&RedisServer::fenced(&binary), RedisAccess::none()).await;
}

#[tokio::test]
async fn a_full_redis_with_a_password_is_never_taken_for_dead() {
    let Some(binary) = find_redis() else { return };
    assert_alive_when_full(&server_with_password(&binary), login(None, PASSWORD)).await;
}

// Servers that cannot be used

#[tokio::test]
async fn the_first_error_on_a_connection_decides_the_state_and_the_problem() {
    use Code::{RedisBusy, RedisFull, RedisLogin, RedisProtected};
    use RedisState::{Busy, Unusable};
    const FULL: &[u8] = b"-ERR max number of clients reached\r\n";
    const PROTECTED: &[u8] = b"-DENIED Redis is running in protected mode because ...\r\n";
    let (answers, refuses) = (start_canned_server, start_refusing_server);
    // Only the text tells the reasons of `RedisBusy` apart.
    let mut texts = Texts::new("first_errors");
    for (addr, state, code) in [
        (answers(FULL), Busy, RedisFull),
        (refuses(FULL), Busy, RedisFull),
        (answers(b"-LOADING Redis is loading the dataset\r\n"), Busy, RedisBusy),
        (answers(b"-BUSY Redis is busy running a script.\r\n"), Busy, RedisBusy),
        (answers(b"-MASTERDOWN Link with MASTER is down.\r\n"), Busy, RedisBusy),
        (answers(b"-NOAUTH Authentication required.\r\n"), Unusable, RedisLogin),
        (answers(PROTECTED), Unusable, RedisProtected),
        (refuses(PROTECTED), Unusable, RedisProtected),
    ] {
        for access in [RedisAccess::none(), login(None, PASSWORD)] {
            let case = format!("{code:?}, {access:?}");
            let mut driver = Driver::with_access(addr, access);
            assert_eq!(driver.next_state().await, state, "{case}");
            texts.add(code.entry().id, driver.expect_problem(code).await);
        }
    }
}

#[tokio::test]
async fn a_server_that_is_no_usable_redis_is_reported_with_a_reason() {
    let Some(binary) = find_redis() else { return };
    let cluster_node = RedisServer::start(&binary, &["--cluster-enabled", "yes", "--save", ""]);
    for (addr, code) in [
        (cluster_node.addr, Code::RedisCluster),
        (start_canned_server(HTTP_ERROR), Code::RedisUnusable),
        (start_canned_server(b"$22\r\nredis_version:6.0.16\r\n\r\n"), Code::RedisOld),
    ] {
        let mut driver = Driver::for_addr(addr);
        driver.expect_state(RedisState::Unusable).await;
        assert!(find(&driver.status().problems, code).is_some(), "{:?}", driver.status());
    }
    let unfinished_reply = start_canned_server(b"+");
    Driver::for_addr(unfinished_reply).expect_state(RedisState::Silent).await;
}

// The sections of `INFO`

/// Starts a driver, and fails unless its first ten polls succeed. Calls `prepare` before them.
async fn assert_ten_polls_succeed(settings: RedisSettings, prepare: impl FnOnce()) {
    let heartbeat = Duration::from_millis(20);
    let mut driver = Driver::start(RedisSettings { heartbeat, ..settings });
    driver.expect_run().await;
    prepare();
    driver.drain_inputs();
    for _ in 0..10 {
        let state = driver.next_state().await;
        assert!(is_up(&state), "{state:?}");
    }
}

#[tokio::test]
async fn most_polls_ask_only_for_the_sections_that_are_needed() {
    for (name, binary) in tested_servers() {
        let server = RedisServer::fenced(&binary);
        let log_all_commands = || server.config_set("slowlog-log-slower-than", "0");
        assert_ten_polls_succeed(redis_settings(server.addr), log_all_commands).await;
        let log = format!("{:?}", server.query(&["SLOWLOG", "GET", "100"]));
        // On a replica, `INFO stats` follows each short poll.
        let count = |word| log.matches(word).count();
        let (polls, short) = (count("INFO") - count("stats"), count("keyspace"));
        // Redis 6.2 accepts only one section in a command.
        let expected = if name == "redis-6.2" { 0..1 } else { polls / 2..polls };
        assert!(polls >= 9 && expected.contains(&short), "{name}: {short} of {polls} are short");
    }
}

/// Other products claim to be a recent Redis too.
#[tokio::test]
async fn a_server_that_refuses_several_sections_is_asked_for_all() {
    let info = include_str!("../corpus/info/master");
    let addr = start_scripted_server(move |command| match command {
        command if command.contains("keyspace") => "-ERR syntax error\r\n".into(),
        command if command.contains("INFO") => format!("${}\r\n{info}\r\n", info.len()).into(),
        _ => "+OK\r\n".into(),
    });
    assert_ten_polls_succeed(redis_settings(addr), || {}).await;
}

/// The `INFO` of Redis 6.2 has a line for every error code that a script has ever returned.
#[tokio::test]
async fn an_info_of_several_megabytes_leaves_redis_usable() {
    let Some(binary) = find_server("redis-6.2") else { return };
    let server = RedisServer::master(&binary);
    server.query(&["SET", "key", "value"]);
    let mut client = server.client();
    for round in 0..45 {
        let mut errors = redis::pipe();
        for number in 0..1_000 {
            let error = format!("CODE{round:012}{number:012} of a script");
            errors.cmd("EVAL").arg("return redis.error_reply(ARGV[1])").arg(0).arg(error);
        }
        errors.exec(&mut client).expect_err("the scripts return errors");
    }
    assert!(server.info().len() > 2 << 20, "INFO has only {} bytes", server.info().len());
    let mut driver = Driver::for_addr(server.addr);
    // The number of keys comes after the errors, so it shows that the whole reply was read.
    let replication = driver.expect_up("the server with its key", |it| it.keys == 1).await;
    assert_eq!(replication.replid, server.replication_info().replid);
    let detached = driver.order(replication.run_id, RedisOrder::Detach).await;
    assert!(detached.expect("the order is executed").is_detached());
}

// The watched master, and probes

/// How many connections the server accepts while `action` runs.
async fn count_connections(server: &RedisServer, action: impl Future<Output = ()>) -> u32 {
    let accepted = || server.info_field("total_connections_received").parse::<u32>();
    let before = accepted().expect("a number");
    action.await;
    // The second query opens a connection itself.
    accepted().expect("a number") - before - 1
}

#[tokio::test]
async fn a_master_is_watched_through_its_death_and_restart() {
    let Some(binary) = find_redis() else { return };
    let mut server = RedisServer::master(&binary);
    let mut driver = Driver::witness();
    let master = driver.watch(&server).await;
    let watch_again = async {
        driver.redis.watch(Some(Master { lineage: HexId([1; 20]), ..master }));
        driver.expect_watched("the same master", is_up).await;
    };
    assert_eq!(count_connections(&server, watch_again).await, 0);
    with_stopped_clock(async {
        server.kill();
        driver.expect_watched("its death", |state| *state == RedisState::Gone).await;
    })
    .await;
    server.restart();
    let restarted = driver.expect_watched("another run", is_up).await;
    assert!(matches!(restarted, RedisState::Up(it) if it.run_id != master.run_id));
}

#[tokio::test]
async fn a_probe_reports_what_is_at_an_address() {
    let Some(binary) = find_redis() else { return };
    let (local, locked) = (RedisServer::fenced(&binary), server_with_password(&binary));
    let watched = RedisServer::master(&binary);
    let mut driver = Driver::for_addr(local.addr);
    driver.assert_reachable(local.addr).await;
    assert_eq!(driver.probe(unused_address()).await, RedisState::Gone);
    assert_eq!(driver.probe(locked.addr).await, RedisState::Unusable);
    assert_eq!(driver.probe(start_canned_server(HTTP_ERROR)).await, RedisState::Unusable);

    // The watched master is probed over the existing connection.
    driver.watch(&watched).await;
    assert_eq!(count_connections(&watched, driver.assert_reachable(watched.addr)).await, 0);
}

#[tokio::test]
async fn a_probe_of_a_frozen_server_ends_after_the_election_timeout() {
    let Some(binary) = find_redis() else { return };
    let (watched, other) = (RedisServer::master(&binary), RedisServer::fenced(&binary));
    let election_timeout = Duration::from_millis(250);
    let mut driver = Driver::start(RedisSettings {
        local: None,
        heartbeat: NO_HEARTBEAT,
        election_timeout,
        ..redis_settings(watched.addr)
    });
    driver.watch(&watched).await;
    for server in [&watched, &other] {
        server.freeze();
        with_stopped_clock(async {
            driver.redis.probe(server.addr);
            run_ready_tasks().await;
            // Timers are rounded up to the next millisecond.
            tokio::time::advance(election_timeout + Duration::from_millis(1)).await;
            assert_eq!(driver.expect_probe_result(server.addr).await, RedisState::Silent);
        })
        .await;
    }
}

/// A failover changes the watched master while a probe waits for the old one.
#[tokio::test]
async fn a_probe_gets_its_result_although_its_server_is_no_longer_watched() {
    let Some(binary) = find_redis() else { return };
    let server = RedisServer::master(&binary);
    let mut driver = Driver::start(RedisSettings {
        local: None,
        election_timeout: Duration::from_secs(3600),
        ..redis_settings(server.addr)
    });
    driver.watch(&server).await;
    server.freeze();
    driver.redis.probe(server.addr);
    driver.redis.watch(None);
    run_ready_tasks().await;
    server.thaw();
    assert!(is_up(&driver.expect_probe_result(server.addr).await));
}

#[tokio::test]
async fn a_witness_watches_and_probes_but_reports_no_local_redis() {
    let Some(binary) = find_redis() else { return };
    let server = RedisServer::master(&binary);
    let mut driver = Driver::witness();
    driver.redis.serve_stale();
    driver.redis.probe(server.addr);
    driver.send(Target::Local, HexId([1; 20]), RedisOrder::Detach);
    driver.redis.watch(Some(master_of(&server)));
    let (mut probed, mut order_failed, mut master_polls) = (false, false, 0);
    // A local Redis would be reported several times during three polls of the master.
    while !(probed && order_failed && master_polls >= 3) {
        match driver.expect("any input", |input| Some(input.clone())).await {
            Input::ProbeResult { state, .. } => probed |= is_up(&state),
            Input::OrderDone { result, .. } => order_failed |= result == Err(OrderError::Gone),
            Input::WatchedMaster { state, .. } => master_polls += u32::from(is_up(&state)),
            Input::MetadataRead { is_local: false, .. } => {}
            other => panic!("a witness reported {other:?}"),
        }
    }
    assert_eq!(driver.probe(unused_address()).await, RedisState::Gone);
    assert_eq!(driver.status().run_id, None);
}
