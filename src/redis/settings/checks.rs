//! Checks the settings of the local Redis at the first contact after its start. Corrects the
//! settings that can be changed at run time, and lists the flags that its command line lacks.

use std::time::Duration;

use hive_election_api::{RedisRole, RunId, Version};
use hive_status::problem::{Code, Problem};
use secrecy::{ExposeSecret, SecretString};
use tokio::time::Instant;
use zeroize::Zeroizing;

use super::replication_fence::is_stream_user;
use super::{RedisConfigValues, read_settings, set_setting, try_get_setting};
use crate::client::{RedisAccess, RedisConnection, RedisReply, sanitize_text};
use crate::diagnostics::{BootFenceState, LocalRedisStatus};
use crate::info::RedisInfo;
use crate::task_context::{TaskContext, WaitResult};
use crate::timing::{MAX_BOOT_FENCE_UPTIME, SETTINGS_CHECK_INTERVAL};

/// Settings that can be corrected on a running Redis, with their required values.
pub const REQUIRED_SETTINGS: [(&str, &str); 6] = [
    ("replica-read-only", "yes"),
    ("repl-diskless-sync", "yes"),
    ("repl-diskless-sync-delay", "0"),
    ("repl-diskless-load", "disabled"),
    ("repl-backlog-ttl", "0"),
    ("rdb-del-sync-files", "yes"),
];

/// Whether a replica connects to its master over TLS.
pub(super) const TLS_REPLICATION_SETTING: &str = "tls-replication";

/// This setting is `no` when Redis starts, so that clients cannot read an empty replica. It becomes
/// `yes` once the replica has been in sync.
pub(super) const SERVE_STALE_SETTING: &str = "replica-serve-stale-data";

/// The settings of persistence, with the values that turn it off.
const PERSISTENCE_OFF: [(&str, &str); 2] = [("save", ""), ("appendonly", "no")];
/// Values with which Redis loses writes that the hive promises to keep, each with a safe value and
/// its effect. All but the first only matter with a volume.
const UNSAFE_SETTINGS: [(&str, &str, &str, &str); 3] = [
    ("replica-ignore-maxmemory", "no", "yes", "a replica evicts keys that its master keeps"),
    ("appendfsync", "no", "everysec", "Redis leaves it to the kernel when writes reach the disk"),
    (
        "no-appendfsync-on-rewrite",
        "yes",
        "no",
        "`appendfsync` has no effect during a rewrite, a full sync or a backup",
    ),
];
/// The setting for the milliseconds after which a running script makes Redis reply `-BUSY`: its
/// current name, and its name before Redis 7.0.
const BUSY_THRESHOLD_SETTINGS: [&str; 2] = ["busy-reply-threshold", "lua-time-limit"];

/// Settings that may cause a warning, but are not corrected. With a volume, Redis is meant to save.
pub fn inspected_settings(has_volume: bool) -> impl Iterator<Item = &'static str> {
    let persistence =
        PERSISTENCE_OFF.map(|(name, _)| name).into_iter().filter(move |_| !has_volume);
    let count = if has_volume { UNSAFE_SETTINGS.len() } else { 1 };
    let unsafe_settings = UNSAFE_SETTINGS.into_iter().take(count).map(|(name, ..)| name);
    persistence.chain(unsafe_settings).chain([SERVE_STALE_SETTING]).chain(BUSY_THRESHOLD_SETTINGS)
}

/// Before this version, a detached Redis that refuses stale data still answers `PING`. A replica
/// that connects to that Redis then sends `PSYNC`, receives `-MASTERDOWN` and discards its own
/// backlog, after which its data ranks as empty. So on these versions `replica-serve-stale-data` is
/// `yes` from the first contact.
const NO_STALE_PING_SINCE: Version = Version { major: 7, minor: 0, patch: 0 };

/// The log text for a changed `masterauth`. It must contain neither the old nor the new password.
pub(super) const MASTERAUTH_SET_MESSAGE: &str = "masterauth: set";

pub(crate) struct SettingsCheckResult {
    pub status: LocalRedisStatus,
    /// Redis refused `CONFIG SET masterauth`, so it cannot log in to a master.
    pub masterauth_refused: bool,
}

/// Compares the settings with the required ones and corrects the ones with another value. Returns
/// `None` if the connection broke or Redis became busy; the caller then tries again.
pub(crate) async fn check_settings(
    connection: &RedisConnection,
    access: &RedisAccess,
    info: &RedisInfo,
    redis_timeout: Duration,
    has_volume: bool,
) -> Option<SettingsCheckResult> {
    let mut masterauth_refused = false;
    let mut status = LocalRedisStatus {
        run_id: Some(info.replication.run_id),
        version: Some(info.replication.version),
        valkey: info.valkey,
        boot_fence: detect_boot_fence(info),
        changes_since_save: info.changes_since_save,
        syncs: info.syncs,
        memory: info.memory,
        ..LocalRedisStatus::default()
    };
    // If an earlier sidecar has promoted or detached this Redis, its role does not show how it was started.
    if status.boot_fence != BootFenceState::Unknown && has_received_replicaof(connection).await? {
        status.boot_fence = BootFenceState::Unknown;
    }
    if status.boot_fence == BootFenceState::Missing {
        status.missing_flags.push("--replicaof 127.0.0.1 1".to_owned());
    }
    let mut required = REQUIRED_SETTINGS.to_vec();
    if info.replication.version < NO_STALE_PING_SINCE {
        required.push((SERVE_STALE_SETTING, "yes"));
    }
    if access.uses_tls() {
        if info.replication.is_loading_from_sidecar() {
            // An earlier sidecar switched TLS off to send a file. Switch it on before the check, so
            // that it is not reported as a missing flag.
            let _ = set_setting(connection, TLS_REPLICATION_SETTING, "yes").await?;
        }
        required.push((TLS_REPLICATION_SETTING, "yes"));
    }
    let (_, password) = access.replication_password();
    if password.is_some() {
        required.push(("masteruser", access.username().unwrap_or_default()));
    }
    let names: Vec<&str> =
        required.iter().map(|(name, _)| *name).chain(inspected_settings(has_volume)).collect();
    match read_settings(connection, info.replication.version, &names).await? {
        Ok(values) => {
            for required in required {
                correct_setting(connection, &mut status, values.get(required.0), required).await?;
            }
            record_setting_warnings(&mut status, &values, redis_timeout);
        }
        Err(text) => {
            let name = REQUIRED_SETTINGS[0].0;
            status.warnings.push(Problem::new(Code::SettingUnknown, &[&name, &text]));
        }
    }
    if let Some(password) = password {
        match set_masterauth(connection, &password).await? {
            Ok(true) => status.changed_settings.push(MASTERAUTH_SET_MESSAGE.to_owned()),
            Ok(false) => {}
            Err(MasterauthRefused) => masterauth_refused = true,
        }
    }
    Some(SettingsCheckResult { status, masterauth_refused })
}

/// The latest check of the local Redis. While it has warnings the check is repeated, because an
/// operator may have changed the settings or granted the missing permissions. It is also repeated
/// when somebody has made one of the [`UNSAFE_SETTINGS`] on a Redis with a volume.
pub(crate) struct LastSettingsCheck {
    pub run_id: RunId,
    warnings: Vec<Problem>,
    checked_at: Instant,
}

impl LastSettingsCheck {
    pub fn new(run_id: RunId, warnings: &[Problem]) -> LastSettingsCheck {
        LastSettingsCheck { run_id, warnings: warnings.to_vec(), checked_at: Instant::now() }
    }

    /// Checks the settings again if that is due. Returns `false` if the connection task has to end.
    pub async fn repeat_if_due(
        &mut self,
        context: &mut TaskContext,
        info: &RedisInfo,
        redis_timeout: Duration,
    ) -> bool {
        let is_due = (!self.warnings.is_empty() || context.volume.is_some())
            && self.checked_at.elapsed() >= SETTINGS_CHECK_INTERVAL
            && context.pending_order.is_none();
        let Some(connection) = context.connection.clone().filter(|_| is_due) else { return true };
        self.checked_at = Instant::now();
        if self.warnings.is_empty() {
            let names = UNSAFE_SETTINGS.map(|(name, ..)| name);
            let query = read_settings(&connection, info.replication.version, &names);
            match context.await_reply(query).await {
                WaitResult::Done(Some(Ok(values)))
                    if !setting_warnings(&values, redis_timeout).is_empty() => {}
                result => return !matches!(result, WaitResult::Stopped),
            }
        }
        let access = context.connector.access.clone();
        let check =
            check_settings(&connection, &access, info, redis_timeout, context.volume.is_some());
        match context.await_reply(check).await {
            WaitResult::Done(Some(result)) => {
                let checked = LastSettingsCheck::new(self.run_id, &result.status.warnings);
                let previous = std::mem::replace(self, checked);
                context.registry.record_recheck(&previous.warnings, result.status);
                true
            }
            WaitResult::Done(None) | WaitResult::TimedOut | WaitResult::Interrupted => true,
            WaitResult::Stopped => false,
        }
    }
}

/// Adds the warnings and missing flags for the [`inspected_settings`].
fn record_setting_warnings(
    status: &mut LocalRedisStatus,
    values: &RedisConfigValues,
    redis_timeout: Duration,
) {
    let serves_stale =
        values.get(SERVE_STALE_SETTING).is_some_and(|serves_stale| serves_stale != "no");
    let shows_start_flags =
        status.version >= Some(NO_STALE_PING_SINCE) && status.boot_fence != BootFenceState::Unknown;
    if serves_stale && shows_start_flags {
        status.missing_flags.push(format!("--{SERVE_STALE_SETTING} no"));
    }
    status.busy_threshold = parse_busy_threshold(values);
    for (name, problem) in setting_warnings(values, redis_timeout) {
        if let Some((flag, off_value)) = PERSISTENCE_OFF.iter().find(|(flag, _)| *flag == name) {
            let off_value = if off_value.is_empty() { "\"\"" } else { off_value };
            status.missing_flags.push(format!("--{flag} {off_value}"));
        }
        status.warnings.push(problem);
    }
}

fn detect_boot_fence(info: &RedisInfo) -> BootFenceState {
    let just_started = info.uptime.is_some_and(|uptime| uptime <= MAX_BOOT_FENCE_UPTIME);
    match (info.replication.role, just_started) {
        _ if info.replication.is_detached() && just_started => BootFenceState::Present,
        (RedisRole::Master, true) => BootFenceState::Missing,
        _ => BootFenceState::Unknown,
    }
}

/// Whether this process ever received `REPLICAOF`.
async fn has_received_replicaof(connection: &RedisConnection) -> Option<bool> {
    match connection.query(&["INFO", "commandstats"]).await {
        RedisReply::Text(text) => {
            let prefixes = ["cmdstat_replicaof:", "cmdstat_slaveof:"];
            Some(text.lines().any(|line| prefixes.iter().any(|command| line.starts_with(command))))
        }
        RedisReply::Error(_) | RedisReply::Denied(_) => Some(false),
        _ => None,
    }
}

/// Sets a required setting if its value differs, and records the change or the refusal. Returns
/// `None` if Redis does not reply.
async fn correct_setting(
    connection: &RedisConnection,
    status: &mut LocalRedisStatus,
    old: Option<&String>,
    (name, value): (&str, &str),
) -> Option<()> {
    let Some(old) = old else {
        status.warnings.push(Problem::new(Code::SettingUnknown, &[&name, &"it has none"]));
        return Some(());
    };
    if old == value || (name == "masteruser" && is_stream_user(old)) {
        return Some(());
    }
    if name == TLS_REPLICATION_SETTING
        || REQUIRED_SETTINGS.iter().any(|(required, _)| *required == name)
    {
        status.missing_flags.push(format!("--{name} {value}"));
    }
    match set_setting(connection, name, value).await? {
        Ok(()) => {
            status.changed_settings.push(format!("{name}: {} -> {value}", sanitize_text(old)))
        }
        Err(text) => {
            let setting = format!("{name} {value}");
            status.warnings.push(Problem::new(Code::SettingRefused, &[&"Redis", &setting, &text]));
        }
    }
    Some(())
}

/// Redis refused `CONFIG SET masterauth`. Its error is dropped, because it could quote the
/// password.
pub(super) struct MasterauthRefused;

/// Sets `masterauth` if it differs, and returns whether it did. `None` if Redis did not answer.
pub(super) async fn set_masterauth(
    connection: &RedisConnection,
    password: &SecretString,
) -> Option<Result<bool, MasterauthRefused>> {
    let name = "masterauth";
    if let Some(old) = try_get_setting(connection, name).await?
        && Zeroizing::new(old).as_str() == password.expose_secret()
    {
        return Some(Ok(false));
    }
    let result = set_setting(connection, name, password.expose_secret()).await?;
    Some(result.map(|()| true).map_err(|_| MasterauthRefused))
}

/// Warnings about settings that are risky in a hive but the operator's choice, each with the name
/// of the setting or flag to change.
pub fn setting_warnings(
    values: &RedisConfigValues,
    redis_timeout: Duration,
) -> Vec<(&'static str, Problem)> {
    let mut warnings = Vec::new();
    for (name, off_value) in PERSISTENCE_OFF {
        if let Some(value) = values.get(name).filter(|value| *value != off_value) {
            let setting = sanitize_text(&format!("{name} {value}"));
            warnings.push((name, Problem::new(Code::Persistent, &[&setting])));
        }
    }
    for (name, value, safe_value, effect) in UNSAFE_SETTINGS {
        if values.get(name).is_some_and(|it| it == value) {
            let parts: [&dyn std::fmt::Display; 5] = [&name, &value, &effect, &name, &safe_value];
            warnings.push((name, Problem::new(Code::UnsafeSetting, &parts)));
        }
    }
    // With a threshold of 0, Redis never answers `-BUSY` during a script, and stays silent instead.
    if let Some(threshold) = parse_busy_threshold(values)
        && (threshold.is_zero() || threshold + Duration::from_secs(1) > redis_timeout)
    {
        let millis: [&dyn std::fmt::Display; 2] =
            [&threshold.as_millis(), &redis_timeout.as_millis()];
        warnings.push(("redis-timeout", Problem::new(Code::BusyThreshold, &millis)));
    }
    warnings
}

fn parse_busy_threshold(values: &RedisConfigValues) -> Option<Duration> {
    let [name, legacy_name] = BUSY_THRESHOLD_SETTINGS;
    let text = values.get(name).or_else(|| values.get(legacy_name))?;
    text.parse().ok().map(Duration::from_millis)
}
