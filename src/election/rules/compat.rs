//! Rolling updates from the released versions, which rank copies differently (ELECTION 2.6).
//!
//! With two rankings in one hive, each candidate could refuse its vote to the other and no node
//! would win.
//!
//! Invariant: all nodes use the oldest ranking that any node in reach needs.

use core::cmp::Ordering;

use crate::facts::Facts;
use crate::facts::remote_redis::master_copy_from;
use crate::facts::terms::directly_related;
use crate::frame::{Heartbeat, LeaderSummary, VoteRequest};
use crate::{CopyState, DataCopy, HexId, NodeId, NodeRole};

/// The orders of copies, oldest first, with their numbers in the peer protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RankingVersion {
    /// Before protocol 1.4: knows no terms.
    ByOffset = 1,
    /// Before protocol 1.9: knows no superseded or stored copies, no tentative lineages, and two
    /// leaders are of one lineage only if their lineage ids are equal.
    ByTerm = 2,
    /// Before version 0.5.0: ranks unknown data like a lineage of its own.
    WithStoredCopies = 3,
    Current = 4,
}

impl RankingVersion {
    /// The version that a message names. A node before protocol 1.9 sends the `number` 0, and only
    /// says whether terms count.
    fn from_message(number: u8, has_terms: bool) -> RankingVersion {
        match (has_terms, number) {
            (false, _) => RankingVersion::ByOffset,
            (true, ..=2) => RankingVersion::ByTerm,
            (true, 3) => RankingVersion::WithStoredCopies,
            (true, _) => RankingVersion::Current,
        }
    }
}

/// The newest ranking that this node knows. Only tests make it an older one.
pub(crate) fn newest_ranking(facts: &Facts) -> RankingVersion {
    match (ablated!(facts, no_terms), ablated!(facts, ranks_by_term_only)) {
        (true, _) => RankingVersion::ByOffset,
        (_, true) => RankingVersion::ByTerm,
        _ => RankingVersion::Current,
    }
}

/// The newest ranking that this node and all nodes that it hears know.
pub(crate) fn peers_ranking(facts: &Facts) -> RankingVersion {
    oldest_ranking(facts, |it| RankingVersion::from_message(it.ranking, it.supports_terms))
}

/// The ranking that this node uses: the newest that its peers and all their peers know.
pub(crate) fn ranking_version(facts: &Facts) -> RankingVersion {
    oldest_ranking(facts, |it| {
        RankingVersion::from_message(it.peers_ranking, it.peers_support_terms)
    })
}

fn oldest_ranking(facts: &Facts, version_of: fn(&Heartbeat) -> RankingVersion) -> RankingVersion {
    let heard = facts.heartbeats().map(|(_, _, it)| version_of(it));
    heard.fold(newest_ranking(facts), RankingVersion::min)
}

/// The ranking by which a vote request is judged.
pub(crate) fn ranking_version_of(facts: &Facts, request: &VoteRequest) -> RankingVersion {
    RankingVersion::from_message(request.ranking, request.ranks_by_term).min(newest_ranking(facts))
}

pub(crate) fn ranks_by_term(facts: &Facts) -> bool {
    ranking_version(facts) > RankingVersion::ByOffset
}

/// A leader of version 0.3.0 or 0.4.0 whose record outranks the copy of its master, with that copy. Such a
/// leader reports its copy as recorded, but announces a higher data version, or no position at all because its
/// record has stayed in an earlier stream (rule 9.13).
pub(crate) fn leader_with_outdated_record(facts: &Facts) -> Option<(NodeId, DataCopy)> {
    facts.heartbeats().find_map(|(node, _, it)| {
        let (volume, copy) = it
            .volume
            .as_ref()
            .zip(it.copy)
            .filter(|_| it.ranking < RankingVersion::Current as u8)?;
        let leads = it.role == NodeRole::Leader && it.followed_master()?.run_id == copy.info.run_id;
        let is_outdated = match volume.announced {
            Some(position) => position.term.data_version > copy.term?.data_version,
            None => !volume.master_records,
        };
        (leads && volume.recorded && is_outdated).then_some((node, copy))
    })
}

/// The ranking that the leader used when it made this summary.
pub(crate) fn summary_version(summary: &LeaderSummary) -> RankingVersion {
    match (summary.term, summary.replid2) {
        (None, _) => RankingVersion::ByOffset,
        (Some(_), None) => RankingVersion::ByTerm,
        (Some(_), Some(_)) => RankingVersion::Current,
    }
}

/// The master's copy in this summary, with the facts that this version of the ranking uses.
pub(crate) fn summary_copy(summary: &LeaderSummary, version: RankingVersion) -> DataCopy {
    let master = &summary.leadership.master;
    let mut copy = master_copy_from(master, summary.offset, summary.keys, summary.dataset_bytes);
    copy.term = summary.term.filter(|_| version >= RankingVersion::ByTerm);
    (copy.info.replid, copy.info.replid2) = match (version, summary.replid2) {
        (RankingVersion::Current, Some(replid2)) => (master.replid, replid2),
        _ => (HexId::NONE, HexId::NONE),
    };
    copy
}

/// How much data a lineage has in the first release's order: MiB first, then keys.
pub(crate) fn legacy_weight(keys: u64, bytes: u64) -> (u64, u64) {
    (bytes >> 20, keys)
}

/// The weight of this copy's lineage, measured at the related copy with the highest offset.
fn legacy_lineage_weight(copies: &[DataCopy], copy: &DataCopy) -> (u64, u64) {
    let furthest = copies
        .iter()
        .filter(|other| other.is_complete() && directly_related(copy, other))
        .max_by_key(|other| other.offset);
    let info = furthest.filter(|other| other.offset > copy.offset).unwrap_or(copy).info;
    legacy_weight(info.keys, info.dataset_bytes)
}

/// The order of the first release, in which the greater copy is better. Copies of one lineage
/// are compared by offset, others by weight.
pub(crate) fn compare_by_offset(copies: &[DataCopy], a: &DataCopy, b: &DataCopy) -> Ordering {
    let is_loading_unknown =
        |copy: &DataCopy| copy.state == CopyState::Loading && copy.lineage.is_none();
    if is_loading_unknown(a) || is_loading_unknown(b) {
        return is_loading_unknown(a).cmp(&is_loading_unknown(b));
    }
    match (a.has_data(), b.has_data()) {
        (true, true) if directly_related(a, b) => {
            a.offset.cmp(&b.offset).then(a.state.cmp(&b.state))
        }
        (true, true) => legacy_lineage_weight(copies, a).cmp(&legacy_lineage_weight(copies, b)),
        (a, b) => a.cmp(&b),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::examples::{copy, default_settings};
    use crate::{Epoch, Position, Term, VolumeState};

    #[test]
    fn the_oldest_ranking_that_a_peer_or_its_peers_need_is_used() {
        let mut facts = Facts::example(default_settings());
        assert_eq!(ranking_version(&facts), RankingVersion::Current);
        let mut version_with = |host, has_terms, number| {
            facts.hear_member(host, |it| {
                (it.supports_terms, it.ranking) = (true, 4);
                (it.peers_support_terms, it.peers_ranking) = (has_terms, number);
            });
            assert_eq!(peers_ranking(&facts), RankingVersion::Current);
            ranking_version(&facts)
        };
        assert_eq!(version_with(2, true, 3), RankingVersion::WithStoredCopies);
        assert_eq!(version_with(2, true, 0), RankingVersion::ByTerm);
        assert_eq!(version_with(3, true, 3), RankingVersion::ByTerm);
        assert_eq!(version_with(3, false, 0), RankingVersion::ByOffset);
    }

    #[test]
    fn an_older_leader_shows_that_its_record_outranks_its_copy() {
        let mut facts = Facts::example(default_settings());
        let master = facts.join_leader(2).master;
        let term = |data_version| Term { data_version, epoch: Epoch(3) };
        let mut is_outdated = |ranking, recorded, master_records, version: Option<u16>| {
            let announced = version.map(|it| Position {
                lineage: master.lineage,
                replid: master.replid,
                term: term(it),
                offset: 1,
                epoch: Epoch(3),
            });
            facts.hear_member(2, |it| {
                (it.role, it.ranking) = (NodeRole::Leader, ranking);
                it.copy = Some(DataCopy { term: Some(term(0)), ..copy(2, None) });
                it.volume = Some(VolumeState {
                    recorded,
                    master_records,
                    announced,
                    ..VolumeState::default()
                });
            });
            crate::rules::volume::node_with_outdated_record(&facts).is_some()
        };
        assert!(is_outdated(3, true, true, Some(1)) && is_outdated(3, true, false, None));
        assert!(!is_outdated(3, true, true, Some(0)), "a sound leader");
        assert!(!is_outdated(3, true, true, None), "a new leader before its first record");
        assert!(!is_outdated(3, false, false, None), "a leader whose disk fails");
        assert!(!is_outdated(4, true, false, None), "a leader that repairs itself");
    }
}
