//! The [`Term`] and the lineage of a copy (ELECTION 2.4). `rules/ranking.rs` compares them.

use crate::facts::Facts;
use crate::frame::Heartbeat;
use crate::{
    CopyState, DataCopy, HexId, Leadership, LineageId, Marker, Master, NodeRole, RedisAddr, ReplId,
    ReplicationInfo, RunId, Term, Time, copy_state,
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
            return self.local.replace_term(None);
        }
        if let Some(info) = self.local.info()
            && self.local.term().is_none()
            && copy_state(&info) == CopyState::Complete
        {
            let stored = self.stored_copy(&info).map(|copy| copy.term);
            // If the metadata describes other data, Redis has copied whatever ran at the address of
            // its master while no sidecar watched. That may have been a stranger (rule 2.10).
            let is_replaced = self.local_metadata().is_some_and(|it| it.copy.is_some());
            let unknown = || is_replaced.then(Term::default).or(self.term_before_restore(&info));
            self.local.raise_term(stored.or_else(unknown));
        }
        let Some(leadership) = self.leadership() else { return };
        let master_term = self.term_of(leadership.master.run_id);
        self.local.fill_origin_term(master_term);
        let since = self.role.epoch_since();
        if self.has_in_sync_replica(&leadership) || confirmed_alone && self.has_local_master() {
            let read_in_epoch = self.local.read_at().is_some_and(|read_at| read_at > since);
            if read_in_epoch && self.local.run_id() == Some(leadership.master.run_id) {
                let term = self.local.term().unwrap_or_default();
                self.local.raise_term(Some(term.with_epoch(leadership.epoch)));
            }
            self.role.advance_master_term();
        }
        // The Redis at that address may have become the master again, with other data.
        if self.local.is_replica_of(leadership.master.addr)
            && self.local.info().is_some_and(|info| info.replid == leadership.master.replid)
            && let Some(term) = self.term_as_master(leadership.master.run_id)
            && term.epoch == leadership.epoch
            && let Some((offset, at)) = self.reported_master_offset()
            && at > since
        {
            self.local.record_term_offset(term, offset, at);
        }
    }

    /// The term of an earlier copy in this Redis, or else the lowest, if the present copy shares no
    /// stream with the copies of the newest restore. Without a term, the copy would rank like the
    /// restored data, whose offsets began anew, and win by its offset (rule 2.11).
    fn term_before_restore(&self, info: &ReplicationInfo) -> Option<Term> {
        let stored = self.metadata.get(info.run_id)?.and_then(|metadata| metadata.copy);
        let earlier = stored.map(|copy| copy.term).unwrap_or_default();
        let version = |copy: &DataCopy| copy.term.map(|term| term.data_version);
        let newest = self.copies().filter_map(|copy| version(&copy)).max()?;
        let mut restored = self.copies().filter(|copy| version(copy) == Some(newest));
        // A loading Redis still reports the replication id of the data that it replaces.
        let has_missed_it =
            restored.all(|it| it.state == CopyState::Loading || !it.info.shares_replid(info));
        (newest > earlier.data_version && has_missed_it).then_some(earlier)
    }

    /// The term of the copy in this Redis process, if known. In this order: from a current
    /// heartbeat, from this node's record as its leader, or from the last heartbeat of a silent
    /// peer.
    pub(crate) fn term_of(&self, run_id: RunId) -> Option<Term> {
        if self.local.run_id() == Some(run_id) {
            return self.local.term();
        }
        let mut heard = self.heartbeats();
        let reported = heard.find_map(|(_, _, heartbeat)| reported_term(heartbeat, run_id));
        let last_reported = || {
            let heartbeats = self.peers.iter().filter_map(|(_, peer)| peer.heartbeat.as_ref());
            heartbeats.filter_map(|heartbeat| reported_term(heartbeat, run_id)).max()
        };
        reported.or(self.role.tracked_term(run_id)).or_else(last_reported)
    }

    /// The term of a master's Redis. `None` once its node reports it as a replica: it may have loaded
    /// other data since, and then its term no longer describes the stream that it sent as a master.
    fn term_as_master(&self, run_id: RunId) -> Option<Term> {
        let is_demoted = |it: DataCopy| it.info.run_id == run_id && it.info.upstream.is_some();
        self.term_of(run_id).filter(|_| !self.copies().any(is_demoted))
    }

    pub(crate) fn master_term(&self) -> Option<Term> {
        self.term_of(self.role.own_leadership()?.master.run_id)
    }

    /// Whether a replica is in sync under this leader.
    fn has_in_sync_replica(&self, leadership: &Leadership) -> bool {
        // A node whose Redis does not answer keeps reporting its last state, which may have been in
        // sync with an earlier master.
        let followers =
            self.reachable().filter(|(_, _, it)| it.follows(leadership) && it.redis_responsive);
        let mut copies =
            followers.filter_map(|(_, _, it)| it.copy).chain(self.local.responsive_copy());
        copies.any(|copy| is_complete_replica(&copy, leadership) && copy.in_sync)
    }

    /// Finds the lineage of the local copy (rule 2.4): from the master that it replicates, a
    /// related copy or the stored metadata. If none of them knows it, the replication id serves as
    /// a provisional lineage.
    pub(crate) fn refresh_lineage(&mut self) {
        let Some(info) = self.local.info() else { return };
        if let Some(leadership) = self.leadership()
            && self.local.is_replica_of(leadership.master.addr)
            && self.is_linked_to(&leadership.master)
            && copy_state(&info) == CopyState::Complete
        {
            return self.local.set_lineage(leadership.master.lineage);
        }
        if !self.local.is_lineage_uncertain() {
            return;
        }
        let is_related = |master: &Master| {
            master.run_id == info.run_id || [info.replid, info.replid2].contains(&master.replid)
        };
        let lineages = self.heartbeats().filter_map(|(_, _, heartbeat)| {
            let copy =
                heartbeat.copy.filter(|it| !it.provisional_lineage && it.info.shares_replid(&info));
            let master = heartbeat.followed_master().filter(is_related);
            master.map(|master| master.lineage).or(copy.and_then(|copy| copy.lineage))
        });
        let last = self.role.last_master().filter(is_related);
        let heard = last.map(|master| master.lineage).or(lineages.min());
        match heard.or_else(|| self.stored_lineage(&info)) {
            Some(lineage) => self.local.set_lineage(lineage),
            None => self.local.assume_lineage(),
        }
    }

    /// The lineage of a probed Redis (rule 2.4). It comes from a node with a related copy, or from
    /// the metadata stored in that Redis. If neither knows it, the replication id serves as the
    /// lineage.
    pub(crate) fn lineage_of(&self, info: &ReplicationInfo) -> HexId {
        if let Some(master) = self.role.last_master().filter(|it| it.run_id == info.run_id) {
            return master.lineage;
        }
        let related = self.all_copies().filter(|copy| copy.info.shares_replid(info));
        let related = related.min_by_key(|copy| copy.provisional_lineage);
        let certain =
            related.filter(|copy| !copy.provisional_lineage).and_then(|copy| copy.lineage);
        certain
            .or_else(|| self.stored_lineage(info))
            .or_else(|| related?.lineage)
            .unwrap_or(info.replid)
    }

    /// The lineage that the metadata in this Redis names for its copy.
    fn stored_lineage(&self, info: &ReplicationInfo) -> Option<LineageId> {
        let metadata = self.metadata.get(info.run_id)??;
        // While no sidecar ran, the replica's replication id may have changed more often than Redis
        // remembers, always within one lineage. So the stored lineage is used even if no id
        // matches, but only until a master may have replaced the copy.
        let is_untouched = match self.local.run_id() == Some(info.run_id) {
            true => self.local.replaceable_by().is_none(),
            false => self.role.last_leadership().is_none(),
        };
        let fallback = || metadata.next_copy.or(metadata.copy).filter(|_| is_untouched);
        let copy = metadata.copy_matching(info).or_else(fallback)?;
        copy.lineage.filter(|_| !ablated!(self, forget_lineages))
    }

    /// Whether a probed Redis belongs to this hive: it was known as a master, a heard node reports
    /// it as its own, or it shares a replication id with a known copy. Its address proves nothing,
    /// because pod addresses are reused (rules 2.10, 7).
    pub(crate) fn belongs_to_hive(&self, addr: RedisAddr, info: &ReplicationInfo) -> bool {
        addr == self.settings.redis
            || self.known_masters().any(|(master, _)| master.run_id == info.run_id)
            || self.local.info().is_some_and(|own| own.shares_replid(info))
            || self.copies().any(|it| it.info.run_id == info.run_id || it.info.shares_replid(info))
    }

    /// Notes what a marker of the master proves. `replid` is the stream in which it has arrived.
    pub(crate) fn learn_from_marker(&mut self, marker: &Marker, replid: ReplId) {
        let Some(Leadership { epoch, master, .. }) = self.leadership() else { return };
        let term = self.term_as_master(master.run_id);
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

/// The term that this heartbeat reports for a Redis process: the sender's own, or the master of a
/// sender that leads.
fn reported_term(heartbeat: &Heartbeat, run_id: RunId) -> Option<Term> {
    let own = heartbeat.copy.filter(|copy| copy.info.run_id == run_id);
    let leading = heartbeat.following.filter(|_| heartbeat.role == NodeRole::Leader);
    let as_leader = leading.filter(|following| following.leadership.master.run_id == run_id);
    own.and_then(|copy| copy.term).or(as_leader.and(heartbeat.master_term))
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
