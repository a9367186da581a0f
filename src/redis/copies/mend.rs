//! Finds the reasons of full resyncs that never complete, and raises the settings that cause them,
//! within limits.

use std::time::Duration;

use hive_election::{RedisAddr, ReplicationInfo, RunId, Version};
use hive_status::problem::{Code, Problem};
use tokio::time::Instant;

use super::formats::{can_load_from, may_be_too_old, server_label};
use super::resync::ResyncFailure;
use crate::client::{RedisConnection, RedisReply};
use crate::connection::attend::WaitResult;
use crate::connection::fence::replicaof_command;
use crate::connection::keeper::{ConnectionTask, TaskTarget};
use crate::info::{MemoryInfo, RedisInfo};
use crate::probes::contact::connect_and_query_info;
use crate::settings::values::{get_setting, set_setting};
use crate::timing::{MAX_RESYNC_BACKOFF, MIN_RESYNC_BACKOFF, REPLY_TIMEOUT};

const BUFFER_SETTING: &str = "client-output-buffer-limit";
const BACKLOG_SETTING: &str = "repl-backlog-size";
const TIMEOUT_SETTING: &str = "repl-timeout";

const MIB: u64 = 1 << 20;
/// Minimum and maximum to which the output buffer of a replica is raised.
const BUFFER_RANGE: (u64, u64) = (256 * MIB, 1024 * MIB);
/// The same for the backlog.
const BACKLOG_RANGE: (u64, u64) = (16 * MIB, 256 * MIB);
/// The same for `repl-timeout`, in seconds.
const TIMEOUT_RANGE: (u64, u64) = (120, 600);
/// After this many failed copies in a row, raised settings have not helped.
const ATTEMPTS_BEFORE_BACKOFF: u32 = 6;
/// Before this version, resizing the backlog discards its content.
const BACKLOG_RESIZE_SINCE: Version = Version { major: 7, minor: 0, patch: 0 };

/// The reason, and the changes that were made.
struct TuningResult {
    problem: Problem,
    changed: Vec<String>,
}

impl ConnectionTask {
    /// Detects full resyncs that never complete, explains them, and raises settings of the local
    /// Redis if that helps.
    pub(crate) async fn check_resyncs(&mut self, info: &RedisInfo) {
        if !matches!(self.target, TaskTarget::Local(_)) {
            return;
        }
        let failures = self.resync_tracker.observe(info, Instant::now());
        let is_stable = self.resync_tracker.is_stable();
        self.resync_backoff = self
            .resync_backoff
            .filter(|backoff| backoff.still_applies(&info.replication, is_stable));
        if !self.resync_tracker.has_repeated_failures() && self.resync_backoff.is_none() {
            self.resync_problem = None;
        }
        if self.resync_tracker.is_crash_looping() {
            self.resync_problem = Some(Problem::new(Code::CopyEnds, &[&"The local Redis"]));
        }
        if let Some((name, absence)) = self.resync_tracker.take_returned_replica()
            && let Some(remote) = self.query_remote_info(parse_replica_addr(&name)).await
        {
            // Redis reports its uptime in whole seconds.
            let restarted = |uptime: Duration| uptime + Duration::from_secs(1) < absence;
            self.resync_tracker.record_restart(&name, remote.uptime.is_some_and(restarted));
        }
        // One at a time, because raised settings apply to all replicas.
        let (Some(failure), Some(connection)) =
            (failures.into_iter().max_by_key(|it| it.attempts), self.connection.clone())
        else {
            return;
        };
        // Larger buffers do not help if the process of the replica ends, or if it cannot load the format.
        if let Some(name) = failure.replica.as_ref().filter(|_| failure.restarted) {
            self.resync_problem =
                Some(Problem::new(Code::CopyEnds, &[&format!("The replica {name}")]));
            return;
        }
        let addr = match &failure.replica {
            Some(name) => parse_replica_addr(name),
            None => info.replication.upstream,
        };
        if let Some(remote) = self.query_remote_info(addr).await {
            let (replica, master) =
                if failure.replica.is_some() { (&remote, info) } else { (info, &remote) };
            if !can_load_from(replica, master)
                || (failure.attempts > 0 && may_be_too_old(replica, master))
            {
                let names = [server_label(replica), server_label(master)];
                self.resync_problem = Some(Problem::new(Code::CopyFormat, &[&names[0], &names[1]]));
                return self.start_backoff(info, MIN_RESYNC_BACKOFF).await;
            }
        }
        if failure.attempts == 0 {
            return;
        }
        let last_backoff = self.resync_backoff.map(|backoff| backoff.duration);
        let delay = next_backoff(&failure, last_backoff)
            .filter(|_| !info.replication.is_loading_from_sidecar());
        let local_info = info.clone();
        let tune =
            async move { tune_resync_settings(&connection, &local_info, &failure, delay).await };
        if let WaitResult::Done(tuning) = self.await_reply(tune).await {
            tuning.changed.into_iter().for_each(|it| self.registry.record_setting_change(it));
            self.resync_problem = Some(tuning.problem);
        }
        if let Some(delay) = delay {
            self.start_backoff(info, delay).await;
        }
    }

    /// The `INFO` of the other server of a resync, if it answers.
    async fn query_remote_info(&mut self, addr: Option<RedisAddr>) -> Option<RedisInfo> {
        let connector = self.connector_to(addr?, "version");
        let query = async move {
            match connect_and_query_info(connector).await {
                Ok((_, RedisReply::Text(text))) => RedisInfo::parse(&text).ok(),
                _ => None,
            }
        };
        match self.wait_until(Instant::now() + REPLY_TIMEOUT / 2, Box::pin(query)).await {
            WaitResult::Done(info) => info,
            _ => None,
        }
    }

    /// Detaches a replica for a while, because the copy of its master fails again and again.
    async fn start_backoff(&mut self, info: &RedisInfo, duration: Duration) {
        let (Some(master), Some(connection)) = (info.replication.upstream, self.connection.clone())
        else {
            return;
        };
        let until = Instant::now() + duration;
        self.resync_backoff =
            Some(ResyncBackoff { run_id: info.replication.run_id, master, until, duration });
        let detach = async move { connection.query(&replicaof_command(RedisAddr::DETACHED)).await };
        // If the order gets lost, the next failure repeats it.
        self.await_reply(detach).await;
    }

    /// Whether the local Redis may not follow this master yet.
    pub(crate) fn is_backing_off_from(&self, master: RedisAddr) -> bool {
        self.resync_backoff
            .is_some_and(|backoff| backoff.master == master && Instant::now() < backoff.until)
    }
}

/// A replica that waits before it copies from its master again: each attempt costs the master a fork.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ResyncBackoff {
    run_id: RunId,
    master: RedisAddr,
    until: Instant,
    duration: Duration,
}

impl ResyncBackoff {
    /// Whether the replica has had no copy of that master since. `settled`: a link that is up has lasted.
    fn still_applies(&self, replication: &ReplicationInfo, is_stable: bool) -> bool {
        let is_waiting = replication.is_detached() || replication.upstream == Some(self.master);
        self.run_id == replication.run_id && is_waiting && !(replication.link_up && is_stable)
    }
}

/// How long this Redis waits before its next attempt to copy from its master. `before`: its last pause.
fn next_backoff(failure: &ResyncFailure, last_backoff: Option<Duration>) -> Option<Duration> {
    match last_backoff {
        _ if failure.replica.is_some() => None,
        Some(last_backoff) => Some((last_backoff * 2).min(MAX_RESYNC_BACKOFF)),
        None => (failure.attempts >= ATTEMPTS_BEFORE_BACKOFF).then_some(MIN_RESYNC_BACKOFF),
    }
}

/// The address of a replica as its master names it.
fn parse_replica_addr(name: &str) -> Option<RedisAddr> {
    let (ip, port) = name.rsplit_once(':')?;
    Some(RedisAddr::new(ip.parse().ok()?, port.parse().ok()?))
}

/// The settings that can end a copy.
struct ResyncSettings {
    timeout: Option<u64>,
    buffer: Option<OutputBufferLimit>,
    backlog: Option<u64>,
}

/// A larger value of a setting.
struct SettingChange {
    name: &'static str,
    value: String,
    /// The name with the old and the new value.
    description: String,
}

/// Explains a failure, and raises what may have caused it. `pause`: the next attempt waits that long.
async fn tune_resync_settings(
    connection: &RedisConnection,
    info: &RedisInfo,
    failure: &ResyncFailure,
    delay: Option<Duration>,
) -> TuningResult {
    let settings = ResyncSettings {
        timeout: get_numeric_setting(connection, TIMEOUT_SETTING).await,
        buffer: get_buffer_limit(connection).await,
        backlog: get_numeric_setting(connection, BACKLOG_SETTING).await,
    };
    let (causes, changes) = diagnose_resync(&settings, info, failure);
    let mut changed = Vec::new();
    for SettingChange { name, value, description } in changes {
        if set_setting(connection, name, &value).await == Some(Ok(())) {
            changed.push(description);
        }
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
    // A replica that fails for a reason of its own must not take the memory that this server needs for its data.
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
            // Output buffers do not count towards `maxmemory`, but take the memory that is left for copies.
            changes.extend(raise_buffer_limit(limit, half(max)));
        }
        if let Some(backlog) = settings.backlog {
            causes.push(format!("{BACKLOG_SETTING} ({backlog}) is too small"));
            if failure.attempts > 2 && info.replication.version >= BACKLOG_RESIZE_SINCE {
                let (min_backlog, max_backlog) = BACKLOG_RANGE;
                // Counts towards `maxmemory` as soon as it is filled.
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

/// Doubles a setting within these limits, of which the upper one counts more. It is never lowered.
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

    /// Doubles the sizes, to at most `room` bytes. They are never lowered.
    fn raised(self, max_bytes: u64) -> OutputBufferLimit {
        let (min, max) = BUFFER_RANGE;
        let double = |old: u64| old.saturating_mul(2).clamp(min, max).min(max_bytes);
        let raise = |old: u64| if old == 0 { 0 } else { double(old).max(old) };
        let hard = raise(self.hard);
        let soft = if self.soft == 0 { 0 } else { raise(self.soft).max(hard.min(max_bytes)) };
        OutputBufferLimit { hard, soft, soft_seconds: self.soft_seconds.max(60) }
    }
}

async fn get_buffer_limit(connection: &RedisConnection) -> Option<OutputBufferLimit> {
    OutputBufferLimit::parse(&get_setting(connection, BUFFER_SETTING).await?)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffers_are_raised_within_bounds_and_never_lowered() {
        let text = "normal 0 0 0 slave 1048576 1048576 1 pubsub 33554432 8388608 60";
        let limit = OutputBufferLimit::parse(text).expect("it is there");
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

    /// Redis disconnects a replica whose buffer is full after a minute too.
    #[test]
    fn a_long_attempt_raises_the_buffer_as_well_as_the_timeout() {
        let info = RedisInfo::parse(include_str!("../../../tests/corpus/info/redis-8-2-master"));
        let info = info.expect("a master");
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
            "it is the master"
        );
        let mut delay = None;
        for expected in [1, 2, 2] {
            delay = next_backoff(&failure(false, ATTEMPTS_BEFORE_BACKOFF, 20), delay);
            assert_eq!(delay, minutes(expected));
        }
    }
}
