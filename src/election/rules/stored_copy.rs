//! `--persistence`: whether a stored copy ranks (ELECTION 9.10).
//!
//! Invariant: a stored copy never erases writes of the hive that it lacks.
//!
//! A record shows how recent a copy is only within its own history. People put other volumes into a
//! hive: of another hive, of an earlier life, or from before a `start-without`. The node with such a
//! copy reports it as empty, so it neither ranks nor counts, also for nodes of older versions.

use alloc::string::String;
use alloc::vec::Vec;

use crate::facts::Facts;
use crate::facts::local_redis::{Admission, UNKNOWN_STATE};
use crate::facts::terms::directly_related;
use crate::rules::ranking::contains_copy;
use crate::rules::{SyncReplicas, compat, ranking, recorded_count};
use crate::{DataCopy, DataSetHolders, DataSetState, NodeRole, SyncState, Term, WriteLevel};

/// Why a stored copy must not win.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Objection {
    /// The hive was started without this copy, and may have accepted writes since.
    StartedWithout,
    /// A running copy is of another data set, which has had writes.
    OtherDataSet { would_win: bool },
    /// The running hive has confirmed writes, and this copy does not contain them.
    Diverged { has_later_writes: bool },
}

/// The copy of a member, with the facts from its heartbeat.
struct MemberCopy<'a> {
    name: &'a str,
    copy: DataCopy,
    state: DataSetState,
    sync: SyncState,
    leads: bool,
}

/// Whether the stored copy of this node ranks, with which term, and whether it has confirmed writes
/// of later epochs than the running hive. `None` without a stored copy.
pub(crate) fn admit(facts: &Facts, sync: &SyncReplicas) -> Option<(Admission, Term, bool)> {
    let own = facts.local.actual_copy().filter(|copy| copy.stored.is_some())?;
    let mut term = facts.volume.stored_record()?.position.term;
    // The running hive has lost the data version of this record, and has continued its data since (rule 9.13).
    let master =
        compat::leader_with_outdated_record(facts).filter(|(_, it)| it.lineage == own.lineage);
    if let Some(running) = master.and_then(|(_, it)| it.term).filter(|it| it.epoch >= term.epoch) {
        term.data_version = term.data_version.min(running.data_version);
    }
    let own = DataCopy { term: Some(term), ..own };
    let objection = objection_to(facts, sync, &own, |name| !facts.is_named(name));
    let before = facts.local.admission();
    let admission = match objection {
        _ if facts.is_named(&facts.membership.name) => Admission::Discarded,
        None if before.is_held_back() && objection_to(facts, sync, &own, |_| true).is_some() => {
            Admission::Chosen
        }
        None => Admission::Ranks,
        // The sizes of both data sets change, but a decision stays.
        Some(Objection::OtherDataSet { would_win }) if before != Admission::Discarded => {
            if own.info.loading {
                Admission::Loading
            } else if before.is_held_back() || (would_win && is_in_use(facts, facts.write_level()))
            {
                Admission::HeldBack
            } else {
                Admission::Discarded
            }
        }
        Some(_) => Admission::Discarded,
    };
    if admission == Admission::Chosen {
        let rivals = facts.copies().filter(DataCopy::is_running);
        let newest = rivals.filter_map(|copy| copy.term).max().unwrap_or_default();
        term = term.max(newest.after_start_without(term.epoch));
    }
    Some((admission, term, objection == Some(Objection::Diverged { has_later_writes: true })))
}

/// Whether the stored copy of a peer must not win. Its node knows that only a moment later if
/// the hive has just had its first write.
pub(crate) fn would_erase_writes(facts: &Facts, sync: &SyncReplicas, copy: &DataCopy) -> bool {
    copy.stored.is_some() && objection_to(facts, sync, copy, |name| !facts.is_named(name)).is_some()
}

/// Compares a stored copy with the copies of the members for which `counts` is true.
fn objection_to(
    facts: &Facts,
    sync: &SyncReplicas,
    stored: &DataCopy,
    counts: impl Fn(&str) -> bool,
) -> Option<Objection> {
    let lineage = stored.lineage.filter(|_| !ablated!(facts, volume_stored_always_ranks))?;
    let others: Vec<_> = member_copies(facts, sync).filter(|it| counts(it.name)).collect();
    if others.iter().any(|it| it.copy.lineage.is_some_and(|other| other.replaces(lineage))) {
        return Some(Objection::StartedWithout);
    }
    let ranking = ranking::order(facts);
    let running = others.iter().filter(|it| it.copy.is_running() && it.copy.lineage.is_some());
    let (related, foreign): (Vec<_>, Vec<_>) = running.partition(|it| {
        is_same_data_set(stored, &it.copy) || ranking.same_lineage(stored, &it.copy)
    });
    let best_of = |members: &[&MemberCopy]| {
        members.iter().map(|it| it.copy).max_by(|a, b| ranking.compare(a, b))
    };
    if foreign.iter().any(|it| is_in_use(facts, it.state.writes)) {
        let would_win = ranking.compare(stored, &best_of(&foreign)?).is_gt();
        return Some(Objection::OtherDataSet { would_win });
    }
    let best = best_of(&related)?;
    let would_erase = ranking.compare(stored, &best).is_gt() && !contains_copy(stored, &best);
    let last_write = facts.volume.stored_record().map(|record| record.last_write);
    (would_erase && have_confirmed_writes(facts, &related))
        .then_some(Objection::Diverged { has_later_writes: last_write > best.term })
}

/// Whether these running copies are a hive that has confirmed writes, and have all of them. One
/// copy that has merely kept running proves nothing: the others may have continued without it.
fn have_confirmed_writes(facts: &Facts, running: &[&MemberCopy]) -> bool {
    let counting = || running.iter().filter(|it| it.sync.replicas > 0 && it.sync.copy.counts());
    let tolerated_losses = counting().map(|it| it.sync.tolerated_losses).min().unwrap_or(0);
    let needed = recorded_count::needed_copies(facts, facts.data_member_count(), tolerated_losses);
    running.iter().any(|it| it.state.writes == WriteLevel::Confirmed)
        && (counting().any(|it| it.leads) || counting().count() >= needed)
}

/// Whether another data set must not replace one with these writes. A standby site has none,
/// but would serve clients with any data that it gets.
fn is_in_use(facts: &Facts, writes: WriteLevel) -> bool {
    writes > WriteLevel::Unwritten || facts.settings.is_standby_site
}

/// The data sets among which a person has to choose; empty if the hive can choose.
pub(crate) fn conflicting_data_sets(facts: &Facts, sync: &SyncReplicas) -> Vec<DataSetHolders> {
    let mut heard = facts.heartbeats();
    if !facts.settings.persistence && heard.all(|(_, _, it)| it.volume.is_none()) {
        return Vec::new();
    }
    let mut members: Vec<MemberCopy> = member_copies(facts, sync).collect();
    let is_held_back = members.iter().any(|it| it.state.held_back.is_some());
    let is_running = members.iter().any(|it| it.copy.is_running());
    if (is_running && !is_held_back) || ablated!(facts, volume_stored_always_ranks) {
        return Vec::new();
    }
    members.iter_mut().for_each(|it| it.copy.lineage = it.state.held_back.or(it.copy.lineage));
    members.retain(|it| it.copy.lineage.is_some() && is_in_use(facts, it.state.writes));
    members.sort_by_key(|it| it.name);
    let mut sets: Vec<Vec<&MemberCopy>> = Vec::new();
    for member in &members {
        let is_related = |set: &mut Vec<&MemberCopy>| {
            set.iter().any(|it| is_same_data_set(&it.copy, &member.copy))
        };
        let mut set: Vec<_> = sets.extract_if(.., is_related).flatten().collect();
        set.push(member);
        sets.push(set);
    }
    let holders = sets.iter().filter(|_| sets.len() > 1).map(|set| DataSetHolders {
        members: set.iter().map(|it| String::from(it.name)).collect(),
        keys: set.iter().filter(|it| !it.copy.info.loading).map(|it| it.copy.info.keys).max(),
    });
    holders.collect()
}

/// The copies of this node and of all nodes that it hears.
fn member_copies<'a>(
    facts: &'a Facts,
    sync: &SyncReplicas,
) -> impl Iterator<Item = MemberCopy<'a>> {
    let heard = facts.heartbeats().filter_map(|(_, _, it)| {
        Some(MemberCopy {
            name: &it.membership.name,
            copy: it.copy?,
            state: it.data_set.unwrap_or(UNKNOWN_STATE),
            sync: it.sync,
            leads: it.role == NodeRole::Leader,
        })
    });
    heard.chain(facts.local.copy().map(|copy| MemberCopy {
        name: &facts.membership.name,
        copy,
        state: facts.data_set_state().unwrap_or(UNKNOWN_STATE),
        sync: sync.state(facts),
        leads: facts.role.is_leader(),
    }))
}

fn is_same_data_set(a: &DataCopy, b: &DataCopy) -> bool {
    directly_related(a, b) || a.lineage.zip(b.lineage).is_some_and(|(a, b)| a.is_same_data_set(b))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::examples::{copy, default_settings};
    use crate::{HexId, ReplicationInfo, StoredRank};

    #[test]
    fn a_stored_copy_of_another_data_set_must_not_replace_running_data() {
        let mut facts = Facts::example(default_settings());
        let lineage = Some(facts.join_leader(1).master.lineage);
        let erases = |copy| would_erase_writes(&facts, &SyncReplicas::default(), &copy);
        let own = DataCopy { stored: Some(StoredRank::default()), lineage, ..copy(2, Some(1)) };
        let info = ReplicationInfo { replid: HexId([7; 20]), ..own.info };
        assert!(!erases(own));
        assert!(erases(DataCopy { info, lineage: Some(info.replid), ..own }));
    }
}
