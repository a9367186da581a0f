//! How an import reaches the old server: the address that the user gave, the lookup through a
//! Sentinel, and a connection for commands that notices when another server takes over the address.

use std::fmt;
use std::sync::Arc;

use hive_election::RunId;
use hive_operations::old_server::REPLY_TIMEOUT;
use hive_redis::client::{
    ConnectError, Connector, Endpoint, RedisAccess, RedisConnection, RedisReply,
};
use hive_redis::{MIN_IMPORT_VERSION, RedisInfo, classify_reply};
use hive_status::problem::Code;
use tokio::time::timeout;

const DEFAULT_REDIS_PORT: u16 = 6379;
const DEFAULT_SENTINEL_PORT: u16 = 26379;

/// The URL of the old server, parsed. It contains no password.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OldServerAddress {
    /// The old server itself, or a Sentinel that knows it.
    pub endpoint: Endpoint,
    /// The name under which the Sentinel knows the master; `None` if `endpoint` is the server
    /// itself.
    pub master_name: Option<String>,
    /// The ACL user; `None` for the default user.
    pub username: Option<String>,
    /// The scheme is `rediss` or `rediss+sentinel`.
    pub tls: bool,
}

impl OldServerAddress {
    /// Parses `redis://[USER@]HOST[:PORT]` or `redis+sentinel://HOST[:PORT]/NAME`, each also with
    /// `rediss` for TLS.
    ///
    /// # Errors
    ///
    /// What is wrong, and how to write the address. The text contains no part of a password.
    pub fn parse(text: &str) -> Result<OldServerAddress, String> {
        let usage = "write redis://HOST:PORT";
        let (scheme, rest) = text.trim().split_once("://").ok_or(usage)?;
        let (tls, sentinel) = match scheme {
            "redis" => (false, false),
            "rediss" => (true, false),
            "redis+sentinel" => (false, true),
            "rediss+sentinel" => (true, true),
            _ => return Err(format!("{scheme}:// is unknown: {usage}")),
        };
        let (user, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        if user.contains(':') {
            return Err(
                "other users of the machine can read a password in a command: leave it out of the \
                        address, and use --password-file or HIVE_IMPORT_PASSWORD"
                    .to_owned(),
            );
        }
        if user.contains('%') {
            return Err("write the name of the user as it is, without %".to_owned());
        }
        let (host_port, path) = rest.split_once('/').unwrap_or((rest, ""));
        let master_name = match (sentinel, path) {
            (true, "") => {
                return Err(
                    "add the name of the master: redis+sentinel://HOST:PORT/mymaster".to_owned()
                );
            }
            (true, name) => Some(name.to_owned()),
            (false, "" | "0") => None,
            (false, _) => {
                return Err(
                    "all databases are imported: leave out what follows the port".to_owned()
                );
            }
        };
        let default_port = if sentinel { DEFAULT_SENTINEL_PORT } else { DEFAULT_REDIS_PORT };
        let endpoint = parse_endpoint(host_port, default_port).ok_or(usage)?;
        let username = Some(user).filter(|user| !user.is_empty()).map(str::to_owned);
        Ok(OldServerAddress { endpoint, master_name, username, tls })
    }

    /// The URL including the user name, which `Display` omits.
    pub fn to_string_with_user(&self) -> String {
        let text = self.to_string();
        match &self.username {
            Some(user) => text.replacen("://", &format!("://{user}@"), 1),
            None => text,
        }
    }
}

impl fmt::Display for OldServerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.tls { "rediss" } else { "redis" };
        match &self.master_name {
            None => write!(f, "{scheme}://{}", self.endpoint),
            Some(name) => write!(f, "{scheme}+sentinel://{}/{name}", self.endpoint),
        }
    }
}

fn parse_endpoint(host_port: &str, default_port: u16) -> Option<Endpoint> {
    let (host, port) = match host_port.strip_prefix('[') {
        Some(rest) => rest.split_once(']')?,
        None => host_port.find(':').map_or((host_port, ""), |at| host_port.split_at(at)),
    };
    let port = match port.strip_prefix(':') {
        Some(port) => port.parse().ok()?,
        None if port.is_empty() => default_port,
        None => return None,
    };
    let is_host_char = |c: char| c.is_ascii_alphanumeric() || "-_.:".contains(c);
    let is_valid_host = !host.is_empty() && host.chars().all(is_host_char);
    is_valid_host.then(|| Endpoint { host: host.to_owned(), port })
}

/// Finds the old server anew for each connection, because a Sentinel may name another master after
/// a failover.
#[derive(Clone)]
pub(super) struct ServerLocator {
    /// Connects to the given address, which is the server or a Sentinel.
    pub connector: Connector,
    /// The credentials of `connector` without the password. Most Sentinels have no password, and
    /// reject a login that sends one.
    pub anonymous_access: RedisAccess,
    pub address: OldServerAddress,
}

impl ServerLocator {
    /// A connector to the old server itself.
    ///
    /// # Errors
    ///
    /// Why the Sentinel names no master, as a sentence.
    pub async fn resolve(&self) -> Result<Connector, String> {
        let endpoint = match &self.address.master_name {
            None => return Ok(self.connector.clone()),
            Some(name) => self.query_sentinel(name).await?,
        };
        Ok(Connector { endpoint, ..self.connector.clone() })
    }

    /// Asks the Sentinel for the address of the master `name`, first with the password and then
    /// without.
    async fn query_sentinel(&self, name: &str) -> Result<Endpoint, String> {
        let endpoint = &self.connector.endpoint;
        let mut last_error = String::new();
        for access in [&self.connector.access, &self.anonymous_access] {
            let mut sentinel = ControlConnection::new(Connector {
                access: access.clone(),
                ..self.connector.clone()
            });
            match sentinel.query(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", name]).await {
                Ok(reply) => {
                    let fields =
                        if let RedisReply::List(fields) = reply { fields } else { Vec::new() };
                    let port = fields.get(1).and_then(|port| port.parse().ok());
                    let unknown = || format!("the Sentinel at {endpoint} knows no master '{name}'");
                    let (host, port) = fields.into_iter().next().zip(port).ok_or_else(unknown)?;
                    return Ok(Endpoint { host, port });
                }
                Err(reason) => last_error = reason,
            }
        }
        Err(last_error)
    }
}

/// A connection for commands to one Redis. It reconnects when needed.
pub(super) struct ControlConnection {
    pub connector: Connector,
    connection: Option<Arc<RedisConnection>>,
    /// Commands go only to the Redis with this run id; `None`: to any Redis. The address may lead
    /// to another server later, even to this hive, which must not get the commands of a cutover.
    pub pinned_run_id: Option<RunId>,
    /// The run id of the Redis at the other end; `None` until it has answered `INFO`.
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

    /// Reads `INFO`, and remembers the run id in it.
    pub async fn info(&mut self) -> Result<RedisInfo, String> {
        let reply = match self.connection.as_ref().filter(|connection| !connection.is_closed()) {
            Some(connection) => {
                // The short form of `INFO` lacks the counter of skipped commands.
                timeout(REPLY_TIMEOUT, connection.query(&["INFO"]))
                    .await
                    .unwrap_or(RedisReply::Disconnected)
            }
            None => self.connect().await?,
        };
        let info = self.parse_info(&reply)?;
        self.run_id = Some(info.replication.run_id);
        Ok(info)
    }

    /// Whether a Redis with another run id than the pinned one answers at the address.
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

    /// Parses the `INFO` of a server that is too old to be part of a hive, but can still be
    /// imported.
    fn parse_legacy_info(&self, reply: &RedisReply) -> Result<RedisInfo, String> {
        let RedisReply::Text(text) = reply else {
            return Err(self.error_message("it does not answer"));
        };
        match RedisInfo::parse_with_min_version(MIN_IMPORT_VERSION, text) {
            Ok(info) if info.cluster_enabled => {
                Err(self.error_message("it is a node of a Redis Cluster"))
            }
            Ok(info) => Ok(info),
            Err(_) => Err(self.error_message(
                "it is older than Redis 5.0: copy a file with `redis-cli --rdb` and `redis-hive \
                 restore` instead",
            )),
        }
    }

    fn error_message(&self, reason: &str) -> String {
        // The errors of `hive_redis` name the node's flag, but an import has a flag of its own.
        let reason = reason.replace("--redis-ca", "--ca-file");
        format!("{}: {reason}", self.connector.endpoint)
    }

    /// Connects, logs in, and returns the answer to the first `INFO`.
    async fn connect(&mut self) -> Result<RedisReply, String> {
        (self.connection, self.run_id) = (None, None);
        match timeout(REPLY_TIMEOUT, self.connector.connect_and_info()).await {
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

    /// Reads a setting with `CONFIG GET`.
    pub async fn get_setting(&mut self, name: &str) -> Result<String, String> {
        let reply = self.query(&["CONFIG", "GET", name]).await?;
        let value =
            if let RedisReply::List(reply) = reply { reply.into_iter().nth(1) } else { None };
        value.ok_or_else(|| self.error_message(&format!("it has no setting {name}")))
    }

    /// Sends a command. An error reply becomes an `Err`, like a failure of the connection.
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
        match timeout(REPLY_TIMEOUT, connection.query(command)).await {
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
                // Close the connection, so that the server does not execute the command later.
                connection.close();
                Err(self.error_message("it does not answer"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_as_people_write_them() {
        for (text, expected) in [
            ("redis://old", "redis://old:6379"),
            ("redis://app@old:7000/0", "redis://old:7000"),
            ("rediss://[fd00::1]", "rediss://[fd00::1]:6379"),
            (" redis://10.0.0.1:1/ ", "redis://10.0.0.1:1"),
            ("redis+sentinel://watch/mymaster", "redis+sentinel://watch:26379/mymaster"),
        ] {
            let parsed = OldServerAddress::parse(text).map(|address| address.to_string());
            assert_eq!(parsed.as_deref(), Ok(expected), "{text}");
        }
        let parsed = OldServerAddress::parse("redis://app@old").expect("an address");
        assert_eq!(parsed.username.as_deref(), Some("app"));
        assert_eq!(OldServerAddress::parse(&parsed.to_string_with_user()), Ok(parsed));
    }

    #[test]
    fn a_wrong_address_is_refused_with_the_right_form_and_without_a_password() {
        for (text, advice) in [
            ("old:6379", "redis://HOST:PORT"),
            ("http://old", "redis://HOST:PORT"),
            ("redis://", "redis://HOST:PORT"),
            ("redis://old:x", "redis://HOST:PORT"),
            ("redis://[::1]x", "redis://HOST:PORT"),
            ("redis://o ld", "redis://HOST:PORT"),
            ("redis://old/3", "all databases"),
            ("redis+sentinel://watch", "/mymaster"),
            ("redis://:hunter2@old", "--password-file"),
            ("redis://app:hun@ter2@old:6379", "--password-file"),
        ] {
            let reason = OldServerAddress::parse(text).expect_err(text);
            assert!(reason.contains(advice) && !reason.contains("ter2"), "{text}: {reason}");
        }
    }
}
