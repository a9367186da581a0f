//! Reads the state of the local Redis, and executes actions there.

mod batches;
mod commands;
mod election_timer;
mod libraries;
mod load;
mod replies;
pub(crate) mod volume;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use hive_net::ShortLimit;
use hive_redis::client::{
    BusyReason, ConnectError, Connector, RedisAccess, RedisConnection, RedisReply,
};
use hive_redis::{
    ACL_CHECK_INTERVAL, CREDENTIAL_RETRY_INTERVAL, CertificateReload, FirstRewrite, ShardOrder,
    UserSync, allows_anonymous_access, inspected_settings, setting_warnings,
};
use hive_status::problem::{Code, Problem};
use tokio::time::{Instant, timeout};

use self::batches::Batches;
use self::commands::commands;
use self::election_timer::ElectionTimer;
use self::load::Load;
use self::replies::{Fields, failure, list, text};
use self::volume::{LocalVolume, forget_last_write};
use crate::identity::Shard;
use crate::report::RedisState::Unusable;
use crate::report::{
    Fsync, Libraries, Link, MAX_SILENCE_IN_SYNC, MigrationSide, Redirects, RedisState, Refusal,
    Server, VALIDITY_FACTOR,
};
use crate::rules::{Action, misplaced_slots};
use crate::settings::{NodeSettings, connector};
use crate::slots::Slots;
use crate::table::Table;

/// After this time without a reply, Redis counts as silent.
const REPLY_TIMEOUT: ShortLimit = ShortLimit::from_millis(1_000);
/// For the login and the check of the settings, which take several round trips.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// For what only people change: settings, and the code of libraries.
const SLOW_READ_INTERVAL: Duration = Duration::from_secs(10);
const NO_FAILOVER: &str = "cluster-replica-no-failover";
const ENDPOINT_TYPE: &str = "cluster-preferred-endpoint-type";
const IO_THREADS: &str = "io-threads";
const MIN_REPLICAS: &str = "min-replicas-to-write";
const TIMESTAMPS: &str = "aof-timestamp-enabled";
const FSYNC: &str = "appendfsync";
/// A setting and its value, by which any later sidecar knows that `always` is not the user's choice.
/// It has no effect, because `cluster-allow-replica-migration` is off.
const RESIZE_MARKER: [&str; 2] = ["cluster-migration-barrier", "16384"];
/// The settings that each turn reads.
const READ_SETTINGS: [&str; 10] = [
    "CONFIG",
    "GET",
    NO_FAILOVER,
    "cluster-node-timeout",
    MIN_REPLICAS,
    ENDPOINT_TYPE,
    IO_THREADS,
    FSYNC,
    RESIZE_MARKER[0],
    TIMESTAMPS,
];
const READ_INFO: [&str; 8] =
    ["INFO", "server", "clients", "memory", "persistence", "stats", "replication", "keyspace"];
const START_ADVICE: &str = "start Redis with the start-redis.sh of the chart redis-hive-cluster";

pub(crate) struct LocalRedis {
    settings: Arc<NodeSettings>,
    access: RedisAccess,
    /// A connection never reconnects, so an action reaches only the process it was decided for.
    connection: Option<Arc<RedisConnection>>,
    /// The ID of the process on that connection.
    run_id: String,
    certificates: CertificateReload,
    first_rewrite: FirstRewrite,
    batches: Batches,
    election_timer: ElectionTimer,
    /// When the libraries were last read, their number then, and the result.
    libraries: Option<(Instant, u64, Option<Libraries>)>,
    has_aof: bool,
    /// With `everysec`, the AOF shows how long Redis has written after a record of this time.
    dates_records: bool,
    io_threads: u64,
    /// When the settings were last read, and their problems.
    unsafe_settings: Option<(Instant, Vec<Problem>)>,
    /// `None` until the process has loaded its data.
    volume: Option<LocalVolume>,
    /// The slots of this node, and the offset at which they were first seen.
    slots_since: Option<(Slots, u64)>,
    /// When to test next whether Redis accepts clients without a login; `None` for at once.
    next_login_check: Option<Instant>,
    needs_no_login: bool,
    pub load: Load,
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
            batches: Batches::default(),
            election_timer: ElectionTimer::default(),
            libraries: None,
            has_aof: false,
            dates_records: false,
            io_threads: 1,
            unsafe_settings: None,
            volume: None,
            slots_since: None,
            next_login_check: None,
            needs_no_login: false,
            load: Load::default(),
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

    /// The settings with which Redis loses writes, as far as it answers.
    pub async fn check_unsafe_settings(&mut self) -> Vec<Problem> {
        let is_due =
            self.unsafe_settings.as_ref().is_none_or(|(at, _)| at.elapsed() >= SLOW_READ_INTERVAL);
        if let Some(redis) = self.connection.as_ref().filter(|_| is_due) {
            let command: Vec<&str> =
                ["CONFIG", "GET"].into_iter().chain(inspected_settings(self.has_aof)).collect();
            let reply = timeout(REPLY_TIMEOUT.get(), redis.query(&command)).await;
            let words = reply.ok().and_then(|it| list(it).ok()).unwrap_or_default();
            let values = words.chunks_exact(2).map(|it| (it[0].clone(), it[1].clone())).collect();
            let problems = setting_warnings(&values, Duration::MAX).into_iter().map(|(_, it)| it);
            let problems = problems.filter(|it| it.code == Code::UnsafeSetting);
            self.unsafe_settings = Some((Instant::now(), problems.collect()));
        }
        self.unsafe_settings.as_ref().map(|(_, problems)| problems.clone()).unwrap_or_default()
    }

    /// How often Redis has answered `MOVED`; `None` if it does not reply.
    pub async fn count_redirects(&self) -> Option<u64> {
        let reply = timeout(REPLY_TIMEOUT.get(), self.connection()?.query(&["INFO", "errorstats"]));
        Some(
            Fields::of_info(&text(reply.await.ok()?).ok()?).parts("errorstat_MOVED", "count").sum(),
        )
    }

    /// The problems of the files with passwords and certificates.
    pub fn credential_problems(&self) -> impl Iterator<Item = Problem> {
        self.access.problems(SystemTime::now()).into_iter().chain(self.certificates.problem.clone())
    }

    pub fn connection(&self) -> Option<&RedisConnection> {
        self.connection.as_deref()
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
        if self.volume.as_mut().and_then(|it| it.describe(server)).is_none() && !server.open {
            *state = RedisState::Loading { open: false };
        }
    }

    pub async fn renew_election_timer(&mut self, state: &mut RedisState) {
        if let RedisState::Running(server) = state {
            let connector = self.local_connector(server.open);
            server.has_timer = self.election_timer.renew(server, &connector).await;
        }
    }

    pub fn timer_problem(&self) -> Option<Problem> {
        self.election_timer.problem()
    }

    /// The likely cause of a batch that Valkey has ended. Its I/O threads send new writes while the
    /// child process still sends the snapshot over the same connection, so the target reads garbage.
    pub fn blame_io_threads(&self, server: &Server) -> Option<Problem> {
        let error = self.batches.last_error()?;
        (self.io_threads > 1 && server.migration_starter == Some(MigrationSide::Source))
            .then(|| Problem::new(Code::ClusterIoThreads, &[&self.io_threads, error]))
    }

    pub fn local_connector(&self, open: bool) -> Connector {
        let NodeSettings { cluster, redis_ip, side_port, .. } = &*self.settings;
        let port = if open { cluster.redis_port } else { *side_port };
        connector(SocketAddr::new(*redis_ip, port), &self.access)
    }

    /// Logs in at the master as the local Redis does, because only its log shows why it cannot.
    /// Returns the cause, if that fails too.
    pub async fn test_link(&self, master: IpAddr) -> Option<Problem> {
        let NodeSettings { cluster, shard, .. } = &*self.settings;
        let test = async {
            let reply = self.connection.as_ref()?.query(&["CONFIG", "GET", "masterauth"]).await;
            let password = list(reply).ok()?.pop().filter(|it| !it.is_empty())?;
            let access =
                self.access.with_login(cluster.name.replication_user(*shard), password.into());
            connector(SocketAddr::new(master, cluster.redis_port), &access).connect().await.err()
        };
        let text = match timeout(REPLY_TIMEOUT.get() / 2, test).await.ok()?? {
            ConnectError::Failed(RedisReply::Denied(_)) => format!(
                "the master at {master} refuses the password with which this Redis replicates"
            ),
            ConnectError::Failed(RedisReply::TlsRefused(error)) => {
                format!("TLS to the master at {master} fails: {error}")
            }
            _ => return None,
        };
        Some(Problem::with_text(Code::ClusterLinkRefused, text))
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
    pub async fn check_login(&mut self, state: &RedisState) -> Option<Problem> {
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
        self.needs_no_login.then(|| Problem::new(Code::RedisOpen, &[&self.settings.advertise]))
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
            redis.query(&READ_SETTINGS),
            redis.query(&READ_INFO),
        );
        self.load.record_reply(&info);
        let reply = text(info)?;
        let (rewriting_aof, info) =
            (self.first_rewrite.is_pending(&reply), Fields::of_info(&reply));
        self.load.record_info(redis, &reply, &info).await;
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
        self.dates_records = config.is(TIMESTAMPS, "yes") && fsync(&config) == Fsync::Everysec;
        self.io_threads = config.number(IO_THREADS).unwrap_or(1);
        let offset = info.number("master_repl_offset").unwrap_or(0);
        let since = self.slots_since.take().filter(|(slots, _)| *slots == table.myself.slots);
        let since = since.unwrap_or_else(|| (table.myself.slots.clone(), offset));
        let keys = info.parts("db", "keys").sum();
        // Redis switches its AOF off from the start of a load until a full sync has succeeded.
        let is_flushed = self.has_aof
            && keys == 0
            && info.is("aof_enabled", "0")
            && info.is("master_link_status", "down");
        let mut server = Server {
            open,
            cluster_ok: cluster.is("cluster_state", "ok"),
            node_timeout: Duration::from_millis(config.number("cluster-node-timeout").unwrap_or(0)),
            keys,
            offset,
            link: link(&info),
            electable: config.is(NO_FAILOVER, "no"),
            has_timer: false,
            replid: Some(info.text("master_replid").to_owned()),
            promotion_offset: info.number("second_repl_offset").map(|it| it.saturating_sub(1)),
            current_epoch: cluster.number("cluster_current_epoch").unwrap_or(0),
            master_ip: info.text("master_host").parse().ok(),
            caught_up: None,
            record: None,
            ends_at_record: false,
            is_rescued: false,
            withheld: None,
            refusal: refusal(&info, config.number(MIN_REPLICAS).unwrap_or(0), rewriting_aof),
            rewriting_aof,
            is_flushed,
            fsync: self.has_aof.then(|| fsync(&config)),
            replica_lag: info.parts("slave", "lag").max().unwrap_or(0),
            acknowledging: Some(acknowledging(&info)),
            slots_offset: self.slots_since.insert(since).1,
            migration_starter: None,
            migrating: false,
            admitted: Vec::new(),
            batches: 0,
            batch_error: None,
            data_bytes: 0,
            free_bytes: None,
            libraries: None,
            redirects: self.settings.hostname.as_ref().map(|_| match config.text(ENDPOINT_TYPE) {
                "hostname" => Redirects::Names,
                _ => Redirects::Addresses,
            }),
            dns_may_be_stale: self.settings.hostname.is_some()
                && info.number("uptime_in_seconds") < Some(self.settings.hostname_ttl.as_secs()),
            table,
        };
        let (name, is_resizing) =
            (&self.settings.cluster.name, !misplaced_slots(&server.table, shards).is_empty());
        self.batches.read(redis, [&info, &cluster], name, is_resizing, &mut server).await?;
        let count = info.number("number_of_libraries").filter(|_| server.is_master());
        server.libraries = self.read_libraries(count, open).await;
        Ok(RedisState::Running(Box::new(server)))
    }

    async fn read_libraries(&mut self, count: Option<u64>, open: bool) -> Option<Libraries> {
        let count = count?;
        let is_fresh =
            |(at, then, _): &(Instant, u64, _)| *then == count && at.elapsed() < SLOW_READ_INTERVAL;
        if !self.libraries.as_ref().is_some_and(is_fresh) {
            // A read that takes too long is not repeated in each turn.
            self.libraries = Some((Instant::now(), count, None));
            let hashes = match count {
                0 => Some(BTreeMap::new()),
                _ => libraries::read_hashes(&self.local_connector(open)).await,
            };
            self.libraries = Some((Instant::now(), count, hashes));
        }
        self.libraries.as_ref()?.2.clone()
    }

    async fn connect(&mut self) -> Result<Arc<RedisConnection>, RedisState> {
        (self.connection, self.slots_since, self.next_login_check) = (None, None, None);
        (self.volume, self.first_rewrite) = (None, FirstRewrite::default());
        (self.batches, self.libraries, self.unsafe_settings) = (Batches::default(), None, None);
        let connected = match self.local_connector(false).connect().await {
            Err(ConnectError::Refused) => self.local_connector(true).connect().await,
            other => other,
        };
        let redis = connected.map_err(|error| match error {
            ConnectError::Refused => {
                self.load.record_gone();
                RedisState::Gone
            }
            ConnectError::Unreachable => RedisState::Silent,
            ConnectError::Failed(reply) => {
                self.load.record_reply(&reply);
                failure(reply)
            }
        })?;
        self.check_settings(&redis).await?;
        // The files may have changed while no sidecar was running.
        self.certificates = CertificateReload::default();
        Ok(self.connection.insert(redis).clone())
    }

    /// Refuses a Redis whose settings would make the rules unsafe.
    async fn check_settings(&mut self, redis: &RedisConnection) -> Result<(), RedisState> {
        let info = redis.query(&["INFO"]).await;
        self.load.record_reply(&info);
        let info = text(info)?;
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
        let NodeSettings { cluster, advertise, hostname, shard, .. } = &*self.settings;
        let mut required = vec![
            ("masteruser", cluster.name.replication_user(*shard)),
            ("cluster-port", cluster.name.bus_port().to_string()),
            ("cluster-announce-ip", advertise.to_string()),
            ("cluster-allow-replica-migration", "no".to_owned()),
            ("cluster-replica-validity-factor", VALIDITY_FACTOR.to_string()),
            ("repl-ping-replica-period", "1".to_owned()),
        ];
        required.extend(hostname.clone().map(|name| ("cluster-announce-hostname", name)));
        let names = required.iter().map(|(name, _)| *name).chain(["appendonly"]);
        let command: Vec<&str> = ["CONFIG", "GET"].into_iter().chain(names).collect();
        let config = list(redis.query(&command).await)?;
        let config = Fields::of_config(&config);
        for (name, wanted) in required {
            let value = config.text(name);
            if value != wanted {
                return Err(Unusable(format!(
                    "Redis has {name} '{value}' instead of '{wanted}': {START_ADVICE}, and give \
                     it the --name, --shard, --advertise and --announce-hostname of the sidecar"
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

    pub async fn execute(&mut self, action: &Action) -> Result<(), String> {
        let redis = self.connection.clone().ok_or("there is no connection to Redis")?;
        if matches!(action, Action::OpenAsMaster { .. } | Action::OpenAsReplica)
            && matches!(self.volume, Some(LocalVolume::Volume { .. }))
        {
            forget_last_write(&self.settings.data_dir).await.ok_or("the disk does not answer")?;
        }
        let result = self.send_commands(&redis, action).await;
        match action {
            Action::Record(Some(record)) => {
                let now = SystemTime::UNIX_EPOCH.elapsed().ok().filter(|_| self.dates_records);
                self.order(ShardOrder::Record(record.clone(), now.map(|it| it.as_secs())));
            }
            Action::Record(None) => self.order(ShardOrder::Erase),
            Action::Rescue => self.order(ShardOrder::Rescue),
            Action::MoveSlots { .. } => self.batches.note_start(&result),
            Action::CopyLibraries(ip) => {
                let source =
                    connector((*ip, self.settings.cluster.redis_port).into(), &self.access);
                let copied = timeout(REPLY_TIMEOUT.get(), libraries::copy(&source, &redis)).await;
                return copied.unwrap_or_else(|_| Err("a Redis does not answer".to_owned()));
            }
            _ => {}
        }
        result
    }

    fn order(&mut self, order: ShardOrder) {
        if let Some(volume) = &mut self.volume {
            volume.order(order);
        }
    }

    /// Sends the commands of an action, up to the first one that fails.
    async fn send_commands(
        &mut self,
        redis: &RedisConnection,
        action: &Action,
    ) -> Result<(), String> {
        for command in commands(action, &self.settings, &self.access) {
            let reply = timeout(REPLY_TIMEOUT.get(), redis.query(&command)).await;
            match reply {
                // A number is the reply to a cancelled migration, or to killed clients.
                Ok(RedisReply::Text(_) | RedisReply::Integer(_)) => {}
                Ok(RedisReply::Error(error) | RedisReply::Denied(error)) => return Err(error),
                _ => {
                    // This discards the command, which a suspended Redis would execute too late.
                    self.disconnect();
                    return Err("Redis does not answer".to_owned());
                }
            }
        }
        Ok(())
    }
}

fn link(info: &Fields<'_>) -> Link {
    if info.is("master_link_status", "up") {
        return Link::Up(info.number("master_last_io_seconds_ago").unwrap_or(0));
    }
    info.number("master_link_down_since_seconds").map_or(Link::Never, Link::Down)
}

fn acknowledging(info: &Fields<'_>) -> Vec<IpAddr> {
    let replicas = (0..info.number("connected_slaves").unwrap_or(0)).filter_map(|number| {
        let replica = Fields::of_line(info.text(&format!("slave{number}")));
        let is_recent = replica.number("lag") <= Some(MAX_SILENCE_IN_SYNC);
        replica.text("ip").parse().ok().filter(|_| is_recent && replica.is("state", "online"))
    });
    replicas.collect()
}

fn fsync(config: &Fields<'_>) -> Fsync {
    match (config.is(FSYNC, "always"), config.is(RESIZE_MARKER[0], RESIZE_MARKER[1])) {
        (true, true) => Fsync::AlwaysInResize,
        (true, false) => Fsync::Always,
        (false, _) => Fsync::Everysec,
    }
}

fn can_evict(info: &Fields<'_>) -> bool {
    let policy = info.text("maxmemory_policy");
    policy.starts_with("allkeys")
        || (policy.starts_with("volatile") && info.parts("db", "expires").any(|keys| keys > 0))
}

/// Why a write would fail.
fn refusal(info: &Fields<'_>, min_replicas: u64, rewriting_aof: bool) -> Option<Refusal> {
    let number = |name| info.number(name).unwrap_or(0);
    let used = number("used_memory").saturating_sub(number("mem_not_counted_for_evict"));
    let good_replicas = info.number("min_slaves_good_slaves").filter(|_| info.is("role", "master"));
    let cannot_begin = rewriting_aof && info.is("aof_last_bgrewrite_status", "err");
    if info.is("aof_last_write_status", "err") || cannot_begin {
        Some(Refusal::Disk)
    } else if !can_evict(info) && (1..used).contains(&number("maxmemory")) {
        Some(Refusal::Memory)
    } else {
        good_replicas.is_some_and(|count| count < min_replicas).then_some(Refusal::Replicas)
    }
}
