//! ELECTION 2: the value of a copy, and the ranking of copies.

use alloc::vec::Vec;
use core::cmp::Ordering;

use super::released;
use crate::types::{Copy, CopyState, Id, Passport, RedisRole, Term};

/// 2.2: the state of the copy that `INFO` shows.
///
/// A Redis that reports to be a master, without a backlog and without keys, was never promoted by
/// redis-hive and never written to. Without the boot fence every new Redis looks like this, so it
/// counts as empty.
pub fn state_of(passport: &Passport) -> CopyState {
    // 2.11: the hive does not have this data yet.
    if passport.takes_file() {
        return CopyState::Blank;
    }
    if passport.loading {
        return CopyState::Coming;
    }
    let complete = match passport.role {
        RedisRole::Master => passport.backlog || passport.keys > 0,
        RedisRole::Replica => passport.backlog,
    };
    if complete { CopyState::Complete } else { CopyState::Blank }
}

/// Whether two copies belong to the same history: they have the same lineage, or a common
/// replication id. A lineage that was assumed after a restart of all sidecars differs, although the
/// history is the same (2.4).
///
/// A Redis that loads a copy still reports the replication id of the data that it replaces.
pub fn same_history(a: &Copy, b: &Copy) -> bool {
    let named = |copy: &Copy| copy.state != CopyState::Coming;
    (a.root.is_some() && a.root == b.root)
        || (named(a) && named(b) && a.passport.shares_history(&b.passport))
}

/// The bytes that a copy has and a master lacks, which are lost if the copy follows that master.
pub fn given_up(copy: &Passport, master: &Passport) -> u64 {
    let until = |second: u64| second.saturating_sub(1);
    let known = |id: Id| !id.is_none();
    let fork = if copy.replid == master.replid {
        master.offset
    } else if known(master.replid2) && copy.replid == master.replid2 {
        until(master.second_offset)
    } else if known(copy.replid2) && copy.replid2 == master.replid {
        master.offset.min(until(copy.second_offset))
    } else if known(copy.replid2) && copy.replid2 == master.replid2 {
        until(copy.second_offset.min(master.second_offset))
    } else {
        0
    };
    copy.offset.saturating_sub(fork)
}

/// The weight of a lineage: keys times MiB of data, then keys. So neither a few test keys outweigh large documents, nor one
/// large value many keys.
pub type Weight = (u64, u64);

/// The weight of a copy with this many keys and bytes.
pub fn weigh(keys: u64, bytes: u64) -> Weight {
    (keys.saturating_add(1).saturating_mul((bytes >> 20).saturating_add(1)), keys)
}

/// How much is known of a copy, lowest rank first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Class {
    #[default]
    Blank,
    /// It reads a file from its own disk. Afterwards it counts as empty, unless no node has a copy (2.13).
    OwnFile,
    Known,
    /// It is loading, and its final content is unknown: elections wait for it.
    Unread,
}

fn class(copy: &Copy) -> Class {
    match copy.state {
        CopyState::Blank => Class::Blank,
        // While it loads the copy of a master, it cannot be detached.
        CopyState::Coming if copy.passport.parked() => Class::OwnFile,
        CopyState::Coming if copy.root.is_none() => Class::Unread,
        CopyState::Coming | CopyState::Complete => Class::Known,
    }
}

/// 2.6: what decides between two copies, in this order. All rules that compare data use it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Worth {
    class: Class,
    /// As in its [`Term`].
    restores: u16,
    /// The weight of its lineage.
    weight: Weight,
    /// The nodes that hold the copy of a leader; known only where two leaders compare (5).
    holders: u32,
    /// The latest epoch in which it was in sync with another copy.
    term: Term,
    /// Its offset.
    offset: u64,
    /// A copy that is still loading ranks after an equal one.
    complete: bool,
}

impl Worth {
    /// For a known copy. Copies of the same lineage need no weight.
    pub fn of(weight: Weight, term: Term, holders: u32, offset: u64) -> Worth {
        let (class, restores) = (Class::Known, term.restores);
        Worth { class, restores, weight, term, holders, offset, complete: true }
    }

    /// Compares two copies, and names the reason why the first one ranks higher.
    pub fn decide(&self, other: &Worth) -> (Ordering, &'static str) {
        let why = if self.restores != other.restores {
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
        (self.cmp(other), why)
    }
}

/// Whether one copy contains the other: it is further in the same stream, or in the stream that
/// continued it.
fn contains(copy: &Copy, other: &Copy) -> bool {
    let complete = |copy: &Copy| copy.state == CopyState::Complete;
    let (mine, theirs) = (&copy.passport, &other.passport);
    let same = mine.replid == theirs.replid;
    let continued = mine.replid2 == theirs.replid && other.offset < mine.second_offset;
    let known = complete(copy) && complete(other) && !theirs.replid.is_none();
    known && (same || continued) && copy.offset >= other.offset
}

/// All reachable copies, by which others are ranked.
#[derive(Default)]
pub struct Reach {
    /// The copies.
    pub copies: Vec<Copy>,
    /// Whether terms count; otherwise copies are ranked as in the first release.
    by_term: bool,
}

impl Reach {
    /// Ranks among these copies.
    pub fn new(copies: Vec<Copy>, by_term: bool) -> Reach {
        Reach { copies, by_term }
    }

    /// All copies, with these ones replaced by what was just read.
    fn with(&self, read: &[&Copy]) -> Vec<Copy> {
        let older =
            |copy: &&Copy| read.iter().all(|new| new.passport.run_id != copy.passport.run_id);
        self.copies.iter().filter(older).chain(read.iter().copied()).copied().collect()
    }

    /// The term of a copy, which is at least that of every copy it contains. An unknown term may be
    /// as new as any.
    pub fn term(&self, copy: &Copy) -> Term {
        term(&self.with(&[copy]), copy)
    }

    /// 2.6 by data: the greater copy ranks first.
    pub fn by_data(&self, a: &Copy, b: &Copy) -> Ordering {
        if !self.by_term {
            return released::by_data(&self.copies, a, b);
        }
        let copies = self.with(&[a, b]);
        // Copies of the same lineage have the same weight, so it is not needed.
        let weighed = !same_history(a, b);
        worth(&copies, a, weighed).cmp(&worth(&copies, b, weighed))
    }

    /// Whether two copies have the same lineage, as far as the reachable copies show.
    pub fn is_kin(&self, a: &Copy, b: &Copy) -> bool {
        same_history(a, b) || lineage(&self.with(&[a, b]), a).iter().any(|kin| same_history(kin, b))
    }

    /// 2.8: whether `copy` must not be replaced by that of `master`: it is complete, has another
    /// lineage, and ranks first.
    pub fn guarded(&self, copy: &Copy, master: &Copy) -> bool {
        copy.state == CopyState::Complete
            && !self.is_kin(copy, master)
            && self.by_data(copy, master) == Ordering::Greater
    }
}

fn worth(copies: &[Copy], copy: &Copy, weighed: bool) -> Worth {
    let class = class(copy);
    if class != Class::Known {
        let (keys, offset) = if class == Class::Blank { disk(copies, copy) } else { (0, 0) };
        return Worth { class, weight: (keys, 0), offset, ..Worth::default() };
    }
    let weight = if weighed { weight(copies, copy) } else { Weight::default() };
    let complete = copy.state == CopyState::Complete;
    Worth { complete, ..Worth::of(weight, term(copies, copy), 0, copy.offset) }
}

/// What a Redis that counts as empty has loaded from its own disk: the number of keys in the newest of all files of its
/// stream, and the offset of its own.
fn disk(copies: &[Copy], copy: &Copy) -> (u64, u64) {
    let own = |it: &&Copy| class(it) == Class::Blank && !it.passport.takes_file();
    let stream = |it: &&Copy| it.passport.replid == copy.passport.replid;
    let files = copies.iter().filter(own).filter(stream);
    let newest = files.map(|it| (it.offset, it.passport.keys)).max();
    let newest = newest.filter(|(_, keys)| *keys > 0 && own(&copy));
    newest.map_or((0, 0), |(_, keys)| (keys, copy.offset))
}

fn term(copies: &[Copy], copy: &Copy) -> Term {
    let contained = copies.iter().filter(|other| contains(copy, other));
    let known = contained.filter_map(|other| other.term).chain(copy.term).max();
    known.or_else(|| copies.iter().filter_map(|copy| copy.term).max()).unwrap_or_default()
}

/// All copies of a lineage. Two copies that are related to the same third one are related too,
/// otherwise the ranking could be circular.
fn lineage<'a>(copies: &'a [Copy], copy: &'a Copy) -> Vec<&'a Copy> {
    let mut rest: Vec<&Copy> = copies.iter().filter(|it| class(it) == Class::Known).collect();
    let (mut kin, mut next) = (alloc::vec![copy], 0);
    while let Some(one) = kin.get(next).copied() {
        let (found, others) = rest.into_iter().partition(|other| same_history(one, other));
        let found: Vec<&Copy> = found;
        kin.extend(found);
        (rest, next) = (others, next + 1);
    }
    kin
}

/// The weight of a lineage, which is that of its first reachable copy. A loading Redis only reports
/// the size of what it has loaded.
fn weight(copies: &[Copy], copy: &Copy) -> Weight {
    let weights = lineage(copies, copy).into_iter().map(|copy| {
        let own = weigh(copy.passport.keys, copy.passport.dataset_bytes);
        (worth(copies, copy, false), own)
    });
    weights
        .max_by_key(|(worth, own)| (worth.complete, *worth, *own))
        .map(|(_, own)| own)
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Epoch, RedisAddr};

    /// Few values each, so that copies have much in common.
    fn random(seed: &mut u64, run: u8) -> Copy {
        let mut below = |end: u64| {
            *seed = seed
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            (*seed >> 33) % end
        };
        let mut id = || Id([below(4) as u8; 20]);
        let (replid, replid2, root) = (id(), id(), id());
        let passport = Passport {
            run_id: Id([run; 20]),
            version: Default::default(),
            role: RedisRole::Replica,
            loading: false,
            loaded_bytes: 0,
            backlog: true,
            offset: 0,
            keys: below(3),
            dataset_bytes: below(3) << 20,
            replid,
            replid2,
            second_offset: below(4),
            upstream: (below(4) == 0).then_some(RedisAddr::PARKED),
            link_up: false,
            syncing: false,
            replicas: 0,
        };
        let states =
            [CopyState::Blank, CopyState::Coming, CopyState::Complete, CopyState::Complete];
        Copy {
            passport,
            state: states[below(4) as usize],
            root: (below(4) > 0).then_some(root),
            provisional: false,
            offset: below(4),
            current: false,
            term: (below(4) > 0)
                .then_some(Term { restores: below(2) as u16, epoch: Epoch(below(3)) }),
        }
    }

    /// 2.6 is one order: any two copies compare, and no three go round in a circle, whatever their lineages.
    #[test]
    fn the_ranking_has_no_circles() {
        let seed = &mut 1;
        for round in 0..20_000 {
            let copies: Vec<Copy> =
                (1..=3 + round % 3).map(|run| random(seed, run as u8)).collect();
            let reach = Reach::new(copies.clone(), true);
            let rank = |a| copies.iter().map(|b| reach.by_data(a, b)).collect::<Vec<_>>();
            let ranks: Vec<Vec<Ordering>> = copies.iter().map(rank).collect();
            let all = 0..copies.len();
            for (a, b) in all.clone().flat_map(|a| all.clone().map(move |b| (a, b))) {
                let ab = ranks[a][b];
                assert_eq!(ab, ranks[b][a].reverse(), "{:?}\n{:?}", copies[a], copies[b]);
                for c in all.clone() {
                    let (bc, ac) = (ranks[b][c], ranks[a][c]);
                    // Equals rank alike, and what is not behind the second is not behind the third.
                    let fits = match (ab, bc) {
                        (Ordering::Equal, _) => ac == bc,
                        (Ordering::Greater, Ordering::Less) => true,
                        (Ordering::Greater, _) => ac == Ordering::Greater,
                        (Ordering::Less, _) => true,
                    };
                    assert!(fits, "{:?}\n{:?}\n{:?}", copies[a], copies[b], copies[c]);
                }
            }
        }
    }

    fn copy(run: u8, stream: u8, term: u64, offset: u64) -> Copy {
        let blank = random(&mut 1, run);
        let passport = Passport {
            replid: Id([stream; 20]),
            replid2: Id::NONE,
            second_offset: 0,
            ..blank.passport
        };
        let (state, root, term) = (CopyState::Complete, Some(Id([9; 20])), Some(Term::of(term)));
        Copy { passport, state, root, offset, term, ..blank }
    }

    #[test]
    fn a_later_term_counts_before_a_longer_tail() {
        let (cut_off, later) = (copy(1, 1, 1, 900), copy(2, 2, 2, 100));
        let by_term = Reach::new(alloc::vec![cut_off, later], true);
        assert_eq!(by_term.by_data(&later, &cut_off), Ordering::Greater);
        let released = Reach::new(alloc::vec![cut_off, later], false);
        assert_eq!(released.by_data(&later, &cut_off), Ordering::Less);
    }

    #[test]
    fn keys_and_size_count_alike() {
        let (documents, junk) = (weigh(20, 3 << 30), weigh(900, 1 << 20));
        let (many, one) = (weigh(1_000_000, 200 << 20), weigh(1, 4 << 30));
        assert!(documents > junk && many > one);
        assert!(weigh(9, 5) > weigh(8, 5), "both below 1 MiB");
        assert!(weigh(u64::MAX, u64::MAX) > weigh(0, 0));
    }

    /// 2.11: whatever the old data has in addition, and wherever it led meanwhile.
    #[test]
    fn restored_data_counts_before_all_that_was_there() {
        let restored =
            Copy { term: Some(Term { restores: 1, epoch: Epoch(2) }), ..copy(1, 1, 0, 5) };
        let old = copy(2, 2, 99, 900);
        let passport = Passport { keys: 200, ..old.passport };
        let foreign = Copy { passport, root: Some(Id([8; 20])), ..old };
        for old in [old, foreign] {
            let reach = Reach::new(alloc::vec![restored, old], true);
            assert_eq!(reach.by_data(&restored, &old), Ordering::Greater);
        }
    }

    /// A load from a master may bring the newest data. What a server reads from its own disk is old, and only better
    /// than nothing.
    #[test]
    fn a_file_from_the_own_disk_is_waited_for_only_if_there_is_no_copy() {
        let loads = |upstream| {
            let copy = copy(1, 1, 0, 0);
            let passport = Passport { loading: true, upstream, ..copy.passport };
            Copy { passport, state: state_of(&passport), root: None, term: None, ..copy }
        };
        let master = RedisAddr::new([10, 0, 0, 1].into(), 6379);
        let (own, synced) = (loads(Some(RedisAddr::PARKED)), loads(Some(master)));
        let complete = copy(2, 2, 1, 100);
        let blank = Copy { state: CopyState::Blank, root: None, ..copy(3, 3, 0, 0) };
        let ranked = [blank, own, complete, synced];
        let reach = Reach::new(ranked.to_vec(), true);
        for pair in ranked.windows(2) {
            assert_eq!(reach.by_data(&pair[0], &pair[1]), Ordering::Less, "{pair:?}");
        }
    }

    /// After a power cut: files of one stream show their age, others only their size.
    #[test]
    fn of_empty_copies_the_newest_data_from_a_disk_ranks_first() {
        let file = |run, stream, offset, keys| {
            let copy = copy(run, stream, 0, offset);
            let passport = Passport { keys, ..copy.passport };
            Copy { passport, state: CopyState::Blank, root: None, term: None, ..copy }
        };
        let (empty, other) = (file(1, 1, 0, 0), file(2, 2, 0, 0));
        let (old, new) = (file(3, 3, 100, 900), file(4, 3, 200, 7));
        let (small, large) = (file(5, 4, 0, 5), file(6, 5, 0, 8));
        let from = Some(RedisAddr::new(RedisAddr::FILE, 1));
        let part = file(7, 6, 0, 999);
        let part = Copy { passport: Passport { upstream: from, ..part.passport }, ..part };
        let ranked = [part, empty, small, old, new, large];
        let reach = Reach::new([&ranked[..], &[other]].concat(), true);
        assert_eq!(reach.by_data(&part, &empty), Ordering::Equal);
        assert_eq!(reach.by_data(&empty, &other), Ordering::Equal, "other criteria decide");
        for pair in ranked[1..].windows(2) {
            assert_eq!(reach.by_data(&pair[0], &pair[1]), Ordering::Less, "{pair:?}");
        }
        let released = Reach::new(ranked.to_vec(), false);
        assert_eq!(released.by_data(&small, &large), Ordering::Equal);
    }

    #[test]
    fn what_contains_a_copy_is_worth_as_much() {
        // The replica has heard of the new term first; its master has all that it has.
        let (master, replica) = (copy(1, 1, 1, 500), copy(2, 1, 2, 400));
        let reach = Reach::new(alloc::vec![master, replica], true);
        assert_eq!(reach.by_data(&master, &replica), Ordering::Greater);
        assert_eq!(reach.term(&master), Term::of(2));
    }

    /// A replica that copies another history still has the old id: it joins the two to one otherwise,
    /// and the larger one would not be guarded any longer.
    #[test]
    fn a_loading_copy_joins_no_histories() {
        let (large, small) = (copy(1, 1, 0, 900), copy(2, 2, 2, 100));
        let large = Copy { root: Some(Id([8; 20])), ..large };
        let passport = Passport { keys: 200, ..large.passport };
        let large = Copy { passport, ..large };
        let loading = Copy { state: CopyState::Coming, root: large.root, ..copy(3, 2, 0, 900) };
        let reach = Reach::new(alloc::vec![large, small, loading], true);
        assert!(!reach.is_kin(&large, &small));
        assert!(reach.guarded(&large, &small) && !reach.guarded(&small, &large));
    }
}
