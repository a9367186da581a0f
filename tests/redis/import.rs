//! The cutover of an import, which ends the writes to the old server.

use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use hive_dataset::import::{OldServer, OldServerAddress};
use hive_election::{RedisAddr, RedisRole};
use hive_test_support::fake_redis::{is_replicaof, start_relay};
use hive_test_support::redis_server::RedisServer;
use hive_test_support::settings::redis_settings;

use crate::harness::system_redis;

/// During a suspension, another node may have ended the pause of the writes, and the old server may
/// have accepted writes as a replica.
#[tokio::test]
async fn a_cutover_that_was_suspended_fails_and_leaves_the_old_server_writable() {
    let Some(binary) = system_redis() else { return };
    let (old, local) = (RedisServer::master(&binary), RedisServer::fenced(&binary));
    local.follow(&old);
    let url = format!("redis://{}", relay_with_uptime_jump(&old));
    let address = OldServerAddress::parse(&url).expect("a valid address");
    let connected = OldServer::connect(&redis_settings(local.addr), &address, None, None).await;
    let mut old_server = connected.expect("the old server answers");
    let reason = old_server.stop_writes(true).await.expect_err("the cutover took too long");
    assert!(reason.contains("this node was suspended"), "{reason}");
    assert_eq!(old.replication_info().role, RedisRole::Master);
    old.query(&["SET", "key", "value"]);
}

/// A relay through which the server seems to have run for a day as soon as it was detached.
fn relay_with_uptime_jump(server: &RedisServer) -> RedisAddr {
    let detached = Arc::new(AtomicBool::new(false));
    let is_detached = Arc::clone(&detached);
    start_relay(
        server,
        move |request, server| {
            detached.fetch_or(is_replicaof(request), Ordering::SeqCst);
            server.write_all(request)
        },
        move |reply, client| {
            if is_detached.load(Ordering::SeqCst) {
                set_uptime_to_a_day(reply);
            }
            client.write_all(reply)
        },
    )
}

/// Changes a reply to `INFO`. To keep its length, the new line also replaces `uptime_in_days`.
fn set_uptime_to_a_day(info: &mut [u8]) {
    let position = |text: &[u8]| info.windows(text.len()).position(|it| it == text);
    if let (Some(from), Some(to)) = (position(b"uptime_in_seconds:"), position(b"hz:")) {
        let width = to - from - "uptime_in_seconds:\r\n".len();
        let line = format!("uptime_in_seconds:{:0width$}\r\n", 24 * 3600);
        info[from..to].copy_from_slice(line.as_bytes());
    }
}
