//! Which data is best (ELECTION 2.4, 2.6): the order of copies ([`CopyRanking`]), of candidates
//! ([`Election::compare_ranks`]) and of two leaders ([`rival_win_reason`]), and the lineages and
//! terms on which these orders depend.
//!
//! A *lineage* identifies a data set since its first write. Offsets of different lineages cannot be
//! compared, so the lineage with more data wins.
//!
//! The *term* of a copy is the latest epoch in which it was in sync with another copy. A master
//! that is cut off may continue to accept writes that no other node has. Its offset is then higher
//! than that of its successor, but its data is worth less. So the term counts before the offset.

use alloc::string::ToString;
use alloc::vec;
use alloc::vec::Vec;
use core::cmp::{Ordering, Reverse};

use crate::frame::{Heartbeat, LeaderSummary};
use crate::timers::{LOAD_STALL_TIMEOUT, NEW_REPLICA_TIMEOUT, PROMOTION_FAILURE_RETENTION};
use crate::{
    CopyState, DataCopy, Election, HexId, Leadership, LineageId, NodeId, NodeRole, RedisAddr,
    RedisRole, ReplicationInfo, RunId, Term, Time, WallTime,
};

/// The state of the copy that this `INFO` shows (rule 2.2).
///
/// A master without a backlog and without keys was never promoted by redis-hive and never written
/// to. Every new Redis that was not started as a detached replica looks like this, so it counts as
/// empty.
pub fn copy_state(info: &ReplicationInfo) -> CopyState {
    // A restore or an import does not count until it is finished, so that a partial one never
    // wins (rule 2.11).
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

/// The order of copies (rule 2.6). It needs all known copies: a copy ranks with the newest term
/// among the copies whose data it contains, and with the size of the best copy of its lineage.
#[derive(Default)]
pub(crate) struct CopyRanking {
    pub(crate) copies: Vec<DataCopy>,
    /// Whether terms count; otherwise copies are ranked as in the first release.
    ranks_by_term: bool,
}

impl CopyRanking {
    fn new(copies: Vec<DataCopy>, ranks_by_term: bool) -> CopyRanking {
        CopyRanking { copies, ranks_by_term }
    }

    /// All known copies, with `updated` in place of older readings of the same Redis processes.
    fn with_updated(&self, updated: &[&DataCopy]) -> Vec<DataCopy> {
        let is_not_updated =
            |copy: &&DataCopy| updated.iter().all(|new| new.info.run_id != copy.info.run_id);
        self.copies.iter().filter(is_not_updated).chain(updated.iter().copied()).copied().collect()
    }

    /// The term by which a copy ranks: the newest among its own and those of the copies whose data
    /// it contains. If none of these is known, the copy gets the newest term of any copy, because
    /// it may be that new.
    pub(crate) fn effective_term(&self, copy: &DataCopy) -> Term {
        effective_term(&self.with_updated(&[copy]), copy)
    }

    /// Compares two copies by their data. The greater one is better (rule 2.6).
    pub(crate) fn compare(&self, a: &DataCopy, b: &DataCopy) -> Ordering {
        if !self.ranks_by_term {
            return self.compare_by_offset(a, b);
        }
        let copies = self.with_updated(&[a, b]);
        // Copies of one lineage share its weight (the amount of data), so the weight cannot decide
        // between them and is not computed.
        let use_weight = !directly_related(a, b);
        copy_rank(&copies, a, use_weight).cmp(&copy_rank(&copies, b, use_weight))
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
struct CopyRank {
    class: CopyClass,
    /// How often a restore or an import had replaced the data. It is also part of `term`, but has
    /// to be compared before `weight`.
    restores: u16,
    /// How much data the copy's lineage has.
    weight: LineageWeight,
    /// How many nodes have this copy. Only two leaders compare it (rule 5); otherwise it is 0.
    holders: u32,
    /// The latest epoch in which the copy was in sync with another copy.
    term: Term,
    offset: u64,
    /// A copy that is still loading ranks below an otherwise equal one.
    complete: bool,
}

impl CopyRank {
    /// The rank of a complete copy. Copies of the same lineage can all be given the weight 0.
    fn known(weight: LineageWeight, term: Term, holders: u32, offset: u64) -> CopyRank {
        let (class, restores) = (CopyClass::Known, term.restores);
        CopyRank { class, restores, weight, term, holders, offset, complete: true }
    }

    /// Compares two ranks, and names the criterion that decides, for the log.
    fn compare_with_reason(&self, other: &CopyRank) -> (Ordering, &'static str) {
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

/// The first criterion of [`CopyRank`], lowest rank first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
enum CopyClass {
    #[default]
    Empty,
    /// Redis loads a file from its own disk. Afterwards it counts as empty, unless no node has a
    /// copy (rule 2.13).
    LoadingFromDisk,
    Known,
    /// Redis loads a full sync of unknown content. It may be the best copy, so elections wait for
    /// it.
    LoadingUnknown,
}

fn copy_class(copy: &DataCopy) -> CopyClass {
    match copy.state {
        CopyState::Empty => CopyClass::Empty,
        // A Redis cannot be detached while it loads a full sync, so this one loads from its disk.
        CopyState::Loading if copy.info.is_detached() => CopyClass::LoadingFromDisk,
        CopyState::Loading if copy.lineage.is_none() => CopyClass::LoadingUnknown,
        CopyState::Loading | CopyState::Complete => CopyClass::Known,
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
    let complete = copy.is_complete();
    CopyRank { complete, ..CopyRank::known(weight, effective_term(copies, copy), 0, copy.offset) }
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

fn effective_term(copies: &[DataCopy], copy: &DataCopy) -> Term {
    let contained = copies.iter().filter(|other| contains_copy(copy, other));
    let known = contained.filter_map(|other| other.term).chain(copy.term).max();
    known.or_else(|| copies.iter().filter_map(|copy| copy.term).max()).unwrap_or_default()
}

/// Whether `copy` has all data of `other`: it is at least as far in the same stream, or in the
/// stream that continued it.
fn contains_copy(copy: &DataCopy, other: &DataCopy) -> bool {
    let (ours, theirs) = (&copy.info, &other.info);
    let same = ours.replid == theirs.replid;
    let continued = ours.replid2 == theirs.replid && other.offset < ours.second_offset;
    let known = copy.is_complete() && other.is_complete() && !theirs.replid.is_none();
    known && (same || continued) && copy.offset >= other.offset
}

/// How much data a lineage has: keys times MiB, then keys. With the product, a few test keys do not
/// outweigh large documents, and one large value does not outweigh many keys.
pub(crate) type LineageWeight = (u64, u64);

/// The weight of a copy with this many keys and bytes.
fn data_weight(keys: u64, bytes: u64) -> LineageWeight {
    (keys.saturating_add(1).saturating_mul((bytes >> 20).saturating_add(1)), keys)
}

/// The weight of a lineage, measured at its best copy. Complete copies are preferred, because a
/// loading Redis reports only the part that it has loaded.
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

/// The facts about a node that [`Election::compare_ranks`] compares.
#[derive(Clone, Debug)]
pub(crate) struct CandidateRank {
    pub(crate) node: NodeId,
    /// The node has found a surviving master, so it can lead without losing any write (rule 4.3).
    pub(crate) sees_surviving_master: bool,
    /// The node cannot promote its Redis now: an attempt failed recently, it is a witness, or its
    /// Redis does not answer.
    pub(crate) cannot_promote: bool,
    /// A stopping node leads only if its copy is better, and then hands over.
    pub(crate) stopping: bool,
    pub(crate) copy: Option<DataCopy>,
    /// `--priority`: the lower number wins, except that 0 ranks last.
    pub(crate) priority: u32,
    pub(crate) election_timestamp: WallTime,
}

/// The rank of a peer, from its heartbeat.
fn peer_rank(node: NodeId, heartbeat: &Heartbeat) -> CandidateRank {
    CandidateRank {
        node,
        sees_surviving_master: heartbeat.surviving_master.is_some(),
        cannot_promote: heartbeat.failed_promotion
            || heartbeat.witness
            || !heartbeat.redis_responsive,
        stopping: heartbeat.stopping,
        copy: heartbeat.copy,
        priority: heartbeat.priority,
        election_timestamp: heartbeat.election_timestamp.unwrap_or_default(),
    }
}

/// Why the rival wins a split brain; `None` if it does not. The rival calls this with the summaries
/// swapped, so exactly one leader steps down (rule 5).
pub(crate) fn rival_win_reason(
    theirs: &LeaderSummary,
    ours: &LeaderSummary,
) -> Option<&'static str> {
    let node = |summary: &LeaderSummary| -> NodeId { summary.leadership.leader };
    let same_lineage = theirs.lineage == ours.lineage;
    let ranks_by_term = theirs.term.is_some() && ours.term.is_some();
    let rank = |summary: &LeaderSummary| {
        // If one leader ranks like the first release, both must, or they could disagree on the
        // winner.
        let weight = match ranks_by_term {
            _ if same_lineage => (0, 0),
            true => data_weight(summary.keys, summary.dataset_bytes),
            false => summary.legacy_weight(),
        };
        let term = summary.term.filter(|_| ranks_by_term).unwrap_or_default();
        CopyRank::known(weight, term, summary.holders, summary.offset)
    };
    let criteria = [
        rank(theirs).compare_with_reason(&rank(ours)),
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

impl Election {
    // --- Ranks ---

    /// The order of the local copy and the copies of all heard peers.
    pub(crate) fn ranking(&self) -> CopyRanking {
        self.ranking_with(self.ranks_by_term())
    }

    /// The order of the local copy and the copies of all heard peers. The caller chooses whether
    /// terms count, because a voter must rank in the way that the vote request names.
    pub(crate) fn ranking_with(&self, ranks_by_term: bool) -> CopyRanking {
        let others = self.peers.copies(self.now());
        CopyRanking::new(others.chain(self.local.copy()).collect(), ranks_by_term)
    }

    /// The best complete copy among this node and the reachable peers. Copies with
    /// `excluded_replid` do not count.
    pub(crate) fn best_copy(&self, excluded_replid: Option<HexId>) -> Option<DataCopy> {
        let ranking = self.ranking();
        let others =
            self.peers.reachable(self.now()).filter(|(_, _, heartbeat)| heartbeat.redis_responsive);
        let copies = others.filter_map(|(_, _, heartbeat)| heartbeat.copy).chain(self.local.copy());
        let counts = |copy: &DataCopy| Some(copy.info.replid) != excluded_replid;
        let complete = copies.filter(|copy| copy.is_complete());
        complete.filter(counts).max_by(|a, b| ranking.compare(a, b))
    }

    /// The order of candidates (rule 2.6). The greater one should lead.
    pub(crate) fn compare_ranks(
        &self,
        ranking: &CopyRanking,
        a: &CandidateRank,
        b: &CandidateRank,
    ) -> Ordering {
        let version = |rank: &CandidateRank| rank.copy.map(|copy| copy.info.version);
        let priority =
            |rank: &CandidateRank| if rank.priority == 0 { u32::MAX } else { rank.priority };
        let ignores_data = ablated!(self, ignore_data_in_rank);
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
            .then_with(|| version(b).cmp(&version(a)))
            .then_with(|| priority(b).cmp(&priority(a)))
            .then_with(|| b.election_timestamp.cmp(&a.election_timestamp))
            .then_with(|| {
                if ablated!(self, ips_as_text) {
                    return b.node.to_string().cmp(&a.node.to_string());
                }
                b.node.cmp(&a.node)
            })
    }

    /// The rank of this node as a candidate.
    pub(crate) fn own_rank(&self) -> CandidateRank {
        let election_timestamp =
            self.role.candidate().map_or(self.clock.wall, |candidate| candidate.election_timestamp);
        CandidateRank {
            node: self.settings.me,
            sees_surviving_master: self.surviving_master().is_some(),
            cannot_promote: self.should_avoid_promotion()
                || self.settings.witness
                || !self.local.responsive
                || self.is_local_load_stalled(),
            stopping: self.shutdown.requested,
            copy: self.local.copy(),
            priority: self.settings.priority,
            election_timestamp,
        }
    }

    /// The ranks of the reachable peers that could be elected.
    pub(crate) fn peer_ranks(&self) -> impl Iterator<Item = CandidateRank> {
        let now = self.now();
        self.peers.reachable(now).filter_map(|(node, _, heartbeat)| {
            let has_data = heartbeat.copy.is_some_and(|copy| copy.has_data());
            let starting = heartbeat.role == NodeRole::Starting;
            if !heartbeat.is_leaderless()
                || (starting && !has_data)
                || self.pause_blocks_candidacy_of(heartbeat)
            {
                return None;
            }
            Some(peer_rank(node, heartbeat))
        })
    }

    /// Whether the local Redis should become master only as a last resort: its promotion failed
    /// recently, or other nodes cannot use it.
    pub(crate) fn should_avoid_promotion(&self) -> bool {
        self.orders.promotion_failed_within(PROMOTION_FAILURE_RETENTION, self.now())
            || self.is_redis_unreachable()
    }

    fn is_local_load_stalled(&self) -> bool {
        let loading = self.local.copy().is_some_and(|copy| copy.state == CopyState::Loading);
        loading && self.now().since(self.local.load_progress_at) >= LOAD_STALL_TIMEOUT
    }

    // --- Lineages ---

    /// Finds the lineage of the local copy (rule 2.4): from the master that it replicates, a
    /// related copy or the stored metadata. If none of them knows it, the replication id serves as
    /// a provisional lineage.
    pub(crate) fn refresh_lineage(&mut self) {
        let Some(info) = self.local.info() else { return };
        if let Some(leadership) = self.leadership()
            && self.local.is_replica_of(leadership.master.addr)
            && info.link_up
            && copy_state(&info) == CopyState::Complete
        {
            return self.local.set_lineage(leadership.master.lineage);
        }
        if !self.local.is_lineage_uncertain() {
            return;
        }
        let last_matching = self.role.last_leadership.filter(|last| {
            last.master.run_id == info.run_id
                || last.master.replid == info.replid
                || last.master.replid == info.replid2
        });
        let heartbeats = self.peers.heartbeats(self.now());
        let lineages = heartbeats.flat_map(|(_, _, heartbeat)| {
            let following = heartbeat.following.map(|following| following.leadership.master);
            let shares_replid = |id| id == info.replid || id == info.replid2;
            let copy = heartbeat
                .copy
                .filter(|copy| !copy.provisional_lineage && copy.info.shares_replid(&info));
            let matching = following
                .filter(|master| shares_replid(master.replid) || master.run_id == info.run_id);
            matching.map(|master| master.lineage).or(copy.and_then(|copy| copy.lineage))
        });
        let heard = last_matching.map(|last| last.master.lineage).or(lineages.min());
        match heard.or_else(|| self.stored_lineage(&info)) {
            Some(lineage) => self.local.set_lineage(lineage),
            None => self.local.assume_lineage(),
        }
    }

    /// The lineage of a probed Redis (rule 2.4). It comes from a node with a related copy, or from
    /// the metadata stored in that Redis. If neither knows it, the replication id serves as the
    /// lineage.
    pub(crate) fn lineage_of(&self, info: &ReplicationInfo) -> HexId {
        if let Some(last) = self.role.last_leadership
            && last.master.run_id == info.run_id
        {
            return last.master.lineage;
        }
        let ranking = self.ranking();
        let related = ranking.copies.iter().filter(|copy| copy.info.shares_replid(info));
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
        // matches, but only until this node has had a leader, which may have replaced the copy.
        let fallback =
            || metadata.next_copy.or(metadata.copy).filter(|_| self.role.last_leadership.is_none());
        let copy = metadata.copy_matching(info).or_else(fallback)?;
        copy.lineage.filter(|_| !ablated!(self, forget_lineages))
    }

    /// Whether a probed Redis belongs to this hive: it was known as a master, a heard node reports
    /// it as its own, or it shares a replication id with a known copy. Its address proves nothing,
    /// because pod addresses are reused (rules 2.10, 7).
    pub(crate) fn belongs_to_hive(&self, addr: RedisAddr, info: &ReplicationInfo) -> bool {
        if addr == self.settings.redis {
            return true;
        }
        let was_master =
            self.role.last_leadership.is_some_and(|last| last.master.run_id == info.run_id);
        let shares_local_replid = self.local.info().is_some_and(|own| own.shares_replid(info));
        was_master
            || shares_local_replid
            || self.peers.heartbeats(self.now()).any(|(_, _, heartbeat)| {
                let copy = heartbeat.copy.map(|copy| copy.info);
                let own =
                    copy.is_some_and(|own| own.run_id == info.run_id || own.shares_replid(info));
                let master = |id: HexId| id == info.run_id;
                own || heartbeat
                    .surviving_master
                    .is_some_and(|surviving| master(surviving.master.run_id))
                    || heartbeat
                        .following
                        .is_some_and(|following| master(following.leadership.master.run_id))
            })
    }

    // --- Terms ---

    /// Updates the [`Term`] of the local copy, which says how recent the copy is. The master's term
    /// advances to the current epoch once a replica is in sync in this epoch. A replica's term
    /// advances once it has all that the master had at that moment, so it is never ahead of the
    /// master's. If the master's own sidecar is dead, the acting leader does this for the master.
    pub(crate) fn refresh_term(&mut self, now: Time) {
        if ablated!(self, no_terms) {
            self.local.term = None;
            return;
        }
        if let Some(info) = self.local.info()
            && self.local.term.is_none()
            && copy_state(&info) == CopyState::Complete
        {
            self.local.term = self.stored_copy(&info).map(|copy| copy.term);
        }
        let Some(leadership) = self.leadership() else { return };
        let master_term = self.term_of(leadership.master.run_id);
        self.local.fill_origin_term(master_term);
        let since = self.role.update_epoch_since(now);
        let with_epoch =
            |term: Option<Term>| Some(term.unwrap_or_default().with_epoch(leadership.epoch));
        if self.has_in_sync_replica(&leadership, now) {
            let read_in_epoch = self.local.read_at().is_some_and(|read_at| read_at > since);
            if read_in_epoch && self.local.run_id() == Some(leadership.master.run_id) {
                self.local.term = with_epoch(self.local.term);
            }
            if let Some(leader) = self.role.leader_mut() {
                leader.master_term = with_epoch(leader.master_term);
            }
        }
        if self.local.is_replica_of(leadership.master.addr)
            && let Some(term) = self.term_of(leadership.master.run_id)
            && term.epoch == leadership.epoch
            && let Some((offset, at)) = self.reported_master_offset()
            && at > since
        {
            self.local.record_term_offset(term, offset, at);
        }
    }

    /// The term of the copy in this Redis process, if known. In this order: from a current
    /// heartbeat, from this node's record as its leader, or from the last heartbeat of a silent
    /// peer.
    pub(crate) fn term_of(&self, run_id: RunId) -> Option<Term> {
        if self.local.run_id() == Some(run_id) {
            return self.local.term;
        }
        let mut heard = self.peers.heartbeats(self.now());
        let reported = heard.find_map(|(_, _, heartbeat)| reported_term(heartbeat, run_id));
        let as_leader = || {
            self.role
                .leader()
                .filter(|leader| leader.leadership.master.run_id == run_id)?
                .master_term
        };
        let last_reported = || {
            let heartbeats = self.peers.iter().filter_map(|(_, peer)| peer.heartbeat.as_ref());
            heartbeats.filter_map(|heartbeat| reported_term(heartbeat, run_id)).max()
        };
        reported.or_else(as_leader).or_else(last_reported)
    }

    pub(crate) fn master_term(&self) -> Option<Term> {
        let leader = self.role.leader()?;
        self.term_of(leader.leadership.master.run_id)
    }

    /// Whether a replica is in sync under this leader.
    fn has_in_sync_replica(&self, leadership: &Leadership, now: Time) -> bool {
        let local = self.local.responsive_copy();
        local.is_some_and(|copy| is_complete_replica(&copy, leadership) && copy.in_sync)
            || self.peers.reachable(now).any(|(_, _, heartbeat)| {
                // A node whose Redis does not answer keeps reporting its last state, which may have
                // been in sync with an earlier master.
                let in_sync =
                    |copy: DataCopy| is_complete_replica(&copy, leadership) && copy.in_sync;
                heartbeat.follows(leadership)
                    && heartbeat.redis_responsive
                    && heartbeat.copy.is_some_and(in_sync)
            })
    }

    /// Whether a replica is attached and will soon give the master the term of this epoch. Until
    /// then the master's term is too old, so the leader must not step down for another copy (rule
    /// 4.8).
    pub(crate) fn is_awaiting_replica(&self) -> bool {
        let Some(leader) = self.role.leader() else { return false };
        let (now, leadership) = (self.now(), leader.leadership);
        let fresh = now.since(self.role.epoch_since) < NEW_REPLICA_TIMEOUT && self.ranks_by_term();
        fresh
            && self.master_term().is_none_or(|term| term.epoch != leadership.epoch)
            && self.peers.reachable(now).any(|(_, _, heartbeat)| {
                let attached =
                    |copy: DataCopy| is_complete_replica(&copy, &leadership) && copy.info.link_up;
                heartbeat.follows(&leadership) && heartbeat.copy.is_some_and(attached)
            })
    }

    /// A replica that may share the master's term and that no node hears any more. That replica may
    /// be leading alone and accepting writes. This leader then needs a new epoch, so that its own
    /// data gets a later term and wins the split brain.
    pub(crate) fn find_lost_replica(&mut self) -> Option<NodeId> {
        let now = self.now();
        let leader = self.role.leader()?;
        let leadership = leader.leadership;
        let replicas = self
            .peers
            .heartbeats(now)
            .filter(|(_, _, heartbeat)| may_share_term(heartbeat, &leadership));
        let replicas: Vec<NodeId> = replicas.map(|(node, _, _)| node).collect();
        let lost =
            leader.epoch_replicas.iter().copied().find(|node| self.is_unheard_by_all(*node, now));
        if let Some(leader) = self.role.leader_mut() {
            leader.epoch_replicas.extend(replicas);
        }
        lost
    }

    /// Whether neither this node nor a reachable peer has heard `node` for `--peer-timeout`. A
    /// sidecar that only restarts is back earlier.
    fn is_unheard_by_all(&self, node: NodeId, now: Time) -> bool {
        let peer = self.peers.get(node);
        let mut others = self.peers.reachable(now).filter(|(other, _, _)| *other != node);
        peer.is_none_or(|peer| now.since(peer.heard_at) >= self.settings.peer_timeout)
            && !others.any(|(_, _, heartbeat)| {
                heartbeat.heard_peers.iter().any(|heard| heard.node == node)
            })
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
fn is_complete_replica(copy: &DataCopy, leadership: &Leadership) -> bool {
    copy.is_complete() && copy.info.upstream == Some(leadership.master.addr)
}

/// Whether the sender's copy has the term of this leadership's epoch, or may get it before the next
/// heartbeat.
fn may_share_term(heartbeat: &Heartbeat, leadership: &Leadership) -> bool {
    let may_share = |copy: DataCopy| {
        copy.info.run_id != leadership.master.run_id
            && (copy.has_term_epoch(leadership.epoch)
                || copy.info.upstream == Some(leadership.master.addr))
    };
    heartbeat.follows(leadership) && heartbeat.copy.is_some_and(may_share)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Epoch;

    /// Each field has few possible values, so that copies often tie or are related.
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

    /// The ranking is a total order: any two copies compare, and no three form a cycle, whatever
    /// their lineages.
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
        let ranks_by_term = CopyRanking::new(vec![cut_off, later], true);
        assert_eq!(ranks_by_term.compare(&later, &cut_off), Ordering::Greater);
        let by_offset = CopyRanking::new(vec![cut_off, later], false);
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
            DataCopy { term: Some(Term { restores: 1, epoch: Epoch(2) }), ..copy(1, 1, 0, 5) };
        let old = copy(2, 2, 99, 900);
        let info = ReplicationInfo { keys: 200, ..old.info };
        let foreign = DataCopy { info, lineage: Some(HexId([8; 20])), ..old };
        for old in [old, foreign] {
            let ranking = CopyRanking::new(vec![restored, old], true);
            assert_eq!(ranking.compare(&restored, &old), Ordering::Greater);
        }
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
        let ranking = CopyRanking::new(ranked.to_vec(), true);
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
        // The replica already has the new term and the master does not, but the master has all of
        // the replica's data.
        let (master, replica) = (copy(1, 1, 1, 500), copy(2, 1, 2, 400));
        let ranking = CopyRanking::new(vec![master, replica], true);
        assert_eq!(ranking.compare(&master, &replica), Ordering::Greater);
        assert_eq!(ranking.effective_term(&master), Term::from_number(2));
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
        let ranking = CopyRanking::new(vec![large, small, loading], true);
        assert!(!ranking.same_lineage(&large, &small));
        assert_eq!(ranking.compare(&large, &small), Ordering::Greater);
    }
}
