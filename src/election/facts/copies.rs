//! ELECTION 2: the value of a copy, and the ranking of copies.

use alloc::vec::Vec;
use core::cmp::Ordering;

use super::released;
use crate::types::{CopyState, DataCopy, HexId, RedisRole, ReplicationInfo, Term};

/// 2.2: the state of the copy that `INFO` shows.
///
/// A Redis that reports to be a master, without a backlog and without keys, was never promoted by
/// redis-hive and never written to. Without the boot fence every new Redis looks like this, so it
/// counts as empty.
pub fn copy_state(info: &ReplicationInfo) -> CopyState {
    // 2.11: the hive does not have this data yet.
    if info.is_loading_from_sidecar() {
        return CopyState::Empty;
    }
    if info.loading {
        return CopyState::Loading;
    }
    let complete = match info.role {
        RedisRole::Master => info.has_backlog || info.keys > 0,
        RedisRole::Replica => info.has_backlog,
    };
    if complete { CopyState::Complete } else { CopyState::Empty }
}

/// Whether two copies belong to the same history: they have the same lineage, or a common
/// replication id. A lineage that was assumed after a restart of all sidecars differs, although the
/// history is the same (2.4).
///
/// A Redis that loads a copy still reports the replication id of the data that it replaces.
pub fn directly_related(a: &DataCopy, b: &DataCopy) -> bool {
    let has_own_replid = |copy: &DataCopy| copy.state != CopyState::Loading;
    (a.lineage.is_some() && a.lineage == b.lineage)
        || (has_own_replid(a) && has_own_replid(b) && a.info.shares_replid(&b.info))
}

/// The bytes that a copy has and a master lacks, which are lost if the copy follows that master.
pub fn lost_bytes(copy: &ReplicationInfo, master: &ReplicationInfo) -> u64 {
    let last_shared = |second_offset: u64| second_offset.saturating_sub(1);
    let known = |id: HexId| !id.is_none();
    let fork = if copy.replid == master.replid {
        master.offset
    } else if known(master.replid2) && copy.replid == master.replid2 {
        last_shared(master.second_offset)
    } else if known(copy.replid2) && copy.replid2 == master.replid {
        master.offset.min(last_shared(copy.second_offset))
    } else if known(copy.replid2) && copy.replid2 == master.replid2 {
        last_shared(copy.second_offset.min(master.second_offset))
    } else {
        0
    };
    copy.offset.saturating_sub(fork)
}

/// The weight of a lineage: keys times MiB of data, then keys. So neither a few test keys outweigh large documents, nor one
/// large value many keys.
pub type LineageWeight = (u64, u64);

/// The weight of a copy with this many keys and bytes.
pub fn data_weight(keys: u64, bytes: u64) -> LineageWeight {
    (keys.saturating_add(1).saturating_mul((bytes >> 20).saturating_add(1)), keys)
}

/// How much is known of a copy, lowest rank first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum CopyClass {
    #[default]
    Empty,
    /// It reads a file from its own disk. Afterwards it counts as empty, unless no node has a copy (2.13).
    LoadingFromDisk,
    Known,
    /// It is loading, and its final content is unknown: elections wait for it.
    LoadingUnknown,
}

fn copy_class(copy: &DataCopy) -> CopyClass {
    match copy.state {
        CopyState::Empty => CopyClass::Empty,
        // While it loads the copy of a master, it cannot be detached.
        CopyState::Loading if copy.info.is_detached() => CopyClass::LoadingFromDisk,
        CopyState::Loading if copy.lineage.is_none() => CopyClass::LoadingUnknown,
        CopyState::Loading | CopyState::Complete => CopyClass::Known,
    }
}

/// 2.6: what decides between two copies, in this order. All rules that compare data use it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct CopyRank {
    class: CopyClass,
    /// As in its [`Term`].
    restores: u16,
    /// The weight of its lineage.
    weight: LineageWeight,
    /// The nodes that hold the copy of a leader; known only where two leaders compare (5).
    holders: u32,
    /// The latest epoch in which it was in sync with another copy.
    term: Term,
    /// Its offset.
    offset: u64,
    /// A copy that is still loading ranks after an equal one.
    complete: bool,
}

impl CopyRank {
    /// For a known copy. Copies of the same lineage need no weight.
    pub fn known(weight: LineageWeight, term: Term, holders: u32, offset: u64) -> CopyRank {
        let (class, restores) = (CopyClass::Known, term.restores);
        CopyRank { class, restores, weight, term, holders, offset, complete: true }
    }

    /// Compares two copies, and names the reason why the first one ranks higher.
    pub fn compare_with_reason(&self, other: &CopyRank) -> (Ordering, &'static str) {
        let reason = if self.restores != other.restores {
            "its data was restored"
        } else if self.weight != other.weight {
            "its history has more data"
        } else if self.holders != other.holders {
            "more nodes have its copy"
        } else if self.term != other.term {
            "its copy is of a later epoch"
        } else {
            "its copy is further"
        };
        (self.cmp(other), reason)
    }
}

/// Whether one copy contains the other: it is further in the same stream, or in the stream that
/// continued it.
fn contains_copy(copy: &DataCopy, other: &DataCopy) -> bool {
    let complete = |copy: &DataCopy| copy.state == CopyState::Complete;
    let (ours, theirs) = (&copy.info, &other.info);
    let same = ours.replid == theirs.replid;
    let continued = ours.replid2 == theirs.replid && other.offset < ours.second_offset;
    let known = complete(copy) && complete(other) && !theirs.replid.is_none();
    known && (same || continued) && copy.offset >= other.offset
}

/// All reachable copies, by which others are ranked.
#[derive(Default)]
pub struct CopyRanking {
    /// The copies.
    pub copies: Vec<DataCopy>,
    /// Whether terms count; otherwise copies are ranked as in the first release.
    ranks_by_term: bool,
}

impl CopyRanking {
    /// Ranks among these copies.
    pub fn new(copies: Vec<DataCopy>, ranks_by_term: bool) -> CopyRanking {
        CopyRanking { copies, ranks_by_term }
    }

    /// All copies, with these ones replaced by what was just read.
    fn with_updated(&self, updated: &[&DataCopy]) -> Vec<DataCopy> {
        let is_not_updated =
            |copy: &&DataCopy| updated.iter().all(|new| new.info.run_id != copy.info.run_id);
        self.copies.iter().filter(is_not_updated).chain(updated.iter().copied()).copied().collect()
    }

    /// The term of a copy, which is at least that of every copy it contains. An unknown term may be
    /// as new as any.
    pub fn effective_term(&self, copy: &DataCopy) -> Term {
        effective_term(&self.with_updated(&[copy]), copy)
    }

    /// 2.6 by data: the greater copy ranks first.
    pub fn compare(&self, a: &DataCopy, b: &DataCopy) -> Ordering {
        if !self.ranks_by_term {
            return released::compare_by_offset(&self.copies, a, b);
        }
        let copies = self.with_updated(&[a, b]);
        // Copies of the same lineage have the same weight, so it is not needed.
        let use_weight = !directly_related(a, b);
        copy_rank(&copies, a, use_weight).cmp(&copy_rank(&copies, b, use_weight))
    }

    /// Whether two copies have the same lineage, as far as the reachable copies show.
    pub fn same_lineage(&self, a: &DataCopy, b: &DataCopy) -> bool {
        directly_related(a, b)
            || lineage_members(&self.with_updated(&[a, b]), a)
                .iter()
                .any(|related| directly_related(related, b))
    }

    /// 2.8: whether `copy` must not be replaced by that of `master`: it is complete, has another
    /// lineage, and ranks first.
    pub fn is_protected_from(&self, copy: &DataCopy, master: &DataCopy) -> bool {
        copy.state == CopyState::Complete
            && !self.same_lineage(copy, master)
            && self.compare(copy, master) == Ordering::Greater
    }
}

fn copy_rank(copies: &[DataCopy], copy: &DataCopy, use_weight: bool) -> CopyRank {
    let class = copy_class(copy);
    if class != CopyClass::Known {
        let (keys, offset) =
            if class == CopyClass::Empty { disk_position(copies, copy) } else { (0, 0) };
        return CopyRank { class, weight: (keys, 0), offset, ..CopyRank::default() };
    }
    let weight = if use_weight { lineage_weight(copies, copy) } else { LineageWeight::default() };
    let complete = copy.state == CopyState::Complete;
    CopyRank { complete, ..CopyRank::known(weight, effective_term(copies, copy), 0, copy.offset) }
}

/// What a Redis that counts as empty has loaded from its own disk: the number of keys in the newest of all files of its
/// stream, and the offset of its own.
fn disk_position(copies: &[DataCopy], copy: &DataCopy) -> (u64, u64) {
    let is_from_disk =
        |it: &&DataCopy| copy_class(it) == CopyClass::Empty && !it.info.is_loading_from_sidecar();
    let same_stream = |it: &&DataCopy| it.info.replid == copy.info.replid;
    let files = copies.iter().filter(is_from_disk).filter(same_stream);
    let newest = files.map(|it| (it.offset, it.info.keys)).max();
    let newest = newest.filter(|(_, keys)| *keys > 0 && is_from_disk(&copy));
    newest.map_or((0, 0), |(_, keys)| (keys, copy.offset))
}

fn effective_term(copies: &[DataCopy], copy: &DataCopy) -> Term {
    let contained = copies.iter().filter(|other| contains_copy(copy, other));
    let known = contained.filter_map(|other| other.term).chain(copy.term).max();
    known.or_else(|| copies.iter().filter_map(|copy| copy.term).max()).unwrap_or_default()
}

/// All copies of a lineage. Two copies that are related to the same third one are related too,
/// otherwise the ranking could be circular.
fn lineage_members<'a>(copies: &'a [DataCopy], copy: &'a DataCopy) -> Vec<&'a DataCopy> {
    let mut rest: Vec<&DataCopy> =
        copies.iter().filter(|it| copy_class(it) == CopyClass::Known).collect();
    let (mut related, mut next) = (alloc::vec![copy], 0);
    while let Some(current) = related.get(next).copied() {
        let (found, others) = rest.into_iter().partition(|other| directly_related(current, other));
        let found: Vec<&DataCopy> = found;
        related.extend(found);
        (rest, next) = (others, next + 1);
    }
    related
}

/// The weight of a lineage, which is that of its first reachable copy. A loading Redis only reports
/// the size of what it has loaded.
fn lineage_weight(copies: &[DataCopy], copy: &DataCopy) -> LineageWeight {
    let weights = lineage_members(copies, copy).into_iter().map(|copy| {
        let weight = data_weight(copy.info.keys, copy.info.dataset_bytes);
        (copy_rank(copies, copy, false), weight)
    });
    weights
        .max_by_key(|(rank, weight)| (rank.complete, *rank, *weight))
        .map(|(_, weight)| weight)
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Epoch, RedisAddr};

    /// Few values each, so that copies have much in common.
    fn random_copy(seed: &mut u64, run: u8) -> DataCopy {
        let mut below = |end: u64| {
            *seed = seed
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            (*seed >> 33) % end
        };
        let mut id = || HexId([below(4) as u8; 20]);
        let (replid, replid2, lineage) = (id(), id(), id());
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
            offset: below(4),
            in_sync: false,
            term: (below(4) > 0)
                .then_some(Term { restores: below(2) as u16, epoch: Epoch(below(3)) }),
        }
    }

    /// 2.6 is one order: any two copies compare, and no three go round in a circle, whatever their lineages.
    #[test]
    fn the_ranking_has_no_cycles() {
        let seed = &mut 1;
        for round in 0..20_000 {
            let copies: Vec<DataCopy> =
                (1..=3 + round % 3).map(|run| random_copy(seed, run as u8)).collect();
            let ranking = CopyRanking::new(copies.clone(), true);
            let rank = |a| copies.iter().map(|b| ranking.compare(a, b)).collect::<Vec<_>>();
            let ranks: Vec<Vec<Ordering>> = copies.iter().map(rank).collect();
            let all = 0..copies.len();
            for (a, b) in all.clone().flat_map(|a| all.clone().map(move |b| (a, b))) {
                let ab = ranks[a][b];
                assert_eq!(ab, ranks[b][a].reverse(), "{:?}\n{:?}", copies[a], copies[b]);
                for c in all.clone() {
                    let (bc, ac) = (ranks[b][c], ranks[a][c]);
                    // Equals rank alike, and what is not behind the second is not behind the third.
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
    fn a_later_term_counts_before_a_longer_tail() {
        let (cut_off, later) = (copy(1, 1, 1, 900), copy(2, 2, 2, 100));
        let ranks_by_term = CopyRanking::new(alloc::vec![cut_off, later], true);
        assert_eq!(ranks_by_term.compare(&later, &cut_off), Ordering::Greater);
        let by_offset = CopyRanking::new(alloc::vec![cut_off, later], false);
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

    /// 2.11: whatever the old data has in addition, and wherever it led meanwhile.
    #[test]
    fn restored_data_counts_before_all_that_was_there() {
        let restored =
            DataCopy { term: Some(Term { restores: 1, epoch: Epoch(2) }), ..copy(1, 1, 0, 5) };
        let old = copy(2, 2, 99, 900);
        let info = ReplicationInfo { keys: 200, ..old.info };
        let foreign = DataCopy { info, lineage: Some(HexId([8; 20])), ..old };
        for old in [old, foreign] {
            let ranking = CopyRanking::new(alloc::vec![restored, old], true);
            assert_eq!(ranking.compare(&restored, &old), Ordering::Greater);
        }
    }

    /// A load from a master may bring the newest data. What a server reads from its own disk is old, and only better
    /// than nothing.
    #[test]
    fn a_file_from_the_own_disk_is_waited_for_only_if_there_is_no_copy() {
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
        let ranking = CopyRanking::new(ranked.to_vec(), true);
        for pair in ranked.windows(2) {
            assert_eq!(ranking.compare(&pair[0], &pair[1]), Ordering::Less, "{pair:?}");
        }
    }

    /// After a power cut: files of one stream show their age, others only their size.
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
        let ranking = CopyRanking::new([&ranked[..], &[other]].concat(), true);
        assert_eq!(ranking.compare(&partial, &empty), Ordering::Equal);
        assert_eq!(ranking.compare(&empty, &other), Ordering::Equal, "other criteria decide");
        for pair in ranked[1..].windows(2) {
            assert_eq!(ranking.compare(&pair[0], &pair[1]), Ordering::Less, "{pair:?}");
        }
        let by_offset = CopyRanking::new(ranked.to_vec(), false);
        assert_eq!(by_offset.compare(&small, &large), Ordering::Equal);
    }

    #[test]
    fn a_copy_ranks_at_least_like_one_that_it_contains() {
        // The replica has heard of the new term first; its master has all that it has.
        let (master, replica) = (copy(1, 1, 1, 500), copy(2, 1, 2, 400));
        let ranking = CopyRanking::new(alloc::vec![master, replica], true);
        assert_eq!(ranking.compare(&master, &replica), Ordering::Greater);
        assert_eq!(ranking.effective_term(&master), Term::from_number(2));
    }

    /// A replica that copies another history still has the old id: it joins the two to one otherwise,
    /// and the larger one would not be guarded any longer.
    #[test]
    fn a_loading_copy_joins_no_lineages() {
        let (large, small) = (copy(1, 1, 0, 900), copy(2, 2, 2, 100));
        let large = DataCopy { lineage: Some(HexId([8; 20])), ..large };
        let info = ReplicationInfo { keys: 200, ..large.info };
        let large = DataCopy { info, ..large };
        let loading =
            DataCopy { state: CopyState::Loading, lineage: large.lineage, ..copy(3, 2, 0, 900) };
        let ranking = CopyRanking::new(alloc::vec![large, small, loading], true);
        assert!(!ranking.same_lineage(&large, &small));
        assert!(
            ranking.is_protected_from(&large, &small) && !ranking.is_protected_from(&small, &large)
        );
    }
}
