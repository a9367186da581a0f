//! Ends the full syncs of the local master when the election has found one that blocks the others
//! (ELECTION 2.8). Replicas that can still reach the master ask again at once.

use tokio::time::timeout;

use crate::client::{Connector, RedisReply};
use crate::timing::REPLY_TIMEOUT;

/// If this fails, Redis still ends a silent link after `repl-timeout`.
pub(crate) async fn end_full_syncs(connector: Connector) {
    let end = async {
        let connection = connector.connect().await.map_err(|_| RedisReply::Disconnected)?;
        let list = match connection.query(&["CLIENT", "LIST", "TYPE", "replica"]).await {
            RedisReply::Text(list) => list,
            refusal => return Err(refusal),
        };
        for id in list.lines().filter_map(id_if_syncing) {
            match connection.query(&["CLIENT", "KILL", "ID", id]).await {
                RedisReply::Integer(_) => {}
                refusal => return Err(refusal),
            }
        }
        Ok(())
    };
    if let Err(reason) =
        timeout(REPLY_TIMEOUT.get(), end).await.unwrap_or(Err(RedisReply::Disconnected))
    {
        tracing::warn!(event = "full_sync_stalled", ?reason, "cannot end a stalled full sync");
    }
}

/// The id in a replica's line of `CLIENT LIST`, unless that replica has its copy: it then sends
/// `REPLCONF ACK` every second.
fn id_if_syncing(line: &str) -> Option<&str> {
    let field = |name: &str| line.split(' ').find_map(|field| field.strip_prefix(name));
    field("id=").filter(|_| matches!(field("cmd="), Some("psync" | "sync")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_that_has_its_copy_keeps_its_link() {
        let lines = ["psync", "sync", "replconf"]
            .map(|cmd| format!("id=7 addr=10.0.0.9:4711 name= flags=S cmd={cmd} user=hive"));
        assert_eq!(lines.each_ref().map(|line| id_if_syncing(line)), [Some("7"), Some("7"), None]);
    }
}
