//! The metadata that the election stores in a Redis. It survives a restart of the sidecar, and ends
//! with the Redis process.

use hive_election::{
    Epoch, Input, RunId, StoredCopy, StoredMetadata, StoredSyncState, Target, Term,
};
use hive_status::problem::Code;
use hive_test_support::redis_server::RedisServer;
use hive_test_support::servers::{find_redis, tested_servers};
use hive_test_support::wait;

use crate::harness::Driver;
use crate::settings::has_warning;

const ONLY_EPOCH: StoredMetadata = StoredMetadata {
    site_takeovers: 0,
    epoch: Epoch(7),
    copy: None,
    next_copy: None,
    sync: None,
    is_abandoned: false,
};

async fn next_metadata(driver: &mut Driver) -> (RunId, Option<StoredMetadata>) {
    let read = driver.expect("the metadata of the local Redis", |input| match input {
        Input::MetadataRead { run_id, metadata, is_local: true } => Some((*run_id, *metadata)),
        _ => None,
    });
    read.await
}

#[tokio::test]
async fn a_sidecar_that_restarts_finds_the_stored_metadata() {
    for (name, binary) in tested_servers() {
        let mut server = RedisServer::fenced(&binary);
        let mut driver = Driver::for_addr(server.addr);
        let (run_id, metadata) = next_metadata(&mut driver).await;
        assert_eq!(metadata, None, "{name}");
        let replid = server.replication_info().replid;
        let copy = StoredCopy { replid, term: Term::from_number(6), lineage: Some(run_id) };
        let next = StoredCopy { replid: run_id, term: Term::from_number(5), lineage: Some(replid) };
        let metadata = StoredMetadata { copy: Some(copy), next_copy: Some(next), ..ONLY_EPOCH };
        driver.redis.store_metadata(Target::Local, run_id, metadata);
        wait::until_async("the metadata is stored", async || {
            let settings = server.query(&["CONFIG", "GET", "cluster-announce-*"]);
            format!("{settings:?}").contains("epoch-7")
        })
        .await;

        // Neither a change of the role nor the loss of the data removes the metadata.
        driver.promote_empty(run_id).await;
        server.query(&["FLUSHALL"]);
        drop(driver);
        let mut driver = Driver::for_addr(server.addr);
        assert_eq!(next_metadata(&mut driver).await, (run_id, Some(metadata)), "{name}");

        server.restart();
        let (next_run, metadata) = next_metadata(&mut driver).await;
        assert!(next_run != run_id && metadata.is_none(), "{name}: {metadata:?}");
    }
}

/// A node may announce its sync state to other nodes only after its Redis has stored that state.
#[tokio::test]
async fn a_stored_sync_state_is_reported_back_to_the_election() {
    let Some(binary) = find_redis() else { return };
    let server = RedisServer::fenced(&binary);
    let mut driver = Driver::for_addr(server.addr);
    let (run_id, metadata) = next_metadata(&mut driver).await;
    assert_eq!(metadata, None);
    let sync = StoredSyncState {
        lost: false,
        only_copy: false,
        tolerated_losses: 1,
        required_copies: 1,
        last_write: Term::from_number(7),
    };
    let metadata = StoredMetadata { sync: Some(sync), ..ONLY_EPOCH };
    driver.redis.store_metadata(Target::Local, run_id, metadata);
    assert_eq!(next_metadata(&mut driver).await, (run_id, Some(metadata)));
}

#[tokio::test]
async fn a_redis_that_cannot_store_metadata_is_reported_and_still_used() {
    let Some(binary) = find_redis() else { return };
    let server = RedisServer::fenced(&binary);
    server.query(&["ACL", "SETUSER", "default", "-config"]);
    let mut driver = Driver::for_addr(server.addr);
    let (run_id, metadata) = next_metadata(&mut driver).await;
    assert_eq!(metadata, None);
    driver.redis.store_metadata(Target::Local, run_id, ONLY_EPOCH);
    driver.promote_empty(run_id).await;
    driver.expect_status("the warning", |it| has_warning(it, Code::MetadataRefused)).await;
}
