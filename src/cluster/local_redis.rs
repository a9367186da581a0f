//! Reads the state of the local Redis, and executes actions there.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use hive_net::ShortLimit;
use hive_redis::client::{
    BusyReason, ConnectError, Connector, RedisAccess, RedisConnection, RedisReply,
};
use hive_redis::{
    ACL_CHECK_INTERVAL, CREDENTIAL_RETRY_INTERVAL, CertificateReload, FirstRewrite, UserSync,
    allows_anonymous_access,
};
use hive_status::problem::Problem;
use secrecy::ExposeSecret;
use tokio::time::{Instant, timeout};

use crate::identity::Shard;
use crate::local_volume::LocalVolume;
use crate::report::RedisState::Unusable;
use crate::report::{Link, MigrationSide, RedisState, Refusal, Server, VALIDITY_FACTOR};
use crate::rules::{Action, FailoverReason, misplaced_slots};
use crate::settings::{NodeSettings, connector};
use crate::slots::Slots;
use crate::table::Table;

/// After this time without a reply, Redis counts as silent.
const REPLY_TIMEOUT: ShortLimit = ShortLimit::from_millis(1_000);
/// For the login and the check of the settings, which take several round trips.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const NO_FAILOVER: &str = "cluster-replica-no-failover";
const MIN_REPLICAS: &str = "min-replicas-to-write";
const START_ADVICE: &str = "start Redis with the start-redis.sh of the chart redis-hive-cluster";
const NO_LOGIN_WARNING: &str = "Redis accepts clients without a login, although it has a password: \
    give the user `default` a password in the settings of Redis, or switch that user off";

pub(crate) struct LocalRedis {
    settings: Arc<NodeSettings>,
    access: RedisAccess,
    /// A connection never reconnects, so an action reaches only the process it was decided for.
    connection: Option<Arc<RedisConnection>>,
    /// The ID of the process on that connection.
    run_id: String,
    certificates: CertificateReload,
    first_rewrite: FirstRewrite,
    has_aof: bool,
    /// `None` until the process has loaded its data.
    volume: Option<LocalVolume>,
    /// The slots of this node, and the offset at which they were first seen.
    slots_since: Option<(Slots, u64)>,
    /// When to test next whether Redis accepts clients without a login; `None` for at once.
    next_login_check: Option<Instant>,
    needs_no_login: bool,
}

impl LocalRedis {
    pub fn new(settings: Arc<NodeSettings>, access: RedisAccess) -> LocalRedis {
        LocalRedis {
            settings,
            access,
            connection: None,
            run_id: String::new(),
            certificates: CertificateReload::default(),
            first_rewrite: FirstRewrite::default(),
            has_aof: false,
            volume: None,
            slots_since: None,
            next_login_check: None,
            needs_no_login: false,
        }
    }

    /// Gives Redis the users and certificates of their files. Returns `None` if Redis does not
    /// reply, so that it may lack a change.
    pub async fn apply_files(&mut self, users: Option<&mut UserSync>) -> Option<()> {
        let Some(redis) = self.connection.clone() else { return Some(()) };
        if let Some(users) = users.filter(|users| users.is_due(&self.run_id)) {
            timeout(REPLY_TIMEOUT.get(), users.apply(&redis, &self.run_id)).await.ok()??;
        }
        if self.certificates.is_due(&self.access) {
            timeout(REPLY_TIMEOUT.get(), self.certificates.reload(&redis, &self.access))
                .await
                .ok()?;
        }
        Some(())
    }

    /// The problems of the files with passwords and certificates.
    pub fn credential_problems(&self) -> impl Iterator<Item = Problem> {
        self.access.problems(SystemTime::now()).into_iter().chain(self.certificates.problem.clone())
    }

    pub fn volume(&self) -> Option<&LocalVolume> {
        self.volume.as_ref()
    }

    /// Adds the record to the state. Until its volume has been read, a closed Redis counts as loading.
    pub async fn read_volume(&mut self, state: &mut RedisState) {
        let (RedisState::Running(server), Some(redis)) = (&mut *state, &self.connection) else {
            return;
        };
        if self.volume.is_none() {
            let (dir, connector) = (&self.settings.data_dir, self.local_connector(server.open));
            self.volume = match self.has_aof {
                true => {
                    LocalVolume::open(dir, connector, redis.clone(), &self.run_id, server).await
                }
                false => Some(LocalVolume::in_memory()),
            };
        }
        if self.volume.as_ref().and_then(|it| it.describe(server)).is_none() && !server.open {
            *state = RedisState::Loading { open: false };
        }
    }

    fn local_connector(&self, open: bool) -> Connector {
        let NodeSettings { cluster, redis_ip, side_port, .. } = &*self.settings;
        let port = if open { cluster.redis_port } else { *side_port };
        connector(SocketAddr::new(*redis_ip, port), &self.access)
    }

    /// Logs in at the master as the local Redis does, because only its log shows why it cannot.
    /// Returns the cause, if that fails too.
    pub async fn test_link(&self, master: IpAddr) -> Option<String> {
        let NodeSettings { cluster, shard, .. } = &*self.settings;
        let test = async {
            let reply = self.connection.as_ref()?.query(&["CONFIG", "GET", "masterauth"]).await;
            let password = list(reply).ok()?.pop().filter(|it| !it.is_empty())?;
            let access =
                self.access.with_login(cluster.name.replication_user(*shard), password.into());
            connector(SocketAddr::new(master, cluster.redis_port), &access).connect().await.err()
        };
        match timeout(REPLY_TIMEOUT.get() / 2, test).await.ok()?? {
            ConnectError::Failed(RedisReply::Denied(_)) => Some(format!(
                "the master at {master} refuses the password with which this Redis replicates: \
                 restart the pod that has started with another password file"
            )),
            ConnectError::Failed(RedisReply::TlsRefused(error)) => {
                Some(format!("TLS to the master at {master} fails: {error}"))
            }
            _ => None,
        }
    }

    pub async fn read(&mut self, shards: Shard) -> RedisState {
        let redis = match self.connection.clone().filter(|it| !it.is_closed()) {
            Some(connection) => connection,
            None => match timeout(CONNECT_TIMEOUT, self.connect()).await {
                Ok(Ok(connection)) => connection,
                Ok(Err(state)) => return state,
                Err(_) => return RedisState::Silent,
            },
        };
        // The connection to a slow Redis stays, because new TLS handshakes would slow it further.
        let state = timeout(REPLY_TIMEOUT.get(), self.query_state(&redis, shards)).await;
        let state = state.unwrap_or(Err(RedisState::Silent)).unwrap_or_else(|state| state);
        if matches!(state, Unusable(_)) {
            self.disconnect();
        }
        state
    }

    /// The warning about a Redis that has a password and accepts clients without one. Redis counts
    /// each refused test as an error, so a Redis that refuses such clients is rarely tested again.
    pub async fn check_login(&mut self, state: &RedisState) -> Option<&'static str> {
        let RedisState::Running(server) = state else { return None };
        let now = Instant::now();
        if self.next_login_check.is_none_or(|due_at| now >= due_at) {
            let connector = self.local_connector(server.open);
            let result = allows_anonymous_access(&connector, REPLY_TIMEOUT.get()).await;
            let pause =
                if result == Some(false) { ACL_CHECK_INTERVAL } else { CREDENTIAL_RETRY_INTERVAL };
            self.next_login_check = Some(now + pause);
            self.needs_no_login = result.unwrap_or(self.needs_no_login);
        }
        self.needs_no_login.then_some(NO_LOGIN_WARNING)
    }

    fn disconnect(&mut self) {
        self.connection.take().inspect(|connection| connection.close());
    }

    async fn query_state(
        &mut self,
        redis: &RedisConnection,
        shards: Shard,
    ) -> Result<RedisState, RedisState> {
        // The offset is read after the table, so that it covers the keys of all slots in the table.
        let (nodes, cluster, config, info) = tokio::join!(biased;
            redis.query(&["CLUSTER", "NODES"]),
            redis.query(&["CLUSTER", "INFO"]),
            redis.query(&["CONFIG", "GET", NO_FAILOVER, "cluster-node-timeout", MIN_REPLICAS]),
            redis.query(&["INFO", "server", "memory", "persistence", "replication", "keyspace"]),
        );
        let info = text(info)?;
        let rewriting_aof = self.first_rewrite.is_pending(&info);
        let info = Fields::of_info(&info);
        let open = info.number("tcp_port") == Some(self.settings.cluster.redis_port.into());
        let loading = RedisReply::Busy(BusyReason::Loading);
        if info.is("loading", "1") || nodes == loading || cluster == loading {
            return Ok(RedisState::Loading { open });
        }
        let table = Table::parse(&text(nodes)?)
            .ok_or_else(|| Unusable("the reply of Redis to CLUSTER NODES cannot be read".into()))?;
        self.check_identity(&table)?;
        let (cluster, config) = (text(cluster)?, list(config)?);
        let (cluster, config) = (Fields::of_info(&cluster), Fields::of_config(&config));
        let offset = info.number("master_repl_offset").unwrap_or(0);
        let since = self.slots_since.take().filter(|(slots, _)| *slots == table.myself.slots);
        let since = since.unwrap_or_else(|| (table.myself.slots.clone(), offset));
        let mut server = Server {
            open,
            cluster_ok: cluster.is("cluster_state", "ok"),
            node_timeout: Duration::from_millis(config.number("cluster-node-timeout").unwrap_or(0)),
            keys: info.parts("db", "keys").sum(),
            offset,
            link: link(&info),
            electable: config.is(NO_FAILOVER, "no"),
            replid: Some(info.text("master_replid").to_owned()),
            current_epoch: cluster.number("cluster_current_epoch").unwrap_or(0),
            master_ip: info.text("master_host").parse().ok(),
            caught_up: None,
            record: None,
            withheld: None,
            refusal: refusal(&info, config.number(MIN_REPLICAS).unwrap_or(0)),
            rewriting_aof,
            replica_lag: info.parts("slave", "lag").max().unwrap_or(0),
            slots_offset: self.slots_since.insert(since).1,
            migration_starter: None,
            migrating: false,
            admitted: Vec::new(),
            table,
        };
        if let Some(tasks) = cluster.number("cluster_slot_migration_active_tasks") {
            (server.migration_starter, server.migrating) = (Some(MigrationSide::Target), tasks > 0);
        } else if info.major_version("valkey_version") >= Some(9) {
            server.migration_starter = Some(MigrationSide::Source);
            if server.is_master() && !misplaced_slots(&server.table, shards).is_empty() {
                // Each export has a client with the flag E for as long as it runs.
                let exports = text(redis.query(&["CLIENT", "LIST", "FLAGS", "E"]).await)?;
                server.migrating = !exports.trim().is_empty();
                let users = list(redis.query(&["ACL", "USERS"]).await)?;
                let name = &self.settings.cluster.name;
                server.admitted = users.iter().filter_map(|it| name.shard_of_user(it)).collect();
            }
        }
        Ok(RedisState::Running(Box::new(server)))
    }

    async fn connect(&mut self) -> Result<Arc<RedisConnection>, RedisState> {
        (self.connection, self.slots_since, self.next_login_check) = (None, None, None);
        (self.volume, self.first_rewrite) = (None, FirstRewrite::default());
        let connected = match self.local_connector(false).connect().await {
            Err(ConnectError::Refused) => self.local_connector(true).connect().await,
            other => other,
        };
        let redis = connected.map_err(|error| match error {
            ConnectError::Refused => RedisState::Gone,
            ConnectError::Unreachable => RedisState::Silent,
            ConnectError::Failed(reply) => failure(reply),
        })?;
        self.check_settings(&redis).await?;
        // The files may have changed while no sidecar was running.
        self.certificates = CertificateReload::default();
        Ok(self.connection.insert(redis).clone())
    }

    /// Refuses a Redis whose settings would make the rules unsafe.
    async fn check_settings(&mut self, redis: &RedisConnection) -> Result<(), RedisState> {
        let info = text(redis.query(&["INFO"]).await)?;
        let info = Fields::of_info(&info);
        if info.major_version("redis_version") < Some(7) {
            return Err(Unusable(
                "this Redis is too old: use Redis 7.0 or later, or Valkey".into(),
            ));
        }
        if !info.is("cluster_enabled", "1") {
            return Err(Unusable(format!(
                "Redis is not in cluster mode: {START_ADVICE}, or use `redis-hive run`"
            )));
        }
        let NodeSettings { cluster, advertise, shard, .. } = &*self.settings;
        let required = [
            ("masteruser", cluster.name.replication_user(*shard)),
            ("cluster-port", cluster.name.bus_port().to_string()),
            ("cluster-announce-ip", advertise.to_string()),
            ("cluster-allow-replica-migration", "no".to_owned()),
            ("cluster-replica-validity-factor", VALIDITY_FACTOR.to_string()),
            ("repl-ping-replica-period", "1".to_owned()),
        ];
        let names = required.iter().map(|(name, _)| *name).chain(["appendonly"]);
        let command: Vec<&str> = ["CONFIG", "GET"].into_iter().chain(names).collect();
        let config = list(redis.query(&command).await)?;
        let config = Fields::of_config(&config);
        for (name, wanted) in required {
            let value = config.text(name);
            if value != wanted {
                return Err(Unusable(format!(
                    "Redis has {name} '{value}' instead of '{wanted}': {START_ADVICE}, and give \
                     it the --name, --shard and --advertise of the sidecar"
                )));
            }
        }
        (self.run_id, self.has_aof) =
            (info.text("run_id").to_owned(), config.is("appendonly", "yes"));
        Ok(())
    }

    fn check_identity(&self, table: &Table) -> Result<(), RedisState> {
        let owner = match table.myself.id {
            id if !self.settings.cluster.name.owns(id) => "another cluster".to_owned(),
            id if id.shard() != self.settings.shard => format!("shard {}", id.shard()),
            _ => return Ok(()),
        };
        Err(Unusable(format!(
            "the nodes.conf of Redis belongs to {owner}: mount the volume of this node, or an \
             empty one"
        )))
    }

    /// Sends the commands of an action, up to the first one that fails.
    pub async fn execute(&mut self, action: &Action) -> Result<(), String> {
        let redis = self.connection.clone().ok_or("there is no connection to Redis")?;
        if let (Action::Record(record), Some(volume)) = (action, &mut self.volume) {
            volume.record(record.clone());
        }
        for command in self.commands(action) {
            let reply = timeout(REPLY_TIMEOUT.get(), redis.query(&command)).await;
            match reply {
                // A number is the reply to a cancelled migration, or to killed clients.
                Ok(RedisReply::Text(_) | RedisReply::Unexpected) => {}
                Ok(RedisReply::Error(error) | RedisReply::Denied(error)) => return Err(error),
                // A suspended Redis must execute this one before it can be elected.
                Err(_) if *action == Action::SetElectable(false) => {}
                _ => {
                    // This discards the command, which a suspended Redis would execute too late.
                    self.disconnect();
                    return Err("Redis does not answer".to_owned());
                }
            }
        }
        Ok(())
    }

    fn commands(&self, action: &Action) -> Vec<Vec<String>> {
        let NodeSettings { cluster, side_port, shard, .. } = &*self.settings;
        let words =
            |text: &str| -> Vec<String> { text.split_whitespace().map(Into::into).collect() };
        let port_setting = if cluster.access.tls.is_some() { "tls-port" } else { "port" };
        let port = cluster.redis_port;
        let lines = match action {
            Action::Meet { ip, .. } => {
                format!("CLUSTER MEET {ip} {port} {}", cluster.name.bus_port())
            }
            Action::SetElectable(true) => format!("CONFIG SET {NO_FAILOVER} no"),
            Action::SetElectable(false) => format!("CONFIG SET {NO_FAILOVER} yes"),
            Action::Close => format!(
                "CONFIG SET {port_setting} {side_port} {NO_FAILOVER} yes\nCLIENT KILL TYPE normal"
            ),
            Action::Record(_) => String::new(),
            Action::Release(slots) => format!("CLUSTER DELSLOTSRANGE {}", ranges(slots)),
            Action::Follow { master, discard, .. } => {
                format!(
                    "{}CLUSTER REPLICATE {master}",
                    if *discard { "FLUSHALL ASYNC\n" } else { "" }
                )
            }
            Action::OpenAsMaster { .. } | Action::OpenAsReplica => {
                format!("CONFIG SET {port_setting} {port} {NO_FAILOVER} no")
            }
            Action::Claim { add, release, .. } => {
                let change = |command, slots: &Slots| match slots.is_empty() {
                    true => String::new(),
                    false => format!("CLUSTER {command} {}\n", ranges(slots)),
                };
                change("DELSLOTSRANGE", release)
                    + "CLUSTER BUMPEPOCH\n"
                    + &change("ADDSLOTSRANGE", add)
            }
            Action::Failover(FailoverReason::MasterDead) => "CLUSTER FAILOVER FORCE".to_owned(),
            Action::Failover(FailoverReason::NoVote | FailoverReason::HalfSilent) => {
                "CLUSTER FAILOVER TAKEOVER".to_owned()
            }
            Action::Failover(_) => "CLUSTER FAILOVER".to_owned(),
            Action::Forget(id) => format!("CLUSTER FORGET {id}"),
            Action::AdmitSource(source) => {
                // Valkey sends slots as the replication user of the source, which must not be able
                // to copy this shard.
                let user = cluster.name.replication_user(*source);
                let mut command = words(&format!("ACL SETUSER {user} on ~* &* +@all -psync -sync"));
                let passwords = self.access.passwords();
                command.extend(passwords.iter().map(|it| format!(">{}", it.expose_secret())));
                command.extend(passwords.is_empty().then(|| "nopass".to_owned()));
                return vec![command];
            }
            Action::MoveSlots { slots, to, .. } if to.shard() == *shard => {
                format!("CLUSTER MIGRATION IMPORT {}", ranges(slots))
            }
            Action::MoveSlots { slots, to, .. } => {
                format!("CLUSTER MIGRATESLOTS SLOTSRANGE {} NODE {to}", ranges(slots))
            }
            Action::CancelMove(MigrationSide::Source) => "CLUSTER CANCELSLOTMIGRATIONS".to_owned(),
            Action::CancelMove(MigrationSide::Target) => "CLUSTER MIGRATION CANCEL ALL".to_owned(),
        };
        lines.lines().map(words).collect()
    }
}

fn ranges(slots: &Slots) -> String {
    slots.ranges().map(|(first, last)| format!("{first} {last} ")).collect()
}

fn link(info: &Fields<'_>) -> Link {
    if info.is("master_link_status", "up") {
        return Link::Up(info.number("master_last_io_seconds_ago").unwrap_or(0));
    }
    info.number("master_link_down_since_seconds").map_or(Link::Never, Link::Down)
}

/// Why a write would fail.
fn refusal(info: &Fields<'_>, min_replicas: u64) -> Option<Refusal> {
    let number = |name| info.number(name).unwrap_or(0);
    let policy = info.text("maxmemory_policy");
    let can_evict = policy.starts_with("allkeys")
        || (policy.starts_with("volatile") && info.parts("db", "expires").any(|keys| keys > 0));
    let used = number("used_memory").saturating_sub(number("mem_not_counted_for_evict"));
    let good_replicas = info.number("min_slaves_good_slaves").filter(|_| info.is("role", "master"));
    if info.is("aof_last_write_status", "err") {
        Some(Refusal::Disk)
    } else if !can_evict && (1..used).contains(&number("maxmemory")) {
        Some(Refusal::Memory)
    } else {
        good_replicas.is_some_and(|count| count < min_replicas).then_some(Refusal::Replicas)
    }
}

fn failure(reply: RedisReply) -> RedisState {
    match reply {
        RedisReply::Denied(error) => Unusable(format!(
            "Redis refuses the sidecar ({error}): check --redis-password-file and --redis-username"
        )),
        RedisReply::TlsRefused(error) => Unusable(format!("TLS to Redis fails: {error}")),
        RedisReply::Error(error) => Unusable(format!("Redis refuses a command: {error}")),
        RedisReply::ProtectedMode => {
            Unusable(format!("Redis is in protected mode: {START_ADVICE}"))
        }
        _ => RedisState::Silent,
    }
}

fn text(reply: RedisReply) -> Result<String, RedisState> {
    match reply {
        RedisReply::Text(text) => Ok(text),
        other => Err(failure(other)),
    }
}

fn list(reply: RedisReply) -> Result<Vec<String>, RedisState> {
    match reply {
        RedisReply::List(list) => Ok(list),
        other => Err(failure(other)),
    }
}

/// The names and values in a reply to `INFO` or `CONFIG GET`.
struct Fields<'a>(BTreeMap<&'a str, &'a str>);

impl<'a> Fields<'a> {
    fn of_info(text: &'a str) -> Fields<'a> {
        Fields(text.lines().filter_map(|line| line.split_once(':')).collect())
    }

    fn of_config(words: &'a [String]) -> Fields<'a> {
        Fields(words.chunks_exact(2).map(|pair| (pair[0].as_str(), pair[1].as_str())).collect())
    }

    fn text(&self, name: &str) -> &'a str {
        self.0.get(name).copied().unwrap_or_default()
    }

    fn is(&self, name: &str, value: &str) -> bool {
        self.0.get(name) == Some(&value)
    }

    fn number(&self, name: &str) -> Option<u64> {
        self.0.get(name)?.parse().ok()
    }

    fn major_version(&self, name: &str) -> Option<u64> {
        self.0.get(name)?.split('.').next()?.parse().ok()
    }

    /// The numbers called `part` in lines such as `db0:keys=1,expires=0`.
    fn parts(&self, prefix: &str, part: &str) -> impl Iterator<Item = u64> {
        let lines = self.0.iter().filter(move |(name, _)| name.starts_with(prefix));
        let pairs = lines.flat_map(|(_, line)| line.split(',')).filter_map(|it| it.split_once('='));
        pairs.filter(move |(name, _)| *name == part).filter_map(|(_, value)| value.parse().ok())
    }
}
