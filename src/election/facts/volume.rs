//! `--persistence`: the record on this node's volume, and the order under way (ELECTION 9).
//!
//! A copy that Redis has only loaded from the volume is *stored*. It takes the position of its
//! record, and is then a detached copy like any other.

use crate::facts::Facts;
use crate::timers::{RECORD_INTERVAL, RECORD_RETRY_DELAY, VOLUME_FAILURE_TIMEOUT};
use crate::{
    CopyState, DataCopy, Epoch, HexId, Position, Record, RedisRole, ReplicationInfo, RunId,
    StoredCopy, StoredRank, Time, VolumeOrder, VolumeResult, WriteLevel,
};

/// What this node knows of its volume. All but `fsyncs_always` is reset when Redis restarts.
#[derive(Debug, Default)]
pub(crate) struct Volume {
    /// The Redis process for which the record has been read.
    run_id: Option<RunId>,
    record: Option<Record>,
    /// Redis holds nothing but what it has loaded from the volume, which may be nothing.
    is_stored: bool,
    recorded: bool,
    fsyncs_always: bool,
    pending: Option<(u64, VolumeOrder)>,
    /// When the last order was sent.
    ordered_at: Time,
    /// Since when no order has succeeded, and whether the disk is at fault for the last one.
    unsuccessful: Option<(Time, VolumeResult)>,
    promotion: Option<StoredCopy>,
    /// The lowest [`Record::counts_until`] that the disk may have. An order that is under way or has
    /// failed may have reached it.
    counts_until: Option<Epoch>,
}

impl Facts {
    /// Takes the record that was read for this Redis process. Returns `false` if it was known.
    pub(crate) fn record_volume_read(&mut self, run_id: RunId, record: Option<Record>) -> bool {
        if self.volume.run_id == Some(run_id) {
            return false;
        }
        // This node may have led in that epoch, and a promoted copy needs a later one.
        let epoch = record.as_ref().map(|it| it.position.epoch.max(it.last_write.epoch));
        if let Some(epoch) = epoch.filter(|epoch| self.epochs.is_plausible(*epoch))
            && !ablated!(self, volume_forgets_epoch)
        {
            self.epochs.join(epoch);
        }
        let (run_id, fsyncs_always) = (Some(run_id), self.volume.fsyncs_always);
        let counts_until = record.as_ref().and_then(|record| record.counts_until);
        if !ablated!(self, volume_forgets_vote) {
            self.epochs.observe(counts_until.unwrap_or_default());
        }
        self.volume = Volume {
            run_id,
            record,
            is_stored: true,
            fsyncs_always,
            counts_until,
            ..Volume::default()
        };
        true
    }

    /// Records an `INFO` of the local Redis. While the copy is stored, the position of the record
    /// replaces the one in `INFO`, which starts anew with every process (rule 9.3).
    pub(crate) fn record_info_with_volume(&mut self, mut info: ReplicationInfo, now: Time) {
        // Redis flushes before it loads a full sync, and that load may fail between two readings.
        // The keys of a loading AOF prove nothing, because it may delete them again.
        let had_keys =
            self.local.info().map_or(info.is_attached(), |it| it.keys > 0 && !it.loading);
        let loads_other_data = info.is_loading_from_sidecar()
            || (info.loading && !info.is_detached())
            || (had_keys && info.keys == 0);
        self.volume.is_stored &=
            info.role == RedisRole::Replica && !info.has_backlog && !loads_other_data;
        self.volume.recorded &= !info.syncing && !info.loading;
        self.volume.promotion.take_if(|_| info.is_attached());
        let stored = self.volume.stored_record().map(|record| {
            let rank = StoredRank { epoch: record.position.epoch, was_master: record.was_master };
            (
                record.position,
                if ablated!(self, volume_no_ties) { StoredRank::default() } else { rank },
            )
        });
        if let Some((position, _)) = stored {
            info = at_position(info, position);
        }
        self.record_local_copy(info, stored, now);
        if let Some(promotion) = self.volume.promotion
            && info.role == RedisRole::Master
        {
            self.local.raise_term(Some(promotion.term));
            promotion.lineage.into_iter().for_each(|lineage| self.local.set_lineage(lineage));
        }
    }

    /// Updates whether Redis has flushed the data of its volume. It does that for a full sync, and
    /// leaves the files as they are if the load fails (rule 9.11).
    pub(crate) fn refresh_flushed(&mut self) {
        let has_writes = self.volume.record().is_some_and(|it| it.writes > WriteLevel::Unwritten);
        let is_empty = self.local.actual_copy().is_some_and(|copy| !copy.has_data());
        self.local.record_flushed(has_writes && is_empty);
    }

    /// Whether the record describes files that Redis has replaced by unknown data (rule 9.3).
    pub(crate) fn has_obsolete_record(&self) -> bool {
        self.volume.record().is_some() && self.local.actual_copy().is_some_and(|it| it.is_unknown())
    }

    /// The copy in the files of the volume: the running one, which Redis appends to them, or else the
    /// one that the record describes, whatever Redis has in memory. `None` if neither exists.
    pub(crate) fn copy_on_volume(&self) -> Option<DataCopy> {
        let copy = self.local.actual_copy()?;
        if copy.is_running() {
            return Some(copy);
        }
        let Record { position, was_master, .. } = *self.volume.record()?;
        Some(DataCopy {
            info: at_position(copy.info, position),
            state: CopyState::Complete,
            lineage: Some(position.lineage),
            offset: position.offset,
            term: Some(position.term),
            stored: Some(StoredRank { epoch: position.epoch, was_master }),
            ..copy
        })
    }

    /// Whether the record has been read for this Redis process, or there is no volume.
    pub(crate) fn has_read_volume(&self, run_id: RunId) -> bool {
        !self.settings.persistence || self.volume.run_id == Some(run_id)
    }

    /// The last epoch in which the disk may let the copy count after a restart (rule 9.12).
    pub(crate) fn counts_until(&self) -> Option<Epoch> {
        self.volume.counts_until.filter(|_| !ablated!(self, volume_count_unsynced))
    }

    /// The record from which the hive started without a member, with the epoch of that start.
    pub(crate) fn started_from(&self) -> Option<Position> {
        self.started_from
    }

    /// Keeps the earliest start that this node or a peer knows. Forgets it when all members have
    /// copied the master.
    pub(crate) fn refresh_started_from(&mut self, own: Option<Position>) {
        let heard = self.heartbeats().filter_map(|(_, _, it)| it.started_from);
        let earliest = heard.chain(self.started_from).chain(own).min_by_key(|it| it.epoch);
        let in_sync = || self.all_copies().filter(|it| it.in_sync).count();
        let is_whole =
            || self.absent_members().count() == 0 && in_sync() >= self.data_member_count();
        self.started_from = earliest.filter(|_| !is_whole());
    }

    /// Whether this node confirms only what it has recorded (rule 9.8).
    pub(crate) fn confirms_by_record(&self) -> bool {
        self.settings.persistence
            && (self.volume.fsyncs_always || self.counts_until().is_some())
            && !ablated!(self, volume_confirms_unrecorded)
    }

    /// Whether the disk itself has failed or stalled for a while.
    pub(crate) fn is_volume_failing(&self) -> bool {
        let failed = self.volume.unsuccessful.filter(|(_, it)| *it == VolumeResult::Failed);
        let stalled = self.volume.pending.as_ref().map(|_| self.volume.ordered_at);
        let since = failed.map(|(since, _)| since).or(stalled);
        since.is_some_and(|since| self.elapsed(since) >= VOLUME_FAILURE_TIMEOUT)
    }

    /// The record of the stored copy, unless that copy must not rank.
    pub(crate) fn ranking_record(&self) -> Option<&Record> {
        self.volume.stored_record().filter(|_| self.local.admission().ranks())
    }
}

/// The `INFO` of a Redis that has exactly the data up to this position.
fn at_position(info: ReplicationInfo, position: Position) -> ReplicationInfo {
    let Position { replid, offset, .. } = position;
    ReplicationInfo {
        replid,
        offset,
        has_backlog: true,
        replid2: HexId::NONE,
        second_offset: 0,
        ..info
    }
}

impl Volume {
    pub(crate) fn record(&self) -> Option<&Record> {
        self.record.as_ref()
    }

    pub(crate) fn is_stored(&self) -> bool {
        self.is_stored
    }

    /// The record, while it describes the copy in Redis.
    pub(crate) fn stored_record(&self) -> Option<&Record> {
        self.record.as_ref().filter(|_| self.is_stored)
    }

    /// Whether the last order has succeeded, and the current one is not overdue.
    pub(crate) fn keeps_up(&self, now: Time) -> bool {
        self.unsuccessful.is_none()
            && (self.pending.is_none() || now.since(self.ordered_at) < RECORD_INTERVAL)
    }

    pub(crate) fn recorded_tolerated_losses(&self) -> u32 {
        self.record.as_ref().map_or(0, |record| record.tolerated_losses)
    }

    /// Records the result of the order with this id, and returns that order.
    pub(crate) fn complete(
        &mut self,
        id: u64,
        result: VolumeResult,
        now: Time,
    ) -> Option<VolumeOrder> {
        let (_, order) = self.pending.take_if(|(pending, _)| *pending == id)?;
        if result != VolumeResult::Done {
            self.unsuccessful = Some((self.unsuccessful.map_or(now, |(since, _)| since), result));
            self.recorded = false;
            return Some(order);
        }
        self.unsuccessful = None;
        match &order {
            VolumeOrder::Write(record) => {
                (self.record, self.recorded) = (Some(record.clone()), true);
                self.counts_until = record.counts_until;
            }
            VolumeOrder::CountUntil(epoch) => {
                self.record.iter_mut().for_each(|it| it.counts_until = it.counts_until.and(*epoch));
                self.counts_until = *epoch;
            }
            VolumeOrder::Void => {
                (self.record, self.recorded, self.counts_until) = (None, false, None)
            }
            VolumeOrder::Rescue { .. } => {}
        }
        Some(order)
    }

    /// Whether the files hold the running copy of Redis, and the last record has been written.
    pub(crate) fn holds_running_copy(&self) -> bool {
        self.recorded
    }

    pub(crate) fn pending_order(&self) -> Option<&VolumeOrder> {
        self.pending.as_ref().map(|(_, order)| order)
    }

    pub(crate) fn ordered_at(&self) -> Time {
        self.ordered_at
    }

    /// Counts the time for which orders have failed from `now`.
    pub(crate) fn restart_failure_timer(&mut self, now: Time) {
        self.unsuccessful.iter_mut().for_each(|(since, _)| *since = now);
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.unsuccessful.is_some()
    }

    /// Since when orders have failed, or the current one has had no result.
    pub(crate) fn unsuccessful_since(&self) -> Option<Time> {
        let stalled = self.pending.as_ref().map(|_| self.ordered_at);
        self.unsuccessful.map(|(since, _)| since).or(stalled)
    }

    /// The Redis process for the next order, unless one is under way or has just failed.
    pub(crate) fn ready_for_order(&self, now: Time) -> Option<RunId> {
        let backs_off = self.has_failed() && now.since(self.ordered_at) < RECORD_RETRY_DELAY;
        self.run_id.filter(|_| self.pending.is_none() && !backs_off)
    }

    pub(crate) fn record_order(&mut self, id: u64, order: VolumeOrder, now: Time) {
        if let VolumeOrder::Write(record) = &order {
            self.counts_until = self.counts_until.into_iter().chain(record.counts_until).min();
        }
        (self.pending, self.ordered_at) = (Some((id, order)), now);
    }

    pub(crate) fn record_erased(&mut self) {
        (self.record, self.counts_until) = (None, None);
    }

    pub(crate) fn is_read(&self) -> bool {
        self.run_id.is_some()
    }

    pub(crate) fn fsyncs_always(&self) -> bool {
        self.fsyncs_always
    }

    /// Whether the count on the disk has to be withdrawn or raised to become `wanted`.
    pub(crate) fn is_count_outdated(&self, wanted: Option<Epoch>) -> bool {
        self.counts_until.is_some_and(|until| wanted.is_none_or(|wanted| wanted > until))
    }

    pub(crate) fn record_fsync_policy(&mut self, always: bool) {
        self.fsyncs_always = always;
    }

    pub(crate) fn plan_promotion(&mut self, promotion: Option<StoredCopy>) {
        self.promotion = promotion;
    }

    /// The term and lineage that the local copy gets by the promotion that was ordered last.
    pub(crate) fn promotion(&self) -> Option<StoredCopy> {
        self.promotion
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::examples::{default_settings, replication_info};

    #[test]
    fn only_a_flush_after_the_load_ends_the_stored_copy() {
        let mut facts = Facts::example(default_settings());
        let (detached, upstream) = (replication_info(1, Some(2)), Some(crate::RedisAddr::DETACHED));
        let detached = ReplicationInfo { upstream, link_up: false, has_backlog: false, ..detached };
        assert!(detached.is_detached() && facts.record_volume_read(detached.run_id, None));
        for (loading, keys, is_stored) in
            [(true, 9, true), (true, 0, true), (false, 3, true), (false, 0, false)]
        {
            facts.record_info_with_volume(ReplicationInfo { loading, keys, ..detached }, Time(0));
            assert_eq!(facts.volume.is_stored(), is_stored, "{keys} keys, loading: {loading}");
        }
    }
}
