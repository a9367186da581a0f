//! Copies the settings that clients change on the master at run time to its successors, the
//! replicas that may become the next master. Otherwise a failover would silently undo the changes.
//!
//! The master's sidecar reads the settings every second, and once more when the writes are paused
//! for a switchover. A value that differs from its value at the start was changed at run time, and
//! is copied at once. There are three kinds of settings:
//!
//! - [`COPIED_SETTINGS`] are copied. Clients rely on them, and they mean the same on every server.
//! - Settings with [`IGNORED_PREFIXES`] are left alone. Replication and persistence are set by
//!   redis-hive or the operator, and ports, addresses and TLS belong to the pod.
//! - All other settings, and the ACL users, are only compared, and a difference is reported.
//!   Copying users could restore access that was removed on purpose.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hive_election_api::{RedisAddr, RedisRole, RunId, Version};
use hive_net::lock;
use hive_status::problem::{Code, Problem};
use tokio::time::{Instant, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::{RedisConfigValues, read_settings, set_setting};
use crate::client::{Connector, RedisConnection, RedisReply, sanitize_text};
use crate::info::RedisInfo;
use crate::task_context::{TaskContext, WaitInterrupted, WaitResult};
use crate::timing::{
    DIFFERENCES_REPORT_PERIOD, FINAL_SETTINGS_SYNC_TIMEOUT, SETTINGS_READ_INTERVAL,
    SETTINGS_SYNC_TIMEOUT, SUCCESSOR_COMPARE_INTERVAL, USERS_READ_INTERVAL,
};

/// The settings that are copied. Not every server has all of them, so unknown names are skipped.
const COPIED_SETTINGS: &[&str] = &[
    // Applications rely on keyspace notifications. Spring Session, for example, switches them on
    // when it starts.
    "notify-keyspace-events",
    // Applications rely on what is evicted when memory is short.
    "maxmemory-policy",
    "maxmemory-samples",
    "maxmemory-eviction-tenacity",
    "lfu-log-factor",
    "lfu-decay-time",
    // Operators use these settings to find slow commands.
    "slowlog-log-slower-than",
    "slowlog-max-len",
    "latency-monitor-threshold",
    "latency-tracking",
    "latency-tracking-info-percentiles",
    "commandlog-request-larger-than",
    "commandlog-large-request-max-len",
    "commandlog-reply-larger-than",
    "commandlog-large-reply-max-len",
    // Limits for clients and requests.
    "timeout",
    "tcp-keepalive",
    "proto-max-bulk-len",
    "client-query-buffer-limit",
    OUTPUT_BUFFER_SETTING,
    "maxmemory-clients",
    "tracking-table-max-keys",
    // How values are stored and deleted. These are the names before 7.0, which later servers also
    // accept.
    "hash-max-ziplist-entries",
    "hash-max-ziplist-value",
    "list-max-ziplist-size",
    "list-compress-depth",
    "set-max-intset-entries",
    "set-max-listpack-entries",
    "set-max-listpack-value",
    "zset-max-ziplist-entries",
    "zset-max-ziplist-value",
    "hll-sparse-max-bytes",
    "stream-node-max-bytes",
    "stream-node-max-entries",
    "lazyfree-lazy-eviction",
    "lazyfree-lazy-expire",
    "lazyfree-lazy-server-del",
    "lazyfree-lazy-user-del",
    "lazyfree-lazy-user-flush",
];

/// This setting has limits for clients, subscribers and replicas. The limit for replicas is not
/// copied, because the node raises it when full syncs fail.
const OUTPUT_BUFFER_SETTING: &str = "client-output-buffer-limit";

/// The prefixes of the settings that are neither copied nor compared.
const IGNORED_PREFIXES: &[&str] = &[
    // Replication, and Redis Cluster, in whose settings the node stores its metadata.
    "cluster-",
    "dual-channel-",
    "import-mode",
    "master",
    "min-",
    "primary",
    "repl",
    "slave",
    // Persistence.
    "aof",
    "append",
    "auto-aof-",
    "dbfilename",
    "dir",
    "no-appendfsync-",
    "rdb",
    "save",
    "stop-writes-",
    // Addresses and access.
    "acl",
    "bind",
    "port",
    "protected-mode",
    "requirepass",
    "tls-",
    "unixsocket",
    // Other names of settings. Comparing them would report a difference twice, or would report a
    // setting that is copied under its other name.
    "commandlog-execution-",
    "commandlog-slow-",
    "hash-max-listpack-",
    "list-max-listpack-",
    "lua-time-limit",
    "zset-max-listpack-",
];

/// Patterns for `CONFIG GET` that match all settings but those of TLS and those with passwords.
const ALL_SETTINGS_PATTERNS: &[&str] =
    &["[^mprt]*", "m[^a]*", "ma[^s]*", "p[^r]*", "pr[^i]*", "r[^e]*", "re[^q]*", "t[^l]*"];

/// The maximum number of settings or users that the message of a problem lists.
const MAX_NAMES_IN_PROBLEM: usize = 10;

/// The address and the run id of a successor, which is a replica that may become the next master.
type SuccessorId = (RedisAddr, RunId);

/// The successors of the local Redis. The controller sets them, and the connection task reads them.
pub(crate) type SharedSuccessors = Arc<Mutex<Vec<SuccessorId>>>;

/// The part of the connection task of the local Redis that copies and compares settings.
#[derive(Default)]
pub(crate) struct SettingsSync {
    successors: SharedSuccessors,
    run_id: Option<RunId>,
    tracker: SettingsTracker,
    settings_read_at: Option<Instant>,
    users_read_at: Option<Instant>,
    /// When the successors were last compared with the master.
    compared_at: Option<Instant>,
    /// When writes were last paused for a switchover.
    switchover_at: Option<Instant>,
    tasks: BTreeMap<SuccessorId, AbortOnDropHandle<Option<SuccessorSyncResult>>>,
    /// How much the node's user may read about ACL users. It is tested once for each Redis process.
    user_query: Option<UserQuery>,
}

/// The result of a sync with one successor: the settings that were sent to it and, if a comparison
/// was requested, a snapshot of its settings and users.
struct SuccessorSyncResult {
    applied: RedisConfigValues,
    snapshot: Option<SettingsSnapshot>,
}

impl SettingsSync {
    pub fn new(successors: SharedSuccessors) -> SettingsSync {
        SettingsSync { successors, ..SettingsSync::default() }
    }

    /// The settings and users that clients would lose in a failover.
    pub fn problems(&self) -> impl Iterator<Item = Problem> {
        let differences = &self.tracker.differences;
        let kinds =
            [(Code::SettingsStay, &differences.settings), (Code::UsersDiffer, &differences.users)];
        kinds.into_iter().filter(|(_, names)| !names.is_empty()).map(|(code, names)| {
            let listed: Vec<&str> =
                names.iter().take(MAX_NAMES_IN_PROBLEM).map(String::as_str).collect();
            Problem::new(code, &[&sanitize_text(&listed.join(", "))])
        })
    }

    /// Reads the settings of the local Redis, which has just replied, and starts to copy changed
    /// settings in the background.
    pub async fn advance(&mut self, context: &mut TaskContext) -> Result<(), WaitInterrupted> {
        let (true, Some(run_id), Some(replication)) =
            (context.is_local(), context.run_id, context.replication)
        else {
            return Ok(());
        };
        self.collect_finished_tasks().await;
        let is_master = replication.role == RedisRole::Master;
        if !is_master {
            self.reset_for_replica();
        }
        let Some(connection) = context.connection.clone().filter(|_| !replication.loading) else {
            return Ok(());
        };
        if self.run_id != Some(run_id) {
            return self.start_run(context, run_id, &connection, replication.version).await;
        }
        if self.user_query.is_none() {
            self.detect_user_query(context, &connection).await?;
        }
        let allowed_query = self.user_query.unwrap_or(UserQuery::Nothing);
        if !is_master || !is_due(self.settings_read_at, SETTINGS_READ_INTERVAL) {
            return Ok(());
        }
        let read_all = is_due(self.users_read_at, USERS_READ_INTERVAL);
        let user_query = if read_all { allowed_query } else { UserQuery::Nothing };
        let names = if read_all { ALL_SETTINGS_PATTERNS } else { COPIED_SETTINGS };
        let read = read_snapshot(&connection, replication.version, names, user_query);
        let Some(snapshot) = context.try_query(read).await?.flatten() else { return Ok(()) };
        self.settings_read_at = Some(Instant::now());
        self.tracker.observe_partial(snapshot, user_query != UserQuery::Nothing);
        if read_all {
            self.users_read_at = Some(Instant::now());
        }
        let compare = read_all
            && (self.tracker.needs_comparison()
                || is_due(self.compared_at, SUCCESSOR_COMPARE_INTERVAL));
        self.sync_successors(context, compare.then_some((allowed_query, replication.version)));
        Ok(())
    }

    /// Records the initial settings of a new Redis process, and restores the run-time changes that
    /// the previous process had.
    async fn start_run(
        &mut self,
        context: &mut TaskContext,
        run_id: RunId,
        connection: &RedisConnection,
        version: Version,
    ) -> Result<(), WaitInterrupted> {
        // Read the initial settings as early as possible. A change that a client makes before this
        // read is taken for a part of the configuration, and is not copied.
        let read = read_snapshot(connection, version, ALL_SETTINGS_PATTERNS, UserQuery::Nothing);
        let Some(initial) = context.try_query(read).await?.flatten() else { return Ok(()) };
        let lost = self.tracker.start_run(initial);
        (self.run_id, self.user_query) = (Some(run_id), None);
        if !lost.is_empty() {
            context.try_query(apply_settings(connection, lost)).await?;
        }
        self.detect_user_query(context, connection).await
    }

    /// Finds out how much this node may read about ACL users. `ACL LIST` is only tried if the node
    /// logs in as the default user: another user is unlikely to have that permission, and Redis
    /// logs every refusal.
    async fn detect_user_query(
        &mut self,
        context: &mut TaskContext,
        connection: &RedisConnection,
    ) -> Result<(), WaitInterrupted> {
        let user_query = match context.connector.access.username() {
            None | Some("default") => UserQuery::Rules,
            Some(_) => UserQuery::Names,
        };
        let read = read_users(connection, user_query);
        let users = context.try_query(read).await?.flatten();
        self.user_query = users.as_ref().map(UserQuery::supported_by);
        self.tracker.compared_users = users.unwrap_or_default();
        Ok(())
    }

    /// Starts a task for each successor that lacks a changed setting. With `compare`, every
    /// successor gets a task, which also reads its users and settings. `compare` holds how much to
    /// read about users, and the version of the master.
    fn sync_successors(&mut self, context: &TaskContext, compare: Option<(UserQuery, Version)>) {
        let successors = lock(&self.successors).clone();
        self.tracker.retain_successors(&successors);
        self.tasks.retain(|successor, _| successors.contains(successor));
        if compare.is_some() && !successors.is_empty() {
            self.tracker.start_comparison();
            self.compared_at = Some(Instant::now());
        }
        for successor in successors {
            let pending = self.tracker.pending_for(successor);
            if successor.1 == self.run_id.unwrap_or(successor.1)
                || self.tasks.contains_key(&successor)
                || (pending.is_empty() && compare.is_none())
            {
                continue;
            }
            let connector = context.connector_to(successor.0, "settings");
            let task = timeout(
                SETTINGS_SYNC_TIMEOUT,
                sync_successor(connector, successor, pending, compare),
            );
            let task = tokio::spawn(async move { task.await.unwrap_or(None) });
            self.tasks.insert(successor, AbortOnDropHandle::new(task));
        }
    }

    /// Copies the latest changes of settings to the successors before a switchover continues.
    /// Clients are held at this point, so the settings cannot change any more. The users are only
    /// compared if they have changed or differ, because that makes the pause longer.
    pub async fn sync_for_switchover(
        &mut self,
        context: &mut TaskContext,
        connection: &RedisConnection,
    ) -> WaitResult<()> {
        let Some(replication) = context.replication.filter(|_| context.is_local()) else {
            return WaitResult::Done(());
        };
        if self.run_id != Some(replication.run_id) {
            return WaitResult::Done(());
        }
        let user_query = self.user_query.unwrap_or(UserQuery::Nothing);
        let read = read_snapshot(connection, replication.version, COPIED_SETTINGS, user_query);
        match context.wait_during_order(FINAL_SETTINGS_SYNC_TIMEOUT.get(), read).await {
            WaitResult::Done(Some(snapshot)) => self.tracker.observe_partial(snapshot, true),
            WaitResult::Done(None) | WaitResult::TimedOut => return WaitResult::Done(()),
            WaitResult::Interrupted => return WaitResult::Interrupted,
            WaitResult::Stopped => return WaitResult::Stopped,
        }
        (self.settings_read_at, self.switchover_at) = (Some(Instant::now()), Some(Instant::now()));
        let users_changed = self.tracker.current.users != self.tracker.compared_users
            || !self.tracker.differences.users.is_empty();
        let compare = users_changed.then_some((user_query, replication.version));
        let successors = lock(&self.successors).clone().into_iter();
        let pending = successors.map(|successor| (successor, self.tracker.pending_for(successor)));
        let pending: Vec<_> = pending
            .filter(|(successor, it)| {
                successor.1 != replication.run_id && (users_changed || !it.is_empty())
            })
            .collect();
        if pending.is_empty() {
            return WaitResult::Done(());
        }
        let tasks = pending.into_iter().map(|(successor, pending)| {
            let connector = context.connector_to(successor.0, "settings");
            tokio::spawn(timeout(FINAL_SETTINGS_SYNC_TIMEOUT.get(), async move {
                (successor, sync_successor(connector, successor, pending, compare).await)
            }))
        });
        let tasks: Vec<_> = tasks.collect();
        let join_all = async {
            let mut results = Vec::new();
            for task in tasks {
                if let Ok(Ok((successor, Some(result)))) = task.await {
                    results.push((successor, result));
                }
            }
            results
        };
        match context.wait_during_order(FINAL_SETTINGS_SYNC_TIMEOUT.get() * 2, join_all).await {
            WaitResult::Done(results) => {
                for (successor, result) in results {
                    self.tracker.record_result(successor, result);
                }
                WaitResult::Done(())
            }
            WaitResult::TimedOut => WaitResult::Done(()),
            WaitResult::Interrupted => WaitResult::Interrupted,
            WaitResult::Stopped => WaitResult::Stopped,
        }
    }

    /// Stops comparing, because the local Redis is a replica. If it becomes the master again, the
    /// next comparison is due at once.
    fn reset_for_replica(&mut self) {
        if is_due(self.switchover_at, DIFFERENCES_REPORT_PERIOD) {
            self.tracker.clear_comparisons();
        }
        self.tasks.clear();
        (self.users_read_at, self.compared_at) = (None, None);
    }

    async fn collect_finished_tasks(&mut self) {
        let finished = self.tasks.iter().filter(|(_, task)| task.is_finished());
        for successor in finished.map(|(successor, _)| *successor).collect::<Vec<_>>() {
            if let Some(task) = self.tasks.remove(&successor)
                && let Ok(Some(result)) = task.await
            {
                self.tracker.record_result(successor, result);
            }
        }
    }
}

fn is_due(last: Option<Instant>, interval: Duration) -> bool {
    last.is_none_or(|last| last.elapsed() >= interval)
}

/// Reads the settings with these names, and the users as far as `user_query` says. Returns `None`
/// if Redis does not reply.
async fn read_snapshot(
    connection: &RedisConnection,
    version: Version,
    names: &[&str],
    user_query: UserQuery,
) -> Option<SettingsSnapshot> {
    // Without the permission for `CONFIG GET` nothing is copied. The check of the settings has
    // reported that already.
    let values = read_settings(connection, version, names).await?.unwrap_or_default().into_iter();
    let values = values
        .map(|(name, value)| {
            let value = portable_value(&name, value);
            (name, value)
        })
        .collect();
    let users = read_users(connection, user_query).await?;
    Some(SettingsSnapshot { values, users })
}

/// Sets these values, and returns them if Redis replied. A refused value counts as applied, because
/// the same server would refuse it again.
async fn apply_settings(
    connection: &RedisConnection,
    values: RedisConfigValues,
) -> Option<RedisConfigValues> {
    for (name, value) in &values {
        if let Err(reason) = set_setting(connection, name, value).await? {
            tracing::warn!(
                event = "setting_not_copied",
                name,
                value = sanitize_text(value),
                reason,
                "a possible next master refused a setting"
            );
        }
    }
    Some(values)
}

/// Sets the `pending` settings on a successor. With `compare`, also reads its settings and users
/// for a comparison with a master of that version. Returns `None` if the successor does not reply,
/// has restarted, or is a master.
async fn sync_successor(
    connector: Connector,
    successor: SuccessorId,
    pending: RedisConfigValues,
    compare: Option<(UserQuery, Version)>,
) -> Option<SuccessorSyncResult> {
    let (connection, RedisReply::Text(text)) = connector.connect_and_info().await.ok()? else {
        return None;
    };
    let replication = RedisInfo::parse(&text).ok()?.replication;
    if replication.run_id != successor.1 || replication.role != RedisRole::Replica {
        return None;
    }
    let names: Vec<&str> = pending.keys().map(String::as_str).collect();
    if !names.is_empty() {
        let names = names.join(", ");
        tracing::info!(
            event = "settings_copied", redis = %successor.0, names,
            "copied settings to a possible next master"
        );
    }
    let applied = apply_settings(&connection, pending).await?;
    let Some((user_query, version)) = compare else {
        return Some(SuccessorSyncResult { applied, snapshot: None });
    };
    // Another version of Redis prints the same ACL rules differently, so only names are compared.
    let same_version =
        (replication.version.major, replication.version.minor) == (version.major, version.minor);
    let user_query = if same_version { user_query } else { user_query.without_rules() };
    let snapshot =
        read_snapshot(&connection, replication.version, ALL_SETTINGS_PATTERNS, user_query).await?;
    Some(SuccessorSyncResult { applied, snapshot: Some(snapshot) })
}

/// Whether a change of this setting is reported if a successor lacks it.
fn is_compared(name: &str) -> bool {
    !COPIED_SETTINGS.contains(&name)
        && !IGNORED_PREFIXES.iter().any(|ignored| name.starts_with(ignored))
}

/// Removes the limit for replicas from `client-output-buffer-limit`. Other values stay as they are.
fn portable_value(name: &str, value: String) -> String {
    if name != OUTPUT_BUFFER_SETTING {
        return value;
    }
    let fields: Vec<&str> = value.split_whitespace().collect();
    let limits = fields.chunks(4).filter(|it| !matches!(it.first(), Some(&"slave" | &"replica")));
    limits.flatten().copied().collect::<Vec<_>>().join(" ")
}

/// Settings and users of a Redis at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct SettingsSnapshot {
    values: RedisConfigValues,
    users: AclUsers,
}

/// The settings and users that are not copied, and differ between the master and a successor.
#[derive(Debug, Default, PartialEq, Eq)]
struct SettingsDifferences {
    /// The names of settings that were changed on the master at run time.
    settings: BTreeSet<String>,
    /// A description of each ACL user that differs.
    users: BTreeSet<String>,
}

#[derive(Default)]
struct SettingsTracker {
    /// The settings when this Redis process was first seen, which count as its configuration.
    initial: RedisConfigValues,
    current: SettingsSnapshot,
    /// The current values of the copied settings that were changed at run time. A setting that was
    /// changed back stays here, because the successors have to change it back too.
    runtime_values: RedisConfigValues,
    /// The values that were sent to each successor.
    applied: BTreeMap<SuccessorId, RedisConfigValues>,
    /// The settings and users of each successor at the last comparison.
    successor_snapshots: BTreeMap<SuccessorId, SettingsSnapshot>,
    /// The users of the master at the last comparison, or at its start.
    compared_users: AclUsers,
    differences: SettingsDifferences,
}

impl SettingsTracker {
    /// Starts again for a new Redis process. Returns the run-time changes of the previous process
    /// that the new one lacks.
    fn start_run(&mut self, initial: SettingsSnapshot) -> RedisConfigValues {
        let lost = |(name, value): &(&String, &String)| {
            initial.values.get(*name).is_some_and(|initial_value| initial_value != *value)
        };
        let lost = self
            .runtime_values
            .iter()
            .filter(lost)
            .map(|(name, value)| (name.clone(), value.clone()));
        let lost = lost.collect();
        let runtime_values = std::mem::take(&mut self.runtime_values);
        *self = SettingsTracker {
            initial: initial.values.clone(),
            current: initial,
            runtime_values,
            ..SettingsTracker::default()
        };
        lost
    }

    /// Records the current settings and users of the master.
    fn observe(&mut self, current: SettingsSnapshot) {
        for name in COPIED_SETTINGS {
            let Some(value) = current.values.get(*name) else { continue };
            if self.runtime_values.contains_key(*name) || self.initial.get(*name) != Some(value) {
                self.runtime_values.insert((*name).to_owned(), value.clone());
            }
        }
        if self.current != current {
            self.current = current;
            self.update_differences();
        }
    }

    /// Records a read of only some settings of the master, with or without its users.
    fn observe_partial(&mut self, partial: SettingsSnapshot, has_users: bool) {
        let mut values = self.current.values.clone();
        values.extend(partial.values);
        let users = if has_users { partial.users } else { self.current.users.clone() };
        self.observe(SettingsSnapshot { values, users });
    }

    /// The changed settings that this successor still lacks.
    fn pending_for(&self, successor: SuccessorId) -> RedisConfigValues {
        let applied = self.applied.get(&successor);
        let is_pending = |(name, value): &(&String, &String)| {
            applied.and_then(|applied| applied.get(*name)) != Some(*value)
        };
        self.runtime_values
            .iter()
            .filter(is_pending)
            .map(|(name, value)| (name.clone(), value.clone()))
            .collect()
    }

    /// Forgets the servers that are no longer successors.
    fn retain_successors(&mut self, successors: &[SuccessorId]) {
        self.applied.retain(|successor, _| successors.contains(successor));
        let old_len = self.successor_snapshots.len();
        self.successor_snapshots.retain(|successor, _| successors.contains(successor));
        if self.successor_snapshots.len() < old_len {
            self.update_differences();
        }
    }

    /// Forgets all differences, because only the node of the master reports them.
    fn clear_comparisons(&mut self) {
        self.successor_snapshots.clear();
        self.differences = SettingsDifferences::default();
    }

    fn record_result(&mut self, successor: SuccessorId, result: SuccessorSyncResult) {
        self.record_applied(successor, result.applied);
        if let Some(snapshot) = result.snapshot {
            self.record_successor(successor, snapshot);
        }
    }

    /// Records that these values need not be sent to this successor again.
    fn record_applied(&mut self, successor: SuccessorId, values: RedisConfigValues) {
        self.applied.entry(successor).or_default().extend(values);
    }

    /// Whether to compare the successors with the master before the regular interval has passed.
    /// That is needed if users or settings that are not copied have changed on the master, or if a
    /// difference is reported and may have been fixed.
    fn needs_comparison(&self) -> bool {
        self.current.users != self.compared_users
            || self.differences != SettingsDifferences::default()
            || self.uncopied_changes().next().is_some()
    }

    fn start_comparison(&mut self) {
        self.compared_users = self.current.users.clone();
    }

    /// Records the settings and users of a successor.
    fn record_successor(&mut self, successor: SuccessorId, snapshot: SettingsSnapshot) {
        if self.successor_snapshots.get(&successor) != Some(&snapshot) {
            self.successor_snapshots.insert(successor, snapshot);
            self.update_differences();
        }
    }

    /// The settings that were changed since the start of Redis, and are compared instead of copied.
    fn uncopied_changes(&self) -> impl Iterator<Item = (&String, &String)> {
        let compared = self.current.values.iter().filter(|(name, _)| is_compared(name));
        compared.filter(|(name, value)| self.initial.get(*name) != Some(*value))
    }

    fn update_differences(&mut self) {
        let mut differences = SettingsDifferences::default();
        for other in self.successor_snapshots.values() {
            let differs = |(name, value): &(&String, &String)| {
                other.values.get(*name).is_some_and(|other_value| other_value != *value)
            };
            differences
                .settings
                .extend(self.uncopied_changes().filter(differs).map(|(name, _)| name.clone()));
            differences.users.extend(user_differences(&self.current.users, &other.users));
        }
        self.differences = differences;
    }
}

/// The ACL users by name, each with a hash of its rules, or `None` if the rules were not read. Only
/// a hash is kept, because the rules contain the hashes of passwords. The map is empty if the
/// server does not list its users.
type AclUsers = BTreeMap<String, Option<u64>>;

/// How much is read about ACL users.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum UserQuery {
    /// No users are read, because the permission is missing or because they were read recently.
    Nothing,
    /// `ACL USERS`
    Names,
    /// `ACL LIST`
    Rules,
}

impl UserQuery {
    /// The most detailed query that a server allows, judging by whether it has returned rules, only
    /// names, or no users.
    fn supported_by(users: &AclUsers) -> UserQuery {
        match users.values().next() {
            None => UserQuery::Nothing,
            Some(None) => UserQuery::Names,
            Some(Some(_)) => UserQuery::Rules,
        }
    }

    fn without_rules(self) -> UserQuery {
        if self == UserQuery::Rules { UserQuery::Names } else { self }
    }
}

/// Reads the ACL users that every server should have. Only a master has a stream user.
async fn read_users(connection: &RedisConnection, query: UserQuery) -> Option<AclUsers> {
    let mut users = read_all_users(connection, query).await?;
    users.retain(|name, _| !super::replication_fence::is_stream_user(name));
    Some(users)
}

/// Reads the ACL users, with less detail if the permissions do not suffice. Returns `None` if Redis
/// does not reply.
async fn read_all_users(connection: &RedisConnection, query: UserQuery) -> Option<AclUsers> {
    if query == UserQuery::Rules {
        match connection.query(&["ACL", "LIST"]).await {
            RedisReply::List(lines) => {
                return Some(lines.iter().filter_map(|it| parse_acl_line(it)).collect());
            }
            RedisReply::Error(_) | RedisReply::Denied(_) => {}
            _ => return None,
        }
    }
    if query == UserQuery::Nothing {
        return Some(AclUsers::new());
    }
    match connection.query(&["ACL", "USERS"]).await {
        RedisReply::List(names) => Some(names.into_iter().map(|name| (name, None)).collect()),
        RedisReply::Error(_) | RedisReply::Denied(_) => Some(AclUsers::new()),
        _ => None,
    }
}

/// Reads a line of `ACL LIST`: `user NAME RULES`.
fn parse_acl_line(line: &str) -> Option<(String, Option<u64>)> {
    let name = line.split(' ').nth(1)?.to_owned();
    // This user has another password in each pod.
    if name == super::users::EXPORTER_USER {
        return Some((name, Some(0)));
    }
    // The order must not count: Redis lists passwords as they were set, and up to 7.0 it lists
    // commands in another order in each process, also within each selector.
    let mut hasher = DefaultHasher::new();
    for selector in line.split(" (") {
        let mut rules: Vec<&str> = selector.trim_end_matches(')').split(' ').collect();
        // Only some versions list these defaults.
        rules.retain(|rule| !["sanitize-payload", "alldbs"].contains(rule));
        rules.sort_unstable();
        rules.hash(&mut hasher);
    }
    Some((name, Some(hasher.finish())))
}

/// Describes how the users of another server differ, as parts of a sentence. If either server does
/// not list its users, no difference is reported.
fn user_differences(local: &AclUsers, remote: &AclUsers) -> Vec<String> {
    if local.is_empty() || remote.is_empty() {
        return Vec::new();
    }
    let missing_or_changed =
        local.iter().filter_map(|(name, rules)| match (rules, remote.get(name)) {
            (_, None) => Some(format!("{name} is missing there")),
            (Some(rules), Some(Some(remote_rules))) if rules != remote_rules => {
                Some(format!("{name} has other rules or passwords there"))
            }
            _ => None,
        });
    let only_remote = remote.keys().filter(|name| !local.contains_key(*name));
    missing_or_changed.chain(only_remote.map(|name| format!("{name} exists only there"))).collect()
}

#[cfg(test)]
mod tests {
    use hive_election_api::HexId;

    use super::*;

    #[test]
    fn every_setting_is_copied_compared_or_ignored() {
        for name in ["maxmemory", "maxclients", "hz", "loglevel", "search-timeout"] {
            assert!(is_compared(name), "{name}");
        }
        let ignored =
            ["replica-read-only", "cluster-announce-hostname", "masterauth", "save", "port"];
        for name in ignored.iter().chain(COPIED_SETTINGS) {
            assert!(!is_compared(name), "{name}");
        }
    }

    #[test]
    fn the_limit_of_replicas_is_not_copied() {
        let value = "normal 0 0 0 slave 268435456 67108864 60 pubsub 33554432 8388608 60";
        let portable = portable_value(OUTPUT_BUFFER_SETTING, value.to_owned());
        assert_eq!(portable, "normal 0 0 0 pubsub 33554432 8388608 60");
        assert_eq!(portable_value("save", "3600 1  300 100".to_owned()), "3600 1  300 100");
    }

    const EVENTS: &str = "notify-keyspace-events";

    fn snapshot(events: &str, maxmemory: &str, users: &[&str]) -> SettingsSnapshot {
        let values = [(EVENTS, events), ("maxmemory", maxmemory)];
        SettingsSnapshot {
            values: values.map(|(name, value)| (name.to_owned(), value.to_owned())).into(),
            users: users.iter().map(|name| ((*name).to_owned(), None)).collect(),
        }
    }

    fn events_value(value: &str) -> RedisConfigValues {
        [(EVENTS.to_owned(), value.to_owned())].into()
    }

    fn successor(run: u8) -> SuccessorId {
        (RedisAddr::new([10, 0, 0, 2].into(), 6379), HexId([run; 20]))
    }

    #[test]
    fn configured_values_are_not_copied() {
        let mut tracker = SettingsTracker::default();
        tracker.start_run(snapshot("Ex", "0", &[]));
        tracker.observe(snapshot("Ex", "0", &[]));
        assert_eq!(tracker.pending_for(successor(1)), RedisConfigValues::new());
    }

    #[test]
    fn every_successor_gets_changed_and_reverted_settings() {
        let mut tracker = SettingsTracker::default();
        tracker.start_run(snapshot("", "0", &[]));
        tracker.observe(snapshot("Egx", "0", &[]));
        assert_eq!(tracker.pending_for(successor(1)), events_value("Egx"));
        tracker.record_applied(successor(1), events_value("Egx"));
        assert_eq!(tracker.pending_for(successor(1)), RedisConfigValues::new());
        assert_eq!(
            tracker.pending_for(successor(2)),
            events_value("Egx"),
            "a restarted successor lacks the change"
        );
        tracker.observe(snapshot("", "0", &[]));
        assert_eq!(tracker.pending_for(successor(1)), events_value(""));
    }

    #[test]
    fn a_restarted_redis_gets_its_runtime_settings_back() {
        let mut tracker = SettingsTracker::default();
        assert_eq!(tracker.start_run(snapshot("", "0", &[])), RedisConfigValues::new());
        tracker.observe(snapshot("Egx", "0", &[]));
        assert_eq!(tracker.start_run(snapshot("", "0", &[])), events_value("Egx"));
        tracker.observe(snapshot("Egx", "0", &[]));
        assert_eq!(tracker.pending_for(successor(1)), events_value("Egx"));
    }

    #[test]
    fn limits_are_reported_where_a_successor_lacks_them() {
        let mut tracker = SettingsTracker::default();
        tracker.start_run(snapshot("", "100", &["default"]));
        tracker.observe(snapshot("", "200", &["default"]));
        let settings = |tracker: &SettingsTracker| {
            tracker.differences.settings.iter().cloned().collect::<Vec<_>>()
        };
        tracker.record_successor(successor(1), snapshot("", "200", &["default"]));
        assert_eq!(settings(&tracker), [""; 0], "the successor has the same value");
        tracker.record_successor(successor(1), snapshot("", "100", &["default"]));
        assert_eq!(settings(&tracker), ["maxmemory"]);
        tracker.observe(snapshot("", "100", &["default"]));
        assert_eq!(settings(&tracker), [""; 0], "the master has its old value again");
    }

    #[test]
    fn users_are_compared_whatever_was_there_at_the_start() {
        let mut tracker = SettingsTracker::default();
        tracker.start_run(snapshot("", "0", &["default", "bob"]));
        tracker.record_successor(successor(1), snapshot("", "0", &["default", "eve"]));
        let users: Vec<_> = tracker.differences.users.iter().cloned().collect();
        assert!(matches!(&users[..], [one, other] if one.contains("bob") && other.contains("eve")));
        tracker.retain_successors(&[]);
        assert_eq!(
            tracker.differences,
            SettingsDifferences::default(),
            "the server is no longer a successor"
        );
    }

    /// A former master reports nothing, and compares afresh when it is the master again.
    #[test]
    fn a_replica_reports_no_differences() {
        let mut tracker = SettingsTracker::default();
        tracker.start_run(snapshot("", "100", &["default"]));
        tracker.observe(snapshot("", "200", &["default", "bob"]));
        tracker.record_successor(successor(1), snapshot("", "100", &["default"]));
        assert!(tracker.needs_comparison());
        tracker.clear_comparisons();
        assert_eq!(tracker.differences, SettingsDifferences::default());
        tracker.record_successor(successor(2), snapshot("", "100", &["default", "bob"]));
        assert_eq!(tracker.differences.settings.len(), 1);
    }

    fn users(lines: &[&str]) -> AclUsers {
        lines.iter().filter_map(|line| parse_acl_line(line)).collect()
    }

    #[test]
    fn the_order_within_a_selector_does_not_count_but_its_rules_do() {
        let local = users(&["user ada on -@all (~a -@all +get +set) (~b -@all +del)"]);
        let same =
            users(&["user ada on sanitize-payload -@all (~a -@all +set +get) (~b -@all +del)"]);
        assert_eq!(user_differences(&local, &same), [""; 0]);
        let moved = users(&["user ada on -@all (~a -@all +set) (~b -@all +get +del)"]);
        assert_eq!(user_differences(&local, &moved).len(), 1);
    }

    #[test]
    fn users_are_compared_by_name_rules_and_passwords() {
        let local = users(&["user ada on #11 #22 ~* +@all", "user bob on nopass +get +set"]);
        let same = users(&["user ada on #22 #11 ~* +@all", "user bob on nopass +set +get"]);
        assert_eq!(user_differences(&local, &same), [""; 0]);
        let other = users(&["user ada on #33 ~* +@all", "user eve off"]);
        let names: AclUsers = other.keys().map(|name| (name.clone(), None)).collect();
        let texts = [other, names].map(|it| user_differences(&local, &it).join("; "));
        insta::assert_snapshot!(texts.join("\n"));
        assert_eq!(
            user_differences(&local, &AclUsers::new()),
            [""; 0],
            "unlisted users may be equal"
        );
    }
}
