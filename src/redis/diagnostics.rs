//! What is known of the local Redis apart from its replication state: version, problems, warnings
//! and counters. The tasks of this crate write it through the [`StatusRegistry`], which also logs
//! the changes. The node reads it for `/status` and the metrics.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use hive_election_api::{RedisAddr, ReplId, RunId, Version};
use hive_net::lock;
use hive_status::problem::{Code, Problem};
use tokio::sync::watch;

use crate::client::Endpoint;
use crate::info::{ClientsInfo, MemoryInfo, RedisInfo, SyncCounters, UnusableReason};
use crate::timing::STARTUP_GRACE_PERIOD;

/// The maximum length of each list of warnings, changes or files. The newest entries are kept.
const MAX_STATUS_ENTRIES: usize = 32;

/// The status of the local Redis. Its texts never contain a secret, and their number and length are
/// limited.
///
/// The fields from `changes_since_save` to `master_client_counts` change with every poll, so their
/// changes do not wake the receivers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LocalRedisStatus {
    /// The Redis process that this status describes; `None` before the first contact.
    pub run_id: Option<RunId>,
    pub version: Option<Version>,
    /// The server is Valkey, and `version` is a version of Valkey.
    pub valkey: bool,
    pub boot_fence: BootFenceState,
    /// The settings that the node has changed, as `name: old -> new`.
    pub changed_settings: Vec<String>,
    /// The flags that Redis should have been started with, as written on its command line.
    pub missing_flags: Vec<String>,
    /// Problems that do not stop the node from using Redis: unusual settings, and refused commands.
    pub warnings: Vec<Problem>,
    /// Current problems: a wrong password, a Cluster node, an old version, no answer.
    pub problems: Vec<Problem>,
    /// Why other nodes cannot use this Redis, according to the latest test at the address that they
    /// use.
    pub unreachable_problem: Option<Problem>,
    /// Why this Redis has never had all users of `--users-file`. The next test of its address makes
    /// this the `unreachable_problem`.
    pub users_problem: Option<Problem>,
    /// The servers of other nodes that refused the latest login of this node, each with the reason.
    pub refused_logins: BTreeMap<String, String>,
    /// `busy-reply-threshold` (`lua-time-limit` before 7.0).
    pub busy_threshold: Option<Duration>,
    /// `rdb_changes_since_last_save`
    pub changes_since_save: u64,
    /// The syncs that Redis has served, from the latest `INFO` that had these counters.
    pub syncs: Option<SyncCounters>,
    /// On a replica, the time since its master last sent anything.
    pub master_silence: Option<Duration>,
    pub memory: MemoryInfo,
    /// The names of at most 64 replicas, each with the time since its last acknowledgement.
    pub replica_ack_ages: Vec<(String, Duration)>,
    /// The present value of `min-replicas-to-write`, and the replicas that Redis counts for it.
    pub min_replicas: u32,
    pub good_replicas: Option<u32>,
    /// What [`crate::ClientMemory`] and [`crate::Restarts`] have found.
    pub client_memory: Option<Problem>,
    pub keeps_restarting: bool,
    /// The connections of each address to the master, as of the last time when few were free.
    pub clients_of_master: BTreeMap<IpAddr, u64>,
    pub client_counts: Option<RedisClientCounts>,
    /// The connections of the watched master.
    pub master_client_counts: Option<RedisClientCounts>,
    /// The names of the latest files in `--rescue-dir` that this node has written.
    pub rescue_files: Vec<String>,
    /// `None` without `--persistence aof`, and before the first contact.
    pub volume: Option<VolumeStatus>,
}

impl LocalRedisStatus {
    /// Whether this Redis denies replicas a command that they need for a sync, or lacks users.
    pub fn refuses_replicas(&self) -> bool {
        let code = self.unreachable_problem.as_ref().map(|problem| problem.code);
        matches!(code, Some(Code::CopyRights | Code::UsersMissing))
    }
}

/// The disk of `--data-dir`. It is examined every second.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VolumeStatus {
    pub total_bytes: u64,
    pub free_bytes: u64,
    /// The size of all files of the AOF.
    pub aof_bytes: u64,
    /// The size of its base file.
    pub base_bytes: u64,
    /// Redis has `appendfsync always`.
    pub fsync_always: bool,
    /// Redis cannot write its AOF (`aof_last_write_status`).
    pub write_fails: bool,
    /// The last rewrite of the AOF failed (`aof_last_bgrewrite_status`).
    pub rewrite_fails: bool,
    /// When the disk was given the work that it has not finished yet.
    pub busy_since: Option<Instant>,
    /// How long the latest record took.
    pub record_duration: Duration,
    /// The records that this process has written, and its failed attempts.
    pub records: u64,
    pub record_failures: u64,
    /// Since when the position of the copy cannot be recorded, and why, as the end of a sentence.
    /// After a full sync that is normal until Redis has rewritten its AOF.
    pub not_recorded: Option<(Instant, String)>,
    /// The directories of the AOFs that were kept when a better copy replaced them, oldest first.
    pub rescued: Vec<String>,
}

impl VolumeStatus {
    /// The promise for `appendfsync everysec` only holds while a record takes less than this.
    pub const SLOW: Duration = Duration::from_secs(1);

    /// The rescued AOFs that only a person deletes.
    pub fn kept(&self) -> impl Iterator<Item = &String> {
        self.rescued.iter().filter(|dir| crate::volume::is_kept(dir))
    }

    /// Whether the disk may have no room for the next rewrite of the AOF.
    /// Redis lets the AOF grow to twice its base, and then writes a base that may be as large.
    pub fn is_full(&self) -> bool {
        let needed = self.aof_bytes.max(self.base_bytes.saturating_mul(2));
        self.free_bytes < needed.max(self.total_bytes / 20)
    }

    pub fn is_slow(&self, now: Instant) -> bool {
        let busy_for = self.busy_since.map(|since| now.saturating_duration_since(since));
        self.record_duration.max(busy_for.unwrap_or_default()) >= VolumeStatus::SLOW
    }
}

/// The number of connections of a Redis.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RedisClientCounts {
    pub run_id: RunId,
    pub clients: ClientsInfo,
    /// When `INFO` was sent. The numbers include all connections that were opened before.
    pub queried_at: Instant,
}

/// Whether a Redis was started with the boot fence (`--replicaof 127.0.0.1 1`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BootFenceState {
    /// The role of Redis does not show how it was started, because Redis has run for too long or
    /// has received `REPLICAOF`.
    #[default]
    Unknown,
    /// Redis was found detached soon after its start.
    Present,
    /// Redis was found as a master soon after its start. If such a master restarts quickly, its
    /// replicas sync from it and lose their data.
    Missing,
}

/// When the watched master last reported that it is a master, its address, and that `INFO`.
type MasterReply = (Instant, RedisAddr, RedisInfo);

/// The writing side of [`LocalRedisStatus`]. All tasks share it.
#[derive(Clone)]
pub(crate) struct StatusRegistry {
    status: Arc<watch::Sender<LocalRedisStatus>>,
    started_at: Instant,
    /// The current problems were logged at level `info` instead of `warn`, because Redis was still
    /// expected to start.
    logged_as_startup: Arc<AtomicBool>,
    last_master_reply: Arc<Mutex<Option<MasterReply>>>,
    /// The stream of the watched master, and whether that master has the user for it.
    master_fence: Arc<Mutex<Option<(ReplId, bool)>>>,
}

impl StatusRegistry {
    pub fn new() -> (StatusRegistry, watch::Receiver<LocalRedisStatus>) {
        let (sender, receiver) = watch::channel(LocalRedisStatus::default());
        let registry = StatusRegistry {
            status: Arc::new(sender),
            started_at: Instant::now(),
            logged_as_startup: Arc::default(),
            last_master_reply: Arc::default(),
            master_fence: Arc::default(),
        };
        (registry, receiver)
    }

    /// The first time after `time` that is a multiple of `interval` from the start of this
    /// registry. All connection tasks poll at these times, so that the process wakes up once for
    /// all of them.
    pub fn next_tick_after(&self, time: Instant, interval: Duration) -> Instant {
        let elapsed = time.saturating_duration_since(self.started_at);
        let phase = elapsed.as_nanos() % interval.as_nanos().max(1);
        time + interval - Duration::from_nanos(phase as u64)
    }

    pub fn record_master_reply(&self, addr: RedisAddr, info: &RedisInfo) {
        *lock(&self.last_master_reply) = Some((Instant::now(), addr, info.clone()));
    }

    pub fn master_reply_within(&self, time: Duration) -> Option<(RedisAddr, RedisInfo)> {
        let reply = lock(&self.last_master_reply).clone();
        reply.filter(|(at, ..)| at.elapsed() < time).map(|(_, addr, info)| (addr, info))
    }

    pub fn record_master_fence(&self, stream: ReplId, has_user: bool) {
        *lock(&self.master_fence) = Some((stream, has_user));
    }

    /// Whether the master of this stream has the user for it; `None` if that was not read.
    pub fn is_fenced(&self, stream: ReplId) -> Option<bool> {
        lock(&self.master_fence).filter(|(read, _)| *read == stream).map(|(_, has_user)| has_user)
    }

    /// Whether the local Redis denies the user of the hive a command that replicas need.
    pub fn lacks_replication_rights(&self) -> bool {
        self.status
            .borrow()
            .unreachable_problem
            .as_ref()
            .is_some_and(|it| it.code == Code::CopyRights)
    }

    /// Changes the status without waking the receivers.
    pub fn update(&self, change: impl FnOnce(&mut LocalRedisStatus)) {
        self.status.send_if_modified(|status| {
            change(status);
            false
        });
    }

    /// Sets what `min-replicas-to-write` requires and counts, without waking the receivers.
    pub fn set_min_replicas(&self, required: u32, connected: Option<u32>) {
        self.update(|status| (status.min_replicas, status.good_replicas) = (required, connected));
    }

    /// Replaces the status after the first contact with a new Redis process. The fields that do not
    /// depend on the process keep their values.
    pub fn record_new_run(&self, mut status: LocalRedisStatus) {
        if let (Some(run_id), Some(version)) = (status.run_id, status.version) {
            tracing::info!(event = "redis_connected", %run_id, %version, "connected to Redis");
        }
        status.changed_settings.iter().for_each(|message| {
            tracing::info!(
                event = "redis_setting_changed",
                what = message,
                "changed a setting of Redis"
            )
        });
        status.warnings.iter().for_each(|it| {
            tracing::warn!(event = "redis_warning", what = &**it, "Redis needs attention")
        });
        {
            let old = self.status.borrow();
            status.problems.clone_from(&old.problems);
            status.rescue_files.clone_from(&old.rescue_files);
            status.client_memory.clone_from(&old.client_memory);
            status.keeps_restarting = old.keeps_restarting;
            status.volume.clone_from(&old.volume);
            status.unreachable_problem.clone_from(&old.unreachable_problem);
            status.users_problem.clone_from(&old.users_problem);
            status.refused_logins.clone_from(&old.refused_logins);
            (status.client_counts, status.master_client_counts) =
                (old.client_counts, old.master_client_counts);
        }
        self.status.send_replace(status);
    }

    /// Sets the counters from the latest `INFO`, without waking the receivers.
    pub fn record_info(&self, info: &RedisInfo) {
        let ack_ages =
            info.attached_replicas.iter().filter_map(|it| Some((it.name.clone(), it.ack_age?)));
        self.status.send_if_modified(|status| {
            status.changes_since_save = info.changes_since_save;
            status.syncs = info.syncs.or(status.syncs);
            status.master_silence = info.master_silence;
            status.memory = info.memory;
            status.replica_ack_ages.clear();
            status.replica_ack_ages.extend(ack_ages);
            false
        });
    }

    /// Sets the client counts of the local Redis or of the watched master, without waking the
    /// receivers.
    pub fn set_client_counts(&self, client_counts: Option<RedisClientCounts>, is_local: bool) {
        self.status.send_if_modified(|status| {
            let slot =
                if is_local { &mut status.client_counts } else { &mut status.master_client_counts };
            *slot = client_counts;
            false
        });
    }

    /// Changes the facts of the volume, without waking the receivers.
    pub fn update_volume(&self, change: impl FnOnce(&mut VolumeStatus)) {
        self.update(|status| change(status.volume.get_or_insert_default()));
    }

    /// Sets why other nodes cannot use the local Redis, and logs a new reason.
    pub fn set_unreachable_problem(&self, problem: Option<Problem>) {
        self.status.send_if_modified(|status| {
            let changed = status.unreachable_problem != problem;
            if let (Some(message), true) = (&problem, changed) {
                tracing::warn!(event = "redis_warning", what = %message, "Redis needs attention");
            }
            status.unreachable_problem = problem;
            changed
        });
    }

    /// Records what was wrong with the latest connection to the Redis of another node, if anything.
    /// Only a refused login is kept, because that node reports all other faults itself.
    pub fn record_peer_connection(&self, server: &Endpoint, fault: Option<&UnusableReason>) {
        self.status.send_if_modified(|status| {
            let refused = &mut status.refused_logins;
            refused.remove(&server.to_string());
            if let Some((Code::RedisLogin | Code::RedisTls, reason)) = fault {
                if refused.len() >= MAX_STATUS_ENTRIES {
                    refused.pop_first();
                }
                refused.insert(server.to_string(), reason.clone());
            }
            false
        });
    }

    pub fn users_problem(&self) -> Option<Problem> {
        self.status.borrow().users_problem.clone()
    }

    pub fn set_users_problem(&self, problem: Option<Problem>) {
        self.status.send_modify(|status| status.users_problem = problem);
    }

    /// Sets the current problems, and logs the new ones.
    pub fn set_problems(&self, problems: Vec<Problem>) {
        self.status.send_if_modified(|status| {
            self.log_problems(status, &problems);
            let changed = status.problems != problems;
            status.problems = problems;
            changed
        });
    }

    fn log_problems(&self, status: &LocalRedisStatus, problems: &[Problem]) {
        if problems.is_empty() {
            let warned = !self.logged_as_startup.swap(false, Ordering::Relaxed);
            if warned && !status.problems.is_empty() {
                tracing::info!(event = "redis_recovered", "Redis has recovered");
            }
            return;
        }
        let is_starting =
            status.run_id.is_none() && self.started_at.elapsed() < STARTUP_GRACE_PERIOD;
        let warn_all = self.logged_as_startup.swap(is_starting, Ordering::Relaxed) && !is_starting;
        for problem in problems.iter().filter(|it| warn_all || !status.problems.contains(it)) {
            let message: &str = problem;
            if is_starting {
                tracing::info!(event = "redis_awaited", what = message, "waiting for Redis");
            } else {
                tracing::warn!(event = "redis_problem", what = message, "Redis has a problem");
            }
        }
    }

    /// Adds and logs a warning, unless it exists already.
    pub fn add_warning(&self, problem: Problem) {
        self.status.send_if_modified(|status| {
            let added = push_unique(&mut status.warnings, &problem);
            if added {
                tracing::warn!(event = "redis_warning", what = &*problem, "Redis needs attention");
            }
            added
        });
    }

    pub fn remove_warnings(&self, is_resolved: impl Fn(&Problem) -> bool) {
        self.status.send_if_modified(|status| {
            let old_len = status.warnings.len();
            status.warnings.retain(|problem| !is_resolved(problem));
            status.warnings.len() < old_len
        });
    }

    /// Merges the result of a repeated check of the settings. `old_warnings` are the warnings of
    /// the previous check; those that the new check lacks are removed.
    pub fn record_recheck(&self, old_warnings: &[Problem], current: LocalRedisStatus) {
        self.remove_warnings(|problem| {
            old_warnings.contains(problem) && !current.warnings.contains(problem)
        });
        current.warnings.into_iter().for_each(|problem| self.add_warning(problem));
        current.changed_settings.into_iter().for_each(|text| self.record_setting_change(text));
        self.status.send_modify(|status| {
            status.busy_threshold = current.busy_threshold;
            // Keep the flags that the first check found missing. Their settings are corrected by
            // now, but will be wrong again after a restart of Redis.
            for flag in &current.missing_flags {
                push_unique(&mut status.missing_flags, flag);
            }
        });
    }

    pub fn record_setting_change(&self, text: String) {
        tracing::info!(event = "redis_setting_changed", what = text, "changed a setting of Redis");
        self.status.send_modify(|status| {
            push_unique(&mut status.changed_settings, &text);
        });
    }

    /// Records a rescued copy, which also ends the warning about an earlier failed rescue.
    pub fn record_rescue(&self, file: String) {
        tracing::info!(event = "copy_saved", file, "saved the copy before it is discarded");
        self.status.send_modify(|status| {
            push_unique(&mut status.rescue_files, &file);
        });
        self.remove_warnings(|problem| problem.code == Code::RescueFails);
    }
}

/// Appends an entry unless the list has it, and drops the oldest entry of a full list. Returns
/// whether the entry was added.
fn push_unique<T: Clone + PartialEq>(entries: &mut Vec<T>, entry: &T) -> bool {
    if entries.contains(entry) {
        return false;
    }
    if entries.len() >= MAX_STATUS_ENTRIES {
        entries.remove(0);
    }
    entries.push(entry.clone());
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A full server has a base as large as `maxmemory`, a rescued AOF of twice that size, and the
    /// file of its last full sync.
    #[test]
    fn a_volume_is_full_before_a_rewrite_cannot_fit_and_never_at_the_stated_size() {
        let is_full = |total_bytes: u64, aof_bytes: u64, new_base: u64| {
            let free_bytes = total_bytes - 200 - 100 - aof_bytes - new_base;
            let volume = VolumeStatus { total_bytes, free_bytes, aof_bytes, ..Default::default() };
            VolumeStatus { base_bytes: 100, ..volume }.is_full()
        };
        assert!(is_full(550, 100, 0), "the AOF will double, and then a new base does not fit");
        assert!(!is_full(800, 100, 0) && !is_full(800, 200, 0) && !is_full(800, 200, 100));
    }

    /// The watched master is polled half as often, and each of its ticks is also a tick of the
    /// local Redis.
    #[test]
    fn ticks_are_shared_and_at_most_one_interval_away() {
        let (registry, _status) = StatusRegistry::new();
        let ms = Duration::from_millis;
        for (time, tick, slow_tick) in
            [(0, 200, 400), (1, 200, 400), (199, 200, 400), (201, 400, 400)]
        {
            let at = registry.started_at + ms(time);
            assert_eq!(
                registry.next_tick_after(at, ms(200)),
                registry.started_at + ms(tick),
                "{time}"
            );
            assert_eq!(
                registry.next_tick_after(at, ms(400)),
                registry.started_at + ms(slow_tick),
                "{time}"
            );
        }
        let exactly = registry.started_at + ms(200);
        assert_eq!(
            registry.next_tick_after(exactly, ms(200)),
            exactly + ms(200),
            "a tick is in the future"
        );
    }
}
