//! The Redis beside this sidecar, and its copy of the data (ELECTION 2.1 to 2.4).
//!
//! `INFO` shows neither the term nor the lineage of a copy, and the sidecar forgets both when it
//! restarts. So the node stores them as metadata in its Redis. If Redis restarts empty, the
//! metadata disappears together with the copy that it describes.

use alloc::collections::BTreeMap;

use crate::ranking::copy_state;
use crate::timers::FIRST_DATA_DELAY;
use crate::{
    Action, CopyState, DataCopy, Election, LineageId, Master, RedisAddr, RedisOrder, RedisRole,
    RedisState, ReplId, ReplicationFault, ReplicationInfo, RunId, StoredCopy, StoredMetadata,
    StoredRank, Target, Term, Time,
};

/// Limits the number of Redis processes whose metadata is cached. A hive has a few dozen at most.
const MAX_CACHED_RUNS: usize = 256;

/// What this node knows of its local Redis process. All of it is reset when Redis restarts.
#[derive(Debug, Default)]
pub(crate) struct LocalRedis {
    /// The latest `INFO`, and when it arrived.
    info: Option<(ReplicationInfo, Time)>,
    /// When the previous `INFO` arrived. The latest one was requested after that time.
    previous_read_at: Option<Time>,
    /// What the driver has reported with the latest `INFO`.
    pub(crate) fault: Option<ReplicationFault>,
    /// Redis answers, so it can execute orders.
    pub(crate) responsive: bool,
    /// When Redis last began to answer.
    pub(crate) responsive_since: Time,
    /// Since when Redis has accepted connections without answering.
    pub(crate) silent_since: Option<Time>,
    /// Redis refuses connections, or has never been usable.
    pub(crate) gone: bool,
    lineage: Option<LineageId>,
    provisional_lineage: bool,
    /// When the link to the current master came up.
    link_up_since: Option<Time>,
    /// The first offset that the master reported after the link came up. The replica is in sync
    /// once it has reached it (rule 2.3).
    sync_target_offset: Option<u64>,
    /// The offset after a full sync, until the master sends more data. Redis reports the link as up
    /// for as much as a second before that.
    loaded_offset: Option<u64>,
    /// The master's copy when the last full sync began (rule 2.2).
    sync_origin: Option<SyncOrigin>,
    /// The term of the copy, if known (rule 2.6).
    pub(crate) term: Option<Term>,
    /// Set while Redis has only loaded its copy from the volume (rule 9.3).
    pub(crate) stored: Option<StoredRank>,
    /// The master's term, and an offset that the master had in that term. The local copy gets this
    /// term when it reaches that offset.
    term_target: Option<(Term, u64)>,
    /// With `--sync-replicas`: the last stream of an elected master that this copy was part of.
    pub(crate) elected_stream: Option<ReplId>,
    /// The offset at which the copy has left `elected_stream`, if it has.
    fork_offset: Option<u64>,
    /// When Redis last made progress in loading a data set.
    pub(crate) load_progress_at: Time,
    /// When the previous `INFO` arrived, if it showed the same offset and master as the latest one.
    offset_unchanged_since: Option<Time>,
    /// This Redis is the master of the last known leadership. If it has the role `master` without
    /// being that, its copy does not count as in sync.
    pub(crate) is_hive_master: bool,
    /// The master whose data may replace this copy, because the two were compared or Redis already
    /// replicates from it.
    pub(crate) replaceable_by: Option<RunId>,
    /// This Redis still has the role `master`, but another copy has won. It must be detached, and
    /// no election may keep it as the master.
    pub(crate) deposed: bool,
}

/// What the master had at the start of a full sync. While the replica loads that data, its copy is
/// ranked by these values.
#[derive(Clone, Copy, Debug)]
struct SyncOrigin {
    lineage: LineageId,
    offset: u64,
    term: Option<Term>,
}

/// The metadata that was read from Redis servers, and the metadata that was last sent to them.
#[derive(Debug, Default)]
pub(crate) struct MetadataCache {
    /// The metadata that each Redis process had when it was first read.
    first_read: BTreeMap<RunId, Option<StoredMetadata>>,
    /// The metadata that the local Redis has confirmed to have now, with its run id.
    pub(crate) local: Option<(RunId, Option<StoredMetadata>)>,
    /// The metadata last sent to the local Redis and to the watched master, so that it is not sent
    /// again.
    sent: [Option<(RunId, StoredMetadata)>; 2],
    /// With `--sync-replicas`: since when the local Redis has had metadata to store, without
    /// confirming any.
    pub(crate) unconfirmed_since: Option<Time>,
}

impl Election {
    pub(crate) fn record_local_state(&mut self, state: RedisState, now: Time) {
        match state {
            RedisState::Up(info) => {
                self.record_local_info(info, now);
                self.sessions.record_poll(&info, now);
            }
            RedisState::Busy => self.local.record_unresponsive(false, now),
            RedisState::Silent => self.local.record_unresponsive(true, now),
            // Redis no longer lets the sidecar in, but it still runs and has the copy that it last
            // reported.
            RedisState::Unusable if self.local.info().is_some() => {
                self.local.record_unresponsive(true, now)
            }
            RedisState::Gone | RedisState::Unusable => self.record_local_gone(),
        }
    }

    pub(crate) fn record_local_info(&mut self, info: ReplicationInfo, now: Time) {
        if self.local.run_id().is_some_and(|run_id| run_id != info.run_id) {
            self.record_local_gone();
        }
        if !self.has_read_volume(info.run_id) {
            return;
        }
        let before = self.local.info();
        let sync_started = info.syncing && !before.is_some_and(|before| before.syncing);
        self.record_info_with_volume(info, now);
        if sync_started {
            self.record_sync_origin();
        }
    }

    fn record_local_gone(&mut self) {
        self.local.record_gone();
        self.sync.forget_copy();
        self.orders.record_redis_gone();
    }

    /// Updates the lineage of the local copy (rule 2.4), whether it is in sync (rule 2.3), and when
    /// a copy was last known anywhere (rule 2.7).
    pub(crate) fn refresh_copy(&mut self, now: Time) {
        self.refresh_lineage();
        let run_id = self.local.run_id();
        let last = self.role.last_leadership;
        self.local.is_hive_master = last.is_some_and(|last| Some(last.master.run_id) == run_id);
        if let Some((offset, at)) = self.reported_master_offset() {
            self.local.record_master_offset(offset, at);
        }
        let master = self.leadership().map(|leadership| leadership.master);
        if let Some(master) = master.filter(|master| self.local.is_replica_of(master.addr)) {
            if self.local.info().is_some_and(|info| info.link_up) {
                self.local.replaceable_by = Some(master.run_id);
            }
            // The sidecar restarted during the full sync, and forgot what the master had when it
            // began. The master's current copy is the best estimate.
            if self.local.is_loading_unknown_origin() {
                self.record_sync_origin();
            }
        }
        let has_data = |copy: Option<DataCopy>| copy.is_some_and(|copy| copy.has_data());
        let heard = self.peers.heartbeats(now).any(|(_, _, heartbeat)| has_data(heartbeat.copy));
        if heard || has_data(self.local.copy()) {
            self.copy_seen_at = now;
        }
    }

    /// Remembers the master's lineage, offset and term at the start of a full sync. The local copy
    /// is ranked by them while it loads (rule 2.2).
    pub(crate) fn record_sync_origin(&mut self) {
        let master = self.role.last_leadership.map(|last| last.master);
        if let Some(master) = master {
            let offset = self.reported_master_offset().map_or(0, |(offset, _)| offset);
            let term = self.term_of(master.run_id);
            self.local.sync_origin = Some(SyncOrigin { lineage: master.lineage, offset, term });
        }
    }

    // --- The metadata that is stored in Redis ---

    /// Records the metadata that was read from a Redis.
    pub(crate) fn record_metadata(
        &mut self,
        run_id: RunId,
        metadata: Option<StoredMetadata>,
        is_local: bool,
    ) {
        if ablated!(self, no_terms | forget_terms) {
            return;
        }
        if is_local {
            let known = self.metadata.local.is_some_and(|(stored_run, _)| stored_run == run_id);
            (self.metadata.local, self.metadata.unconfirmed_since) =
                (Some((run_id, metadata)), None);
            if known {
                return;
            }
        }
        self.metadata.record_read(run_id, metadata);
        if let Some(metadata) =
            metadata.filter(|metadata| is_local && self.epochs.is_plausible(metadata.epoch))
        {
            // This node may have voted in that epoch before it restarted, and must not vote in it
            // again.
            self.epochs.join(metadata.epoch);
        }
    }

    /// The metadata that is known to be stored in the local Redis now.
    pub(crate) fn local_metadata(&self) -> Option<StoredMetadata> {
        let (run_id, metadata) = self.metadata.local?;
        metadata.filter(|_| self.local.run_id() == Some(run_id))
    }

    /// The stored description of the copy in the Redis that reported `info`.
    pub(crate) fn stored_copy(&self, info: &ReplicationInfo) -> Option<StoredCopy> {
        self.metadata.get(info.run_id)??.copy_matching(info)
    }

    /// Stores the current metadata in the local Redis. An acting leader also does this for its
    /// master while no sidecar runs there.
    pub(crate) fn store_metadata(&mut self) {
        if ablated!(self, no_terms) {
            return;
        }
        let (epoch, handovers) = (self.epochs.highest, self.pause.handover.newest.counter);
        if let Some(info) = self.local.info()
            && self.local.responsive
            && !info.loading
            // Never overwrite metadata that has not been read yet.
            && self.metadata.get(info.run_id).is_some()
            && self.is_copy_recovered(info.run_id)
        {
            let complete = copy_state(&info) == CopyState::Complete;
            let replid = self.local.elected_stream.unwrap_or(info.replid);
            let lineage = self.local.certain_lineage();
            let copy = self.local.term.filter(|_| complete);
            let copy = copy.map(|term| StoredCopy { replid, term, lineage });
            let mut copy = copy.or_else(|| self.restored_copy());
            if let Some(copy) = copy.as_mut().filter(|_| self.is_restore_unadopted()) {
                copy.term = Term::default();
            }
            let metadata = StoredMetadata {
                epoch,
                copy,
                next_copy: self
                    .incoming_copy()
                    .or(self.volume.promotion.filter(|_| info.is_detached())),
                sync: self.sync_state_to_store(),
                handovers,
            };
            self.send_metadata(Target::Local, info.run_id, metadata);
        }
        if let Some(leader) = self.role.leader()
            && self.is_acting_leader()
            // With `--sync-replicas`, store nothing: that would overwrite metadata that only the
            // master's own node knows.
            && self.settings.sync_replicas == 0
            && let Some(term) = self.master_term()
        {
            let master = leader.leadership.master;
            let sidecar = self.node_of_redis(master.addr);
            if self.peers.heard(sidecar, self.now()).is_none() {
                let copy =
                    StoredCopy { replid: master.replid, term, lineage: Some(master.lineage) };
                let metadata = StoredMetadata {
                    epoch,
                    copy: Some(copy),
                    next_copy: None,
                    sync: None,
                    handovers,
                };
                self.send_metadata(Target::Watched, master.run_id, metadata);
            }
        }
    }

    /// The description of the master's copy, which is about to replace the local one. It is `Some`
    /// from when the local Redis is ordered to replicate that master until it is in sync.
    fn incoming_copy(&self) -> Option<StoredCopy> {
        let leadership = self.leadership()?;
        let ordered = matches!(self.orders.pending(), Some(RedisOrder::Follow(_)));
        let is_following = ordered || self.local.is_replica_of(leadership.master.addr);
        let is_incoming =
            is_following && self.local.term.is_none_or(|term| term.epoch != leadership.epoch);
        let Master { run_id, replid, lineage, .. } = leadership.master;
        let term = self.term_of(run_id).filter(|_| is_incoming)?;
        Some(StoredCopy { replid, term, lineage: Some(lineage) })
    }

    fn send_metadata(&mut self, target: Target, run_id: RunId, metadata: StoredMetadata) {
        if self.metadata.record_sent(target, run_id, metadata) {
            if metadata.sync.is_some() {
                self.metadata.unconfirmed_since.get_or_insert(self.clock.awake());
            }
            self.actions.push(Action::StoreMetadata { target, run_id, metadata });
        }
    }
}

impl LocalRedis {
    /// Records an `INFO` reply, and updates everything that follows from the difference to the
    /// previous one.
    pub(crate) fn record_info(&mut self, info: ReplicationInfo, now: Time) {
        let before = self.info.map(|(info, _)| info);
        if before.is_none_or(|before| before.run_id != info.run_id) {
            *self = LocalRedis { load_progress_at: now, ..LocalRedis::default() };
        }
        self.fault = None;
        self.deposed &= info.role == RedisRole::Master;
        let is_unchanged = |previous: &ReplicationInfo| {
            previous.upstream == info.upstream && previous.offset == info.offset
        };
        let unchanged = self.info.filter(|(before, _)| is_unchanged(before));
        self.offset_unchanged_since = unchanged.map(|(_, at)| at);
        let same_link = before.is_some_and(|before| before.upstream == info.upstream);
        if !info.link_up || !same_link {
            (self.link_up_since, self.sync_target_offset) = (None, None);
        }
        if info.link_up && self.link_up_since.is_none() {
            self.link_up_since = Some(now);
            let continued = before.is_some_and(|before| is_partial_resync(&before, &info));
            self.loaded_offset = (!continued).then_some(info.offset);
        }
        let has_received_data = |loaded| {
            let waited =
                self.link_up_since.is_some_and(|since| now.since(since) >= FIRST_DATA_DELAY);
            info.offset > loaded || waited
        };
        if self.loaded_offset.is_some_and(has_received_data) {
            self.loaded_offset = None;
        }
        let load = |info: &ReplicationInfo| (info.loading, info.loaded_bytes);
        if before.is_none_or(|before| load(&before) != load(&info)) {
            self.load_progress_at = now;
        }
        // A full sync replaces the copy, so the lineage and term of the old copy no longer apply.
        let replid_changed = before.is_some_and(|before| !before.shares_replid(&info));
        self.reset_term_for_new_copy(before, &info, replid_changed);
        let attached = same_link || info.is_detached();
        if info.role == RedisRole::Master || !attached || replid_changed {
            self.term_target = None;
        }
        if copy_state(&info) != CopyState::Complete || replid_changed {
            (self.lineage, self.provisional_lineage) = (None, false);
        }
        let loaded = before.is_some_and(|before| before.loading) && !info.loading;
        if loaded && copy_state(&info) == CopyState::Complete {
            self.lineage = self.sync_origin.map(|origin| origin.lineage);
        }
        self.previous_read_at = self.read_at();
        self.info = Some((info, now));
        if !self.responsive {
            self.responsive_since = now;
        }
        (self.responsive, self.silent_since, self.gone) = (true, None, false);
        self.adopt_term_if_caught_up();
    }

    /// Forgets the position of a stored copy, because Redis has been promoted or has loaded other
    /// data. The next `INFO` then shows a new copy.
    pub(crate) fn end_stored_copy(&mut self) {
        if let (Some(_), Some((info, _))) = (self.stored.take(), &mut self.info) {
            (info.has_backlog, self.lineage) = (false, None);
        }
    }

    /// The latest `INFO` of the current Redis process.
    pub(crate) fn info(&self) -> Option<ReplicationInfo> {
        self.info.map(|(info, _)| info)
    }

    /// When the latest `INFO` arrived.
    pub(crate) fn read_at(&self) -> Option<Time> {
        self.info.map(|(_, at)| at)
    }

    /// When the latest `INFO` arrived, unless it may have been requested before `since`.
    pub(crate) fn read_since(&self, since: Time) -> Option<Time> {
        self.read_at().filter(|at| self.previous_read_at.unwrap_or(*at) >= since)
    }

    /// Sets the term of the copy, unless it already has a later one.
    pub(crate) fn raise_term(&mut self, term: Option<Term>) {
        self.term = self.term.max(term);
    }

    /// Notes that the master had this offset in this term at the time `at`, so that the local copy
    /// gets the term when it reaches the offset. Ignored unless the replication link was already up
    /// at that time (rule 2.6).
    pub(crate) fn record_term_offset(&mut self, term: Term, offset: u64, at: Time) {
        let link_was_up = self.link_up_since.is_some_and(|since| at > since);
        if link_was_up && self.term_target.is_none_or(|(known, _)| known != term) {
            self.term_target = Some((term, offset));
            self.adopt_term_if_caught_up();
        }
    }

    /// Gives the copy the master's term once it has reached the master's offset, even if it was
    /// detached since.
    fn adopt_term_if_caught_up(&mut self) {
        let Some((info, _)) = self.info else { return };
        let in_sync = copy_state(&info) == CopyState::Complete && self.loaded_offset.is_none();
        if let Some((term, offset)) = self.term_target
            && in_sync
            && info.offset >= offset
        {
            self.term = self.term.max(Some(term));
        }
    }

    /// Sets the term when a copy becomes complete. A replica gets the term that its master had when
    /// the full sync began, and a promoted empty Redis gets 0. In the first `INFO` after the
    /// sidecar's start, the term is unknown.
    fn reset_term_for_new_copy(
        &mut self,
        before: Option<ReplicationInfo>,
        info: &ReplicationInfo,
        replid_changed: bool,
    ) {
        let previous_state = before.map(|before| copy_state(&before));
        let replica = info.role == RedisRole::Replica;
        let is_new_copy =
            previous_state != Some(CopyState::Complete) || (replid_changed && replica);
        if is_new_copy {
            (self.elected_stream, self.fork_offset) = (None, None);
        }
        if is_new_copy && copy_state(info) == CopyState::Complete {
            self.term = match previous_state {
                None => None,
                Some(_) if replica => self.sync_origin.and_then(|origin| origin.term),
                Some(_) => Some(Term::default()),
            };
        }
    }

    /// Redis is alive but does not answer (`silent`) or is busy. Its last `INFO` stays valid.
    fn record_unresponsive(&mut self, silent: bool, now: Time) {
        self.responsive = false;
        self.gone = false;
        if silent {
            self.silent_since.get_or_insert(now);
        } else {
            self.silent_since = None;
        }
    }

    /// The Redis process has ended, and its data is gone.
    fn record_gone(&mut self) {
        *self = LocalRedis { gone: true, ..LocalRedis::default() };
    }

    /// Adds the master's term to the record of what the master had when the full sync began. The
    /// term may become known only after that.
    pub(crate) fn fill_origin_term(&mut self, term: Option<Term>) {
        if let Some(origin) = &mut self.sync_origin {
            origin.term = origin.term.or(term);
        }
    }

    /// Whether Redis loads a copy, and this node does not know what the master had when the sync
    /// began.
    fn is_loading_unknown_origin(&self) -> bool {
        self.sync_origin.is_none() && self.info.is_some_and(|(info, _)| info.loading)
    }

    /// Notes an offset that the master reported at the time `at`. The first one after the link came
    /// up is the offset that the replica must reach to be in sync (rule 2.3).
    fn record_master_offset(&mut self, offset: u64, at: Time) {
        if self.sync_target_offset.is_none() && self.link_up_since.is_some_and(|since| at > since) {
            self.sync_target_offset = Some(offset);
        }
    }

    /// Notes whether the copy is still in the stream of an elected master, given the `last_master`
    /// that this node followed or led. A Redis that a person promotes begins a stream of its own.
    /// No write in that stream was confirmed, so the copy ranks at the offset where it left (rule
    /// 8.3).
    pub(crate) fn track_stream(&mut self, last_master: Option<Master>) {
        let complete = self.info().filter(|info| copy_state(info) == CopyState::Complete);
        let Some(info) = complete else { return };
        let stream = *self.elected_stream.get_or_insert(info.replid);
        if stream == info.replid || last_master.is_some_and(|it| it.replid == info.replid) {
            (self.elected_stream, self.fork_offset) = (Some(info.replid), None);
        } else if stream == info.replid2 {
            self.fork_offset = Some(info.second_offset.saturating_sub(1));
        }
    }

    pub(crate) fn has_left_stream(&self) -> bool {
        self.fork_offset.is_some()
    }

    /// Sets a lineage that is known for certain (rule 2.4).
    pub(crate) fn set_lineage(&mut self, lineage: LineageId) {
        (self.lineage, self.provisional_lineage) = (Some(lineage), false);
    }

    /// The lineage, unless it is unknown or provisional.
    fn certain_lineage(&self) -> Option<LineageId> {
        self.lineage.filter(|_| !self.provisional_lineage)
    }

    /// Whether the copy is complete, but its lineage is unknown or provisional.
    pub(crate) fn is_lineage_uncertain(&self) -> bool {
        self.info.is_some_and(|(info, _)| copy_state(&info) == CopyState::Complete)
            && (self.lineage.is_none() || self.provisional_lineage)
    }

    /// Uses the replication id as a provisional lineage, until a node knows the real one (rule
    /// 2.4).
    pub(crate) fn assume_lineage(&mut self) {
        if let (None, Some((info, _))) = (self.lineage, &self.info) {
            (self.lineage, self.provisional_lineage) = (Some(info.replid), true);
        }
    }

    /// The copy as it is reported to other nodes.
    pub(crate) fn copy(&self) -> Option<DataCopy> {
        let (info, _) = self.info?;
        let state = copy_state(&info);
        let (lineage, offset, term) = match (state, self.sync_origin) {
            _ if self.stored.is_some() => (self.lineage, info.offset, self.term),
            (CopyState::Empty, _) => (None, info.offset, None),
            (CopyState::Loading, Some(origin)) => {
                (Some(origin.lineage), origin.offset, origin.term)
            }
            (CopyState::Loading, None) => (self.lineage, 0, None),
            (CopyState::Complete, _) => {
                (self.lineage, self.fork_offset.unwrap_or(info.offset), self.term)
            }
        };
        let reached =
            self.sync_target_offset.is_some_and(|target_offset| info.offset >= target_offset);
        let in_sync = state == CopyState::Complete
            && match info.role {
                RedisRole::Master => self.is_hive_master,
                RedisRole::Replica => info.link_up && reached && self.loaded_offset.is_none(),
            };
        let (provisional_lineage, stored) = (self.provisional_lineage, self.stored);
        Some(DataCopy { info, state, lineage, provisional_lineage, offset, in_sync, term, stored })
    }

    /// The local copy; `None` while Redis does not answer, because it can then be neither detached
    /// nor promoted.
    pub(crate) fn responsive_copy(&self) -> Option<DataCopy> {
        self.copy().filter(|_| self.responsive)
    }

    /// Whether Redis reported the same offset twice after `at`. It has then applied everything that
    /// its master had sent.
    pub(crate) fn drained_since(&self, at: Time) -> bool {
        self.offset_unchanged_since.is_some_and(|before| before > at)
    }

    pub(crate) fn run_id(&self) -> Option<RunId> {
        self.info.map(|(info, _)| info.run_id)
    }

    /// Whether Redis is configured as a replica of this address, even if the link is down.
    pub(crate) fn is_replica_of(&self, master: RedisAddr) -> bool {
        self.info.is_some_and(|(info, _)| {
            info.role == RedisRole::Replica && info.upstream == Some(master)
        })
    }
}

/// Whether a replica continued its stream when the link came up. It then receives data at once,
/// whereas after a full sync it may wait for a second.
fn is_partial_resync(before: &ReplicationInfo, after: &ReplicationInfo) -> bool {
    let same = before.replid == after.replid && before.replid2 == after.replid2;
    let complete = copy_state(before) == CopyState::Complete && !before.syncing;
    complete && before.offset <= after.offset && (same || before.replid == after.replid2)
}

impl MetadataCache {
    /// The metadata that was read from this Redis process. `None` if it was not read yet,
    /// `Some(None)` if there is none.
    pub(crate) fn get(&self, run_id: RunId) -> Option<Option<StoredMetadata>> {
        self.first_read.get(&run_id).copied()
    }

    /// Caches what was read from this Redis process; `None` means that it has no metadata.
    fn record_read(&mut self, run_id: RunId, metadata: Option<StoredMetadata>) {
        if self.first_read.len() >= MAX_CACHED_RUNS && !self.first_read.contains_key(&run_id) {
            self.first_read.pop_first();
        }
        self.first_read.insert(run_id, metadata);
    }

    /// Notes that this metadata is to be stored. Returns `false` if the same metadata was already
    /// sent.
    fn record_sent(&mut self, target: Target, run_id: RunId, metadata: StoredMetadata) -> bool {
        let [local, watched] = &mut self.sent;
        let sent = match target {
            Target::Local => local,
            Target::Watched => watched,
        };
        sent.replace((run_id, metadata)) != Some((run_id, metadata))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::examples::{INFO, MASTER};
    use crate::{Epoch, HexId};

    fn replica(offset: u64, link_up: bool) -> ReplicationInfo {
        let (role, upstream) = (RedisRole::Replica, Some(MASTER.addr));
        ReplicationInfo { role, upstream, link_up, offset, ..INFO }
    }

    fn is_in_sync(local: &LocalRedis) -> bool {
        local.copy().is_some_and(|copy| copy.in_sync)
    }

    #[test]
    fn a_replica_is_in_sync_when_it_has_what_its_master_had_after_the_link_came_up() {
        let mut local = LocalRedis::default();
        local.record_info(replica(50, false), Time(1));
        local.record_info(replica(50, true), Time(2));
        local.record_master_offset(40, Time(2));
        assert!(!is_in_sync(&local), "an offset from before the link came up does not count");
        local.record_master_offset(60, Time(3));
        local.record_info(replica(59, true), Time(4));
        assert!(!is_in_sync(&local));
        local.record_info(replica(60, true), Time(5));
        assert!(is_in_sync(&local));
    }

    #[test]
    fn a_restart_forgets_all_that_was_known_of_the_copy() {
        let mut local = LocalRedis::default();
        local.record_info(INFO, Time(1));
        local.raise_term(Some(Term::from_number(3)));
        local.deposed = true;
        local.record_info(ReplicationInfo { run_id: HexId([7; 20]), ..INFO }, Time(2));
        assert_eq!((local.term, local.deposed), (None, false));
        local.record_gone();
        assert!(local.gone && local.copy().is_none() && !local.responsive);
    }

    const RUN: RunId = HexId([1; 20]);

    #[test]
    fn metadata_is_sent_once_to_each_redis() {
        let metadata = StoredMetadata {
            epoch: Epoch(1),
            copy: None,
            next_copy: None,
            sync: None,
            handovers: 0,
        };
        let mut cache = MetadataCache::default();
        assert!(
            cache.record_sent(Target::Local, RUN, metadata)
                && !cache.record_sent(Target::Local, RUN, metadata)
        );
        assert!(cache.record_sent(Target::Watched, RUN, metadata));
        assert!(cache.record_sent(
            Target::Local,
            RUN,
            StoredMetadata { epoch: Epoch(2), ..metadata }
        ));
    }

    #[test]
    fn missing_metadata_differs_from_unread_metadata() {
        let mut cache = MetadataCache::default();
        assert_eq!(cache.get(RUN), None);
        cache.record_read(RUN, None);
        assert_eq!(cache.get(RUN), Some(None));
    }
}
