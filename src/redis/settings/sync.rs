//! Copies settings that clients change at run time on the master to every Redis that may be the
//! next master.
//!
//! The sidecar of the master reads the settings every second, and once more when writes are paused
//! for a switchover. Differences to the values at the start were made at run time. They are copied
//! at once, so that they are not lost if the master dies. Users and the settings that belong to one server are only compared.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hive_election::{RedisAddr, RedisRole, RunId, Version};
use hive_net::lock;
use hive_status::problem::{Code, Problem};
use tokio::time::{Instant, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::{RedisConfigValues, read_settings, set_setting};
use crate::client::{Connector, RedisConnection, RedisReply, sanitize_text};
use crate::info::RedisInfo;
use crate::task_context::{TaskContext, WaitInterrupted, WaitResult};
use crate::timing::{
    FINAL_SETTINGS_SYNC_TIMEOUT, SETTINGS_READ_INTERVAL, SETTINGS_SYNC_TIMEOUT,
    SUCCESSOR_COMPARE_INTERVAL, USERS_READ_INTERVAL,
};

/// Settings that are copied. Unknown ones are skipped, because not every server has all of them.
const COPIED_SETTINGS: &[&str] = &[
    // Applications wait for these events. Spring Session, for example, switches them on when it
    // starts.
    "notify-keyspace-events",
    // Applications rely on what is evicted when memory is short.
    "maxmemory-policy",
    "maxmemory-samples",
    "maxmemory-eviction-tenacity",
    "lfu-log-factor",
    "lfu-decay-time",
    // For finding slow commands.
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
    // How values are stored and deleted, by the names before 7.0, which later servers also accept.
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

/// The limits of clients, subscribers and replicas. Only the first two are copied: the node itself raises the last one.
const OUTPUT_BUFFER_SETTING: &str = "client-output-buffer-limit";

/// The beginnings of the names of settings that are ignored.
const IGNORED_PREFIXES: &[&str] = &[
    // Replication and Redis Cluster, whose settings the node uses for a text of its own.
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
    // Other names of settings in this file.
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

/// Maximum number of names in a problem.
const MAX_NAMES_IN_PROBLEM: usize = 10;

/// A Redis that may be the next master: its address and run id.
type SuccessorId = (RedisAddr, RunId);

/// The possible next masters, as the node sets them.
pub(crate) type SharedSuccessors = Arc<Mutex<Vec<SuccessorId>>>;

/// The state of the connection task of the local Redis.
#[derive(Default)]
pub(crate) struct SettingsSync {
    successors: SharedSuccessors,
    run_id: Option<RunId>,
    tracker: SettingsTracker,
    /// When the settings were last read.
    settings_read_at: Option<Instant>,
    /// When the users were last read.
    users_read_at: Option<Instant>,
    /// When the possible next masters were last compared.
    compared_at: Option<Instant>,
    tasks: BTreeMap<SuccessorId, AbortOnDropHandle<Option<SuccessorSyncResult>>>,
    /// What the rights allow to ask about users. This is checked once for each run of Redis.
    user_query: Option<UserQuery>,
}

/// What a possible next master accepted, and its values of settings that are not copied.
struct SuccessorSyncResult {
    applied: RedisConfigValues,
    snapshot: Option<SettingsSnapshot>,
}

impl SettingsSync {
    pub fn new(successors: SharedSuccessors) -> SettingsSync {
        SettingsSync { successors, ..SettingsSync::default() }
    }

    /// What a change of the master would change for clients.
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

    /// Reads and copies the settings of the local Redis, which has just answered.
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

    /// Remembers how another run of the local Redis was started, and gives it back what the one before had been given.
    async fn start_run(
        &mut self,
        context: &mut TaskContext,
        run_id: RunId,
        connection: &RedisConnection,
        version: Version,
    ) -> Result<(), WaitInterrupted> {
        // Soon, because what clients change before counts as configuration.
        let read = read_snapshot(connection, version, ALL_SETTINGS_PATTERNS, UserQuery::Nothing);
        let Some(initial) = context.try_query(read).await?.flatten() else { return Ok(()) };
        let lost = self.tracker.start_run(initial);
        (self.run_id, self.user_query) = (Some(run_id), None);
        if !lost.is_empty() {
            context.try_query(apply_settings(connection, lost)).await?;
        }
        self.detect_user_query(context, connection).await
    }

    /// A named user has only the documented rights, and Redis logs every refusal.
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
        self.user_query = users.map(|users| UserQuery::supported_by(&users));
        Ok(())
    }

    /// Gives every possible next master what it lacks, beside everything else. `compare`: also compares the rest with what this
    /// version has.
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

    /// The part that a switchover waits for. Clients are held, so their settings are final. The
    /// rest continues in the background.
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
        let read =
            read_snapshot(connection, replication.version, COPIED_SETTINGS, UserQuery::Nothing);
        match context.wait_during_order(FINAL_SETTINGS_SYNC_TIMEOUT, read).await {
            WaitResult::Done(Some(snapshot)) => self.tracker.observe_partial(snapshot, false),
            WaitResult::Done(None) | WaitResult::TimedOut => return WaitResult::Done(()),
            WaitResult::Interrupted => return WaitResult::Interrupted,
            WaitResult::Stopped => return WaitResult::Stopped,
        }
        self.settings_read_at = Some(Instant::now());
        let successors = lock(&self.successors).clone().into_iter();
        let pending = successors.map(|successor| (successor, self.tracker.pending_for(successor)));
        let pending: Vec<_> = pending
            .filter(|(successor, it)| successor.1 != replication.run_id && !it.is_empty())
            .collect();
        if pending.is_empty() {
            return WaitResult::Done(());
        }
        let tasks = pending.into_iter().map(|(successor, pending)| {
            let connector = context.connector_to(successor.0, "settings");
            tokio::spawn(timeout(FINAL_SETTINGS_SYNC_TIMEOUT, async move {
                (successor, sync_successor(connector, successor, pending, None).await)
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
        match context.wait_during_order(FINAL_SETTINGS_SYNC_TIMEOUT * 2, join_all).await {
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

    /// The local Redis is a replica. If it becomes master again, it compares at once.
    fn reset_for_replica(&mut self) {
        self.tracker.clear_comparisons();
        self.tasks.clear();
        (self.users_read_at, self.compared_at) = (None, None);
    }

    /// Processes the results of finished visits.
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

/// Reads settings with these names, and what is asked about users. `None` without an answer.
async fn read_snapshot(
    connection: &RedisConnection,
    version: Version,
    names: &[&str],
    user_query: UserQuery,
) -> Option<SettingsSnapshot> {
    // Without the right to read settings nothing is copied. The first contact has reported that.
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

/// Changes these settings. Refused ones count as accepted, because the same server would refuse
/// them again.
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

/// Sets the missing settings on a replica. `compare`: also reads its settings and users, to compare them with a master of this
/// version. `None` if it could not be asked, has restarted, or is a master now.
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
    // Another version writes the same rules in other words.
    let same_version =
        (replication.version.major, replication.version.minor) == (version.major, version.minor);
    let user_query = if same_version { user_query } else { user_query.without_rules() };
    let snapshot =
        read_snapshot(&connection, replication.version, ALL_SETTINGS_PATTERNS, user_query).await?;
    Some(SuccessorSyncResult { applied, snapshot: Some(snapshot) })
}

/// Whether a change of this setting is reported if the next master lacks it.
fn is_compared(name: &str) -> bool {
    !COPIED_SETTINGS.contains(&name)
        && !IGNORED_PREFIXES.iter().any(|ignored| name.starts_with(ignored))
}

/// Leaves out the part of a value that belongs to one server.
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

/// What is not copied, and differs between this Redis and a possible next master.
#[derive(Debug, Default, PartialEq, Eq)]
struct SettingsDifferences {
    /// Settings that were changed at run time here.
    settings: BTreeSet<String>,
    /// Users, each with its difference.
    users: BTreeSet<String>,
}

#[derive(Default)]
struct SettingsTracker {
    /// The settings when this run was first seen, which are its configuration.
    initial: RedisConfigValues,
    /// The last known state.
    current: SettingsSnapshot,
    /// Values that were changed at run time, even if they were changed back.
    runtime_values: RedisConfigValues,
    /// What the possible next masters have accepted.
    applied: BTreeMap<SuccessorId, RedisConfigValues>,
    /// Their settings and users at the last comparison.
    successor_snapshots: BTreeMap<SuccessorId, SettingsSnapshot>,
    /// The users of this Redis at the last comparison.
    compared_users: AclUsers,
    differences: SettingsDifferences,
}

impl SettingsTracker {
    /// A new run of the local Redis. Returns the settings that the previous run had received and
    /// this one lacks.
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

    /// The current state of this Redis, which is a master.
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

    /// The settings that this server still needs.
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

    /// Forgets servers that are no longer possible next masters.
    fn retain_successors(&mut self, successors: &[SuccessorId]) {
        self.applied.retain(|successor, _| successors.contains(successor));
        let old_len = self.successor_snapshots.len();
        self.successor_snapshots.retain(|successor, _| successors.contains(successor));
        if self.successor_snapshots.len() < old_len {
            self.update_differences();
        }
    }

    /// This Redis is a replica now: only the node of the master compares.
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

    /// This server has accepted these settings, or refused them, which repeating would not change.
    fn record_applied(&mut self, successor: SuccessorId, values: RedisConfigValues) {
        self.applied.entry(successor).or_default().extend(values);
    }

    /// Whether the next comparison may have another result than the last one, as far as this Redis shows.
    fn needs_comparison(&self) -> bool {
        self.current.users != self.compared_users
            || self.differences != SettingsDifferences::default()
            || self.uncopied_changes().next().is_some()
    }

    /// A comparison begins.
    fn start_comparison(&mut self) {
        self.compared_users = self.current.users.clone();
    }

    /// What this server has of the settings and users that are not copied.
    fn record_successor(&mut self, successor: SuccessorId, snapshot: SettingsSnapshot) {
        if self.successor_snapshots.get(&successor) != Some(&snapshot) {
            self.successor_snapshots.insert(successor, snapshot);
            self.update_differences();
        }
    }

    /// The settings that were changed since the start of this run and are not copied.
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

/// The users by their names, with a hash of their rules and passwords; `None`: these are not known. Empty: the server does
/// not list its users.
type AclUsers = BTreeMap<String, Option<u64>>;

/// What is asked about users.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum UserQuery {
    /// Nothing: the rights do not suffice, or the last answer is new enough.
    Nothing,
    /// Their names.
    Names,
    /// Also their rules.
    Rules,
}

impl UserQuery {
    /// What can be asked again, after this answer.
    fn supported_by(users: &AclUsers) -> UserQuery {
        match users.values().next() {
            None => UserQuery::Nothing,
            Some(None) => UserQuery::Names,
            Some(Some(_)) => UserQuery::Rules,
        }
    }

    /// The same without the rules.
    fn without_rules(self) -> UserQuery {
        if self == UserQuery::Rules { UserQuery::Names } else { self }
    }
}

/// Asks for the users. Returns less if the rights do not suffice, and `None` without an answer.
async fn read_users(connection: &RedisConnection, query: UserQuery) -> Option<AclUsers> {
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
    let mut tokens = line.split(' ').skip(1);
    let name = tokens.next()?.to_owned();
    // The order of passwords has no meaning, and depends on the order in which they were set.
    let (mut passwords, rules): (Vec<&str>, Vec<&str>) =
        tokens.partition(|token| token.starts_with('#'));
    passwords.sort_unstable();
    let mut hasher = DefaultHasher::new();
    (passwords, rules).hash(&mut hasher);
    Some((name, Some(hasher.finish())))
}

/// How the users of another server differ, as parts of a sentence. A server that does not list its users may have the same.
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
    use hive_election::HexId;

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
            "another run begins anew"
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
        assert_eq!(settings(&tracker), [""; 0], "it was changed by hand");
        tracker.record_successor(successor(1), snapshot("", "100", &["default"]));
        assert_eq!(settings(&tracker), ["maxmemory"]);
        tracker.observe(snapshot("", "100", &["default"]));
        assert_eq!(settings(&tracker), [""; 0], "it was changed back");
    }

    #[test]
    fn users_are_compared_whatever_was_there_at_the_start() {
        let mut tracker = SettingsTracker::default();
        tracker.start_run(snapshot("", "0", &["default", "bob"]));
        tracker.record_successor(successor(1), snapshot("", "0", &["default", "eve"]));
        let users: Vec<_> = tracker.differences.users.iter().cloned().collect();
        assert_eq!(users, ["bob is missing there", "eve exists only there"]);
        tracker.retain_successors(&[]);
        assert_eq!(
            tracker.differences,
            SettingsDifferences::default(),
            "it is no successor any more"
        );
    }

    /// A master that was replaced has no say any more, and begins anew when it returns.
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
    fn users_are_compared_by_name_rules_and_passwords() {
        let local = users(&["user ada on #11 #22 ~* +@all", "user bob on nopass +get"]);
        let same = users(&["user ada on #22 #11 ~* +@all", "user bob on nopass +get"]);
        assert_eq!(user_differences(&local, &same), [""; 0]);
        let other = users(&["user ada on #33 ~* +@all", "user eve off"]);
        let expected = ["ada has other rules or passwords there", "bob is missing there"];
        assert_eq!(
            user_differences(&local, &other),
            [expected.as_slice(), &["eve exists only there"]].concat()
        );
        let names: AclUsers = other.keys().map(|name| (name.clone(), None)).collect();
        assert_eq!(
            user_differences(&local, &names),
            ["bob is missing there", "eve exists only there"]
        );
        assert_eq!(user_differences(&local, &AclUsers::new()), [""; 0], "it may have the same");
    }
}
