//! Detects full resyncs that start again and again without completing, as the replica or as the
//! master. It uses only the time that it receives, and does no I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use hive_election::{Passport, RedisAddr, RedisRole, RunId};
use tokio::time::Instant;

use crate::info::{Attached, Info};
use crate::timing::{LINK_EXPECTED, REPLICA_FORGOTTEN, RESYNC_SETTLED};

/// Maximum number of replicas that are followed.
const REPLICAS: usize = 64;
/// Number of failed attempts that are reported as a problem.
const TRIES: u32 = 2;

/// A repeated failed attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Failure {
    /// The replica as its master names it; `None`: this Redis is the replica.
    pub replica: Option<String>,
    /// Number of failed attempts; 0: the link is down and no attempt was seen, because the transfer
    /// of a small copy takes less time than passes between two `INFO`s.
    pub tries: u32,
    /// How long nothing had arrived when the last one ended. A master does not see that: then this is the whole duration.
    pub silent: Duration,
    /// The replica is known to have ended after an earlier one, and was started again.
    pub ended: bool,
}

/// The attempts that have not succeeded permanently.
#[derive(Default)]
pub(crate) struct Resync {
    run: Option<RunId>,
    /// This run had a copy.
    had_copy: bool,
    /// How many runs in a row have ended before they had one.
    ended: u32,
    own: Own,
    /// How many full copies it had begun to send, as a master.
    sent: Option<u64>,
    replicas: BTreeMap<String, Replica>,
}

impl Resync {
    /// Processes an `INFO`. Returns the attempts that it shows as failed.
    pub fn see(&mut self, info: &Info, now: Instant) -> Vec<Failure> {
        if self.run != Some(info.passport.run_id) {
            let ended = self.ended + u32::from(!self.had_copy && self.own.waits_for_copy());
            *self = Resync { run: Some(info.passport.run_id), ended, ..Resync::default() };
        }
        if info.passport.link_up || info.passport.role == RedisRole::Master {
            (self.had_copy, self.ended) = (true, 0);
        }
        match info.passport.role {
            RedisRole::Replica => {
                self.replicas.clear();
                self.own.see(info, now).into_iter().collect()
            }
            RedisRole::Master => {
                self.own = Own::default();
                let sent = info.syncs.map(|syncs| syncs.full);
                let copies = std::mem::replace(&mut self.sent, sent) != sent || sent.is_none();
                self.see_replicas(&info.attached, copies, now)
            }
        }
    }

    /// Whether the local Redis ends each time it receives a copy.
    pub fn ends_again(&self) -> bool {
        self.ended >= TRIES
    }

    /// Whether the local Redis, as a replica, has had a link for long enough after its last copy.
    pub fn is_settled(&self) -> bool {
        self.own.syncing.is_none() && self.own.up.is_none() && self.own.down.is_none()
    }

    /// Whether there were several failures without a permanent success.
    pub fn troubled(&self) -> bool {
        self.ends_again()
            || self.own.failed >= TRIES
            || self.replicas.values().any(|it| it.failed >= TRIES)
    }

    /// A replica that asks for a copy again after a failed attempt, with the time since then.
    pub fn returned(&mut self) -> Option<(String, Duration)> {
        self.replicas.iter_mut().find_map(|(name, replica)| {
            let away = replica.returned.take()?;
            Some((name.clone(), away))
        })
    }

    /// Whether this replica has ended since its last attempt, and was started again.
    pub fn note(&mut self, name: &str, ended: bool) {
        if let Some(replica) = self.replicas.get_mut(name) {
            replica.ended = ended;
        }
    }

    /// `copies`: a full copy may have begun since the last `INFO`.
    fn see_replicas(&mut self, attached: &[Attached], copies: bool, now: Instant) -> Vec<Failure> {
        let mut failures = Vec::new();
        self.replicas.retain(|name, replica| {
            let seen = attached.iter().filter(|it| it.name == *name);
            // If several replicas have the same name, the replica furthest behind counts.
            let syncs = copies || matches!(replica.phase, Phase::Syncing { .. });
            let state = seen.map(|it| it.state(syncs)).min();
            if let Some(silent) = replica.see(state, now)
                && replica.failed >= TRIES
            {
                let (tries, ended) = (replica.failed, replica.ended);
                failures.push(Failure { replica: Some(name.clone()), tries, silent, ended });
            }
            !replica.forgotten(now)
        });
        for new in attached.iter().filter(|it| it.state(copies) != State::Fed) {
            if self.replicas.len() < REPLICAS && !self.replicas.contains_key(&new.name) {
                let phase = Phase::Syncing { since: now, state: new.state(copies) };
                let replica = Replica { failed: 0, phase, returned: None, ended: false };
                self.replicas.insert(new.name.clone(), replica);
            }
        }
        failures
    }
}

/// The state of a replica, worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum State {
    /// The copy is being created or sent.
    Copied,
    /// The copy was sent, and the replica has not confirmed it yet.
    Loading,
    /// The replica acknowledges the stream.
    Fed,
}

impl Attached {
    /// `syncs`: it may have got a full copy. One that continues its stream has acknowledged nothing either, for up to a second.
    fn state(&self, syncs: bool) -> State {
        match (self.online, self.acknowledged) {
            (false, _) => State::Copied,
            (true, 0) if syncs => State::Loading,
            (true, _) => State::Fed,
        }
    }
}

/// A replica, as its master sees it.
struct Replica {
    failed: u32,
    phase: Phase,
    /// It has just returned after this time.
    returned: Option<Duration>,
    /// It has ended in the meantime.
    ended: bool,
}

enum Phase {
    Syncing { since: Instant, state: State },
    Fed { since: Instant },
    Away { since: Instant, counted: bool },
}

impl Replica {
    /// Returns the duration of an attempt that has failed.
    fn see(&mut self, seen: Option<State>, now: Instant) -> Option<Duration> {
        let (failed, next) = match (&self.phase, seen) {
            (Phase::Syncing { since, .. }, None) => {
                (Some(now - *since), Phase::Away { since: now, counted: true })
            }
            (Phase::Syncing { .. }, Some(State::Fed)) => (None, Phase::Fed { since: now }),
            (Phase::Syncing { since, state: before }, Some(state)) if state < *before => {
                (Some(now - *since), Phase::Syncing { since: now, state })
            }
            (Phase::Syncing { since, .. }, Some(state)) => {
                (None, Phase::Syncing { since: *since, state })
            }
            (Phase::Fed { since }, Some(State::Fed)) => (None, Phase::Fed { since: *since }),
            // The link was up for a moment, and the replica needs a full copy again.
            (Phase::Fed { since } | Phase::Away { since, counted: false }, Some(state))
                if state != State::Fed =>
            {
                (Some(now - *since), Phase::Syncing { since: now, state })
            }
            (Phase::Fed { .. }, _) => (None, Phase::Away { since: now, counted: false }),
            (Phase::Away { .. }, Some(State::Fed)) => (None, Phase::Fed { since: now }),
            (Phase::Away { since, .. }, Some(state)) => {
                self.returned = Some(now - *since);
                (None, Phase::Syncing { since: now, state })
            }
            (Phase::Away { since, counted }, None) => {
                (None, Phase::Away { since: *since, counted: *counted })
            }
        };
        self.phase = next;
        self.failed += u32::from(failed.is_some());
        failed
    }

    fn forgotten(&self, now: Instant) -> bool {
        match self.phase {
            Phase::Syncing { .. } => false,
            Phase::Fed { since } => now - since >= RESYNC_SETTLED,
            Phase::Away { since, .. } => now - since >= REPLICA_FORGOTTEN,
        }
    }
}

/// This Redis as a replica.
#[derive(Default)]
struct Own {
    upstream: Option<RedisAddr>,
    failed: u32,
    /// The progress of a copy, and since when it has been the same.
    syncing: Option<(Instant, Coming)>,
    up: Option<Instant>,
    /// Since when the link has been down, or was last reported as down.
    down: Option<Instant>,
}

/// The progress of a copy.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Coming {
    bytes: u64,
    loading: bool,
}

impl Coming {
    /// Whether this belongs to a new copy. After the load of a copy has ended, nothing more is read
    /// for it. Valkey resets the number of received bytes when it loads, so the number may decrease
    /// then.
    fn begins_anew(self, before: Coming) -> bool {
        match (before.loading, self.loading) {
            (true, false) => true,
            (false, true) => false,
            _ => self.bytes < before.bytes,
        }
    }
}

impl Own {
    fn see(&mut self, info: &Info, now: Instant) -> Option<Failure> {
        let it = &info.passport;
        if self.upstream != it.upstream || it.parked() {
            *self = Own { upstream: it.upstream, ..Own::default() };
        }
        let coming = Coming { bytes: it.loaded_bytes, loading: it.loading };
        let silent = match (self.syncing, it.syncing) {
            (None, true) => {
                self.syncing = Some((now, coming));
                // The link was up for a moment, and this Redis receives a full copy again.
                self.up.take().map(|since| now - since)
            }
            (Some((since, before)), true) => {
                self.syncing = Some((if coming == before { since } else { now }, coming));
                coming.begins_anew(before).then(|| now - since)
            }
            (Some((since, _)), false) => {
                self.syncing = None;
                self.up = it.link_up.then_some(now);
                (!it.link_up).then(|| now - since)
            }
            (None, false) => {
                if it.link_up && self.failed > 0 {
                    // The copy may have come between two answers.
                    self.up.get_or_insert(now);
                } else if !it.link_up {
                    // Only time with a link counts.
                    self.up = self.up.map(|_| now);
                }
                if self.up.is_some_and(|since| now - since >= RESYNC_SETTLED) {
                    self.failed = 0;
                    self.up = None;
                }
                None
            }
        };
        self.failed += u32::from(silent.is_some());
        match silent.filter(|_| self.failed >= TRIES) {
            Some(silent) => {
                Some(Failure { replica: None, tries: self.failed, silent, ended: false })
            }
            None => self.unseen(it, now),
        }
    }

    /// It has a master, and no link to it.
    fn waits_for_copy(&self) -> bool {
        self.syncing.is_some() || self.down.is_some()
    }

    fn unseen(&mut self, it: &Passport, now: Instant) -> Option<Failure> {
        // The sidecar, which passes on data of another server, waits for that one.
        if it.link_up || it.syncing || it.parked() || it.takes_file() {
            self.down = None;
            return None;
        }
        let silent = now - *self.down.get_or_insert(now);
        (silent >= LINK_EXPECTED).then(|| {
            self.down = Some(now);
            Failure { replica: None, tries: 0, silent, ended: false }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn states(steps: &[(u64, Option<State>)]) -> (u32, bool) {
        let start = Instant::now();
        let phase = Phase::Syncing { since: start, state: State::Copied };
        let mut replica = Replica { failed: 0, phase, returned: None, ended: false };
        let mut now = start;
        for (seconds, state) in steps {
            now += Duration::from_secs(*seconds);
            replica.see(*state, now);
        }
        (replica.failed, replica.forgotten(now))
    }

    #[test]
    fn a_later_copy_is_told_from_the_load_of_the_same() {
        let coming = |bytes, loading| Coming { bytes, loading };
        assert!(!coming(20, false).begins_anew(coming(10, false)));
        assert!(!coming(2, true).begins_anew(coming(10, false)));
        assert!(coming(2, true).begins_anew(coming(10, true)));
        assert!(coming(2, false).begins_anew(coming(10, false)));
        assert!(coming(20, false).begins_anew(coming(10, true)));
    }

    /// `repl-timeout` limits the silence, not the duration.
    #[test]
    fn a_copy_that_breaks_off_while_data_arrives_was_not_silent() {
        let mut info = Info::parse(include_str!("../../../tests/corpus/info/redis-8-2-master"));
        let info = info.as_mut().expect("an INFO");
        let (mut resync, mut now) = (Resync::default(), Instant::now());
        let mut see = |syncing, bytes| {
            now += Duration::from_secs(30);
            info.passport.role = RedisRole::Replica;
            (info.passport.syncing, info.passport.loaded_bytes) = (syncing, bytes);
            resync.see(info, now).first().map(|it| (it.tries, it.silent.as_secs()))
        };
        let moving = [10, 20, 30, 5, 15, 25].map(|bytes| see(true, bytes));
        assert_eq!(moving, [None; 6], "one failure is none");
        assert_eq!(see(false, 0), Some((2, 30)));
        let still = [10, 10, 10].map(|bytes| see(true, bytes));
        assert_eq!(still, [None; 3]);
        assert_eq!(see(false, 0), Some((3, 90)));
    }

    /// A small copy is complete before anybody looks again.
    #[test]
    fn failures_are_forgotten_also_if_the_last_copy_was_never_seen() {
        let mut info = Info::parse(include_str!("../../../tests/corpus/info/redis-8-2-master"));
        let info = info.as_mut().expect("an INFO");
        info.passport.role = RedisRole::Replica;
        let (mut resync, mut now) = (Resync::default(), Instant::now());
        let mut see = |syncing, link_up| {
            now += Duration::from_secs(3);
            (info.passport.syncing, info.passport.link_up) = (syncing, link_up);
            resync.see(info, now);
            (resync.troubled(), resync.is_settled())
        };
        for syncing in [true, false, true, false] {
            see(syncing, false);
        }
        assert_eq!([(); 4].map(|()| see(false, true).0), [true, true, false, false]);
        assert_eq!(see(false, true), (false, true));
    }

    #[test]
    fn a_replica_that_continues_its_stream_makes_no_attempt() {
        let tries = |copies_each_time: u64| {
            let text = include_str!("../../../tests/corpus/info/redis-8-2-master");
            let mut info = Info::parse(text).expect("an INFO");
            let name = "10.0.0.2:6379".to_owned();
            let new = Attached { name, online: true, acknowledged: 0, ack_age: None };
            let (mut resync, now) = (Resync::default(), Instant::now());
            let mut failures = Vec::new();
            for is_there in [true, false, true, true, false, true, false] {
                info.syncs.get_or_insert_default().full += copies_each_time * u64::from(is_there);
                info.attached = is_there.then(|| new.clone()).into_iter().collect();
                failures.extend(resync.see(&info, now).iter().map(|it| it.tries));
            }
            failures
        };
        assert_eq!([tries(0), tries(1)], [vec![], vec![2, 3]]);
    }

    #[test]
    fn a_replica_that_comes_and_goes_has_failed_and_one_that_stays_is_forgotten() {
        let (copied, loading, fed) = (Some(State::Copied), Some(State::Loading), Some(State::Fed));
        assert_eq!(states(&[(1, loading), (1, fed), (6, fed)]), (0, true));
        assert_eq!(states(&[(1, None), (1, copied), (1, loading), (1, None)]), (2, false));
        assert_eq!(states(&[(1, loading), (1, copied), (1, loading), (1, copied)]), (2, false));
        assert_eq!(states(&[(1, fed), (1, None), (1, copied), (1, fed), (1, loading)]), (2, false));
        // A short break of the link that needs no copy is none.
        assert_eq!(states(&[(1, fed), (1, None), (1, fed), (6, fed)]), (0, true));
        assert_eq!(states(&[(1, None), (61, None)]), (1, true));
    }
}
