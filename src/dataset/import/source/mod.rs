//! A server outside of the hive whose data the hive takes over: what must be known of it, and the end of its writes.

mod address;
mod control;
mod cutover;
mod emptied;
mod feed;
mod hive;
mod place;

use std::net::SocketAddr;

pub use address::ExternalAddress;
use control::ControlConnection;
use cutover::{IMPOSSIBLE_REPLICA_COUNT, MIN_REPLICAS_TO_WRITE};
pub use cutover::{REOPEN_COMMANDS, UNTIL_RESTART_NOTE};
pub use feed::{ImportRelay, RelayProgress};
use hive_election::{RedisAddr, RedisRole, ReplicationInfo};
use hive_redis::client::{ConnectError, Connector, Endpoint, RedisAccess, RedisReply};
pub(crate) use hive_redis::copies::formats;
use hive_redis::info::{MIN_REDIS_VERSION, MemoryInfo, RedisInfo};
use hive_redis::new_connector;
pub(crate) use hive_redis::probes::contact::{classify_reply, connect_and_query_info};
use hive_redis::timing::EXTERNAL_REPLY_TIMEOUT;
use place::ServerLocator;
use secrecy::SecretString;
use tokio::time::timeout;

pub(crate) use crate::loader::RdbLoader;

/// The server, with a connection to it and one to the local Redis.
pub struct ExternalServer {
    locator: ServerLocator,
    server: ControlConnection,
    local: ControlConnection,
    /// What it reported last. Another run is another server.
    server_info: RedisInfo,
    /// What the local Redis reported last.
    local_info: RedisInfo,
    /// The number of databases of the local Redis; `None`: unknown.
    databases: Option<u32>,
    /// It belongs to another hive.
    in_hive: bool,
    /// How many replicas its writes need, if it is older than Redis 6.2.
    original_min_replicas: Option<String>,
}

/// What is left of a copy whose node was lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImportedCopyState {
    /// That Redis has ended, or has other data.
    Lost,
    /// It is there.
    Present,
    /// That Redis does not answer.
    Unknown,
}

/// Whether this run of a Redis of the hive still has the data that it imported from the `old` server.
pub async fn probe_imported_copy(
    loader: &RdbLoader,
    redis: SocketAddr,
    run_id: &str,
    source: &ReplicationInfo,
) -> ImportedCopyState {
    let endpoint = Endpoint { host: redis.ip().to_string(), port: redis.port() };
    let connector = new_connector(&loader.settings, endpoint, None, "import-");
    let info = match timeout(EXTERNAL_REPLY_TIMEOUT, connect_and_query_info(connector)).await {
        Ok(Err(ConnectError::Refused)) => return ImportedCopyState::Lost,
        Ok(Ok((_, reply))) => classify_reply(&reply).1,
        _ => None,
    };
    let Some(RedisInfo { replication: local, .. }) = info else {
        return ImportedCopyState::Unknown;
    };
    let is_other = local.run_id.to_string() != run_id || !local.shares_replid(source);
    if is_other { ImportedCopyState::Lost } else { ImportedCopyState::Present }
}

/// Connects to a server outside of the hive. `ca` has the certificates that sign its own (PEM), for TLS.
///
/// # Errors
///
/// Why its data cannot be imported, as a sentence that says what to do. Contains no password.
pub async fn connect_external(
    loader: &RdbLoader,
    address: &ExternalAddress,
    password: Option<SecretString>,
    ca: Option<&[u8]>,
) -> Result<ExternalServer, String> {
    if address.tls && ca.is_none() {
        return Err("give the CA that signed its certificate with --ca-file".to_owned());
    }
    let ca = ca.filter(|_| address.tls);
    let access = |password| {
        let own: &RedisAccess = &loader.settings.access;
        let access = own.for_external_server(address.username.clone(), password, ca);
        access.map_err(|reason| format!("--ca-file: {reason}"))
    };
    let connector = new_connector(&loader.settings, address.endpoint.clone(), None, "import-");
    let locator = ServerLocator {
        connector: Connector { access: access(password)?, ..connector },
        anonymous_access: access(None)?,
        address: address.clone(),
    };
    let local = loader.settings.local.clone().ok_or("this node has no Redis")?;
    let mut local = ControlConnection::new(new_connector(&loader.settings, local, None, "import-"));
    let databases = local.get_setting("databases").await.ok().and_then(|count| count.parse().ok());
    let (mut server, server_info, own) =
        connect_and_validate(&locator, &mut local, databases).await?;
    let original_min_replicas =
        match server_info.replication.version < MIN_REDIS_VERSION && !server_info.valkey {
            true => {
                let current = server.get_setting(MIN_REPLICAS_TO_WRITE).await?;
                // A cutover that failed has left this number.
                Some(if current == IMPOSSIBLE_REPLICA_COUNT { "0".to_owned() } else { current })
            }
            false => None,
        };
    let in_hive = false;
    Ok(ExternalServer {
        locator,
        server,
        local,
        server_info,
        local_info: own,
        databases,
        in_hive,
        original_min_replicas,
    })
}

/// Connects to the server, and checks that the local Redis can take its data.
async fn connect_and_validate(
    locator: &ServerLocator,
    local: &mut ControlConnection,
    databases: Option<u32>,
) -> Result<(ControlConnection, RedisInfo, RedisInfo), String> {
    let mut server = ControlConnection::new(locator.resolve().await?);
    let (server_info, local_info) = (server.info().await?, local.info().await?);
    server.pinned_run_id = Some(server_info.replication.run_id);
    check_source(&server_info, &local_info, databases)?;
    Ok((server, server_info, local_info))
}

/// Whether the local Redis can copy from this server.
fn check_source(
    source: &RedisInfo,
    local_info: &RedisInfo,
    databases: Option<u32>,
) -> Result<(), String> {
    if source.replication.role == RedisRole::Replica {
        return Err(match source.replication.upstream {
            Some(RedisAddr::DETACHED | RedisAddr::HANDED_OVER) => {
                "it accepts no writes since an earlier import: if it has the newest data, \
                                        run REPLICAOF NO ONE there first"
                    .to_owned()
            }
            Some(master) => format!("it is a replica: import from its master, redis://{master}"),
            None => {
                "it is a replica: import from its master, which INFO replication names".to_owned()
            }
        });
    }
    if source.replication.run_id == local_info.replication.run_id {
        return Err("it is the Redis of this node".to_owned());
    }
    check_compatible(source, local_info, databases)
}

/// Whether `maxmemory` allows the data. A replica ignores that limit, and a master refuses writes or deletes keys.
fn check_memory(source: &RedisInfo, local_info: &RedisInfo) -> Result<(), String> {
    let mib = |bytes: u64| bytes.div_ceil(1 << 20);
    let (data, max) = (data_bytes(source.memory, source.buffer_bytes), local_info.memory.max);
    if max > 0 && data > max {
        return Err(format!(
            "the data of the old server takes {} MiB of memory, and maxmemory of this node is {} MiB: \
             raise it on all nodes, during an import with CONFIG SET, because a restart ends the import",
            mib(data),
            mib(max)
        ));
    }
    Ok(())
}

/// Whether the local Redis can load a whole copy. If it cannot, it notices that when it has discarded its own data.
/// `databases`: how many it has.
fn check_compatible(
    source: &RedisInfo,
    local_info: &RedisInfo,
    databases: Option<u32>,
) -> Result<(), String> {
    if let Some(count) = databases.filter(|count| source.databases > *count) {
        let last = source.databases - 1;
        return Err(format!(
            "the old server has keys in database {last}, and the Redis of this node has only {count} databases: raise \
             `databases` on all nodes, and import again"
        ));
    }
    if formats::can_load_from(local_info, source) {
        return Ok(());
    }
    Err(format!(
        "it is {}, whose data the {} of this node cannot read: use the same version in the hive, or a newer one",
        formats::server_label(source),
        formats::server_label(local_info)
    ))
}

/// What the data of a server takes, without the buffers of its connections. Beyond its `maxmemory` there are only buffers:
/// otherwise it would evict keys, or refuse writes.
fn data_bytes(memory: MemoryInfo, buffers: u64) -> u64 {
    let data = memory.used.saturating_sub(buffers);
    if memory.max > 0 { data.min(memory.max) } else { data }
}

impl ExternalServer {
    /// What it reported last.
    pub fn last_replication(&self) -> &ReplicationInfo {
        &self.server_info.replication
    }

    /// Whether the hive can continue with the data, as both servers have reported it last.
    ///
    /// # Errors
    ///
    /// Why not, as a sentence that says what to do.
    pub fn check_importable(&self) -> Result<(), String> {
        check_compatible(&self.server_info, &self.local_info, self.databases)?;
        check_memory(&self.server_info, &self.local_info)
    }

    /// Whether the local Redis refuses clients that log in as they do at this server, with the password of the default user.
    pub async fn would_lock_clients_out(&self) -> bool {
        let access = self.locator.connector.access.clone();
        let query = connect_and_query_info(Connector { access, ..self.local.connector.clone() });
        let denied = matches!(
            timeout(EXTERNAL_REPLY_TIMEOUT, query).await,
            Ok(Ok((_, RedisReply::Denied(_))) | Err(ConnectError::Failed(RedisReply::Denied(_))))
        );
        denied && self.locator.address.username.is_none()
    }

    /// Its own address, also if a Sentinel named it.
    pub fn address(&self) -> ExternalAddress {
        let endpoint = self.server.connector.endpoint.clone();
        ExternalAddress { endpoint, master_name: None, ..self.locator.address.clone() }
    }

    /// Whether it refuses writes since a cutover.
    ///
    /// # Errors
    ///
    /// It does not answer.
    pub async fn is_detached(&mut self) -> Result<bool, String> {
        Ok(self.server.info().await?.replication.is_detached())
    }

    /// The present state of the server and of the local Redis.
    ///
    /// # Errors
    ///
    /// One of them does not answer, or another server has taken its place.
    pub async fn query_both(&mut self) -> Result<(ReplicationInfo, ReplicationInfo), String> {
        let remote = self.server.info().await?;
        if self.server.is_replaced() {
            return Err("the old server has restarted, or another one has taken over".to_owned());
        }
        self.server_info = remote;
        Ok((self.server_info.replication, self.query_local().await?))
    }

    /// As [`ExternalServer::query_both`]. If the server has restarted or is no master any more, the one that has taken its place
    /// counts from now on.
    ///
    /// # Errors
    ///
    /// There is no server that can be imported now.
    pub async fn query_or_relocate(
        &mut self,
    ) -> Result<(ReplicationInfo, ReplicationInfo), String> {
        match self.query_both().await {
            Ok((remote, local)) if remote.role == RedisRole::Master => Ok((remote, local)),
            _ => {
                let connected =
                    connect_and_validate(&self.locator, &mut self.local, self.databases).await?;
                (self.server, self.server_info, self.local_info) = connected;
                self.query_both().await
            }
        }
    }

    /// The state of the local Redis.
    ///
    /// # Errors
    ///
    /// It does not answer.
    pub async fn query_local(&mut self) -> Result<ReplicationInfo, String> {
        self.local_info = self.local.info().await?;
        Ok(self.local_info.replication)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffers_do_not_count_as_data() {
        let memory = |used, max| MemoryInfo { used, max, ..MemoryInfo::default() };
        assert_eq!(data_bytes(memory(600, 0), 80), 520);
        assert_eq!(data_bytes(memory(513, 512), 0), 512, "a full cache");
        assert_eq!(data_bytes(memory(300, 512), 0), 300);
        assert_eq!(data_bytes(memory(10, 0), 80), 0, "they were counted at another moment");
    }
}
