//! Receives copies of the data from any Redis of the hive, for backups.

use hive_election::RedisAddr;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use super::copy::receive;
use super::shelf::Title;
use crate::rdb::Part;
use crate::timing::FILE_ENDS;
use crate::{RedisSettings, dialer};

/// Connects to a Redis as a replica that only wants the data. It announces no port and acknowledges
/// nothing, so neither Redis nor the hive counts it as a copy.
#[derive(Clone, Debug)]
pub struct Copier {
    pub(crate) settings: RedisSettings,
    pub(crate) end: CancellationToken,
}

impl Copier {
    /// Receives a copy from this Redis, or from the local one. `write` gets it in a thread that may
    /// block. Dropping the future closes the connection, and Redis stops.
    ///
    /// # Errors
    ///
    /// The reason of Redis, of the connection or of `write`, as the end of a sentence.
    pub async fn copy<T: Send + 'static>(
        &self,
        from: Option<RedisAddr>,
        write: impl FnOnce(Title, mpsc::Receiver<Part>) -> Result<T, String> + Send + 'static,
    ) -> Result<T, String> {
        let endpoint = from.map(Into::into).or_else(|| self.settings.local.clone());
        let Some(endpoint) = endpoint else { return Err("this node has no Redis".to_owned()) };
        let dialer = dialer(&self.settings, endpoint, None, "backup-");
        let copied = self.end.run_until_cancelled(receive(dialer, FILE_ENDS, write)).await;
        copied.unwrap_or_else(|| Err("this node is stopping".to_owned()))
    }
}
