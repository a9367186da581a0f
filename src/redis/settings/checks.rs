//! Checks the settings of a Redis on the first contact after its start: corrects what can be
//! corrected at run time, and lists the flags that are missing.

use std::time::Duration;

use hive_election::{RedisRole, Version};
use hive_status::problem::{Code, Problem};
use secrecy::{ExposeSecret, SecretString};
use zeroize::Zeroizing;

use super::values::{Values, read, set, text_of};
use crate::client::{Access, Answer, Link, short};
use crate::facts::{BootFence, Facts};
use crate::info::Info;
use crate::timing::JUST_STARTED;

/// Settings that can be corrected on a running Redis, with their required values.
pub const LIVE: [(&str, &str); 6] = [
    ("replica-read-only", "yes"),
    ("repl-diskless-sync", "yes"),
    ("repl-diskless-sync-delay", "0"),
    ("repl-diskless-load", "disabled"),
    ("repl-backlog-ttl", "0"),
    ("rdb-del-sync-files", "yes"),
];

/// Whether replicas dial their master over TLS.
pub(super) const TLS_REPLICATION: &str = "tls-replication";

/// `replica-serve-stale-data`, which is `no` at the start and `yes` once the copy was current.
pub(crate) const STALE: &str = "replica-serve-stale-data";

/// Persistence, with the values that turn it off.
const PERSISTENCE: [(&str, &str); 2] = [("save", ""), ("appendonly", "no")];
/// The setting after which a script makes Redis answer `-BUSY`, in milliseconds, and its name before 7.0.
const BUSY_THRESHOLD: [&str; 2] = ["busy-reply-threshold", "lua-time-limit"];
/// Settings that are judged and not corrected.
pub const READ: [&str; 5] =
    [STALE, PERSISTENCE[0].0, PERSISTENCE[1].0, BUSY_THRESHOLD[0], BUSY_THRESHOLD[1]];

/// Before this version a fenced Redis that refuses stale data still answers `PING`. A replica that
/// connects to it then sends `PSYNC`, receives `-MASTERDOWN` and discards its own backlog, after
/// which its copy looks like an empty one. For these versions the setting is `yes` from the first
/// contact.
const NO_STALE_PING: Version = Version { major: 7, minor: 0, patch: 0 };

/// The result of the first contact.
pub(crate) struct Met {
    pub facts: Facts,
    /// It refused the password that replicas use for their master.
    pub locked_out: bool,
}

/// Compares the settings with the required ones and corrects the ones with another value. Returns `None` if
/// the connection broke or Redis became busy; the caller then tries again.
pub(crate) async fn first_contact(
    link: &Link,
    access: &Access,
    info: &Info,
    redis_timeout: Duration,
) -> Option<Met> {
    let mut locked_out = false;
    let mut facts = Facts {
        run_id: Some(info.passport.run_id),
        version: Some(info.passport.version),
        valkey: info.valkey,
        boot_fence: boot_fence(info),
        changes: info.changes,
        syncs: info.syncs,
        memory: info.memory,
        ..Facts::default()
    };
    // An earlier sidecar may have promoted it, so its role does not show how it was started.
    if facts.boot_fence == BootFence::Missing && was_ordered(link).await? {
        facts.boot_fence = BootFence::Unknown;
    }
    if facts.boot_fence == BootFence::Missing {
        facts.missing_flags.push("--replicaof 127.0.0.1 1".to_owned());
    }
    let mut wanted = LIVE.to_vec();
    if info.passport.version < NO_STALE_PING {
        wanted.push((STALE, "yes"));
    }
    if access.uses_tls() {
        if info.passport.takes_file() {
            // An earlier sidecar switched it off, and not the command line of Redis.
            let _ = set(link, TLS_REPLICATION, "yes").await?;
        }
        wanted.push((TLS_REPLICATION, "yes"));
    }
    let (_, password) = access.replication();
    if password.is_some() {
        wanted.push(("masteruser", access.username().unwrap_or_default()));
    }
    let names: Vec<&str> = wanted.iter().map(|(name, _)| *name).chain(READ).collect();
    match read(link, info.passport.version, &names).await? {
        Ok(values) => {
            for wanted in wanted {
                correct(link, &mut facts, values.get(wanted.0), wanted).await?;
            }
            judge(&mut facts, &values, redis_timeout);
        }
        Err(text) => {
            let name = LIVE[0].0;
            facts.warnings.push(Problem::new(Code::SettingUnknown, &[&name, &text]));
        }
    }
    if let Some(password) = password {
        match set_masterauth(link, &password).await? {
            Ok(true) => facts.changed.push(MASTERAUTH_SET.to_owned()),
            Ok(false) => {}
            Err(Refused) => locked_out = true,
        }
    }
    Some(Met { facts, locked_out })
}

/// Adds what is not corrected.
fn judge(facts: &mut Facts, values: &Values, redis_timeout: Duration) {
    let stale = values.get(STALE).is_some_and(|stale| stale != "no");
    let shown = facts.version >= Some(NO_STALE_PING) && facts.boot_fence != BootFence::Unknown;
    if stale && shown {
        facts.missing_flags.push(format!("--{STALE} no"));
    }
    facts.busy_threshold = busy_threshold(values);
    for (name, problem) in oddities(values, redis_timeout) {
        if let Some((flag, usual)) = PERSISTENCE.iter().find(|(flag, _)| *flag == name) {
            facts.persistent = true;
            let usual = if usual.is_empty() { "\"\"" } else { usual };
            facts.missing_flags.push(format!("--{flag} {usual}"));
        }
        facts.warnings.push(problem);
    }
}

fn boot_fence(info: &Info) -> BootFence {
    let fresh = info.uptime.is_some_and(|uptime| uptime <= JUST_STARTED);
    match (info.passport.role, fresh) {
        _ if info.passport.parked() && fresh => BootFence::Present,
        (RedisRole::Master, true) => BootFence::Missing,
        _ => BootFence::Unknown,
    }
}

/// Whether this process ever received `REPLICAOF`.
async fn was_ordered(link: &Link) -> Option<bool> {
    match link.ask(&["INFO", "commandstats"]).await {
        Answer::Text(text) => {
            let ordered = ["cmdstat_replicaof:", "cmdstat_slaveof:"];
            Some(text.lines().any(|line| ordered.iter().any(|command| line.starts_with(command))))
        }
        Answer::Error(_) | Answer::Denied(_) => Some(false),
        _ => None,
    }
}

/// Sets a setting that differs.
async fn correct(
    link: &Link,
    facts: &mut Facts,
    old: Option<&String>,
    (name, value): (&str, &str),
) -> Option<()> {
    let Some(old) = old else {
        facts.warnings.push(Problem::new(Code::SettingUnknown, &[&name, &"it has none"]));
        return Some(());
    };
    if old == value {
        return Some(());
    }
    if name == TLS_REPLICATION || LIVE.iter().any(|(live, _)| *live == name) {
        facts.missing_flags.push(format!("--{name} {value}"));
    }
    match set(link, name, value).await? {
        Ok(()) => facts.changed.push(format!("{name}: {} -> {value}", short(old))),
        Err(text) => {
            let what = format!("{name} {value}");
            facts.warnings.push(Problem::new(Code::SettingRefused, &[&"Redis", &what, &text]));
        }
    }
    Some(())
}

/// The text about a changed password, which contains neither the old nor the new one.
pub(crate) const MASTERAUTH_SET: &str = "masterauth: set";

/// Redis refused the value. Its error could quote the arguments, so it is not repeated.
pub(crate) struct Refused;

/// Sets `masterauth` if it differs, and returns whether it did. `None` if Redis did not answer.
pub(crate) async fn set_masterauth(
    link: &Link,
    password: &SecretString,
) -> Option<Result<bool, Refused>> {
    let name = "masterauth";
    if let Some(old) = text_of(link, name).await?
        && Zeroizing::new(old).as_str() == password.expose_secret()
    {
        return Some(Ok(false));
    }
    let set = set(link, name, password.expose_secret()).await?;
    Some(set.map(|()| true).map_err(|_| Refused))
}

/// Settings that are the operator's choice and unusual, each with the flag to change.
pub fn oddities(values: &Values, redis_timeout: Duration) -> Vec<(&'static str, Problem)> {
    let mut found = Vec::new();
    for (name, usual) in PERSISTENCE {
        if let Some(value) = values.get(name).filter(|value| *value != usual) {
            let how = short(&format!("{name} {value}"));
            found.push((name, Problem::new(Code::Persistent, &[&how])));
        }
    }
    // With 0, Redis never answers `-BUSY` during a script.
    if let Some(threshold) = busy_threshold(values)
        && (threshold.is_zero() || threshold + Duration::from_secs(1) > redis_timeout)
    {
        let spans: [&dyn std::fmt::Display; 2] =
            [&threshold.as_millis(), &redis_timeout.as_millis()];
        found.push(("redis-timeout", Problem::new(Code::BusyThreshold, &spans)));
    }
    found
}

fn busy_threshold(values: &Values) -> Option<Duration> {
    let [name, older] = BUSY_THRESHOLD;
    let text = values.get(name).or_else(|| values.get(older))?;
    text.parse().ok().map(Duration::from_millis)
}
