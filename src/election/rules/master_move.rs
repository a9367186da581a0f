//! Whether the master of this leader must move, and why (ELECTION 4.8, 6).
//!
//! Invariant: only a lost master moves without a switchover. For every other reason it keeps serving
//! until a successor has all its writes.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::facts::Facts;
use crate::facts::step_downs::CopyKey;
use crate::facts::terms::is_complete_replica;
use crate::rules::{
    FailoverBackoff, ReachTracker, Recorder, Succession, SyncReplicas, compat, ranking,
    stored_copy, successor,
};
use crate::timers::NEW_REPLICA_TIMEOUT;
use crate::{Cause, DataCopy, Master, NodeId, NodeRole, RedisRole, ReplicationInfo, Term};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum MoveReason {
    /// The master is gone, silent, restarted or demoted, as the text says.
    Lost(String),
    /// This node has restored data, so it need not catch up with the master (rule 2.11).
    Restore(NodeId),
    /// This copy ranks above the master's, and the leader steps down for it (rule 4.8).
    BetterCopy(CopyKey),
    Stopping,
    /// The leader waits a while for the sidecar of the master to return (rule 4.3).
    NoSidecar,
    LowPriority,
    CannotConfirm,
    CannotRecord,
    /// This node is better connected, as the text says (rule 4.11).
    BetterReach(NodeId, &'static str),
}

pub const CANNOT_CONFIRM_MESSAGE: &str = "cannot confirm writes";

impl MoveReason {
    pub(crate) fn cause(&self) -> Cause {
        match self {
            MoveReason::Lost(_) => Cause::RedisLost,
            MoveReason::Stopping | MoveReason::NoSidecar => Cause::Planned,
            MoveReason::LowPriority | MoveReason::BetterReach(..) => Cause::Unfit,
            MoveReason::CannotConfirm | MoveReason::CannotRecord => Cause::Unfit,
            MoveReason::Restore(_) | MoveReason::BetterCopy(_) => Cause::BetterCopy,
        }
    }

    pub(crate) fn describe(&self) -> &str {
        match self {
            MoveReason::Lost(text) => text,
            MoveReason::Stopping => "is stopping",
            MoveReason::NoSidecar => "leads for a master without a sidecar",
            MoveReason::LowPriority => "has --priority 0",
            MoveReason::CannotConfirm => CANNOT_CONFIRM_MESSAGE,
            MoveReason::CannotRecord => "cannot record its copy on its disk",
            MoveReason::BetterReach(..) => "reaches fewer nodes",
            MoveReason::Restore(_) => "lacks the restored data",
            MoveReason::BetterCopy(_) => "lacks the best copy",
        }
    }
}

/// Why the master of this leader must move, the most urgent reason first; empty if it may stay.
/// `is_switching` says that a switchover may have demoted it, and `first_seq` is the number of this
/// leader's first frame.
pub(crate) fn reasons(
    facts: &Facts,
    sync: &SyncReplicas,
    recorder: &Recorder,
    reach: &ReachTracker,
    backoff: &FailoverBackoff,
    is_switching: bool,
    first_seq: u64,
) -> Vec<MoveReason> {
    let is_local = facts.has_local_master();
    let reasons = [
        loss_reason(facts, backoff, is_switching).map(MoveReason::Lost),
        find_restored_peer(facts, sync).map(MoveReason::Restore),
        find_better_copy(facts, sync, first_seq).map(MoveReason::BetterCopy),
        facts.role.is_stopping().then_some(MoveReason::Stopping),
        (!is_local).then_some(MoveReason::NoSidecar),
        (is_local && facts.settings.priority == 0).then_some(MoveReason::LowPriority),
        (is_local && sync.cannot_confirm_writes(facts)).then_some(MoveReason::CannotConfirm),
        (is_local && recorder.should_hand_over_to_record(facts))
            .then_some(MoveReason::CannotRecord),
        reach.due_follower(facts).map(|(node, text)| MoveReason::BetterReach(node, text)),
    ];
    reasons.into_iter().flatten().collect()
}

/// A follower whose detached copy outranks the master's because it comes from a later restore.
fn find_restored_peer(facts: &Facts, sync: &SyncReplicas) -> Option<NodeId> {
    let data_version = |term: Option<Term>| term.unwrap_or_default().data_version;
    let master =
        facts.master_copy().filter(|_| facts.has_local_master() && facts.is_master_responsive())?;
    let is_newer = |copy: DataCopy| {
        copy.is_running()
            && copy.info.is_detached()
            && data_version(copy.term) > data_version(master.term)
            && ranking::order(facts).compare(&copy, &master).is_gt()
    };
    let found = facts.reachable().find(|(node, _, heartbeat)| {
        heartbeat.copy.is_some_and(is_newer)
            && successor::objection(facts, sync, *node, Succession::Restore).is_none()
    });
    found.map(|(node, _, _)| node).filter(|_| compat::ranks_by_term(facts))
}

/// The copy of a reachable node that can be promoted and ranks above the master's (rule 4.8). The
/// node is a candidate, or a follower that keeps its Redis detached.
///
/// Its copy must have been read after this node's promotion, and the master's copy after that.
/// Otherwise an outdated reading could make the master look worse.
fn find_better_copy(facts: &Facts, sync: &SyncReplicas, first_seq: u64) -> Option<CopyKey> {
    if ablated!(facts, no_step_down_for_better_copy | ignore_data_in_rank)
        || is_awaiting_replica(facts)
    {
        return None;
    }
    let (master, read_at) = facts.master_copy().zip(facts.master_read_at())?;
    let (leadership, me) = (facts.leadership()?, facts.settings.me);
    facts.reachable().find_map(|(node, peer, heartbeat)| {
        let copy = heartbeat.copy.filter(|copy| copy.is_complete())?;
        let is_detached_or_candidate = match heartbeat.role {
            NodeRole::Candidate => heartbeat.is_leaderless(),
            NodeRole::Follower => copy.info.is_detached(),
            NodeRole::Starting | NodeRole::Leader => false,
        };
        let is_read_in_order =
            facts.peers.acked_seq(heartbeat) >= Some(first_seq) && peer.heartbeat_at <= read_at;
        // A replica of this master cannot be ahead of it, even if its offset was read later and is
        // higher.
        let is_behind = copy.is_attached_to(&leadership.master)
            || (master.info.role == RedisRole::Master && copy.info.replid == master.info.replid);
        let mut step_downs = heartbeat.step_downs.iter();
        let key = (node, copy.info.run_id, copy.offset);
        let is_better = is_detached_or_candidate
            && is_read_in_order
            && !is_behind
            && !step_downs.any(|it| it.leader == node && it.successor == Some(me))
            && successor::objection(facts, sync, node, Succession::Election).is_none()
            && ranking::order(facts).compare(&copy, &master).is_gt()
            && !stored_copy::would_erase_writes(facts, sync, &copy);
        (is_better && facts.step_downs.may_step_down_for(&key, facts.now())).then_some(key)
    })
}

/// Whether a replica is attached and will soon give the master the term of this epoch. Until
/// then the master's term is too old, so the leader must not step down for another copy (rule
/// 4.8).
fn is_awaiting_replica(facts: &Facts) -> bool {
    let Some(leadership) = facts.role.own_leadership() else { return false };
    let fresh = facts.elapsed(facts.role.epoch_since()) < NEW_REPLICA_TIMEOUT
        && compat::ranks_by_term(facts);
    fresh
        && facts.master_term().is_none_or(|term| term.epoch != leadership.epoch)
        && facts.reachable().any(|(_, _, heartbeat)| {
            let attached =
                |copy: DataCopy| is_complete_replica(&copy, &leadership) && copy.info.link_up;
            heartbeat.follows(&leadership) && heartbeat.copy.is_some_and(attached)
        })
}

/// Why the master counts as lost; `None` if it does not (rule 4.8). If somebody else has
/// demoted it, the leader steps down and does not promote it again.
fn loss_reason(facts: &Facts, backoff: &FailoverBackoff, is_switching: bool) -> Option<String> {
    let leadership = facts.role.own_leadership()?;
    let Master { addr, run_id, .. } = leadership.master;
    let is_overdue = |since| facts.elapsed(since) >= backoff.redis_timeout(facts);
    // A running switchover demotes the master too, which does not count. A master whose data another
    // hive has taken over always counts.
    let is_demoted = |info: ReplicationInfo| {
        info.role != RedisRole::Master && (info.is_taken_over() || !is_switching)
    };
    if addr == facts.settings.redis {
        let info = facts.local.info().filter(|_| !ablated!(facts, keep_leading_after_restart));
        return Some(String::from(match info {
            _ if facts.local.is_gone() => "the master's Redis is gone",
            _ if facts.local.silent_since().is_some_and(is_overdue) => {
                "the master's Redis does not answer"
            }
            Some(info) if info.run_id != run_id => "the master's Redis was restarted",
            Some(info) if is_demoted(info) => "another program demoted the master's Redis",
            _ => return None,
        }));
    }
    // The master's own node sees a restart or a demotion even if this leader cannot reach that Redis.
    // After an undone switchover, its report may still show the stream from before the promotion.
    let earlier = facts.watched_info_of(&leadership.master).map(|info| info.replid2);
    let mut beside =
        facts.heartbeats().filter(|(_, _, it)| it.redis == Some(addr) && it.follows(&leadership));
    if let Some(info) = beside.find_map(|(_, _, it)| Some(it.copy?.info))
        && (info.run_id != run_id || (is_demoted(info) && Some(info.replid) != earlier))
    {
        return Some(format!("the master {addr} was restarted or demoted"));
    }
    // The permanent connection may still lead to the previous master, whose state says nothing
    // about this one.
    let watched = facts.watch.of_run(run_id)?;
    let addr = watched.master.addr;
    Some(match watched.info {
        _ if watched.gone => format!("the master {addr} is gone or restarted"),
        _ if watched.silent_since.is_some_and(is_overdue) => {
            format!("the master {addr} does not answer")
        }
        Some((info, _)) if is_demoted(info) => format!("another program demoted the master {addr}"),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Settings;
    use crate::examples::{default_settings, replication_info};

    #[test]
    fn a_demoted_master_is_lost_unless_a_switchover_has_demoted_it() {
        let mut facts = Facts::example(Settings { priority: 0, ..default_settings() });
        let (sync, recorder) = (SyncReplicas::default(), Recorder::default());
        facts.join_leader(1);
        facts.local.record_info(replication_info(1, Some(2)), facts.now());
        let (reach, backoff) = (ReachTracker::default(), FailoverBackoff::default());
        let reasons =
            |is_switching| reasons(&facts, &sync, &recorder, &reach, &backoff, is_switching, 0);
        assert_eq!(reasons(true), [MoveReason::LowPriority]);
        assert_eq!(reasons(false)[0].cause(), Cause::RedisLost);
    }
}
