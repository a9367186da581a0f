//! Ends the Redis of a stopping pod while a script blocks it. Such a Redis accepts no order and ignores
//! SIGTERM, so writes would stay down until the end of the pod's grace period.

use tokio::time::timeout;

use crate::client::{BusyReason, Connector, RedisReply};
use crate::timing::REPLY_TIMEOUT;

/// Does nothing unless Redis is busy with a script. The caller has to know that another copy has the
/// acknowledged writes. The writes of the script itself reach neither a replica nor the AOF.
pub async fn shut_down_if_busy(connector: Connector) {
    let shut_down = async {
        let (connection, reply) = connector.connect_and_info().await.ok()?;
        if reply != RedisReply::Busy(BusyReason::Script) {
            return None;
        }
        Some(connection.query(&["SHUTDOWN", "NOSAVE"]).await)
    };
    let what = match timeout(REPLY_TIMEOUT.get(), shut_down).await {
        Ok(None) | Err(_) => return,
        Ok(Some(RedisReply::Denied(error) | RedisReply::Error(error))) => {
            format!("Redis refuses SHUTDOWN NOSAVE, so run it yourself: {error}")
        }
        Ok(Some(_)) => "Redis was shut down, so that a replica can take over".to_owned(),
    };
    tracing::warn!(
        event = "script_blocks_stop",
        what,
        "a script blocks the master of a stopping pod"
    );
}
