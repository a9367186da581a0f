//! The old server of an import: the checks that its data fits the local Redis, and the commands
//! that stop its writes at the cutover or let it accept writes again.
//!
//! The old server may be the master of another hive, which would replace a master that refuses
//! writes. So such a master gets a handover instead: a `REPLICAOF` with a special address, after
//! which its hive elects no master (ELECTION 2.14).

use std::fmt::Write;
use std::time::Duration;

use hive_election::{RedisAddr, RedisRole, ReplicationInfo};
use hive_redis::client::{
    BusyReason, ConnectError, Connector, NO_TLS_MESSAGE, RedisReply, replicaof_command,
};
use hive_redis::{
    CLIENT_NAME_PREFIX, MIN_REDIS_VERSION, MemoryInfo, RedisInfo, RedisSettings, classify_reply,
    rdb,
};
use secrecy::SecretString;
use tokio::time::{Instant, sleep, timeout};

use super::connection::{ControlConnection, OldServerAddress, REPLY_TIMEOUT, ServerLocator};

/// How long a cutover pauses the writes to the old server. The pause ends by itself after this
/// time, so writers continue if this node dies during the cutover.
const CUTOVER_PAUSE_DURATION: Duration = Duration::from_secs(5);
/// How long a cutover with `--hold` pauses the writes to the old server. The pause must not end by
/// itself, because the old server is a writable replica meanwhile and would accept writes. If this
/// node dies, the node that watches the cutover ends the pause.
const CUTOVER_HOLD_DURATION: Duration = Duration::from_secs(24 * 3600);
/// A cutover with `--hold` is rolled back if it takes this long. After a minute, the node that
/// watches the cutover ends the pause of the writes, so the old server could accept writes that the
/// imported copy lacks.
const HELD_CUTOVER_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a cutover waits for the local Redis to become a master before it disconnects the
/// clients of the old server. It cannot wait longer, because the pause of their writes is then
/// about to end.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(4);
/// How long the local Redis may take to receive the last writes of the old server.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);
/// How often the offsets of both servers are compared in a cutover. Short, because writers wait.
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(1);
/// How long the old hive may take to show that it elects no new master. Its nodes poll their
/// master several times a second.
const HANDOVER_CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the old hive's master must stay detached before the handover counts as successful. A
/// hive whose version does not know handovers elects a new master within this time.
const HANDOVER_STABLE_AFTER: Duration = Duration::from_secs(1);
/// How long the commands that roll back or finish a cutover are retried at the old server.
const CUTOVER_RELEASE_TIMEOUT: Duration = Duration::from_secs(10);
/// Sentinels subscribe to this channel at each master that they watch.
const SENTINEL_CHANNEL: &str = "__sentinel__:hello";
/// Redis before 6.2 cannot pause only writes. A cutover makes such a server refuse writes by
/// raising this setting to `IMPOSSIBLE_REPLICA_COUNT`.
const MIN_REPLICAS_TO_WRITE: &str = "min-replicas-to-write";
const IMPOSSIBLE_REPLICA_COUNT: &str = "2147483647";
const READ_ONLY_SETTING: &str = "replica-read-only";
/// The commands that let an old server accept writes again, whatever a cutover has left there.
pub const REOPEN_COMMANDS: &str =
    "REPLICAOF NO ONE, then CLIENT UNPAUSE (before Redis 6.2: CONFIG SET min-replicas-to-write 0)";
/// Added to the result of a cutover if the old server's configuration file could not be rewritten.
pub const UNTIL_RESTART_NOTE: &str = " until it restarts, so stop it soon";

/// The old server, with a connection to it and one to the local Redis.
pub struct OldServer {
    pub(super) locator: ServerLocator,
    pub(super) server: ControlConnection,
    pub(super) local: ControlConnection,
    /// The old server's latest `INFO`.
    server_info: RedisInfo,
    /// The local Redis's latest `INFO`.
    local_info: RedisInfo,
    pub(super) databases: Option<u32>,
    /// The old server is the master of another hive.
    in_hive: bool,
    /// The old server's own `min-replicas-to-write`, to be restored later. Set only for servers
    /// before Redis 6.2, whose writes are stopped through that setting.
    original_min_replicas: Option<String>,
}

/// What a new client of the old hive finds after the handover.
enum OldHiveState {
    /// The nodes refuse the client, because they have no master.
    NoMaster,
    /// The connection leads to the old master itself, which is detached.
    Detached,
    /// The old hive has a master, so the handover has failed.
    HasMaster,
}

impl OldServer {
    /// Connects to the old server and to the local Redis, and checks that they are compatible. `ca`
    /// has the certificates that sign the old server's certificate (PEM), for TLS.
    ///
    /// # Errors
    ///
    /// Why the data cannot be imported, as a sentence that says what to do. It contains no
    /// password.
    pub async fn connect(
        redis: &RedisSettings,
        address: &OldServerAddress,
        password: Option<SecretString>,
        ca: Option<&[u8]>,
    ) -> Result<OldServer, String> {
        if address.tls && ca.is_none() {
            return Err("give the CA that signed its certificate with --ca-file".to_owned());
        }
        let ca = ca.filter(|_| address.tls);
        let access = |password| {
            let access = redis.access.for_external_server(address.username.clone(), password, ca);
            access.map_err(|reason| format!("--ca-file: {reason}"))
        };
        let connector = redis.connector(address.endpoint.clone(), "import-");
        let locator = ServerLocator {
            connector: Connector { access: access(password)?, ..connector },
            anonymous_access: access(None)?,
            address: address.clone(),
        };
        let local = redis.local.clone().ok_or("this node has no Redis")?;
        let mut local = ControlConnection::new(redis.connector(local, "import-"));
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
            locator,
            server,
            local,
            server_info,
            local_info,
            databases,
            in_hive: false,
            original_min_replicas,
        })
    }

    /// The replication state in the old server's latest `INFO`.
    pub fn last_replication(&self) -> &ReplicationInfo {
        &self.server_info.replication
    }

    /// Checks, by the latest `INFO` of both servers, that the local Redis can load the data and has
    /// enough `maxmemory` for it.
    ///
    /// # Errors
    ///
    /// What does not fit, as a sentence that says what to do.
    pub fn check_importable(&self) -> Result<(), String> {
        check_compatible(&self.server_info, &self.local_info, self.databases)?;
        check_memory(&self.server_info, &self.local_info)
    }

    /// Whether the local Redis rejects the password with which clients log in as the default user
    /// at the old server.
    pub async fn would_lock_clients_out(&self) -> bool {
        let access = self.locator.connector.access.clone();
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

    /// Whether a cutover has detached the old server, so that it refuses writes.
    pub async fn is_detached(&mut self) -> Result<bool, String> {
        Ok(self.server.info().await?.replication.is_detached())
    }

    /// Reads the current state of the old server and of the local Redis, in this order.
    ///
    /// # Errors
    ///
    /// One of the two does not answer, or the old server has been restarted or replaced.
    pub async fn query_both(&mut self) -> Result<(ReplicationInfo, ReplicationInfo), String> {
        let old = self.server.info().await?;
        if self.server.is_replaced() {
            return Err("the old server has restarted, or another one has taken over".to_owned());
        }
        self.server_info = old;
        Ok((self.server_info.replication, self.query_local().await?))
    }

    /// Reads the current state of the old server and of the local Redis, in this order. If the old
    /// server does not answer, has restarted or is no longer a master, first switches to the server
    /// that its address or its Sentinel leads to now.
    pub async fn query_or_relocate(
        &mut self,
    ) -> Result<(ReplicationInfo, ReplicationInfo), String> {
        match self.query_both().await {
            Ok((old, local)) if old.role == RedisRole::Master => Ok((old, local)),
            _ => {
                let connected =
                    connect_and_validate(&self.locator, &mut self.local, self.databases).await?;
                (self.server, self.server_info, self.local_info) = connected;
                self.query_both().await
            }
        }
    }

    /// Reads the current state of the local Redis.
    pub async fn query_local(&mut self) -> Result<ReplicationInfo, String> {
        self.local_info = self.local.info().await?;
        Ok(self.local_info.replication)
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
                 give the user the rights in docs/operate/migrate.md, and remove `rename-command`"
            )
        };
        // The master of another hive is stopped by a handover instead of the commands that are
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
        let is_denied =
            |reason: &String| reason.contains("NOPERM") || reason.contains("unknown command");
        if let Some(reason) = reply.err().filter(is_denied) {
            return Err(refusal_message(reason));
        }
        self.unpause_writes().await.map(drop).map_err(refusal_message)
    }

    /// Whether Sentinels watch the old server. After a cutover they would promote one of its
    /// replicas.
    pub async fn has_sentinels(&mut self) -> Result<bool, String> {
        let channels = self.server.query(&["PUBSUB", "CHANNELS", SENTINEL_CHANNEL]).await?;
        Ok(matches!(channels, RedisReply::List(channels) if !channels.is_empty()))
    }

    /// Stops the writes to the old server. Its writers wait until the local Redis has caught up.
    /// Then the server is detached: it refuses writes and still answers reads. With `hold_writers`,
    /// the writers keep waiting until [`OldServer::release_clients`]. Returns the server's final
    /// state, which the local copy has reached.
    ///
    /// # Errors
    ///
    /// Why the writes were not stopped. The server accepts writes again, unless the text says
    /// otherwise.
    pub async fn stop_writes(&mut self, hold_writers: bool) -> Result<ReplicationInfo, String> {
        if self.in_hive {
            return self.hand_over().await;
        }
        let result = match self.pause_writes(CUTOVER_PAUSE_DURATION).await {
            Ok(_) => self.drain_and_detach(hold_writers).await,
            Err(reason) => Err(reason),
        };
        match result {
            Ok(old) => Ok(old),
            Err(reason) => Err(self.roll_back(reason).await),
        }
    }

    /// Whether the old server has `CLIENT PAUSE WRITE`. Redis before 6.2 can only pause all
    /// clients, including this node, which then could not end the pause. Such a server refuses
    /// writes instead.
    pub fn supports_write_pause(&self) -> bool {
        self.original_min_replicas.is_none()
    }

    /// Makes the writers of the old server wait, or before Redis 6.2 makes it refuse them.
    async fn pause_writes(&mut self, duration: Duration) -> Result<RedisReply, String> {
        if !self.supports_write_pause() {
            return self
                .server
                .query(&["CONFIG", "SET", MIN_REPLICAS_TO_WRITE, IMPOSSIBLE_REPLICA_COUNT])
                .await;
        }
        let duration = duration.as_millis().to_string();
        self.server.query(&["CLIENT", "PAUSE", &duration, "WRITE"]).await
    }

    async fn unpause_writes(&mut self) -> Result<RedisReply, String> {
        match &self.original_min_replicas {
            Some(original) => {
                self.server.query(&["CONFIG", "SET", MIN_REPLICAS_TO_WRITE, original]).await
            }
            None => self.server.query(&["CLIENT", "UNPAUSE"]).await,
        }
    }

    async fn drain_and_detach(&mut self, hold_writers: bool) -> Result<ReplicationInfo, String> {
        // The duration of the cutover is measured by the old server's uptime, which keeps counting
        // while this machine is suspended. This value was read before another node was asked to
        // watch the cutover, so the measurement starts before that node's timeout does.
        let start_uptime = self.server_info.uptime;
        // Also require that the replication link is up: after a failed load, the local Redis may
        // still report the right replication id and offset.
        self.wait_for_catch_up(|local| local.link_up).await?;
        if hold_writers {
            self.pause_writes(CUTOVER_HOLD_DURATION).await?;
        }
        // The old server is about to become a replica. A read-only replica refuses writes even
        // during a pause, so the server must be writable if its writers are to wait.
        self.set_read_only(!hold_writers).await?;
        self.server.query(&replicaof_command(RedisAddr::DETACHED)).await?;
        // The old server may have advanced its offset with a `PING` to its replicas meanwhile.
        let old = self.wait_for_catch_up(|_| true).await?;
        let elapsed = self
            .server_info
            .uptime
            .zip(start_uptime)
            .map(|(uptime, start_uptime)| uptime.saturating_sub(start_uptime));
        if hold_writers && elapsed.is_some_and(|elapsed| elapsed >= HELD_CUTOVER_TIMEOUT) {
            // The watching node may have ended the pause by now. Comparing offsets would not reveal
            // writes that the old server accepted since, because a replica's offset does not count
            // the writes of its own clients.
            return Err("this node was suspended in the cutover, and the old server may have \
                        accepted writes: repeat the cutover"
                .to_owned());
        }
        if old.role == RedisRole::Replica {
            Ok(old)
        } else {
            Err("it is still a master".to_owned())
        }
    }

    /// Waits until the local Redis has the old server's replication id and offset, and satisfies
    /// `is_ready`. Returns the state of the old server.
    async fn wait_for_catch_up(
        &mut self,
        is_ready: fn(&ReplicationInfo) -> bool,
    ) -> Result<ReplicationInfo, String> {
        let started = Instant::now();
        loop {
            let (old, local) = self.query_both().await?;
            if old.offset == local.offset && old.replid == local.replid && is_ready(&local) {
                return Ok(old);
            }
            if started.elapsed() >= CATCH_UP_TIMEOUT {
                let missing = old.offset.saturating_sub(local.offset);
                return Err(format!(
                    "the hive still lacks {missing} bytes after {} s",
                    CATCH_UP_TIMEOUT.as_secs()
                ));
            }
            sleep(CATCH_UP_POLL_INTERVAL).await;
        }
    }

    /// Waits until the local Redis is a master, for at most `PROMOTION_TIMEOUT`.
    pub async fn wait_for_promotion(&mut self) {
        let started = Instant::now();
        while started.elapsed() < PROMOTION_TIMEOUT {
            let local = self.local.info().await;
            if local.is_ok_and(|local| local.replication.role == RedisRole::Master) {
                return;
            }
            sleep(CATCH_UP_POLL_INTERVAL).await;
        }
    }

    /// Ends the pause of the old server's writes.
    pub async fn resume_writes(&mut self) {
        // If the command fails, the pause ends at its timeout.
        let _ = self.unpause_writes().await;
    }

    /// Undoes a cutover, so that the old server accepts writes again. Returns `reason`, extended by
    /// a warning if that failed.
    pub async fn roll_back(&mut self, mut reason: String) -> String {
        if self.in_hive {
            // The nodes of the old hive forward no commands after the handover.
            return reason
                + "; the old hive may refuse its clients now: run `redis-hive resume \
                   --take-back` there";
        }
        let started = Instant::now();
        // Close the connection, so that an unanswered command cannot be executed after the
        // rollback.
        self.server.close();
        while let Err(error) = self.restore_master().await {
            if started.elapsed() >= CUTOVER_RELEASE_TIMEOUT || self.server.is_replaced() {
                let _ = write!(
                    reason,
                    "; the old server may refuse writes now ({error}): run {REOPEN_COMMANDS} there"
                );
                break;
            }
            sleep(CATCH_UP_POLL_INTERVAL * 100).await;
        }
        reason
    }

    /// Makes the old server a master again, and ends the pause of its writers.
    async fn restore_master(&mut self) -> Result<(), String> {
        let result = self.server.query(&["REPLICAOF", "NO", "ONE"]).await;
        // An error matters only if the server is detached. A server that refuses `REPLICAOF` has
        // also refused to detach, and is still a master.
        if self.is_detached().await? {
            result?;
        }
        // A cutover with `--hold` has switched `replica-read-only` off. An error is ignored here:
        // if the server does not answer, the next command fails too.
        let _ = self.set_read_only(true).await;
        self.unpause_writes().await.map(drop)
    }

    /// Makes the old server refuse writes, and disconnects its clients so that they resolve its
    /// address again. Returns the end of a sentence that says until when the server refuses writes.
    pub async fn release_clients(&mut self) -> &'static str {
        if self.in_hive {
            return ", until somebody runs `redis-hive resume --take-back` there";
        }
        // `replica-read-only` must be on before the pause ends, or the detached server would accept
        // writes. So the command is repeated while it fails.
        let started = Instant::now();
        while self.set_read_only(true).await.is_err() && started.elapsed() < CUTOVER_RELEASE_TIMEOUT
        {
            if self.server.is_replaced() {
                return UNTIL_RESTART_NOTE;
            }
            sleep(CATCH_UP_POLL_INTERVAL * 100).await;
        }
        self.disconnect_clients().await;
        match self.server.query(&["CONFIG", "REWRITE"]).await {
            Ok(_) => "",
            Err(_) => UNTIL_RESTART_NOTE,
        }
    }

    /// Whether another Redis process now answers at the old server's address. No commands are sent
    /// to that process.
    pub fn is_replaced(&self) -> bool {
        self.server.is_replaced()
    }

    async fn set_read_only(&mut self, enabled: bool) -> Result<RedisReply, String> {
        let enabled = if enabled { "yes" } else { "no" };
        self.server.query(&["CONFIG", "SET", READ_ONLY_SETTING, enabled]).await
    }

    async fn disconnect_clients(&mut self) {
        for kind in ["normal", "pubsub"] {
            // If the user may not run this command, the clients stay and get errors for their
            // writes.
            let _ = self.server.query(&["CLIENT", "KILL", "TYPE", kind]).await;
        }
        let _ = self.unpause_writes().await;
    }

    /// Whether the old server is the master of another hive, judged by the names of its clients.
    pub async fn detect_hive(&mut self) -> Result<bool, String> {
        let clients = self.server.query(&["CLIENT", "LIST", "TYPE", "normal"]).await?;
        let RedisReply::Text(clients) = clients else { return Ok(false) };
        let mut names = clients.split(' ').filter_map(|field| field.strip_prefix("name="));
        self.in_hive = names.any(|name| {
            let purpose = name.strip_prefix(CLIENT_NAME_PREFIX);
            // The connections of this import have the same prefix.
            purpose.is_some_and(|purpose| !purpose.starts_with("import-"))
        });
        Ok(self.in_hive)
    }

    /// Stops the writes to the old hive: its writers wait until the local Redis has caught up, and
    /// are refused from then on. Returns the final state of its master, which the local copy has
    /// reached.
    ///
    /// # Errors
    ///
    /// Why the handover failed. The old hive serves its clients again, unless the text says
    /// otherwise.
    async fn hand_over(&mut self) -> Result<ReplicationInfo, String> {
        self.pause_writes(CUTOVER_PAUSE_DURATION).await?;
        let old = match self.wait_for_catch_up(|local| local.link_up).await {
            Ok(old) => old,
            Err(reason) => {
                self.resume_writes().await;
                return Err(reason);
            }
        };
        // This special address tells the old hive to elect no master. The reply may be lost,
        // because the old hive then disconnects its clients.
        let result = self.server.query(&replicaof_command(RedisAddr::HANDED_OVER)).await;
        match (self.confirm_handover().await, result) {
            (Some(true), _) => Ok(old),
            (Some(false), result) => {
                self.resume_writes().await;
                let update_advice = "the old server belongs to a hive that continues with \
                    another master: update its nodes to the version of this hive first";
                Err(result.err().unwrap_or_else(|| update_advice.to_owned()))
            }
            (None, _) => {
                Err(self.roll_back("the hive of the old server does not answer".to_owned()).await)
            }
        }
    }

    /// Whether the old hive stays without a master; `None` if that cannot be determined in time.
    async fn confirm_handover(&mut self) -> Option<bool> {
        let started = Instant::now();
        let mut detached_since = None;
        while started.elapsed() < HANDOVER_CONFIRM_TIMEOUT {
            match self.probe_hive().await {
                Some(OldHiveState::NoMaster) => return Some(true),
                Some(OldHiveState::HasMaster) => return Some(false),
                // The master has to stay detached for a while: a hive whose version does not know
                // handovers would promote it again shortly.
                Some(OldHiveState::Detached) => {
                    let since = *detached_since.get_or_insert_with(Instant::now);
                    if since.elapsed() >= HANDOVER_STABLE_AFTER {
                        return Some(true);
                    }
                }
                None => {}
            }
            sleep(CATCH_UP_POLL_INTERVAL * 10).await;
        }
        None
    }

    /// Connects to the old hive as a new client. `None`: it does not answer, or holds its clients.
    async fn probe_hive(&mut self) -> Option<OldHiveState> {
        let query = self.server.connector.connect_and_info();
        let (Ok((_, reply)) | Err(ConnectError::Failed(reply))) =
            timeout(REPLY_TIMEOUT, query).await.ok()?
        else {
            return None;
        };
        match &reply {
            RedisReply::Busy(BusyReason::MasterDown) => return Some(OldHiveState::NoMaster),
            // This address used TLS before the handover. A reply in plain text comes from a node
            // that refuses clients because its hive has no master.
            RedisReply::TlsRefused(reason) if reason.starts_with(NO_TLS_MESSAGE) => {
                return Some(OldHiveState::NoMaster);
            }
            _ => {}
        }
        let old = classify_reply(&reply).1?.replication;
        Some(if old.role == RedisRole::Master {
            OldHiveState::HasMaster
        } else {
            OldHiveState::Detached
        })
    }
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
    Err(format!(
        "it is {}, whose data the {} of this node cannot read: use the same version in the hive, \
         or a newer one",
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

    /// The `CLIENT PAUSE` at the old server ends after its timeout, so the timeout has to outlast
    /// every step of the cutover that needs the writes to be paused.
    #[test]
    fn writes_stay_paused_until_the_cutover_is_complete() {
        assert!(CATCH_UP_POLL_INTERVAL * 10 < CATCH_UP_TIMEOUT);
        assert!(CATCH_UP_TIMEOUT + REPLY_TIMEOUT < CUTOVER_PAUSE_DURATION);
        assert!(
            CATCH_UP_TIMEOUT + HANDOVER_CONFIRM_TIMEOUT < CUTOVER_PAUSE_DURATION
                && HANDOVER_STABLE_AFTER < HANDOVER_CONFIRM_TIMEOUT
        );
        assert!(
            PROMOTION_TIMEOUT < CUTOVER_PAUSE_DURATION
                && CUTOVER_PAUSE_DURATION < CUTOVER_RELEASE_TIMEOUT
        );
    }

    #[test]
    fn buffers_do_not_count_as_data() {
        let memory = |used, max| MemoryInfo { used, max, ..MemoryInfo::default() };
        assert_eq!(data_bytes(memory(600, 0), 80), 520);
        assert_eq!(data_bytes(memory(513, 512), 0), 512, "a full cache");
        assert_eq!(data_bytes(memory(300, 512), 0), 300);
        assert_eq!(data_bytes(memory(10, 0), 80), 0, "the buffers were counted later");
    }
}
