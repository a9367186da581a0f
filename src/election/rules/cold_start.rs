//! `--persistence`: an election without a running copy (ELECTION 9.4 to 9.6).
//!
//! A member that is switched off may have the newest disk, so the hive waits for all members. If the
//! stored copies of a quorum count (`recorded_count`), it waits only for a while. Otherwise only a
//! person can tell that a member will not return: `redis-hive start-without`.
//! The same command chooses between data sets: it discards the copies of the members that it names.
//!
//! Invariant: a stored copy is promoted only if one that takes part has every acknowledged write, or
//! every member takes part, or a person has named the others.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use crate::facts::Facts;
use crate::rules::{SyncReplicas, quorum, ranking, stored_copy};
use crate::timers::{LOAD_STALL_TIMEOUT, MISSING_VOLUMES_TIMEOUT};
use crate::{
    DataCopy, HexId, NodeId, Position, StoredCopy, Term, Time, WaitKind, WaitReason, WriteLevel,
};

// --- Which members are needed ---

/// Checks that a running copy takes part in the election, or else every member with a disk, or
/// enough of them (rule 9.4). Only the peers for which `takes_part` is true count.
pub(crate) fn require_disks(
    facts: &Facts,
    sync: &SyncReplicas,
    takes_part: impl Fn(NodeId) -> bool,
) -> Result<(), WaitReason> {
    let mut heard = facts.heartbeats();
    let has_volumes = facts.settings.persistence || heard.any(|(_, _, it)| it.volume.is_some());
    if !has_volumes || ablated!(facts, volume_any_members) {
        return Ok(());
    }
    if has_running_copy(facts, &takes_part) {
        return Ok(());
    }
    if !stored_copy::conflicting_data_sets(facts, sync).is_empty() {
        return Err(WaitKind::DataSets.with_text("the volumes have different data sets"));
    }
    let mut missing = missing_members(facts, sync, &takes_part);
    missing.retain(|name| !facts.starts_without(name));
    let has_waited = || {
        time_to_start(facts, sync, &takes_part) == Some(Duration::ZERO) && !is_member_loading(facts)
    };
    if !(missing.is_empty() || has_waited()) {
        return Err(WaitKind::Disks.with_text(format!(
            "no copy is running, and the volume of {} may have the newest data",
            missing.join(" or ")
        )));
    }
    let present = present_members(facts, &takes_part);
    let with_keys = present.iter().filter(|(_, copy)| copy.info.keys > 0);
    let rivals: Vec<&str> =
        with_keys.map(|(name, _)| *name).filter(|name| !facts.starts_without(name)).collect();
    Err(match rivals.len() {
        _ if present.iter().any(|(_, copy)| copy.has_data()) => return Ok(()),
        // The site would serve clients with these keys, although no person has promoted it.
        1.. if facts.settings.is_standby_site => WaitKind::Disks.with_text(format!(
            "this standby site has no state file, and the keys on the volume of {} may be its copy \
             of the first site: name that member to `redis-hive start-without` to copy the \
             first site again, or remove --standby-of to serve these keys",
            rivals.join(" and ")
        )),
        2.. => WaitKind::NewestDisk.with_text(format!(
            "the volumes of {} have data of unknown age: \
             name all but the newest to `redis-hive start-without`",
            rivals.join(" and ")
        )),
        _ => return Ok(()),
    })
}

/// How much longer the hive waits for its missing members; `None` unless the stored copies of a quorum
/// are enough without them. The time counts from when that quorum has met.
pub(crate) fn time_to_start(
    facts: &Facts,
    sync: &SyncReplicas,
    takes_part: impl Fn(NodeId) -> bool,
) -> Option<Duration> {
    let is_enough = sync.has_enough_volumes(facts, &takes_part)
        && quorum::unreachable_reason(facts).is_none()
        && !has_running_copy(facts, takes_part)
        && stored_copy::conflicting_data_sets(facts, sync).is_empty();
    let mut arrivals: Vec<Time> =
        facts.reachable().map(|(_, peer, _)| peer.first_heard_at).collect();
    arrivals.sort_unstable();
    let met_at = *arrivals.get((facts.settings.quorum as usize).checked_sub(2)?)?;
    let left = MISSING_VOLUMES_TIMEOUT
        .saturating_sub(facts.elapsed(met_at.max(facts.role.outage_since())));
    is_enough.then_some(if ablated!(facts, volume_starts_at_once) { Duration::ZERO } else { left })
}

/// A copy whose Redis hangs does not count here, because it takes no part in an election.
fn has_running_copy(facts: &Facts, takes_part: impl Fn(NodeId) -> bool) -> bool {
    present_members(facts, takes_part)
        .iter()
        .any(|(_, copy)| copy.is_running() && !copy.is_unknown())
}

fn is_member_loading(facts: &Facts) -> bool {
    facts.reachable().any(|(node, _, heartbeat)| {
        heartbeat
            .copy
            .is_some_and(|copy| copy.info.loading && !ablated!(facts, volume_starts_at_once))
            && facts.peers.is_load_progressing(node, facts.now(), LOAD_STALL_TIMEOUT)
    })
}

/// This node and the reachable peers whose Redis answers, by name.
pub(crate) fn present_members(
    facts: &Facts,
    takes_part: impl Fn(NodeId) -> bool,
) -> Vec<(&str, DataCopy)> {
    let peers = facts.reachable();
    let peers = peers.filter(|(node, _, it)| it.redis_responsive && takes_part(*node));
    let peers = peers.filter_map(|(_, _, it)| Some((it.membership.name.as_str(), it.copy?)));
    let own = facts.local.responsive_copy().map(|copy| (facts.membership.name.as_str(), copy));
    own.into_iter().chain(peers).collect()
}

/// The members with a Redis, by `--members` or by the record of a stored copy, that are not
/// present.
pub(crate) fn missing_members(
    facts: &Facts,
    sync: &SyncReplicas,
    takes_part: impl Fn(NodeId) -> bool,
) -> Vec<String> {
    let listed = facts.membership.data_members();
    // Until a person has chosen a data set, a record may list the members of another hive.
    let is_decided = stored_copy::conflicting_data_sets(facts, sync).is_empty();
    let recorded = facts.recorded_member_lists().flatten().filter(|_| is_decided);
    let all: BTreeSet<&String> = listed.chain(recorded).collect();
    let present = present_members(facts, takes_part);
    let is_missing = |name: &&String| present.iter().all(|(it, _)| it != name);
    all.into_iter().filter(is_missing).cloned().collect()
}

// --- A person starts without some of them ---

/// Why `start-without` is refused because of one member.
#[derive(Clone, Copy, Debug)]
pub enum StartObstacle {
    Unknown,
    Running,
    Unnamed,
    Loading,
}

impl StartObstacle {
    pub fn describe(self, name: &str) -> String {
        match self {
            Self::Unknown => format!("{name} is no member: see `redis-hive status`"),
            Self::Running => format!("{name} is running, and takes part with its data"),
            Self::Unnamed => format!("{name} is missing too: start it, or name it as well"),
            Self::Loading => format!("{name} still loads its data: try again when it has finished"),
        }
    }
}

pub(crate) fn validate_start_without(
    facts: &Facts,
    sync: &SyncReplicas,
    names: &[String],
    is_running: bool,
) -> Result<(), String> {
    if facts.settings.witness {
        return Err(String::from("a witness has no volume: run this in a pod with a Redis"));
    }
    if !facts.settings.persistence {
        return Err(String::from("this node has no --persistence, so it waits for no volume"));
    }
    if is_running {
        return Err(String::from("another start-without is running"));
    }
    let (present, missing) =
        (present_members(facts, |_| true), missing_members(facts, sync, |_| true));
    let conflict = stored_copy::conflicting_data_sets(facts, sync);
    let is_spared = |members: &[String]| members.iter().any(|name| !names.contains(name));
    let spared: Vec<_> = conflict.iter().filter(|set| is_spared(&set.members)).collect();
    let is_discarded = |name: &String| {
        let set = conflict.iter().find(|set| set.members.contains(name));
        set.is_some_and(|set| !is_spared(&set.members))
    };
    if !conflict.is_empty() && spared.len() != 1 {
        return Err(String::from(
            "the members have different data sets: name the members of all but one of them, \
             as `redis-hive status` shows",
        ));
    }
    let leadership = facts.leadership();
    for name in names.iter().filter(|name| !is_discarded(name)) {
        match (present.iter().find(|(it, _)| it == name), leadership) {
            // The rescue of this copy may fail, and keep its node from following.
            (Some((_, copy)), Some(_)) if copy.info.is_detached() => {}
            (_, Some(it)) => return Err(format!("the hive has started: {} leads", it.leader)),
            (None, None) if missing.contains(name) || !conflict.is_empty() => {}
            (None, None) => {
                return Err(StartObstacle::Unknown.describe(name));
            }
            (Some((_, copy)), None) if copy.has_data() => {
                return Err(StartObstacle::Running.describe(name));
            }
            (Some(_), None) => {}
        }
    }
    if leadership.is_some() {
        return Ok(());
    }
    if let Some(name) = missing.iter().find(|name| !names.contains(name)) {
        return Err(StartObstacle::Unnamed.describe(name));
    }
    if let Some((name, _)) = present.iter().find(|(_, copy)| copy.info.loading) {
        return Err(StartObstacle::Loading.describe(name));
    }
    quorum::unreachable_reason(facts).map_or(Ok(()), Err)
}

// --- The promotion ---

/// After `start-without`: a term above all that a missing disk may have (rule 9.6).
pub(crate) fn term_above_missing_disks(facts: &Facts) -> Option<Term> {
    facts.names_to_start_without().next().filter(|_| !ablated!(facts, volume_no_new_count))?;
    let known = facts.all_copies().filter_map(|copy| copy.term).max();
    Some(known.unwrap_or_default().after_start_without(facts.epochs.joined()))
}

/// The term and the lineage that `copy` gets by its promotion. The offset of a stored
/// copy starts anew, so only a new term keeps it above the other disks (rules 9.5, 9.6).
pub(crate) fn promoted_copy(facts: &Facts, copy: &DataCopy) -> Option<StoredCopy> {
    let epoch = if ablated!(facts, volume_no_new_term) {
        Default::default()
    } else {
        facts.epochs.joined()
    };
    let renewed = copy.stored.and(copy.term).map(|term| term.with_epoch(epoch));
    let above_missing = term_above_missing_disks(facts);
    let lineage = match above_missing {
        Some(_) => copy.lineage.map(|lineage| lineage.after_start_without(facts.clock.wall())),
        None => copy.lineage,
    };
    // A hive without writes outranks no disk, so that a missing one may still bring the data.
    let has_writes = copy.info.keys > 0 || facts.write_level() > WriteLevel::Unwritten;
    let raised = above_missing.filter(|_| has_writes);
    raised.or(renewed).map(|term| StoredCopy { replid: HexId::NONE, term, lineage })
}

/// The position from which the hive starts, if this node promotes a stored copy while a member is
/// missing.
pub(crate) fn start_position(facts: &Facts, sync: &SyncReplicas) -> Option<Position> {
    let record = facts
        .volume
        .stored_record()
        .filter(|_| !missing_members(facts, sync, |_| true).is_empty())?;
    Some(Position { epoch: facts.epochs.joined(), ..record.position })
}

/// Compares the winning stored copy with each other one.
pub(crate) fn describe_win(facts: &Facts, sync: &SyncReplicas, own: &DataCopy) -> String {
    let ranking = ranking::order(facts);
    let present = present_members(facts, |_| true);
    let others = present.iter().filter(|(_, copy)| copy.info.run_id != own.info.run_id);
    let reasons = others.map(|(name, it)| format!("; against {name}, {}", ranking.reason(own, it)));
    let missing =
        missing_members(facts, sync, |_| true).into_iter().map(|name| format!("; without {name}"));
    let (epoch, offset) = (own.term.unwrap_or_default().epoch, own.offset);
    let details: String = reasons.chain(missing).collect();
    format!("with the copy from its volume (term {epoch}, offset {offset}){details}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::examples::{copy, default_settings, replication_info};
    use crate::{ReplicationInfo, Settings, StoredRank};

    #[test]
    fn a_stored_copy_waits_for_every_member_that_no_person_has_named() {
        let mut facts = Facts::example(Settings { persistence: true, ..default_settings() });
        let answer = |facts: &Facts| {
            require_disks(facts, &SyncReplicas::default(), |_| true).map_err(|it| it.kind)
        };
        let empty = ReplicationInfo { has_backlog: false, keys: 0, ..replication_info(1, Some(2)) };
        facts.local.record_info(empty, facts.now());
        facts.hear_member(2, |it| it.copy = Some(DataCopy { lineage: None, ..copy(2, Some(1)) }));
        assert_eq!(answer(&facts), Err(WaitKind::Disks), "unknown data stands in for no disk");
        let known = DataCopy { lineage: Some(HexId([9; 20])), ..copy(2, Some(1)) };
        facts.hear_member(2, |it| it.copy = Some(known));
        assert_eq!(answer(&facts), Ok(()), "a running copy needs no disk");
        let stored = DataCopy { stored: Some(StoredRank::default()), ..known };
        facts.hear_member(2, |it| it.copy = Some(stored));
        assert_eq!(answer(&facts), Err(WaitKind::Disks));
        facts.name_members(["n3".into()].into());
        assert_eq!(answer(&facts), Ok(()));
    }
}
