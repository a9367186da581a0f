//! The [`Term`] and the lineage of a copy (ELECTION 2.4). `rules/ranking.rs` compares them.

use crate::facts::Facts;
use crate::{
    CopyState, DataCopy, Epoch, HexId, Leadership, LineageId, Marker, Master, NodeRole, RedisRole,
    RedisState, ReplId, ReplicationInfo, RunId, Term, Time,
};

impl Facts {
    /// Updates the [`Term`] of the local copy, which says how recent the copy is. The master's term
    /// advances to the current epoch once a replica is in sync in this epoch, or writes are
    /// `confirmed_alone`. A replica's term advances once it has all that the master had at that
    /// moment, so it is never ahead of the master's. If the master's own sidecar is dead, the acting
    /// leader does this for the master.
    pub(crate) fn refresh_term(&mut self, now: Time, confirmed_alone: bool) {
        if let Some(leadership) = self.leadership() {
            self.role.record_epoch(leadership.epoch, now);
        }
        if ablated!(self, no_terms) {
            return self.local.forget_term();
        }
        self.adopt_term_of_stream();
        let Some(leadership) = self.leadership() else { return };
        let since = self.role.epoch_since();
        if self.has_in_sync_replica(&leadership) || confirmed_alone && self.has_local_master() {
            self.role.record_replicated();
            let read_in_epoch = self.local.read_at().is_some_and(|read_at| read_at > since);
            if read_in_epoch && self.local.run_id() == Some(leadership.master.run_id) {
                let term = self.local.term().unwrap_or_default();
                self.local.raise_term(Some(term.with_epoch(leadership.epoch)));
            }
            self.role.advance_master_term(self.master_term());
        }
        // The Redis at that address may have become the master again, with other data.
        if self.local.is_replica_of(leadership.master.addr)
            && self.local.info().is_some_and(|info| info.replid == leadership.master.replid)
            && let Some(term) = self.term_as_master(&leadership.master)
            && term.epoch == leadership.epoch
            && let Some((offset, at)) = self.reported_master_offset()
            && at > since
        {
            self.local.record_term_offset(term, offset, at);
        }
    }

    /// Gives the running copy what other copies show of its stream. A master has all of its stream, and so
    /// the newest term in it. A replica only shares the data version.
    fn adopt_term_of_stream(&mut self) {
        let own = self.local.complete_copy().filter(|it| it.is_running() && !it.is_unknown());
        let Some(DataCopy { info, in_sync, lineage, .. }) = own else { return };
        let newest = self.term_of_stream(info.run_id, info.replid, None);
        if info.role == RedisRole::Master {
            self.local.raise_term_when_read(newest, self.now());
        }
        let term = self.local.term().or_else(|| self.has_missed_restore(&info).then(Term::default));
        // Versions 0.3.0 and 0.4.0 could lose the data version of a running hive, which its records kept (rule 9.13).
        let recorded = self.volume.record().map(|record| record.position);
        let recorded =
            recorded.filter(|it| in_sync && Some(it.lineage) == lineage).map(|it| it.term);
        let version = Term { epoch: Epoch(0), ..newest.max(recorded).unwrap_or_default() };
        self.local.raise_term(term.map(|term| term.merge(version)));
    }

    /// Whether adopted data shares no stream with the copies of the newest restore. Without a term, it would
    /// rank like the restored data, whose offsets began anew, and win by its offset (rule 2.11).
    fn has_missed_restore(&self, info: &ReplicationInfo) -> bool {
        let version = |copy: &DataCopy| copy.term.map(|term| term.data_version);
        let newest = self.copies().filter_map(|copy| version(&copy)).max();
        let mut restored = self.copies().filter(|copy| version(copy) == newest);
        // A loading Redis still reports the replication id of the data that it replaces.
        newest > Some(0)
            && restored.all(|it| it.state == CopyState::Loading || !it.info.shares_replid(info))
    }

    /// The term of this master's copy, if known.
    pub(crate) fn term_of(&self, master: &Master) -> Option<Term> {
        let probed = self.probed_state(master.addr).and_then(RedisState::info);
        let mut read = self.watched_info_of(master).into_iter().chain(probed);
        let info = read.find(|it| it.run_id == master.run_id && it.replid == master.replid);
        self.term_of_stream(master.run_id, master.replid, info.as_ref())
    }

    /// The newest term that any copy or leader has reported for the stream of this Redis. Its `info` adds the
    /// metadata in that Redis, and what it had before its promotion. A report of other data in the same
    /// process says nothing.
    pub(super) fn term_of_stream(
        &self,
        run_id: RunId,
        replid: ReplId,
        info: Option<&ReplicationInfo>,
    ) -> Option<Term> {
        let is_in_stream = |it: &DataCopy| {
            let is_continued =
                it.info.run_id == run_id && info.is_some_and(|info| info.replid2 == it.info.replid);
            (it.info.replid == replid || is_continued)
                && it.is_complete()
                && it.is_running()
                && !it.is_unknown()
        };
        let heartbeats = || self.peers.iter().filter_map(|(_, peer)| peer.heartbeat.as_ref());
        let own = self.local.copy();
        let copies = heartbeats()
            .filter_map(|it| it.copy.as_ref())
            .chain(&own)
            .filter(|it| is_in_stream(it));
        let leaders = heartbeats().filter(|it| {
            it.role == NodeRole::Leader
                && it.followed_master().is_some_and(|it| it.replid == replid)
        });
        let stored = info
            .and_then(|info| self.stored_copy(info))
            .filter(|_| self.local.run_id() != Some(run_id));
        let terms = copies.map(|it| it.term).chain(leaders.map(|it| it.master_term));
        terms
            .chain([self.role.tracked_term(replid), stored.map(|it| it.term)])
            .flatten()
            .reduce(Term::merge)
    }

    /// The term of a master's Redis. `None` once its node reports it as a replica: it may have loaded
    /// other data since, and then its offset no longer belongs to the stream that it sent as a master.
    fn term_as_master(&self, master: &Master) -> Option<Term> {
        let is_demoted =
            |it: DataCopy| it.info.run_id == master.run_id && it.info.upstream.is_some();
        self.term_of(master).filter(|_| !self.copies().any(is_demoted))
    }

    pub(crate) fn master_term(&self) -> Option<Term> {
        self.term_of(&self.role.own_leadership()?.master)
    }

    /// Whether a replica is in sync under this leader.
    pub(crate) fn has_in_sync_replica(&self, leadership: &Leadership) -> bool {
        // A node whose Redis does not answer keeps reporting its last state, which may have been in
        // sync with an earlier master.
        let followers =
            self.reachable().filter(|(_, _, it)| it.follows(leadership) && it.redis_responsive);
        let mut copies =
            followers.filter_map(|(_, _, it)| it.copy).chain(self.local.responsive_copy());
        copies.any(|copy| is_complete_replica(&copy, leadership) && copy.in_sync)
    }

    /// Takes the lineage of the local copy from the master that it replicates. A copy without a certain
    /// lineage also takes it from any master or copy with which it shares a stream (rule 2.4).
    pub(crate) fn refresh_lineage(&mut self) {
        // Once the data has a lineage, nothing shows any more that the record is not its own.
        let own = self.local.complete_copy().filter(|_| !self.has_obsolete_record());
        let Some(own) = own else { return };
        let linked =
            self.master().filter(|it| self.local.is_replica_of(it.addr) && self.is_linked_to(it));
        let is_uncertain = own.provisional_lineage || own.is_unknown();
        let related = || is_uncertain.then(|| self.related_lineage(&own.info)).flatten();
        if let Some(lineage) = linked.map(|master| master.lineage).or_else(related) {
            self.local.set_lineage(lineage);
        }
    }

    /// The certain lineage of an announced master or a copy that shares a stream with this Redis.
    fn related_lineage(&self, info: &ReplicationInfo) -> Option<LineageId> {
        let followed = self.heartbeats().filter_map(|(_, _, it)| it.followed_master());
        let master = self.role.last_master().into_iter().chain(followed).find(|it| {
            info.continues(it.replid)
                || (it.run_id == info.run_id && info.role == RedisRole::Master)
        });
        let certain = self.related_copies(info).filter(|it| !it.provisional_lineage);
        master.map(|it| it.lineage).or(certain.filter_map(|it| it.lineage).min())
    }

    /// The complete copies that share a stream with this Redis. Unknown data may be a stranger's, so it
    /// proves nothing.
    fn related_copies(&self, info: &ReplicationInfo) -> impl Iterator<Item = DataCopy> {
        self.all_copies()
            .filter(|it| it.is_complete() && !it.is_unknown() && it.info.shares_replid(info))
    }

    /// The lineage of a probed Redis (rule 2.4). It comes from a node with a related copy, or from
    /// the metadata stored in that Redis. If neither knows it, the replication id serves as the
    /// lineage.
    pub(crate) fn lineage_of(&self, info: &ReplicationInfo) -> HexId {
        self.related_lineage(info)
            .or_else(|| self.stored_copy(info)?.lineage)
            .or_else(|| self.related_copies(info).next()?.lineage)
            .unwrap_or(info.replid)
    }

    /// Whether a probed Redis belongs to this hive: it was known as a master, a node reports it as its
    /// own, or it shares a replication id with a copy. Its address proves nothing, because pod addresses are
    /// reused, and neither does unknown data (rules 2.10, 7).
    pub(crate) fn belongs_to_hive(&self, info: &ReplicationInfo) -> bool {
        let mut copies =
            self.copies().chain(self.local.actual_copy()).filter(|it| !it.is_unknown());
        self.known_masters().any(|(master, _)| master.run_id == info.run_id)
            || copies.any(|it| it.info.run_id == info.run_id || it.info.shares_replid(info))
    }

    /// Notes what a marker of the master proves. `replid` is the stream in which it has arrived.
    pub(crate) fn learn_from_marker(&mut self, marker: &Marker, replid: ReplId) {
        let Some(Leadership { epoch, master, .. }) = self.leadership() else { return };
        let term = self.term_as_master(&master);
        // A marker of this epoch shows sooner than the offsets in heartbeats that a replica is in
        // sync (rule 2.4). A replica must not have a newer term than its master.
        let is_in_sync = (marker.epoch, self.epochs.highest(), replid)
            == (epoch, epoch, master.replid)
            && self.local.complete_copy().is_some();
        if is_in_sync && term.is_some_and(|term| term.epoch == epoch) && self.local.term() < term {
            self.local.raise_term(term);
            self.clock.request_tick();
        }
        if marker.number == Marker::WITHOUT_WRITES {
            return;
        }
        if let Some(term) = term.filter(|_| self.last_write.epoch < epoch) {
            self.last_write = Term { epoch, ..term };
            self.clock.request_tick();
        }
        self.local.record_confirmed_write();
    }

    /// The master's number of restores and the epoch of the newest write that any node may have
    /// confirmed. A copy that was restored before that epoch must not replace that write.
    pub(crate) fn last_write(&self) -> Term {
        self.last_write
    }

    /// Adopts the newest write that the local Redis has stored or a peer reports.
    pub(crate) fn refresh_last_write(&mut self) {
        let stored = self.local_metadata().and_then(|it| it.sync).map(|sync| sync.last_write);
        let recorded = self.ranking_record().map(|record| record.last_write);
        let heard = self.heartbeats().map(|(_, _, it)| it.last_write);
        let all = heard.chain(stored).chain(recorded);
        let known = all.filter(|write| write.epoch <= self.epochs.highest());
        let newest = known.chain([self.last_write]).max_by_key(|write| write.epoch);
        self.last_write = newest.unwrap_or_default();
    }
}

/// Whether this is a complete copy that replicates from the master of this leader.
pub(crate) fn is_complete_replica(copy: &DataCopy, leadership: &Leadership) -> bool {
    copy.is_complete() && copy.info.upstream == Some(leadership.master.addr)
}

/// Whether two copies have the same lineage id or a common replication id. The second test is
/// needed after a restart of all sidecars: each then guesses a lineage id, and the guesses may
/// differ for the same data (rule 2.4).
///
/// The replication id of a loading Redis is ignored: it still belongs to the data that is being
/// replaced.
pub(crate) fn directly_related(a: &DataCopy, b: &DataCopy) -> bool {
    let has_own_replid = |copy: &DataCopy| copy.state != CopyState::Loading;
    (a.lineage.is_some() && a.lineage == b.lineage)
        || (has_own_replid(a) && has_own_replid(b) && a.info.shares_replid(&b.info))
}
