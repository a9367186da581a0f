//! `--persistence`: the record on the volume of this node (ELECTION 9.1, 9.2, 9.7 to 9.9).
//!
//! Append-only files do not show how recent their data is, so the node keeps a [`Record`] beside
//! them. A record never claims more than the disk has, and the master records first, so that no
//! replica outranks it when all processes end at once.
//!
//! A copy that Redis has only loaded from the volume is *stored*. It takes the position of its
//! record, and is then a detached copy like any other. `cold_start` says when one may be promoted.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::cmp::Ordering;
use core::mem;

use crate::ranking::contains_copy;
use crate::timers::{
    FINAL_RECORD_TIMEOUT, RECORD_INTERVAL, RECORD_RETRY_DELAY, VOLUME_FAILURE_TIMEOUT,
};
use crate::{
    Action, DataCopy, Election, Epoch, HexId, Leadership, Marker, Position, Record, RedisAddr,
    RedisRole, ReplId, ReplicationInfo, RunId, StoredCopy, StoredRank, Time, VolumeInput,
    VolumeOrder, VolumeResult, VolumeState, VolumeStatus,
};

/// What this node knows of its volume. All but `fsyncs_always` is reset when Redis restarts.
#[derive(Debug, Default)]
pub(crate) struct Volume {
    /// The Redis process for which the record has been read.
    run_id: Option<RunId>,
    record: Option<Record>,
    /// Redis holds nothing but what it has loaded from the volume, which may be nothing.
    is_stored: bool,
    /// The files hold the running copy of Redis, and the last record has been written.
    recorded: bool,
    fsyncs_always: bool,
    pending: Option<(u64, VolumeOrder)>,
    /// When the last order was sent.
    ordered_at: Time,
    /// Since when no order has succeeded, and whether the disk is at fault.
    unsuccessful: Option<(Time, VolumeResult)>,
    /// The files of the stored copy have been rescued.
    rescued: bool,
    /// The Redis processes whose stored copies have contained this one. A promotion gives them a
    /// new stream, after which nothing else shows it.
    contained_in: BTreeSet<RunId>,
    /// The announced position that this replica has to reach before it records it. It is kept until
    /// then, because a replica that lags may never reach the newest one.
    target: Option<Position>,
    /// The markers that wait for a record, each with the stream and offset read after it.
    markers: Vec<(Marker, ReplId, u64)>,
    /// The term and lineage that the local copy gets by the promotion that was ordered last.
    pub(crate) promotion: Option<StoredCopy>,
}

impl Election {
    // --- Inputs ---

    pub(crate) fn record_volume_input(&mut self, input: VolumeInput, now: Time) {
        match input {
            VolumeInput::Read { run_id, .. } if self.volume.run_id == Some(run_id) => {}
            VolumeInput::Read { run_id, record } => {
                // This node may have led in that epoch, and a promoted copy needs a later one.
                let epoch = record.as_ref().map(|it| it.position.epoch.max(it.last_write.epoch));
                if let Some(epoch) = epoch.filter(|epoch| self.epochs.is_plausible(*epoch))
                    && !ablated!(self, volume_forgets_epoch)
                {
                    self.epochs.join(epoch);
                }
                self.volume = Volume {
                    run_id: Some(run_id),
                    record,
                    is_stored: true,
                    fsyncs_always: self.volume.fsyncs_always,
                    ..Volume::default()
                };
            }
            VolumeInput::FsyncsAlways(always) => self.volume.fsyncs_always = always,
            VolumeInput::Done { id, result } => {
                self.volume.complete(id, result, now);
                for (marker, replid, offset) in mem::take(&mut self.volume.markers) {
                    self.handle_marker(marker, replid, offset);
                }
            }
        }
    }

    /// Records an `INFO` of the local Redis. While the copy is stored, the position of the record
    /// replaces the one in `INFO`, which starts anew with every process (rule 9.3).
    pub(crate) fn record_info_with_volume(&mut self, mut info: ReplicationInfo, now: Time) {
        let loads_other_data =
            info.is_loading_from_sidecar() || (info.loading && !info.is_detached());
        self.volume.is_stored &=
            info.role == RedisRole::Replica && !info.has_backlog && !loads_other_data;
        self.volume.recorded &= !info.syncing && !info.loading;
        let record = self.volume.stored_record();
        let stored = record.map(|it| (it.position, it.was_master));
        if let Some((position, _)) = stored {
            (info.replid, info.offset, info.has_backlog) = (position.replid, position.offset, true);
            (info.replid2, info.second_offset) = (HexId::NONE, 0);
        } else {
            self.local.end_stored_copy();
        }
        self.local.record_info(info, now);
        if let Some((Position { lineage, term, epoch, .. }, was_master)) = stored {
            let rank = StoredRank { epoch, was_master };
            let rank = if ablated!(self, volume_no_ties) { StoredRank::default() } else { rank };
            (self.local.stored, self.local.term) = (Some(rank), Some(term));
            self.local.set_lineage(lineage);
        } else if let Some(promotion) = self.volume.promotion
            && info.role == RedisRole::Master
        {
            self.local.raise_term(Some(promotion.term));
            promotion.lineage.into_iter().for_each(|lineage| self.local.set_lineage(lineage));
        }
    }

    /// Whether the record has been read for this Redis process, or there is no volume.
    pub(crate) fn has_read_volume(&self, run_id: RunId) -> bool {
        !self.settings.persistence || self.volume.run_id == Some(run_id)
    }

    // --- Writing the record ---

    /// Brings the record up to date. A position that has only moved is recorded once a second.
    pub(crate) fn refresh_record(&mut self) {
        if !self.settings.persistence {
            return;
        }
        self.refresh_containing_copies();
        let Some(wanted) = self.wanted_record() else { return };
        let written = self.volume.record.as_ref().filter(|_| self.volume.recorded);
        let only_moved = written.is_some_and(|written| {
            let position = Position { offset: wanted.position.offset, ..written.position };
            Record { position, ..written.clone() } == wanted
        });
        let is_urgent = !only_moved || !self.volume.markers.is_empty() || self.shutdown.may_exit;
        let is_due = is_urgent || self.now().since(self.volume.ordered_at) >= RECORD_INTERVAL;
        if is_due && written != Some(&wanted) {
            self.send_volume_order(VolumeOrder::Write(wanted));
        }
    }

    /// The record that the running copy should have; `None` if there is no such copy or position.
    fn wanted_record(&mut self) -> Option<Record> {
        // The record stays void from the moment when other data is about to be loaded.
        let copy = self.local.responsive_copy().filter(|_| self.restore.is_none());
        let copy = copy.filter(|it| it.is_complete() && it.is_running() && !it.info.syncing)?;
        let written = self.volume.record.as_ref().map(|it| (it.position, it.was_master));
        let (position, was_master) = match (self.position_to_record(&copy), written) {
            (Some((new, _)), Some(old)) if new.lineage == old.0.lineage && !covers(new, old.0) => {
                old
            }
            (new, old) => new.or(old)?,
        };
        let members = self.membership.members.iter().filter(|member| !member.witness);
        Some(Record {
            position,
            was_master,
            handovers: self.pause.handover.newest.counter,
            last_write: self.sync.last_write,
            members: members.map(|member| member.name.clone()).collect(),
        })
    }

    /// The position that this node may record now, and whether its Redis is the master (rules 9.2,
    /// 9.8).
    fn position_to_record(&mut self, copy: &DataCopy) -> Option<(Position, bool)> {
        let last = self.role.last_leadership?;
        self.volume.markers.retain(|(marker, replid, _)| {
            marker.epoch == last.epoch && *replid == copy.info.replid
        });
        let marked = self.volume.markers.iter().map(|(_, _, offset)| *offset).max();
        let is_master = copy.info.run_id == last.master.run_id && !copy.info.is_attached();
        let is_replica = copy.is_attached_to(&last.master);
        let goes_first = marked.is_some() || ablated!(self, volume_replica_records_first);
        if is_master || (is_replica && goes_first) {
            let own = position_of(copy, last.epoch)?;
            return Some((
                Position { offset: own.offset.max(marked.unwrap_or(0)), ..own },
                is_master,
            ));
        }
        let in_stream = |position: &Position| is_replica && position.replid == copy.info.replid;
        let is_reached = |position: &Position| position.offset <= copy.offset;
        let newest = self.announced_position().filter(in_stream);
        let target = self.volume.target.filter(in_stream);
        self.volume.target = target.filter(|target| !is_reached(target)).or(newest);
        newest.filter(is_reached).or(target.filter(is_reached)).map(|position| (position, false))
    }

    fn send_volume_order(&mut self, order: VolumeOrder) {
        let (now, volume) = (self.now(), &self.volume);
        let backs_off =
            volume.unsuccessful.is_some() && now.since(volume.ordered_at) < RECORD_RETRY_DELAY;
        if let Some(run_id) = volume.run_id.filter(|_| volume.pending.is_none() && !backs_off) {
            let id = self.orders.next_id();
            (self.volume.pending, self.volume.ordered_at) = (Some((id, order.clone())), now);
            self.actions.push(Action::Volume { id, run_id, order });
        }
    }

    /// Whether a marker may be confirmed as far as the volume is concerned. If not, it is handled
    /// again when the next record has been written (rule 9.8).
    pub(crate) fn await_record(&mut self, marker: Marker, replid: ReplId, offset: u64) -> bool {
        let is_recorded = self.volume.record.as_ref().is_some_and(|record| {
            let position = record.position;
            (position.replid, position.epoch) == (replid, marker.epoch)
                && position.offset >= offset
                && Some(position.term) >= self.local.term
                && record.last_write.epoch >= marker.epoch
        });
        let is_needed = self.settings.persistence
            && self.volume.fsyncs_always
            && !ablated!(self, volume_confirms_unrecorded);
        if !is_needed || is_recorded {
            return true;
        }
        // A newer marker of a node confirms its older ones too. Only those stay that the record
        // under way will confirm.
        let under_way = match &self.volume.pending {
            Some((_, VolumeOrder::Write(record))) => record.position.offset,
            _ => 0,
        };
        self.volume.markers.retain(|(old, _, at)| old.node != marker.node || *at <= under_way);
        self.volume.markers.push((marker, replid, offset));
        self.clock.tick_requested |= self.volume.pending.is_none();
        false
    }

    // --- The master records first ---

    /// `None` if the master of this leadership does not record first: it has no volume, no sidecar,
    /// or a disk that does not keep up. Otherwise the newest position that it has recorded, if any.
    fn announcement(&self, leadership: &Leadership) -> Option<Option<Position>> {
        let (now, volume) = (self.now(), &self.volume);
        if let Some(leader) = self.role.leader() {
            let record = volume.record.as_ref().filter(|record| record.was_master);
            let position = record.map(|record| record.position);
            let position = position.filter(|it| it.replid == leadership.master.replid);
            let waits_since = match position {
                Some(_) => volume.pending.as_ref().map(|_| volume.ordered_at),
                None => Some(leader.started_at),
            };
            let keeps_up = volume.unsuccessful.is_none()
                && waits_since.is_none_or(|since| now.since(since) < RECORD_INTERVAL);
            let records = self.settings.persistence && !self.is_acting_leader() && keeps_up;
            return records.then_some(position);
        }
        // A follower that does not hear its leader relies on a node that does.
        let mut heard = self.peers.heartbeats(now).filter(|(_, _, it)| {
            let following = it.following.filter(|following| following.heard_ago_ms.is_some());
            following.is_some_and(|it| it.leadership.master.run_id == leadership.master.run_id)
        });
        let source = match self.peers.heartbeat(leadership.leader, now) {
            Some(leader) => leader,
            None => heard.next()?.2,
        };
        let state = source.volume.as_ref().filter(|state| state.master_records)?;
        Some(state.announced)
    }

    /// The newest position of the master that a replica may record (rule 9.2).
    fn announced_position(&self) -> Option<Position> {
        let leadership = self.leadership()?;
        let current = || position_of(&self.master_copy()?, leadership.epoch);
        self.announcement(&leadership).unwrap_or_else(current)
    }

    /// Whether clients wait for the first record of a new master. If all processes ended before it,
    /// the old master would win, and the writes to the new one would be lost.
    pub(crate) fn awaits_first_record(&self, leadership: &Leadership) -> bool {
        self.announcement(leadership) == Some(None) && !ablated!(self, volume_serves_unrecorded)
    }

    // --- Before other data is loaded ---

    /// Whether Redis may replicate from `source` now. If not, this does what is needed first: it
    /// rescues a stored copy, and voids a record that would overstate the new data (rules 9.3, 9.9).
    pub(crate) fn prepare_volume(&mut self, source: RedisAddr) -> bool {
        if !self.settings.persistence {
            return true;
        }
        let master = self.master_to_follow().filter(|master| master.addr == source);
        let (own, theirs) = (self.local.copy(), master.and_then(|it| self.copy_of_master(&it)));
        let is_contained = own.zip(theirs).is_some_and(|(own, it)| contains_copy(&it, &own));
        let volume = &self.volume;
        let has_own_writes = match &volume.record {
            Some(record) => {
                let was_contained =
                    master.is_some_and(|it| volume.contained_in.contains(&it.run_id));
                record.was_master || !(is_contained || was_contained)
            }
            None => own.is_some_and(|own| own.info.keys > 0),
        };
        if volume.is_stored
            && has_own_writes
            && !volume.rescued
            && !ablated!(self, volume_no_rescue)
        {
            self.send_volume_order(VolumeOrder::Rescue);
            return false;
        }
        let recorded = volume.record.as_ref().map(|record| record.position);
        let Some(recorded) = recorded.filter(|_| !ablated!(self, volume_follows_at_once)) else {
            return volume.pending.is_none();
        };
        let is_covered = |position: Option<Position>| {
            position.is_some_and(|it| it.lineage == recorded.lineage && covers(it, recorded))
        };
        if is_contained || (master.is_some() && is_covered(self.announced_position())) {
            return volume.pending.is_none();
        }
        // The master's next announcement will cover the record if its copy does now.
        let current = theirs.and_then(|copy| position_of(&copy, self.epochs.highest));
        if !is_covered(current.filter(|_| self.leadership().is_some())) {
            self.send_volume_order(VolumeOrder::Void);
        }
        false
    }

    fn refresh_containing_copies(&mut self) {
        let Some(own) = self.local.copy().filter(|copy| copy.stored.is_some()) else { return };
        for copy in self.peers.copies(self.clock.awake()) {
            let contains = copy.info.replid == own.info.replid && copy.offset >= own.offset;
            if copy.stored.is_some() && contains {
                self.volume.contained_in.insert(copy.info.run_id);
            } else if copy.info.is_attached() {
                self.volume.contained_in.remove(&copy.info.run_id);
            }
        }
    }

    // --- Planned changes ---

    /// Whether this node has a volume that lacks its copy, or a record of it. It is then neither
    /// ready nor a successor (rule 9.7).
    pub(crate) fn is_unrecorded(&self) -> bool {
        self.settings.persistence && !self.settings.witness && !self.volume.recorded
    }

    /// Whether an outage would still undo a restore, because a sound volume lacks the new data.
    pub(crate) fn awaits_volume(&self) -> bool {
        self.is_unrecorded() && !self.is_volume_failing()
    }

    /// Whether the volume has failed or stalled for so long that the master should move.
    pub(crate) fn is_volume_failing(&self) -> bool {
        let failed = self.volume.unsuccessful.filter(|(_, it)| *it == VolumeResult::Failed);
        let stalled = self.volume.pending.as_ref().map(|_| self.volume.ordered_at);
        let since = failed.map(|(since, _)| since).or(stalled);
        since.is_some_and(|since| self.now().since(since) >= VOLUME_FAILURE_TIMEOUT)
    }

    /// Whether a stopping node may leave its copy to the volume. It may not while a worse copy runs
    /// or is being made, because that copy would be elected without this one (rule 9.7).
    pub(crate) fn may_leave_copy_on_volume(&self, own: &DataCopy) -> bool {
        let ranking = self.ranking();
        let could_lead = |copy: DataCopy| {
            (copy.is_running() || copy.info.is_attached())
                && (self.role.is_leader() || ranking.compare(&copy, own) == Ordering::Less)
        };
        let mut copies = self.peers.reachable(self.now()).filter_map(|(_, _, it)| it.copy);
        self.volume.recorded
            && (!copies.any(could_lead) || ablated!(self, volume_master_stops_first))
    }

    /// Whether a master has recorded all that it had when its last client left at `since`, or has
    /// tried for long enough.
    pub(crate) fn has_final_record(&self, since: Time) -> bool {
        let offset = self.local.read_since(since).and(self.local.copy()).map(|copy| copy.offset);
        let recorded = self.volume.record.as_ref().map(|record| record.position.offset);
        !(self.settings.persistence && self.local.is_hive_master)
            || (offset.is_some() && recorded >= offset)
            || self.now().since(since) >= FINAL_RECORD_TIMEOUT
    }

    // --- What is reported ---

    pub(crate) fn volume_state(&self) -> Option<VolumeState> {
        self.settings.persistence.then(|| {
            let announcement = self.leadership().and_then(|it| self.announcement(&it));
            VolumeState {
                stored: self.local.stored,
                recorded: self.volume.recorded,
                master_records: announcement.is_some(),
                announced: announcement.flatten(),
                members: self.volume.stored_record().map_or(Vec::new(), |it| it.members.clone()),
                start_without: self.cold_start.requested_names(),
            }
        })
    }

    pub(crate) fn volume_status(&self) -> Option<VolumeStatus> {
        self.settings.persistence.then(|| VolumeStatus {
            record: self.volume.record.clone(),
            recorded: self.volume.recorded,
            missing: self
                .leadership()
                .map_or_else(|| self.missing_members(|_| true), |_| Vec::new()),
        })
    }
}

impl Volume {
    /// The record, while it describes the copy in Redis.
    pub(crate) fn stored_record(&self) -> Option<&Record> {
        self.record.as_ref().filter(|_| self.is_stored)
    }

    fn complete(&mut self, id: u64, result: VolumeResult, now: Time) {
        let Some((_, order)) = self.pending.take_if(|(pending, _)| *pending == id) else { return };
        if result != VolumeResult::Done {
            let since = self.unsuccessful.filter(|(_, earlier)| *earlier == result);
            self.unsuccessful = since.or(Some((now, result)));
            self.recorded = false;
            return;
        }
        self.unsuccessful = None;
        match order {
            VolumeOrder::Write(record) => (self.record, self.recorded) = (Some(record), true),
            VolumeOrder::Void => (self.record, self.recorded) = (None, false),
            VolumeOrder::Rescue => self.rescued = true,
        }
    }
}

/// Where a running copy is in its stream.
fn position_of(copy: &DataCopy, epoch: Epoch) -> Option<Position> {
    let (lineage, term) = (copy.lineage?, copy.term.unwrap_or_default());
    Some(Position { lineage, replid: copy.info.replid, term, offset: copy.offset, epoch })
}

/// Whether a stored copy at `position` ranks at least like one at `other` of the same lineage.
fn covers(position: Position, other: Position) -> bool {
    let key = |it: Position| (it.term, it.offset, it.epoch);
    key(position) >= key(other)
}
