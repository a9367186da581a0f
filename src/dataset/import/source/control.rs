//! A connection for questions and orders to a server.

use std::sync::Arc;

use hive_election::RunId;
use hive_redis::client::{ConnectError, Connector, RedisConnection, RedisReply};
use hive_redis::info::{MIN_IMPORT_VERSION, RedisInfo};
use hive_redis::timing::EXTERNAL_REPLY_TIMEOUT;
use hive_status::problem::Code;
use tokio::time::timeout;

use super::{classify_reply, connect_and_query_info};

/// A connection that is opened again when it is needed.
pub(super) struct ControlConnection {
    pub connector: Connector,
    connection: Option<Arc<RedisConnection>>,
    /// Only this run of the server gets orders; `None`: any server. The address may lead to another server later, also to the
    /// hive itself.
    pub pinned_run_id: Option<RunId>,
    /// The run at the other end of the connection; `None`: unknown.
    run_id: Option<RunId>,
}

impl ControlConnection {
    pub fn new(connector: Connector) -> ControlConnection {
        ControlConnection { connector, connection: None, pinned_run_id: None, run_id: None }
    }

    pub fn close(&mut self) {
        if let Some(connection) = self.connection.take() {
            connection.close();
        }
    }

    /// What `INFO` says.
    pub async fn info(&mut self) -> Result<RedisInfo, String> {
        let reply = match self.connection.as_ref().filter(|connection| !connection.is_closed()) {
            Some(connection) => timeout(EXTERNAL_REPLY_TIMEOUT, connection.info())
                .await
                .unwrap_or(RedisReply::Disconnected),
            None => self.connect().await?,
        };
        let info = self.parse_info(&reply)?;
        self.run_id = Some(info.replication.run_id);
        Ok(info)
    }

    /// Whether another server, or another run of the same one, answers at the address.
    pub fn is_replaced(&self) -> bool {
        self.pinned_run_id.is_some() && self.run_id.is_some() && self.run_id != self.pinned_run_id
    }

    fn parse_info(&self, reply: &RedisReply) -> Result<RedisInfo, String> {
        match classify_reply(reply) {
            (_, Some(info), _) => Ok(info),
            (_, None, Some((Code::RedisOld, _))) => self.parse_legacy_info(reply),
            (_, None, Some((_, reason))) => Err(self.error_message(&reason)),
            (_, None, None) => Err(self.error_message("it does not answer")),
        }
    }

    /// A server that is too old for a hive, and whose data may still be of use.
    fn parse_legacy_info(&self, reply: &RedisReply) -> Result<RedisInfo, String> {
        let RedisReply::Text(text) = reply else {
            return Err(self.error_message("it does not answer"));
        };
        match RedisInfo::parse_with_min_version(MIN_IMPORT_VERSION, text) {
            Ok(info) if info.cluster_enabled => Err(self.error_message("it is a node of a Redis Cluster")),
            Ok(info) => Ok(info),
            Err(_) => Err(self.error_message(
                "it is older than Redis 5.0: copy a file with `redis-cli --rdb` and `redis-hive restore` instead",
            )),
        }
    }

    fn error_message(&self, reason: &str) -> String {
        // The flags of a node are not those of this request.
        let reason = reason.replace("--redis-ca", "--ca-file");
        format!("{}: {reason}", self.connector.endpoint)
    }

    /// Connects, logs in, and returns the answer to the first `INFO`.
    async fn connect(&mut self) -> Result<RedisReply, String> {
        (self.connection, self.run_id) = (None, None);
        match timeout(EXTERNAL_REPLY_TIMEOUT, connect_and_query_info(self.connector.clone())).await
        {
            Ok(Ok((connection, reply))) => {
                self.connection = Some(connection);
                Ok(reply)
            }
            Ok(Err(ConnectError::Failed(reply))) => Ok(reply),
            Ok(Err(ConnectError::Refused)) => Err(self.error_message("nothing listens there")),
            Ok(Err(ConnectError::Unreachable)) => {
                Err(self.error_message("it cannot be reached from this node, or its name is wrong"))
            }
            Err(_) => Err(self.error_message("it does not answer")),
        }
    }

    /// The value of a setting.
    pub async fn get_setting(&mut self, name: &str) -> Result<String, String> {
        let reply = self.query(&["CONFIG", "GET", name]).await?;
        let value =
            if let RedisReply::List(reply) = reply { reply.into_iter().nth(1) } else { None };
        value.ok_or_else(|| self.error_message(&format!("it has no setting {name}")))
    }

    /// The answer to a command that is no error.
    pub async fn query<W: AsRef<[u8]>>(&mut self, command: &[W]) -> Result<RedisReply, String> {
        let needs_connect =
            self.connection.as_ref().is_none_or(|connection| connection.is_closed());
        if self.pinned_run_id.is_some() && (needs_connect || self.run_id.is_none()) {
            self.info().await?;
        } else if needs_connect {
            let reply = self.connect().await?;
            if let RedisReply::Denied(reason) | RedisReply::TlsRefused(reason) = &reply {
                return Err(self.error_message(reason));
            }
        }
        if self.is_replaced() {
            return Err(self.error_message("it has restarted, or another server answers there"));
        }
        let Some(connection) = &self.connection else {
            return Err(self.error_message("it closed the connection"));
        };
        match timeout(EXTERNAL_REPLY_TIMEOUT, connection.query(command)).await {
            Ok(
                RedisReply::Error(reason)
                | RedisReply::Denied(reason)
                | RedisReply::TlsRefused(reason),
            ) => Err(self.error_message(&reason)),
            Ok(RedisReply::Busy(_)) => Err(self.error_message("it is busy")),
            Ok(RedisReply::ProtectedMode) => Err(self.error_message("protected mode is on")),
            Ok(RedisReply::Disconnected) => Err(self.error_message("it closed the connection")),
            Ok(reply) => Ok(reply),
            Err(_) => {
                // It must not be executed later.
                connection.close();
                Err(self.error_message("it does not answer"))
            }
        }
    }
}
