//! The requests that the import task serves, and the status that it publishes. The field names are
//! part of the JSON of `/import`.

use std::fmt;
use std::net::SocketAddr;

use hive_operations::import::CutoverOptions;
use hive_status::admin::{Requester, RoutedReply};
use secrecy::SecretString;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

/// A request to the import task, from HTTP or from a standby site.
#[derive(Debug)]
pub struct ImportRequest {
    pub command: ImportCommand,
    pub requester: Requester,
    /// Receives the result. The channel is closed when the client no longer waits.
    pub reply: oneshot::Sender<RoutedReply>,
}

#[derive(Debug)]
pub enum ImportCommand {
    Start(Box<StartImport>),
    /// Stop the writes to the old server, and replace the data of the hive by the imported copy.
    Cutover(CutoverOptions),
    /// Cancel the import. The old server and the hive keep their data.
    Abort,
    /// Watch the cutover of another node, and let the old server accept writes again if that node
    /// dies with the imported data.
    Watch(Box<WatchCutover>),
}

/// The body of `POST /import`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StartImport {
    /// The URL of the old server, without a password.
    pub from: String,
    /// One password on each line. All are tried, at the old server and at its Sentinel.
    #[serde(default, deserialize_with = "deserialize_secret")]
    pub password: Option<SecretString>,
    /// The CA certificates that sign the old server's certificate (PEM).
    #[serde(default)]
    pub ca: Option<String>,
    /// The import may replace keys that the hive already has.
    #[serde(default)]
    pub replace: bool,
    /// The hive's keys may be discarded without saving them.
    #[serde(default)]
    pub discard: bool,
}

impl fmt::Debug for StartImport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StartImport").field("from", &self.from).finish_non_exhaustive()
    }
}

fn deserialize_secret<'de, D: serde::Deserializer<'de>>(
    from: D,
) -> Result<Option<SecretString>, D::Error> {
    Ok(Option::<String>::deserialize(from)?.map(SecretString::from))
}

/// The body of `POST /import/watch`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WatchCutover {
    pub old: StartImport,
    /// The address of the Redis that imports the data.
    pub redis: SocketAddr,
    pub run_id: String,
    /// For how many seconds the writers of the old server wait after the cutover.
    pub hold: u64,
}

/// The answer to `GET /import`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportStatus {
    pub state: ImportPhase,
    /// The address of the old server, without a password.
    pub from: String,
    /// The number of bytes received from the old server.
    pub received_bytes: u64,
    /// Bytes of writes that the local Redis lacks; `None` until it has the copy, and if it has
    /// skipped writes.
    pub lag_bytes: Option<u64>,
    /// The number of keys in the copy; until that is complete, at the old server.
    pub keys: u64,
    /// Since when the old server has been unreachable or unusable; `None` while it works.
    #[serde(default)]
    pub away_since: Option<String>,
    /// The result of the import, or its current obstacle, as a sentence.
    pub text: String,
}

/// How far an import has got.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ImportPhase {
    /// This node has imported nothing since it started.
    #[default]
    None,
    /// The present data of the hive is being saved.
    Saving,
    /// The local Redis is receiving a full sync from the old server.
    Copying,
    /// The local Redis has the copy, and receives every write.
    Following,
    /// The cutover is complete, and the hive serves the imported data.
    Done,
    /// The import has failed, and the hive keeps its old data.
    Failed,
    /// The import was cancelled on request, and the hive keeps its old data.
    Aborted,
}

impl ImportStatus {
    /// Whether the local Redis has a copy, but could not execute some writes of the old server.
    pub fn lacks_writes(&self) -> bool {
        self.state == ImportPhase::Following
            && self.lag_bytes.is_none()
            && self.away_since.is_none()
    }
}

impl ImportPhase {
    pub fn is_running(self) -> bool {
        matches!(self, ImportPhase::Saving | ImportPhase::Copying | ImportPhase::Following)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_never_logged_with_its_password() {
        let body = r#"{"from":"redis://old:6379","password":"sesame","replace":true}"#;
        let start: StartImport = serde_json::from_str(body).expect("a request");
        assert!(start.password.is_some() && start.replace && !start.discard);
        let debug = format!("{:?}", ImportCommand::Start(Box::new(start)));
        assert!(debug.contains("old:6379") && !debug.contains("sesame"), "{debug}");
    }
}
