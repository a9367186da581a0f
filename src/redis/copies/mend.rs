//! Finds the reasons of full resyncs that never complete, and raises the settings that cause them,
//! within limits.

use std::time::Duration;

use hive_election::{Passport, RedisAddr, RunId, Version};
use hive_status::problem::{Code, Problem};
use tokio::time::Instant;

use super::formats::{loads, may_be_too_old, name};
use super::resync::Failure;
use crate::client::{Answer, Link};
use crate::connection::attend::Attended;
use crate::connection::fence::replica_of;
use crate::connection::keeper::{Charge, Keeper};
use crate::info::{Info, Memory};
use crate::probes::contact::contact;
use crate::settings::values::{get_text, set};
use crate::timing::{ANSWER_TIMEOUT, COPY_RESTS_MAX, LOAD_RESTS};

const BUFFER: &str = "client-output-buffer-limit";
const BACKLOG: &str = "repl-backlog-size";
const TIMEOUT: &str = "repl-timeout";

const MIB: u64 = 1 << 20;
/// Minimum and maximum to which the output buffer of a replica is raised.
const BUFFER_RANGE: (u64, u64) = (256 * MIB, 1024 * MIB);
/// The same for the backlog.
const BACKLOG_RANGE: (u64, u64) = (16 * MIB, 256 * MIB);
/// The same for `repl-timeout`, in seconds.
const TIMEOUT_RANGE: (u64, u64) = (120, 600);
/// After this many failed copies in a row, raised settings have not helped.
const HOPELESS: u32 = 6;
/// Before this version, resizing the backlog discards its content.
const BACKLOG_GROWS: Version = Version { major: 7, minor: 0, patch: 0 };

/// The reason, and the changes that were made.
struct Mended {
    problem: Problem,
    changed: Vec<String>,
}

impl Keeper {
    /// Detects full resyncs that never complete, explains them, and raises settings of the local
    /// Redis if that helps.
    pub(crate) async fn watch_resyncs(&mut self, info: &Info) {
        if !matches!(self.charge, Charge::Local(_)) {
            return;
        }
        let failures = self.resync.see(info, Instant::now());
        let settled = self.resync.is_settled();
        self.resting = self.resting.filter(|rest| rest.lasts(&info.passport, settled));
        if !self.resync.troubled() && self.resting.is_none() {
            self.trouble = None;
        }
        if self.resync.ends_again() {
            self.trouble = Some(Problem::new(Code::CopyEnds, &[&"The local Redis"]));
        }
        if let Some((name, away)) = self.resync.returned()
            && let Some(other) = self.ask_other(address(&name)).await
        {
            // Redis reports its uptime in whole seconds.
            let young = |uptime: Duration| uptime + Duration::from_secs(1) < away;
            self.resync.note(&name, other.uptime.is_some_and(young));
        }
        // One at a time, because raised settings apply to all replicas.
        let (Some(failure), Some(link)) =
            (failures.into_iter().max_by_key(|it| it.tries), self.link.clone())
        else {
            return;
        };
        // Larger buffers do not help if the process of the replica ends, or if it cannot load the format.
        if let Some(name) = failure.replica.as_ref().filter(|_| failure.ended) {
            self.trouble = Some(Problem::new(Code::CopyEnds, &[&format!("The replica {name}")]));
            return;
        }
        let at = match &failure.replica {
            Some(name) => address(name),
            None => info.passport.upstream,
        };
        if let Some(other) = self.ask_other(at).await {
            let (replica, master) =
                if failure.replica.is_some() { (&other, info) } else { (info, &other) };
            if !loads(replica, master) || (failure.tries > 0 && may_be_too_old(replica, master)) {
                let names = [name(replica), name(master)];
                self.trouble = Some(Problem::new(Code::CopyFormat, &[&names[0], &names[1]]));
                return self.rest(info, LOAD_RESTS).await;
            }
        }
        if failure.tries == 0 {
            return;
        }
        let before = self.resting.map(|rest| rest.length);
        let pause = pause_after(&failure, before).filter(|_| !info.passport.takes_file());
        let seen = info.clone();
        let mend = async move { mend(&link, &seen, &failure, pause).await };
        if let Attended::Done(mended) = self.await_answer(mend).await {
            mended.changed.into_iter().for_each(|it| self.board.changed(it));
            self.trouble = Some(mended.problem);
        }
        if let Some(pause) = pause {
            self.rest(info, pause).await;
        }
    }

    /// The `INFO` of the other server of a resync, if it answers.
    async fn ask_other(&mut self, at: Option<RedisAddr>) -> Option<Info> {
        let dialer = self.dialer_to(at?, "version");
        let look = async move {
            match contact(dialer).await {
                Ok((_, Answer::Text(text))) => Info::parse(&text).ok(),
                _ => None,
            }
        };
        match self.attend(Instant::now() + ANSWER_TIMEOUT / 2, Box::pin(look)).await {
            Attended::Done(found) => found,
            _ => None,
        }
    }

    /// Detaches a replica for a while, because the copy of its master fails again and again.
    async fn rest(&mut self, info: &Info, length: Duration) {
        let (Some(from), Some(link)) = (info.passport.upstream, self.link.clone()) else {
            return;
        };
        let until = Instant::now() + length;
        self.resting = Some(Rest { run: info.passport.run_id, from, until, length });
        let park = async move { link.ask(&replica_of(RedisAddr::PARKED)).await };
        // If the order gets lost, the next failure repeats it.
        self.await_answer(park).await;
    }

    /// Whether the local Redis may not follow this master yet.
    pub(crate) fn rests_from(&self, master: RedisAddr) -> bool {
        self.resting.is_some_and(|rest| rest.from == master && Instant::now() < rest.until)
    }
}

/// A replica that waits before it copies from its master again: each attempt costs the master a fork.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Rest {
    run: RunId,
    from: RedisAddr,
    until: Instant,
    length: Duration,
}

impl Rest {
    /// Whether the replica has had no copy of that master since. `settled`: a link that is up has lasted.
    fn lasts(&self, it: &Passport, settled: bool) -> bool {
        let waits = it.parked() || it.upstream == Some(self.from);
        self.run == it.run_id && waits && !(it.link_up && settled)
    }
}

/// How long this Redis waits before its next attempt to copy from its master. `before`: its last pause.
fn pause_after(failure: &Failure, before: Option<Duration>) -> Option<Duration> {
    match before {
        _ if failure.replica.is_some() => None,
        Some(before) => Some((before * 2).min(COPY_RESTS_MAX)),
        None => (failure.tries >= HOPELESS).then_some(LOAD_RESTS),
    }
}

/// The address of a replica as its master names it.
fn address(name: &str) -> Option<RedisAddr> {
    let (ip, port) = name.rsplit_once(':')?;
    Some(RedisAddr::new(ip.parse().ok()?, port.parse().ok()?))
}

/// The settings that can end a copy.
struct Settings {
    timeout: Option<u64>,
    buffer: Option<Limit>,
    backlog: Option<u64>,
}

/// A larger value of a setting.
struct Change {
    name: &'static str,
    value: String,
    /// The name with the old and the new value.
    text: String,
}

/// Explains a failure, and raises what may have caused it. `pause`: the next attempt waits that long.
async fn mend(link: &Link, info: &Info, failure: &Failure, pause: Option<Duration>) -> Mended {
    let settings = Settings {
        timeout: number(link, TIMEOUT).await,
        buffer: buffer_limit(link).await,
        backlog: number(link, BACKLOG).await,
    };
    let (causes, changes) = judge(&settings, info, failure);
    let mut changed = Vec::new();
    for Change { name, value, text } in changes {
        if set(link, name, &value).await == Some(Ok(())) {
            changed.push(text);
        }
    }
    let who = match &failure.replica {
        Some(replica) => format!("The replica {replica}"),
        None => "The local Redis".to_owned(),
    };
    let next = pause.map(|pause| format!(" (next attempt after {} min)", pause.as_secs() / 60));
    let parts: [&dyn std::fmt::Display; 4] =
        [&who, &failure.tries, &next.unwrap_or_default(), &causes.join(", or ")];
    Mended { problem: Problem::new(Code::ResyncFails, &parts), changed }
}

/// The possible causes of a failure, and the settings to raise.
fn judge(settings: &Settings, info: &Info, failure: &Failure) -> (Vec<String>, Vec<Change>) {
    // A replica that fails for a reason of its own must not take the memory that this server needs for its data.
    let Memory { used, max, .. } = info.memory;
    let half = |bytes: u64| if max > 0 { bytes / 2 } else { u64::MAX };
    let (mut causes, mut changes) = (Vec::new(), Vec::new());
    if let Some(timeout) = settings.timeout.filter(|it| may_be_late(failure.silent, *it)) {
        causes.push(format!("{TIMEOUT} ({timeout} s) is too short"));
        changes.extend(raised(TIMEOUT, timeout, TIMEOUT_RANGE));
    }
    if failure.replica.is_some() {
        if let Some(limit) = settings.buffer.filter(|it| it.hard > 0 || it.soft > 0) {
            causes.push(format!("{BUFFER} replica ({limit}) is too small"));
            // Output buffers do not count towards `maxmemory`, but take the memory that is left for copies.
            changes.extend(raised_buffer(limit, half(max)));
        }
        if let Some(backlog) = settings.backlog {
            causes.push(format!("{BACKLOG} ({backlog}) is too small"));
            if failure.tries > 2 && info.passport.version >= BACKLOG_GROWS {
                let (least, most) = BACKLOG_RANGE;
                // Counts towards `maxmemory` as soon as it is filled.
                let range = (least, most.min(half(max.saturating_sub(used))));
                changes.extend(raised(BACKLOG, backlog, range));
            }
        }
    } else {
        causes.push(format!("its master's {BUFFER} replica or {BACKLOG} is too small"));
    }
    if max > 0 && used / 4 >= max / 5 {
        causes.push(format!("memory is short ({used} of {max} bytes are in use)"));
    }
    (causes, changes)
}

/// Whether an attempt may have ended because nothing arrived for `timeout` seconds.
fn may_be_late(silent: Duration, timeout: u64) -> bool {
    timeout > 0 && silent.as_secs().saturating_mul(5) >= timeout.saturating_mul(4)
}

async fn number(link: &Link, name: &str) -> Option<u64> {
    get_text(link, name).await?.parse().ok()
}

/// Doubles a setting within these limits, of which the upper one counts more. It is never lowered.
fn raised(name: &'static str, old: u64, (least, most): (u64, u64)) -> Option<Change> {
    let new = old.saturating_mul(2).max(least).min(most);
    let text = format!("{name}: {old} -> {new}");
    (new > old).then(|| Change { name, value: new.to_string(), text })
}

/// Limits of a replica's output buffer, in bytes and seconds; 0 is no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Limit {
    hard: u64,
    soft: u64,
    seconds: u64,
}

impl std::fmt::Display for Limit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {} {}", self.hard, self.soft, self.seconds)
    }
}

impl Limit {
    /// Parses `normal 0 0 0 slave 268435456 67108864 60 pubsub …`.
    fn parse(text: &str) -> Option<Limit> {
        let words: Vec<&str> = text.split_whitespace().collect();
        let limits =
            words.chunks_exact(4).find(|it| matches!(it.first(), Some(&"slave" | &"replica")))?;
        let number = |at: usize| limits.get(at)?.parse().ok();
        Some(Limit { hard: number(1)?, soft: number(2)?, seconds: number(3)? })
    }

    /// Doubles the sizes, to at most `room` bytes. They are never lowered.
    fn raised(self, room: u64) -> Limit {
        let (least, most) = BUFFER_RANGE;
        let double = |old: u64| old.saturating_mul(2).clamp(least, most).min(room);
        let raise = |old: u64| if old == 0 { 0 } else { double(old).max(old) };
        let hard = raise(self.hard);
        let soft = if self.soft == 0 { 0 } else { raise(self.soft).max(hard.min(room)) };
        Limit { hard, soft, seconds: self.seconds.max(60) }
    }
}

async fn buffer_limit(link: &Link) -> Option<Limit> {
    Limit::parse(&get_text(link, BUFFER).await?)
}

fn raised_buffer(old: Limit, room: u64) -> Option<Change> {
    let new = old.raised(room);
    let text = format!("{BUFFER} replica: {old} -> {new}");
    (new != old).then(|| Change { name: BUFFER, value: format!("replica {new}"), text })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffers_are_raised_within_bounds_and_never_lowered() {
        let text = "normal 0 0 0 slave 1048576 1048576 1 pubsub 33554432 8388608 60";
        let limit = Limit::parse(text).expect("it is there");
        assert_eq!(limit.to_string(), "1048576 1048576 1");
        let raised = limit.raised(u64::MAX);
        assert_eq!(raised.to_string(), "268435456 268435456 60");
        let most = (0..3).fold(raised, |limit, _| limit.raised(u64::MAX));
        assert_eq!(most.to_string(), "1073741824 1073741824 60");
        assert_eq!(raised.raised(300 << 20).to_string(), "314572800 314572800 60");
        assert_eq!(raised.raised(1 << 20), raised);
        let usual = Limit { hard: 256 << 20, soft: 64 << 20, seconds: 60 };
        assert_eq!(usual.raised(64 << 20), usual);
        let large = Limit { hard: 5 << 30, soft: 0, seconds: 90 };
        assert_eq!(large.raised(u64::MAX), large);
        assert_eq!(Limit::parse("replica 1 2"), None);
        assert_eq!(Limit::parse("normal 1 2 3 replica x 2 3"), None);
    }

    fn failure(replica: bool, tries: u32, seconds: u64) -> Failure {
        let replica = replica.then(|| "10.0.0.2:6379".to_owned());
        Failure { replica, tries, silent: Duration::from_secs(seconds), ended: false }
    }

    /// Redis disconnects a replica whose buffer is full after a minute too.
    #[test]
    fn a_long_attempt_raises_the_buffer_as_well_as_the_timeout() {
        let info = Info::parse(include_str!("../../../tests/corpus/info/redis-8-2-master"));
        let info = info.expect("a master");
        let buffer = Some(Limit { hard: 256 << 20, soft: 64 << 20, seconds: 60 });
        let settings = Settings { timeout: Some(60), buffer, backlog: Some(1 << 20) };
        let names = |seconds| -> Vec<&str> {
            let (causes, changes) = judge(&settings, &info, &failure(true, 2, seconds));
            assert_eq!(causes.len(), changes.len() + 1, "the backlog is raised later: {causes:?}");
            changes.iter().map(|change| change.name).collect()
        };
        assert_eq!(names(20), [BUFFER]);
        assert_eq!(names(103), [TIMEOUT, BUFFER]);
    }

    #[test]
    fn a_replica_rests_longer_and_longer_when_its_copies_fail() {
        let minutes = |count: u64| Some(Duration::from_secs(60 * count));
        assert_eq!(pause_after(&failure(false, HOPELESS - 1, 20), None), None);
        assert_eq!(pause_after(&failure(true, HOPELESS, 20), None), None, "it is the master");
        let mut pause = None;
        for expected in [1, 2, 2] {
            pause = pause_after(&failure(false, HOPELESS, 20), pause);
            assert_eq!(pause, minutes(expected));
        }
    }
}
