//! `--persistence`: what the record on the volume says, and when (ELECTION 9.1 to 9.3, 9.7, 9.8).
//!
//! Append-only files do not show how recent their data is, so the node keeps a [`Record`] beside
//! them.
//!
//! Invariant: a record never claims more than the disk has, and the master records first, so that no
//! replica outranks it when all processes end at once.

use alloc::vec::Vec;
use core::cmp::Ordering;
use core::mem;

use crate::facts::Facts;
use crate::rules::ranking::contains_copy;
use crate::rules::{PauseState, SyncReplicas, compat, ranking};
use crate::timers::{
    FINAL_RECORD_TIMEOUT, RECORD_INTERVAL, VOLUME_FAILURE_TIMEOUT, VOLUME_SWITCHOVER_BACKOFF,
};
use crate::{
    DataCopy, Epoch, Leadership, Marker, Master, NodeId, Position, Record, RedisOrder, ReplId,
    Time, VolumeOrder, VolumeState,
};

/// What the next record has to say. It is reset when Redis restarts.
#[derive(Debug, Default)]
pub(crate) struct Recorder {
    /// When this node last handed the master over because it could not record.
    switched_over_at: Option<Time>,
    /// The announced position that this replica has to reach before it records it. It is kept until
    /// then, because a replica that lags may never reach the newest one.
    target: Option<Position>,
    /// The markers that wait for a record, each with the stream and offset read after it.
    markers: Vec<(Marker, ReplId, u64)>,
}

pub(crate) enum RecordFate {
    /// The record does not overstate the new data.
    Stays,
    AwaitsAnnouncement,
    Void,
}

impl Recorder {
    // --- Writing the record ---

    /// The record to write now. A position that has only moved is recorded once a second, unless the
    /// process `may_exit`.
    pub(crate) fn due_record(
        &mut self,
        facts: &Facts,
        sync: &SyncReplicas,
        pause: &PauseState,
        may_exit: bool,
    ) -> Option<Record> {
        let wanted = self.wanted_record(facts, sync, pause)?;
        let written = facts.volume.record().filter(|_| facts.volume.holds_running_copy());
        let only_moved = written.is_some_and(|written| {
            let position = Position { offset: wanted.position.offset, ..written.position };
            Record { position, ..written.clone() } == wanted
        });
        let is_urgent = !only_moved || !self.markers.is_empty() || may_exit;
        let is_due = is_urgent || facts.elapsed(facts.volume.ordered_at()) >= RECORD_INTERVAL;
        (is_due && written != Some(&wanted)).then_some(wanted)
    }

    /// The markers that have waited for a record.
    pub(crate) fn take_markers(&mut self) -> Vec<(Marker, ReplId, u64)> {
        mem::take(&mut self.markers)
    }

    pub(crate) fn record_switchover(&mut self, facts: &Facts) {
        self.switched_over_at = Some(facts.now());
    }

    /// The record that the running copy should have; `None` if there is no such copy or position.
    fn wanted_record(
        &mut self,
        facts: &Facts,
        sync: &SyncReplicas,
        pause: &PauseState,
    ) -> Option<Record> {
        // The record stays void from the moment when other data is about to be loaded. The order to load
        // it may still be executed after the restore was cancelled.
        let may_load =
            facts.is_restoring() || matches!(facts.orders.pending(), Some(RedisOrder::Follow(_)));
        let copy = facts.local.responsive_copy().filter(|_| !may_load);
        let copy = copy.filter(|it| it.is_complete() && it.is_running() && !it.info.syncing)?;
        let written = facts.volume.record().map(|it| (it.position, it.was_master));
        // A record begins to count with the position of the copy itself, which covers all writes that
        // this node has confirmed without a record.
        let counts_until = sync.epoch_to_record(facts);
        let has_counted = facts.volume.record().is_some_and(|it| it.counts_until.is_some());
        let new = self.position_to_record(facts, &copy, counts_until.is_some() && !has_counted);
        let (position, was_master) = match (new, written) {
            (Some((new, _)), Some(old)) if new.lineage == old.0.lineage && !covers(new, old.0) => {
                old
            }
            (new, old) => new.or(old)?,
        };
        Some(Record {
            position,
            was_master,
            site_takeovers: pause.takeover().counter,
            last_write: facts.last_write(),
            tolerated_losses: sync.tolerated_losses(),
            members: facts.membership.data_members().cloned().collect(),
            writes: facts.write_level(),
            counts_until: counts_until.filter(|_| has_counted || new.is_some()),
        })
    }

    /// The position that this node may record now, and whether its Redis is the master (rules 9.2,
    /// 9.8).
    fn position_to_record(
        &mut self,
        facts: &Facts,
        copy: &DataCopy,
        begins_to_count: bool,
    ) -> Option<(Position, bool)> {
        let last = facts.role.last_leadership()?;
        self.markers.retain(|(marker, replid, _)| {
            marker.epoch == last.epoch && *replid == copy.info.replid
        });
        let marked = self.markers.iter().map(|(_, _, offset)| *offset).max();
        let is_master = copy.info.run_id == last.master.run_id && !copy.info.is_attached();
        let is_replica = copy.is_attached_to(&last.master);
        let goes_first =
            marked.is_some() || begins_to_count || ablated!(facts, volume_replica_records_first);
        if is_master || (is_replica && goes_first) {
            let own = position_of(copy, last.epoch)?;
            return Some((
                Position { offset: own.offset.max(marked.unwrap_or(0)), ..own },
                is_master,
            ));
        }
        let in_stream = |position: &Position| is_replica && position.replid == copy.info.replid;
        let is_reached = |position: &Position| position.offset <= copy.offset;
        let newest = announced_position(facts).filter(in_stream);
        let target = self.target.filter(in_stream);
        self.target = target.filter(|target| !is_reached(target)).or(newest);
        newest.filter(is_reached).or(target.filter(is_reached)).map(|position| (position, false))
    }

    /// Keeps a marker that must not be confirmed before the volume has recorded it, and returns
    /// whether it did. That marker is handled again after the next record (rule 9.8).
    pub(crate) fn defer_unrecorded(
        &mut self,
        facts: &Facts,
        marker: Marker,
        replid: ReplId,
        offset: u64,
    ) -> bool {
        let is_recorded = facts.volume.record().is_some_and(|record| {
            let position = record.position;
            (position.replid, position.epoch) == (replid, marker.epoch)
                && position.offset >= offset
                && Some(position.term) >= facts.local.term()
                && record.last_write.epoch >= marker.epoch
        });
        if !facts.confirms_by_record() || is_recorded {
            return false;
        }
        // A newer marker of a node confirms its older ones too. Only those stay that the record
        // under way will confirm.
        let under_way = match facts.volume.pending_order() {
            Some(VolumeOrder::Write(record)) => record.position.offset,
            _ => 0,
        };
        self.markers.retain(|(old, _, at)| old.node != marker.node || *at <= under_way);
        self.markers.push((marker, replid, offset));
        true
    }

    /// Whether this master should hand over because its records fail or stall (rule 9.7). All disks
    /// may be slow, so a node that has just handed over waits before it does so again.
    pub(crate) fn should_hand_over_to_record(&self, facts: &Facts) -> bool {
        let now = facts.now();
        let is_recent = |at| now.since(at) < VOLUME_SWITCHOVER_BACKOFF;
        // A long script delays the record too, and has ended when Redis answers again.
        let since =
            facts.volume.unsuccessful_since().map(|at| at.max(facts.local.responsive_since()));
        !self.switched_over_at.is_some_and(is_recent)
            && since.is_some_and(|since| now.since(since) >= VOLUME_FAILURE_TIMEOUT)
    }
}

// --- The master records first ---

/// `None` if the master of this leadership does not record first: it has no volume, no sidecar,
/// or a disk that does not keep up. Otherwise the newest position that it has recorded, if any.
fn announcement(facts: &Facts, leadership: &Leadership) -> Option<Option<Position>> {
    let (now, volume) = (facts.now(), &facts.volume);
    if let Some(since) = facts.role.leader_since() {
        let record = volume.record().filter(|record| record.was_master);
        let position = record.map(|record| record.position);
        let position = position.filter(|it| it.replid == leadership.master.replid);
        let keeps_up = match position {
            Some(_) => volume.keeps_up(now),
            None => !volume.has_failed() && now.since(since) < RECORD_INTERVAL,
        };
        let records = facts.settings.persistence && !facts.is_acting_leader() && keeps_up;
        return records.then_some(position);
    }
    // A follower that does not hear its leader relies on a node that does.
    let mut heard = facts.heartbeats().filter(|(_, _, it)| {
        let following = it.following.filter(|following| following.heard_ago_ms.is_some());
        following.is_some_and(|it| it.leadership.master.run_id == leadership.master.run_id)
    });
    let source = match facts.heartbeat(leadership.leader) {
        Some(leader) => leader,
        None => heard.next()?.2,
    };
    let state = source.volume.as_ref().filter(|state| state.master_records)?;
    Some(state.announced)
}

/// The newest position of the master that a replica may record (rule 9.2).
fn announced_position(facts: &Facts) -> Option<Position> {
    let leadership = facts.leadership()?;
    let current = || position_of(&facts.master_copy()?, leadership.epoch);
    announcement(facts, &leadership).unwrap_or_else(current)
}

/// Whether clients wait for the first record of a new master. If all processes ended before it,
/// the old master would win, and the writes to the new one would be lost.
pub(crate) fn awaits_first_record(facts: &Facts, leadership: &Leadership) -> bool {
    announcement(facts, leadership) == Some(None) && !ablated!(facts, volume_serves_unrecorded)
}

// --- Before other data is loaded ---

/// What has to happen to the record before Redis loads the data of `master`, or without one, other
/// data (rule 9.3).
pub(crate) fn record_fate(facts: &Facts, master: Option<Master>) -> RecordFate {
    let (own, theirs) = (facts.local.copy(), master.and_then(|it| facts.copy_of_master(&it)));
    let is_contained = own.zip(theirs).is_some_and(|(own, it)| contains_copy(&it, &own));
    let recorded = facts.volume.record().map(|record| record.position);
    let Some(recorded) = recorded.filter(|_| !ablated!(facts, volume_follows_at_once)) else {
        return RecordFate::Stays;
    };
    // A stored copy may rank below its record, which then has to bring the data version back (rule 9.13).
    let term = own.filter(|own| own.stored.is_some()).and_then(|own| own.term);
    let recorded = Position { term: term.unwrap_or(recorded.term), ..recorded };
    let is_covered = |position: Option<Position>| {
        position
            .is_some_and(|it| it.lineage.is_same_data_set(recorded.lineage) && covers(it, recorded))
    };
    if is_contained || (master.is_some() && is_covered(announced_position(facts))) {
        return RecordFate::Stays;
    }
    // The master's next announcement will cover the record if its copy does now.
    let current = theirs.and_then(|copy| position_of(&copy, facts.epochs.highest()));
    match is_covered(current.filter(|_| facts.leadership().is_some())) {
        true => RecordFate::AwaitsAnnouncement,
        false => RecordFate::Void,
    }
}

// --- Planned changes ---

/// Whether this node has a volume that lacks its copy, or a record of it. It is then neither
/// ready nor a successor (rule 9.7).
pub(crate) fn is_unrecorded(facts: &Facts, pause: &PauseState) -> bool {
    facts.settings.persistence && !facts.settings.witness && !is_recorded(facts, pause)
}

/// After a full sync the record keeps its position until the master announces a new one. A
/// restore or a takeover that it does not show yet would be lost in an outage.
pub(crate) fn is_recorded(facts: &Facts, pause: &PauseState) -> bool {
    record_of_copy(facts).is_some_and(|record| record.site_takeovers >= pause.takeover().counter)
}

/// The record, if the volume has the running copy and the record shows its last restore.
pub(crate) fn record_of_copy(facts: &Facts) -> Option<&Record> {
    let data_version = facts.local.term().map(|term| term.data_version);
    let record = facts.volume.record().filter(|_| facts.volume.holds_running_copy());
    record.filter(|record| Some(record.position.term.data_version) >= data_version)
}

/// Whether an outage would still undo a restore, because a sound volume lacks the new data.
pub(crate) fn awaits_volume(facts: &Facts, pause: &PauseState) -> bool {
    is_unrecorded(facts, pause) && !facts.is_volume_failing()
}

/// Whether a stopping node may leave its copy to the volume. It may not while a worse copy runs
/// or is being made, because that copy would be elected without this one (rule 9.7).
pub(crate) fn may_leave_copy_on_volume(facts: &Facts, own: &DataCopy) -> bool {
    let ranking = ranking::order(facts);
    let could_lead = |copy: DataCopy| {
        (copy.is_running() || copy.info.is_attached())
            && (facts.role.is_leader() || ranking.compare(&copy, own) == Ordering::Less)
    };
    let mut copies = facts.reachable().filter_map(|(_, _, it)| it.copy);
    facts.volume.holds_running_copy()
        && (!copies.any(could_lead) || ablated!(facts, volume_master_stops_first))
}

/// Whether a master has recorded all that it had when its last client left at `since`, or has
/// tried for long enough.
pub(crate) fn has_final_record(facts: &Facts, since: Time) -> bool {
    let offset = facts.local.read_since(since).and(facts.local.copy()).map(|copy| copy.offset);
    let recorded = facts.volume.record().map(|record| record.position.offset);
    !(facts.settings.persistence && facts.local.is_hive_master())
        || (offset.is_some() && recorded >= offset)
        || facts.elapsed(since) >= FINAL_RECORD_TIMEOUT
}

// --- What is reported ---

/// A node whose record has a higher data version than the copy that runs there. That volume would win after a
/// restart, although it lacks the latest writes (rule 9.13).
pub(crate) fn node_with_outdated_record(facts: &Facts) -> Option<NodeId> {
    let own = facts
        .local
        .complete_copy()
        .filter(|it| it.is_running() && facts.volume.holds_running_copy());
    let terms = facts.volume.record().zip(own.and_then(|own| own.term));
    let is_outdated =
        terms.is_some_and(|(record, own)| record.position.term.data_version > own.data_version);
    is_outdated
        .then_some(facts.settings.me)
        .or(compat::leader_with_outdated_record(facts).map(|(node, _)| node))
}

pub(crate) fn state(facts: &Facts, pause: &PauseState) -> Option<VolumeState> {
    facts.settings.persistence.then(|| {
        let announcement = facts.leadership().and_then(|it| announcement(facts, &it));
        VolumeState {
            stored: facts.local.copy().and_then(|copy| copy.stored),
            recorded: is_recorded(facts, pause) && facts.volume.keeps_up(facts.now()),
            master_records: announcement.is_some(),
            announced: announcement.flatten(),
            members: facts.ranking_record().map_or(Vec::new(), |it| it.members.clone()),
            start_without: facts.own_start_without().to_vec(),
        }
    })
}

/// Whether an outage could still make this hive forget the takeover, because fewer volumes have
/// recorded it than would have to record a write. Clients are held meanwhile: their refusal
/// tells the other hive that it may serve.
pub(crate) fn awaits_takeover_records(
    facts: &Facts,
    sync: &SyncReplicas,
    pause: &PauseState,
) -> bool {
    let heard = facts.heartbeats();
    let heard = heard.filter_map(|(_, _, it)| Some(it.volume.as_ref()?.recorded && it.handed_over));
    let volumes = heard.chain(state(facts, pause).map(|own| own.recorded));
    let recorded = volumes.map(u32::from).reduce(|sum, it| sum + it);
    pause.is_takeover_recent(facts) && recorded.is_some_and(|it| it <= sync.copies_needed(facts))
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Settings;
    use crate::examples::default_settings;
    use crate::frame::Heartbeat;

    #[test]
    fn a_replica_records_only_a_position_that_it_has_and_its_master_has_recorded() {
        let mut facts = Facts::example(Settings { persistence: true, ..default_settings() });
        let epoch = facts.join_leader(2).epoch;
        let own = position_of(&facts.local.copy().expect("Redis has answered"), epoch);
        let (sync, pause) = (SyncReplicas::default(), PauseState::default());
        let cases = [(1, None, None), (2, Some(1_001), None), (3, Some(900), Some(900))];
        for (seq, announced, recorded) in cases {
            let announced = own.zip(announced).map(|(own, offset)| Position { offset, ..own });
            let volume =
                Some(VolumeState { master_records: true, announced, ..Default::default() });
            facts.hear(2, "n2", seq, Heartbeat { volume, ..Heartbeat::default() });
            let record = Recorder::default().due_record(&facts, &sync, &pause, false);
            assert_eq!(record.map(|record| record.position.offset), recorded);
        }
    }
}
