//! Deals with a local replica that could not execute a write of its master, for example because it
//! is older or lacks a module.
//!
//! Such a replica skips the write and advances its offset, so equal offsets no longer mean equal
//! data. Only `unexpected_error_replies` shows that. From then on the election is told what is
//! still true: the copy has every write up to the last offset without an error, and does not keep
//! up with its master. So it is not in sync, confirms no marker and ranks below every copy that has
//! more, and it can still become master if it is the best copy. A full sync makes it sound again.

use std::sync::{Arc, Mutex};

use hive_election_api::{CopyState, RedisAddr, RedisRole, ReplicationInfo, RunId, copy_state};
use hive_net::lock;
use hive_status::problem::{Code, Problem};
use tokio::time::Instant;

use crate::client::RedisReply;
use crate::failing_full_syncs::query_remote_info;
use crate::info::RedisInfo;
use crate::info::info_field;
use crate::rdb::{can_load_from, may_be_too_old, server_label};
use crate::task_context::{TaskContext, WaitResult};
use crate::timing::{MIN_RESYNC_BACKOFF, REPLY_TIMEOUT};

/// The part of the connection task of the local Redis that deals with skipped writes.
#[derive(Default)]
pub(crate) struct SkipSupervisor {
    /// Shared with the reader of markers, whose `INFO` is newer than the last poll.
    pub tracker: Arc<Mutex<SkipTracker>>,
    /// The master from which a full sync was last considered, and when. Every full sync costs the
    /// master a fork, and the next write of the same kind is skipped again.
    last_attempt: Option<(RedisAddr, Instant)>,
    /// The replica can load a copy of that master, and has not been detached for it yet.
    is_full_sync_due: bool,
    pub problem: Option<Problem>,
}

impl SkipSupervisor {
    /// Records an `INFO`. Every offset of a replica needs a counter that was read with it or later,
    /// and most polls lack that section.
    pub async fn observe(&self, context: &mut TaskContext, info: &RedisInfo) {
        let Some(connection) = context.connection.clone().filter(|_| context.is_local()) else {
            return;
        };
        let mut errors = info.unexpected_errors;
        if errors.is_none() && info.replication.role == RedisRole::Replica {
            let query = connection.query(&["INFO", "stats"]);
            if let WaitResult::Done(RedisReply::Text(stats)) =
                context.wait_during_order(REPLY_TIMEOUT.get(), query).await
            {
                errors = parse_unexpected_errors(&stats);
            }
        }
        lock(&self.tracker).observe(&info.replication, errors);
    }

    /// Processes an `INFO` of the local Redis, and returns whether a full sync is due.
    pub async fn check(&mut self, context: &mut TaskContext, info: &RedisInfo) -> bool {
        self.observe(context, info).await;
        let state = lock(&self.tracker).state;
        if state == SkipState::Sound {
            (self.problem, self.is_full_sync_due) = (None, false);
            return false;
        }
        self.problem.get_or_insert_with(|| skip_problem(info, ""));
        let is_ready = state == SkipState::Skipped && info.replication.link_up;
        let Some(addr) = info.replication.upstream.filter(|_| is_ready) else { return false };
        if self.last_attempt.is_none_or(|(it, at)| it != addr || at.elapsed() >= MIN_RESYNC_BACKOFF)
        {
            let Some(master) = query_remote_info(context, Some(addr)).await else { return false };
            self.last_attempt = Some((addr, Instant::now()));
            // A replica discards its data before it finds out that it cannot read the new copy.
            self.is_full_sync_due = can_load_from(info, &master)
                && !may_be_too_old(info, &master)
                && info.replication.version.major >= master.replication.version.major;
            if !self.is_full_sync_due {
                let obstacle =
                    format!(", and it cannot load a new copy of {}", server_label(&master));
                self.problem = Some(skip_problem(info, &obstacle));
            }
        }
        self.is_full_sync_due
    }

    /// Notes that Redis has executed [`hive_election_api::RedisOrder::DetachForFullSync`].
    pub fn record_detached(&mut self) {
        self.is_full_sync_due = false;
        lock(&self.tracker).state = SkipState::AwaitsFullSync;
    }

    /// Reduces the replication state of the local Redis to what its data bears out.
    pub fn correct(&self, replication: &mut ReplicationInfo) {
        lock(&self.tracker).correct(replication);
    }
}

pub(crate) fn parse_unexpected_errors(info: &str) -> Option<u64> {
    info_field(info, "unexpected_error_replies")?.parse().ok()
}

fn skip_problem(info: &RedisInfo, obstacle: &str) -> Problem {
    Problem::new(Code::CopySkips, &[&server_label(info), &obstacle])
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum SkipState {
    #[default]
    Sound,
    Skipped,
    /// The replica cannot continue any stream, so it has a new copy when its link is up again.
    AwaitsFullSync,
}

/// Finds out from `unexpected_error_replies` whether the local Redis has skipped a write.
#[derive(Debug, Default)]
pub(crate) struct SkipTracker {
    run_id: Option<RunId>,
    state: SkipState,
    /// The counter in the latest poll.
    errors: u64,
    /// The latest offset without a skipped write, as a poll has seen it.
    polled_offset: u64,
    /// The same, as the reader of markers has seen it. The copy must not rank below a marker that
    /// it has confirmed.
    confirmed_offset: u64,
}

impl SkipTracker {
    fn observe(&mut self, it: &ReplicationInfo, errors: Option<u64>) {
        if self.run_id != Some(it.run_id) {
            // Errors from before the start of this sidecar count too, although it is unknown where
            // they happened and whether a full sync has followed.
            let (run_id, polled_offset) = (Some(it.run_id), it.offset);
            *self = SkipTracker { run_id, polled_offset, ..SkipTracker::default() };
        }
        let Some(errors) = errors else { return };
        // `CONFIG RESETSTAT` lowers the counter, and repairs nothing.
        let has_new_errors = std::mem::replace(&mut self.errors, errors) != errors && errors > 0;
        self.state = match self.state {
            // A master only counts the errors that it sends to its replicas.
            _ if it.role == RedisRole::Master || copy_state(it) == CopyState::Empty => {
                SkipState::Sound
            }
            SkipState::AwaitsFullSync if !it.link_up => SkipState::AwaitsFullSync,
            _ if has_new_errors => SkipState::Skipped,
            SkipState::Skipped => SkipState::Skipped,
            SkipState::Sound | SkipState::AwaitsFullSync => SkipState::Sound,
        };
        if self.state == SkipState::Sound {
            self.polled_offset = it.offset;
            if !it.link_up {
                self.confirmed_offset = 0;
            }
        }
    }

    /// Whether the local Redis, which has reported this counter and this offset, has every write up
    /// to that offset.
    pub fn confirm(&mut self, errors: u64, offset: u64) -> bool {
        let is_sound = self.state == SkipState::Sound && errors == self.errors;
        if is_sound {
            self.confirmed_offset = offset;
        }
        is_sound
    }

    fn correct(&self, it: &mut ReplicationInfo) {
        if self.state != SkipState::Sound && it.role == RedisRole::Replica {
            it.link_up = false;
            it.offset = it.offset.min(self.polled_offset.max(self.confirmed_offset));
            it.second_offset = it.second_offset.min(it.offset + 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::info::tests::REPLICA_INFO;

    fn replica(offset: u64, link_up: bool) -> ReplicationInfo {
        let replication = RedisInfo::parse(REPLICA_INFO).expect("a valid INFO").replication;
        ReplicationInfo { offset, link_up, ..replication }
    }

    /// The offset and the state of the link that the election learns from this poll.
    fn poll(tracker: &mut SkipTracker, mut it: ReplicationInfo, errors: u64) -> (u64, bool) {
        tracker.observe(&it, Some(errors));
        tracker.correct(&mut it);
        (it.offset, it.link_up)
    }

    #[test]
    fn a_copy_stays_at_its_last_sound_offset_until_a_full_sync() {
        let mut tracker = SkipTracker::default();
        assert_eq!(poll(&mut tracker, replica(100, true), 0), (100, true));
        assert!(tracker.confirm(0, 150) && !tracker.confirm(1, 180));
        assert_eq!(poll(&mut tracker, replica(200, true), 1), (150, false));
        assert_eq!(poll(&mut tracker, replica(300, false), 1), (150, false));
        assert_eq!(poll(&mut tracker, replica(400, true), 0), (150, false), "CONFIG RESETSTAT");
        assert!(!tracker.confirm(0, 400));
        tracker.state = SkipState::AwaitsFullSync;
        assert_eq!(poll(&mut tracker, replica(450, false), 2), (150, false));
        assert_eq!(poll(&mut tracker, replica(500, true), 2), (500, true));
        assert_eq!(
            poll(&mut tracker, replica(600, true), 1),
            (500, false),
            "an error after a reset"
        );
    }

    #[test]
    fn the_errors_of_a_master_are_no_skipped_writes() {
        let mut tracker = SkipTracker::default();
        let master = ReplicationInfo { role: RedisRole::Master, ..replica(100, false) };
        assert_eq!(poll(&mut tracker, master, 3), (100, false));
        assert_eq!(poll(&mut tracker, replica(200, true), 3), (200, true));
    }

    #[test]
    fn a_restarted_sidecar_distrusts_a_replica_with_errors() {
        let mut tracker = SkipTracker::default();
        assert_eq!(poll(&mut tracker, replica(100, true), 1), (100, false));
        assert_eq!(poll(&mut tracker, replica(200, true), 1), (100, false));
    }
}
