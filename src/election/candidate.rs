//! A node without a leader, from losing the leader to becoming one.
//!
//! 1. **Campaign** (ELECTION 4.2, 4.4): it asks its peers whether they have a leader, and probes
//!    for a surviving master. This raises no epoch and disconnects no client.
//! 2. **Vote request** (rule 4.4): the candidate that ranks first asks all reachable nodes for
//!    votes. `voter` holds their side.
//! 3. **Promotion** (rule 4.6): with all votes, it freezes its own copy, compares it with the
//!    frozen copies of the voters, and promotes its Redis. With a surviving master it leads at
//!    once.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Ordering;
use core::time::Duration;

use crate::compat::RankingVersion;
use crate::frame::{
    TransferLeadership, Vote, VoteRefusal, VoteRefusalReason, VoteRequest, VoteRequestWithdrawal,
    VotedFor,
};
use crate::journal_events::{EventKind, Phase};
use crate::ranking::{CandidateRank, copy_state, new_lineage};
use crate::role::{Role, TransitionReason};
use crate::timers::{LOAD_STALL_TIMEOUT, PROMOTION_RETRY_DELAY};
use crate::{
    Action, Cause, CopyState, DataCopy, Election, Epoch, Incarnation, Leadership, Master, Message,
    NodeId, NodeRole, OrderError, RedisAddr, RedisOrder, RedisRole, RedisState, ReplicationInfo,
    Route, Target, Time, WaitKind, WaitReason, WallTime,
};

/// Limits how many refusals from peers that still have a leader are remembered, to bound memory.
const MAX_VETOES: usize = 256;

/// The state of one campaign. It is dropped when the node has a leader again.
#[derive(Debug)]
pub(crate) struct CandidateState {
    /// When this node lost its leader. The earlier timestamp wins between equal candidates.
    pub(crate) election_timestamp: WallTime,
    pub(crate) started_at: Time,
    /// The number of the campaign's first frame. A peer's heartbeat that confirms this frame counts
    /// as a reply to the campaign.
    first_seq: u64,
    /// The successor that the last leader named in a switchover.
    pub(crate) successor: Option<NodeId>,
    /// The next heartbeat asks the peers for a reply.
    pub(crate) wants_reply: bool,
    /// The first round of probes for a surviving master has ended or timed out (rule 4.3).
    pub(crate) probes_done: bool,
    /// The better candidate that this node waits for, and since when.
    pub(crate) better_candidate: Option<(NodeId, Time)>,
    /// Peers that did not reply in time and are no longer waited for, each with the number of this
    /// node's newest frame at that moment. A peer is readmitted when it confirms a later frame.
    excluded: BTreeMap<NodeId, u64>,
    /// No votes are requested before this time.
    pub(crate) retry_at: Option<Time>,
    vetoes: Vec<Veto>,
    pub(crate) candidacy: Option<Candidacy>,
}

/// Records that `peer` refused its vote because it follows `leader`. This node requests no votes
/// while the peer still follows that leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Veto {
    peer: NodeId,
    leader: NodeId,
    incarnation: Incarnation,
}

/// A vote request of this node, from when it is sent until the node leads or withdraws it.
#[derive(Debug)]
pub(crate) struct Candidacy {
    pub(crate) request: VoteRequest,
    /// The nodes that were asked and are still waited for, or have voted.
    voters: BTreeSet<NodeId>,
    /// The votes so far, each with the voter's frozen copy.
    votes: BTreeMap<NodeId, Option<DataCopy>>,
    /// A refusal, which ends the candidacy in the next tick.
    refusal: Option<(NodeId, VoteRefusalReason)>,
    pub(crate) started_at: Time,
    /// `started_at` on the boot-time clock, from which the first lease counts (rule 8). `None` if
    /// no votes were requested because the leadership was transferred.
    sent_at: Option<Time>,
    step: CandidacyStep,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum CandidacyStep {
    /// Waiting for the votes of all reachable nodes.
    CollectingVotes,
    /// Waiting until all proxy threads have stopped forwarding (4.6a).
    ClosingRoute,
    /// Waiting until the local Redis is detached (4.6b).
    Detaching,
    /// Probing once more for a surviving master (4.6c). Only probes sent at this time or later
    /// count.
    Probing(Time),
    /// Promoting the local Redis. The field is its `INFO` from before the promotion (4.6c).
    Promoting(ReplicationInfo),
    /// The promotion succeeded, and Redis reported this `INFO` afterwards.
    Promoted {
        info: ReplicationInfo,
        was_empty: bool,
    },
    Failed(String),
}

impl Election {
    // --- The campaign ---

    /// Makes this node a candidate. Clients are still forwarded and the local Redis keeps
    /// replicating, because the leader may be back in a moment.
    pub(crate) fn become_candidate(
        &mut self,
        transition: TransitionReason,
        cause: Cause,
        reason: String,
    ) {
        let now = self.now();
        // A leader that steps down has already reported the cause.
        if transition != TransitionReason::SteppedDown {
            self.report(EventKind::LeaderLost { cause }, self.epochs.highest, reason);
        }
        let (first_seq, successor) = (self.heartbeats.next_seq(), self.named_successor());
        let planned = successor.is_some() || transition == TransitionReason::PromotionOrdered;
        self.report_phase(if planned { Phase::Handover } else { Phase::Campaign });
        let candidate = CandidateState::new(self.clock.wall, now, first_seq, successor);
        let role = Role::Candidate(Box::new(candidate));
        self.role.transition(role, transition, now);
        self.event_log.wait_reason = WaitReason::default();
        self.heartbeats.send_requested = true;
    }

    /// Follows a leader if one appears. Otherwise requests votes as soon as the probes and the
    /// peers have answered and no better candidate is known. `gap` is how long this process was
    /// suspended.
    pub(crate) fn tick_candidate(&mut self, gap: Duration) {
        if gap >= self.settings.peer_timeout {
            self.withdraw_vote_request(None);
            return self.restart_after_suspend();
        }
        if gap >= self.settings.election_timeout && self.role.candidacy().is_some() {
            let reason = String::from("this node was suspended while it requested votes");
            self.abandon_candidacy(reason, None);
        }
        self.hold_if_master_replaced();
        if self.try_follow() {
            return;
        }
        let now = self.now();
        self.advance_campaign_probes(now);
        let Some(candidate) = self.role.candidate() else { return };
        if candidate.candidacy.is_some() {
            return self.advance_candidacy();
        }
        let backing_off = candidate.retry_at.is_some_and(|retry| now < retry);
        if self.role.vote.is_some() || backing_off || !candidate.probes_done {
            return;
        }
        // No election starts while a leader is heard, even if this node may not follow it yet, or
        // while a peer insists that it has a leader.
        if !self.followable_leaders().is_empty() || self.is_vetoed(now) {
            return;
        }
        self.readmit_peers();
        if self.awaited_successor(now).is_some() || !self.check_pause_allows_candidacy() {
            return;
        }
        if self.await_peer_replies(now) {
            self.request_votes_or_defer(now);
        }
    }

    /// Stops forwarding if the last master is gone or another Redis answers at its address. That
    /// Redis may be empty or belong to somebody else (rule 2.10).
    fn hold_if_master_replaced(&mut self) {
        let last = self.role.last_leadership.map(|last| last.master);
        let gone = self.watch.current.is_some_and(|watched| {
            watched.gone && last.is_some_and(|last| last.run_id == watched.master.run_id)
        });
        if gone {
            self.set_route(Route::Hold);
        }
    }

    /// Keeps probing for a surviving master, and notes when the first round is complete. No votes
    /// are requested before that (rule 4.3).
    fn advance_campaign_probes(&mut self, now: Time) {
        let Some(candidate) = self.role.candidate() else { return };
        let started_at = candidate.started_at;
        // During a switchover there is no need to look for a master, and the nodes are busy.
        if self.awaited_successor(now).is_none() && self.transfer_vote().is_none() {
            self.probe_for_campaign(started_at);
        }
        let timeout = self.settings.election_timeout;
        let self_probed = self.reachability.probed || !self.local.responsive;
        let ready = (self.campaign_probes_done(started_at) && self_probed)
            || now.since(started_at) >= timeout;
        let late = self.heartbeats.is_silent_for(self.settings.heartbeat_interval, now);
        if let Some(candidate) = self.role.candidate_mut() {
            if ready {
                candidate.probes_done = true;
            }
            // Ask the peers for a reply at the start of the campaign, and again at every heartbeat
            // interval (rule 4.2).
            let unheard = self.heartbeats.seq < candidate.first_seq;
            candidate.wants_reply = self.heartbeats.last_sent.is_none() || late || unheard;
        }
    }

    /// Whether a peer that refused its vote because it had a leader still follows that
    /// leader (rule 4.2).
    fn is_vetoed(&mut self, now: Time) -> bool {
        let Some(candidate) = self.role.candidate_mut() else { return false };
        let peers = &self.peers;
        candidate.is_vetoed(|veto| {
            let heartbeat = peers.heartbeat(veto.peer, now);
            let following = heartbeat
                .filter(|_| peers.is_reachable(veto.peer, now))
                .and_then(|heartbeat| heartbeat.following);
            following.is_some_and(|following| {
                let leadership = following.leadership;
                leadership.leader == veto.leader && leadership.incarnation == veto.incarnation
            })
        })
    }

    /// Lets excluded peers take part again once they have confirmed a later frame.
    fn readmit_peers(&mut self) {
        let now = self.now();
        let acked_seqs: BTreeMap<NodeId, u64> = self
            .peers
            .reachable(now)
            .filter_map(|(node, _, heartbeat)| Some((node, self.peers.acked_seq(heartbeat)?)))
            .collect();
        if let Some(candidate) = self.role.candidate_mut() {
            candidate.readmit(&acked_seqs);
        }
    }

    /// The successor that the last leader named, if this node holds its clients for that
    /// switchover.
    fn named_successor(&self) -> Option<NodeId> {
        let last = self.role.last_leadership?;
        if !self.is_holding_for(&last) {
            return None;
        }
        self.step_downs.ending(last).next_back()?.successor
    }

    /// The node that is taking over in a switchover. For a limited time no other node requests or
    /// receives votes, so that no election disturbs the switchover (rule 6.4). It is the named
    /// successor, or a peer that reports the transfer itself.
    pub(crate) fn awaited_successor(&self, now: Time) -> Option<NodeId> {
        let candidate = self.role.candidate()?;
        if now.since(candidate.started_at) >= self.settings.vote_timeout() {
            return None;
        }
        let announced = self.peers.reachable(now).find(|(node, _, heartbeat)| {
            let votes_for_itself =
                heartbeat.voted_for.is_some_and(|voted_for| voted_for.candidate == *node);
            votes_for_itself && heartbeat.role == NodeRole::Candidate
        });
        let successor = candidate.successor.or(announced.map(|(node, _, _)| node))?;
        if successor == self.settings.me {
            // The news of the step-down may arrive through another node before the transfer itself.
            // A stopping node will ignore the transfer, so it does not wait for it.
            return (self.local.responsive && !self.shutdown.requested).then_some(successor);
        }
        let heartbeat = self.peers.heartbeat(successor, now);
        // A successor that has voted for another node never received the transfer.
        let able = heartbeat.is_some_and(|heartbeat| {
            let voted_for_other =
                heartbeat.voted_for.is_some_and(|voted_for| voted_for.candidate != successor);
            heartbeat.redis_responsive
                && !heartbeat.failed_promotion
                && !heartbeat.stopping
                && !voted_for_other
        });
        able.then_some(successor)
    }

    /// Whether the campaign may continue: every reachable peer has replied, or the election timeout
    /// has passed and the silent peers are excluded (rule 4.4).
    fn await_peer_replies(&mut self, now: Time) -> bool {
        let Some(candidate) = self.role.candidate() else { return false };
        let late = now.since(candidate.started_at) >= self.settings.election_timeout;
        let missing = self.peers.reachable(now).filter(|(node, peer, heartbeat)| {
            // A peer need not reply if its recent heartbeat already shows that it hears no leader.
            let recent =
                peer.heartbeat_at + self.settings.heartbeat_interval * 2 >= candidate.started_at;
            let has_no_leader = heartbeat.is_leaderless()
                || self.leadership_heard_by(peer, heartbeat, now).is_none();
            let answered = self
                .peers
                .acked_seq(heartbeat)
                .is_some_and(|acked_seq| acked_seq >= candidate.first_seq)
                || (recent && has_no_leader);
            !answered && !candidate.is_excluded(*node)
        });
        // A node that was heard for the first time a moment ago may not have heard this one yet.
        let fresh = self.peers.heartbeats(now).filter(|(node, peer, _)| {
            now.since(peer.first_heard_at) < self.settings.peer_timeout
                && !self.peers.is_reachable(*node, now)
        });
        let missing = missing.chain(fresh.filter(|_| !late));
        let missing: Vec<NodeId> = missing.map(|(node, _, _)| node).collect();
        if !missing.is_empty() && !late {
            return false;
        }
        self.exclude_peers(missing);
        true
    }

    /// These peers are neither asked for votes nor waited for until they reply again (rule 4.4).
    fn exclude_peers(&mut self, nodes: Vec<NodeId>) {
        let seq = self.heartbeats.seq;
        if let Some(candidate) = self.role.candidate_mut() {
            nodes.into_iter().for_each(|node| candidate.exclude(node, seq));
        }
    }

    /// Requests votes if this node ranks first. Otherwise waits a limited time for the better
    /// candidate (rule 4.4).
    fn request_votes_or_defer(&mut self, now: Time) {
        let own = self.own_rank();
        if let Some(best) = self.best_candidate_above(&own) {
            return self.defer_to_candidate(best, now);
        }
        if let Some(candidate) = self.role.candidate_mut() {
            candidate.wait_for(None, now);
        }
        match self.require_electable() {
            Ok(()) => self.request_votes(),
            Err(reason) => self.report_wait_reason(reason),
        }
    }

    /// The best candidate that ranks above this node and is not excluded.
    fn best_candidate_above(&self, own: &CandidateRank) -> Option<CandidateRank> {
        let candidate = self.role.candidate()?;
        let ranking = self.ranking();
        let others = self.peer_ranks().filter(|other| !candidate.is_excluded(other.node));
        let above =
            others.filter(|other| self.compare_ranks(&ranking, other, own) == Ordering::Greater);
        above.max_by(|a, b| self.compare_ranks(&ranking, a, b))
    }

    /// Waits for a better candidate to request votes, and excludes it if it does not in time.
    fn defer_to_candidate(&mut self, best: CandidateRank, now: Time) {
        let timeout = self.deferral_timeout(&best, now);
        // While an earlier leader, perhaps this node, may still have a lease, no candidate can win.
        // That time must not count against the better candidate (rule 8).
        let lease_pending =
            self.vote_blocked_until(self.settings.me).is_some() || self.holds_lease();
        let Some(candidate) = self.role.candidate_mut() else { return };
        match candidate.better_candidate {
            // The timeout runs only while neither a lease nor a loading copy delays the better
            // candidate. Otherwise the `_` arm restarts the wait.
            Some((node, since)) if node == best.node && timeout.is_some() && !lease_pending => {
                if timeout.is_some_and(|timeout| now.since(since) >= timeout) {
                    candidate.wait_for(None, now);
                    self.exclude_peers([best.node].into());
                }
            }
            _ => candidate.wait_for(Some(best.node), now),
        }
        if timeout.is_none() {
            let reason = format!("waiting for {}: it has the best copy", best.node);
            self.report_wait_reason(WaitKind::Node.with_text(reason));
        }
    }

    /// How long to wait for a better candidate to request votes. `None` means no limit, while its
    /// Redis makes progress in loading a copy (rule 2.2).
    fn deferral_timeout(&self, best: &CandidateRank, now: Time) -> Option<Duration> {
        let loading = best.copy.is_some_and(|copy| copy.state == CopyState::Loading);
        if loading && self.peers.is_load_progressing(best.node, now, LOAD_STALL_TIMEOUT) {
            return None;
        }
        let heartbeat = self.peers.heartbeat(best.node, now);
        let starting = heartbeat.is_some_and(|heartbeat| heartbeat.role == NodeRole::Starting);
        let has_voted = heartbeat.is_some_and(|heartbeat| heartbeat.voted_for.is_some());
        let timeout = self.settings.election_timeout;
        Some(match (starting, has_voted) {
            (true, _) => self.settings.peer_timeout + timeout,
            // The candidate cannot request votes until its own vote has expired.
            (_, true) => timeout * 3,
            // The candidate may itself have to wait an election timeout for replies.
            _ => timeout * 2,
        })
    }

    /// The number of this campaign's first frame; 0 if this node is no candidate. A peer's
    /// heartbeat that confirms this frame counts as a reply to the campaign.
    pub(crate) fn campaign_first_seq(&self) -> u64 {
        self.role.candidate().map_or(0, |candidate| candidate.first_seq)
    }

    // --- The vote request ---

    /// Checks that this node can lead at all: with a surviving master, with its own complete copy,
    /// or as the first master of an empty hive (rule 2.7).
    fn require_electable(&self) -> Result<(), WaitReason> {
        if self.surviving_master().is_none() {
            self.require_disks(|_| true)?;
        }
        if let Some(reason) = self.quorum_unreachable_reason() {
            return Err(WaitKind::Quorum.with_text(reason));
        }
        if let Some(reason) = self.copies_unreachable_reason() {
            return Err(WaitKind::Copies.with_text(reason));
        }
        if self.vote_blocked_until(self.settings.me).is_some() {
            return Err(WaitKind::LocalNode.with_text("an earlier leader may still have a lease"));
        }
        if self.surviving_master().is_some() {
            return Ok(());
        }
        if self.holds_lease() {
            return Err(
                WaitKind::LocalNode.with_text("the last lease of this node has not ended yet")
            );
        }
        if self.settings.witness {
            return Err(WaitKind::LocalNode.with_text("no node with a copy is reachable"));
        }
        let failed = self.orders.promotion_failed_within(PROMOTION_RETRY_DELAY, self.now());
        if failed {
            return Err(WaitKind::LocalNode
                .with_text("the local Redis could not be promoted in the last attempt"));
        }
        let Some(copy) = self.local.responsive_copy() else {
            return Err(WaitKind::LocalNode
                .with_text("the local Redis does not answer, and no other node can lead"));
        };
        match copy.state {
            CopyState::Complete => Ok(()),
            CopyState::Loading => {
                Err(WaitKind::LocalNode.with_text("the local Redis is loading its copy"))
            }
            CopyState::Empty => self.require_bootstrap_allowed(),
        }
    }

    /// Requests votes for the next epoch from all reachable nodes that are not excluded (rule 4.4).
    fn request_votes(&mut self) {
        let now = self.now();
        let epoch = self.next_epoch(self.settings.me);
        if epoch >= Epoch::MAX {
            return self.report_wait_reason(WaitKind::Epoch.with_text("no epoch is left"));
        }
        let (surviving, ranking) = (self.surviving_master(), self.ranking_version());
        let Some(candidate) = self.role.candidate_mut() else { return };
        let reachable = self.peers.reachable(now).map(|(node, _, _)| node);
        let voters: BTreeSet<NodeId> =
            reachable.filter(|node| !candidate.is_excluded(*node)).collect();
        let (election_timestamp, copy) = (candidate.election_timestamp, self.local.copy());
        let request = VoteRequest {
            epoch,
            election_timestamp,
            copy,
            surviving_master: surviving,
            ranks_by_term: ranking > RankingVersion::ByOffset,
            ranking: ranking as u8,
            term: None,
        };
        let sent_at = self.clock.boot;
        candidate.candidacy = Some(Candidacy::new(request, voters.clone(), now, sent_at));
        self.epochs.join(epoch);
        self.sync.set_lost_until(epoch);
        let description = match surviving {
            Some(surviving) => {
                format!("asks for votes, to lead with the living master {}", surviving.master.addr)
            }
            None => format!(
                "asks {} nodes for votes, to lead with its own copy{}",
                voters.len(),
                self.describe_version_risk(self.settings.me)
            ),
        };
        self.report_phase(Phase::Vote);
        self.report(
            EventKind::VotesRequested { copies: self.copy_summaries() },
            epoch,
            description,
        );
        for node in voters {
            self.send(node, Message::VoteRequest(request));
        }
        self.advance_candidacy();
    }

    pub(crate) fn record_vote(&mut self, from: NodeId, vote: Vote) {
        if let Some(candidacy) = self.role.candidacy_mut()
            && candidacy.request.epoch == vote.epoch
            && candidacy.voters.contains(&from)
        {
            candidacy.votes.insert(from, vote.copy);
            self.report_vote_answer(from, self.settings.me, vote.epoch, None, vote.copy);
        }
    }

    /// Notes a refusal of the current vote request. Any refusal may also reveal a higher epoch.
    pub(crate) fn record_vote_refusal(&mut self, from: NodeId, refusal: VoteRefusal) {
        match refusal.reason {
            VoteRefusalReason::StaleEpoch(epoch) => self.epochs.observe(epoch),
            VoteRefusalReason::HasLeader(leadership) => self.epochs.observe(leadership.epoch),
            VoteRefusalReason::SurvivingMaster(surviving) => self.epochs.observe(surviving.epoch),
            VoteRefusalReason::AlreadyVoted(vote) => self.epochs.observe(vote.epoch),
            VoteRefusalReason::BetterCandidate(_) | VoteRefusalReason::NotReady => {}
        }
        let implausible = match refusal.reason {
            VoteRefusalReason::StaleEpoch(epoch) => !self.epochs.is_plausible(epoch),
            _ => false,
        };
        if let Some(candidate) = self.role.candidate_mut()
            && let Some(candidacy) = candidate.candidacy.as_mut()
            && candidacy.request.epoch == refusal.epoch
            && candidacy.voters.contains(&from)
        {
            if implausible {
                // This voter would refuse every epoch that can be requested, so the election
                // continues without it.
                candidacy.voters.remove(&from);
                candidate.exclude(from, self.heartbeats.seq);
                return;
            }
            candidacy.refusal = Some((from, refusal.reason));
            if let VoteRefusalReason::HasLeader(leadership) = refusal.reason {
                let Leadership { leader, incarnation, .. } = leadership;
                candidate.add_veto(Veto { peer: from, leader, incarnation });
            }
            self.report_vote_answer(
                from,
                self.settings.me,
                refusal.epoch,
                Some(refusal.reason),
                None,
            );
        }
    }

    /// Withdraws the current vote request, if there is one, which releases the voters.
    pub(crate) fn withdraw_vote_request(&mut self, better_candidate: Option<NodeId>) {
        let ended = self.role.candidate_mut().and_then(|candidate| candidate.candidacy.take());
        let Some(candidacy) = ended else { return };
        if candidacy.may_have_fenced() {
            self.actions.push(Action::LiftFence);
        }
        let epoch = candidacy.request.epoch;
        for node in candidacy.voters {
            self.send(
                node,
                Message::VoteRequestWithdrawal(VoteRequestWithdrawal { epoch, better_candidate }),
            );
        }
    }

    /// Withdraws the vote request, reports why, and sets a random delay before the next attempt.
    fn abandon_candidacy(&mut self, reason: String, better_candidate: Option<NodeId>) {
        let epoch = self.epochs.joined;
        self.withdraw_vote_request(better_candidate);
        self.report(EventKind::VoteRequestWithdrawn, epoch, reason);
        self.report_phase(Phase::Campaign);
        // With a quorum, a voter may refuse until an older lease has ended. It should not be asked
        // every few milliseconds meanwhile.
        let backoff = if self.needs_quorum() {
            self.clock.random_backoff() * 3
        } else {
            self.clock.random_backoff()
        };
        let now = self.now();
        if let Some(candidate) = self.role.candidate_mut() {
            candidate.retry_at = Some(now + backoff);
            candidate.wait_for(better_candidate, now);
        }
    }

    fn abandon_refused_candidacy(&mut self, from: NodeId, reason: VoteRefusalReason) {
        let best = match reason {
            VoteRefusalReason::BetterCandidate(node) => Some(node),
            _ => None,
        };
        self.abandon_candidacy(format!("{from} {reason}"), best);
    }

    // --- From the votes to the new master ---

    /// Takes as many steps of the candidacy as are possible now (rule 4.6).
    fn advance_candidacy(&mut self) {
        loop {
            let Some(candidacy) = self.role.candidacy() else { return };
            if let Some((from, reason)) = candidacy.refusal {
                return self.abandon_refused_candidacy(from, reason);
            }
            // The votes expire after this time, and the voters may then elect another node.
            if self.now().since(candidacy.started_at) >= self.settings.vote_timeout() {
                return self.abandon_candidacy(String::from("the election took too long"), None);
            }
            let before = candidacy.step.clone();
            match before.clone() {
                CandidacyStep::CollectingVotes => self.collect_votes(),
                CandidacyStep::ClosingRoute if self.routing.is_applied() => {
                    self.detach_for_promotion()
                }
                CandidacyStep::Detaching if self.orders.pending().is_none() => {
                    self.compare_frozen_copies()
                }
                CandidacyStep::Probing(since) => self.probe_and_promote(since),
                CandidacyStep::Promoted { info, was_empty } => {
                    return self.lead_with_promoted_master(info, was_empty);
                }
                CandidacyStep::Failed(reason) => {
                    self.orders.promotion_failed_at = Some(self.now());
                    return self.abandon_candidacy(reason, None);
                }
                CandidacyStep::ClosingRoute
                | CandidacyStep::Detaching
                | CandidacyStep::Promoting(_) => {}
            }
            if self.role.candidacy().is_none_or(|candidacy| candidacy.step == before) {
                return;
            }
        }
    }

    fn set_candidacy_step(&mut self, step: CandidacyStep) {
        if let Some(candidacy) = self.role.candidacy_mut() {
            candidacy.step = step;
        }
    }

    /// Waits for the votes of all reachable peers, then checks that they are enough to lead. Peers
    /// that do not answer within the election timeout are excluded.
    fn collect_votes(&mut self) {
        let now = self.now();
        let Some(candidacy) = self.role.candidacy() else { return };
        // On busy machines votes may come late. The candidate keeps waiting if it has too few
        // without them.
        let enough = self.is_quorum(candidacy.votes.keys().copied())
            && self.vote_shortage_reason(|_| true).is_none();
        let late = enough && now.since(candidacy.started_at) >= self.settings.election_timeout;
        let Some(candidacy) = self.role.candidacy_mut() else { return };
        let peers = &self.peers;
        let missing: Vec<NodeId> = candidacy
            .voters
            .iter()
            .filter(|node| !candidacy.votes.contains_key(node))
            .copied()
            .collect();
        let (waiting, gone): (Vec<NodeId>, Vec<NodeId>) =
            missing.into_iter().partition(|node| !late && peers.is_reachable(*node, now));
        for node in &gone {
            candidacy.voters.remove(node);
        }
        let skip_waiting = ablated!(self, promote_before_votes);
        if !waiting.is_empty() && !skip_waiting {
            return self.exclude_peers(gone);
        }
        let surviving = candidacy.request.surviving_master;
        let voters: Vec<NodeId> = candidacy.votes.keys().copied().collect();
        self.exclude_peers(gone);
        if !self.is_quorum(voters.into_iter()) {
            let reason = format!("fewer than {} nodes voted for it", self.settings.quorum);
            return self.abandon_candidacy(reason, None);
        }
        // With `--sync-replicas`, this node's own vote counts only after its Redis has stored the
        // epoch (rule 8.3).
        if self.sync.enabled && !self.has_stored_epoch(self.epochs.joined) {
            return;
        }
        if let Some(reason) = self.vote_shortage_reason(|_| true) {
            return self.abandon_candidacy(reason, None);
        }
        match surviving {
            Some(surviving) => {
                let epoch = self.epochs.joined;
                self.lead_with_surviving_master(epoch, surviving.master);
            }
            None => self.close_route_and_fence(),
        }
    }

    /// Stops forwarding clients, and fences an old master that does not answer: it is sent a
    /// command to detach, so that it accepts no writes when it wakes (4.6a). The fence stays while
    /// this node leads. The old master is not told to replicate, because its copy may be the newest
    /// and must not be overwritten before it was compared.
    fn close_route_and_fence(&mut self) {
        self.set_route(Route::Hold);
        self.fence_old_master();
        self.set_candidacy_step(CandidacyStep::ClosingRoute);
    }

    fn fence_old_master(&mut self) {
        let Some(watched) = self.watch.current else { return };
        let now = self.now();
        let addr = watched.master.addr;
        let silent = watched.silent_since.is_some()
            || self.probes.fresh(addr, now).is_some_and(|a| a.state == RedisState::Silent);
        let complete = self.local.copy().is_some_and(|copy| copy.is_complete());
        // A winner without data sets no fence: the old master may have the only copy (rule 2.8).
        if silent && !watched.gone && complete && addr != self.settings.redis {
            self.actions.push(Action::Fence { master: watched.master, to: RedisAddr::DETACHED });
        }
    }

    /// Detaches the local Redis so that its copy cannot change any more, as the voters have done
    /// with theirs (4.6b).
    fn detach_for_promotion(&mut self) {
        let detached = self.local.info().is_some_and(|info| info.is_detached());
        if !detached {
            self.report_phase(Phase::Freeze);
            self.send_local_order(RedisOrder::Detach);
        }
        self.set_candidacy_step(CandidacyStep::Detaching);
        let now = self.now();
        self.probe_all(now);
    }

    /// Withdraws in favour of a voter whose frozen copy is better than the local one (4.6b). Copies
    /// may have grown since the campaign ranked them.
    fn compare_frozen_copies(&mut self) {
        let frozen =
            self.local.copy().filter(|copy| copy.info.is_detached() && self.local.responsive);
        let Some(own) = frozen else {
            return self.set_candidacy_step(CandidacyStep::Failed(String::from(
                "the local Redis cannot be detached",
            )));
        };
        if let Some(best) = self.voter_with_better_copy(&own) {
            let reason = format!("the frozen copy of {best} is better");
            return self.abandon_candidacy(reason, Some(best));
        }
        self.set_candidacy_step(CandidacyStep::Probing(self.now()));
    }

    fn voter_with_better_copy(&self, own: &DataCopy) -> Option<NodeId> {
        let candidacy = self.role.candidacy()?;
        if ablated!(self, no_frozen_copies | ignore_data_in_rank) {
            return None;
        }
        let ranking = self.ranking_with(self.ranking_version_of(&candidacy.request));
        let failed = |node: NodeId| {
            let heartbeat = self.peers.heartbeat(node, self.now());
            heartbeat.is_some_and(|heartbeat| heartbeat.failed_promotion)
        };
        let is_better = |copy: &DataCopy| ranking.compare(copy, own) == Ordering::Greater;
        let is_passed_over = |node: NodeId| {
            failed(node) && candidacy.vote_of(node).flatten().is_some_and(|copy| is_better(&copy))
        };
        // A node that cannot be promoted is passed over, unless it may be the only one with a
        // confirmed write. A copy that is not better still counts, even on such a node: the local
        // copy has its writes.
        let passes_over = self.vote_shortage_reason(|node| !is_passed_over(node)).is_none();
        let copies = candidacy.votes.iter().filter_map(|(node, copy)| Some((*node, (*copy)?)));
        let better = copies
            .filter(|(_, copy)| is_better(copy))
            .filter(|(node, _)| !(passes_over && failed(*node)));
        better.max_by(|(_, a), (_, b)| ranking.compare(a, b)).map(|(node, _)| node)
    }

    /// Promotes the local Redis, unless a last round of probes finds a surviving master, or finds
    /// data while the local Redis is empty (4.6c).
    fn probe_and_promote(&mut self, since: Time) {
        self.probe_all(since);
        // An address that was silent a moment ago is not waited for again. Its answer still counts
        // if it arrives.
        if !self.all_probed_since(since, true) {
            return;
        }
        if let Some(surviving) = self.surviving_master() {
            let reason = format!("the master {} is alive", surviving.master.addr);
            return self.abandon_candidacy(reason, None);
        }
        let Some(copy) = self.local.copy().filter(|copy| copy.info.is_detached()) else {
            return self.set_candidacy_step(CandidacyStep::Failed(String::from(
                "the local Redis is no longer detached",
            )));
        };
        let was_empty = copy.state == CopyState::Empty;
        if was_empty && let Err(reason) = self.require_bootstrap_allowed() {
            return self.abandon_candidacy(reason.text, None);
        }
        if copy.state == CopyState::Loading {
            let reason = String::from("the local Redis began to load");
            return self.abandon_candidacy(reason, None);
        }
        self.set_candidacy_step(CandidacyStep::Promoting(copy.info));
        self.report_phase(Phase::Promote);
        self.prepare_promotion(&copy);
        // Like an empty Redis, one with a stored copy has no backlog yet.
        let was_empty = was_empty || copy.stored.is_some();
        self.send_local_order(RedisOrder::Promote { was_empty });
    }

    /// Checks the result of the promotion: Redis must be the same process, be a master, and
    /// continue the frozen copy (4.6c).
    pub(crate) fn record_promotion(&mut self, result: Result<ReplicationInfo, OrderError>) {
        let Some(candidacy) = self.role.candidacy_mut() else { return };
        let CandidacyStep::Promoting(frozen) = &candidacy.step else { return };
        let empty = copy_state(frozen) == CopyState::Empty;
        candidacy.step = match result {
            Ok(info) => {
                let continues = [info.replid, info.replid2].contains(&frozen.replid)
                    || self.volume.promotion.is_some();
                if info.run_id != frozen.run_id {
                    CandidacyStep::Failed(String::from(
                        "the local Redis restarted before its promotion",
                    ))
                } else if info.role != RedisRole::Master {
                    CandidacyStep::Failed(String::from(
                        "the local Redis is not a master after its promotion",
                    ))
                } else if !continues && !empty {
                    CandidacyStep::Failed(String::from(
                        "the promoted Redis does not continue its copy",
                    ))
                } else {
                    CandidacyStep::Promoted { info, was_empty: empty }
                }
            }
            Err(error) => {
                CandidacyStep::Failed(format!("the local Redis could not be promoted: {error:?}"))
            }
        };
    }

    /// Becomes the leader with the promoted Redis as master (4.6d). An empty Redis starts a
    /// lineage.
    fn lead_with_promoted_master(&mut self, info: ReplicationInfo, was_empty: bool) {
        let epoch = self.epochs.joined;
        let lineage = match was_empty {
            true => new_lineage(info.replid, self.has_silent_address(), self.clock.wall),
            false => self.local.copy().and_then(|copy| copy.lineage).unwrap_or(info.replid),
        };
        let master =
            Master { addr: self.settings.redis, run_id: info.run_id, replid: info.replid, lineage };
        let stored = self.cold_start.win_reason.take();
        self.finish_candidacy(epoch, master, stored.as_deref().unwrap_or("with its own copy"));
    }

    fn lead_with_surviving_master(&mut self, epoch: Epoch, master: Master) {
        let description = if master.addr == self.settings.redis {
            self.local.raise_term(self.term_above_missing_disks());
            "its Redis is already the master"
        } else {
            "as acting leader"
        };
        self.finish_candidacy(epoch, master, description);
        self.resume_master_writes(&master);
    }

    /// Ends a pause of writes that the old leader may have left behind if it died during a
    /// switchover.
    fn resume_master_writes(&mut self, master: &Master) {
        if self.leadership().is_none_or(|leadership| leadership.master.run_id != master.run_id) {
            return;
        }
        if master.addr == self.settings.redis {
            self.orders.writes_paused = true;
            return;
        }
        let (id, order) = (self.orders.next_id(), RedisOrder::ResumeWrites);
        self.actions.push(Action::Redis {
            id,
            target: Target::Watched,
            run_id: master.run_id,
            order,
        });
    }

    fn finish_candidacy(&mut self, epoch: Epoch, master: Master, description: &str) {
        let Some(candidate) = self.role.candidate_mut() else { return };
        let election_timestamp = candidate.election_timestamp;
        let Some(candidacy) = candidate.candidacy.take() else { return };
        // `sent_at` is `None` after a transfer of the leadership. This node has then already
        // inherited the remaining time of the old leader's lease.
        if let Some(sent_at) = candidacy.sent_at {
            self.start_lease_from_votes(sent_at);
        }
        self.become_leader(epoch, master, election_timestamp, description, None);
    }

    // --- Promotion without votes, in a switchover ---

    /// Promotes the local Redis without votes, because the leader has transferred the leadership
    /// and this copy has all its data (rule 6.4).
    pub(crate) fn promote_for_transfer(&mut self, transfer: TransferLeadership) {
        let Some(frozen) = self.local.info() else { return };
        let now = self.now();
        if self.role.candidate().is_none() {
            let reason = format!("ordered to lead by {}", transfer.previous.leader);
            self.become_candidate(TransitionReason::PromotionOrdered, Cause::Planned, reason);
        }
        self.event_log.cause = Some(Cause::Planned);
        self.report_phase(Phase::Promote);
        self.withdraw_vote_request(None);
        self.role.vote = None;
        self.epochs.join(transfer.epoch);
        let election_timestamp = self.clock.wall;
        if let Some(candidate) = self.role.candidate_mut() {
            candidate.candidacy =
                Some(Candidacy::from_transfer(&transfer, frozen, election_timestamp, now));
        }
        self.send_local_order(RedisOrder::Promote { was_empty: false });
    }

    /// The vote for itself that this node reports while it takes over after a transfer. It makes
    /// the peers wait instead of starting an election.
    pub(crate) fn transfer_vote(&self) -> Option<VotedFor> {
        let candidacy = self.role.candidacy().filter(|candidacy| candidacy.sent_at.is_none())?;
        Some(VotedFor { epoch: candidacy.request.epoch, candidate: self.settings.me })
    }
}

impl CandidateState {
    /// A campaign whose first frame will have the number `first_seq`. `successor` is the node that
    /// the last leader named in a switchover.
    fn new(
        election_timestamp: WallTime,
        started_at: Time,
        first_seq: u64,
        successor: Option<NodeId>,
    ) -> CandidateState {
        CandidateState {
            election_timestamp,
            started_at,
            first_seq,
            successor,
            wants_reply: true,
            probes_done: false,
            better_candidate: None,
            excluded: BTreeMap::new(),
            retry_at: None,
            vetoes: Vec::new(),
            candidacy: None,
        }
    }

    /// Starts the wait for this better candidate; `None` ends the wait.
    fn wait_for(&mut self, better: Option<NodeId>, now: Time) {
        self.better_candidate = better.map(|node| (node, now));
    }

    /// Restarts the wait for the better candidate if it is the node that requests votes.
    pub(crate) fn record_vote_request(&mut self, from: NodeId, now: Time) {
        if self.better_candidate.is_some_and(|(node, _)| node == from) {
            self.better_candidate = Some((from, now));
        }
    }

    /// Excludes this peer until it confirms a later frame than `seq` (rule 4.4).
    fn exclude(&mut self, node: NodeId, seq: u64) {
        self.excluded.insert(node, seq);
    }

    fn is_excluded(&self, node: NodeId) -> bool {
        self.excluded.contains_key(&node)
    }

    /// Ends the exclusion of peers that have confirmed a later frame. `acked` has the newest frame
    /// that each peer has confirmed.
    fn readmit(&mut self, acked: &BTreeMap<NodeId, u64>) {
        self.excluded.retain(|node, seq| acked.get(node).is_none_or(|acked| *acked <= *seq));
    }

    fn add_veto(&mut self, veto: Veto) {
        if !self.vetoes.contains(&veto) && self.vetoes.len() < MAX_VETOES {
            self.vetoes.push(veto);
        }
    }

    /// Forgets the refusals for which `is_valid` is false. Returns whether a refusal still blocks a
    /// vote request; those of excluded peers do not.
    fn is_vetoed(&mut self, is_valid: impl Fn(&Veto) -> bool) -> bool {
        self.vetoes.retain(is_valid);
        self.vetoes.iter().any(|veto| !self.excluded.contains_key(&veto.peer))
    }
}

impl Candidacy {
    fn new(
        request: VoteRequest,
        voters: BTreeSet<NodeId>,
        started_at: Time,
        sent_at: Time,
    ) -> Candidacy {
        let step = CandidacyStep::CollectingVotes;
        Candidacy {
            request,
            voters,
            votes: BTreeMap::new(),
            refusal: None,
            started_at,
            sent_at: Some(sent_at),
            step,
        }
    }

    /// A candidacy that starts at the promotion, because a transfer replaces the votes (rule 6).
    fn from_transfer(
        transfer: &TransferLeadership,
        frozen: ReplicationInfo,
        election_timestamp: WallTime,
        started_at: Time,
    ) -> Candidacy {
        let epoch = transfer.epoch;
        let request = VoteRequest {
            epoch,
            election_timestamp,
            copy: None,
            surviving_master: None,
            ranks_by_term: false,
            ranking: 0,
            term: None,
        };
        let step = CandidacyStep::Promoting(frozen);
        let (voters, votes) = (BTreeSet::new(), BTreeMap::new());
        Candidacy { request, voters, votes, refusal: None, started_at, sent_at: None, step }
    }

    /// Whether the candidacy is past collecting votes, so that it may have fenced the old master.
    pub(crate) fn may_have_fenced(&self) -> bool {
        self.step != CandidacyStep::CollectingVotes
    }

    /// The copy that `node` reported with its vote. The outer `None` means that it has not voted.
    pub(crate) fn vote_of(&self, node: NodeId) -> Option<Option<DataCopy>> {
        self.votes.get(&node).copied()
    }

    pub(crate) fn is_promoting(&self) -> bool {
        matches!(self.step, CandidacyStep::Promoting(_))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::examples::{LEADERSHIP, NODE_1, NODE_2};

    fn candidate() -> CandidateState {
        CandidateState::new(WallTime(1), Time(0), 5, None)
    }

    #[test]
    fn an_excluded_node_is_readmitted_by_a_later_reply() {
        let mut candidate = candidate();
        candidate.exclude(NODE_2, 7);
        candidate.readmit(&BTreeMap::from([(NODE_2, 7)]));
        assert!(candidate.is_excluded(NODE_2));
        candidate.readmit(&BTreeMap::from([(NODE_2, 8)]));
        assert!(!candidate.is_excluded(NODE_2));
    }

    #[test]
    fn a_refusal_counts_while_the_peer_has_that_leader() {
        let mut candidate = candidate();
        candidate.add_veto(Veto {
            peer: NODE_2,
            leader: NODE_1,
            incarnation: LEADERSHIP.incarnation,
        });
        assert!(candidate.is_vetoed(|_| true));
        candidate.exclude(NODE_2, 7);
        assert!(!candidate.is_vetoed(|_| true));
        candidate.readmit(&BTreeMap::from([(NODE_2, 8)]));
        assert!(candidate.is_vetoed(|_| true) && !candidate.is_vetoed(|_| false));
        assert!(!candidate.is_vetoed(|_| true), "an invalid veto is forgotten");
    }

    #[test]
    fn a_better_candidate_that_asks_for_votes_gets_more_time() {
        let mut candidate = candidate();
        candidate.wait_for(Some(NODE_2), Time(1));
        candidate.record_vote_request(NODE_1, Time(2));
        assert_eq!(candidate.better_candidate, Some((NODE_2, Time(1))));
        candidate.record_vote_request(NODE_2, Time(3));
        assert_eq!(candidate.better_candidate, Some((NODE_2, Time(3))));
    }
}
