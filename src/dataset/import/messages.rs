//! x

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use hive_status::admin::{Requester, RoutedReply};
use secrecy::SecretString;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

/// A request for the node.
#[derive(Debug)]
pub struct ImportRequest {
    /// What.
    pub command: ImportCommand,
    /// Who sent it.
    pub requester: Requester,
    /// The channel for the result. It is closed when the client no longer waits.
    pub reply: oneshot::Sender<RoutedReply>,
}

/// What the node has to do.
#[derive(Debug)]
pub enum ImportCommand {
    /// Begin to import.
    Start(Box<StartImport>),
    /// Make the data of the old server those of the hive.
    Cutover {
        /// How long the clients of that server wait with their writes, until they are disconnected.
        hold: Duration,
        /// Take over what the hive has, even if that server does not take part.
        force: bool,
    },
    /// End the import, and leave everything as it was.
    Abort,
    /// Watch the cutover of another node.
    Watch(Box<WatchCutover>),
}

/// The body of `POST /import`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StartImport {
    /// The address of the server, without a password.
    pub from: String,
    /// Its password.
    #[serde(default, deserialize_with = "deserialize_secret")]
    pub password: Option<SecretString>,
    /// The certificates that sign its own (PEM).
    #[serde(default)]
    pub ca: Option<String>,
    /// The hive may have data, which is replaced.
    #[serde(default)]
    pub replace: bool,
    /// That data may be discarded without a copy.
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
    /// The old server.
    pub old: StartImport,
    /// The Redis that imports its data.
    pub redis: SocketAddr,
    /// Its run id.
    pub run_id: String,
    /// For how many seconds the clients of the old server wait after the cutover.
    pub hold: u64,
}

/// The answer to `GET /import`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportStatus {
    /// How far it is.
    pub state: ImportPhase,
    /// The address of the old server, without a password.
    pub from: String,
    /// The number of bytes that have arrived.
    pub received_bytes: u64,
    /// Bytes of writes that the local Redis lacks; `None` until it has the copy.
    pub lag_bytes: Option<u64>,
    /// The number of keys at the old server.
    pub keys: u64,
    /// Since when the old server has been away; `None`: it is there.
    #[serde(default)]
    pub away_since: Option<String>,
    /// The result, or why there is none.
    pub text: String,
}

/// How far an import is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ImportPhase {
    /// This node has imported nothing since it started.
    #[default]
    None,
    /// The present data of the hive is saved.
    Saving,
    /// The local Redis receives a copy of the data.
    Copying,
    /// It has the copy, and receives every write.
    Following,
    /// The hive has taken over.
    Done,
    /// It ended without a result, and the hive has its old data.
    Failed,
    /// As [`ImportPhase::Failed`], because somebody wanted that.
    Aborted,
}

impl ImportPhase {
    /// Whether an import runs.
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
