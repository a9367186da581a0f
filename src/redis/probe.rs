//! Probes: short-lived connections that test a Redis. [`RedisProber`] reads the state of any Redis
//! for the election. [`OwnAddressProber`] tests whether other nodes can use the local Redis, and
//! finds the setting that keeps them out. `redis-hive check` runs the same tests once.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hive_election_api::{Input, RedisAddr, RedisRole, RedisState, RunId, StoredMetadata, Version};
use hive_net::lock;
use hive_status::problem::{Code, Problem};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use crate::client::{
    ConnectError, Connector, Endpoint, InfoQueryResult, RedisAccess, RedisConnection, RedisReply,
    ServerKind, sanitize_text,
};
use crate::config::CHECK_CLIENT_NAME;
use crate::diagnostics::StatusRegistry;
use crate::info::{RedisInfo, UnusableReason, classify_reply};
use crate::settings::{election_metadata, read_settings};
use crate::timing::{
    ACL_CHECK_INTERVAL, CREDENTIAL_CHECK_INTERVAL, CREDENTIAL_RETRY_INTERVAL, DIAGNOSIS_TIMEOUT,
};

/// The maximum number of simultaneous probes. Further probes wait, within their own time limit.
const MAX_CONCURRENT_PROBES: usize = 64;
/// The maximum number of addresses with a running or waiting probe. Further addresses are reported
/// as silent.
const MAX_PROBED_ADDRESSES: usize = 1024;

/// With this setting of Valkey, a replica also needs `SYNC`, which it sends on a second connection.
pub(crate) const DUAL_CHANNEL_SETTING: &str = "dual-channel-replication-enabled";

#[derive(Clone)]
pub(crate) struct RedisProber {
    timeout: Duration,
    inputs: mpsc::Sender<Input>,
    registry: StatusRegistry,
    shutdown: CancellationToken,
    permits: Arc<Semaphore>,
    in_flight: Arc<Mutex<BTreeSet<RedisAddr>>>,
}

impl RedisProber {
    pub fn new(
        timeout: Duration,
        inputs: mpsc::Sender<Input>,
        registry: StatusRegistry,
        shutdown: CancellationToken,
    ) -> RedisProber {
        let permits = Arc::new(Semaphore::new(MAX_CONCURRENT_PROBES));
        RedisProber { timeout, inputs, registry, shutdown, permits, in_flight: Arc::default() }
    }

    /// Probes this address. If a probe of the address is already running, its result serves both
    /// requests.
    pub fn start(&self, connector: Connector, addr: RedisAddr) {
        let at_capacity = {
            let mut in_flight = lock(&self.in_flight);
            let at_capacity = in_flight.len() >= MAX_PROBED_ADDRESSES;
            if !at_capacity && !in_flight.insert(addr) {
                return;
            }
            at_capacity
        };
        let (permits, in_flight) = (self.permits.clone(), self.in_flight.clone());
        let (inputs, probe_timeout) = (self.inputs.clone(), self.timeout);
        let registry = self.registry.clone();
        let probe = async move {
            let (state, metadata) = if at_capacity {
                (RedisState::Silent, None)
            } else {
                let query = timeout(probe_timeout, async {
                    let _permit = permits.acquire().await;
                    probe_with_metadata(connector, &registry, probe_timeout / 4).await
                });
                let result = query.await.unwrap_or((RedisState::Silent, None));
                lock(&in_flight).remove(&addr);
                result
            };
            if let Some((run_id, metadata)) = metadata {
                let _ = inputs
                    .send(Input::MetadataRead { run_id, metadata: Some(metadata), is_local: false })
                    .await;
            }
            // Sending only fails while the node is stopping.
            let _ = inputs.send(Input::ProbeResult { addr, state }).await;
        };
        tokio::spawn(self.shutdown.clone().run_until_cancelled_owned(probe));
    }
}

/// Reads the state of a Redis, and also the stored metadata of a master. The metadata lets the
/// election rank the master's data even if the master's own node is silent.
async fn probe_with_metadata(
    connector: Connector,
    registry: &StatusRegistry,
    metadata_timeout: Duration,
) -> (RedisState, Option<(RunId, StoredMetadata)>) {
    let result = connector.connect_and_info().await;
    let (state, _, refusal) = classify_result(&result);
    registry.record_peer_connection(&connector.endpoint, refusal.as_ref());
    let (Ok((connection, _)), RedisState::Up(replication)) = (result, state) else {
        return (state, None);
    };
    if replication.role != RedisRole::Master {
        return (state, None);
    }
    let metadata = timeout(
        metadata_timeout,
        election_metadata::read_metadata(&connection, replication.run_id),
    )
    .await;
    let metadata = metadata.ok().flatten().flatten();
    (state, metadata.map(|metadata| (replication.run_id, metadata)))
}

/// Turns the result of connecting and sending `INFO` into the state for the election. Also returns
/// the parsed `INFO` of a usable Redis, or the reason why the Redis cannot be used.
fn classify_result(
    result: &InfoQueryResult,
) -> (RedisState, Option<RedisInfo>, Option<UnusableReason>) {
    match result {
        Err(ConnectError::Refused) => (RedisState::Gone, None, None),
        Err(ConnectError::Unreachable) => (RedisState::Silent, None, None),
        Err(ConnectError::Failed(reply)) | Ok((_, reply)) => classify_reply(reply),
    }
}

/// Tests the local Redis at the address that other nodes use. A Redis can answer over loopback and
/// still refuse all other connections, refuse replicas, or accept clients without a login.
pub(crate) struct OwnAddressProber {
    timeout: Duration,
    inputs: mpsc::Sender<Input>,
    registry: StatusRegistry,
    last_rights_check: Mutex<Option<RightsCheck>>,
    /// When to test next whether Redis accepts clients without a login, and the run id of the Redis
    /// process that was tested last.
    next_open_access_check: Mutex<Option<(Instant, Option<RunId>)>>,
}

impl OwnAddressProber {
    pub fn new(
        timeout: Duration,
        inputs: mpsc::Sender<Input>,
        registry: StatusRegistry,
    ) -> Arc<OwnAddressProber> {
        Arc::new(OwnAddressProber {
            timeout,
            inputs,
            registry,
            last_rights_check: Mutex::default(),
            next_open_access_check: Mutex::default(),
        })
    }

    /// Tests the local Redis at `addr`, the address that other nodes use, and reports the results.
    /// If that address is refused, `local` is used to read the settings that explain why.
    pub async fn probe(self: Arc<Self>, local: Connector, addr: RedisAddr) {
        let external = Connector { endpoint: addr.into(), ..local.clone() };
        let result = query_own_address(&external, self.timeout).await;
        let rights = self.check_rights_if_due(&result).await;
        let OwnAddressProbe { state, problem } =
            diagnose_own_address(local, &external, result).await;
        // A Redis that lacks users is as unfit to be the master as one that refuses replicas.
        let users_problem = self.registry.users_problem();
        let has_users = users_problem.is_none();
        let rights_problem = || replication_rights_problem(&addr, &rights.as_ref()?.refused);
        self.registry.set_unreachable_problem(problem.or(users_problem).or_else(rights_problem));
        // Sending only fails while the node is stopping.
        if let Some(RightsCheck { run_id, refused, .. }) = rights {
            let allowed = refused.is_empty() && has_users;
            let _ = self.inputs.send(Input::ReplicationAccess { run_id, allowed }).await;
        }
        let _ = self.inputs.send(Input::ProbeResult { addr, state }).await;
        let run_id = match state {
            RedisState::Up(replication) => Some(replication.run_id),
            _ => None,
        };
        self.check_open_access_if_due(&external, addr, run_id).await;
    }

    /// Tests whether replicas may sync from the Redis that has just replied to `INFO`, if a test is
    /// due. Returns the latest result.
    async fn check_rights_if_due(&self, result: &InfoQueryResult) -> Option<RightsCheck> {
        if let Ok((connection, reply @ RedisReply::Text(info))) = result
            && let (RedisState::Up(replication), ..) = classify_reply(reply)
        {
            let (run_id, noperm_count, checked_at) =
                (replication.run_id, parse_noperm_count(info), Instant::now());
            let is_current = lock(&self.last_rights_check)
                .as_ref()
                .is_some_and(|last| last.is_current(run_id, noperm_count, checked_at));
            if !is_current
                && let Ok(Some(refused)) =
                    timeout(self.timeout, refused_replication_commands(connection)).await
            {
                *lock(&self.last_rights_check) =
                    Some(RightsCheck { run_id, refused, checked_at, noperm_count });
            }
        }
        lock(&self.last_rights_check).clone()
    }

    /// Warns if clients can use Redis without a login. Redis counts each refused test as an error,
    /// so a Redis that refuses such clients is rarely tested again.
    async fn check_open_access_if_due(
        &self,
        external: &Connector,
        addr: RedisAddr,
        run_id: Option<RunId>,
    ) {
        let (now, next_check) = (Instant::now(), &self.next_open_access_check);
        if lock(next_check).is_some_and(|(due_at, checked)| now < due_at && checked == run_id) {
            return;
        }
        *lock(next_check) = Some((now + CREDENTIAL_RETRY_INTERVAL, run_id));
        match allows_anonymous_access(external, self.timeout).await {
            Some(true) => self.registry.add_warning(Problem::new(Code::RedisOpen, &[&addr])),
            Some(false) => {
                self.registry.remove_warnings(|problem| problem.code == Code::RedisOpen);
                *lock(next_check) = Some((now + ACL_CHECK_INTERVAL, run_id));
            }
            None => {}
        }
    }
}

/// Reads `INFO` from the local Redis as a node would, for `redis-hive check`. Also returns the
/// connection.
///
/// # Errors
///
/// Why a node cannot use this Redis.
pub async fn query_local_redis(
    access: &RedisAccess,
    local: Endpoint,
    max_wait: Duration,
) -> Result<(Arc<RedisConnection>, RedisInfo), Problem> {
    let client_name = CHECK_CLIENT_NAME.to_owned();
    let (access, server) = (access.clone(), Some(ServerKind::Local));
    let connector = Connector { endpoint: local.clone(), access, server, client_name };
    let problem = |code| Err(Problem::new(code, &[&local]));
    let Ok(result) = timeout(max_wait, connector.connect_and_info()).await else {
        return problem(Code::RedisHangs);
    };
    let (connection, reply) = match result {
        Err(ConnectError::Refused) => return problem(Code::RedisAbsent),
        Err(ConnectError::Unreachable) => return problem(Code::RedisUnreachable),
        Err(ConnectError::Failed(reply)) => (None, reply),
        Ok((connection, reply)) => (Some(connection), reply),
    };
    match (classify_reply(&reply), connection) {
        ((_, Some(info), _), Some(connection)) => Ok((connection, info)),
        ((_, _, Some((code, reason))), _) => Err(Problem::new(code, &[&local, &reason])),
        _ => problem(Code::RedisCloses),
    }
}

/// Tests the local Redis once at the address that other nodes use, for `redis-hive check`. Returns
/// a warning if clients can use that Redis without a login.
///
/// # Errors
///
/// Why other nodes cannot use the local Redis.
pub async fn check_own_address(
    access: &RedisAccess,
    local: Endpoint,
    addr: RedisAddr,
) -> Result<Option<Problem>, Problem> {
    let connector = |endpoint| Connector {
        endpoint,
        access: access.clone(),
        server: None,
        client_name: CHECK_CLIENT_NAME.to_owned(),
    };
    let external = connector(addr.into());
    let result = diagnose_own_address(
        connector(local),
        &external,
        query_own_address(&external, DIAGNOSIS_TIMEOUT.get()).await,
    )
    .await;
    if let Some(problem) = result.problem {
        return Err(problem);
    }
    let open = allows_anonymous_access(&external, DIAGNOSIS_TIMEOUT.get()).await == Some(true);
    Ok(open.then(|| Problem::new(Code::RedisOpen, &[&addr])))
}

/// Reads `INFO` from the local Redis at the address that other nodes use.
async fn query_own_address(external: &Connector, max_wait: Duration) -> InfoQueryResult {
    timeout(max_wait, external.connect_and_info()).await.unwrap_or(Err(ConnectError::Unreachable))
}

/// Turns the result of connecting at the address that other nodes use into a state and a problem.
/// If Redis has refused that connection, reads its settings over the `local` connector to find the
/// reason.
async fn diagnose_own_address(
    local: Connector,
    external: &Connector,
    result: InfoQueryResult,
) -> OwnAddressProbe {
    let (state, _, refusal) = classify_result(&result);
    // A closed connection is diagnosed too, because protected mode can be the reason: Redis sends
    // an error and closes the connection, possibly before it has read the command.
    if matches!(result, Err(ConnectError::Unreachable))
        || matches!(state, RedisState::Up(_) | RedisState::Busy)
    {
        return OwnAddressProbe { state, problem: None };
    }
    let lookup = NetworkSettings::read(&local);
    let settings = timeout(DIAGNOSIS_TIMEOUT.get(), lookup).await.ok().flatten();
    explain_refusal(&external.endpoint, state, refusal, settings.as_ref())
}

/// Whether clients can read data without a login, although the nodes have a password. Returns
/// `None` if Redis is busy or does not reply.
pub async fn allows_anonymous_access(external: &Connector, max_wait: Duration) -> Option<bool> {
    if !external.access.has_password() {
        return Some(false);
    }
    let anonymous = Arc::new(external.access.newest().without_login());
    let query = async {
        let connection = external.connect_with(&anonymous).await?;
        // `PING` would prove nothing, because an ACL rule can allow only `PING`, or only some keys.
        // So ask for a key that no application uses.
        Ok(connection.query(&["TYPE", CHECK_CLIENT_NAME]).await)
    };
    match timeout(max_wait, query).await.ok()? {
        Ok(RedisReply::Text(_)) => Some(true),
        // A node of Redis Cluster checks the rights before it looks for the owner of the key.
        Ok(RedisReply::Error(error))
            if ["MOVED", "ASK", "CLUSTERDOWN"].iter().any(|code| error.starts_with(code)) =>
        {
            Some(true)
        }
        Ok(RedisReply::Denied(_))
        | Err(ConnectError::Failed(RedisReply::Denied(_) | RedisReply::ProtectedMode)) => {
            Some(false)
        }
        _ => None,
    }
}

#[derive(Debug, PartialEq, Eq)]
struct OwnAddressProbe {
    state: RedisState,
    problem: Option<Problem>,
}

/// The settings that can keep other machines out of a Redis.
#[derive(Debug, Default)]
struct NetworkSettings {
    bind: String,
    protected_mode: bool,
    acl_file: String,
    /// The path of the configuration file; empty if Redis was started without one.
    config_file: String,
}

impl NetworkSettings {
    /// Returns `None` if Redis refuses new connections over loopback too.
    async fn read(local: &Connector) -> Option<NetworkSettings> {
        let connection = local.connect().await.ok()?;
        let names = ["bind", "protected-mode", "aclfile"];
        let values =
            read_settings(&connection, Version::default(), &names).await?.unwrap_or_default();
        let [bind, protected_mode, acl_file] =
            names.map(|name| sanitize_text(values.get(name).map_or("", String::as_str)));
        let server = match connection.query(&["INFO", "server"]).await {
            RedisReply::Text(text) => text,
            _ => String::new(),
        };
        let file = server.lines().find_map(|line| line.strip_prefix("config_file:"));
        Some(NetworkSettings {
            bind,
            protected_mode: protected_mode == "yes",
            acl_file,
            config_file: sanitize_text(file.unwrap_or_default().trim()),
        })
    }

    /// Describes a line of the configuration for a message, with the name of its file if there is
    /// one.
    fn describe_line(&self, line: &str) -> String {
        match self.config_file.as_str() {
            "" => format!("its setting `{line}`"),
            file => format!("the line `{line}` of {file}"),
        }
    }
}

fn explain_refusal(
    addr: &Endpoint,
    state: RedisState,
    refusal: Option<UnusableReason>,
    settings: Option<&NetworkSettings>,
) -> OwnAddressProbe {
    let refused = |state, code, reason: String| OwnAddressProbe {
        state,
        problem: Some(Problem::new(code, &[addr, &reason])),
    };
    match (state, settings) {
        (RedisState::Gone, None) => OwnAddressProbe { state, problem: None },
        (RedisState::Gone, Some(settings)) => refused(
            state,
            Code::RedisBound,
            settings.describe_line(&format!("bind {}", settings.bind)),
        ),
        // Redis accepts the same credentials over loopback, so protected mode is the reason.
        (_, Some(settings)) if settings.protected_mode => {
            let mode = settings.describe_line("protected-mode yes");
            let reason = match settings.acl_file.as_str() {
                "" => mode,
                file => format!("{mode}, and {file}, which gives the user default no password"),
            };
            refused(RedisState::Gone, Code::RedisClosed, reason)
        }
        (RedisState::Silent, _) => OwnAddressProbe { state, problem: None },
        _ => refused(
            state,
            Code::RedisRelogin,
            refusal.map_or_else(String::new, |(_, reason)| reason),
        ),
    }
}

/// The commands of a replica that this Redis refuses to the user of the nodes. Returns `None` if a
/// reply is missing. The caller must close the connection afterwards.
///
/// `ACL DRYRUN` needs Redis 7.0 and a permission of its own, so the commands are really sent. They
/// start no sync, because they are sent in one write: after checking the permission, Redis refuses
/// to sync a client that still has an unsent reply. That refusal counts as an error in
/// `INFO errorstats`.
pub async fn refused_replication_commands(
    connection: &RedisConnection,
) -> Option<Vec<&'static str>> {
    let dual_channel = connection.query(&["CONFIG", "GET", DUAL_CHANNEL_SETTING]).await;
    let dual_channel =
        matches!(dual_channel, RedisReply::List(pair) if pair.get(1).is_some_and(|it| it == "yes"));
    let mut commands = vec![vec!["REPLCONF"], vec!["PSYNC", "?", "no-offset"]];
    commands.extend(dual_channel.then(|| vec!["SYNC"]));
    let replies = connection.query_all(&commands).await?;
    let refused = commands.iter().zip(&replies).filter(|(_, reply)| match reply {
        RedisReply::Denied(text) => text.starts_with("NOPERM"),
        // The command was removed with `rename-command`.
        RedisReply::Error(text) => text.starts_with("ERR unknown command"),
        _ => false,
    });
    Some(refused.filter_map(|(command, _)| command.first().copied()).collect())
}

/// The problem that says that the Redis at `addr` denies replicas the `refused` commands; `None` if
/// no command is refused.
pub fn replication_rights_problem(
    addr: &dyn std::fmt::Display,
    refused: &[&str],
) -> Option<Problem> {
    (!refused.is_empty()).then(|| Problem::new(Code::CopyRights, &[addr, &refused.join(", ")]))
}

/// The result of the latest test whether replicas may sync from the local Redis.
#[derive(Clone)]
struct RightsCheck {
    run_id: RunId,
    refused: Vec<&'static str>,
    checked_at: Instant,
    /// How many commands Redis had refused with `NOPERM`, to any user, at the time of the test.
    noperm_count: u64,
}

impl RightsCheck {
    /// Whether this result is still valid, so that no new test is needed. Each test adds an error
    /// to the statistics of Redis, so a passed test stays valid for long. It expires sooner if
    /// Redis has refused any command with `NOPERM` since the test.
    fn is_current(&self, run_id: RunId, noperm_count: u64, now: Instant) -> bool {
        let max_age = if noperm_count == self.noperm_count {
            ACL_CHECK_INTERVAL
        } else {
            CREDENTIAL_CHECK_INTERVAL
        };
        self.run_id == run_id && self.refused.is_empty() && now < self.checked_at + max_age
    }
}

/// How many commands the Redis with this `INFO` has refused with `NOPERM`.
fn parse_noperm_count(info: &str) -> u64 {
    let count = info.lines().find_map(|line| line.strip_prefix("errorstat_NOPERM:count="));
    count.and_then(|count| count.parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use hive_election_api::HexId;

    use super::*;

    fn settings() -> NetworkSettings {
        NetworkSettings {
            bind: "127.0.0.1 -::1".to_owned(),
            config_file: "/etc/redis/redis.conf".to_owned(),
            ..NetworkSettings::default()
        }
    }

    fn explained(state: RedisState, settings: Option<&NetworkSettings>) -> OwnAddressProbe {
        let addr = Endpoint { host: "10.0.0.3".to_owned(), port: 6379 };
        let refusal =
            (state == RedisState::Unusable).then(|| (Code::RedisLogin, "WRONGPASS".to_owned()));
        explain_refusal(&addr, state, refusal, settings)
    }

    #[track_caller]
    fn assert_problem(
        result: &OwnAddressProbe,
        state: RedisState,
        code: Code,
        expected_text: &str,
    ) {
        let problem = result.problem.as_ref().expect("a reason");
        assert_eq!((result.state, problem.code), (state, code));
        assert!(problem.contains("10.0.0.3:6379") && problem.contains(expected_text), "{problem}");
    }

    #[test]
    fn the_setting_that_is_the_reason_is_named_with_its_file() {
        let bound = explained(RedisState::Gone, Some(&settings()));
        assert_problem(&bound, RedisState::Gone, Code::RedisBound, "`bind 127.0.0.1 -::1`");
        assert_problem(&bound, RedisState::Gone, Code::RedisBound, "/etc/redis/redis.conf");
        let protected_mode =
            NetworkSettings { protected_mode: true, config_file: String::new(), ..settings() };
        // Protected mode counts as `Gone`, whether or not its error was read before the connection
        // closed.
        for state in [RedisState::Unusable, RedisState::Silent] {
            let result = explained(state, Some(&protected_mode));
            assert_problem(&result, RedisState::Gone, Code::RedisClosed, "`protected-mode yes`");
        }
        let with_acl_file = NetworkSettings { acl_file: "/users.acl".to_owned(), ..protected_mode };
        let result = explained(RedisState::Unusable, Some(&with_acl_file));
        assert_problem(&result, RedisState::Gone, Code::RedisClosed, "/users.acl");
        for settings in [None, Some(&settings())] {
            let result = explained(RedisState::Unusable, settings);
            assert_problem(&result, RedisState::Unusable, Code::RedisRelogin, "WRONGPASS");
        }
    }

    #[test]
    fn failures_unrelated_to_a_setting_report_no_problem() {
        assert_eq!(explained(RedisState::Silent, Some(&settings())).problem, None);
        assert_eq!(explained(RedisState::Gone, None).problem, None, "Redis is not running");
    }

    #[test]
    fn a_redis_that_passed_is_tested_again_after_a_denial_or_an_hour() {
        let id = |digit: &str| HexId::parse(&digit.repeat(40)).expect("an id");
        let (run_id, checked_at) = (id("a"), Instant::now());
        let passed = RightsCheck { run_id, refused: Vec::new(), checked_at, noperm_count: 0 };
        let denied = parse_noperm_count(
            "# Errorstats\r\nerrorstat_ERR:count=1\r\nerrorstat_NOPERM:count=3\r\n",
        );
        assert!(passed.is_current(run_id, 0, checked_at + ACL_CHECK_INTERVAL / 2));
        assert!(!passed.is_current(run_id, 0, checked_at + ACL_CHECK_INTERVAL));
        assert!(
            passed.is_current(run_id, denied, checked_at),
            "clients may be denied all the time"
        );
        assert!(!passed.is_current(run_id, denied, checked_at + CREDENTIAL_CHECK_INTERVAL));
        assert!(!passed.is_current(id("b"), 0, checked_at), "Redis has restarted");
        assert!(
            !RightsCheck { refused: vec!["PSYNC"], ..passed }.is_current(run_id, 0, checked_at)
        );
    }
}
