//! Whether a node can take over, and which one should (ELECTION 2.6, 6.1). Elections, switchovers,
//! stopping nodes and the status all ask [`objection`].
//!
//! Invariant: the successor in a switchover follows the leader, and its copy is attached to the master
//! or comes from a later restore.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use crate::facts::Facts;
use crate::frame::Heartbeat;
use crate::rules::{CandidateRank, SyncReplicas, ranking, sync_replicas, volume};
use crate::timers::{PROMOTION_FAILURE_RETENTION, PROMOTION_RETRY_DELAY};
use crate::{DataCopy, NodeId};

/// How a node would take over. Each way needs what the ways before it need, unless it says otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Succession {
    /// Its Redis is promoted if its copy ranks first. The node may be stopping, and hands over then.
    Election,
    /// An acting leader returns the leadership. The node stays, but its Redis needs no promotion.
    SameMaster,
    /// A leader steps down in its favour.
    StepDown,
    /// A switchover to restored data, which need not catch up with the master.
    Restore,
    Switchover,
}

/// Why a node cannot take over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Objection {
    NotHeard,
    HeardOneWay,
    CopyLost,
    NotListed,
    ConflictingMembers,
    Witness,
    Stopping,
    Promotion(PromotionObstacle),
    RedisSilent,
    IsMaster,
    OtherLeader,
    Incomplete,
    NotInSync,
    Unrecorded,
}

/// Why a Redis that answers should become the master only as a last resort (rule 2.6). A heartbeat
/// only says whether there is one, in `failed_promotion`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PromotionObstacle {
    /// Other nodes cannot use it.
    Unreachable,
    /// Its node hears too few nodes to keep a lease.
    NoQuorum,
    /// It loads a restore or an import, or has keys of one that ended early.
    LoadsOtherData,
    FailedRecently,
    CannotConfirm,
    /// A person has discarded its keys.
    Discarded,
    /// A peer has one of the three obstacles above.
    Reported,
}

impl Objection {
    pub(crate) fn describe(self, node: NodeId) -> String {
        use Objection::*;
        use PromotionObstacle::*;
        let template = match self {
            NotHeard => "{} is not heard",
            HeardOneWay => "{} does not hear this node",
            CopyLost => "the copy of {} does not count yet",
            NotListed => "{} is not in the --members of all nodes",
            ConflictingMembers => "{} has --members or a --quorum that conflict with this node's",
            Witness => "{} is a witness",
            Stopping => "{} is stopping",
            Promotion(Unreachable) => "other nodes cannot use the Redis of {}",
            Promotion(FailedRecently | Reported) => "{} could not be promoted recently",
            Promotion(PromotionObstacle::NoQuorum) => "{} does not hear a quorum",
            Promotion(CannotConfirm) => "{} cannot confirm writes",
            RedisSilent => "{} has a Redis that does not answer",
            IsMaster => "the Redis of {} is already the master",
            OtherLeader => "{} does not follow this leader",
            Promotion(LoadsOtherData | Discarded) | Incomplete => "{} has no complete copy",
            NotInSync => "the copy of {} is not in sync",
            Unrecorded => "the copy of {} is not on its volume yet",
        };
        template.replace("{}", &format!("{node}"))
    }
}

/// Why `node`, which is this node or a peer, cannot take over in this way; `None` if it can.
pub(crate) fn objection(
    facts: &Facts,
    sync: &SyncReplicas,
    node: NodeId,
    succession: Succession,
) -> Option<Objection> {
    let peer = facts.heartbeat(node);
    if peer.is_none() && node != facts.settings.me {
        return Some(Objection::NotHeard);
    }
    let is_planned = succession >= Succession::Restore;
    let name = &peer.map_or(&facts.membership, |it| &it.membership).name;
    let heard = peer.map_or(facts.heartbeats().count(), |it| it.heard_peers.len());
    let obstacle = match peer {
        _ if heard + 1 < facts.settings.quorum as usize => Some(PromotionObstacle::NoQuorum),
        _ if succession == Succession::SameMaster => None,
        Some(heartbeat) => reported_promotion_obstacle(node, heartbeat),
        None => promotion_obstacle(facts, sync),
    };
    let needs_count = is_planned && sync.is_enabled();
    let reported = peer.map_or(facts.local.copy(), |it| it.copy);
    let copy = reported.filter(DataCopy::is_complete);
    let master = facts.master().map(|master| master.addr);
    // Right after a restore, a heartbeat may still say that the copy is in sync with the earlier
    // data. Its node would lead before it has noticed the full sync, and so with the earlier term.
    let is_current = |copy: DataCopy| {
        let version = facts.master_term().unwrap_or_default().data_version;
        (copy.in_sync || (copy.info.link_up && copy.info.upstream == master))
            && copy.term.is_none_or(|term| term.data_version >= version)
    };
    let is_recorded = !facts.settings.persistence || volume::record_of_copy(facts).is_some();
    let is_recorded = peer.map_or(is_recorded, Heartbeat::is_recorded);
    Some(if is_planned && peer.is_some() && !facts.is_reachable(node) {
        Objection::HeardOneWay
    } else if peer.map_or(facts.settings.witness, |it| it.witness) {
        Objection::Witness
    } else if needs_count && !sync_replicas::is_listed_by_all(facts, name) {
        Objection::NotListed
    } else if is_planned && peer.is_some_and(|it| facts.has_conflicting_members(it)) {
        Objection::ConflictingMembers
    } else if succession > Succession::Election
        && peer.map_or(facts.role.is_stopping(), |it| it.stopping)
    {
        Objection::Stopping
    } else if let Some(obstacle) = obstacle {
        Objection::Promotion(obstacle)
    } else if needs_count && !peer.map_or(sync.copy_counts(), |it| it.sync.copy.counts()) {
        Objection::CopyLost
    } else if !peer.map_or(facts.local.is_responsive(), |it| it.redis_responsive) {
        Objection::RedisSilent
    } else if reported.is_none()
        || (is_planned && copy.is_none())
        || (peer.is_none() && facts.is_local_load_stalled())
    {
        Objection::Incomplete
    } else if !is_planned {
        return None;
    } else if peer.map_or(Some(facts.settings.redis), |it| it.redis) == master {
        Objection::IsMaster
    } else if !facts.leadership().is_some_and(|own| peer.is_none_or(|it| it.follows(&own))) {
        Objection::OtherLeader
    } else if succession == Succession::Restore {
        return None;
    } else if !copy.is_some_and(is_current) {
        Objection::NotInSync
    } else if !is_recorded && !ablated!(facts, volume_unrecorded_successor) {
        Objection::Unrecorded
    } else {
        return None;
    })
}

pub(crate) fn promotion_obstacle(facts: &Facts, sync: &SyncReplicas) -> Option<PromotionObstacle> {
    // If the others cannot do without this copy, no node would lead while this one ranks last.
    let is_needed = facts.role.is_needed();
    let retention = if is_needed { PROMOTION_RETRY_DELAY } else { PROMOTION_FAILURE_RETENTION };
    let has_failed = facts.orders.promotion_failed_within(retention, facts.now());
    let cannot_record =
        sync.is_enabled() && facts.confirms_by_record() && facts.is_volume_failing();
    let cannot_confirm = cannot_record || sync.cannot_confirm_writes(facts);
    let obstacles = [
        (facts.is_redis_unreachable() && !is_needed, PromotionObstacle::Unreachable),
        (facts.is_restoring() || facts.has_abandoned_load(), PromotionObstacle::LoadsOtherData),
        (has_failed, PromotionObstacle::FailedRecently),
        (cannot_confirm && !is_needed, PromotionObstacle::CannotConfirm),
        (facts.is_passed_over(), PromotionObstacle::Discarded),
    ];
    obstacles.into_iter().find_map(|(applies, obstacle)| applies.then_some(obstacle))
}

/// A peer whose Redis refuses replicas reports no obstacle if every other Redis refuses them too.
fn reported_promotion_obstacle(node: NodeId, heartbeat: &Heartbeat) -> Option<PromotionObstacle> {
    heartbeat.failed_promotion.then(|| match heartbeat.copy {
        _ if heartbeat.reports_unreachable(node) => PromotionObstacle::Unreachable,
        Some(copy) if copy.info.is_loading_from_sidecar() => PromotionObstacle::LoadsOtherData,
        _ => PromotionObstacle::Reported,
    })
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
    to: Option<NodeId>,
    by_operator: bool,
) -> Result<NodeId, String> {
    // A leader that chose the successor itself has already considered the priority.
    let master_node = facts.master().and_then(|it| facts.heartbeat(facts.node_of_redis(it.addr)));
    let is_stopping = facts.role.is_stopping() || master_node.is_some_and(|it| it.stopping);
    let accepts_standby = if to.is_some() { !by_operator } else { is_stopping };
    let check = |node| {
        if let Some(objection) = objection(facts, sync, node, Succession::Switchover) {
            return Err(objection.describe(node));
        }
        let (rank, uptime) = (ranking::rank(facts, node, false, false), facts.clock.uptime());
        let age_ms = facts.heartbeat(node).map_or(uptime.as_millis() as u64, |it| it.start_age_ms);
        match rank.has_low_priority() && !accepts_standby {
            true => Err(format!("{node} is a standby (priority 0)")),
            false => Ok((rank, age_ms)),
        }
    };
    if let Some(to) = to {
        return check(to).map(|_| to);
    }
    let own = facts.is_acting_leader().then_some(facts.settings.me);
    let checked: Vec<_> =
        facts.heartbeats().map(|(node, _, _)| node).chain(own).map(check).collect();
    // A switchover to a copy that is attached but not yet in sync would have to wait.
    let key = |(rank, age_ms): &(CandidateRank, u64)| {
        (rank.has_low_priority(), rank.copy.map(|it| (!it.in_sync, it.info.version)), *age_ms)
    };
    let best = checked.iter().flatten().min_by(|a, b| {
        let by_rank = || ranking::compare_ranks(facts, &ranking::order(facts), &b.0, &a.0);
        key(a).cmp(&key(b)).then_with(by_rank)
    });
    let reasons: Vec<_> = checked.iter().filter_map(|it| it.as_ref().err().cloned()).collect();
    match best {
        Some((rank, _)) => Ok(rank.node),
        None if reasons.is_empty() => Err(String::from("no other node is reachable")),
        None => Err(format!("no node can take over: {}", reasons.join("; "))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::VolumeState;
    use crate::examples::{copy, default_settings, node_id};

    #[test]
    fn each_way_to_take_over_needs_more_than_the_one_before() {
        use Succession::{Election, Restore, SameMaster, StepDown, Switchover};
        let mut facts = Facts::example(default_settings());
        facts.join_leader(1);
        let mut refused = |change: fn(&mut Heartbeat), reason| {
            facts.hear_member(2, change);
            let sync = SyncReplicas::default();
            let ways = [Election, SameMaster, StepDown, Restore, Switchover].into_iter();
            ways.filter(|it| objection(&facts, &sync, node_id(2), *it) == Some(reason))
                .collect::<Vec<_>>()
        };
        let failed = Objection::Promotion(PromotionObstacle::Reported);
        assert_eq!(refused(|it| it.redis_responsive = false, Objection::RedisSilent).len(), 5);
        assert_eq!(
            refused(|it| it.failed_promotion = true, failed),
            [Election, StepDown, Restore, Switchover]
        );
        assert_eq!(
            refused(|it| it.stopping = true, Objection::Stopping),
            [SameMaster, StepDown, Restore, Switchover]
        );
        assert_eq!(refused(|it| it.copy = None, Objection::Incomplete).len(), 5);
        let empty = |it: &mut Heartbeat| {
            it.copy = it.copy.map(|it| DataCopy { state: crate::CopyState::Empty, ..it })
        };
        assert_eq!(refused(empty, Objection::Incomplete), [Restore, Switchover]);
        let unrecorded = |it: &mut Heartbeat| it.volume = Some(VolumeState::default());
        assert_eq!(refused(unrecorded, Objection::Unrecorded), [Switchover]);
    }

    #[test]
    fn only_a_sound_follower_with_a_copy_of_the_master_takes_over() {
        let mut facts = Facts::example(default_settings());
        facts.join_leader(1);
        let mut choice = |change: fn(&mut Heartbeat)| {
            facts.hear_member(2, change);
            choose(&facts, &SyncReplicas::default(), None, false).ok()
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
