//! Every acknowledged write, and whether the manual allows its loss. The checks are written from the
//! page "How writes can be lost" and from the recipe with `WAIT`, and know nothing of the rules.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hive_cluster::report::ShardRecord;
use hive_cluster::slots::Slots;

use super::disk::{Disk, Keys, Storage};
use super::redis::{AofState, NODE_TIMEOUT, Redis};
use super::world::{MAX_REPLICA_AGE, SECOND, World};

/// "The last seconds" of a power cut, and what a current replica may lack of its master's reports.
const LAST_SECONDS: Duration = Duration::from_secs(4);

/// A master that is cut off stops after two node timeouts. One that keeps its majority, while its
/// successor is cut off, needs longer to take a higher epoch.
const DISPUTE_TIME: Duration = NODE_TIMEOUT.saturating_mul(7);

#[derive(Debug)]
struct Write {
    at: Duration,
    pod: usize,
    /// `WAIT` has confirmed it for all replicas, and its slot has not moved since.
    is_confirmed: bool,
    /// Its master was cut off from another one with the same slot.
    is_disputed: bool,
    /// A power cut in its first seconds has taken it from a disk.
    is_unsynced: bool,
    /// The sidecar of its master was not running in those seconds.
    is_unattended: bool,
}

/// A batch of slots that a replica of its target may lack.
struct Batch {
    slots: Slots,
    target: usize,
    at: Duration,
}

#[derive(Clone, Default)]
struct PodHistory {
    /// The keys that the Redis of this pod has ever had as a replica or a master.
    received: Keys,
    promoted_at: Duration,
    /// Cluster has promoted it after a suspension, during which it had no sidecar.
    was_unguarded: bool,
    /// When its record last changed.
    recorded: (Option<ShardRecord>, Duration),
    /// When its sidecar was last seen not to run.
    unattended_at: Option<Duration>,
    /// The process, the epoch and the slots with which it took writes in the last turn.
    tenure: Option<(u64, u64, Slots)>,
}

#[derive(Default)]
pub struct History {
    writes: BTreeMap<u16, Write>,
    /// The keys of which a fault has destroyed a copy.
    destroyed: Keys,
    batches: Vec<Batch>,
    pods: BTreeMap<usize, PodHistory>,
    /// The pods whose Redis has been suspended while they had no sidecar, since it last had a link.
    pub unguarded: BTreeSet<usize>,
    /// The time by which a sidecar must have counted a loss.
    alert_due: Option<Duration>,
    /// The number of alerts, and when that number last changed.
    alerts: (usize, Duration),
    /// Every loss is allowed.
    pub is_unjudged: bool,
    /// The writes that were lost as the manual allows.
    pub losses: usize,
}

impl History {
    pub fn acknowledged(&self) -> usize {
        self.writes.len()
    }

    pub fn forget_writes(&mut self) {
        self.writes.clear();
    }

    fn pod(&mut self, index: usize) -> &mut PodHistory {
        self.pods.entry(index).or_default()
    }
}

impl World {
    pub(super) fn note_promotion(&mut self, index: usize) {
        let was_unguarded = self.history.unguarded.remove(&index);
        let pod = self.history.pod(index);
        (pod.promoted_at, pod.was_unguarded) = (self.now, was_unguarded);
    }

    pub(super) fn note_batch(&mut self, target: usize, slots: Slots) {
        let moved = self.history.writes.iter_mut().filter(|(key, _)| slots.contains(**key));
        moved.for_each(|(_, write)| write.is_confirmed = false);
        self.history.batches.push(Batch { slots, target, at: self.now });
    }

    pub(super) fn note_destruction(&mut self, keys: &Keys) {
        self.history.destroyed.add_all(keys);
    }

    pub(super) fn note_power_cut(&mut self, index: usize) {
        let Some(disk) = self.pods[index].disk() else { return };
        let unattended_at = self.history.pod(index).unattended_at;
        let is_unattended = unattended_at.is_some_and(|at| self.now < at + LAST_SECONDS);
        for key in disk.written.keys.iter().filter(|key| !disk.synced.keys.contains(*key)) {
            let write = self.history.writes.get_mut(&key);
            if let Some(write) = write.filter(|write| self.now <= write.at + LAST_SECONDS) {
                write.is_unsynced = true;
                write.is_unattended |= is_unattended && write.pod == index;
            }
        }
    }

    /// Ends a turn in which these pods have acknowledged these keys.
    pub(super) fn note_writes(&mut self, written: &[(u16, usize)]) {
        for (index, pod) in self.pods.iter().enumerate() {
            if pod.redis_hangs && pod.sidecar.is_none() {
                self.history.unguarded.insert(index);
            } else if !pod.redis_hangs && pod.redis.as_ref().is_none_or(|it| it.source.is_some()) {
                self.history.unguarded.remove(&index);
            }
            let history = self.history.pod(index);
            pod.redis.iter().for_each(|redis| history.received.add_all(&redis.keys));
            if let Some(disk) = pod.disk().filter(|disk| disk.record != history.recorded.0) {
                history.recorded = (disk.record.clone(), self.now);
            }
            if !pod.has_running_sidecar() {
                history.unattended_at = Some(self.now);
            }
        }
        for &(key, pod) in written {
            let has_key = |it: &usize| self.reachable(*it).is_some_and(|it| it.keys.contains(key));
            let is_confirmed = self.others_of_shard(pod).iter().all(has_key);
            let is_disputed = self.is_disputed(pod, key);
            let (at, is_unsynced, is_unattended) = (self.now, false, false);
            let write = Write { at, pod, is_confirmed, is_disputed, is_unsynced, is_unattended };
            self.history.writes.insert(key, write);
        }
        let batches = std::mem::take(&mut self.history.batches);
        self.history.batches = batches.into_iter().filter(|it| !self.has_spread(it)).collect();
        let alerts = self.data_losses + self.formations;
        if alerts > self.history.alerts.0 {
            (self.history.alerts, self.history.alert_due) = ((alerts, self.now), None);
        }
        let is_late = self.history.alert_due.is_some_and(|due| self.now > due);
        self.check(!is_late, "a loss has raised no alert");
    }

    fn is_disputed(&self, master: usize, key: u16) -> bool {
        let owns = |it: &Redis| it.open && it.me().slots.contains(key);
        self.indexes().any(|it| it != master && self.pods[it].redis.as_ref().is_some_and(owns))
    }

    /// Whether all nodes know the new owner, and all its replicas have the keys.
    fn has_spread(&self, batch: &Batch) -> bool {
        let Some(target) = self.reachable(batch.target) else { return false };
        let knows = |pod: usize| {
            let entry = self.pods[pod].disk().and_then(|it| it.table.get(target.me().id));
            entry.is_some_and(|it| it.slots.overlaps(&batch.slots))
        };
        let is_linked =
            |it: &usize| self.reachable(*it).is_some_and(|it| it.source == Some(batch.target));
        self.writers().any(|(pod, _)| pod == batch.target)
            && self.others_of_shard(batch.target).iter().all(is_linked)
            && self.indexes().all(knows)
    }

    /// Judges the writes that a pod lacks when it begins to take writes for their slots.
    pub(super) fn check_new_masters(&mut self) {
        let writers: Vec<usize> = self.writers().map(|(index, _)| index).collect();
        for index in self.indexes() {
            let redis = self.reachable(index).filter(|_| writers.contains(&index));
            let tenure = redis.map(|it| (it.run_id, it.me().epoch, it.me().slots.clone()));
            if self.history.pod(index).tenure != tenure {
                self.check_writes_of(index, &tenure.clone().unwrap_or_default().2);
                self.history.pod(index).tenure = tenure;
            }
        }
    }

    pub(super) fn check_all_writes(&mut self) {
        let writers: Vec<_> = self.writers().map(|(index, slots)| (index, slots.clone())).collect();
        writers.iter().for_each(|(index, slots)| self.check_writes_of(*index, slots));
    }

    fn check_writes_of(&mut self, master: usize, slots: &Slots) {
        let Some(keys) = self.pods[master].redis.as_ref().map(|it| it.keys) else { return };
        let is_lost = |key: &u16| slots.contains(*key) && !keys.contains(*key);
        let lost: Vec<u16> = self.history.writes.keys().copied().filter(is_lost).collect();
        for key in lost {
            let write = &self.history.writes[&key];
            let verdict = self.judge_loss(key, write, master);
            // The slot may yet go to the other master.
            let taker = self.pods[write.pod].redis.as_ref();
            if verdict.is_err()
                && self.is_disputed(master, key)
                && taker.is_some_and(|it| it.keys.contains(key))
            {
                continue;
            }
            let name = self.pods[master].name();
            match verdict {
                Err(why) => self.check(false, &format!("{why}: {name} lacks {key}, {write:?}")),
                // With one shard, no other node remembers a master whose volume is lost.
                Ok(Alert::Needed) if self.history.alerts.1 <= write.at && self.shards > 1 => {
                    self.history.alert_due.get_or_insert(self.now + SECOND);
                }
                Ok(_) => {}
            }
            self.history.writes.remove(&key);
            self.history.losses += 1;
        }
    }

    /// Finds the row of the manual's table that allows `master` to lack this write.
    fn judge_loss(&self, key: u16, write: &Write, master: usize) -> Result<Alert, &'static str> {
        let (history, others) = (&self.history.pods[&master], self.others_of_shard(master));
        let has_in_memory = |it: &Redis| it.keys.contains(key);
        let is_in_batch =
            |it: &Batch| it.slots.contains(key) && (it.target != master || write.at >= it.at);
        if self.history.is_unjudged || self.history.batches.iter().any(is_in_batch) {
            return Ok(Alert::Optional);
        }
        // "A master is cut off, but keeps its clients."
        let rivals = self.others_of_shard(write.pod).into_iter().chain([write.pod]);
        let changed_at = rivals.map(|it| self.history.pods[&it].promoted_at).max();
        let is_in_time = changed_at.is_some_and(|at| write.at <= at + DISPUTE_TIME);
        if write.is_disputed && is_in_time && !write.is_confirmed {
            return Ok(Alert::Optional);
        }
        if write.is_unsynced && self.storage == Storage::Everysec {
            // The recipe needs a replica that has kept running, and can write its AOF.
            let has_kept_running = |pod: &usize| {
                let redis = self.pods[*pod].redis.as_ref().filter(|it| it.read_at.is_some());
                redis.is_some_and(|it| has_in_memory(it) && it.aof != AofState::Off)
                    && !self.pods[*pod].disk_is_full
            };
            let is_promised = write.is_confirmed && !write.is_unattended;
            return match is_promised && others.iter().any(has_kept_running) {
                true => Err("a disk has replaced a write that WAIT had confirmed"),
                false => Ok(Alert::Optional),
            };
        }
        if !history.received.contains(key) {
            // "Writes that this replica had not received", if it was current.
            let is_recent = (write.at..=write.at + MAX_REPLICA_AGE + LAST_SECONDS)
                .contains(&history.promoted_at);
            // A replica that has kept running may replace the last seconds of a disk, which is saved.
            let is_last = |it: &Disk| {
                it.rescued.contains(key) && it.written.changed_at <= write.at + LAST_SECONDS
            };
            let is_rescued = self.pods[write.pod].disk().is_some_and(is_last);
            if is_recent || is_rescued || history.was_unguarded {
                return Ok(Alert::Optional);
            }
        }
        // "The replica with the best record takes over, with an alert."
        let has_recorded = |pod: &usize| {
            let (disk, redis) = (self.pods[*pod].disk(), self.pods[*pod].redis.as_ref());
            (redis.is_some_and(has_in_memory)
                || disk.is_some_and(|it| it.written.keys.contains(key)))
                && disk.is_some_and(|it| it.record.is_some())
                && self.history.pods[pod].recorded.1 > write.at + LAST_SECONDS
        };
        if !self.history.destroyed.contains(key) || others.iter().any(has_recorded) {
            return Err("older data has replaced newer");
        }
        Ok(Alert::Needed)
    }
}

enum Alert {
    Needed,
    Optional,
}
