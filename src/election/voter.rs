//! Answering vote requests (ELECTION 4.5).
//!
//! A node votes once per epoch. Unless the old master has survived, it first *freezes* its copy: it
//! stops forwarding clients and detaches its Redis. The copy that it reports with the vote can then
//! no longer grow, so the candidate can tell for certain which copy is best.

use alloc::format;
use alloc::vec::Vec;
use core::cmp::Ordering;
use core::mem;
use core::time::Duration;

use crate::compat::RankingVersion;
use crate::frame::{
    SurvivingMaster, Vote, VoteRefusal, VoteRefusalReason, VoteRequest, VoteRequestWithdrawal,
    VotedFor,
};
use crate::journal_events::{EventKind, Phase};
use crate::ranking::CandidateRank;
use crate::{
    CopyState, DataCopy, Election, Epoch, Leadership, Message, NodeId, NodeRole, RedisOrder,
    ReplicationInfo, Route, Time,
};

/// The sender of a vote request, the request, and when it arrived.
type QueuedVoteRequest = (NodeId, VoteRequest, Time);

/// The vote that binds this node. Until it expires, the node votes for no other candidate and
/// follows no other leader (rule 4.5).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OwnVote {
    pub(crate) epoch: Epoch,
    pub(crate) candidate: NodeId,
    pub(crate) expires_at: Time,
    pub(crate) step: VoteStep,
}

impl OwnVote {
    fn is_for(&self, node: NodeId, epoch: Epoch) -> bool {
        self.candidate == node && self.epoch == epoch
    }
}

/// The steps of giving a vote, in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum VoteStep {
    /// Waiting until all proxy threads have stopped forwarding.
    ClosingRoute,
    /// Waiting until the local Redis is detached.
    Detaching,
    /// With `--sync-replicas`: waiting until the local Redis has stored the epoch (rule 8.3).
    StoringEpoch,
    /// The vote was sent to the candidate.
    Sent,
}

/// Vote requests that have no answer yet, oldest first. A request may wait for several ticks, until
/// this node has probed for a surviving master.
#[derive(Debug, Default)]
pub(crate) struct VoteRequestQueue(Vec<QueuedVoteRequest>);

impl VoteRequestQueue {
    /// Adds a vote request, which replaces an earlier one of the same node.
    pub(crate) fn push(&mut self, from: NodeId, request: VoteRequest, now: Time) {
        self.0.retain(|(node, _, _)| *node != from);
        self.0.push((from, request, now));
    }

    /// Removes a vote request that was withdrawn.
    fn remove(&mut self, from: NodeId, epoch: Epoch) {
        self.0.retain(|(node, request, _)| *node != from || request.epoch != epoch);
    }

    fn take(&mut self) -> Vec<QueuedVoteRequest> {
        mem::take(&mut self.0)
    }

    /// Puts back a vote request that cannot be answered yet.
    fn requeue(&mut self, request: QueuedVoteRequest) {
        self.0.push(request);
    }

    /// When the oldest vote request will have waited for `timeout`.
    pub(crate) fn deadline(&self, timeout: Duration) -> Option<Time> {
        self.0.first().map(|(_, _, at)| *at + timeout)
    }
}

impl Election {
    // --- Deciding on a vote request ---

    /// Answers the waiting vote requests. A request waits for up to half an election timeout while
    /// this node still probes for a surviving master.
    pub(crate) fn handle_vote_requests(&mut self) {
        let now = self.now();
        for (from, request, received_at) in self.vote_requests.take() {
            if now.since(received_at) >= self.settings.vote_timeout() {
                continue;
            }
            let probing = !self.are_probes_done()
                && now.since(received_at) < self.settings.election_timeout / 2;
            if probing && self.leadership().is_none() {
                self.vote_requests.requeue((from, request, received_at));
                continue;
            }
            match self.validate_vote_request(from, &request) {
                Ok(()) => self.start_vote(from, &request),
                Err(reason) => {
                    // A node that has a leader takes no part in the election, so its journal gets
                    // no entry.
                    if self.leadership().is_none() {
                        self.report_vote_answer(
                            self.settings.me,
                            from,
                            request.epoch,
                            Some(reason),
                            None,
                        );
                    }
                    let refusal = VoteRefusal { epoch: request.epoch, reason };
                    self.send(from, Message::VoteRefusal(refusal));
                }
            }
        }
    }

    /// Checks every rule that may forbid a vote for this request (rule 4.5).
    fn validate_vote_request(
        &self,
        from: NodeId,
        request: &VoteRequest,
    ) -> Result<(), VoteRefusalReason> {
        let now = self.now();
        if let Some(leadership) = self.leadership() {
            return Err(VoteRefusalReason::HasLeader(leadership));
        }
        let heard = self.followable_leaders().into_iter().filter(|heard| heard.leader != from);
        if let Some(leadership) = heard.max_by(Leadership::precedence) {
            return Err(VoteRefusalReason::HasLeader(leadership));
        }
        let peer =
            self.peers.heard(from, now).filter(|peer| self.is_epoch_credible(peer, request.epoch));
        let Some(heartbeat) = peer.and_then(|peer| peer.heartbeat.as_ref()) else {
            return Err(VoteRefusalReason::NotReady);
        };
        if let Some(successor) = self.awaited_successor(now).filter(|node| *node != from) {
            return Err(VoteRefusalReason::BetterCandidate(successor));
        }
        // Another node may still have a lease that rests on this node's vote or confirmation (rule
        // 8).
        if self.vote_blocked_until(from).is_some() {
            return Err(VoteRefusalReason::NotReady);
        }
        let keeps_master = request
            .surviving_master
            .is_some_and(|surviving| self.pause_allows_master(&surviving, heartbeat.redis));
        if self.pause_blocks_new_master() && !keeps_master {
            return Err(VoteRefusalReason::NotReady);
        }
        if let Some(vote) = self.role.vote
            && !ablated!(self, vote_twice)
        {
            if vote.candidate == from && vote.epoch == request.epoch {
                return Ok(());
            }
            if vote.candidate != from {
                return Err(VoteRefusalReason::AlreadyVoted(VotedFor {
                    epoch: vote.epoch,
                    candidate: vote.candidate,
                }));
            }
        }
        if request.epoch <= self.epochs.joined && !ablated!(self, vote_twice) {
            let own = self.role.candidacy().is_some_and(|own| own.request.epoch == request.epoch);
            if !own {
                return Err(VoteRefusalReason::StaleEpoch(self.epochs.highest));
            }
        }
        if let Some(surviving) = self.surviving_master()
            && request.surviving_master.is_none_or(|proposed| proposed.epoch < surviving.epoch)
        {
            return Err(VoteRefusalReason::SurvivingMaster(surviving));
        }
        let version = self.ranking_version_of(request);
        if request
            .surviving_master
            .is_some_and(|proposed| self.outranks_surviving_master(&proposed, version))
        {
            return Err(VoteRefusalReason::BetterCandidate(self.settings.me));
        }
        let candidate = CandidateRank {
            node: from,
            sees_surviving_master: request.surviving_master.is_some(),
            cannot_promote: heartbeat.failed_promotion,
            stopping: heartbeat.stopping,
            copy: request.copy,
            priority: heartbeat.priority,
            election_timestamp: request.election_timestamp,
        };
        self.validate_candidate_rank(&candidate, version)
    }

    /// Whether the local copy is better than the copy of the proposed surviving master (rule 4.3).
    fn outranks_surviving_master(
        &self,
        proposed: &SurvivingMaster,
        version: RankingVersion,
    ) -> bool {
        let Some(own) = self.local.copy().filter(|own| own.is_complete()) else {
            return false;
        };
        // A replica cannot be ahead of its master. A higher offset only means that the candidate
        // probed the master earlier.
        if own.info.replid == proposed.master.replid {
            return false;
        }
        let (ranking, master) =
            (self.ranking_with(version), self.copy_of_surviving_master(proposed));
        let comparable = ranking.same_lineage(&own, &master) || !ablated!(self, no_lineage_guard);
        comparable && ranking.compare(&own, &master) == Ordering::Greater
    }

    /// Refuses the vote if this node ranks higher and could lead itself. A starting node compares
    /// only the data. `version` comes from the vote request, so that voter and candidate rank
    /// copies in the same way.
    fn validate_candidate_rank(
        &self,
        candidate: &CandidateRank,
        version: RankingVersion,
    ) -> Result<(), VoteRefusalReason> {
        let own = self.own_rank();
        let ranking = self.ranking_with(version);
        let better = match self.role.kind() {
            NodeRole::Candidate => {
                self.compare_ranks(&ranking, &own, candidate) == Ordering::Greater
            }
            _ => match (&own.copy, &candidate.copy) {
                _ if own.cannot_promote
                    || candidate.sees_surviving_master
                    || ablated!(self, ignore_data_in_rank) =>
                {
                    false
                }
                (Some(own), Some(other)) => ranking.compare(own, other) == Ordering::Greater,
                (Some(own), None) => own.has_data(),
                (None, _) => false,
            },
        };
        let can_lead = own.sees_surviving_master
            || own.copy.is_some_and(|copy| copy.is_complete() && !own.cannot_promote);
        let loading =
            own.copy.is_some_and(|copy| copy.state == CopyState::Loading) && !own.cannot_promote;
        let is_empty =
            |copy: Option<DataCopy>| copy.is_none_or(|copy| copy.state == CopyState::Empty);
        let both_empty = is_empty(own.copy)
            && is_empty(candidate.copy)
            && !candidate.sees_surviving_master
            && !own.cannot_promote;
        if better && (can_lead || loading || both_empty) && !self.pause_blocks_own_candidacy() {
            return Err(VoteRefusalReason::BetterCandidate(self.settings.me));
        }
        Ok(())
    }

    // --- Giving the vote ---

    /// Starts to give a vote. Unless the request names a surviving master, the route is closed and
    /// Redis is detached before the vote is sent.
    fn start_vote(&mut self, candidate: NodeId, request: &VoteRequest) {
        if let Some(vote) = self.role.vote.filter(|vote| vote.is_for(candidate, request.epoch)) {
            if vote.step == VoteStep::Sent {
                self.send_vote();
            }
            return;
        }
        self.withdraw_vote_request(Some(candidate));
        let keeps_master = request.surviving_master.is_some();
        self.epochs.join(request.epoch);
        self.sync.set_lost_until(request.epoch);
        let freeze = !keeps_master && !ablated!(self, no_detach_before_vote);
        self.role.vote = Some(OwnVote {
            epoch: request.epoch,
            candidate,
            expires_at: self.now() + self.settings.vote_timeout(),
            step: if freeze { VoteStep::ClosingRoute } else { VoteStep::Sent },
        });
        self.report_phase(Phase::Vote);
        let copies = self.copy_summaries();
        self.report(
            EventKind::VoteGranted { copies },
            request.epoch,
            format!("votes for {candidate}"),
        );
        if freeze {
            self.set_route(Route::Hold);
        } else {
            self.send_vote();
        }
    }

    /// Takes the next step of giving the vote, or ends the vote when it has expired.
    pub(crate) fn advance_vote(&mut self) {
        let now = self.now();
        let Some(vote) = self.role.vote else { return };
        let expired = now >= vote.expires_at && !ablated!(self, no_vote_expiry);
        if expired || self.leadership().is_some() {
            self.role.vote = None;
            // Tell the peers at once that this node's vote no longer binds it, because the election
            // may still be undecided.
            self.heartbeats.send_requested = true;
            return;
        }
        match vote.step {
            VoteStep::ClosingRoute if self.routing.is_applied() => self.detach_for_vote(),
            VoteStep::Detaching if self.orders.pending().is_none() => self.send_vote_if_detached(),
            VoteStep::StoringEpoch => self.send_vote(),
            VoteStep::ClosingRoute | VoteStep::Detaching | VoteStep::Sent => {}
        }
    }

    /// Detaches the local Redis, or sends the vote if that is not needed or not possible.
    /// `reconcile` detaches a loading or hung Redis when it answers again.
    fn detach_for_vote(&mut self) {
        // A copy that is being saved to `--rescue-dir` cannot change, because its writes are
        // paused. So it need not be detached.
        let rescuing = self.orders.pending() == Some(RedisOrder::Rescue);
        let needs_detach = |info: &ReplicationInfo| {
            !info.is_detached() && !info.loading && !info.is_loading_from_sidecar()
        };
        let can_detach = self.local.responsive
            && !rescuing
            && self.local.info().is_some_and(|info| needs_detach(&info));
        if can_detach {
            self.report_phase(Phase::Freeze);
            self.send_local_order(RedisOrder::Detach);
            self.role.set_vote_step(VoteStep::Detaching);
        } else {
            self.send_vote();
        }
    }

    fn send_vote_if_detached(&mut self) {
        let detached = self.local.info().is_some_and(|info| info.is_detached());
        let timeout = self.settings.election_timeout;
        let refused = self.orders.failed_within(RedisOrder::Detach, timeout, self.now());
        if detached || refused || !self.local.responsive {
            self.send_vote();
        } else {
            self.detach_for_vote();
        }
    }

    /// Sends the vote with the local copy, once Redis has stored the epoch if `--sync-replicas`
    /// requires that.
    fn send_vote(&mut self) {
        let Some(vote) = self.role.vote else { return };
        let (epoch, candidate) = (vote.epoch, vote.candidate);
        if !self.has_stored_epoch(epoch) {
            return self.role.set_vote_step(VoteStep::StoringEpoch);
        }
        self.role.set_vote_step(VoteStep::Sent);
        self.record_vote_lease(candidate, epoch);
        let copy = self.local.responsive_copy();
        self.report_vote_answer(self.settings.me, candidate, epoch, None, copy);
        self.send(candidate, Message::Vote(Vote { epoch, copy, term: None }));
    }

    /// Releases the vote if its candidate has withdrawn the request.
    pub(crate) fn record_vote_withdrawal(
        &mut self,
        from: NodeId,
        withdrawal: VoteRequestWithdrawal,
    ) {
        self.vote_requests.remove(from, withdrawal.epoch);
        self.release_vote_lease(from, withdrawal.epoch);
        if self.role.vote.is_some_and(|vote| vote.is_for(from, withdrawal.epoch)) {
            self.role.vote = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::examples::{NODE_1, NODE_2};

    fn vote_request(epoch: u64) -> VoteRequest {
        let election_timestamp = Default::default();
        VoteRequest {
            epoch: Epoch(epoch),
            election_timestamp,
            copy: None,
            surviving_master: None,
            ranks_by_term: false,
            ranking: 0,
            term: None,
        }
    }

    #[test]
    fn a_node_has_one_vote_request_at_a_time() {
        let mut queue = VoteRequestQueue::default();
        queue.push(NODE_1, vote_request(1), Time(1));
        queue.push(NODE_2, vote_request(1), Time(2));
        queue.push(NODE_1, vote_request(2), Time(3));
        queue.remove(NODE_1, Epoch(1));
        let remaining: Vec<_> =
            queue.take().iter().map(|(node, it, _)| (*node, it.epoch)).collect();
        assert_eq!(remaining, [(NODE_2, Epoch(1)), (NODE_1, Epoch(2))]);
        assert!(queue.take().is_empty());
    }

    #[test]
    fn the_oldest_vote_request_waits_longest() {
        let mut queue = VoteRequestQueue::default();
        assert_eq!(queue.deadline(Duration::ZERO), None);
        queue.requeue((NODE_1, vote_request(1), Time(5)));
        queue.push(NODE_2, vote_request(1), Time(9));
        assert_eq!(queue.deadline(Duration::from_micros(2)), Some(Time(7)));
    }
}
