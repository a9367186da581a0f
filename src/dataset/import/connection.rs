//! How an import reaches the old server: the address that the user gave, the lookup through a
//! Sentinel, and a connection for commands that notices when another server takes over the address.

use std::fmt;
use std::sync::Arc;

use hive_election_api::RunId;
use hive_operations::old_server::REPLY_TIMEOUT;
use hive_redis::client::{
    ConnectError, Connector, Endpoint, RedisAccess, RedisConnection, RedisReply,
};
use hive_redis::{MIN_IMPORT_VERSION, RedisInfo, classify_reply};
use hive_status::problem::Code;
use tokio::time::timeout;

use super::StartImport;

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
    /// The passwords without the user, which a Sentinel may not know.
    default_user_access: RedisAccess,
    /// No login at all. A server or a Sentinel without a password rejects a login that sends one.
    anonymous_access: RedisAccess,
    pub address: OldServerAddress,
}

impl ServerLocator {
    /// `node_access` has the client certificate, for an old server that demands one.
    ///
    /// # Errors
    ///
    /// What is wrong with the address or the CA, as a sentence.
    pub fn new(
        options: &StartImport,
        node_access: &RedisAccess,
        client_name: String,
    ) -> Result<ServerLocator, String> {
        let address = OldServerAddress::parse(&options.from)?;
        let ca = options.ca.as_deref().map(str::as_bytes).filter(|_| address.tls);
        if address.tls && ca.is_none() {
            return Err("give the CA that signed its certificate with --ca-file".to_owned());
        }
        let access = |username, password| {
            let access = node_access.for_external_server(username, password, ca);
            access.map_err(|reason| format!("--ca-file: {reason}"))
        };
        let connector = Connector {
            endpoint: address.endpoint.clone(),
            access: access(address.username.clone(), options.password.clone())?,
            server: None,
            client_name,
        };
        let default_user_access = access(None, options.password.clone())?;
        let anonymous_access = access(None, None)?;
        Ok(ServerLocator { connector, default_user_access, anonymous_access, address })
    }

    /// A connector to the old server itself.
    ///
    /// # Errors
    ///
    /// Why the Sentinel names no master, as a sentence.
    pub async fn resolve(&self) -> Result<Connector, String> {
        let Some(name) = &self.address.master_name else { return Ok(self.connector.clone()) };
        let endpoint = self.query_sentinel(name).await?;
        // Only the Sentinel may have a password.
        let server = Connector { endpoint, ..self.connector.clone() };
        let accepted = find_login(&server, &[&server.access, &self.anonymous_access]).await;
        Ok(accepted.unwrap_or(server))
    }

    /// Asks the Sentinel for the address of the master `name`.
    async fn query_sentinel(&self, name: &str) -> Result<Endpoint, String> {
        let Connector { endpoint, access, .. } = &self.connector;
        let logins = [access, &self.default_user_access, &self.anonymous_access];
        let sentinel = find_login(&self.connector, &logins).await.ok_or_else(|| {
            format!(
                "the Sentinel at {endpoint} refuses the login: if it has its own password, add that \
                 as a second line to --password-file"
            )
        })?;
        let mut sentinel = ControlConnection::new(sentinel);
        let reply = sentinel.query(&["SENTINEL", "GET-MASTER-ADDR-BY-NAME", name]).await?;
        let fields = if let RedisReply::List(fields) = reply { fields } else { Vec::new() };
        let port = fields.get(1).and_then(|port| port.parse().ok());
        let unknown = || format!("the Sentinel at {endpoint} knows no master '{name}'");
        let (host, port) = fields.into_iter().next().zip(port).ok_or_else(unknown)?;
        Ok(Endpoint { host, port })
    }
}

/// The connector with the first of these credentials that its server does not refuse.
async fn find_login(connector: &Connector, logins: &[&RedisAccess]) -> Option<Connector> {
    for access in logins {
        let connector = Connector { access: RedisAccess::clone(access), ..connector.clone() };
        let login = timeout(REPLY_TIMEOUT, connector.connect()).await;
        if !matches!(login, Ok(Err(ConnectError::Failed(RedisReply::Denied(_))))) {
            return Some(connector);
        }
    }
    None
}

/// Names the server in the reason of a failure, and adds the cure for a refused login.
pub(super) fn explain_failure(endpoint: &Endpoint, reason: &str) -> String {
    match ["NOAUTH", "WRONGPASS"].iter().any(|code| reason.contains(code)) {
        true => format!(
            "{endpoint}: {}: give its password with --password-file, and its user, if any, in the address",
            reason.trim_end_matches('.')
        ),
        false => format!("{endpoint}: {reason}"),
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
        explain_failure(&self.connector.endpoint, reason)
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
            ("redis://old/3", "database"),
            ("redis+sentinel://watch", "/mymaster"),
            ("redis://:hunter2@old", "--password-file"),
            ("redis://app:hun@ter2@old:6379", "--password-file"),
        ] {
            let reason = OldServerAddress::parse(text).expect_err(text);
            assert!(reason.contains(advice) && !reason.contains("ter2"), "{text}: {reason}");
        }
    }
}
