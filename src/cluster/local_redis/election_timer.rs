//! Makes a replica forbid its own election when its sidecar has been suspended with it.
//!
//! After a suspension Redis takes old bytes in its socket for contact with its master, and Valkey
//! wins a vote within milliseconds: sooner than the sidecar could forbid it. So that command always
//! waits in Redis, behind a read that blocks. The sidecar replaces the connection before the read
//! ends. If the sidecar dies, its connection closes, and Cluster elects the replica as usual.

use std::sync::Arc;
use std::time::Duration;

use hive_redis::client::{Connector, RedisConnection, RedisReply};
use tokio::time::Instant;

use super::NO_FAILOVER;
use crate::report::Server;
use crate::slots::{Slots, slot_of};

/// The node timeouts for which the read blocks: fewer than a replica stays current. It is replaced
/// after one.
const BLOCKED_TIMEOUTS: u32 = 4;

#[derive(Default)]
pub(super) struct ElectionTimer {
    connection: Option<Arc<RedisConnection>>,
    renewed_at: Option<Instant>,
    pub is_denied: bool,
}

impl ElectionTimer {
    /// Takes each state of Redis. The caller sets the time limit.
    pub async fn renew(&mut self, server: &Server, connector: &Connector) {
        let master = server.table.myself.master().and_then(|id| server.table.get(id));
        let Some(master) = master.filter(|master| server.electable && master.has_slots()) else {
            return *self = ElectionTimer::default();
        };
        if self.renewed_at.is_none_or(|at| at.elapsed() >= server.node_timeout) {
            self.renewed_at = Some(Instant::now());
            let duration = server.node_timeout.saturating_mul(BLOCKED_TIMEOUTS);
            let started = start(connector, &master.slots, duration).await;
            self.is_denied = matches!(started, Err(Some(RedisReply::Denied(_))));
            self.connection = started.ok();
        }
    }
}

/// Fails if Redis refuses the read, as while the cluster is down.
async fn start(
    connector: &Connector,
    slots: &Slots,
    duration: Duration,
) -> Result<Arc<RedisConnection>, Option<RedisReply>> {
    let mut keys = (0..).map(|number| format!("redis-hive:timer:{number}"));
    let key = keys.find(|key| slots.contains(slot_of(key))).ok_or(None)?;
    let connection = connector.connect().await.map_err(|_| None)?;
    connection.query(&["READONLY"]).await;
    match connection.query(&["XREAD", "STREAMS", &key, "$"]).await {
        // The stream does not exist, so the reply is nil.
        RedisReply::Unexpected => {}
        refusal => return Err(Some(refusal)),
    }
    let milliseconds = duration.as_millis().to_string();
    connection.send_without_waiting(&["XREAD", "BLOCK", &milliseconds, "STREAMS", &key, "$"]);
    connection.send_without_waiting(&["CONFIG", "SET", NO_FAILOVER, "yes"]);
    Ok(connection)
}
