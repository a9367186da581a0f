//! The follower: when its leader counts as lost (ELECTION 4.1), which leader a node follows (rule
//! 4.7), and how it takes over when its leader transfers the leadership (rules 4.3, 6).

use alloc::format;
use alloc::string::String;
use core::cmp::Ordering;

use crate::facts::Facts;
use crate::frame::{StepDown, TransferLeadership};
use crate::roles::role::TransitionReason;
use crate::roles::role_change::RoleChange;
use crate::rules::{SyncReplicas, ranking};
use crate::{Action, Cause, Election, Leadership, Master, NodeId, RedisRole, WaitKind};

/// Why a node does not follow a leader at once.
enum FollowObstacle {
    /// The local copy ranks above the master's. The node waits a while for the leader to step
    /// down (rule 4.8).
    BetterLocalCopy,
    /// The local copy is of another lineage and may be better. Following would destroy it, so the
    /// node does not follow (rule 2.8).
    ProtectedLineage,
}

impl Election {
    // --- Losing the leader ---

    /// Becomes a candidate if the leader is lost, and otherwise keeps the route up to date.
    pub(crate) fn tick_follower(&mut self) -> Option<RoleChange> {
        let leadership = self.facts.leadership()?;
        if ablated!(self.facts, leave_heard_leader)
            && let Some(other) = self.best_leader(None)
            && other.precedence(&leadership) == Ordering::Greater
        {
            return Some(RoleChange::Follow(other));
        }
        if let Some((cause, reason)) = leader_loss_reason(&self.facts, &leadership) {
            // A new pod may have replaced the lost leader.
            self.actions.push(Action::Resolve);
            return Some(RoleChange::Campaign(TransitionReason::LeaderLost, cause, reason));
        }
        let newest = latest_leadership(&self.facts, &leadership);
        if newest != leadership {
            return Some(RoleChange::Follow(newest));
        }
        self.open_route(leadership);
        None
    }

    /// Probes for the master shortly before a silent leader counts as lost. The campaign then finds
    /// the answers ready, which shortens the failover.
    pub(crate) fn probe_if_leader_silent(&mut self) {
        let now = self.facts.now();
        let delay = self.facts.settings.early_probe_delay();
        let peer = self.facts.leadership().and_then(|it| self.facts.heard(it.leader));
        if let Some(silence) =
            peer.map(|peer| now.since(peer.heard_at)).filter(|silence| *silence >= delay)
        {
            self.probe_all(now - (silence - delay));
        }
    }

    // --- Finding a leader ---

    /// The best leader that is heard, unless a vote or the local copy forbids following it (rule
    /// 4.7).
    pub(crate) fn leader_to_follow(&mut self) -> Option<Leadership> {
        let leadership = self.best_leader(None)?;
        if let Some(vote) = self.voter.voted_for()
            && (vote.candidate != leadership.leader || vote.epoch > leadership.epoch)
        {
            return None;
        }
        match follow_obstacle(&self.facts, &leadership) {
            Some(FollowObstacle::ProtectedLineage) => {
                let reason = format!(
                    "the local Redis has another history and more data than the Redis of {leader}",
                    leader = leadership.leader
                );
                self.report_wait_reason(WaitKind::LineageConflict.with_text(reason));
                None
            }
            Some(FollowObstacle::BetterLocalCopy) if !has_waited_for_step_down(&self.facts) => None,
            Some(FollowObstacle::BetterLocalCopy) | None => Some(leadership),
        }
    }

    /// The best leader other than `except` that a node without a leader may follow. It is heard
    /// directly, or by a peer that has replied to this node's campaign.
    pub(crate) fn best_leader(&self, except: Option<NodeId>) -> Option<Leadership> {
        let (facts, now, me) = (&self.facts, self.facts.now(), self.facts.settings.me);
        // After a suspension, frames that waited in the socket may name a leader that no longer
        // exists.
        let direct = facts.peers.all_heard(now).filter(|(_, peer)| facts.is_heard_since_wake(peer));
        let direct = direct.filter(|(node, _)| {
            !ablated!(facts, no_one_way_deference) || facts.is_reachable(*node)
        });
        let direct = direct.filter_map(|(node, peer)| {
            peer.own_leadership(node)
                .filter(|leadership| facts.is_epoch_credible(peer, leadership.epoch))
        });
        let first_seq = self.role.campaign_first_seq();
        let indirect = facts.reachable().filter_map(|(_, peer, heartbeat)| {
            let fresh = facts.peers.acked_seq(heartbeat) >= Some(first_seq)
                && facts.is_heard_since_wake(peer);
            let leadership = facts.leadership_heard_by(peer, heartbeat).filter(|_| fresh)?;
            if !facts.is_epoch_credible(peer, leadership.epoch) {
                return None;
            }
            // If this node hears the leader itself, the leader's own heartbeat counts, not the
            // peer's report.
            facts.heard(leadership.leader).is_none().then_some(leadership)
        });
        let others =
            direct.chain(indirect).filter(|it| it.leader != me && Some(it.leader) != except);
        others.filter(|it| !facts.has_ended(it)).max_by(Leadership::precedence)
    }

    // --- Taking over the leadership ---

    /// Takes over the leadership if the last leader has transferred it, in an epoch above all known
    /// ones (rules 4.3, 6).
    pub(crate) fn accept_transfer(
        &mut self,
        from: NodeId,
        transfer: TransferLeadership,
        acked_seq: Option<u64>,
    ) -> Option<RoleChange> {
        if !is_transfer_valid(&self.facts, &self.sync, from, &transfer) {
            return None;
        }
        // Since the leader read this Redis, it may have begun or abandoned a restore or an import.
        let has_other_data = self.facts.is_restoring() || self.facts.local.is_abandoned();
        let own = self.facts.local.info().filter(|_| !has_other_data);
        let is_local = transfer.master.addr == self.facts.settings.redis;
        let own = own.filter(|own| is_local && own.run_id == transfer.master.run_id);
        let own = own.filter(|_| !self.facts.role.is_stopping())?;
        // If the master stays the same (rule 4.3), it must still be a master. A demoted Redis must
        // not be promoted here, because its copy was not compared with the others.
        let same_master = transfer.master.run_id == transfer.previous.master.run_id;
        if same_master && own.role != RedisRole::Master {
            return None;
        }
        self.lease.start_from_transfer(&self.facts, &transfer, acked_seq);
        Some(RoleChange::TakeOver(transfer))
    }
}

/// Why this leader counts as lost; `None` if it does not (rule 4.1).
fn leader_loss_reason(facts: &Facts, leadership: &Leadership) -> Option<(Cause, String)> {
    let leader = leadership.leader;
    if facts.step_downs.has_ended(leadership) {
        return Some((Cause::LeaderSteppedDown, format!("{leader} stepped down")));
    }
    if facts.peers.is_stale_incarnation(leader, leadership.incarnation, facts.now()) {
        return Some((Cause::LeaderRestarted, format!("{leader} was restarted or replaced")));
    }
    if let Some(peer) = facts.heard(leader) {
        let reason = || format!("{leader} reports that it is not the leader");
        return peer.own_leadership(leader).is_none().then(|| (Cause::LeaderSteppedDown, reason()));
    }
    // The leader is not lost while a peer still hears it, so one broken link causes no
    // election. If this node saw the leader die, only reports that arrived later count.
    let dead_since = facts.peers.dead_since(leader);
    let heard_indirectly = facts.reachable().any(|(_, peer, heartbeat)| {
        dead_since.is_none_or(|dead_since| peer.heartbeat_at > dead_since)
            && facts.leadership_heard_by(peer, heartbeat).is_some_and(|other| {
                other.holder() == leadership.holder() && other.epoch >= leadership.epoch
            })
    });
    (!heard_indirectly).then(|| (Cause::LeaderSilent, format!("{leader} is silent or gone")))
}

/// The newest known state of this leadership. The leader may have continued in a later
/// epoch (rule 5), or its master may have a new replication id.
fn latest_leadership(facts: &Facts, leadership: &Leadership) -> Leadership {
    let leader = leadership.leader;
    if let Some(peer) = facts.heard(leader) {
        return peer.own_leadership(leader).unwrap_or(*leadership);
    }
    let indirect = facts.reachable().filter_map(|(_, peer, heartbeat)| {
        facts
            .leadership_heard_by(peer, heartbeat)
            .filter(|other| other.holder() == leadership.holder())
    });
    indirect.chain([*leadership]).max_by_key(|other| other.epoch).unwrap_or(*leadership)
}

/// Whether following this leader could overwrite a better local copy (rules 4.7, 2.8).
fn follow_obstacle(facts: &Facts, leadership: &Leadership) -> Option<FollowObstacle> {
    let own = facts.local.complete_copy()?;
    let Master { addr, run_id, .. } = leadership.master;
    let compared =
        own.info.link_up || facts.local.approved_stream() == Some(leadership.master.replid);
    if facts.local.is_replica_of(addr) && compared {
        return None;
    }
    if own.info.run_id == run_id || facts.step_downs.is_preferred(run_id) {
        return None;
    }
    let Some(master) = facts.copy_of_master(&leadership.master) else {
        // The master's copy has not been read yet. Until then, assume that the local copy is
        // better.
        let same_lineage = own.lineage == Some(leadership.master.lineage);
        let protected = !same_lineage && !ablated!(facts, no_lineage_guard);
        return Some(if protected {
            FollowObstacle::ProtectedLineage
        } else {
            FollowObstacle::BetterLocalCopy
        });
    };
    let ranking = ranking::order(facts);
    // Copies of different lineages are compared by size. The local copy may lose that
    // comparison only if its size was read after the leader was lost, because it may have grown
    // since an earlier reading.
    let freshly_read = facts.local.read_at() >= Some(facts.role.leader_lost_at());
    let better = ranking.compare(&own, &master) == Ordering::Greater;
    let protected = !ranking.same_lineage(&own, &master) && (better || !freshly_read);
    if protected && !ablated!(facts, no_lineage_guard) {
        return Some(FollowObstacle::ProtectedLineage);
    }
    better.then_some(FollowObstacle::BetterLocalCopy)
}

/// Whether a candidate with a better copy has waited long enough for the leader to step
/// down (rule 4.7).
fn has_waited_for_step_down(facts: &Facts) -> bool {
    let (now, limit) = (facts.now(), facts.settings.vote_timeout());
    facts.role.candidate_since().is_some_and(|since| now.since(since) >= limit)
}

fn is_transfer_valid(
    facts: &Facts,
    sync: &SyncReplicas,
    from: NodeId,
    transfer: &TransferLeadership,
) -> bool {
    let followed = facts.role.last_leadership().is_some_and(|last| {
        last.leader == from
            && last.epoch == transfer.previous.epoch
            && transfer.previous.leader == from
    });
    let is_leader = facts.role.is_leader();
    // The heartbeat that the sender sends after the transfer may have been read first. It names
    // this node as successor, and has already raised the highest known epoch to the transfer's.
    let for_me = StepDown::of(&transfer.previous, Some(facts.settings.me));
    let named_successor = facts.step_downs.all().any(|step_down| *step_down == for_me);
    // With `--sync-replicas`, all members learn the new epoch before the transfer.
    let known = named_successor || sync.is_enabled();
    let is_above_highest = transfer.epoch > facts.epochs.highest()
        || (known && transfer.epoch == facts.epochs.highest());
    let epoch_valid = is_above_highest && transfer.epoch > facts.epochs.joined();
    followed && !is_leader && (epoch_valid || ablated!(facts, no_transfer_epoch_check))
}
