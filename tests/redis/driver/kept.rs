//! What the election keeps in a Redis is there for the next sidecar, and gone with the process.

use hive_election::{Epoch, Input, RedisOrder, RunId, StoredCopy, StoredMetadata, Target, Term};
use hive_test_support::prerequisites::{find_server, installed_servers};
use hive_test_support::redis_driver::RedisDriverHarness;
use hive_test_support::redis_server::RedisServer;
use hive_test_support::wait;

async fn next_metadata(driver: &mut RedisDriverHarness) -> (RunId, Option<StoredMetadata>) {
    driver
        .expect("what it keeps", |input| match input {
            Input::MetadataRead { run_id, metadata, is_local: true } => Some((*run_id, *metadata)),
            _ => None,
        })
        .await
}

fn stored_text(server: &RedisServer) -> String {
    let settings = server.query(&["CONFIG", "GET", "cluster-announce-*"]);
    redis::from_redis_value::<Vec<String>>(settings).expect("names and values").concat()
}

#[tokio::test]
async fn a_sidecar_that_restarts_finds_the_stored_metadata() {
    for (name, binary) in installed_servers() {
        let mut server = RedisServer::fenced(&binary);
        let mut driver = RedisDriverHarness::for_addr(server.addr);
        let (run_id, metadata) = next_metadata(&mut driver).await;
        assert_eq!(metadata, None, "{name}");
        let replid = server.replication_info().replid;
        let copy = StoredCopy { replid, term: Term::from_number(6), lineage: Some(run_id) };
        let next = StoredCopy { replid: run_id, term: Term::from_number(5), lineage: Some(replid) };
        let metadata =
            StoredMetadata { epoch: Epoch(7), copy: Some(copy), next_copy: Some(next), sync: None };
        driver.redis.store_metadata(Target::Local, run_id, metadata);
        wait::until_async("it is kept", async || stored_text(&server).contains("epoch-7")).await;

        // It stays through what happens to the copy.
        driver.redis.send_order(1, Target::Local, run_id, RedisOrder::Promote { was_empty: true });
        driver.expect_order_result(1).await.expect("it is promoted");
        server.query(&["FLUSHALL"]);
        drop(driver);
        let mut driver = RedisDriverHarness::for_addr(server.addr);
        assert_eq!(next_metadata(&mut driver).await, (run_id, Some(metadata)), "{name}");

        server.kill();
        server.restart();
        let (other, metadata) = next_metadata(&mut driver).await;
        assert!(other != run_id && metadata.is_none(), "{name}: {metadata:?}");
    }
}

/// An ACL user without `CONFIG`: everything else works.
#[tokio::test]
async fn a_redis_that_cannot_store_metadata_is_still_used() {
    let Some(binary) = find_server("redis-system") else { return };
    let server = RedisServer::fenced(&binary);
    server.query(&["ACL", "SETUSER", "default", "-config"]);
    let mut driver = RedisDriverHarness::for_addr(server.addr);
    let (run_id, metadata) = next_metadata(&mut driver).await;
    assert_eq!(metadata, None);
    driver.redis.store_metadata(
        Target::Local,
        run_id,
        StoredMetadata { epoch: Epoch(7), copy: None, next_copy: None, sync: None },
    );
    driver.redis.send_order(1, Target::Local, run_id, RedisOrder::Promote { was_empty: true });
    driver.expect_order_result(1).await.expect("it is promoted");
}
