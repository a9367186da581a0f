//! Copies settings that clients change at run time on the master to every Redis that may be the
//! next master.
//!
//! The sidecar of the master reads the settings every second, and once more when writes are paused
//! for a switchover. Differences to the values at the start were made at run time. They are copied
//! at once, so that they are not lost if the master dies. Users and the settings that belong to one server are only compared.

mod list;
mod memory;
mod users;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hive_election::{RedisAddr, RedisRole, RunId, Version};
use hive_net::lock;
use hive_status::problem::{Code, Problem};
use list::{ALL_SETTINGS_PATTERNS, COPIED_SETTINGS, portable_value};
use memory::{SettingsSnapshot, SettingsTracker, SuccessorId};
use tokio::time::{Instant, timeout};
use tokio_util::task::AbortOnDropHandle;
use users::UserQuery;

use super::values::{RedisConfigValues, read_settings, set_setting};
use crate::client::{Connector, RedisConnection, RedisReply, sanitize_text};
use crate::connection::attend::{WaitInterrupted, WaitResult};
use crate::connection::keeper::{ConnectionTask, TaskTarget};
use crate::info::RedisInfo;
use crate::timing::{
    FINAL_SETTINGS_SYNC_TIMEOUT, SETTINGS_READ_INTERVAL, SETTINGS_SYNC_TIMEOUT,
    SUCCESSOR_COMPARE_INTERVAL, USERS_READ_INTERVAL,
};

/// Maximum number of names in a problem.
const MAX_NAMES_IN_PROBLEM: usize = 10;

/// The possible next masters, as the node sets them.
pub(crate) type SharedSuccessors = Arc<Mutex<Vec<SuccessorId>>>;

/// The state of the connection task of the local Redis.
#[derive(Default)]
pub(crate) struct SettingsSync {
    pub successors: SharedSuccessors,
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
    /// What a change of the master would change for clients.
    pub fn problems(&self) -> impl Iterator<Item = Problem> {
        let differences = self.tracker.differences();
        let kinds =
            [(Code::SettingsStay, &differences.settings), (Code::UsersDiffer, &differences.users)];
        kinds.into_iter().filter(|(_, names)| !names.is_empty()).map(|(code, names)| {
            let listed: Vec<&str> =
                names.iter().take(MAX_NAMES_IN_PROBLEM).map(String::as_str).collect();
            Problem::new(code, &[&sanitize_text(&listed.join(", "))])
        })
    }

    /// The local Redis is a replica. If it becomes master again, it compares at once.
    fn reset_for_replica(&mut self) {
        self.tracker.clear_comparisons();
        self.tasks.clear();
        (self.users_read_at, self.compared_at) = (None, None);
    }

    fn is_due(last: Option<Instant>, interval: Duration) -> bool {
        last.is_none_or(|last| last.elapsed() >= interval)
    }

    fn successors(&self) -> Vec<SuccessorId> {
        lock(&self.successors).clone()
    }

    /// Processes the results of finished visits.
    async fn collect_finished_tasks(&mut self) {
        let finished = self.tasks.iter().filter(|(_, task)| task.is_finished());
        for successor in finished.map(|(successor, _)| *successor).collect::<Vec<_>>() {
            if let Some(task) = self.tasks.remove(&successor)
                && let Ok(Some(result)) = task.await
            {
                record_sync_result(&mut self.tracker, successor, result);
            }
        }
    }
}

fn record_sync_result(
    tracker: &mut SettingsTracker,
    successor: SuccessorId,
    result: SuccessorSyncResult,
) {
    tracker.record_applied(successor, result.applied);
    if let Some(snapshot) = result.snapshot {
        tracker.record_successor(successor, snapshot);
    }
}

impl ConnectionTask {
    /// Reads and copies the settings of the local Redis, which has just answered.
    pub(crate) async fn sync_settings(&mut self) -> Result<(), WaitInterrupted> {
        let (TaskTarget::Local(_), Some(run_id), Some(replication)) =
            (&self.target, self.run_id, self.replication)
        else {
            return Ok(());
        };
        self.settings_sync.collect_finished_tasks().await;
        let is_master = replication.role == RedisRole::Master;
        if !is_master {
            self.settings_sync.reset_for_replica();
        }
        let Some(connection) = self.connection.clone().filter(|_| !replication.loading) else {
            return Ok(());
        };
        if self.settings_sync.run_id != Some(run_id) {
            return self.start_settings_sync(run_id, connection, replication.version).await;
        }
        if self.settings_sync.user_query.is_none() {
            self.detect_user_query(connection.clone()).await?;
        }
        let allowed_query = self.settings_sync.user_query.unwrap_or(UserQuery::Nothing);
        if !is_master
            || !SettingsSync::is_due(self.settings_sync.settings_read_at, SETTINGS_READ_INTERVAL)
        {
            return Ok(());
        }
        let read_all = SettingsSync::is_due(self.settings_sync.users_read_at, USERS_READ_INTERVAL);
        let user_query = if read_all { allowed_query } else { UserQuery::Nothing };
        let names = if read_all { ALL_SETTINGS_PATTERNS } else { COPIED_SETTINGS };
        let read =
            async move { read_snapshot(&connection, replication.version, names, user_query).await };
        let Some(snapshot) = self.try_query(read).await?.flatten() else { return Ok(()) };
        self.settings_sync.settings_read_at = Some(Instant::now());
        self.record_master_snapshot(snapshot, user_query);
        if read_all {
            self.settings_sync.users_read_at = Some(Instant::now());
        }
        let compare = read_all
            && (self.settings_sync.tracker.needs_comparison()
                || SettingsSync::is_due(
                    self.settings_sync.compared_at,
                    SUCCESSOR_COMPARE_INTERVAL,
                ));
        self.sync_successors(compare.then_some((allowed_query, replication.version)));
        Ok(())
    }

    /// Remembers how another run of the local Redis was started, and gives it back what the one before had been given.
    async fn start_settings_sync(
        &mut self,
        run_id: RunId,
        connection: Arc<RedisConnection>,
        version: Version,
    ) -> Result<(), WaitInterrupted> {
        // Soon, because what clients change before counts as configuration.
        let task_connection = connection.clone();
        let read = async move {
            read_snapshot(&task_connection, version, ALL_SETTINGS_PATTERNS, UserQuery::Nothing)
                .await
        };
        let Some(initial) = self.try_query(read).await?.flatten() else { return Ok(()) };
        let lost = self.settings_sync.tracker.start_run(initial);
        (self.settings_sync.run_id, self.settings_sync.user_query) = (Some(run_id), None);
        if !lost.is_empty() {
            let task_connection = connection.clone();
            self.try_query(async move { apply_settings(&task_connection, lost).await }).await?;
        }
        self.detect_user_query(connection).await
    }

    /// A named user has only the documented rights, and Redis logs every refusal.
    async fn detect_user_query(
        &mut self,
        connection: Arc<RedisConnection>,
    ) -> Result<(), WaitInterrupted> {
        let user_query = match self.connector.access.username() {
            None | Some("default") => UserQuery::Rules,
            Some(_) => UserQuery::Names,
        };
        let read = async move { users::read_users(&connection, user_query).await };
        let users = self.try_query(read).await?.flatten();
        self.settings_sync.user_query = users.map(|users| UserQuery::supported_by(&users));
        Ok(())
    }

    fn record_master_snapshot(&mut self, snapshot: SettingsSnapshot, user_query: UserQuery) {
        let snapshot = self
            .settings_sync
            .tracker
            .merge_with_current(snapshot, user_query != UserQuery::Nothing);
        self.settings_sync.tracker.observe(snapshot);
    }

    /// Gives every possible next master what it lacks, beside everything else. `compare`: also compares the rest with what this
    /// version has.
    fn sync_successors(&mut self, compare: Option<(UserQuery, Version)>) {
        let successors = self.settings_sync.successors();
        self.settings_sync.tracker.retain_successors(&successors);
        self.settings_sync.tasks.retain(|successor, _| successors.contains(successor));
        if compare.is_some() && !successors.is_empty() {
            self.settings_sync.tracker.start_comparison();
            self.settings_sync.compared_at = Some(Instant::now());
        }
        for successor in successors {
            let pending = self.settings_sync.tracker.pending_for(successor);
            if successor.1 == self.settings_sync.run_id.unwrap_or(successor.1)
                || self.settings_sync.tasks.contains_key(&successor)
                || (pending.is_empty() && compare.is_none())
            {
                continue;
            }
            let connector = self.connector_to(successor.0, "settings");
            let task = timeout(
                SETTINGS_SYNC_TIMEOUT,
                sync_successor(connector, successor, pending, compare),
            );
            let task = tokio::spawn(async move { task.await.unwrap_or(None) });
            self.settings_sync.tasks.insert(successor, AbortOnDropHandle::new(task));
        }
    }

    /// A connection to another Redis of the hive, for a short question.
    pub(crate) fn connector_to(&self, addr: RedisAddr, purpose: &str) -> Connector {
        let client_name = format!("{}-{purpose}", self.connector.client_name);
        let access = self.connector.access.clone();
        Connector { endpoint: addr.into(), access, server: None, client_name }
    }

    /// The part that a switchover waits for. Clients are held, so their settings are final. The
    /// rest continues in the background.
    pub(crate) async fn sync_settings_for_switchover(
        &mut self,
        connection: Arc<RedisConnection>,
    ) -> WaitResult<()> {
        let (TaskTarget::Local(_), Some(replication)) = (&self.target, self.replication) else {
            return WaitResult::Done(());
        };
        if self.settings_sync.run_id != Some(replication.run_id) {
            return WaitResult::Done(());
        }
        let read = async move {
            read_snapshot(&connection, replication.version, COPIED_SETTINGS, UserQuery::Nothing)
                .await
        };
        match self.wait_during_order(FINAL_SETTINGS_SYNC_TIMEOUT, read).await {
            WaitResult::Done(Some(snapshot)) => {
                self.record_master_snapshot(snapshot, UserQuery::Nothing)
            }
            WaitResult::Done(None) | WaitResult::TimedOut => return WaitResult::Done(()),
            WaitResult::Interrupted => return WaitResult::Interrupted,
            WaitResult::Stopped => return WaitResult::Stopped,
        }
        self.settings_sync.settings_read_at = Some(Instant::now());
        let successors = self.settings_sync.successors().into_iter();
        let pending = successors
            .map(|successor| (successor, self.settings_sync.tracker.pending_for(successor)));
        let pending: Vec<_> = pending
            .filter(|(successor, it)| successor.1 != replication.run_id && !it.is_empty())
            .collect();
        if pending.is_empty() {
            return WaitResult::Done(());
        }
        let tasks = pending.into_iter().map(|(successor, pending)| {
            let connector = self.connector_to(successor.0, "settings");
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
        match self.wait_during_order(FINAL_SETTINGS_SYNC_TIMEOUT * 2, join_all).await {
            WaitResult::Done(results) => {
                results.into_iter().for_each(|(successor, it)| {
                    record_sync_result(&mut self.settings_sync.tracker, successor, it)
                });
                WaitResult::Done(())
            }
            WaitResult::TimedOut => WaitResult::Done(()),
            WaitResult::Interrupted => WaitResult::Interrupted,
            WaitResult::Stopped => WaitResult::Stopped,
        }
    }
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
    let users = users::read_users(connection, user_query).await?;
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
