//! Makes a replica forbid its own election when its sidecar has been suspended with it.
//!
//! After a suspension Redis takes old bytes in its socket for contact with its master, and Valkey
//! wins a vote within milliseconds: sooner than the sidecar could forbid it. So that command always
//! waits in Redis, behind a read that blocks. The sidecar replaces the connection before the read
//! ends, and the rules allow no election while no read is blocked. If the sidecar dies, its
//! connection closes, and Cluster elects the replica as usual.

use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use hive_redis::client::{Connector, RedisReply};
use hive_status::problem::{Code, Problem};
use tokio::time::{Instant, timeout};

use super::{NO_FAILOVER, REPLY_TIMEOUT};
use crate::report::Server;
use crate::slots::{Slots, slot_of};

/// The node timeouts for which the read blocks: fewer than a replica stays current. It is replaced
/// after one.
const BLOCKED_TIMEOUTS: u32 = 4;

/// The pause after a failure, because Redis counts or logs each one.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The reply to the blocked read. Dropping it closes the connection, and Redis then discards the
/// command that waits behind the read.
type BlockedRead = BoxFuture<'static, RedisReply>;

#[derive(Default)]
pub(super) struct ElectionTimer {
    read: Option<BlockedRead>,
    attempted_at: Option<Instant>,
    /// Why the last attempt has failed.
    failure: Option<Problem>,
}

impl ElectionTimer {
    /// Takes each state of Redis, and returns whether a read is blocked.
    pub async fn renew(&mut self, server: &Server, connector: &Connector) -> bool {
        let master = server.table.myself.master().and_then(|id| server.table.get(id));
        let Some(master) = master.filter(|master| server.open && master.has_slots()) else {
            *self = ElectionTimer::default();
            return false;
        };
        // `CLIENT KILL`, `CLIENT UNBLOCK` and a move of the slot end the read early.
        self.read.take_if(|read| read.now_or_never().is_some());
        let interval = match (&self.failure, &self.read) {
            (Some(_), _) => RETRY_INTERVAL,
            (None, Some(_)) => server.node_timeout,
            (None, None) => Duration::ZERO,
        };
        // Redis refuses every read while the cluster is down.
        if server.cluster_ok && self.attempted_at.is_none_or(|at| at.elapsed() >= interval) {
            self.attempted_at = Some(Instant::now());
            let duration = server.node_timeout.saturating_mul(BLOCKED_TIMEOUTS);
            let started = timeout(REPLY_TIMEOUT.get(), start(connector, &master.slots, duration));
            match started.await.unwrap_or_else(|_| Err(failure("Redis does not answer"))) {
                Ok(read) => (self.read, self.failure) = (Some(read), None),
                Err(problem) => self.failure = Some(problem),
            }
        }
        self.read.is_some()
    }

    pub fn problem(&self) -> Option<Problem> {
        self.failure.clone().filter(|_| self.read.is_none())
    }
}

async fn start(
    connector: &Connector,
    slots: &Slots,
    duration: Duration,
) -> Result<BlockedRead, Problem> {
    let mut keys = (0..).map(|number| format!("redis-hive:timer:{number}"));
    let key = keys.find(|key| slots.contains(slot_of(key))).unwrap_or_default();
    let refused = || failure("Redis accepts no further connection");
    let connection = connector.connect().await.map_err(|_| refused())?;
    connection.query(&["READONLY"]).await;
    match connection.query(&["XREAD", "STREAMS", &key, "$"]).await {
        // The stream does not exist, so the reply is nil.
        RedisReply::Nil => {}
        RedisReply::Error(error) | RedisReply::Denied(error) => return Err(failure(&error)),
        _ => return Err(refused()),
    }
    let mut read = async move {
        let milliseconds = duration.as_millis().to_string();
        let command = ["XREAD", "BLOCK", &milliseconds, "STREAMS", &key, "$"];
        let (reply, ()) = tokio::join!(biased;
            connection.query(&command),
            async { connection.send_without_waiting(&["CONFIG", "SET", NO_FAILOVER, "yes"]) },
        );
        reply
    }
    .boxed();
    // The first poll sends both commands.
    (&mut read).now_or_never().map_or(Ok(read), |_| Err(refused()))
}

fn failure(reason: &str) -> Problem {
    Problem::new(Code::ClusterReplicaUnguarded, &[&reason])
}
