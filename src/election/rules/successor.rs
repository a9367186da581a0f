//! Which node may take over in a switchover (ELECTION 6.1).
//!
//! Invariant: a successor follows this leader, and its copy is attached to the master or comes from a
//! later restore.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::facts::Facts;
use crate::frame::Heartbeat;
use crate::rules::ranking::peer_rank;
use crate::rules::{
    CandidateRank, PauseState, SyncReplicas, candidacy, compat, ranking, sync_replicas, volume,
};
use crate::{DataCopy, NodeId, Term};

/// A node that could take over, with the facts by which the leader chooses.
struct EligibleSuccessor {
    rank: CandidateRank,
    /// The node's Redis is attached to the master but not yet in sync. The switchover would have to
    /// wait for that.
    awaiting_sync: bool,
    start_age_ms: u64,
}

/// A follower whose detached copy outranks the master's because it comes from a later restore.
pub(crate) fn find_restored_peer(facts: &Facts, sync: &SyncReplicas) -> Option<NodeId> {
    let data_version = |term: Option<Term>| term.unwrap_or_default().data_version;
    let master = facts.master_copy()?;
    let is_newer = |copy: DataCopy| {
        copy.is_complete()
            && copy.is_running()
            && copy.info.is_detached()
            && data_version(copy.term) > data_version(master.term)
            && ranking::order(facts).compare(&copy, &master).is_gt()
    };
    let mut heartbeats = facts.reachable();
    let found = heartbeats.find(|(node, _, heartbeat)| {
        heartbeat.copy.is_some_and(is_newer) && objection(facts, sync, *node, heartbeat).is_none()
    });
    found.map(|(node, _, _)| node).filter(|_| compat::ranks_by_term(facts))
}

/// Checks the requested successor, or chooses one. The choice prefers the oldest Redis version,
/// from which all others can replicate. Then it prefers the node that started last, which a
/// rolling update has already replaced, and then the better candidate.
///
/// # Errors
///
/// Why no node, or not the requested one, can take over.
pub(crate) fn choose(
    facts: &Facts,
    sync: &SyncReplicas,
    pause: &PauseState,
    to: Option<NodeId>,
    by_operator: bool,
) -> Result<NodeId, String> {
    if let Some(to) = to {
        let low_priority = check_eligibility(facts, sync, pause, to)?.rank.has_low_priority();
        // If the leader itself chose this successor, it has already considered the priority.
        if low_priority && by_operator {
            return Err(format!("{to} is a standby (priority 0)"));
        }
        return Ok(to);
    }
    let mut reasons = Vec::new();
    let mut eligible = Vec::new();
    let me = [facts.settings.me];
    let others = facts.heartbeats().map(|(node, _, _)| node);
    for node in others.chain(me.into_iter().filter(|_| facts.is_acting_leader())) {
        match check_eligibility(facts, sync, pause, node) {
            Ok(candidate) if candidate.rank.has_low_priority() && !facts.role.is_stopping() => {
                reasons.push(format!("{node} is a standby (priority 0)"));
            }
            Ok(candidate) => eligible.push(candidate),
            Err(reason) => reasons.push(reason),
        }
    }
    let key = |eligible: &EligibleSuccessor| {
        let version = eligible.rank.copy.map(|copy| copy.info.version);
        (eligible.rank.has_low_priority(), eligible.awaiting_sync, version, eligible.start_age_ms)
    };
    let order = |a: &&EligibleSuccessor, b: &&EligibleSuccessor| {
        key(a)
            .cmp(&key(b))
            .then_with(|| ranking::compare_ranks(facts, &ranking::order(facts), &b.rank, &a.rank))
    };
    match eligible.iter().min_by(order) {
        Some(best) => Ok(best.rank.node),
        None if reasons.is_empty() => Err(String::from("no other node is reachable")),
        None => Err(format!("no node can take over: {}", reasons.join("; "))),
    }
}

/// Checks that `node` can take over as the master, or returns why it cannot.
fn check_eligibility(
    facts: &Facts,
    sync: &SyncReplicas,
    pause: &PauseState,
    node: NodeId,
) -> Result<EligibleSuccessor, String> {
    if node == facts.settings.me {
        return check_own_eligibility(facts, sync, pause);
    }
    let heartbeat = facts.heartbeat(node).ok_or_else(|| format!("{node} is not heard"))?;
    if let Some(reason) = objection(facts, sync, node, heartbeat) {
        return Err(reason);
    }
    let master = facts.master().map(|master| master.addr);
    let Some(copy) = heartbeat.copy.filter(|copy| copy.is_complete()) else {
        return Err(format!("{node} has no complete copy"));
    };
    let attached = copy.info.link_up && copy.info.upstream == master;
    // Right after a restore, a heartbeat may still say that the copy is in sync with the earlier
    // data. Its node would lead before it has noticed the full sync, and so with the earlier term.
    let version = facts.master_term().unwrap_or_default().data_version;
    if !(copy.in_sync || attached) || copy.term.is_some_and(|it| it.data_version < version) {
        return Err(format!("the copy of {node} is not in sync"));
    }
    if heartbeat.volume.as_ref().is_some_and(|volume| !volume.recorded)
        && !ablated!(facts, volume_unrecorded_successor)
    {
        return Err(format!("the copy of {node} is not on its volume yet"));
    }
    let (rank, start_age_ms) = (peer_rank(node, heartbeat), heartbeat.start_age_ms);
    Ok(EligibleSuccessor { rank, awaiting_sync: !copy.in_sync, start_age_ms })
}

/// Why this peer cannot take over, apart from the state of its copy; `None` if it can.
fn objection(facts: &Facts, sync: &SyncReplicas, node: NodeId, it: &Heartbeat) -> Option<String> {
    let is_listed = || sync_replicas::is_listed_by_all(facts, &it.membership.name);
    Some(if !facts.is_reachable(node) {
        format!("{node} does not hear this node")
    // A peer whose Redis refuses replicas may still take over if every other Redis refuses them
    // too. It sets `failed_promotion` only while a better Redis exists, so both flags are checked.
    } else if it.reports_unreachable(node) && it.failed_promotion {
        format!("other nodes cannot use the Redis of {node}")
    } else if sync.is_enabled() && it.sync.lost_until.is_some() {
        format!("the copy of {node} does not count yet")
    } else if sync.is_enabled() && !is_listed() {
        format!("{node} is not in the --members of all nodes")
    } else if facts.has_conflicting_members(it) {
        format!("{node} has --members or a --quorum that conflict with this node's")
    } else if it.witness {
        format!("{node} is a witness")
    } else if it.stopping {
        format!("{node} is stopping")
    } else if it.failed_promotion && !it.copy.is_some_and(|it| it.info.is_loading_from_sidecar()) {
        format!("{node} could not be promoted recently")
    } else if !it.redis_responsive {
        format!("{node} has a Redis that does not answer")
    } else if facts.master().is_some_and(|master| it.redis == Some(master.addr)) {
        format!("the Redis of {node} is already the master")
    } else if !facts.leadership().is_some_and(|own| it.follows(&own)) {
        format!("{node} does not follow this leader")
    } else {
        return None;
    })
}

/// Checks that this leader can move the master to its own Redis. That is only possible for an
/// acting leader, whose master is the Redis of another node.
fn check_own_eligibility(
    facts: &Facts,
    sync: &SyncReplicas,
    pause: &PauseState,
) -> Result<EligibleSuccessor, String> {
    let me = facts.settings.me;
    if !facts.is_acting_leader() {
        return Err(format!("{me} is already the leader"));
    }
    let rank = candidacy::own_rank(facts, sync);
    if !rank.can_take_over() {
        return Err(format!("the copy of {me} is not in sync"));
    }
    if volume::is_unrecorded(facts, pause) {
        return Err(format!("the copy of {me} is not on its volume yet"));
    }
    let start_age_ms = facts.clock.uptime().as_millis() as u64;
    Ok(EligibleSuccessor { rank, awaiting_sync: false, start_age_ms })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::VolumeState;
    use crate::examples::{copy, default_settings, node_id};

    #[test]
    fn only_a_sound_follower_with_a_copy_of_the_master_takes_over() {
        let mut facts = Facts::example(default_settings());
        facts.join_leader(1);
        let mut choice = |change: fn(&mut Heartbeat)| {
            facts.hear_member(2, change);
            choose(&facts, &SyncReplicas::new(), &PauseState::default(), None, false).ok()
        };
        assert_eq!(choice(|_| {}), Some(node_id(2)));
        assert_eq!(choice(|it| it.stopping = true), None);
        assert_eq!(choice(|it| it.failed_promotion = true), None);
        assert_eq!(choice(|it| it.redis_responsive = false), None);
        assert_eq!(choice(|it| it.priority = 0), None);
        assert_eq!(choice(|it| it.volume = Some(VolumeState::default())), None, "not recorded");
        assert_eq!(
            choice(|it| it.copy = Some(DataCopy { in_sync: false, ..copy(2, Some(3)) })),
            None
        );
    }
}
