//! Whether this node may lead, and how it ranks as a candidate (ELECTION 4.4).
//!
//! Invariant: a node requests votes only if the votes could make it a leader without a second lease
//! and without the loss of a copy.

use crate::facts::Facts;
use crate::rules::{
    CandidateRank, Lease, PauseState, Succession, SyncReplicas, bootstrap, cold_start, quorum,
    ranking, successor, surviving_master,
};
use crate::timers::PROMOTION_RETRY_DELAY;
use crate::{CopyState, Epoch, NodeId, NodeRole, WaitKind, WaitReason};

/// The rank of this node, or of a heard peer, as a candidate.
pub(crate) fn rank_of(facts: &Facts, sync: &SyncReplicas, node: NodeId) -> CandidateRank {
    let objection = successor::objection(facts, sync, node, Succession::Election);
    let reported = facts.heartbeat(node).map(|it| it.surviving_master);
    let master = reported.unwrap_or_else(|| surviving_master::find(facts, sync));
    ranking::rank(facts, node, master.is_some(), objection.is_some())
}

/// The reachable peers that could be elected.
pub(crate) fn peer_candidates(facts: &Facts, pause: &PauseState) -> impl Iterator<Item = NodeId> {
    facts.reachable().filter_map(|(node, _, heartbeat)| {
        let has_data = heartbeat.copy.is_some_and(|copy| copy.has_data());
        let is_ready = heartbeat.role != NodeRole::Starting || has_data;
        (heartbeat.is_leaderless() && is_ready && !pause.blocks_candidacy_of(facts, heartbeat))
            .then_some(node)
    })
}

/// The epoch in which this node may lead, or what it waits for. The candidate acts on this answer,
/// and the status and the log show it.
pub(crate) fn may_lead(
    facts: &Facts,
    sync: &SyncReplicas,
    lease: &Lease,
    pause: &PauseState,
) -> Result<Epoch, WaitReason> {
    require_no_pause(facts, sync, pause)?;
    require_electable(facts, sync, lease)?;
    let epoch = sync.next_epoch(facts, facts.settings.me);
    if epoch < Epoch::MAX { Ok(epoch) } else { Err(WaitKind::Epoch.with_text("no epoch is left")) }
}

/// In a pause a node may only lead with the existing master.
pub(crate) fn require_no_pause(
    facts: &Facts,
    sync: &SyncReplicas,
    pause: &PauseState,
) -> Result<(), WaitReason> {
    let text = "failovers are paused: otherwise this node would take part in an election now";
    if pause.blocks_own_candidacy(facts, sync) {
        Err(WaitKind::Resume.with_text(text))
    } else {
        Ok(())
    }
}

/// Checks that this node can lead at all: with a surviving master, with its own complete copy,
/// or as the first master of an empty hive (rule 2.7).
fn require_electable(facts: &Facts, sync: &SyncReplicas, lease: &Lease) -> Result<(), WaitReason> {
    let has_master = surviving_master::find(facts, sync).is_some();
    if !has_master {
        cold_start::require_disks(facts, sync, |_| true)?;
    }
    if let Some(reason) = quorum::unreachable_reason(facts) {
        return Err(WaitKind::Quorum.with_text(reason));
    }
    if let Some(reason) = sync.copies_unreachable_reason(facts) {
        return Err(match facts.copies_by_node().find(|(_, copy)| copy.info.loading) {
            Some((node, _)) => {
                WaitKind::Node.with_text(alloc::format!("the Redis of {node} is loading"))
            }
            None => WaitKind::Copies.with_text(reason),
        });
    }
    if lease.vote_blocked_until(facts, facts.settings.me).is_some() {
        return Err(
            WaitKind::LocalNode.with_text("the previous leader may still be serving clients")
        );
    }
    if has_master {
        return Ok(());
    }
    let failed = facts.orders.promotion_failed_within(PROMOTION_RETRY_DELAY, facts.now());
    Err(WaitKind::LocalNode.with_text(match facts.local.responsive_copy().map(|it| it.state) {
        _ if lease.is_held(facts) => "its own previous leadership has not expired yet",
        _ if facts.settings.witness => "no node with a copy is reachable",
        _ if failed => "the local Redis could not be promoted in the last attempt",
        None if facts.local.is_responsive() => "the local Redis has discarded its data",
        None => "the local Redis does not answer, and no other node can lead",
        Some(CopyState::Loading) => "the local Redis is loading its copy",
        Some(CopyState::Empty) => return bootstrap::require_allowed(facts, sync),
        Some(CopyState::Complete) => return Ok(()),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::examples::{default_settings, node_id, replication_info};
    use crate::frame::Heartbeat;

    #[test]
    fn a_node_may_lead_only_with_a_quorum_after_older_leases_and_without_a_pause() {
        let (mut facts, mut pause) = (Facts::example(default_settings()), PauseState::default());
        let answer = |facts: &Facts, pause: &PauseState| {
            may_lead(facts, &SyncReplicas::default(), &Lease::default(), pause)
                .map_err(|it| it.kind)
        };
        facts.local.record_info(replication_info(1, Some(2)), facts.now());
        facts.advance_to(500);
        assert_eq!(answer(&facts, &pause), Err(WaitKind::Quorum));
        facts.hear(3, "n3", 1, Heartbeat::default());
        assert_eq!(answer(&facts, &pause), Err(WaitKind::LocalNode));
        facts.advance_to(1_010);
        assert_eq!(answer(&facts, &pause), Ok(Epoch(1)));
        pause.start(None, node_id(1));
        assert_eq!(answer(&facts, &pause), Err(WaitKind::Resume));
    }
}
