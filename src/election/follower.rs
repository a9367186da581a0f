//! The follower: when its leader counts as lost (ELECTION 4.1), which leader a node follows (rule
//! 4.7), and how it takes over when its leader transfers the leadership (rules 4.3, 6).

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Ordering;
use core::mem;
use core::time::Duration;

use crate::frame::{Heartbeat, StepDown, TransferLeadership};
use crate::heartbeat::age_ms;
use crate::journal_events::EventKind;
use crate::peers::KnownPeer;
use crate::role::{Role, TransitionReason};
use crate::{
    Action, Cause, Election, Leadership, Master, NodeId, RedisRole, Route, Time, WaitKind,
    WaitReason,
};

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

    /// Becomes a candidate if the leader is lost, and otherwise keeps the route up to date. `gap`
    /// is how long this process was suspended.
    pub(crate) fn tick_follower(&mut self, gap: Duration) {
        let Some(leadership) = self.leadership() else { return };
        if gap >= self.settings.peer_timeout {
            // Another leader may have been elected meanwhile, so nothing is forwarded until a
            // leader is heard again.
            return self.restart_after_suspend();
        }
        if ablated!(self, leave_heard_leader)
            && let Some(other) =
                self.followable_leaders().into_iter().max_by(Leadership::precedence)
            && other.precedence(&leadership) == Ordering::Greater
        {
            return self.follow(other);
        }
        match self.leader_loss_reason(&leadership) {
            Some((cause, reason)) => self.lose_leader(cause, reason),
            None => {
                let newest = self.latest_leadership(&leadership);
                if newest != leadership {
                    self.follow(newest);
                } else {
                    self.open_route(leadership);
                }
                self.probe_if_leader_silent(&leadership);
            }
        }
    }

    /// Probes for the master shortly before a silent leader counts as lost. The campaign then finds
    /// the answers ready, which shortens the failover.
    fn probe_if_leader_silent(&mut self, leadership: &Leadership) {
        let now = self.now();
        let delay = self.settings.early_probe_delay();
        let peer = self.peers.heard(leadership.leader, now);
        if let Some(silence) =
            peer.map(|peer| now.since(peer.heard_at)).filter(|silence| *silence >= delay)
        {
            self.probe_all(now - (silence - delay));
        }
    }

    /// Why this leader counts as lost; `None` if it does not (rule 4.1).
    fn leader_loss_reason(&self, leadership: &Leadership) -> Option<(Cause, String)> {
        let now = self.now();
        let leader = leadership.leader;
        if self.step_downs.has_ended(leadership) {
            return Some((Cause::LeaderSteppedDown, format!("{leader} stepped down")));
        }
        if self.peers.is_stale_incarnation(leader, leadership.incarnation) {
            return Some((Cause::LeaderRestarted, format!("{leader} was restarted or replaced")));
        }
        if let Some(peer) = self.peers.heard(leader, now) {
            return match peer.own_leadership(leader) {
                Some(_) => None,
                None => Some((
                    Cause::LeaderSteppedDown,
                    format!("{leader} reports that it is not the leader"),
                )),
            };
        }
        // The leader is not lost while a peer still hears it, so one broken link causes no
        // election. If this node saw the leader die, only reports that arrived later count.
        let dead_since = self.peers.dead_since(leader);
        let heard_indirectly = self.peers.reachable(now).any(|(_, peer, heartbeat)| {
            dead_since.is_none_or(|dead_since| peer.heartbeat_at > dead_since)
                && self
                    .leadership_heard_by(peer, heartbeat, now)
                    .is_some_and(|other| other.leader == leader && other.epoch >= leadership.epoch)
        });
        (!heard_indirectly).then(|| (Cause::LeaderSilent, format!("{leader} is silent or gone")))
    }

    /// The leadership a peer follows, if it heard its leader directly within the peer timeout.
    pub(crate) fn leadership_heard_by(
        &self,
        peer: &KnownPeer,
        heartbeat: &Heartbeat,
        now: Time,
    ) -> Option<Leadership> {
        let following = heartbeat.following?;
        let age = u64::from(following.heard_ago_ms?) + u64::from(age_ms(now, peer.heartbeat_at));
        let fresh = Duration::from_millis(age) < self.settings.peer_timeout;
        (fresh && following.leadership.leader != self.settings.me).then_some(following.leadership)
    }

    /// The newest known state of this leadership. The leader may have continued in a later
    /// epoch (rule 5), or its master may have a new replication id.
    fn latest_leadership(&self, leadership: &Leadership) -> Leadership {
        let now = self.now();
        let leader = leadership.leader;
        if let Some(peer) = self.peers.heard(leader, now) {
            return peer.own_leadership(leader).unwrap_or(*leadership);
        }
        let indirect = self.peers.reachable(now).filter_map(|(_, peer, heartbeat)| {
            self.leadership_heard_by(peer, heartbeat, now).filter(|other| {
                other.leader == leader && other.incarnation == leadership.incarnation
            })
        });
        indirect.chain([*leadership]).max_by_key(|other| other.epoch).unwrap_or(*leadership)
    }

    /// Becomes a candidate, and refreshes DNS, because the lost leader may have been replaced by a
    /// new pod.
    fn lose_leader(&mut self, cause: Cause, reason: String) {
        self.actions.push(Action::Resolve);
        self.become_candidate(TransitionReason::LeaderLost, cause, reason);
    }

    // --- Finding a leader ---

    /// Follows the best leader that is heard, unless a vote or the local copy forbids it (rule
    /// 4.7). Returns whether this node follows now.
    pub(crate) fn try_follow(&mut self) -> bool {
        let best = self.followable_leaders().into_iter().max_by(Leadership::precedence);
        let Some(leadership) = best else { return false };
        if let Some(vote) = self.role.vote
            && (vote.candidate != leadership.leader || vote.epoch > leadership.epoch)
        {
            return false;
        }
        match self.follow_obstacle(&leadership) {
            Some(FollowObstacle::ProtectedLineage) => {
                let reason = format!(
                    "the local copy has another history and more data than the copy of {leader}: \
                     not following it",
                    leader = leadership.leader
                );
                self.report_wait_reason(WaitKind::LineageConflict.with_text(reason));
                return false;
            }
            Some(FollowObstacle::BetterLocalCopy) if !self.has_waited_for_step_down() => {
                return false;
            }
            Some(FollowObstacle::BetterLocalCopy) | None => {}
        }
        self.follow(leadership);
        true
    }

    /// The leaders that a node without a leader may follow. Each is heard directly, or by a peer
    /// that has replied to this node's campaign.
    pub(crate) fn followable_leaders(&self) -> Vec<Leadership> {
        let now = self.now();
        let me = self.settings.me;
        // After a suspension, frames that waited in the socket may name a leader that no longer
        // exists.
        let direct = self.peers.all_heard(now).filter(|(_, peer)| self.is_heard_since_wake(peer));
        let direct = direct.filter(|(node, _)| {
            !ablated!(self, no_one_way_deference) || self.peers.is_reachable(*node, now)
        });
        let direct = direct.filter_map(|(node, peer)| {
            peer.own_leadership(node)
                .filter(|leadership| self.is_epoch_credible(peer, leadership.epoch))
        });
        let first_seq = self.campaign_first_seq();
        let indirect = self.peers.reachable(now).filter_map(|(_, peer, heartbeat)| {
            let fresh =
                self.peers.acked_seq(heartbeat).is_some_and(|acked_seq| acked_seq >= first_seq)
                    && self.is_heard_since_wake(peer);
            let leadership = self.leadership_heard_by(peer, heartbeat, now).filter(|_| fresh)?;
            if !self.is_epoch_credible(peer, leadership.epoch) {
                return None;
            }
            // If this node hears the leader itself, the leader's own heartbeat counts, not the
            // peer's report.
            self.peers.heard(leadership.leader, now).is_none().then_some(leadership)
        });
        let possible = direct.chain(indirect).filter(|leadership| {
            leadership.leader != me
                && !self.step_downs.has_ended(leadership)
                && !self.peers.is_stale_incarnation(leadership.leader, leadership.incarnation)
        });
        possible.collect()
    }

    /// Whether following this leader could overwrite a better local copy (rules 4.7, 2.8).
    fn follow_obstacle(&self, leadership: &Leadership) -> Option<FollowObstacle> {
        let own = self.local.copy().filter(|copy| copy.is_complete())?;
        let Master { addr, run_id, .. } = leadership.master;
        let compared = own.info.link_up || self.local.replaceable_by == Some(run_id);
        if self.local.is_replica_of(addr) && compared {
            return None;
        }
        if own.info.run_id == run_id || self.step_downs.preferred_master == Some(run_id) {
            return None;
        }
        let Some(master) = self.copy_of_master(&leadership.master) else {
            // The master's copy has not been read yet. Until then, assume that the local copy is
            // better.
            let same_lineage = own.lineage == Some(leadership.master.lineage);
            let protected = !same_lineage && !ablated!(self, no_lineage_guard);
            return Some(if protected {
                FollowObstacle::ProtectedLineage
            } else {
                FollowObstacle::BetterLocalCopy
            });
        };
        let ranking = self.ranking();
        // Copies of different lineages are compared by size. The local copy may lose that
        // comparison only if its size was read after the leader was lost, because it may have grown
        // since an earlier reading.
        let freshly_read = self
            .local
            .read_at()
            .is_some_and(|freshly_read| freshly_read >= self.role.leader_lost_at);
        let better = ranking.compare(&own, &master) == Ordering::Greater;
        let protected = !ranking.same_lineage(&own, &master) && (better || !freshly_read);
        if protected && !ablated!(self, no_lineage_guard) {
            return Some(FollowObstacle::ProtectedLineage);
        }
        better.then_some(FollowObstacle::BetterLocalCopy)
    }

    /// Whether a candidate with a better copy has waited long enough for the leader to step
    /// down (rule 4.7).
    fn has_waited_for_step_down(&self) -> bool {
        let (now, limit) = (self.now(), self.settings.vote_timeout());
        self.role.candidate().is_some_and(|candidate| now.since(candidate.started_at) >= limit)
    }

    /// Becomes a follower of this leadership, and routes clients to its master.
    fn follow(&mut self, leadership: Leadership) {
        let before = self.role.last_leadership;
        self.reset_lost_until_for_leader(leadership.leader, leadership.epoch);
        self.epochs.join(leadership.epoch);
        self.withdraw_vote_request(None);
        let is_new = before.is_none_or(|before| {
            before.leader != leadership.leader || before.master.run_id != leadership.master.run_id
        });
        if is_new || !self.role.is_follower() {
            let reason = format!(
                "following {leader} with master {master}",
                leader = leadership.leader,
                master = leadership.master.addr
            );
            self.report_new_leader(EventKind::FollowedLeader, leadership, None, reason);
        }
        let other = before.is_some_and(|previous| {
            (previous.leader, previous.epoch) != (leadership.leader, leadership.epoch)
        });
        if other && self.is_lease_expired() {
            // A reply that was stopped by the expired lease must not be delivered under the next
            // lease, even if the master is the same.
            self.set_route(Route::Hold);
        }
        self.role.transition(
            Role::Following(leadership),
            TransitionReason::LeaderHeard,
            self.now(),
        );
        self.event_log.wait_reason = WaitReason::default();
        self.open_route(leadership);
    }

    // --- Taking over the leadership ---

    /// Takes over the leadership if the last leader has transferred it, in an epoch above all known
    /// ones (rules 4.3, 6).
    pub(crate) fn handle_transfers(&mut self) {
        for (from, transfer, acked_seq) in mem::take(&mut self.inbox.transfers) {
            if self.is_transfer_valid(from, &transfer) {
                self.accept_transfer(from, transfer, acked_seq);
            }
        }
    }

    fn is_transfer_valid(&self, from: NodeId, transfer: &TransferLeadership) -> bool {
        let followed = self.role.last_leadership.is_some_and(|last| {
            last.leader == from
                && last.epoch == transfer.previous.epoch
                && transfer.previous.leader == from
        });
        let is_leader = self.role.is_leader();
        // The heartbeat that the sender sends after the transfer may have been read first. It names
        // this node as successor, and has already raised the highest known epoch to the transfer's.
        let named_successor = self.step_downs.all().any(|step_down| {
            step_down.leader == from
                && step_down.epoch == transfer.previous.epoch
                && step_down.incarnation == transfer.previous.incarnation
                && step_down.successor == Some(self.settings.me)
        });
        // With `--sync-replicas`, all members learn the new epoch before the transfer.
        let known = named_successor || self.sync.enabled;
        let is_above_highest = transfer.epoch > self.epochs.highest
            || (known && transfer.epoch == self.epochs.highest);
        let epoch_valid = is_above_highest && transfer.epoch > self.epochs.joined;
        followed && !is_leader && (epoch_valid || ablated!(self, no_transfer_epoch_check))
    }

    fn accept_transfer(
        &mut self,
        from: NodeId,
        transfer: TransferLeadership,
        acked_seq: Option<u64>,
    ) {
        // A Redis that loads a restore or an import may have lost its copy since the leader read it.
        let own = self.local.info().filter(|_| self.restore.is_none());
        let own = own.filter(|own| own.run_id == transfer.master.run_id);
        let Some(own) =
            own.filter(|_| transfer.master.addr == self.settings.redis && !self.shutdown.requested)
        else {
            return;
        };
        // If the master stays the same (rule 4.3), it must still be a master. A demoted Redis must
        // not be promoted here, because its copy was not compared with the others.
        let same_master = transfer.master.run_id == transfer.previous.master.run_id;
        if same_master && own.role != RedisRole::Master {
            return;
        }
        self.start_lease_from_transfer(&transfer, acked_seq);
        // The transfer implies that its sender has stepped down, even if its last heartbeat says
        // that it leads.
        let step_down = StepDown {
            epoch: transfer.previous.epoch,
            leader: from,
            incarnation: transfer.previous.incarnation,
            successor: Some(self.settings.me),
        };
        let now = self.now();
        self.record_step_down(step_down, now);
        if own.role == RedisRole::Replica {
            return self.promote_for_transfer(transfer);
        }
        self.withdraw_vote_request(None);
        let election_timestamp = self.clock.wall;
        self.become_leader(
            transfer.epoch,
            transfer.master,
            election_timestamp,
            "ordered by",
            Some(from),
        );
    }
}
