//! The old server of an import: the checks that its data fits the local Redis, and the commands of
//! a cutover in the form that this server understands.

use std::time::Duration;

use hive_election_api::{NodeId, RedisAddr, RedisRole, RunId};
use hive_operations::import::{ImportSource, OldServerKind, Progress, RelayProgress};
use hive_operations::old_server::{Command, OldHiveState, REPLY_TIMEOUT, ServerInfo, Servers};
use hive_redis::client::{
    BusyReason, ConnectError, Connector, NO_TLS_MESSAGE, RedisReply, replicaof_command,
};
use hive_redis::{
    CLIENT_NAME_PREFIX, MIN_REDIS_VERSION, MemoryInfo, RedisInfo, classify_reply, rdb,
};
use tokio::time::timeout;

use super::connection::{ControlConnection, OldServerAddress, ServerLocator};
use super::relay::{ImportRelay, RelayHandle};
use super::{ImportPhase, ImportTask, StartImport, cutover_rollback};
use crate::fake_master::FakeMaster;

/// Sentinels subscribe to this channel at each master that they watch.
const SENTINEL_CHANNEL: &str = "__sentinel__:hello";
/// Redis before 6.2 cannot pause only writes. A cutover makes such a server refuse writes by
/// raising this setting to `IMPOSSIBLE_REPLICA_COUNT`.
const MIN_REPLICAS_TO_WRITE: &str = "min-replicas-to-write";
const IMPOSSIBLE_REPLICA_COUNT: &str = "2147483647";
const MANAGED_SERVER_ADVICE: &str = "For a managed server, use `redis-hive import dump` instead";
const READ_ONLY_SETTING: &str = "replica-read-only";

/// The old server, with a connection to it and one to the local Redis.
pub(super) struct OldServer {
    pub task: ImportTask,
    pub options: StartImport,
    pub locator: ServerLocator,
    pub server: ControlConnection,
    pub local: ControlConnection,
    pub databases: Option<u32>,
    pub relay: Option<RelayHandle>,
    /// The old server's latest `INFO`.
    server_info: RedisInfo,
    /// The local Redis's latest `INFO`.
    local_info: RedisInfo,
    /// The old server's own `min-replicas-to-write`, to be restored later. Set only for servers
    /// before Redis 6.2, whose writes are stopped through that setting.
    original_min_replicas: Option<String>,
    /// The old server's own `replica-read-only`, to be restored if a cutover is undone.
    original_read_only: Option<String>,
}

impl OldServer {
    /// Connects to the old server and to the local Redis, and checks that they are compatible.
    ///
    /// # Errors
    ///
    /// Why the data cannot be imported, as a sentence that says what to do. It contains no
    /// password.
    pub async fn connect(task: &ImportTask, options: StartImport) -> Result<OldServer, String> {
        let redis = &task.node.redis;
        let local =
            redis.connector(redis.local.clone().ok_or("this node has no Redis")?, "import-");
        let locator = ServerLocator::new(&options, &redis.access, local.client_name.clone())?;
        let mut local = ControlConnection::new(local);
        let databases =
            local.get_setting("databases").await.ok().and_then(|count| count.parse().ok());
        let (mut server, server_info, local_info) =
            connect_and_validate(&locator, &mut local, databases).await?;
        let original_min_replicas =
            match server_info.replication.version < MIN_REDIS_VERSION && !server_info.valkey {
                true => {
                    let current = server.get_setting(MIN_REPLICAS_TO_WRITE).await?;
                    // If the setting is `IMPOSSIBLE_REPLICA_COUNT`, a failed cutover has left it
                    // so. The server's own value is unknown, so 0 is assumed.
                    Some(if current == IMPOSSIBLE_REPLICA_COUNT { "0".to_owned() } else { current })
                }
                false => None,
            };
        Ok(OldServer {
            task: task.clone(),
            options,
            locator,
            server,
            local,
            databases,
            relay: None,
            server_info,
            local_info,
            original_min_replicas,
            original_read_only: None,
        })
    }

    /// Whether the local Redis rejects the password with which clients log in as the default user
    /// at the old server.
    pub async fn would_lock_clients_out(&self) -> bool {
        let access = self.server.connector.access.clone();
        let connector = Connector { access, ..self.local.connector.clone() };
        let query = connector.connect_and_info();
        let denied = matches!(
            timeout(REPLY_TIMEOUT, query).await,
            Ok(Ok((_, RedisReply::Denied(_))) | Err(ConnectError::Failed(RedisReply::Denied(_))))
        );
        denied && self.locator.address.username.is_none()
    }

    /// The address of the old server itself, even if the user gave that of a Sentinel.
    pub fn address(&self) -> OldServerAddress {
        let endpoint = self.server.connector.endpoint.clone();
        OldServerAddress { endpoint, master_name: None, ..self.locator.address.clone() }
    }

    /// Checks that the old server would execute the commands of a cutover. This changes nothing
    /// there, except that it ends a pause that a failed cutover has left.
    ///
    /// # Errors
    ///
    /// Which command the server refuses, as a sentence that says what to do.
    pub async fn check_cutover_rights(&mut self) -> Result<(), String> {
        let refusal_message = |reason: String| {
            format!(
                "the cutover would fail, because the old server refuses a command ({reason}): \
                 give the user the rights in docs/operate/migrate.md, and remove `rename-command`. \
                 {MANAGED_SERVER_ADVICE}"
            )
        };
        // The master of another hive is stopped by a takeover instead of the commands that are
        // tested below.
        if self.detect_hive().await.map_err(refusal_message)? {
            return Ok(());
        }
        self.has_sentinels().await.map_err(refusal_message)?;
        let current = self.server.get_setting(READ_ONLY_SETTING).await.map_err(refusal_message)?;
        self.server
            .query(&["CONFIG", "SET", READ_ONLY_SETTING, &current])
            .await
            .map_err(refusal_message)?;
        // `REPLICAOF` with an invalid port tests the permission without changing the server's role.
        // A valid command could undo a role change that a Sentinel is making just now.
        let reply = self.server.query(&["REPLICAOF", "NO", "PORT"]).await;
        if let Some(reason) = reply.err().filter(|reason| is_forbidden(reason)) {
            return Err(refusal_message(reason));
        }
        self.execute(Command::ResumeWrites).await.map_err(refusal_message)
    }

    async fn has_sentinels(&mut self) -> Result<bool, String> {
        let channels = self.server.query(&["PUBSUB", "CHANNELS", SENTINEL_CHANNEL]).await?;
        Ok(matches!(channels, RedisReply::List(channels) if !channels.is_empty()))
    }

    /// Whether the old server is the master of another hive, judged by the names of its clients.
    async fn detect_hive(&mut self) -> Result<bool, String> {
        let clients = self.server.query(&["CLIENT", "LIST", "TYPE", "normal"]).await?;
        let RedisReply::Text(clients) = clients else { return Ok(false) };
        let mut names = clients.split(' ').filter_map(|field| field.strip_prefix("name="));
        Ok(names.any(|name| {
            let purpose = name.strip_prefix(CLIENT_NAME_PREFIX);
            // The connections of this import have the same prefix.
            purpose.is_some_and(|purpose| !purpose.starts_with("import-"))
        }))
    }

    /// Reads `replica-read-only` before the first cutover changes it. If the server refuses that,
    /// Redis's default is assumed.
    pub async fn remember_read_only(&mut self) {
        if self.original_read_only.is_none() {
            self.original_read_only = self.server.get_setting(READ_ONLY_SETTING).await.ok();
        }
    }
}

impl Servers for OldServer {
    async fn old_info(&mut self) -> Result<ServerInfo, String> {
        let info = self.server.info().await?;
        let summary = summarize(&info);
        if !self.server.is_replaced() {
            self.server_info = info;
        }
        Ok(summary)
    }

    async fn local_info(&mut self) -> Result<ServerInfo, String> {
        self.local_info = self.local.info().await?;
        Ok(summarize(&self.local_info))
    }

    fn is_replaced(&self) -> bool {
        self.server.is_replaced()
    }

    async fn execute(&mut self, command: Command) -> Result<(), String> {
        let server = &mut self.server;
        let set = |name, value| ["CONFIG", "SET", name, value];
        let reply = match (command, self.original_min_replicas.as_deref()) {
            (Command::PauseWrites(duration), None) => {
                let duration = duration.as_millis().to_string();
                server.query(&["CLIENT", "PAUSE", &duration, "WRITE"]).await
            }
            (Command::ResumeWrites, None) => server.query(&["CLIENT", "UNPAUSE"]).await,
            // Redis before 6.2 can only pause all clients, including this node, which then could
            // not end the pause.
            (Command::PauseWrites(_), Some(_)) => {
                server.query(&set(MIN_REPLICAS_TO_WRITE, IMPOSSIBLE_REPLICA_COUNT)).await
            }
            (Command::ResumeWrites, Some(original)) => {
                server.query(&set(MIN_REPLICAS_TO_WRITE, original)).await
            }
            (Command::SetReadOnly(enabled), _) => {
                server.query(&set(READ_ONLY_SETTING, if enabled { "yes" } else { "no" })).await
            }
            (Command::ResetReadOnly, _) => {
                let original = self.original_read_only.as_deref().unwrap_or("yes");
                server.query(&set(READ_ONLY_SETTING, original)).await
            }
            (Command::ReplicaOf(master), _) => server.query(&replicaof_command(master)).await,
            (Command::Promote, _) => server.query(&["REPLICAOF", "NO", "ONE"]).await,
            (Command::DisconnectClients, _) => {
                let normal = server.query(&["CLIENT", "KILL", "TYPE", "normal"]).await;
                normal.and(server.query(&["CLIENT", "KILL", "TYPE", "pubsub"]).await)
            }
            (Command::RewriteConfig, _) => server.query(&["CONFIG", "REWRITE"]).await,
        };
        reply.map(drop)
    }

    fn disconnect(&mut self) {
        self.server.close();
    }

    fn supports_write_pause(&self) -> bool {
        self.original_min_replicas.is_none()
    }

    async fn probe_hive(&mut self) -> Option<OldHiveState> {
        let query = self.server.connector.connect_and_info();
        let (Ok((_, reply)) | Err(ConnectError::Failed(reply))) =
            timeout(REPLY_TIMEOUT, query).await.ok()?
        else {
            return None;
        };
        match &reply {
            RedisReply::Busy(BusyReason::MasterDown) => return Some(OldHiveState::NoMaster),
            // This address used TLS before the takeover. A reply in plain text comes from a node
            // that refuses clients because its hive has no master.
            RedisReply::TlsRefused(reason) if reason.starts_with(NO_TLS_MESSAGE) => {
                return Some(OldHiveState::NoMaster);
            }
            _ => {}
        }
        let old = classify_reply(&reply).1?.replication;
        if old.role == RedisRole::Master {
            return Some(OldHiveState::HasMaster);
        }
        // A Redis that has restarted is detached too, and knows nothing of the takeover.
        (Some(old.run_id) == self.server.pinned_run_id).then_some(OldHiveState::Detached)
    }
}

impl ImportSource for OldServer {
    async fn relocate(&mut self) -> Result<(), String> {
        let connected =
            connect_and_validate(&self.locator, &mut self.local, self.databases).await?;
        (self.server, self.server_info, self.local_info) = connected;
        self.original_read_only = None;
        Ok(())
    }

    fn check_importable(&self) -> Result<(), String> {
        check_compatible(&self.server_info, &self.local_info, self.databases)?;
        check_memory(&self.server_info, &self.local_info)
    }

    async fn kind(&mut self) -> Result<OldServerKind, String> {
        if self.has_sentinels().await? {
            return Ok(OldServerKind::WatchedBySentinels);
        }
        if self.detect_hive().await? {
            return Ok(OldServerKind::Hive);
        }
        self.remember_read_only().await;
        Ok(OldServerKind::Standalone)
    }

    async fn open_relay(&mut self) -> Result<RedisAddr, String> {
        let fake_master = FakeMaster::listen(&self.task.node.redis.access).await?;
        let from = fake_master.addr()?;
        let relay = ImportRelay::start(self, fake_master).await;
        self.relay = Some(relay.map_err(|reason| match is_forbidden(&reason) {
            true => format!("{reason}. {MANAGED_SERVER_ADVICE}"),
            false => reason,
        })?);
        Ok(from)
    }

    fn relay(&self) -> RelayProgress {
        self.relay.as_ref().map(|relay| relay.progress.borrow().clone()).unwrap_or_default()
    }

    fn stop_resync(&mut self) {
        self.relay.iter().for_each(|relay| relay.disconnect.cancel());
    }

    async fn request_watcher(
        &mut self,
        node: NodeId,
        run_id: RunId,
        hold: Duration,
    ) -> Result<(), String> {
        cutover_rollback::request_watcher(self, node, run_id, hold).await
    }

    fn publish(&mut self, progress: &Progress) {
        let Progress { received_bytes, is_complete, lag_bytes, keys, away_since, obstacle } =
            progress.clone();
        self.task.status.send_modify(|status| {
            status.state = if is_complete { ImportPhase::Following } else { ImportPhase::Copying };
            (status.received_bytes, status.lag_bytes, status.keys) =
                (received_bytes, lag_bytes, keys);
            (status.away_since, status.text) = (away_since, obstacle);
        });
    }
}

/// Whether an error says that the user may not send a command, or that the command was renamed.
fn is_forbidden(reason: &str) -> bool {
    reason.contains("NOPERM") || reason.contains("unknown command")
}

fn summarize(info: &RedisInfo) -> ServerInfo {
    let RedisInfo { replication, uptime, unexpected_errors, .. } = *info;
    ServerInfo { replication, uptime, skipped_commands: unexpected_errors.unwrap_or(0) }
}

/// Connects to the old server, and checks that the local Redis can replicate from it.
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

/// Checks that the old server is a master other than the local Redis, with compatible data.
fn check_source(
    old: &RedisInfo,
    local_info: &RedisInfo,
    databases: Option<u32>,
) -> Result<(), String> {
    if old.replication.role == RedisRole::Replica {
        return Err(match old.replication.upstream {
            Some(RedisAddr::DETACHED | RedisAddr::TAKEN_OVER) => {
                "it accepts no writes since an earlier import: if it has the newest data, \
                                        run REPLICAOF NO ONE and CONFIG REWRITE there first"
                    .to_owned()
            }
            Some(master) => format!("it is a replica: import from its master, redis://{master}"),
            None => {
                "it is a replica: import from its master, which INFO replication names".to_owned()
            }
        });
    }
    if old.replication.run_id == local_info.replication.run_id {
        return Err("it is the Redis of this node".to_owned());
    }
    check_compatible(old, local_info, databases)
}

/// Checks that the local Redis, which has `databases` databases, can load a full sync from the old
/// server. Redis itself would notice a mismatch only after discarding its own data.
pub(crate) fn check_compatible(
    old: &RedisInfo,
    local_info: &RedisInfo,
    databases: Option<u32>,
) -> Result<(), String> {
    if let Some(count) = databases.filter(|count| old.databases > *count) {
        let last = old.databases - 1;
        return Err(format!(
            "the old server has keys in database {last}, and the Redis of this node has only \
             {count} databases: raise `databases` on all nodes, and import again"
        ));
    }
    if rdb::can_load_from(local_info, old) {
        return Ok(());
    }
    let detail = if old.has_expiring_fields { " with hash fields that expire" } else { "" };
    Err(format!(
        "it is {}{detail}, whose data the {} of this node cannot read: use the same version in the \
         hive, or a newer one",
        rdb::server_label(old),
        rdb::server_label(local_info)
    ))
}

/// Checks that the data fits into `maxmemory`. A replica ignores that limit, but once it is the
/// master it would refuse writes or evict keys.
fn check_memory(old: &RedisInfo, local_info: &RedisInfo) -> Result<(), String> {
    let mib = |bytes: u64| bytes.div_ceil(1 << 20);
    let (data, max) = (data_bytes(old.memory, old.buffer_bytes), local_info.memory.max);
    if max > 0 && data > max {
        return Err(format!(
            "the data of the old server takes {} MiB of memory, and maxmemory of this node is {} \
             MiB: raise it on all nodes, during an import with CONFIG SET, because a restart \
             ends the import",
            mib(data),
            mib(max)
        ));
    }
    Ok(())
}

/// The memory that a server's data takes, without the buffers of its connections. Anything above
/// `maxmemory` must be buffers too, or the server would evict keys or refuse writes.
fn data_bytes(memory: MemoryInfo, buffers: u64) -> u64 {
    let data = memory.used.saturating_sub(buffers);
    if memory.max > 0 { data.min(memory.max) } else { data }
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
        assert_eq!(data_bytes(memory(10, 0), 80), 0, "the buffers were counted later");
    }
}
