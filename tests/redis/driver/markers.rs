//! What `--sync-replicas` needs from a Redis, and what it says if that is refused.

use hive_election::{Epoch, Input, StoredMetadata, StoredSyncState, Target};
use hive_redis::check_marker_rights;
use hive_redis::client::RedisAccess;
use hive_test_support::prerequisites::{find_server, installed_servers};
use hive_test_support::redis_driver::RedisDriverHarness;
use hive_test_support::redis_server::RedisServer;
use hive_test_support::settings::redis_settings;
use secrecy::SecretString;

#[tokio::test]
async fn missing_rights_are_named_with_the_command_that_grants_them() {
    for (name, binary) in installed_servers() {
        let server = RedisServer::fenced(&binary);
        assert_eq!(check_marker_rights(&redis_settings(server.addr)).await, None, "{name}");
        let rights = ["+@all", "-@pubsub"];
        server.query(&[&["ACL", "SETUSER", "hive", "on", ">secret"][..], &rights].concat());
        let mut as_user = redis_settings(server.addr);
        as_user.access =
            RedisAccess::fixed(Some("hive".into()), Some(SecretString::from("secret")));
        let reason = check_marker_rights(&as_user).await.expect("it may not publish");
        let (_, acl_command) = reason.split_once("Run on every Redis: ").expect("a command");
        server.query(&acl_command.split(' ').collect::<Vec<_>>());
        assert_eq!(check_marker_rights(&as_user).await, None, "{name}: {acl_command}");
    }
}

/// The node states to others only what its Redis has.
#[tokio::test]
async fn the_election_gets_the_stored_sync_state() {
    let Some(binary) = find_server("redis-system") else { return };
    let server = RedisServer::fenced(&binary);
    let mut driver = RedisDriverHarness::for_addr(server.addr);
    let metadata = |input: &Input| match input {
        Input::MetadataRead { run_id, metadata, is_local: true } => Some((*run_id, *metadata)),
        _ => None,
    };
    let (run_id, first) = driver.expect("what it keeps", metadata).await;
    assert_eq!(first, None);
    let sync = Some(StoredSyncState {
        lost: false,
        only_copy: false,
        tolerated_losses: 1,
        required_copies: 1,
    });
    let to_store = StoredMetadata { epoch: Epoch(3), copy: None, next_copy: None, sync };
    driver.redis.store_metadata(Target::Local, run_id, to_store);
    assert_eq!(driver.expect("it has it", metadata).await, (run_id, Some(to_store)));
}
