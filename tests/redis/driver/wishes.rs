//! Settings that are wished for, and the question who tends a Redis.

use std::time::Duration;

use hive_election::{HexId, Input, NodeId, RedisAddr, RedisOrder, RedisState, Target};
use hive_redis::RedisSettings;
use hive_test_support::redis_driver::RedisDriverHarness;
use hive_test_support::redis_server::{RedisServer, send};
use hive_test_support::settings::redis_settings;
use hive_test_support::wait;
use redis_hive::cli::dev::nodes::BOOT_FENCE;

use super::{is_up, master_of, system_redis};

fn min_replicas(server: &RedisServer) -> String {
    let reply = server.query(&["CONFIG", "GET", "min-replicas-to-write"]);
    let redis::Value::Array(pair) = reply else { panic!("{reply:?}") };
    redis::from_redis_value(pair.into_iter().nth(1).expect("a value")).expect("text")
}

async fn wait_for_min_replicas(server: &RedisServer, number: &str) {
    wait::until_async("the number is set", async || min_replicas(server) == number).await;
}

#[tokio::test]
async fn the_number_of_replicas_is_set_on_the_run_that_is_meant() {
    let Some(binary) = system_redis() else { return };
    let (server, watched) = (RedisServer::master(&binary), RedisServer::master(&binary));
    let mut driver = RedisDriverHarness::for_addr(server.addr);
    let run_id = driver.expect_up("the master", |_| true).await.run_id;
    driver.redis.set_min_replicas(Target::Local, run_id, 2);
    wait_for_min_replicas(&server, "2").await;
    driver.redis.watch(Some(master_of(&watched)));
    driver.redis.set_min_replicas(Target::Watched, watched.replication_info().run_id, 3);
    wait_for_min_replicas(&watched, "3").await;
    assert_eq!(min_replicas(&server), "2");

    driver.redis.set_min_replicas(Target::Local, HexId([5; 20]), 7);
    driver.drain_inputs();
    driver.expect_up("the next heartbeat", |_| true).await;
    driver.expect_up("and the next", |_| true).await;
    assert_eq!(min_replicas(&server), "2", "another run was meant");
}

#[tokio::test]
async fn a_desired_setting_waits_for_its_run_and_the_newest_counts() {
    let Some(binary) = system_redis() else { return };
    let server = RedisServer::master(&binary);
    let mut driver = RedisDriverHarness::for_addr(server.addr);
    let run_id = driver.expect_up("the master", |_| true).await.run_id;
    server.freeze();
    driver.expect_state(RedisState::Silent).await;
    driver.redis.set_min_replicas(Target::Local, run_id, 4);
    driver.redis.set_min_replicas(Target::Local, run_id, 5);
    server.thaw();
    wait_for_min_replicas(&server, "5").await;
    let set = server.section_field("commandstats", "cmdstat_config|set");
    assert!(set.starts_with("calls=1,"), "only the newest was set, once: {set}");
    // An order goes on while a wish is out.
    driver.redis.set_min_replicas(Target::Local, run_id, 0);
    driver.redis.send_order(1, Target::Local, run_id, RedisOrder::Detach);
    assert!(driver.expect_order_result(1).await.expect("it is parked").is_detached());
    wait_for_min_replicas(&server, "0").await;
}

#[tokio::test]
async fn a_refused_number_is_a_warning() {
    let Some(binary) = system_redis() else { return };
    let flags = [&BOOT_FENCE[..], &["--rename-command", "CONFIG", "NOCONFIG"]].concat();
    let server = RedisServer::start(&binary, &flags);
    let mut driver = RedisDriverHarness::for_addr(server.addr);
    let run_id = driver.expect_up("the server", |_| true).await.run_id;
    driver.redis.set_min_replicas(Target::Local, run_id, 1);
    let redis_status = driver
        .expect_status("the refusal", |it| {
            it.warnings.iter().any(|it| it.contains("min-replicas-to"))
        })
        .await;
    assert!(
        redis_status
            .warnings
            .iter()
            .any(|it| it.contains("refused CONFIG SET min-replicas-to-write 1"))
    );
}

fn node(port: u16) -> NodeId {
    NodeId::new([10, 0, 0, 1].into(), port)
}

async fn check_sidecar(
    driver: &mut RedisDriverHarness,
    addr: RedisAddr,
    expected_node: NodeId,
) -> (HexId, bool) {
    driver.redis.check_sidecar(addr, expected_node);
    driver
        .expect("who tends it", |input| match input {
            Input::SidecarChecked { node, run_id, has_sidecar, .. } if *node == expected_node => {
                Some((*run_id, *has_sidecar))
            }
            _ => None,
        })
        .await
}

#[tokio::test]
async fn a_master_shows_whether_it_has_a_sidecar() {
    let Some(binary) = system_redis() else { return };
    let server = RedisServer::master(&binary);
    let mut driver =
        RedisDriverHarness::start(RedisSettings { local: None, ..redis_settings(server.addr) });
    driver.redis.watch(Some(master_of(&server)));
    driver.expect_watched("the master", is_up).await;
    let run_id = server.replication_info().run_id;
    let named = |purpose: &str| RedisSettings {
        node_name: format!("{purpose}{}", node(6390)),
        ..redis_settings(server.addr)
    };

    // One that only watches or probes it does not tend it.
    let mut watcher = RedisDriverHarness::start(RedisSettings { local: None, ..named("") });
    watcher.redis.watch(Some(master_of(&server)));
    watcher.expect_watched("the master", is_up).await;
    assert_eq!(check_sidecar(&mut driver, server.addr, node(6390)).await, (run_id, false));

    let mut sidecar = RedisDriverHarness::start(named(""));
    sidecar.expect_up("its own Redis", |_| true).await;
    assert_eq!(check_sidecar(&mut driver, server.addr, node(6390)).await, (run_id, true));
    assert_eq!(check_sidecar(&mut driver, server.addr, node(639)).await, (run_id, false));
    drop(sidecar);
    wait_until_no_sidecar(&mut driver, &server).await;
}

async fn wait_until_no_sidecar(driver: &mut RedisDriverHarness, server: &RedisServer) {
    for _ in 0..50 {
        if !check_sidecar(driver, server.addr, node(6390)).await.1 {
            return;
        }
    }
    panic!("it is said to be tended when its hive is gone");
}

/// What is answered has megabytes, and the views of the master go on meanwhile.
#[tokio::test]
async fn a_long_list_of_clients_is_read_to_its_end() {
    let Some(binary) = system_redis() else { return };
    let server = RedisServer::master(&binary);
    let mut driver =
        RedisDriverHarness::start(RedisSettings { local: None, ..redis_settings(server.addr) });
    driver.redis.watch(Some(master_of(&server)));
    driver.expect_watched("the master", is_up).await;
    let name = "x".repeat(20_000);
    let mut clients: Vec<redis::Connection> = (0..300).map(|_| server.client()).collect();
    for client in &mut clients {
        send(client, &["CLIENT", "SETNAME", &name]).expect("it takes the name");
    }
    assert!(!check_sidecar(&mut driver, server.addr, node(6390)).await.1);
    let last = &format!("redis-hive-{}", node(6390));
    send(&mut server.client(), &["CLIENT", "SETNAME", last]).expect("it takes the name");
    let mut own = server.client();
    send(&mut own, &["CLIENT", "SETNAME", last]).expect("it takes the name");
    assert!(check_sidecar(&mut driver, server.addr, node(6390)).await.1);
    let dialled = server.section_field("clients", "connected_clients");
    driver.expect_watched("the same connection", is_up).await;
    assert!(dialled.parse::<u32>().expect("a number") >= 302);

    // No answer from one that is silent, and none about one that is not watched.
    server.freeze();
    driver.expect_watched("its silence", |state| *state == RedisState::Silent).await;
    driver.drain_inputs();
    driver.redis.check_sidecar(server.addr, node(1));
    driver.redis.check_sidecar(RedisAddr::DETACHED, node(2));
    let quiet = Duration::from_secs(1);
    let reply = tokio::time::timeout(quiet, async {
        driver
            .expect("an answer", |input| {
                matches!(input, Input::SidecarChecked { .. }).then_some(())
            })
            .await;
    });
    reply.await.expect_err("nobody can know");
}
