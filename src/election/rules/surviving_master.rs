//! The search for a master that has survived its leader (ELECTION 4.3).
//!
//! Invariant: a surviving master belongs to this hive, and is not behind any copy that was known when
//! it was probed. The election keeps such a master instead of promoting a replica that may lack writes.

use crate::facts::Facts;
use crate::frame::SurvivingMaster;
use crate::rules::compat::{self, RankingVersion};
use crate::rules::{SyncReplicas, ranking};
use crate::timers::MAX_PROBE_AGE;
use crate::{
    CopyState, DataCopy, Master, NodeRole, RedisAddr, RedisRole, ReplicationInfo, Time, copy_state,
};

/// A probe that was sent before this time is too old to show that a master has survived.
fn oldest_valid_probe(facts: &Facts) -> Time {
    if facts.role.kind() == NodeRole::Starting {
        return facts.clock.woke_at().max(facts.now() - facts.settings.heartbeat_interval * 3);
    }
    facts.role.candidate_since().unwrap_or(facts.now() - MAX_PROBE_AGE)
}

/// The surviving master that this node has found (rule 4.3). Of several, the one with the
/// highest epoch counts, then the one with the better copy.
pub(crate) fn find(facts: &Facts, sync: &SyncReplicas) -> Option<SurvivingMaster> {
    if ablated!(facts, no_surviving_master) {
        return None;
    }
    let probed = facts.probed_infos(oldest_valid_probe(facts));
    let found =
        probed.filter_map(|(addr, info, best)| as_surviving_master(facts, sync, addr, &info, best));
    // The local copy may have been read, or loaded, after the probe.
    let found = found.filter(|it| !is_outranked(facts, it, compat::ranking_version(facts)));
    found.chain(local_surviving_master(facts, sync)).max_by(|a, b| {
        let copy = |surviving| facts.copy_of_surviving_master(surviving);
        let by_data = || ranking::order(facts).compare(&copy(a), &copy(b));
        a.epoch.cmp(&b.epoch).then_with(by_data).then(a.master.addr.cmp(&b.master.addr))
    })
}

/// Whether the local copy is better than the copy of the proposed surviving master (rule 4.3).
/// Every node that takes part checks this, and one of them has all confirmed writes.
pub(crate) fn is_outranked(
    facts: &Facts,
    proposed: &SurvivingMaster,
    version: RankingVersion,
) -> bool {
    let Some(own) =
        facts.local.responsive_copy().filter(|it| it.is_complete() || it.stored.is_some())
    else {
        return false;
    };
    // A replica cannot be ahead of its master. A higher offset only means that the candidate
    // probed the master earlier.
    if own.info.replid == proposed.master.replid {
        return false;
    }
    let (ranking, master) =
        (ranking::order_in(facts, version), facts.copy_of_surviving_master(proposed));
    let comparable = ranking.same_lineage(&own, &master) || !ablated!(facts, no_lineage_guard);
    comparable && ranking.compare(&own, &master).is_gt()
}

fn local_surviving_master(facts: &Facts, sync: &SyncReplicas) -> Option<SurvivingMaster> {
    let info = facts.local.info()?;
    // An unanswered order may be about to demote the local Redis.
    let is_idle = facts.orders.pending().is_none() && facts.local.silent_since().is_none();
    if facts.local.is_deposed() || facts.local.is_gone() || !is_idle {
        return None;
    }
    // A replica of this master cannot be ahead of it, even if its offset was read later and is
    // higher. So copies of the same stream are excluded.
    let best_copy = ranking::best_copy(facts, Some(info.replid));
    as_surviving_master(facts, sync, facts.settings.redis, &info, best_copy)
}

/// Whether the metadata in this Redis has the lineage of a known copy. Nothing else connects a master to a
/// copy that has missed two promotions. With volumes it proves nothing, because their clones have it too.
fn has_known_lineage(facts: &Facts, info: &ReplicationInfo) -> bool {
    let lineage = facts.stored_copy(info).and_then(|it| it.lineage);
    !facts.settings.persistence
        && lineage.is_some()
        && facts.all_copies().any(|it| it.lineage == lineage && !it.provisional_lineage)
}

/// Checks that this Redis is a master of this hive with a complete copy that is not behind
/// `best_copy`.
fn as_surviving_master(
    facts: &Facts,
    sync: &SyncReplicas,
    addr: RedisAddr,
    info: &ReplicationInfo,
    best_copy: Option<DataCopy>,
) -> Option<SurvivingMaster> {
    let complete = copy_state(info) == CopyState::Complete;
    let is_own = || facts.belongs_to_hive(info) || has_known_lineage(facts, info);
    if info.role != RedisRole::Master || !complete || !is_own() {
        return None;
    }
    // With `--sync-replicas`, a Redis that a person has promoted may lack confirmed writes,
    // however high its offset is (rule 8.3).
    let was_elected = || match addr == facts.settings.redis {
        true => !facts.local.has_left_stream(),
        false => facts.known_masters().any(|(master, _)| master.replid == info.replid),
    };
    if sync.is_enabled() && !was_elected() {
        return None;
    }
    let lineage = facts.lineage_of(info);
    let copy = facts.copy_from_info(*info, Some(lineage));
    // Older nodes give unknown data a lineage and the lowest term, and may have copied a stranger.
    let is_known = facts.known_masters().any(|(master, _)| master.run_id == info.run_id);
    let is_described = facts.stored_copy(info).is_some()
        || facts.all_copies().any(|it| it.info.run_id == info.run_id);
    if copy.term == Some(Default::default()) && !is_described && !is_known {
        return None;
    }
    if best_copy.is_some_and(|best| ranking::order(facts).compare(&best, &copy).is_gt()) {
        return None;
    }
    let as_master = facts.known_masters().filter(|(master, _)| master.run_id == info.run_id);
    Some(SurvivingMaster {
        epoch: as_master.map(|(_, epoch)| epoch).max().unwrap_or_default(),
        master: Master { addr, run_id: info.run_id, replid: info.replid, lineage },
        offset: info.offset,
        dataset_bytes: info.dataset_bytes,
        keys: info.keys,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::HexId;
    use crate::examples::{copy, default_settings};

    #[test]
    fn a_master_survives_only_while_no_known_copy_is_ahead() {
        let mut facts = Facts::example(default_settings());
        let master = facts.join_leader(1).master;
        facts.record_role(NodeRole::Candidate, None);
        let mut survivor_beside = |replid, offset| {
            let info = ReplicationInfo { replid, ..copy(2, None).info };
            let other = DataCopy { info, offset, lineage: Some(master.lineage), ..copy(2, None) };
            facts.hear_member(2, |it| it.copy = Some(other));
            find(&facts, &SyncReplicas::default()).map(|it| it.master)
        };
        assert_eq!(survivor_beside(HexId([7; 20]), 999), Some(master));
        assert_eq!(survivor_beside(HexId([7; 20]), 1_001), None);
        assert_eq!(survivor_beside(master.replid, 1_001), Some(master), "it was only read later");
        facts.local.depose();
        assert!(find(&facts, &SyncReplicas::default()).is_none());
    }
}
