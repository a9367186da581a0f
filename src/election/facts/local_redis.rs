//! The Redis beside this sidecar, and its copy of the data (ELECTION 2.1 to 2.4).
//!
//! `INFO` shows neither the term nor the lineage of a copy, and the sidecar forgets both when it
//! restarts. So the node stores them as metadata in its Redis. If Redis restarts empty, the
//! metadata disappears together with the copy that it describes.

use alloc::collections::BTreeMap;
use core::mem;
use core::time::Duration;

use crate::facts::Facts;
use crate::facts::streams::{KnownStreams, Stream};
use crate::timers::{FIRST_DATA_DELAY, LOAD_STALL_TIMEOUT, METADATA_STORE_TIMEOUT};
use crate::{
    CopyState, DataCopy, DataSetState, LineageId, Master, Position, RedisAddr, RedisRole, ReplId,
    ReplicationFault, ReplicationInfo, RunId, StoredCopy, StoredMetadata, StoredRank, Target, Term,
    Time, WriteLevel, copy_state,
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
    fault: Option<ReplicationFault>,
    /// This replica has been unable to confirm writes for a while, so it is not in sync (rule 2.3).
    cannot_confirm: bool,
    responsive: bool,
    responsive_since: Time,
    silent_since: Option<Time>,
    gone: bool,
    streams: KnownStreams,
    /// The replication id that stands in for the lineage of adopted data, until a node knows the real one.
    provisional_lineage: Option<LineageId>,
    /// When the link to the current master came up.
    link_up_since: Option<Time>,
    /// The first offset that the master reported after the link came up. The replica is in sync
    /// once it has reached it (rule 2.3).
    sync_target_offset: Option<u64>,
    /// The offset after a full sync, until the master sends more data. Redis reports the link as up
    /// for as much as a second before that.
    loaded_offset: Option<u64>,
    /// The master's copy when the last full sync began. It only decides whether an election waits for
    /// the load, and says nothing about the copy afterwards (rule 2.2).
    sync_source: Option<DataCopy>,
    /// The newest term that any copy has reported for the stream of this master, and since when.
    reported_term: Option<(Term, Time)>,
    /// Set while Redis has only loaded its copy from the volume (rule 9.3).
    stored: Option<StoredRank>,
    admission: Admission,
    /// Redis is empty, although its volume has a record with writes (rule 9.11).
    has_flushed: bool,
    /// Set while Redis has the data of a restore or an import that did not succeed: its number of keys.
    abandoned_keys: Option<u64>,
    /// With `--persistence`: what is known of the writes to the data set of this lineage.
    writes: Option<(LineageId, WriteLevel)>,
    /// The master's term, and an offset that the master had in that term. The local copy gets this
    /// term when it reaches that offset.
    term_target: Option<(Term, u64)>,
    /// With `--sync-replicas`: the last stream of an elected master that this copy was part of.
    elected_stream: Option<ReplId>,
    /// The offset at which the copy has left `elected_stream`, if it has.
    fork_offset: Option<u64>,
    /// When Redis last made progress in loading a data set.
    load_progress_at: Time,
    /// When the previous `INFO` arrived, if it showed the same offset and master as the latest one.
    offset_unchanged_since: Option<Time>,
    offset_changed_at: Time,
    is_hive_master: bool,
    deposed: bool,
}

/// The metadata that was read from Redis servers, and the metadata that was last sent to them.
#[derive(Debug, Default)]
pub(crate) struct MetadataCache {
    /// The metadata that each Redis process had when it was first read.
    first_read: BTreeMap<RunId, Option<StoredMetadata>>,
    /// The metadata that the local Redis has confirmed to have now, with its run id.
    local: Option<(RunId, Option<StoredMetadata>)>,
    /// The metadata last sent to the local Redis and to the watched master, so that it is not sent
    /// again.
    sent: [Option<(RunId, StoredMetadata)>; 2],
    /// With `--sync-replicas`: since when the local Redis has had metadata to store, without
    /// confirming any.
    unconfirmed_since: Option<Time>,
}

/// Whether the stored copy of this node takes part in the ranking.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Admission {
    #[default]
    Ranks,
    /// It is another data set, whose size is not known until Redis has loaded it.
    Loading,
    /// It is another data set and would win. It stays as it is until a person chooses.
    HeldBack,
    /// A person has chosen a copy that was held back, so it outranks all others.
    Chosen,
    /// It is rescued, and then replaced by the master's copy.
    Discarded,
}

/// A node that does not report its data set may have had any write.
pub(crate) const UNKNOWN_STATE: DataSetState =
    DataSetState { writes: WriteLevel::Written, held_back: None };

impl Facts {
    /// Updates the lineage of the local copy (rule 2.4), whether it is in sync (rule 2.3), and when
    /// a copy was last known anywhere (rule 2.7).
    pub(crate) fn refresh_copy(&mut self, now: Time) {
        self.refresh_lineage();
        let run_id = self.local.run_id();
        let last = self.role.last_leadership();
        self.local.is_hive_master = last.is_some_and(|last| Some(last.master.run_id) == run_id);
        if let Some((offset, at)) = self.reported_master_offset() {
            self.local.record_master_offset(offset, at);
        }
        if let Some(master) = self.master().filter(|it| self.local.is_replica_of(it.addr)) {
            let has_stream = self
                .local
                .complete_copy()
                .is_some_and(|it| it.info.replid == master.replid && !it.is_unknown());
            let is_approved = self.local.approved_stream() == Some(master.replid);
            // Redis has this stream already, or the sidecar has restarted since it approved it.
            if has_stream && !is_approved {
                self.approve_stream(&master, self.local.term());
            } else if self.local.sync_source.is_none() {
                self.record_sync_start();
            }
        }
        if self.all_copies().any(|copy| copy.has_data()) {
            self.copy_seen_at = now;
        }
    }

    /// Whether the link of the local Redis is up, and carries the stream of this master. Redis may report
    /// the link to an earlier process at that address as up for a minute.
    pub(crate) fn is_linked_to(&self, master: &Master) -> bool {
        let watched = self.watched_info_of(master).filter(|info| info.role == RedisRole::Master);
        let streams = [Some(master.replid), watched.map(|info| info.replid)];
        self.local.info().is_some_and(|info| info.link_up && streams.contains(&Some(info.replid)))
    }

    /// Whether `--restore-from` is set, and the driver has not yet reported that there is no
    /// backup (rule 2.13).
    pub(crate) fn needs_backup_choice(&self) -> bool {
        self.settings.has_restore_source && !self.bootstrap_empty
    }

    /// Notes whether the hive may start empty, because no node has a backup.
    pub(crate) fn allow_empty_start(&mut self, allowed: bool) {
        self.bootstrap_empty = allowed;
    }

    /// How long this node has known of no copy anywhere (rule 2.7).
    pub(crate) fn time_without_copy(&self) -> Duration {
        self.elapsed(self.copy_seen_at)
    }

    /// Notes that the local Redis may copy this master, and the term that a full sync from it brings.
    pub(crate) fn approve_stream(&mut self, master: &Master, term: Option<Term>) {
        let Master { replid, lineage, .. } = *master;
        self.local.streams.expect(Some(Stream { replid, lineage: Some(lineage), term }));
        self.local.sync_source = self.copy_of_master(master);
    }

    /// Notes that the promotion of an empty or a stored copy is about to begin a stream (rule 9.5).
    pub(crate) fn expect_new_stream(&mut self) {
        let first = Stream { term: Some(Term::default()), ..Stream::default() };
        self.local.streams.expect(Some(self.volume.promotion().map_or(first, Stream::from)));
    }

    /// Remembers what the approved master has at the start of a full sync (rule 2.2).
    pub(crate) fn record_sync_start(&mut self) {
        let approved =
            self.role.last_master().filter(|it| Some(it.replid) == self.local.approved_stream());
        let source = approved.and_then(|master| self.copy_of_master(&master));
        self.local.sync_source = source.or(self.local.sync_source);
    }

    /// Records an `INFO` of the local Redis. `stored` describes a copy that it has only loaded from its volume.
    pub(super) fn record_local_copy(
        &mut self,
        info: ReplicationInfo,
        stored: Option<(Position, StoredRank)>,
        now: Time,
    ) {
        if self.has_read_metadata(info.run_id) {
            // A Redis that was taken for gone has what this sidecar has sent since it read the metadata.
            let sent = self.metadata.sent[0].filter(|(run_id, _)| *run_id == info.run_id);
            let read = self.metadata.get(info.run_id).flatten();
            self.local.streams.recover(sent.map(|(_, metadata)| metadata).or(read));
        }
        match stored {
            Some((Position { replid, lineage, term, .. }, rank)) => {
                self.local.stored = Some(rank);
                self.local.record_loaded(replid, lineage, term);
            }
            None => self.local.end_stored_copy(),
        }
        let is_abandoned = self.is_still_abandoned(&info);
        self.local.record_info(if is_abandoned { without_data(info) } else { info }, now);
        self.local.abandoned_keys = is_abandoned.then_some(info.keys);
    }

    // --- The metadata that is stored in Redis ---

    /// Records the metadata that was read from a Redis.
    pub(crate) fn record_metadata(
        &mut self,
        run_id: RunId,
        mut metadata: Option<StoredMetadata>,
        is_local: bool,
    ) {
        if ablated!(self, no_terms | forget_terms) {
            return;
        }
        if let Some(it) = metadata.as_mut().filter(|_| ablated!(self, forget_lineages)) {
            it.copy.iter_mut().chain(&mut it.next_copy).for_each(|copy| copy.lineage = None);
        }
        if is_local {
            let known = self.has_read_metadata(run_id);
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

    /// The stored copy that the local Redis continues now, if any.
    pub(crate) fn continued_copy(&self) -> Option<StoredCopy> {
        let copy = self.local_metadata()?.copy_matching(&self.local.info()?);
        copy.filter(|copy| !copy.replid.is_none())
    }

    /// Whether the metadata of this run of the local Redis has been read.
    pub(crate) fn has_read_metadata(&self, run_id: RunId) -> bool {
        self.metadata.local.is_some_and(|(run, _)| run == run_id)
    }

    /// With `--sync-replicas`: takes the elected stream of a complete copy from its metadata. Adopted data
    /// has no confirmed write, so it gets the lowest term.
    pub(crate) fn recover_stream(&mut self) {
        if self.local.info().is_some_and(|info| copy_state(&info) == CopyState::Complete) {
            self.local.raise_term(Some(Term::default()));
            self.local.elected_stream = self.continued_copy().map(|copy| copy.replid);
        }
    }

    /// All servers are meant to have the same settings, so a witness goes by those of the master.
    pub(crate) fn record_min_replicas(&mut self, configured: u32, current: u32, is_local: bool) {
        let is_set_by_leader = self.settings.min_replicas > 0 || self.settings.sync_replicas > 0;
        if is_local || self.settings.witness {
            self.redis_min_replicas = if is_set_by_leader { configured } else { current };
        }
    }

    pub(crate) fn redis_min_replicas(&self) -> u32 {
        self.redis_min_replicas
    }

    pub(crate) fn record_markers_refused(&mut self, refused: bool) {
        self.markers_refused = refused;
    }

    pub(crate) fn refuses_markers(&self) -> bool {
        self.markers_refused
    }

    /// The stored description of the copy in the Redis that reported `info`.
    pub(crate) fn stored_copy(&self, info: &ReplicationInfo) -> Option<StoredCopy> {
        self.metadata.get(info.run_id)??.copy_matching(info)
    }

    pub(crate) fn is_local_load_stalled(&self) -> bool {
        let loading = self.local.copy().is_some_and(|copy| copy.state == CopyState::Loading);
        loading && self.elapsed(self.local.load_progress_at) >= LOAD_STALL_TIMEOUT
    }

    pub(crate) fn refuses_metadata(&self) -> bool {
        self.metadata.unconfirmed_since.is_some_and(|since| {
            let since = since.max(self.local.responsive_since);
            self.local.responsive && self.elapsed(since) >= METADATA_STORE_TIMEOUT
        })
    }

    /// Collects the level of the local data set from Redis, the record and the peers. Only running
    /// copies keep [`WriteLevel::Confirmed`], so it ends with the last of them.
    pub(crate) fn refresh_write_level(&mut self) {
        let own = self.local.actual_copy();
        let Some((own, lineage)) = own.and_then(|own| Some((own, own.lineage?))) else { return };
        let recorded = self.volume.record().map(|it| (it.position.lineage, it.writes));
        let remembered = self.local.writes.or(recorded);
        let heard = self.heartbeats().filter_map(|(_, _, it)| {
            let (copy, writes) = (it.copy?, it.data_set.unwrap_or(UNKNOWN_STATE).writes);
            Some((copy.lineage?, writes))
        });
        let is_related = |(other, _): &(LineageId, WriteLevel)| other.is_same_data_set(lineage);
        let known = heard.chain(remembered).filter(is_related).map(|(_, writes)| writes);
        let has_data = own.info.keys > 0 || own.term.is_some_and(|term| term.restores() > 0);
        let observed = if has_data { WriteLevel::Written } else { WriteLevel::Unwritten };
        let highest = if own.is_running() { WriteLevel::Confirmed } else { WriteLevel::Written };
        self.local.writes = Some((lineage, known.fold(observed, WriteLevel::max).min(highest)));
    }

    pub(crate) fn write_level(&self) -> WriteLevel {
        self.local.writes.map_or(WriteLevel::Unwritten, |(_, writes)| writes)
    }

    pub(crate) fn data_set_state(&self) -> Option<DataSetState> {
        let held_back = self.local.admission == Admission::HeldBack;
        self.settings.persistence.then(|| DataSetState {
            writes: self.write_level(),
            held_back: self.local.actual_copy().filter(|_| held_back).and_then(|it| it.lineage),
        })
    }

    /// Whether the local Redis has keys of a restore or an import that ended early. The copy counts
    /// as empty, but a promotion would serve these keys.
    pub(crate) fn has_abandoned_load(&self) -> bool {
        self.local.abandoned_keys > Some(0)
    }

    /// Whether Redis, which has just reported `info`, still has abandoned data. Once it no longer
    /// replicates from its sidecar, that data looks like a copy, so the metadata has to remember it.
    fn is_still_abandoned(&self, info: &ReplicationInfo) -> bool {
        let stored = self.metadata.get(info.run_id).flatten();
        let was_abandoned = match self.local.info() {
            Some(_) => self.local.is_abandoned(),
            None => stored.is_some_and(|it| it.is_abandoned),
        };
        let announced = self.role.last_master().map(|master| master.replid);
        let mut streams =
            announced.into_iter().chain(stored.and_then(|it| Some(it.next_copy?.replid)));
        let is_replaced = (info.is_attached() && (info.link_up || info.loading))
            || streams.any(|id| !id.is_none() && [info.replid, info.replid2].contains(&id))
            || (info.role == RedisRole::Master && info.keys == 0);
        was_abandoned && !is_replaced
    }

    /// Whether the local Redis loads a restore or an import.
    pub(crate) fn is_restoring(&self) -> bool {
        self.restoring
    }

    pub(crate) fn record_restoring(&mut self, restoring: bool) {
        self.restoring = restoring;
        if restoring {
            self.local.abandoned_keys = None;
        } else if self.local.info().is_some_and(|info| info.is_loading_from_sidecar()) {
            self.local.abandon();
        }
    }
}

impl LocalRedis {
    /// Records an `INFO` reply, and updates everything that follows from the difference to the
    /// previous one.
    pub(crate) fn record_info(&mut self, info: ReplicationInfo, now: Time) {
        if self.info().is_none_or(|before| before.offset != info.offset) {
            self.offset_changed_at = now;
        }
        if self.run_id().is_some_and(|known| known != info.run_id) {
            *self = LocalRedis::default();
        }
        let before = self.info();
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
        let is_complete = copy_state(&info) == CopyState::Complete;
        let is_new_copy = is_complete && self.streams.identify(before, &info);
        if is_new_copy {
            (self.elected_stream, self.fork_offset, self.provisional_lineage) = (None, None, None);
        }
        if is_complete && !self.streams.is_unknown() {
            self.provisional_lineage.get_or_insert(info.replid);
        }
        if info.role == RedisRole::Master || !(same_link || info.is_detached()) || is_new_copy {
            self.term_target = None;
        }
        self.previous_read_at = self.read_at();
        self.info = Some((info, now));
        if !self.responsive {
            self.responsive_since = now;
        }
        (self.responsive, self.silent_since, self.gone) = (true, None, false);
        self.adopt_term_if_caught_up();
    }

    /// Lets the data in Redis count as empty until a full sync has replaced it. No election may serve a
    /// restore or an import that did not succeed, even if all other copies are lost (rule 2.11).
    pub(crate) fn abandon(&mut self) {
        if let Some((info, _)) = self.info.as_mut().filter(|_| self.abandoned_keys.is_none()) {
            (self.abandoned_keys, *info) = (Some(info.keys), without_data(*info));
        }
    }

    pub(crate) fn is_abandoned(&self) -> bool {
        self.abandoned_keys.is_some()
    }

    /// Forgets the position of a stored copy, because Redis has been promoted or has loaded other
    /// data. The next `INFO` then shows a new copy.
    fn end_stored_copy(&mut self) {
        self.admission = Admission::Ranks;
        if let (Some(_), Some((info, _))) = (self.stored.take(), &mut self.info) {
            info.has_backlog = false;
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
        self.streams.set_term(self.term().max(term));
    }

    /// Gives a master the term that others report for its stream, once it has been read again. Beside an earlier
    /// offset, that term would pass to every copy that contains this offset (rule 2.6).
    pub(super) fn raise_term_when_read(&mut self, term: Option<Term>, now: Time) {
        let known = self.reported_term.filter(|(known, _)| Some(*known) == term);
        self.reported_term = known.or(term.map(|term| (term, now)));
        // A copy without a term already ranks like the newest one.
        if self.term().is_none() || known.is_some_and(|(_, since)| self.read_since(since).is_some())
        {
            self.raise_term(term);
        }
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
            self.raise_term(Some(term));
        }
    }

    /// Redis is alive but does not answer (`silent`) or is busy. Its last `INFO` stays valid.
    pub(crate) fn record_unresponsive(&mut self, silent: bool, now: Time) {
        self.responsive = false;
        self.gone = false;
        if silent {
            self.silent_since.get_or_insert(now);
        } else {
            self.silent_since = None;
        }
    }

    /// The Redis process has ended, and its data is gone.
    pub(crate) fn record_gone(&mut self) {
        *self = LocalRedis { gone: true, ..LocalRedis::default() };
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
        let elected = last_master.map(|master| master.replid);
        // Redis may have loaded that master's copy and been promoted since the last reading.
        if elected == Some(info.replid2) && self.elected_stream != Some(info.replid) {
            self.elected_stream = elected;
        }
        let stream = *self.elected_stream.get_or_insert(info.replid);
        if stream == info.replid || elected == Some(info.replid) {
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
        self.streams.set_lineage(lineage);
    }

    /// The copy as it is ranked and reported to other nodes. A stored copy that must not rank looks
    /// like one without a record: empty, although it has keys. A Redis that has flushed the data of
    /// its volume has no copy at all, not even an empty one, so that elections wait for it.
    pub(crate) fn copy(&self) -> Option<DataCopy> {
        let copy = self.actual_copy().filter(|_| !self.has_flushed)?;
        if self.admission.ranks() {
            return Some(copy);
        }
        let info = ReplicationInfo { has_backlog: false, replid: ReplId::NONE, ..copy.info };
        let state = CopyState::Empty;
        Some(DataCopy { info, state, lineage: None, term: None, stored: None, ..copy })
    }

    /// The copy, whether or not it may rank.
    pub(crate) fn actual_copy(&self) -> Option<DataCopy> {
        let (info, _) = self.info?;
        let state = copy_state(&info);
        let known = self.streams.lineage();
        let (lineage, offset, term) = match (state, self.sync_source) {
            _ if self.stored.is_some() => (known, info.offset, self.term()),
            (CopyState::Empty, _) => (None, info.offset, None),
            (CopyState::Loading, Some(source)) => (source.lineage, source.offset, source.term),
            (CopyState::Loading, None) => (None, 0, None),
            (CopyState::Complete, _) => (
                known.or(self.provisional_lineage),
                self.fork_offset.unwrap_or(info.offset),
                self.term(),
            ),
        };
        let reached =
            self.sync_target_offset.is_some_and(|target_offset| info.offset >= target_offset);
        let in_sync = state == CopyState::Complete
            && match info.role {
                RedisRole::Master => self.is_hive_master,
                RedisRole::Replica => {
                    info.link_up && reached && self.loaded_offset.is_none() && !self.cannot_confirm
                }
            };
        let (provisional_lineage, stored) =
            (state == CopyState::Complete && lineage != known, self.stored);
        Some(DataCopy { info, state, lineage, provisional_lineage, offset, in_sync, term, stored })
    }

    /// The local copy; `None` while Redis does not answer, because it can then be neither detached
    /// nor promoted.
    pub(crate) fn responsive_copy(&self) -> Option<DataCopy> {
        self.copy().filter(|_| self.responsive)
    }

    pub(crate) fn complete_copy(&self) -> Option<DataCopy> {
        self.copy().filter(DataCopy::is_complete)
    }

    pub(crate) fn responsive_info(&self) -> Option<ReplicationInfo> {
        self.info().filter(|_| self.responsive)
    }

    pub(crate) fn is_detached(&self) -> bool {
        self.info().is_some_and(|info| info.is_detached())
    }

    pub(crate) fn has_master_role(&self) -> bool {
        self.info().is_some_and(|info| info.role == RedisRole::Master)
    }

    /// Whether Redis reported the same offset twice after `at`. It has then applied everything that
    /// its master had sent.
    pub(crate) fn drained_since(&self, at: Time) -> bool {
        self.offset_unchanged_since.is_some_and(|before| before > at)
    }

    pub(crate) fn offset_changed_at(&self) -> Time {
        self.offset_changed_at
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

    /// The description of the copy, for the metadata. It stays during a full sync, which may bring the same
    /// stream again, but not when Redis loads data from its sidecar.
    pub(crate) fn copy_to_store(&self) -> Option<StoredCopy> {
        let is_void = self.is_abandoned() || self.info()?.is_loading_from_sidecar();
        self.streams.copy_to_store(self.elected_stream).filter(|_| !is_void)
    }

    pub(crate) fn next_copy_to_store(&self) -> Option<StoredCopy> {
        self.streams.next_copy_to_store(self.copy_to_store())
    }

    // --- What the upper layers decide about the copy ---

    /// Notes that this Redis is the master of this node's own leadership.
    pub(crate) fn become_master(&mut self, lineage: LineageId) {
        self.set_lineage(lineage);
        self.streams.expect(None);
        (self.deposed, self.is_hive_master) = (false, true);
    }

    /// Notes that another copy has won against this master.
    pub(crate) fn depose(&mut self) {
        self.deposed = true;
    }

    /// Notes what Redis has loaded from its volume, or for a restore or an import.
    pub(crate) fn record_loaded(&mut self, replid: ReplId, lineage: LineageId, term: Term) {
        self.streams.record_loaded(StoredCopy { replid, term, lineage: Some(lineage) }.into());
        (self.elected_stream, self.fork_offset) = (None, None);
    }

    /// Only the simulated first release does this.
    pub(super) fn forget_term(&mut self) {
        self.streams.set_term(None);
    }

    /// Whether the copy may lack what this node has confirmed, because other data has replaced it since the
    /// last call.
    pub(crate) fn take_lost_rank(&mut self) -> bool {
        self.streams.take_lost_rank()
    }

    /// Sets whether the stored copy ranks, and with which term (rule 9.10).
    pub(crate) fn admit(&mut self, admission: Admission, term: Term) {
        self.admission = admission;
        self.streams.set_term(Some(term));
    }

    pub(super) fn record_flushed(&mut self, has_flushed: bool) {
        self.has_flushed = has_flushed;
    }

    pub(crate) fn record_fault(&mut self, fault: ReplicationFault) {
        self.fault = Some(fault);
    }

    /// Notes whether this replica is unable to confirm writes. Returns whether it was before.
    pub(crate) fn record_cannot_confirm(&mut self, cannot_confirm: bool) -> bool {
        mem::replace(&mut self.cannot_confirm, cannot_confirm)
    }

    /// Notes that the marker of a write has arrived.
    pub(crate) fn record_confirmed_write(&mut self) {
        if let Some((_, writes)) = &mut self.writes {
            *writes = WriteLevel::Confirmed;
        }
    }

    pub(crate) fn is_stored(&self) -> bool {
        self.stored.is_some()
    }

    /// Redis answers, so it can execute orders.
    pub(crate) fn is_responsive(&self) -> bool {
        self.responsive
    }

    /// When Redis last began to answer.
    pub(crate) fn responsive_since(&self) -> Time {
        self.responsive_since
    }

    /// Since when Redis has accepted connections without answering.
    pub(crate) fn silent_since(&self) -> Option<Time> {
        self.silent_since
    }

    /// Redis refuses connections, or has never been usable.
    pub(crate) fn is_gone(&self) -> bool {
        self.gone
    }

    /// The term of the copy, if known (rule 2.6).
    pub(crate) fn term(&self) -> Option<Term> {
        self.streams.term()
    }

    /// Whether that stored copy ranks (rule 9.10).
    pub(crate) fn admission(&self) -> Admission {
        self.admission
    }

    /// What the driver has reported with the latest `INFO`.
    pub(crate) fn fault(&self) -> Option<ReplicationFault> {
        self.fault
    }

    /// This Redis is the master of the last known leadership. If it has the role `master` without
    /// being that, its copy does not count as in sync.
    pub(crate) fn is_hive_master(&self) -> bool {
        self.is_hive_master
    }

    /// The stream that may replace this copy, because the two were compared or the copy is of that stream.
    pub(crate) fn approved_stream(&self) -> Option<ReplId> {
        self.streams.approved()
    }

    /// This Redis still has the role `master`, but another copy has won. It must be detached, and
    /// no election may keep it as the master.
    pub(crate) fn is_deposed(&self) -> bool {
        self.deposed
    }
}

fn without_data(info: ReplicationInfo) -> ReplicationInfo {
    ReplicationInfo { has_backlog: false, keys: 0, ..info }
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
    pub(crate) fn record_sent(
        &mut self,
        target: Target,
        run_id: RunId,
        metadata: StoredMetadata,
    ) -> bool {
        let [local, watched] = &mut self.sent;
        let sent = match target {
            Target::Local => local,
            Target::Watched => watched,
        };
        sent.replace((run_id, metadata)) != Some((run_id, metadata))
    }

    pub(crate) fn await_confirmation(&mut self, now: Time) {
        self.unconfirmed_since.get_or_insert(now);
    }
}

impl Admission {
    pub(crate) fn ranks(self) -> bool {
        matches!(self, Admission::Ranks | Admission::Chosen)
    }

    /// Whether the copy stays as it is, although a master runs.
    pub(crate) fn is_held_back(self) -> bool {
        matches!(self, Admission::HeldBack | Admission::Chosen)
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

    /// Until its first acknowledgement the replica gets no writes, so a switchover to it would fail.
    #[test]
    fn after_a_full_sync_a_replica_is_in_sync_when_data_arrives_or_must_have_arrived() {
        for (offset, at) in [(51, Time(4)), (50, Time(2) + FIRST_DATA_DELAY)] {
            let mut local = LocalRedis::default();
            local.record_info(
                ReplicationInfo { replid: HexId([7; 20]), ..replica(0, false) },
                Time(1),
            );
            local.record_info(replica(50, true), Time(2));
            local.record_master_offset(50, Time(3));
            local.record_info(replica(50, true), Time(3));
            assert!(!is_in_sync(&local));
            local.record_info(replica(offset, true), at);
            assert!(is_in_sync(&local), "{offset}");
        }
    }

    #[test]
    fn a_restart_forgets_all_that_was_known_of_the_copy() {
        let mut local = LocalRedis::default();
        local.record_info(INFO, Time(1));
        local.raise_term(Some(Term::from_number(3)));
        local.deposed = true;
        local.record_info(ReplicationInfo { run_id: HexId([7; 20]), ..INFO }, Time(2));
        assert_eq!((local.term(), local.deposed), (None, false));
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
            site_takeovers: 0,
            is_abandoned: false,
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
