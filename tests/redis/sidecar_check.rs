//! The driver finds out from the master's `CLIENT LIST` whether the sidecar of that master is
//! connected to it.

use std::time::Duration;

use hive_election::{Input, NodeId, RedisAddr, RedisState, RunId};
use hive_redis::RedisSettings;
use hive_test_support::redis_server::{RedisServer, send, unused_address};
use hive_test_support::servers::find_redis;
use hive_test_support::settings::redis_settings;
use hive_test_support::wait;

use crate::harness::{Driver, is_up};

fn node(port: u16) -> NodeId {
    NodeId::new([10, 0, 0, 1].into(), port)
}

/// Returns the run id of the master, and whether the sidecar of `node` is connected to it.
async fn check_sidecar(driver: &mut Driver, master: RedisAddr, node: NodeId) -> (RunId, bool) {
    driver.redis.check_sidecar(master, node);
    let result = driver.expect("the result of the check", |input| match input {
        Input::SidecarChecked { node: checked, run_id, has_sidecar, .. } if *checked == node => {
            Some((*run_id, *has_sidecar))
        }
        _ => None,
    });
    result.await
}

#[tokio::test]
async fn a_master_shows_whether_it_has_a_sidecar() {
    let Some(binary) = find_redis() else { return };
    let (server, mut driver) = (RedisServer::master(&binary), Driver::witness());
    let run_id = driver.watch(&server).await.run_id;
    let settings =
        || RedisSettings { node_name: node(6390).to_string(), ..redis_settings(server.addr) };

    // A node that only watches the master is not its sidecar.
    let mut watcher = Driver::start(RedisSettings { local: None, ..settings() });
    watcher.watch(&server).await;
    assert_eq!(check_sidecar(&mut driver, server.addr, node(6390)).await, (run_id, false));

    let mut sidecar = Driver::start(settings());
    sidecar.expect_run().await;
    assert_eq!(check_sidecar(&mut driver, server.addr, node(6390)).await, (run_id, true));
    // The name of this node is a prefix of the sidecar's name.
    assert_eq!(check_sidecar(&mut driver, server.addr, node(639)).await, (run_id, false));
    drop(sidecar);
    wait::until_async("the sidecar is gone", async || {
        !check_sidecar(&mut driver, server.addr, node(6390)).await.1
    })
    .await;
}

#[tokio::test]
async fn a_client_list_of_several_megabytes_is_read_to_its_end() {
    let Some(binary) = find_redis() else { return };
    let server = RedisServer::master(&binary);
    let named_client = |name: &str| {
        let mut client = server.client();
        send(&mut client, &["CLIENT", "SETNAME", name]).expect("the name is valid");
        client
    };
    let _clients: Vec<_> = (0..300).map(|_| named_client(&"x".repeat(20_000))).collect();
    assert!(server.client_list().len() > 6_000_000);
    let mut driver = Driver::witness();
    driver.watch(&server).await;
    assert!(!check_sidecar(&mut driver, server.addr, node(6390)).await.1);
    let _sidecar = named_client(&format!("redis-hive-{}", node(6390)));
    assert!(check_sidecar(&mut driver, server.addr, node(6390)).await.1);
    driver.expect_watched("the polls continue", is_up).await;
}

#[tokio::test]
async fn nothing_is_reported_about_a_master_that_is_silent_or_not_watched() {
    let Some(binary) = find_redis() else { return };
    let (server, mut driver) = (RedisServer::master(&binary), Driver::witness());
    driver.watch(&server).await;
    server.freeze();
    driver.expect_watched("the master is silent", |state| *state == RedisState::Silent).await;
    driver.redis.check_sidecar(server.addr, node(1));
    driver.redis.check_sidecar(unused_address(), node(2));
    let is_result = |input: &Input| matches!(input, Input::SidecarChecked { .. }).then_some(());
    let result = tokio::time::timeout(Duration::from_secs(1), driver.expect("a result", is_result));
    result.await.expect_err("the driver cannot know the result");
}
