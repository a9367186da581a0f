//! Detects full resyncs that start again and again without completing, as the replica or as the
//! master. It uses only the time that it receives, and does no I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use hive_election::{RedisAddr, RedisRole, ReplicationInfo, RunId};
use tokio::time::Instant;

use crate::info::{AttachedReplica, RedisInfo};
use crate::timing::{FORGET_REPLICA_AFTER, LINK_DOWN_TIMEOUT, RESYNC_STABLE_AFTER};

/// Maximum number of replicas that are followed.
const MAX_TRACKED_REPLICAS: usize = 64;
/// Number of failed attempts that are reported as a problem.
const FAILURES_TO_REPORT: u32 = 2;

/// A repeated failed attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ResyncFailure {
    /// The replica as its master names it; `None`: this Redis is the replica.
    pub replica: Option<String>,
    /// Number of failed attempts; 0: the link is down and no attempt was seen, because the transfer
    /// of a small copy takes less time than passes between two `INFO`s.
    pub attempts: u32,
    /// How long nothing had arrived when the last one ended. A master does not see that: then this is the whole duration.
    pub silence: Duration,
    /// The replica is known to have ended after an earlier one, and was started again.
    pub restarted: bool,
}

/// The attempts that have not succeeded permanently.
#[derive(Default)]
pub(crate) struct ResyncTracker {
    run_id: Option<RunId>,
    /// This run had a copy.
    had_copy: bool,
    /// How many runs in a row have ended before they had one.
    consecutive_crashes: u32,
    local: LocalReplicaTracker,
    /// How many full copies it had begun to send, as a master.
    full_syncs: Option<u64>,
    replicas: BTreeMap<String, TrackedReplica>,
}

impl ResyncTracker {
    /// Processes an `INFO`. Returns the attempts that it shows as failed.
    pub fn observe(&mut self, info: &RedisInfo, now: Instant) -> Vec<ResyncFailure> {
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

    /// Whether the local Redis ends each time it receives a copy.
    pub fn is_crash_looping(&self) -> bool {
        self.consecutive_crashes >= FAILURES_TO_REPORT
    }

    /// Whether the local Redis, as a replica, has had a link for long enough after its last copy.
    pub fn is_stable(&self) -> bool {
        self.local.syncing.is_none()
            && self.local.up_since.is_none()
            && self.local.down_since.is_none()
    }

    /// Whether there were several failures without a permanent success.
    pub fn has_repeated_failures(&self) -> bool {
        self.is_crash_looping()
            || self.local.failures >= FAILURES_TO_REPORT
            || self.replicas.values().any(|it| it.failures >= FAILURES_TO_REPORT)
    }

    /// A replica that asks for a copy again after a failed attempt, with the time since then.
    pub fn take_returned_replica(&mut self) -> Option<(String, Duration)> {
        self.replicas.iter_mut().find_map(|(name, replica)| {
            let absence = replica.returned_after.take()?;
            Some((name.clone(), absence))
        })
    }

    /// Whether this replica has ended since its last attempt, and was started again.
    pub fn record_restart(&mut self, name: &str, restarted: bool) {
        if let Some(replica) = self.replicas.get_mut(name) {
            replica.restarted = restarted;
        }
    }

    /// `copies`: a full copy may have begun since the last `INFO`.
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

/// The state of a replica, worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ReplicaSyncState {
    /// The copy is being created or sent.
    Transferring,
    /// The copy was sent, and the replica has not confirmed it yet.
    Loading,
    /// The replica acknowledges the stream.
    Streaming,
}

impl AttachedReplica {
    /// `syncs`: it may have got a full copy. One that continues its stream has acknowledged nothing either, for up to a second.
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
    /// It has just returned after this time.
    returned_after: Option<Duration>,
    /// It has ended in the meantime.
    restarted: bool,
}

enum ReplicaPhase {
    Syncing { since: Instant, state: ReplicaSyncState },
    Streaming { since: Instant },
    Absent { since: Instant, counted: bool },
}

impl TrackedReplica {
    /// Returns the duration of an attempt that has failed.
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
            // The link was up for a moment, and the replica needs a full copy again.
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
            ReplicaPhase::Absent { since, .. } => now - since >= FORGET_REPLICA_AFTER,
        }
    }
}

/// This Redis as a replica.
#[derive(Default)]
struct LocalReplicaTracker {
    upstream: Option<RedisAddr>,
    failures: u32,
    /// The progress of a copy, and since when it has been the same.
    syncing: Option<(Instant, SyncProgress)>,
    up_since: Option<Instant>,
    /// Since when the link has been down, or was last reported as down.
    down_since: Option<Instant>,
}

/// The progress of a copy.
#[derive(Clone, Copy, PartialEq, Eq)]
struct SyncProgress {
    bytes: u64,
    loading: bool,
}

impl SyncProgress {
    /// Whether this belongs to a new copy. After the load of a copy has ended, nothing more is read
    /// for it. Valkey resets the number of received bytes when it loads, so the number may decrease
    /// then.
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
                // The link was up for a moment, and this Redis receives a full copy again.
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
                    // The copy may have come between two answers.
                    self.up_since.get_or_insert(now);
                } else if !it.link_up {
                    // Only time with a link counts.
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

    /// It has a master, and no link to it.
    fn waits_for_copy(&self) -> bool {
        self.syncing.is_some() || self.down_since.is_some()
    }

    fn check_link_down(&mut self, it: &ReplicationInfo, now: Instant) -> Option<ResyncFailure> {
        // The sidecar, which passes on data of another server, waits for that one.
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

    /// `repl-timeout` limits the silence, not the duration.
    #[test]
    fn a_copy_that_breaks_off_while_data_arrives_was_not_silent() {
        let mut info =
            RedisInfo::parse(include_str!("../../../tests/corpus/info/redis-8-2-master"));
        let info = info.as_mut().expect("an INFO");
        let (mut resync, mut now) = (ResyncTracker::default(), Instant::now());
        let mut observe = |syncing, bytes| {
            now += Duration::from_secs(30);
            info.replication.role = RedisRole::Replica;
            (info.replication.syncing, info.replication.loaded_bytes) = (syncing, bytes);
            resync.observe(info, now).first().map(|it| (it.attempts, it.silence.as_secs()))
        };
        let progressing = [10, 20, 30, 5, 15, 25].map(|bytes| observe(true, bytes));
        assert_eq!(progressing, [None; 6], "one failure is none");
        assert_eq!(observe(false, 0), Some((2, 30)));
        let stalled = [10, 10, 10].map(|bytes| observe(true, bytes));
        assert_eq!(stalled, [None; 3]);
        assert_eq!(observe(false, 0), Some((3, 90)));
    }

    /// A small copy is complete before anybody looks again.
    #[test]
    fn failures_are_forgotten_also_if_the_last_copy_was_never_seen() {
        let mut info =
            RedisInfo::parse(include_str!("../../../tests/corpus/info/redis-8-2-master"));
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
            let text = include_str!("../../../tests/corpus/info/redis-8-2-master");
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
        // A short break of the link that needs no copy is none.
        assert_eq!(
            run_states(&[(1, streaming), (1, None), (1, streaming), (6, streaming)]),
            (0, true)
        );
        assert_eq!(run_states(&[(1, None), (61, None)]), (1, true));
    }
}
