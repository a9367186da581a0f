//! Which data is best (ELECTION 2.4, 2.6): the order of copies ([`CopyRanking`]), of candidates
//! ([`compare_ranks`]) and of two leaders ([`rival_win_reason`]), and the lineages and
//! terms on which these orders depend.
//!
//! A *lineage* identifies a data set since its first write. Offsets of different lineages cannot be
//! compared, so their amounts of data are.
//!
//! The *term* of a copy is the latest epoch in which it was in sync with another copy. A master
//! that is cut off may continue to accept writes that no other node has. Its offset is then higher
//! than that of its successor, but its data is worth less. So the term counts before the offset.
//!
//! Candidates rank by a surviving master that they see, by having data, by a Redis that can be
//! promoted, and only then by [`CopyRank`]. A copy is *empty* if its Redis is a replica without a
//! backlog, a master without a backlog and keys, or has not finished a restore or an import.
//! `bootstrap` forbids its promotion while data is known. `compat` holds what the released versions
//! do differently.
//!
//! Invariant: the order is total and has no cycles, so nodes that know the same copies agree on the
//! best one.

use alloc::string::ToString;
use alloc::vec;
use alloc::vec::Vec;
use core::cmp::{Ordering, Reverse};

use crate::facts::Facts;
use crate::facts::terms::directly_related;
use crate::frame::{LeaderSummary, VoteRequest};
use crate::rules::compat::{self, RankingVersion};
use crate::{CopyState, DataCopy, Epoch, HexId, NodeId, NodeRole, StoredRank, Term, WallTime};

/// The order of copies (rule 2.6). It needs all known copies: a copy ranks with the newest term
/// among the copies whose data it contains, and with the size of the best copy of its lineage.
pub(crate) struct CopyRanking {
    copies: Vec<DataCopy>,
    version: RankingVersion,
    /// With `--sync-replicas`: the term in which a write was last confirmed.
    last_write: Term,
}

impl CopyRanking {
    fn new(copies: Vec<DataCopy>, version: RankingVersion) -> CopyRanking {
        CopyRanking { copies, version, last_write: Term::default() }
    }

    /// All known copies, with `updated` in place of older readings of the same Redis processes.
    fn with_updated(&self, updated: &[&DataCopy]) -> Vec<DataCopy> {
        let is_not_updated =
            |copy: &&DataCopy| updated.iter().all(|new| new.info.run_id != copy.info.run_id);
        self.copies.iter().filter(is_not_updated).chain(updated.iter().copied()).copied().collect()
    }

    /// The term by which a copy ranks: the newest among its own and those of the copies whose data
    /// it contains. If none of these is known, the copy gets the newest term of any copy, because
    /// it may be that new. Restored data that later writes have superseded gets the lowest term.
    pub(crate) fn effective_term(&self, copy: &DataCopy) -> Term {
        let rank = self.rank(&self.with_updated(&[copy]), copy, false);
        if rank.superseded.0 { Term::default() } else { rank.term }
    }

    /// The newest known term of `copy` or of any copy whose data it contains.
    pub(crate) fn known_term(&self, copy: &DataCopy) -> Option<Term> {
        known_term(&self.copies, copy)
    }

    /// Compares two copies by their data. The greater one is better (rule 2.6).
    pub(crate) fn compare(&self, a: &DataCopy, b: &DataCopy) -> Ordering {
        if self.version == RankingVersion::ByOffset {
            return compat::compare_by_offset(&self.copies, a, b);
        }
        let copies = self.with_updated(&[a, b]);
        // The criteria of a lineage cannot decide between two of its copies, and are not computed.
        let with_lineage = !directly_related(a, b);
        self.rank(&copies, a, with_lineage).cmp(&self.rank(&copies, b, with_lineage))
    }

    /// The criterion by which the copy `winner` ranks above `other`, for people.
    pub(crate) fn reason(&self, winner: &DataCopy, other: &DataCopy) -> &'static str {
        let copies = self.with_updated(&[winner, other]);
        let rank = |copy| self.rank(&copies, copy, !directly_related(winner, other));
        rank(winner).compare_with_reason(&rank(other)).1
    }

    fn rank(&self, copies: &[DataCopy], copy: &DataCopy, with_lineage: bool) -> CopyRank {
        let class = copy_class(copy);
        if class != CopyClass::Known {
            let (keys, offset) =
                if class == CopyClass::Empty { disk_position(copies, copy) } else { (0, 0) };
            return CopyRank {
                class,
                weight: (keys, 0),
                offset: (offset, 0),
                ..CopyRank::default()
            };
        }
        let (term, last_write) = (effective_term(copies, copy), self.last_write);
        let superseded = is_superseded(term, last_write);
        // With `--sync-replicas`, what a copy has written after it left the stream of that term must not
        // outweigh a confirmed write in that stream.
        let is_of_term =
            |it: &DataCopy| it.info.replid == copy.info.replid && it.term >= Some(term);
        let has_left = last_write != Term::default()
            && copy.term.is_some_and(|own| own < term)
            && !copies.iter().any(is_of_term);
        let offset_in_term =
            if has_left { copy.info.second_offset.saturating_sub(1) } else { copy.offset };
        let mut rank = CopyRank {
            class,
            superseded: Reverse(superseded),
            data_version: term.data_version,
            term,
            offset: (offset_in_term, copy.offset),
            running: copy.stored.is_none(),
            stored: copy.stored,
            complete: copy.is_complete(),
            ..CopyRank::default()
        };
        if with_lineage {
            let members = lineage_members(copies, copy);
            rank.tentative = Reverse(is_tentative(copies, &members));
            rank.weight = self.lineage_weight(copies, &members);
        }
        if copy.is_unknown() && self.version == RankingVersion::Current {
            rank.class = CopyClass::Unknown;
        }
        // The first two releases do not know these criteria.
        if self.version < RankingVersion::WithStoredCopies {
            (rank.superseded, rank.tentative) = (Reverse(false), Reverse(false));
            (rank.running, rank.stored) = (true, None);
        }
        rank
    }

    /// The weight of a lineage, measured at its best copy. Complete copies are preferred, because a
    /// loading Redis reports only the part that it has loaded.
    fn lineage_weight(&self, copies: &[DataCopy], members: &[&DataCopy]) -> LineageWeight {
        let weigh = match self.version {
            RankingVersion::ByOffset => compat::legacy_weight,
            _ => data_weight,
        };
        let weights = members.iter().map(|copy| {
            let weight = weigh(copy.info.keys, copy.info.dataset_bytes);
            (copy.is_complete(), self.rank(copies, copy, false), weight)
        });
        weights.max().map(|(_, _, weight)| weight).unwrap_or_default()
    }

    /// Whether two copies are related, directly or through other known copies.
    pub(crate) fn same_lineage(&self, a: &DataCopy, b: &DataCopy) -> bool {
        directly_related(a, b)
            || lineage_members(&self.with_updated(&[a, b]), a)
                .iter()
                .any(|related| directly_related(related, b))
    }
}

/// The criteria that decide between two copies. The derived `Ord` compares them in the order of the
/// fields (rule 2.6).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CopyRank {
    class: CopyClass,
    /// A restore or an import has made this copy, and the hive has confirmed a write to its earlier
    /// data in a later epoch. That write would be lost if this copy won (rule 2.11).
    superseded: Reverse<bool>,
    /// The part of `term` that counts restores and uses of `start-without`.
    data_version: u16,
    /// The copy's lineage only stands in for an older one: see [`is_tentative`].
    tentative: Reverse<bool>,
    /// How much data the copy's lineage has.
    weight: LineageWeight,
    /// How many nodes have this copy. Only two leaders compare it (rule 5); otherwise it is 0.
    holders: u32,
    /// The latest epoch in which the copy was in sync with another copy.
    term: Term,
    /// How far the copy is in the stream of that term, and then how far it is in all.
    offset: (u64, u64),
    /// A running copy ranks above one that Redis has only loaded from its volume.
    running: bool,
    stored: Option<StoredRank>,
    /// A copy that is still loading ranks below an otherwise equal one.
    complete: bool,
}

impl CopyRank {
    /// Compares two ranks, and names the criterion that decides, for the log.
    fn compare_with_reason(&self, other: &CopyRank) -> (Ordering, &'static str) {
        let reason = if self.class != other.class {
            "the other Redis has no copy of known age"
        } else if self.superseded != other.superseded {
            "writes were confirmed after the restore that the other copy has"
        } else if self.data_version != other.data_version {
            "its data was restored, or started without a member"
        } else if self.tentative != other.tentative {
            "this node began its data alone, while that history was out of reach"
        } else if self.weight != other.weight {
            "its history has more data"
        } else if self.holders != other.holders {
            "more nodes have its copy"
        } else if self.term != other.term {
            "its copy is of a later epoch"
        } else if self.offset != other.offset {
            "its copy is further"
        } else if (self.running, self.complete) != (other.running, other.complete) {
            "the other Redis has only loaded its copy, or still loads it"
        } else if self.stored != other.stored {
            "its Redis was the master later"
        } else {
            "the copies are equal"
        };
        (self.cmp(other), reason)
    }
}

/// The first criterion of [`CopyRank`], lowest rank first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum CopyClass {
    #[default]
    Empty,
    /// Redis loads a file from its own disk. Afterwards it counts as empty, unless no node has a
    /// copy (rule 2.13).
    LoadingFromDisk,
    /// Redis has copied data that may be a stranger's, but may also be the last data of the hive (rule 2.4).
    Unknown,
    Known,
    /// Redis loads a full sync of unknown content. It may be the best copy, so elections wait for
    /// it.
    LoadingUnknown,
}

fn copy_class(copy: &DataCopy) -> CopyClass {
    match copy.state {
        CopyState::Empty => CopyClass::Empty,
        CopyState::Loading if copy.stored.is_some() => CopyClass::Known,
        // A Redis cannot be detached while it loads a full sync, so this one loads from its disk.
        CopyState::Loading if copy.info.is_detached() => CopyClass::LoadingFromDisk,
        CopyState::Loading if copy.lineage.is_none() => CopyClass::LoadingUnknown,
        CopyState::Loading | CopyState::Complete => CopyClass::Known,
    }
}

/// Ranks the file that an otherwise empty Redis has loaded from its disk. Returns the number of
/// keys in the newest file with the same replication id, and the offset of this file. So files with
/// the same replication id are ordered by offset, and other files by their number of keys.
fn disk_position(copies: &[DataCopy], copy: &DataCopy) -> (u64, u64) {
    let is_from_disk =
        |it: &&DataCopy| copy_class(it) == CopyClass::Empty && !it.info.is_loading_from_sidecar();
    let same_stream = |it: &&DataCopy| it.info.replid == copy.info.replid;
    let files = copies.iter().filter(is_from_disk).filter(same_stream);
    let newest = files.map(|it| (it.offset, it.info.keys)).max();
    let newest = newest.filter(|(_, keys)| *keys > 0 && is_from_disk(&copy));
    newest.map_or((0, 0), |(_, keys)| (keys, copy.offset))
}

/// Whether a copy with this term was restored before the hive confirmed `last_write` to its earlier data.
pub(crate) fn is_superseded(term: Term, last_write: Term) -> bool {
    term.is_restored_from(last_write) && term.epoch < last_write.epoch
}

fn effective_term(copies: &[DataCopy], copy: &DataCopy) -> Term {
    let known = known_term(copies, copy);
    known.or_else(|| copies.iter().filter_map(|copy| copy.term).max()).unwrap_or_default()
}

fn known_term(copies: &[DataCopy], copy: &DataCopy) -> Option<Term> {
    let contained = copies.iter().filter(|other| contains_copy(copy, other));
    contained.filter_map(|other| other.term).chain(copy.term).max()
}

/// Whether `copy` has all data of `other`: it is at least as far in the same stream, or in the
/// stream that continued it.
pub(crate) fn contains_copy(copy: &DataCopy, other: &DataCopy) -> bool {
    let (ours, theirs) = (&copy.info, &other.info);
    let same = ours.replid == theirs.replid;
    let continued = ours.replid2 == theirs.replid && other.offset < ours.second_offset;
    let known = copy.is_complete() && other.is_complete() && !theirs.replid.is_none();
    known && (same || continued) && copy.offset >= other.offset
}

/// How much data a lineage has: keys times MiB, then keys. With the product, a few test keys do not
/// outweigh large documents, and one large value does not outweigh many keys.
type LineageWeight = (u64, u64);

/// The weight of a copy with this many keys and bytes.
fn data_weight(keys: u64, bytes: u64) -> LineageWeight {
    (keys.saturating_add(1).saturating_mul((bytes >> 20).saturating_add(1)), keys)
}

/// When a lineage began, and whether listed nodes were silent then. A lineage whose id does not
/// tell counts as older than all others.
fn lineage_origin(members: &[&DataCopy]) -> (WallTime, bool) {
    members.iter().filter_map(|copy| copy.lineage?.origin()).min().unwrap_or_default()
}

/// Whether the lineage of these copies must not replace another one, however much data it has. That
/// is so if one node began it while listed nodes were silent, no second node ever held it, and two
/// nodes have held an older lineage with keys. That node has most likely restarted empty behind a
/// partition, and the older lineage is the data of the hive.
fn is_tentative(copies: &[DataCopy], members: &[&DataCopy]) -> bool {
    let was_replicated = |copy: &DataCopy| copy.term.is_none_or(|term| term.epoch > Epoch(0));
    let (began_at, nodes_silent) = lineage_origin(members);
    let is_established = |other: &DataCopy| {
        other.is_complete()
            && other.info.keys > 0
            && was_replicated(other)
            && lineage_origin(&lineage_members(copies, other)).0 < began_at
    };
    nodes_silent
        && !members.iter().any(|copy| was_replicated(copy))
        && copies.iter().any(is_established)
}

/// All known copies of the lineage of `copy`. Two copies that are related to the same third one
/// belong together, otherwise the ranking could have cycles.
fn lineage_members<'a>(copies: &'a [DataCopy], copy: &'a DataCopy) -> Vec<&'a DataCopy> {
    let mut rest: Vec<&DataCopy> =
        copies.iter().filter(|it| copy_class(it) == CopyClass::Known).collect();
    let (mut related, mut next) = (vec![copy], 0);
    while let Some(current) = related.get(next).copied() {
        let (found, others) = rest.into_iter().partition(|other| directly_related(current, other));
        let found: Vec<&DataCopy> = found;
        related.extend(found);
        (rest, next) = (others, next + 1);
    }
    related
}

/// The facts about a node that [`compare_ranks`] compares.
#[derive(Clone, Debug)]
pub(crate) struct CandidateRank {
    pub(crate) node: NodeId,
    /// The node has found a surviving master, so it can lead without losing any write (rule 4.3).
    sees_surviving_master: bool,
    /// The node cannot promote its Redis now: `successor::objection` has the reason.
    cannot_promote: bool,
    /// A stopping node leads only if its copy is better, and then hands over.
    stopping: bool,
    pub(crate) copy: Option<DataCopy>,
    /// `--priority`: the lower number wins, except that 0 ranks last.
    priority: u32,
    election_timestamp: WallTime,
}

impl CandidateRank {
    /// This rank with the newer facts of the node's vote request.
    pub(crate) fn with_request(self, request: &VoteRequest) -> CandidateRank {
        CandidateRank {
            sees_surviving_master: request.surviving_master.is_some(),
            copy: request.copy,
            election_timestamp: request.election_timestamp,
            ..self
        }
    }

    pub(crate) fn has_low_priority(&self) -> bool {
        self.priority == 0
    }
}

/// Why the rival wins a split brain; `None` if it does not. The rival calls this with the summaries
/// swapped, so exactly one leader steps down (rule 5).
pub(crate) fn rival_win_reason(
    theirs: &LeaderSummary,
    ours: &LeaderSummary,
) -> Option<&'static str> {
    let node = |summary: &LeaderSummary| -> NodeId { summary.leadership.leader };
    // Both leaders must rank alike, or they could disagree on the winner.
    let version = compat::summary_version(theirs).min(compat::summary_version(ours));
    let copies = [theirs, ours].map(|summary| compat::summary_copy(summary, version));
    let ranking = CopyRanking::new(copies.to_vec(), version);
    let with_lineage = !ranking.same_lineage(&copies[0], &copies[1]);
    let [their_rank, our_rank] =
        [(theirs, &copies[0]), (ours, &copies[1])].map(|(summary, copy)| CopyRank {
            holders: summary.holders,
            ..ranking.rank(&copies, copy, with_lineage)
        });
    let criteria = [
        their_rank.compare_with_reason(&our_rank),
        (
            Reverse(theirs.election_timestamp).cmp(&Reverse(ours.election_timestamp)),
            "it was elected earlier",
        ),
        (Reverse(node(theirs)).cmp(&Reverse(node(ours))), "it has the lower address"),
    ];
    let (ordering, reason) =
        criteria.into_iter().find(|(ordering, _)| *ordering != Ordering::Equal)?;
    (ordering == Ordering::Greater).then_some(reason)
}

// --- Ranks ---

/// The order of the local copy and the copies of all heard peers.
pub(crate) fn order(facts: &Facts) -> CopyRanking {
    order_in(facts, compat::ranking_version(facts))
}

/// The order of the local copy and the copies of all heard peers. The caller chooses the
/// version, because a voter must rank in the way that the vote request names.
pub(crate) fn order_in(facts: &Facts, version: RankingVersion) -> CopyRanking {
    let copies = facts.all_copies().collect();
    CopyRanking { last_write: facts.last_write(), ..CopyRanking::new(copies, version) }
}

/// Whether none of `copies` ranks above `own`, if this node knew just these.
#[cfg(feature = "testing")]
pub(crate) fn ranks_first(facts: &Facts, own: &DataCopy, copies: Vec<DataCopy>) -> bool {
    let ranking = CopyRanking { copies, ..order(facts) };
    ranking.copies.iter().all(|other| ranking.compare(other, own).is_le())
}

/// The best complete copy among this node and the reachable peers. Copies with
/// `excluded_replid` do not count.
pub(crate) fn best_copy(facts: &Facts, excluded_replid: Option<HexId>) -> Option<DataCopy> {
    let ranking = order(facts);
    let others = facts.reachable().filter(|(_, _, heartbeat)| heartbeat.redis_responsive);
    let copies = others.filter_map(|(_, _, heartbeat)| heartbeat.copy).chain(facts.local.copy());
    let counts = |copy: &DataCopy| Some(copy.info.replid) != excluded_replid;
    let complete = copies.filter(|copy| copy.is_complete());
    complete.filter(counts).max_by(|a, b| ranking.compare(a, b))
}

/// The order of candidates (rule 2.6). The greater one should lead.
pub(crate) fn compare_ranks(
    facts: &Facts,
    ranking: &CopyRanking,
    a: &CandidateRank,
    b: &CandidateRank,
) -> Ordering {
    let version = |rank: &CandidateRank| rank.copy.map(|copy| copy.info.version);
    let priority = |rank: &CandidateRank| if rank.priority == 0 { u32::MAX } else { rank.priority };
    let ignores_data = ablated!(facts, ignore_data_in_rank);
    let has_data =
        |rank: &CandidateRank| !ignores_data && rank.copy.is_some_and(|copy| copy.has_data());
    let by_data = || match (&a.copy, &b.copy) {
        (Some(a), Some(b)) if !ignores_data => ranking.compare(a, b),
        _ => Ordering::Equal,
    };
    a.sees_surviving_master
        .cmp(&b.sees_surviving_master)
        // A node that failed to promote its copy still ranks above nodes without data.
        .then_with(|| has_data(a).cmp(&has_data(b)))
        .then_with(|| b.cannot_promote.cmp(&a.cannot_promote))
        .then_with(by_data)
        .then_with(|| b.stopping.cmp(&a.stopping))
        // An older Redis may not be able to load the data of a newer one.
        .then_with(|| version(b).cmp(&version(a)))
        .then_with(|| priority(b).cmp(&priority(a)))
        .then_with(|| b.election_timestamp.cmp(&a.election_timestamp))
        .then_with(|| {
            if ablated!(facts, ips_as_text) {
                return b.node.to_string().cmp(&a.node.to_string());
            }
            b.node.cmp(&a.node)
        })
}

/// The rank of a heard peer, from its heartbeat, or else of this node.
pub(crate) fn rank(
    facts: &Facts,
    node: NodeId,
    sees_master: bool,
    cannot_promote: bool,
) -> CandidateRank {
    let peer = facts.heartbeat(node);
    let lost_leader_at = facts.role.candidate_since().map(|_| facts.role.leaderless_since());
    let timestamp = peer.map(|it| it.election_timestamp.unwrap_or_default()).or(lost_leader_at);
    CandidateRank {
        node,
        sees_surviving_master: sees_master,
        cannot_promote,
        stopping: peer.map_or(facts.role.is_stopping(), |it| it.stopping),
        copy: peer.map_or(facts.local.copy(), |it| it.copy),
        priority: peer.map_or(facts.settings.priority, |it| it.priority),
        election_timestamp: timestamp.unwrap_or(facts.clock.wall()),
    }
}

/// Whether this voter ranks above the candidate and could lead itself. A starting node compares
/// only the data. `version` comes from the vote request, so that voter and candidate rank
/// copies in the same way.
pub(crate) fn is_better_than_candidate(
    facts: &Facts,
    own: &CandidateRank,
    candidate: &CandidateRank,
    version: RankingVersion,
) -> bool {
    let ranking = order_in(facts, version);
    let better = match facts.role.kind() {
        NodeRole::Candidate => compare_ranks(facts, &ranking, own, candidate) == Ordering::Greater,
        _ => match (&own.copy, &candidate.copy) {
            _ if own.cannot_promote
                || candidate.sees_surviving_master
                || ablated!(facts, ignore_data_in_rank) =>
            {
                false
            }
            (Some(own), Some(other)) => ranking.compare(own, other) == Ordering::Greater,
            (Some(own), None) => own.has_data(),
            (None, _) => false,
        },
    };
    let can_lead = own.sees_surviving_master
        || own.copy.is_some_and(|copy| copy.is_complete() && !own.cannot_promote);
    let loading =
        own.copy.is_some_and(|copy| copy.state == CopyState::Loading) && !own.cannot_promote;
    let is_empty = |copy: Option<DataCopy>| copy.is_none_or(|copy| copy.state == CopyState::Empty);
    let both_empty = is_empty(own.copy)
        && is_empty(candidate.copy)
        && !candidate.sees_surviving_master
        && !own.cannot_promote;
    better && (can_lead || loading || both_empty)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{LineageId, RedisAddr, RedisRole, ReplicationInfo, copy_state};

    use crate::rules::compat::RankingVersion::{ByOffset, ByTerm, Current};

    /// Each field has few possible values, so that copies often tie or are related.
    fn random_copy(seed: &mut u64, run: u8) -> DataCopy {
        let mut below = |end: u64| {
            *seed = seed
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            (*seed >> 33) % end
        };
        let mut id = || HexId([below(4) as u8; 20]);
        let (replid, replid2, mut lineage) = (id(), id(), id());
        if below(2) == 0 {
            lineage = LineageId::new_lineage(lineage, below(2) == 0, WallTime(below(3)));
        }
        let info = ReplicationInfo {
            run_id: HexId([run; 20]),
            version: Default::default(),
            role: RedisRole::Replica,
            loading: false,
            loaded_bytes: 0,
            has_backlog: true,
            offset: 0,
            keys: below(3),
            dataset_bytes: below(3) << 20,
            replid,
            replid2,
            second_offset: below(4),
            upstream: (below(4) == 0).then_some(RedisAddr::DETACHED),
            link_up: false,
            syncing: false,
            replicas: 0,
        };
        let states =
            [CopyState::Empty, CopyState::Loading, CopyState::Complete, CopyState::Complete];
        DataCopy {
            info,
            state: states[below(4) as usize],
            lineage: (below(4) > 0).then_some(lineage),
            provisional_lineage: false,
            stored: None,
            offset: below(4),
            in_sync: false,
            term: (below(4) > 0)
                .then_some(Term { data_version: below(2) as u16, epoch: Epoch(below(3)) }),
        }
    }

    /// The ranking is a total order: any two copies compare, and no three form a cycle, whatever
    /// their lineages.
    #[test]
    fn the_ranking_has_no_cycles() {
        let seed = &mut 1;
        for round in 0..20_000 {
            let copies: Vec<DataCopy> =
                (1..=3 + round % 3).map(|run| random_copy(seed, run as u8)).collect();
            let version = if round % 4 == 0 { ByTerm } else { Current };
            let last_write = random_copy(seed, 0).term.unwrap_or_default();
            let ranking = CopyRanking { last_write, ..CopyRanking::new(copies.clone(), version) };
            let rank = |a| copies.iter().map(|b| ranking.compare(a, b)).collect::<Vec<_>>();
            let ranks: Vec<Vec<Ordering>> = copies.iter().map(rank).collect();
            let all = 0..copies.len();
            for (a, b) in all.clone().flat_map(|a| all.clone().map(move |b| (a, b))) {
                let ab = ranks[a][b];
                assert_eq!(ab, ranks[b][a].reverse(), "{:?}\n{:?}", copies[a], copies[b]);
                for c in all.clone() {
                    let (bc, ac) = (ranks[b][c], ranks[a][c]);
                    // Equal copies compare alike with a third one, and "greater" is transitive.
                    let is_consistent = match (ab, bc) {
                        (Ordering::Equal, _) => ac == bc,
                        (Ordering::Greater, Ordering::Less) => true,
                        (Ordering::Greater, _) => ac == Ordering::Greater,
                        (Ordering::Less, _) => true,
                    };
                    assert!(is_consistent, "{:?}\n{:?}\n{:?}", copies[a], copies[b], copies[c]);
                }
            }
        }
    }

    fn copy(run: u8, stream: u8, term: u64, offset: u64) -> DataCopy {
        let empty = random_copy(&mut 1, run);
        let info = ReplicationInfo {
            replid: HexId([stream; 20]),
            replid2: HexId::NONE,
            second_offset: 0,
            ..empty.info
        };
        let (state, lineage, term) =
            (CopyState::Complete, Some(HexId([9; 20])), Some(Term::from_number(term)));
        DataCopy { info, state, lineage, offset, term, ..empty }
    }

    #[test]
    fn a_later_term_outranks_a_higher_offset() {
        let (cut_off, later) = (copy(1, 1, 1, 900), copy(2, 2, 2, 100));
        let ranks_by_term = CopyRanking::new(vec![cut_off, later], Current);
        assert_eq!(ranks_by_term.compare(&later, &cut_off), Ordering::Greater);
        let by_offset = CopyRanking::new(vec![cut_off, later], ByOffset);
        assert_eq!(by_offset.compare(&later, &cut_off), Ordering::Less);
    }

    #[test]
    fn keys_and_size_count_alike() {
        let (documents, junk) = (data_weight(20, 3 << 30), data_weight(900, 1 << 20));
        let (many, current) = (data_weight(1_000_000, 200 << 20), data_weight(1, 4 << 30));
        assert!(documents > junk && many > current);
        assert!(data_weight(9, 5) > data_weight(8, 5), "both below 1 MiB");
        assert!(data_weight(u64::MAX, u64::MAX) > data_weight(0, 0));
    }

    /// Restored data wins even if the old data is larger or has reached later epochs (rule 2.11).
    #[test]
    fn restored_data_outranks_all_earlier_data() {
        let restored =
            DataCopy { term: Some(Term { data_version: 1, epoch: Epoch(2) }), ..copy(1, 1, 0, 5) };
        let old = copy(2, 2, 99, 900);
        let info = ReplicationInfo { keys: 200, ..old.info };
        let foreign = DataCopy { info, lineage: Some(HexId([8; 20])), ..old };
        for old in [old, foreign] {
            let ranking = CopyRanking::new(vec![restored, old], Current);
            assert_eq!(ranking.compare(&restored, &old), Ordering::Greater);
        }
    }

    #[test]
    fn restored_data_loses_only_to_a_write_of_a_later_epoch() {
        let restored =
            DataCopy { term: Some(Term { data_version: 1, epoch: Epoch(2) }), ..copy(1, 1, 0, 5) };
        let old = copy(2, 2, 4, 900);
        let compare = |version, last_write| {
            let (ranking, last_write) =
                (CopyRanking::new(vec![restored, old], version), Term::from_number(last_write));
            CopyRanking { last_write, ..ranking }.compare(&restored, &old)
        };
        assert_eq!(compare(Current, 2), Ordering::Greater);
        assert_eq!(compare(Current, 3), Ordering::Less);
        assert_eq!(compare(ByTerm, 3), Ordering::Greater);
    }

    #[test]
    fn a_lineage_that_one_node_began_beside_silent_nodes_loses_to_an_older_one() {
        let began = |run, nodes_silent, at, term, keys| {
            let copy = copy(run, run, term, 100);
            let lineage =
                Some(LineageId::new_lineage(copy.info.replid, nodes_silent, WallTime(at)));
            DataCopy { info: ReplicationInfo { keys, ..copy.info }, lineage, ..copy }
        };
        let wins = |version, large: DataCopy, small: DataCopy| {
            CopyRanking::new(vec![large, small], version).compare(&large, &small).is_gt()
        };
        let (alone, hive) = (began(1, true, 20, 0, 3_000), began(2, true, 10, 1, 1_000));
        assert!(!wins(Current, alone, hive));
        assert!(!wins(Current, alone, DataCopy { lineage: Some(HexId([7; 20])), ..hive }));
        assert!(wins(ByTerm, alone, hive));
        assert!(wins(Current, began(1, false, 20, 0, 3_000), hive), "no node was silent");
        assert!(wins(Current, began(1, true, 20, 1, 3_000), hive), "it was replicated");
        assert!(wins(Current, alone, began(2, true, 30, 1, 1_000)), "the other one is newer");
        assert!(wins(Current, alone, began(2, true, 10, 0, 1_000)), "the other one was alone too");
        assert!(wins(Current, alone, began(2, true, 10, 1, 0)), "the other one has no keys");
    }

    /// A full sync may bring the newest data. A file from the server's own disk is old, and only
    /// better than nothing.
    #[test]
    fn a_file_from_disk_is_waited_for_only_if_there_is_no_copy() {
        let loads = |upstream| {
            let copy = copy(1, 1, 0, 0);
            let info = ReplicationInfo { loading: true, upstream, ..copy.info };
            DataCopy { info, state: copy_state(&info), lineage: None, term: None, ..copy }
        };
        let master = RedisAddr::new([10, 0, 0, 1].into(), 6379);
        let (own, synced) = (loads(Some(RedisAddr::DETACHED)), loads(Some(master)));
        let complete = copy(2, 2, 1, 100);
        let empty = DataCopy { state: CopyState::Empty, lineage: None, ..copy(3, 3, 0, 0) };
        let ranked = [empty, own, complete, synced];
        let ranking = CopyRanking::new(ranked.to_vec(), Current);
        for pair in ranked.windows(2) {
            assert_eq!(ranking.compare(&pair[0], &pair[1]), Ordering::Less, "{pair:?}");
        }
    }

    /// After a power cut, files of one stream are compared by offset, and others by their number of
    /// keys.
    #[test]
    fn of_empty_copies_the_newest_data_from_a_disk_ranks_first() {
        let file = |run, stream, offset, keys| {
            let copy = copy(run, stream, 0, offset);
            let info = ReplicationInfo { keys, ..copy.info };
            DataCopy { info, state: CopyState::Empty, lineage: None, term: None, ..copy }
        };
        let (empty, other) = (file(1, 1, 0, 0), file(2, 2, 0, 0));
        let (old, new) = (file(3, 3, 100, 900), file(4, 3, 200, 7));
        let (small, large) = (file(5, 4, 0, 5), file(6, 5, 0, 8));
        let from = Some(RedisAddr::new(RedisAddr::LOADER_IP, 1));
        let partial = file(7, 6, 0, 999);
        let partial =
            DataCopy { info: ReplicationInfo { upstream: from, ..partial.info }, ..partial };
        let ranked = [partial, empty, small, old, new, large];
        let ranking = CopyRanking::new([&ranked[..], &[other]].concat(), Current);
        assert_eq!(ranking.compare(&partial, &empty), Ordering::Equal);
        assert_eq!(ranking.compare(&empty, &other), Ordering::Equal, "other criteria decide");
        for pair in ranked[1..].windows(2) {
            assert_eq!(ranking.compare(&pair[0], &pair[1]), Ordering::Less, "{pair:?}");
        }
        let by_offset = CopyRanking::new(ranked.to_vec(), ByOffset);
        assert_eq!(by_offset.compare(&small, &large), Ordering::Equal);
    }

    #[test]
    fn a_copy_ranks_at_least_like_one_that_it_contains() {
        // The replica already has the new term and the master does not, but the master has all of
        // the replica's data.
        let (master, replica) = (copy(1, 1, 1, 500), copy(2, 1, 2, 400));
        let ranking = CopyRanking::new(vec![master, replica], Current);
        let ranking = CopyRanking { last_write: Term::from_number(2), ..ranking };
        assert_eq!(ranking.compare(&master, &replica), Ordering::Greater);
        assert_eq!(ranking.effective_term(&master), Term::from_number(2));
        let adopted = DataCopy { term: None, ..copy(3, 3, 0, 1) };
        assert_eq!(ranking.effective_term(&adopted), Term::from_number(2), "it may be that new");
        let replaced = copy(2, 2, 1, 600);
        assert!(ranking.compare(&master, &replaced).is_lt(), "an outdated reading lends no term");
    }

    /// The third copy has a confirmed write at offset 9, which the fork lacks.
    #[test]
    fn a_fork_ranks_in_a_borrowed_term_only_up_to_where_it_left() {
        let (mut fork, lagging, confirmer) =
            (copy(1, 2, 3, 50), copy(2, 1, 6, 8), copy(3, 1, 6, 9));
        (fork.info.replid2, fork.info.second_offset) = (lagging.info.replid, 9);
        let ranking = CopyRanking::new(vec![fork, lagging, confirmer], Current);
        assert!(ranking.compare(&confirmer, &fork).is_lt(), "no write was confirmed");
        let ranking = CopyRanking { last_write: Term::from_number(6), ..ranking };
        assert_eq!(ranking.compare(&confirmer, &fork), Ordering::Greater);
        assert_eq!(ranking.compare(&fork, &lagging), Ordering::Greater);
    }

    /// A replica that loads another lineage still reports its old replication id. If that id
    /// counted, it would join both lineages into one, and the larger one would lose its protection.
    #[test]
    fn a_loading_copy_joins_no_lineages() {
        let (large, small) = (copy(1, 1, 0, 900), copy(2, 2, 2, 100));
        let large = DataCopy { lineage: Some(HexId([8; 20])), ..large };
        let info = ReplicationInfo { keys: 200, ..large.info };
        let large = DataCopy { info, ..large };
        let loading =
            DataCopy { state: CopyState::Loading, lineage: large.lineage, ..copy(3, 2, 0, 900) };
        let ranking = CopyRanking::new(vec![large, small, loading], Current);
        assert!(!ranking.same_lineage(&large, &small));
        assert_eq!(ranking.compare(&large, &small), Ordering::Greater);
    }

    #[test]
    fn a_fork_contains_only_complete_copies_of_its_old_stream_from_before_it_left() {
        let mut fork = copy(1, 2, 1, 50);
        (fork.info.replid2, fork.info.second_offset) = (HexId([1; 20]), 9);
        let changes: [fn(&mut DataCopy); 3] = [
            |it| it.offset = 9,
            |it| it.info.replid = HexId([3; 20]),
            |it| it.state = CopyState::Loading,
        ];
        crate::safety_tests::each_prevents(
            || copy(2, 1, 1, 8),
            |it| contains_copy(&fork, &it),
            &changes,
        );
    }

    #[test]
    fn unknown_data_ranks_last_and_of_equal_copies_a_running_and_complete_one_first() {
        let at = |state, was_master: Option<bool>| {
            let mut copy = DataCopy { state, ..copy(1, 1, 1, 100) };
            copy.stored = was_master.map(|was_master| StoredRank { epoch: Epoch(1), was_master });
            copy.info.upstream = was_master.and(Some(RedisAddr::DETACHED));
            copy
        };
        let unknown = DataCopy { lineage: None, ..copy(2, 1, 1, 900) };
        let ranked = [Some(false), Some(true), None]
            .map(|it| [at(CopyState::Loading, it), at(CopyState::Complete, it)])
            .concat();
        for version in [RankingVersion::WithStoredCopies, Current] {
            let ranking = CopyRanking::new(Vec::new(), version);
            assert!(ranked.is_sorted_by(|a, b| ranking.compare(a, b).is_lt()), "{version:?}");
            assert_eq!(ranking.compare(&unknown, &ranked[0]).is_lt(), version == Current);
        }
    }
}
