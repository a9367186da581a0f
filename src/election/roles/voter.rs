//! Answering vote requests (ELECTION 4.5).
//!
//! A node votes once per epoch. Unless the old master has survived, it first *freezes* its copy: it
//! stops forwarding clients and detaches its Redis. Unless Redis refuses that, the copy in the vote
//! can no longer grow, so the candidate can tell for certain which copy is best.

use alloc::format;
use alloc::vec::Vec;
use core::mem;

use crate::frame::{
    StepDown, Vote, VoteRefusal, VoteRefusalReason, VoteRequest, VoteRequestWithdrawal, VotedFor,
};
use crate::journal_events::{EventKind, Phase};
use crate::outputs::report::copy_summaries;
use crate::rules::{CountEvent, candidacy, compat, ranking, successor, surviving_master};
use crate::{Election, Epoch, Message, NodeId, RedisOrder, ReplicationInfo, Route, Settings, Time};

/// The sender of a vote request, the request, and when it arrived.
type QueuedVoteRequest = (NodeId, VoteRequest, Time);

/// The vote that binds this node. Until it expires, the node votes for no other candidate and
/// follows no other leader (rule 4.5).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct OwnVote {
    epoch: Epoch,
    candidate: NodeId,
    expires_at: Time,
    step: VoteStep,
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

/// The vote of this node, and the vote requests that have no answer yet.
#[derive(Debug, Default)]
pub(crate) struct Voter {
    vote: Option<OwnVote>,
    /// Oldest first. A request may wait for several ticks, until this node has probed for a surviving
    /// master.
    requests: Vec<QueuedVoteRequest>,
}

impl Voter {
    /// Adds a vote request, which replaces an earlier one of the same node.
    pub(crate) fn queue(&mut self, from: NodeId, request: VoteRequest, now: Time) {
        self.requests.retain(|(node, _, _)| *node != from);
        self.requests.push((from, request, now));
    }

    /// Removes a vote request that was withdrawn, and releases the vote for it.
    fn withdraw(&mut self, from: NodeId, epoch: Epoch) {
        self.requests.retain(|(node, request, _)| *node != from || request.epoch != epoch);
        self.vote.take_if(|vote| vote.is_for(from, epoch));
    }

    pub(crate) fn voted_for(&self) -> Option<VotedFor> {
        self.vote.map(|vote| VotedFor { epoch: vote.epoch, candidate: vote.candidate })
    }

    pub(crate) fn release(&mut self) {
        self.vote = None;
    }

    fn set_step(&mut self, step: VoteStep) {
        if let Some(vote) = &mut self.vote {
            vote.step = step;
        }
    }

    /// When the oldest vote request must be answered, and when the vote stops binding this node.
    pub(crate) fn deadlines(&self, settings: &Settings) -> [Option<Time>; 2] {
        let oldest = self.requests.first().map(|(_, _, at)| *at + settings.election_timeout / 2);
        [oldest, self.vote.map(|vote| vote.expires_at)]
    }
}

impl Election {
    // --- Deciding on a vote request ---

    /// Answers the waiting vote requests. A request waits for up to half an election timeout while
    /// this node still probes for a surviving master.
    pub(crate) fn handle_vote_requests(&mut self) {
        let (now, me) = (self.facts.now(), self.facts.settings.me);
        for (from, request, received_at) in mem::take(&mut self.voter.requests) {
            if now.since(received_at) >= self.facts.settings.vote_timeout() {
                continue;
            }
            let probing = !self.role.are_probes_done(&self.facts)
                && now.since(received_at) < self.facts.settings.election_timeout / 2;
            if probing && self.facts.leadership().is_none() {
                self.voter.requests.push((from, request, received_at));
                continue;
            }
            match self.validate_vote_request(from, &request) {
                Ok(()) => self.start_vote(from, &request),
                Err(reason) => {
                    // A node that has a leader takes no part in the election, so its journal gets
                    // no entry.
                    if self.facts.leadership().is_none() {
                        self.report_vote_answer(me, from, request.epoch, Err(reason));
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
        let facts = &self.facts;
        if let Some(leadership) = facts.leadership().or_else(|| self.best_leader(Some(from))) {
            return Err(VoteRefusalReason::HasLeader(leadership));
        }
        let peer = facts.heard(from).filter(|peer| facts.is_epoch_credible(peer, request.epoch));
        let Some(heartbeat) = peer.and_then(|peer| peer.heartbeat.as_ref()) else {
            return Err(VoteRefusalReason::NotReady);
        };
        if let Some(successor) = self.awaited_successor().filter(|node| *node != from) {
            return Err(VoteRefusalReason::BetterCandidate(successor));
        }
        // Another node may still have a lease that rests on this node's vote or confirmation (rule
        // 8).
        if self.lease.vote_blocked_until(facts, from).is_some() {
            return Err(VoteRefusalReason::NotReady);
        }
        let keeps_master = request
            .surviving_master
            .is_some_and(|surviving| self.pause.allows_master(facts, &surviving, heartbeat.redis));
        if self.pause.blocks_new_master(facts) && !keeps_master {
            return Err(VoteRefusalReason::NotReady);
        }
        if let Some(vote) = self.voter.voted_for()
            && !ablated!(facts, vote_twice)
        {
            if vote.candidate == from && vote.epoch == request.epoch {
                return Ok(());
            }
            if vote.candidate != from {
                return Err(VoteRefusalReason::AlreadyVoted(vote));
            }
        }
        if request.epoch <= facts.epochs.joined() && !ablated!(facts, vote_twice) {
            let own = self.role.candidacy().is_some_and(|own| own.epoch() == request.epoch);
            if !own {
                return Err(VoteRefusalReason::StaleEpoch(facts.epochs.highest()));
            }
        }
        if let Some(surviving) = surviving_master::find(facts, &self.sync)
            && request.surviving_master.is_none_or(|proposed| proposed.epoch < surviving.epoch)
        {
            return Err(VoteRefusalReason::SurvivingMaster(surviving));
        }
        let version = compat::ranking_version_of(facts, request);
        if request
            .surviving_master
            .is_some_and(|proposed| surviving_master::is_outranked(facts, &proposed, version))
        {
            return Err(VoteRefusalReason::BetterCandidate(facts.settings.me));
        }
        let candidate = candidacy::rank_of(facts, &self.sync, from).with_request(request);
        let own = candidacy::rank_of(facts, &self.sync, facts.settings.me);
        if ranking::is_better_than_candidate(facts, &own, &candidate, version)
            && !self.pause.blocks_own_candidacy(facts, &self.sync)
        {
            return Err(VoteRefusalReason::BetterCandidate(facts.settings.me));
        }
        Ok(())
    }

    // --- Giving the vote ---

    /// Starts to give a vote. Unless the request names a surviving master, the route is closed and
    /// Redis is detached before the vote is sent.
    fn start_vote(&mut self, candidate: NodeId, request: &VoteRequest) {
        if let Some(vote) = self.voter.vote.filter(|vote| vote.is_for(candidate, request.epoch)) {
            if vote.step == VoteStep::Sent {
                self.send_vote();
            }
            return;
        }
        self.withdraw_vote_request(Some(candidate));
        let keeps_master = request.surviving_master.is_some();
        self.facts.epochs.join(request.epoch);
        self.sync.record(CountEvent::EpochRequested(request.epoch));
        let freeze = !keeps_master && !ablated!(self.facts, no_detach_before_vote);
        self.voter.vote = Some(OwnVote {
            epoch: request.epoch,
            candidate,
            expires_at: self.facts.now() + self.facts.settings.vote_timeout(),
            step: if freeze { VoteStep::ClosingRoute } else { VoteStep::Sent },
        });
        self.report_phase(Phase::Vote);
        let kind = EventKind::VoteGranted { copies: copy_summaries(&self.facts) };
        self.report(kind, request.epoch, format!("votes for {candidate}"));
        if freeze {
            self.set_route(Route::Hold);
        } else {
            self.send_vote();
        }
    }

    /// Takes the next step of giving the vote, or ends the vote when it has expired.
    pub(crate) fn advance_vote(&mut self) {
        let now = self.facts.now();
        let Some(vote) = self.voter.vote else { return };
        let expired = now >= vote.expires_at && !ablated!(self.facts, no_vote_expiry);
        if expired || self.facts.leadership().is_some() {
            self.voter.vote = None;
            // Tell the peers at once that this node's vote no longer binds it, because the election
            // may still be undecided.
            self.heartbeats.request();
            return;
        }
        match vote.step {
            VoteStep::ClosingRoute if self.routing.is_applied() => self.detach_for_vote(),
            VoteStep::Detaching if self.facts.orders.pending().is_none() => {
                self.send_vote_if_detached()
            }
            VoteStep::StoringEpoch => self.send_vote(),
            VoteStep::ClosingRoute | VoteStep::Detaching | VoteStep::Sent => {}
        }
    }

    /// Detaches the local Redis, or sends the vote if that is not needed or not possible.
    /// `reconcile` detaches a loading or hung Redis when it answers again.
    fn detach_for_vote(&mut self) {
        // A copy that is being saved to `--rescue-dir` cannot change, because its writes are
        // paused. So it need not be detached.
        let rescuing = self.facts.orders.pending() == Some(RedisOrder::Rescue);
        let needs_detach = |info: &ReplicationInfo| {
            let may_change = !info.is_detached() || self.facts.orders.is_attaching();
            may_change && !info.loading && !info.is_loading_from_sidecar()
        };
        if !rescuing && self.facts.local.responsive_info().is_some_and(|info| needs_detach(&info)) {
            self.report_phase(Phase::Freeze);
            self.send_local_order(RedisOrder::Detach);
            self.voter.set_step(VoteStep::Detaching);
        } else {
            self.send_vote();
        }
    }

    fn send_vote_if_detached(&mut self) {
        let detached = self.facts.local.is_detached();
        let timeout = self.facts.settings.election_timeout;
        let refused =
            self.facts.orders.failed_within(RedisOrder::Detach, timeout, self.facts.now());
        if detached || refused || !self.facts.local.is_responsive() {
            self.send_vote();
        } else {
            self.detach_for_vote();
        }
    }

    /// Sends the vote with the local copy, once Redis has stored the epoch if `--sync-replicas`
    /// requires that.
    fn send_vote(&mut self) {
        let Some(vote) = self.voter.vote else { return };
        let (epoch, candidate) = (vote.epoch, vote.candidate);
        if self.sync.awaits_epoch(&self.facts, epoch) {
            return self.voter.set_step(VoteStep::StoringEpoch);
        }
        self.voter.set_step(VoteStep::Sent);
        self.lease.record_vote_lease(&self.facts, candidate, epoch);
        let is_stored = self.sync.has_stored_epoch(&self.facts, epoch);
        let copy = self.facts.local.responsive_copy().filter(|_| is_stored);
        self.report_vote_answer(self.facts.settings.me, candidate, epoch, Ok(copy));
        self.send(candidate, Message::Vote(Vote { epoch, copy, term: None }));
    }

    /// Remembers that a leader has stepped down.
    pub(crate) fn record_step_down(&mut self, step_down: StepDown) {
        // A vote no longer binds this node once its candidate has led and stepped down (rule 4.5).
        let fulfilled = self.voter.voted_for().is_some_and(|vote| {
            vote.candidate == step_down.leader && vote.epoch <= step_down.epoch
        });
        if fulfilled {
            self.voter.release();
        }
        self.facts.step_downs.record(step_down, self.facts.now());
    }

    /// Releases the vote if its candidate has withdrawn the request. A candidate passes over a node
    /// that ranks last if it can, so if it withdrew for this one, the hive needs its copy (rule 2.6).
    pub(crate) fn record_vote_withdrawal(
        &mut self,
        from: NodeId,
        withdrawal: VoteRequestWithdrawal,
    ) {
        self.voter.withdraw(from, withdrawal.epoch);
        self.lease.release_vote_lease(from, withdrawal.epoch);
        if withdrawal.better_candidate == Some(self.facts.settings.me)
            && self.facts.leadership().is_none()
            && successor::promotion_obstacle(&self.facts, &self.sync).is_some()
        {
            self.facts.role.record_needed();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::NodeRole;
    use crate::examples::{NODE_1, NODE_2, default_settings, node_id};
    use crate::roles::role::Role;
    use crate::safety_tests::{copy_at, each_prevents, member};

    fn vote_request(epoch: u64) -> VoteRequest {
        VoteRequest { epoch: Epoch(epoch), ..VoteRequest::default() }
    }

    #[test]
    fn a_node_has_one_vote_request_at_a_time() {
        let mut voter = Voter::default();
        voter.queue(NODE_1, vote_request(1), Time(1));
        voter.queue(NODE_2, vote_request(1), Time(2));
        voter.queue(NODE_1, vote_request(2), Time(3));
        voter.withdraw(NODE_1, Epoch(1));
        let remaining = voter.requests.iter().map(|(node, it, _)| (*node, it.epoch));
        assert!(remaining.eq([(NODE_2, Epoch(1)), (NODE_1, Epoch(2))]));
        let settings = default_settings();
        assert_eq!(
            voter.deadlines(&settings),
            [Some(Time(2) + settings.election_timeout / 2), None]
        );
    }

    /// A node that has lost its leader of epoch 3, and a request of `n3`, which has a better copy.
    fn asked_for_vote(leader: u8) -> (Election, VoteRequest) {
        let mut node = member(3, 1, leader);
        node.facts.advance_to(1000);
        node.lose_leader();
        node.role = Role::Candidate(Default::default());
        (2..=3).for_each(|host| node.hear(host, |_| {}));
        (node, VoteRequest { copy: Some(copy_at(3, 1001)), ..vote_request(5) })
    }

    fn votes((node, request): (Election, VoteRequest)) -> bool {
        node.validate_vote_request(node_id(3), &request).is_ok()
    }

    #[test]
    fn a_node_votes_for_one_candidate_above_its_promise_whose_copy_is_not_worse() {
        each_prevents(
            || asked_for_vote(2),
            votes,
            &[
                |(node, _)| node.facts.epochs.join(Epoch(5)),
                |(node, _)| node.start_vote(node_id(2), &vote_request(4)),
                |(node, _)| node.start_vote(node_id(3), &vote_request(8)),
                |(node, _)| _ = node.facts.join_leader(2),
                |(node, _)| _ = node.pause.start(None, NODE_1),
                |(_, request)| request.copy = Some(copy_at(3, 999)),
                |(node, _)| {
                    let vote = Some(VotedFor { epoch: Epoch(4), candidate: node_id(2) });
                    node.hear(2, |it| (it.role, it.voted_for) = (NodeRole::Candidate, vote));
                },
            ],
        );
        let (node, request) = asked_for_vote(2);
        assert!(
            votes((node.with(|it| it.start_vote(node_id(3), &request)), request)),
            "it is repeated"
        );
        for (own, gives_way) in [(5, true), (6, false)] {
            let node = asked_for_vote(2).0.with(|it| it.stand_with_votes(own, &[]));
            assert_eq!(votes((node, request)), gives_way, "as the candidate for {own}");
        }
    }

    #[test]
    fn a_node_that_sees_a_surviving_master_only_votes_to_keep_it() {
        let (node, request) = asked_for_vote(1);
        let seen = surviving_master::find(&node.facts, &node.sync).unwrap();
        let answer = |surviving_master| {
            node.validate_vote_request(node_id(3), &VoteRequest { surviving_master, ..request })
        };
        let older = crate::frame::SurvivingMaster { epoch: Epoch(2), ..seen };
        let refusal = Err(VoteRefusalReason::SurvivingMaster(seen));
        assert_eq!([Some(seen), Some(older), None].map(answer), [Ok(()), refusal, refusal]);
    }
}
