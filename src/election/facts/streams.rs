//! Which lineage and term the data in the local Redis has (ELECTION 2.4).
//!
//! Both belong to a replication stream. The node knows the stream of its copy and the stream that it
//! has told Redis to copy, and looks the replication ids of every `INFO` up among these two. Redis may
//! have copied something else while the sidecar was dead or suspended, and the last thing that the
//! sidecar saw says nothing about such data.
//!
//! Invariant: data gets a lineage and a term only from a stream whose replication id it has.

use core::mem;

use crate::{
    CopyState, HexId, LineageId, RedisRole, ReplId, ReplicationInfo, StoredCopy, StoredMetadata,
    Term, copy_state,
};

/// The metadata of unknown data describes a stream that no Redis has, so that a restarted sidecar finds
/// that data unknown too.
const NO_SUCH_STREAM: ReplId = HexId([0xff; 20]);

/// A replication stream, with the lineage and the term of a copy of it, as far as they are known.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Stream {
    /// [`ReplId::NONE`] stands for the stream that a promotion is about to begin.
    pub(crate) replid: ReplId,
    pub(crate) lineage: Option<LineageId>,
    pub(crate) term: Option<Term>,
}

/// The streams that this node knows for one process of its Redis.
#[derive(Debug, Default)]
pub(crate) struct KnownStreams {
    /// The stream of the last complete copy.
    own: Option<Stream>,
    /// The stream that this node has told Redis to copy or to begin.
    expected: Option<Stream>,
    is_unknown: bool,
    has_recovered: bool,
    has_lost_rank: bool,
}

impl KnownStreams {
    /// Continues with what an earlier sidecar has stored in this Redis. Only the first call counts.
    pub(crate) fn recover(&mut self, metadata: Option<StoredMetadata>) {
        let is_first = !mem::replace(&mut self.has_recovered, true);
        if let Some(StoredMetadata { copy, next_copy, .. }) = metadata.filter(|_| is_first) {
            (self.own, self.expected) = (copy.map(Stream::from), next_copy.map(Stream::from));
        }
    }

    /// Finds the stream of the complete copy that `info` shows. Returns whether that is another copy
    /// than before.
    pub(crate) fn identify(
        &mut self,
        before: Option<ReplicationInfo>,
        info: &ReplicationInfo,
    ) -> bool {
        let (replid, lowest) = (info.replid, Some(Term::default()));
        // A replica takes the id of its master before it has caught up, so its own stream goes first.
        if let Some(own) = &mut self.own
            && (info.continues(own.replid) || before.is_some_and(|it| has_kept_data(&it, info)))
        {
            own.replid = replid;
            return false;
        }
        let expected = self.expected.filter(|it| info.continues(it.replid));
        self.is_unknown = expected.is_none() && self.own.or(self.expected).is_some();
        self.expected.take_if(|it| it.replid.is_none());

        // Data that no sidecar has ever described is adopted. It may be as new as any other, unless
        // this node has seen it begin.
        let has_begun = before.is_some_and(|it| !it.loading) && info.role == RedisRole::Master;
        let term = lowest.filter(|_| self.is_unknown || has_begun);
        let found = Stream { replid, ..expected.unwrap_or(Stream { term, ..Stream::default() }) };
        self.has_lost_rank |= self.is_unknown || found.term < self.term();
        self.own = Some(found);
        true
    }

    /// Notes what Redis has loaded from its volume or from its sidecar.
    pub(crate) fn record_loaded(&mut self, stream: Stream) {
        (self.own, self.is_unknown, self.has_lost_rank) = (Some(stream), false, false);
    }

    pub(crate) fn expect(&mut self, stream: Option<Stream>) {
        self.expected = stream;
    }

    /// The stream of a master that Redis may copy.
    pub(crate) fn approved(&self) -> Option<ReplId> {
        self.expected.map(|it| it.replid).filter(|replid| !replid.is_none())
    }

    /// Whether Redis has data of neither stream, and no other node has recognised it.
    pub(crate) fn is_unknown(&self) -> bool {
        self.is_unknown
    }

    /// Whether unknown data, or a copy of a lower term, has replaced the copy since the last call.
    pub(crate) fn take_lost_rank(&mut self) -> bool {
        mem::take(&mut self.has_lost_rank)
    }

    pub(crate) fn lineage(&self) -> Option<LineageId> {
        self.own?.lineage
    }

    pub(crate) fn set_lineage(&mut self, lineage: LineageId) {
        if let Some(own) = &mut self.own {
            (own.lineage, self.is_unknown) = (Some(lineage), false);
        }
    }

    pub(crate) fn term(&self) -> Option<Term> {
        self.own?.term
    }

    pub(crate) fn set_term(&mut self, term: Option<Term>) {
        self.own.iter_mut().for_each(|own| own.term = term);
    }

    /// The copy, for the metadata. With `--sync-replicas` it is named by its last `elected` stream.
    pub(crate) fn copy_to_store(&self, elected: Option<ReplId>) -> Option<StoredCopy> {
        let own = self.own?;
        let replid = if self.is_unknown { NO_SUCH_STREAM } else { elected.unwrap_or(own.replid) };
        Stream { replid, ..own }.to_stored()
    }

    /// The expected stream, for the metadata, unless `copy` names it already.
    pub(crate) fn next_copy_to_store(&self, copy: Option<StoredCopy>) -> Option<StoredCopy> {
        self.expected?.to_stored().filter(|next| copy.is_none_or(|it| it.replid != next.replid))
    }
}

impl Stream {
    fn to_stored(self) -> Option<StoredCopy> {
        Some(StoredCopy { replid: self.replid, term: self.term?, lineage: self.lineage })
    }
}

impl From<StoredCopy> for Stream {
    fn from(StoredCopy { replid, term, lineage }: StoredCopy) -> Stream {
        Stream { replid, lineage, term: Some(term) }
    }
}

/// Whether a master still has its data, whatever its replication ids are now. They change when an acting
/// leader undoes a switchover, and when the master gets a backlog, also just before it is detached
/// (rule 2.5).
fn has_kept_data(before: &ReplicationInfo, info: &ReplicationInfo) -> bool {
    before.role == RedisRole::Master
        && copy_state(before) == CopyState::Complete
        && (info.role == RedisRole::Master || (!before.has_backlog && info.is_detached()))
}

#[cfg(test)]
mod tests {
    use super::*;

    use crate::examples::replication_info;

    fn stream(id: u8, term: u64) -> Stream {
        let (replid, lineage) = (HexId([id; 20]), Some(HexId([9; 20])));
        Stream { replid, lineage, term: Some(Term::from_number(term)) }
    }

    /// The term that a copy with these ids gets, whether it is unknown, and whether it has lost its rank.
    fn identify(streams: &mut KnownStreams, ids: [u8; 2]) -> (Option<u64>, bool, bool) {
        let [replid, replid2] = ids.map(|id| HexId([id; 20]));
        streams
            .identify(None, &ReplicationInfo { replid, replid2, ..replication_info(1, Some(2)) });
        (streams.term().map(Term::to_number), streams.is_unknown(), streams.take_lost_rank())
    }

    fn restarted(streams: &KnownStreams) -> KnownStreams {
        let copy = streams.copy_to_store(None);
        let next_copy = streams.next_copy_to_store(copy);
        let mut restarted = KnownStreams::default();
        restarted.recover(Some(StoredMetadata { copy, next_copy, ..StoredMetadata::default() }));
        restarted
    }

    #[test]
    fn a_sidecar_that_wakes_and_one_that_starts_find_the_same_rank() {
        for (expected_term, ids, result) in [
            (7, [1, 0], (Some(5), false, false)),
            (7, [2, 1], (Some(5), false, false)),
            (7, [2, 0], (Some(7), false, false)),
            (5, [2, 0], (Some(5), false, false)),
            (4, [2, 0], (Some(4), false, true)),
            (7, [3, 0], (Some(0), true, true)),
        ] {
            let mut streams = KnownStreams::default();
            streams.record_loaded(stream(1, 5));
            streams.expect(Some(stream(2, expected_term)));
            assert_eq!(identify(&mut restarted(&streams), ids), result, "{ids:?}");
            assert_eq!(identify(&mut streams, ids), result, "{ids:?}");
            let (term, is_unknown, _) = identify(&mut restarted(&streams), ids);
            assert_eq!((term, is_unknown), (result.0, result.1), "{ids:?} after a later restart");
        }
    }

    #[test]
    fn data_that_was_never_described_is_adopted() {
        let mut streams = KnownStreams::default();
        assert_eq!(identify(&mut streams, [3, 0]), (None, false, false));
        assert_eq!(identify(&mut restarted(&streams), [3, 0]), (None, false, false));
        for (loading, term) in [(true, None), (false, Some(Term::default()))] {
            let (mut streams, master) = (KnownStreams::default(), replication_info(1, None));
            streams.identify(Some(ReplicationInfo { loading, ..master }), &master);
            assert_eq!(
                streams.term(),
                term,
                "only data that was seen to begin has the lowest term"
            );
        }
    }

    #[test]
    fn only_a_master_keeps_its_copy_under_a_new_replication_id() {
        let (master, replica) = (replication_info(1, None), replication_info(1, Some(2)));
        let detached = ReplicationInfo { upstream: Some(crate::RedisAddr::DETACHED), ..replica };
        let alone = ReplicationInfo { has_backlog: false, ..master };
        for (before, after, is_new) in [
            (master, master, false),
            (alone, detached, false),
            (master, detached, true),
            (alone, replica, true),
            (replica, master, true),
            (ReplicationInfo { keys: 0, ..alone }, master, true),
        ] {
            let mut streams = KnownStreams::default();
            streams.record_loaded(stream(1, 0));
            let found = (streams.identify(Some(before), &after), streams.take_lost_rank());
            assert_eq!(found, (is_new, is_new), "{before:?} {after:?}");
        }
    }
}
