//! Receives copies of the data from any Redis of the hive, for backups.

use hive_election::RedisAddr;
use hive_redis::rdb::RdbChunk;
use hive_redis::timing::FILE_FINISH_TIMEOUT;
use hive_redis::{FullSyncHeader, RedisController, RedisSettings, new_connector, receive_rdb};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// Connects to a Redis as a replica that only wants the data. It announces no port and acknowledges
/// nothing, so neither Redis nor the hive counts it as a copy.
#[derive(Clone, Debug)]
pub struct RdbFetcher {
    settings: RedisSettings,
    shutdown: CancellationToken,
}

impl RdbFetcher {
    pub fn new(redis: &RedisController) -> RdbFetcher {
        RdbFetcher { settings: redis.settings().clone(), shutdown: redis.shutdown_token() }
    }

    /// Receives a copy from this Redis, or from the local one. `write` gets it in a thread that may
    /// block. Dropping the future closes the connection, and Redis stops.
    ///
    /// # Errors
    ///
    /// The reason of Redis, of the connection or of `write`, as the end of a sentence.
    pub async fn fetch<T: Send + 'static>(
        &self,
        source: Option<RedisAddr>,
        write: impl FnOnce(FullSyncHeader, mpsc::Receiver<RdbChunk>) -> Result<T, String>
        + Send
        + 'static,
    ) -> Result<T, String> {
        let endpoint = source.map(Into::into).or_else(|| self.settings.local.clone());
        let Some(endpoint) = endpoint else { return Err("this node has no Redis".to_owned()) };
        let connector = new_connector(&self.settings, endpoint, None, "backup-");
        let result = self
            .shutdown
            .run_until_cancelled(receive_rdb(connector, FILE_FINISH_TIMEOUT, write))
            .await;
        result.unwrap_or_else(|| Err("this node is stopping".to_owned()))
    }
}
