//! Deals with full syncs that start again and again and never complete, whether the local Redis is
//! the master or the replica.
//!
//! [`ResyncTracker`] detects the failures from `INFO`, without I/O. [`ResyncSupervisor`] explains
//! them, raises the settings that may cause them, and tells the election when a failing replica
//! should stay detached for a while, because every attempt costs the master a fork.

use std::collections::BTreeMap;
use std::time::Duration;

use hive_election_api::{RedisAddr, RedisRole, ReplicationInfo, RunId, Version};
use hive_status::problem::{Code, Problem};
use tokio::time::Instant;

use crate::client::{RedisConnection, RedisReply};
use crate::info::{AttachedReplica, MemoryInfo, RedisInfo};
use crate::rdb::{can_load_from, may_be_too_old, server_label};
use crate::settings::{get_setting, set_setting};
use crate::task_context::{TaskContext, WaitResult};
use crate::timing::{
    FORGET_REPLICA_AFTER, LINK_DOWN_TIMEOUT, MAX_RESYNC_BACKOFF, MIN_RESYNC_BACKOFF, REPLY_TIMEOUT,
    RESYNC_STABLE_AFTER,
};

const BUFFER_SETTING: &str = "client-output-buffer-limit";
const BACKLOG_SETTING: &str = "repl-backlog-size";
const TIMEOUT_SETTING: &str = "repl-timeout";

const MIB: u64 = 1 << 20;
/// The minimum and the maximum to which the output buffer limit of replicas is raised.
const BUFFER_RANGE: (u64, u64) = (256 * MIB, 1024 * MIB);
/// The minimum and the maximum to which the backlog is raised.
const BACKLOG_RANGE: (u64, u64) = (16 * MIB, 256 * MIB);
/// The minimum and the maximum to which `repl-timeout` is raised, in seconds.
const TIMEOUT_RANGE: (u64, u64) = (120, 600);
/// After this many failed full syncs in a row, raised settings have not helped, and the replica is
/// detached for a while.
const ATTEMPTS_BEFORE_BACKOFF: u32 = 6;
/// Before this version, resizing the backlog discards its content.
const BACKLOG_RESIZE_SINCE: Version = Version { major: 7, minor: 0, patch: 0 };

/// The maximum number of replicas whose full syncs are tracked.
const MAX_TRACKED_REPLICAS: usize = 64;
/// Failed full syncs are reported as a problem once there are this many.
const FAILURES_TO_REPORT: u32 = 2;

/// The part of the connection task of the local Redis that deals with failing full syncs.
#[derive(Default)]
pub(crate) struct ResyncSupervisor {
    tracker: ResyncTracker,
    backoff: Option<ResyncBackoff>,
    /// The largest size of the replicas' buffers since the first of the current attempts began.
    peak_buffer: u64,
    /// The problem that explains why full syncs fail. It is cleared when the failures stop.
    pub problem: Option<Problem>,
}

impl ResyncSupervisor {
    /// Processes an `INFO` of the local Redis. If it shows a repeated failure, finds the reason,
    /// and raises settings or starts a backoff.
    pub async fn check(&mut self, context: &mut TaskContext, info: &RedisInfo) {
        if !context.is_local() {
            return;
        }
        let failures = self.tracker.observe(info, Instant::now());
        let peak = self.peak_buffer.max(info.memory.not_counted_for_evict);
        self.peak_buffer = if self.tracker.replicas.is_empty() { 0 } else { peak };
        let is_stable = self.tracker.is_stable();
        self.backoff =
            self.backoff.filter(|backoff| backoff.still_applies(&info.replication, is_stable));
        if !self.tracker.has_repeated_failures() && self.backoff.is_none() {
            self.problem = None;
        }
        if self.tracker.is_crash_looping() {
            self.problem = Some(Problem::new(Code::CopyEnds, &[&"The local Redis"]));
        }
        if let Some((name, absence)) = self.tracker.take_returned_replica()
            && let Some(remote) = query_remote_info(context, parse_replica_addr(&name)).await
        {
            // Redis reports its uptime in whole seconds.
            let restarted = |uptime: Duration| uptime + Duration::from_secs(1) < absence;
            self.tracker.record_restart(&name, remote.uptime.is_some_and(restarted));
        }
        // Handle only the failure with the most attempts, because raised settings apply to all
        // replicas.
        let (Some(failure), Some(connection)) =
            (failures.into_iter().max_by_key(|it| it.attempts), context.connection.clone())
        else {
            return;
        };
        // Larger buffers do not help if the replica's process dies, or if the replica cannot read
        // the RDB format.
        if let Some(name) = failure.replica.as_ref().filter(|_| failure.restarted) {
            self.problem = Some(Problem::new(Code::CopyEnds, &[&format!("The replica {name}")]));
            return;
        }
        let addr = match &failure.replica {
            Some(name) => parse_replica_addr(name),
            None => info.replication.upstream,
        };
        let reply = query_remote(context, addr).await;
        // A master with a script refuses a full sync before it forks, and a backoff would outlast the script.
        if failure.replica.is_none() && matches!(reply, Some(RedisReply::Busy(_))) {
            self.tracker.local = LocalReplicaTracker::default();
            return;
        }
        if let Some(remote) = reply.and_then(parse_info) {
            let (replica, master) =
                if failure.replica.is_some() { (&remote, info) } else { (info, &remote) };
            if !can_load_from(replica, master)
                || (failure.attempts > 0 && may_be_too_old(replica, master))
            {
                let names = [server_label(replica), server_label(master)];
                self.problem = Some(Problem::new(Code::CopyFormat, &[&names[0], &names[1]]));
                return self.start_backoff(&info.replication, MIN_RESYNC_BACKOFF);
            }
        }
        if failure.attempts == 0 {
            return;
        }
        let last_backoff = self.backoff.map(|backoff| backoff.duration);
        let delay = next_backoff(&failure, last_backoff)
            .filter(|_| !info.replication.is_loading_from_sidecar());
        let tune = tune_resync_settings(&connection, info, &failure, self.peak_buffer, delay);
        if let WaitResult::Done(tuning) = context.await_reply(tune).await {
            tuning.changed.into_iter().for_each(|it| context.registry.record_setting_change(it));
            self.problem = Some(tuning.problem);
        }
        if let Some(delay) = delay {
            self.start_backoff(&info.replication, delay);
        }
    }

    fn start_backoff(&mut self, replica: &ReplicationInfo, duration: Duration) {
        if let Some(master) = replica.upstream {
            let until = Instant::now() + duration;
            self.backoff = Some(ResyncBackoff { run_id: replica.run_id, master, until, duration });
        }
    }

    /// Whether the local Redis has to wait before it follows this master again.
    pub fn is_backing_off_from(&self, master: RedisAddr) -> bool {
        self.backoff
            .is_some_and(|backoff| backoff.master == master && Instant::now() < backoff.until)
    }
}

/// The time during which the local replica must not sync from this master again.
#[derive(Clone, Copy, Debug)]
struct ResyncBackoff {
    run_id: RunId,
    master: RedisAddr,
    until: Instant,
    duration: Duration,
}

impl ResyncBackoff {
    /// Whether the backoff is still needed: the same Redis process is detached or follows the same
    /// master, and has no lasting link to that master. `is_stable` is `true` if the link has lasted
    /// long enough since the last full sync.
    fn still_applies(&self, replication: &ReplicationInfo, is_stable: bool) -> bool {
        let is_waiting = replication.is_detached() || replication.upstream == Some(self.master);
        self.run_id == replication.run_id && is_waiting && !(replication.link_up && is_stable)
    }
}

/// How long the local replica waits before its next full sync. Returns `None` if it does not wait,
/// or if the local Redis is the master.
fn next_backoff(failure: &ResyncFailure, last_backoff: Option<Duration>) -> Option<Duration> {
    match last_backoff {
        _ if failure.replica.is_some() => None,
        Some(last_backoff) => Some((last_backoff * 2).min(MAX_RESYNC_BACKOFF)),
        None => (failure.attempts >= ATTEMPTS_BEFORE_BACKOFF).then_some(MIN_RESYNC_BACKOFF),
    }
}

/// The `INFO` of the server at the other end of a full sync, if that server replies.
pub(crate) async fn query_remote_info(
    context: &mut TaskContext,
    addr: Option<RedisAddr>,
) -> Option<RedisInfo> {
    parse_info(query_remote(context, addr).await?)
}

fn parse_info(reply: RedisReply) -> Option<RedisInfo> {
    let RedisReply::Text(text) = reply else { return None };
    RedisInfo::parse(&text).ok()
}

async fn query_remote(context: &mut TaskContext, addr: Option<RedisAddr>) -> Option<RedisReply> {
    let connector = context.connector_to(addr?, "version");
    let query = Box::pin(connector.connect_and_info());
    match context.wait_until(Instant::now() + REPLY_TIMEOUT.get() / 2, query).await {
        WaitResult::Done(Ok((_, reply))) => Some(reply),
        _ => None,
    }
}

/// Parses `ip:port`, the name under which a master lists a replica in `INFO`.
fn parse_replica_addr(name: &str) -> Option<RedisAddr> {
    let (ip, port) = name.rsplit_once(':')?;
    Some(RedisAddr::new(ip.parse().ok()?, port.parse().ok()?))
}

/// The current values of the settings that can abort a full sync.
struct ResyncSettings {
    timeout: Option<u64>,
    buffer: Option<OutputBufferLimit>,
    backlog: Option<u64>,
}

struct SettingChange {
    name: &'static str,
    value: String,
    /// The name with the old and the new value, for the log.
    description: String,
}

/// The explanation of a failure, and the descriptions of the settings that were raised.
struct TuningResult {
    problem: Problem,
    changed: Vec<String>,
}

/// Explains a failure, and raises the settings that may have caused it. `delay` is the time until
/// the next attempt, for the message.
async fn tune_resync_settings(
    connection: &RedisConnection,
    info: &RedisInfo,
    failure: &ResyncFailure,
    peak_buffer: u64,
    delay: Option<Duration>,
) -> TuningResult {
    let settings = ResyncSettings {
        timeout: get_numeric_setting(connection, TIMEOUT_SETTING).await,
        buffer: get_setting(connection, BUFFER_SETTING)
            .await
            .as_deref()
            .and_then(OutputBufferLimit::parse),
        backlog: get_numeric_setting(connection, BACKLOG_SETTING).await,
    };
    let (causes, changes) = diagnose_resync(&settings, info, failure);
    let mut changed = Vec::new();
    for SettingChange { name, value, description } in changes {
        if set_setting(connection, name, &value).await == Some(Ok(())) {
            changed.push(description);
        }
    }
    if let Some(limit) = settings.buffer.and_then(|it| it.outgrown_cap(peak_buffer, &info.memory)) {
        let detail = format!("this node ({} MiB)", limit / MIB);
        return TuningResult { problem: Problem::new(Code::SyncBufferLimit, &[&detail]), changed };
    }
    let subject = match &failure.replica {
        Some(replica) => format!("The replica {replica}"),
        None => "The local Redis".to_owned(),
    };
    let retry_note =
        delay.map(|delay| format!(" (next attempt after {} min)", delay.as_secs() / 60));
    let parts: [&dyn std::fmt::Display; 4] =
        [&subject, &failure.attempts, &retry_note.unwrap_or_default(), &causes.join(", or ")];
    TuningResult { problem: Problem::new(Code::ResyncFails, &parts), changed }
}

/// The possible causes of a failure, and the settings to raise.
fn diagnose_resync(
    settings: &ResyncSettings,
    info: &RedisInfo,
    failure: &ResyncFailure,
) -> (Vec<String>, Vec<SettingChange>) {
    // The replica may fail for a reason of its own, so the raised limits must leave this server the
    // memory that it needs for its data.
    let MemoryInfo { used, max, .. } = info.memory;
    let half = |bytes: u64| if max > 0 { bytes / 2 } else { u64::MAX };
    let (mut causes, mut changes) = (Vec::new(), Vec::new());
    if let Some(timeout) = settings.timeout.filter(|it| may_have_timed_out(failure.silence, *it)) {
        causes.push(format!("{TIMEOUT_SETTING} ({timeout} s) is too short"));
        changes.extend(raise_setting(TIMEOUT_SETTING, timeout, TIMEOUT_RANGE));
    }
    if failure.replica.is_some() {
        if let Some(limit) = settings.buffer.filter(|it| it.hard > 0 || it.soft > 0) {
            causes.push(format!("{BUFFER_SETTING} replica ({limit}) is too small"));
            changes.extend(raise_buffer_limit(limit, buffer_cap(&info.memory)));
        }
        if let Some(backlog) = settings.backlog {
            causes.push(format!("{BACKLOG_SETTING} ({backlog}) is too small"));
            if failure.attempts > 2 && info.replication.version >= BACKLOG_RESIZE_SINCE {
                let (min_backlog, max_backlog) = BACKLOG_RANGE;
                // The backlog counts towards `maxmemory` as soon as it is filled.
                let range = (min_backlog, max_backlog.min(half(max.saturating_sub(used))));
                changes.extend(raise_setting(BACKLOG_SETTING, backlog, range));
            }
        }
    } else {
        causes.push(format!(
            "its master's {BUFFER_SETTING} replica or {BACKLOG_SETTING} is too small"
        ));
    }
    if max > 0 && used / 4 >= max / 5 {
        causes.push(format!("memory is short ({used} of {max} bytes are in use)"));
    }
    (causes, changes)
}

/// Whether an attempt may have ended because nothing arrived for `timeout` seconds.
fn may_have_timed_out(silence: Duration, timeout: u64) -> bool {
    timeout > 0 && silence.as_secs().saturating_mul(5) >= timeout.saturating_mul(4)
}

async fn get_numeric_setting(connection: &RedisConnection, name: &str) -> Option<u64> {
    get_setting(connection, name).await?.parse().ok()
}

/// Returns the change that doubles a setting, limited to the range from `min` to `max`. If `min` is
/// above `max`, `max` applies. Returns `None` if the value would not grow.
fn raise_setting(name: &'static str, old: u64, (min, max): (u64, u64)) -> Option<SettingChange> {
    let new = old.saturating_mul(2).max(min).min(max);
    let description = format!("{name}: {old} -> {new}");
    (new > old).then(|| SettingChange { name, value: new.to_string(), description })
}

/// Limits of a replica's output buffer, in bytes and seconds; 0 is no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct OutputBufferLimit {
    hard: u64,
    soft: u64,
    soft_seconds: u64,
}

impl std::fmt::Display for OutputBufferLimit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {} {}", self.hard, self.soft, self.soft_seconds)
    }
}

impl OutputBufferLimit {
    /// Parses `normal 0 0 0 slave 268435456 67108864 60 pubsub …`.
    fn parse(text: &str) -> Option<OutputBufferLimit> {
        let fields: Vec<&str> = text.split_whitespace().collect();
        let limits =
            fields.chunks_exact(4).find(|it| matches!(it.first(), Some(&"slave" | &"replica")))?;
        let number = |index: usize| limits.get(index)?.parse().ok();
        Some(OutputBufferLimit { hard: number(1)?, soft: number(2)?, soft_seconds: number(3)? })
    }

    /// Doubles the hard and the soft limit, to at most `max_bytes`. A limit is never lowered.
    fn raised(self, max_bytes: u64) -> OutputBufferLimit {
        let (min, max) = BUFFER_RANGE;
        let double = |old: u64| old.saturating_mul(2).clamp(min, max).min(max_bytes);
        let raise = |old: u64| if old == 0 { 0 } else { double(old).max(old) };
        let hard = raise(self.hard);
        let soft = if self.soft == 0 { 0 } else { raise(self.soft).max(hard.min(max_bytes)) };
        OutputBufferLimit { hard, soft, soft_seconds: self.soft_seconds.max(60) }
    }

    /// The hard limit after this failure, if it cannot be raised again, and the buffers have come close to
    /// it. A poll does not see their last size.
    fn outgrown_cap(self, peak_buffer: u64, memory: &MemoryInfo) -> Option<u64> {
        let limit = self.raised(buffer_cap(memory)).hard;
        (limit >= buffer_cap(memory) && peak_buffer > limit / 3 * 2).then_some(limit)
    }
}

/// Output buffers do not count towards `maxmemory`, but they take the spare memory that a fork needs.
fn buffer_cap(memory: &MemoryInfo) -> u64 {
    if memory.max > 0 { BUFFER_RANGE.1.min(memory.max / 2) } else { BUFFER_RANGE.1 }
}

fn raise_buffer_limit(old: OutputBufferLimit, max_bytes: u64) -> Option<SettingChange> {
    let new = old.raised(max_bytes);
    let description = format!("{BUFFER_SETTING} replica: {old} -> {new}");
    (new != old).then(|| SettingChange {
        name: BUFFER_SETTING,
        value: format!("replica {new}"),
        description,
    })
}

/// A failure that needs attention: full syncs have failed repeatedly, or the link of the local
/// replica to its master stays down.
#[derive(Clone, Debug, PartialEq, Eq)]
struct ResyncFailure {
    /// The `ip:port` of the failing replica of the local Redis; `None` if the local Redis is itself
    /// the failing replica.
    replica: Option<String>,
    /// The number of failed full syncs. It is 0 if the link is down although no full sync was seen,
    /// because a small RDB file can be sent and rejected between two polls.
    attempts: u32,
    /// How long the replica had received no data when the last attempt ended. A master cannot
    /// measure that, so on a master this is the whole duration of the attempt.
    silence: Duration,
    /// The replica's process has restarted after an earlier attempt.
    restarted: bool,
}

/// Counts the failed full syncs of the local Redis, or of its replicas. A count is reset when the
/// replication link has worked for `RESYNC_STABLE_AFTER`.
#[derive(Default)]
struct ResyncTracker {
    run_id: Option<RunId>,
    /// This Redis process has been a master, or has had a link to its master.
    had_copy: bool,
    /// How many Redis processes in a row have ended while they waited for a full sync.
    consecutive_crashes: u32,
    local: LocalReplicaTracker,
    /// `sync_full` in the previous `INFO` of the local Redis as a master.
    full_syncs: Option<u64>,
    replicas: BTreeMap<String, TrackedReplica>,
}

impl ResyncTracker {
    /// Processes an `INFO`. Returns the attempts that it shows as failed.
    fn observe(&mut self, info: &RedisInfo, now: Instant) -> Vec<ResyncFailure> {
        if self.run_id != Some(info.replication.run_id) {
            let consecutive_crashes =
                self.consecutive_crashes + u32::from(!self.had_copy && self.local.waits_for_copy());
            *self = ResyncTracker {
                run_id: Some(info.replication.run_id),
                consecutive_crashes,
                ..ResyncTracker::default()
            };
        }
        if info.replication.link_up || info.replication.role == RedisRole::Master {
            (self.had_copy, self.consecutive_crashes) = (true, 0);
        }
        match info.replication.role {
            RedisRole::Replica => {
                self.replicas.clear();
                self.local.observe(info, now).into_iter().collect()
            }
            RedisRole::Master => {
                self.local = LocalReplicaTracker::default();
                let full_syncs = info.syncs.map(|syncs| syncs.full);
                let new_full_sync = std::mem::replace(&mut self.full_syncs, full_syncs)
                    != full_syncs
                    || full_syncs.is_none();
                self.observe_replicas(&info.attached_replicas, new_full_sync, now)
            }
        }
    }

    /// Whether the local Redis dies during every full sync, for example for lack of memory.
    fn is_crash_looping(&self) -> bool {
        self.consecutive_crashes >= FAILURES_TO_REPORT
    }

    /// Whether the link of the local replica has lasted long enough since its last full sync.
    fn is_stable(&self) -> bool {
        self.local.syncing.is_none()
            && self.local.up_since.is_none()
            && self.local.down_since.is_none()
    }

    /// Whether full syncs have failed several times without a stable replication link in between.
    fn has_repeated_failures(&self) -> bool {
        self.is_crash_looping()
            || self.local.failures >= FAILURES_TO_REPORT
            || self.replicas.values().any(|it| it.failures >= FAILURES_TO_REPORT)
    }

    /// Returns the name of a replica that has reconnected after a failed full sync, and how long
    /// that replica was absent. Each reconnect is returned only once.
    fn take_returned_replica(&mut self) -> Option<(String, Duration)> {
        self.replicas.iter_mut().find_map(|(name, replica)| {
            let absence = replica.returned_after.take()?;
            Some((name.clone(), absence))
        })
    }

    /// Records whether the process of this replica has restarted since its last attempt.
    fn record_restart(&mut self, name: &str, restarted: bool) {
        if let Some(replica) = self.replicas.get_mut(name) {
            replica.restarted = restarted;
        }
    }

    /// Updates the tracked replicas from the master's list, and returns their repeated failures.
    /// `new_full_sync` is `true` if a full sync may have begun since the last `INFO`.
    fn observe_replicas(
        &mut self,
        attached: &[AttachedReplica],
        new_full_sync: bool,
        now: Instant,
    ) -> Vec<ResyncFailure> {
        let mut failures = Vec::new();
        self.replicas.retain(|name, replica| {
            let observed = attached.iter().filter(|it| it.name == *name);
            // If several replicas have the same name, the replica furthest behind counts.
            let syncs = new_full_sync || matches!(replica.phase, ReplicaPhase::Syncing { .. });
            let state = observed.map(|it| it.sync_state(syncs)).min();
            if let Some(silence) = replica.observe(state, now)
                && replica.failures >= FAILURES_TO_REPORT
            {
                let (attempts, restarted) = (replica.failures, replica.restarted);
                failures.push(ResyncFailure {
                    replica: Some(name.clone()),
                    attempts,
                    silence,
                    restarted,
                });
            }
            !replica.can_forget(now)
        });
        for new in
            attached.iter().filter(|it| it.sync_state(new_full_sync) != ReplicaSyncState::Streaming)
        {
            if self.replicas.len() < MAX_TRACKED_REPLICAS && !self.replicas.contains_key(&new.name)
            {
                let phase =
                    ReplicaPhase::Syncing { since: now, state: new.sync_state(new_full_sync) };
                let replica =
                    TrackedReplica { failures: 0, phase, returned_after: None, restarted: false };
                self.replicas.insert(new.name.clone(), replica);
            }
        }
        failures
    }
}

/// How far a replica is in its full sync. The variants are ordered from least to most progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ReplicaSyncState {
    /// The master is creating or sending the RDB file.
    Transferring,
    /// The RDB file was sent, and the replica has acknowledged nothing yet.
    Loading,
    /// The replica acknowledges the stream.
    Streaming,
}

impl AttachedReplica {
    /// How far this replica is in its full sync. The caller passes `syncs` as `true` if a full sync
    /// may be running. An acknowledged offset of 0 does not prove a full sync, because the offset
    /// also stays 0 for up to a second after a partial sync.
    fn sync_state(&self, syncs: bool) -> ReplicaSyncState {
        match (self.online, self.ack_offset) {
            (false, _) => ReplicaSyncState::Transferring,
            (true, 0) if syncs => ReplicaSyncState::Loading,
            (true, _) => ReplicaSyncState::Streaming,
        }
    }
}

/// A replica, as its master sees it.
struct TrackedReplica {
    failures: u32,
    phase: ReplicaPhase,
    /// The replica has just reconnected, after an absence of this length.
    returned_after: Option<Duration>,
    /// The replica's process restarted during its last absence.
    restarted: bool,
}

enum ReplicaPhase {
    Syncing { since: Instant, state: ReplicaSyncState },
    Streaming { since: Instant },
    Absent { since: Instant, counted: bool },
}

impl TrackedReplica {
    /// Takes the replica's state, or `None` if the master does not list it. If that shows a failed
    /// attempt, returns the duration of the attempt.
    fn observe(&mut self, observed: Option<ReplicaSyncState>, now: Instant) -> Option<Duration> {
        let (failed, next) = match (&self.phase, observed) {
            (ReplicaPhase::Syncing { since, .. }, None) => {
                (Some(now - *since), ReplicaPhase::Absent { since: now, counted: true })
            }
            (ReplicaPhase::Syncing { .. }, Some(ReplicaSyncState::Streaming)) => {
                (None, ReplicaPhase::Streaming { since: now })
            }
            (ReplicaPhase::Syncing { since, state: previous }, Some(state))
                if state < *previous =>
            {
                (Some(now - *since), ReplicaPhase::Syncing { since: now, state })
            }
            (ReplicaPhase::Syncing { since, .. }, Some(state)) => {
                (None, ReplicaPhase::Syncing { since: *since, state })
            }
            (ReplicaPhase::Streaming { since }, Some(ReplicaSyncState::Streaming)) => {
                (None, ReplicaPhase::Streaming { since: *since })
            }
            // The link was only up for a moment, and the replica needs a full sync again.
            (
                ReplicaPhase::Streaming { since } | ReplicaPhase::Absent { since, counted: false },
                Some(state),
            ) if state != ReplicaSyncState::Streaming => {
                (Some(now - *since), ReplicaPhase::Syncing { since: now, state })
            }
            (ReplicaPhase::Streaming { .. }, _) => {
                (None, ReplicaPhase::Absent { since: now, counted: false })
            }
            (ReplicaPhase::Absent { .. }, Some(ReplicaSyncState::Streaming)) => {
                (None, ReplicaPhase::Streaming { since: now })
            }
            (ReplicaPhase::Absent { since, .. }, Some(state)) => {
                self.returned_after = Some(now - *since);
                (None, ReplicaPhase::Syncing { since: now, state })
            }
            (ReplicaPhase::Absent { since, counted }, None) => {
                (None, ReplicaPhase::Absent { since: *since, counted: *counted })
            }
        };
        self.phase = next;
        self.failures += u32::from(failed.is_some());
        failed
    }

    fn can_forget(&self, now: Instant) -> bool {
        match self.phase {
            ReplicaPhase::Syncing { .. } => false,
            ReplicaPhase::Streaming { since } => now - since >= RESYNC_STABLE_AFTER,
            // The replica waits for its next attempt.
            ReplicaPhase::Absent { since, .. } if self.failures >= ATTEMPTS_BEFORE_BACKOFF => {
                now - since >= MAX_RESYNC_BACKOFF + FORGET_REPLICA_AFTER
            }
            ReplicaPhase::Absent { since, .. } => now - since >= FORGET_REPLICA_AFTER,
        }
    }
}

/// The full syncs of the local Redis while it is a replica.
#[derive(Default)]
struct LocalReplicaTracker {
    upstream: Option<RedisAddr>,
    failures: u32,
    /// While a full sync runs: the time at which it last made progress, and that progress.
    syncing: Option<(Instant, SyncProgress)>,
    up_since: Option<Instant>,
    /// When the link went down. The time is reset whenever the outage is reported as a failure.
    down_since: Option<Instant>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct SyncProgress {
    bytes: u64,
    loading: bool,
}

impl SyncProgress {
    /// Whether this progress belongs to another full sync than `previous`. Loading is the last
    /// phase of a sync, so receiving after loading is a new sync. Valkey resets the number of bytes
    /// when it starts to load, so the number may decrease at that point.
    fn is_new_sync(self, previous: SyncProgress) -> bool {
        match (previous.loading, self.loading) {
            (true, false) => true,
            (false, true) => false,
            _ => self.bytes < previous.bytes,
        }
    }
}

impl LocalReplicaTracker {
    fn observe(&mut self, info: &RedisInfo, now: Instant) -> Option<ResyncFailure> {
        let it = &info.replication;
        if self.upstream != it.upstream || it.is_detached() {
            *self = LocalReplicaTracker { upstream: it.upstream, ..LocalReplicaTracker::default() };
        }
        let progress = SyncProgress { bytes: it.loaded_bytes, loading: it.loading };
        let silence = match (self.syncing, it.syncing) {
            (None, true) => {
                self.syncing = Some((now, progress));
                // The link was only up for a moment, and Redis is in a full sync again.
                self.up_since.take().map(|since| now - since)
            }
            (Some((since, previous)), true) => {
                self.syncing = Some((if progress == previous { since } else { now }, progress));
                progress.is_new_sync(previous).then(|| now - since)
            }
            (Some((since, _)), false) => {
                self.syncing = None;
                self.up_since = it.link_up.then_some(now);
                (!it.link_up).then(|| now - since)
            }
            (None, false) => {
                if it.link_up && self.failures > 0 {
                    // No poll has seen the successful full sync, which may have run between two
                    // polls. Start to measure how long the link lasts anyway.
                    self.up_since.get_or_insert(now);
                } else if !it.link_up {
                    // Restart the timer: earlier failures are only forgotten after the link has
                    // stayed up without a break.
                    self.up_since = self.up_since.map(|_| now);
                }
                if self.up_since.is_some_and(|since| now - since >= RESYNC_STABLE_AFTER) {
                    self.failures = 0;
                    self.up_since = None;
                }
                None
            }
        };
        self.failures += u32::from(silence.is_some());
        match silence.filter(|_| self.failures >= FAILURES_TO_REPORT) {
            Some(silence) => Some(ResyncFailure {
                replica: None,
                attempts: self.failures,
                silence,
                restarted: false,
            }),
            None => self.check_link_down(it, now),
        }
    }

    /// Whether the local Redis has a master, but no link to it.
    fn waits_for_copy(&self) -> bool {
        self.syncing.is_some() || self.down_since.is_some()
    }

    fn check_link_down(&mut self, it: &ReplicationInfo, now: Instant) -> Option<ResyncFailure> {
        // During an import the sidecar is the master. It may be waiting for the old server, which
        // is no failure of the local Redis.
        if it.link_up || it.syncing || it.is_detached() || it.is_loading_from_sidecar() {
            self.down_since = None;
            return None;
        }
        let silence = now - *self.down_since.get_or_insert(now);
        (silence >= LINK_DOWN_TIMEOUT).then(|| {
            self.down_since = Some(now);
            ResyncFailure { replica: None, attempts: 0, silence, restarted: false }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_full_buffer_that_cannot_grow_has_outgrown_its_cap() {
        let limit = OutputBufferLimit { hard: 256 * MIB, soft: 64 * MIB, soft_seconds: 60 };
        let cap = |peak: u64, max: u64| {
            limit.outgrown_cap(peak * MIB, &MemoryInfo { max: max * MIB, ..MemoryInfo::default() })
        };
        assert_eq!([cap(250, 544), cap(250, 100)], [Some(272 * MIB), Some(256 * MIB)]);
        assert_eq!([cap(10, 544), cap(250, 4096), cap(250, 0)], [None; 3]);
    }

    #[test]
    fn buffers_are_raised_within_bounds_and_never_lowered() {
        let text = "normal 0 0 0 slave 1048576 1048576 1 pubsub 33554432 8388608 60";
        let limit = OutputBufferLimit::parse(text).expect("a limit for replicas");
        assert_eq!(limit.to_string(), "1048576 1048576 1");
        let raised = limit.raised(u64::MAX);
        assert_eq!(raised.to_string(), "268435456 268435456 60");
        let max = (0..3).fold(raised, |limit, _| limit.raised(u64::MAX));
        assert_eq!(max.to_string(), "1073741824 1073741824 60");
        assert_eq!(raised.raised(300 << 20).to_string(), "314572800 314572800 60");
        assert_eq!(raised.raised(1 << 20), raised);
        let default_limit = OutputBufferLimit { hard: 256 << 20, soft: 64 << 20, soft_seconds: 60 };
        assert_eq!(default_limit.raised(64 << 20), default_limit);
        let large = OutputBufferLimit { hard: 5 << 30, soft: 0, soft_seconds: 90 };
        assert_eq!(large.raised(u64::MAX), large);
        assert_eq!(OutputBufferLimit::parse("replica 1 2"), None);
        assert_eq!(OutputBufferLimit::parse("normal 1 2 3 replica x 2 3"), None);
    }

    fn failure(replica: bool, attempts: u32, seconds: u64) -> ResyncFailure {
        let replica = replica.then(|| "10.0.0.2:6379".to_owned());
        ResyncFailure { replica, attempts, silence: Duration::from_secs(seconds), restarted: false }
    }

    /// An attempt that lasts a minute may have hit the soft buffer limit as well as the timeout.
    #[test]
    fn a_long_attempt_raises_the_buffer_as_well_as_the_timeout() {
        let info = RedisInfo::parse(include_str!("../../tests/corpus/info/redis-8-2-master"));
        let info = info.expect("a valid INFO");
        let buffer = Some(OutputBufferLimit { hard: 256 << 20, soft: 64 << 20, soft_seconds: 60 });
        let settings = ResyncSettings { timeout: Some(60), buffer, backlog: Some(1 << 20) };
        let names = |seconds| -> Vec<&str> {
            let (causes, changes) = diagnose_resync(&settings, &info, &failure(true, 2, seconds));
            assert_eq!(causes.len(), changes.len() + 1, "the backlog is raised later: {causes:?}");
            changes.iter().map(|change| change.name).collect()
        };
        assert_eq!(names(20), [BUFFER_SETTING]);
        assert_eq!(names(103), [TIMEOUT_SETTING, BUFFER_SETTING]);
    }

    #[test]
    fn the_backoff_grows_while_full_syncs_fail() {
        let minutes = |count: u64| Some(Duration::from_secs(60 * count));
        assert_eq!(next_backoff(&failure(false, ATTEMPTS_BEFORE_BACKOFF - 1, 20), None), None);
        assert_eq!(
            next_backoff(&failure(true, ATTEMPTS_BEFORE_BACKOFF, 20), None),
            None,
            "a master does not back off"
        );
        let mut delay = None;
        for expected in [1, 2, 2] {
            delay = next_backoff(&failure(false, ATTEMPTS_BEFORE_BACKOFF, 20), delay);
            assert_eq!(delay, minutes(expected));
        }
    }

    fn run_states(steps: &[(u64, Option<ReplicaSyncState>)]) -> (u32, bool) {
        let start = Instant::now();
        let phase = ReplicaPhase::Syncing { since: start, state: ReplicaSyncState::Transferring };
        let mut replica =
            TrackedReplica { failures: 0, phase, returned_after: None, restarted: false };
        let mut now = start;
        for (seconds, state) in steps {
            now += Duration::from_secs(*seconds);
            replica.observe(*state, now);
        }
        (replica.failures, replica.can_forget(now))
    }

    #[test]
    fn a_new_sync_is_distinguished_from_loading_the_same_one() {
        let progress = |bytes, loading| SyncProgress { bytes, loading };
        assert!(!progress(20, false).is_new_sync(progress(10, false)));
        assert!(!progress(2, true).is_new_sync(progress(10, false)));
        assert!(progress(2, true).is_new_sync(progress(10, true)));
        assert!(progress(2, false).is_new_sync(progress(10, false)));
        assert!(progress(20, false).is_new_sync(progress(10, true)));
    }

    /// `repl-timeout` limits the time without data, not the duration of a full sync.
    #[test]
    fn a_copy_that_breaks_off_while_data_arrives_was_not_silent() {
        let mut info = RedisInfo::parse(include_str!("../../tests/corpus/info/redis-8-2-master"));
        let info = info.as_mut().expect("an INFO");
        let (mut resync, mut now) = (ResyncTracker::default(), Instant::now());
        let mut observe = |syncing, bytes| {
            now += Duration::from_secs(30);
            info.replication.role = RedisRole::Replica;
            (info.replication.syncing, info.replication.loaded_bytes) = (syncing, bytes);
            resync.observe(info, now).first().map(|it| (it.attempts, it.silence.as_secs()))
        };
        let progressing = [10, 20, 30, 5, 15, 25].map(|bytes| observe(true, bytes));
        assert_eq!(progressing, [None; 6], "a single failure is not reported");
        assert_eq!(observe(false, 0), Some((2, 30)));
        let stalled = [10, 10, 10].map(|bytes| observe(true, bytes));
        assert_eq!(stalled, [None; 3]);
        assert_eq!(observe(false, 0), Some((3, 90)));
    }

    /// A small full sync can complete between two polls, so the tracker never sees it running.
    #[test]
    fn failures_are_forgotten_also_if_the_last_copy_was_never_seen() {
        let mut info = RedisInfo::parse(include_str!("../../tests/corpus/info/redis-8-2-master"));
        let info = info.as_mut().expect("an INFO");
        info.replication.role = RedisRole::Replica;
        let (mut resync, mut now) = (ResyncTracker::default(), Instant::now());
        let mut observe = |syncing, link_up| {
            now += Duration::from_secs(3);
            (info.replication.syncing, info.replication.link_up) = (syncing, link_up);
            resync.observe(info, now);
            (resync.has_repeated_failures(), resync.is_stable())
        };
        for syncing in [true, false, true, false] {
            observe(syncing, false);
        }
        assert_eq!([(); 4].map(|()| observe(false, true).0), [true, true, false, false]);
        assert_eq!(observe(false, true), (false, true));
    }

    #[test]
    fn a_replica_that_continues_its_stream_makes_no_attempt() {
        let attempts = |syncs_per_connect: u64| {
            let text = include_str!("../../tests/corpus/info/redis-8-2-master");
            let mut info = RedisInfo::parse(text).expect("an INFO");
            let name = "10.0.0.2:6379".to_owned();
            let new = AttachedReplica { name, online: true, ack_offset: 0, ack_age: None };
            let (mut resync, now) = (ResyncTracker::default(), Instant::now());
            let mut failures = Vec::new();
            for is_attached in [true, false, true, true, false, true, false] {
                info.syncs.get_or_insert_default().full +=
                    syncs_per_connect * u64::from(is_attached);
                info.attached_replicas = is_attached.then(|| new.clone()).into_iter().collect();
                failures.extend(resync.observe(&info, now).iter().map(|it| it.attempts));
            }
            failures
        };
        assert_eq!([attempts(0), attempts(1)], [vec![], vec![2, 3]]);
    }

    #[test]
    fn a_replica_that_comes_and_goes_has_failed_and_one_that_stays_is_forgotten() {
        let (transferring, loading, streaming) = (
            Some(ReplicaSyncState::Transferring),
            Some(ReplicaSyncState::Loading),
            Some(ReplicaSyncState::Streaming),
        );
        assert_eq!(run_states(&[(1, loading), (1, streaming), (6, streaming)]), (0, true));
        assert_eq!(
            run_states(&[(1, None), (1, transferring), (1, loading), (1, None)]),
            (2, false)
        );
        assert_eq!(
            run_states(&[(1, loading), (1, transferring), (1, loading), (1, transferring)]),
            (2, false)
        );
        assert_eq!(
            run_states(&[
                (1, streaming),
                (1, None),
                (1, transferring),
                (1, streaming),
                (1, loading)
            ]),
            (2, false)
        );
        // A short break of the link that needs no full sync is not a failure.
        assert_eq!(
            run_states(&[(1, streaming), (1, None), (1, streaming), (6, streaming)]),
            (0, true)
        );
        assert_eq!(run_states(&[(1, None), (61, None)]), (1, true));
    }
}
