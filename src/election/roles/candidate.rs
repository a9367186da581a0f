//! A node without a leader, from losing the leader to becoming one.
//!
//! 1. **Campaign** (ELECTION 4.2, 4.4): it asks its peers whether they have a leader, and probes
//!    for a surviving master. This raises no epoch and disconnects no client.
//! 2. **Vote request** (rule 4.4): the candidate that ranks first asks all reachable nodes for
//!    votes. `voter` holds their side.
//! 3. **Promotion** (rule 4.6): with the votes, it freezes its own copy, compares it with the
//!    frozen copies of the voters, and promotes its Redis. With a surviving master it leads at
//!    once.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Ordering;
use core::time::Duration;

use crate::facts::Facts;
use crate::frame::{
    Vote, VoteRefusal, VoteRefusalReason, VoteRequest, VoteRequestWithdrawal, VotedFor,
};
use crate::journal_events::{EventKind, Phase};
use crate::outputs::report::{copy_summaries, describe_version_risk};
use crate::roles::role::Role;
use crate::roles::role_change::RoleChange;
use crate::roles::startup::is_local_redis_known;
use crate::rules::compat::RankingVersion;
use crate::rules::{
    CandidateRank, CountEvent, Objection, Succession, bootstrap, candidacy, cold_start, compat,
    quorum, ranking, successor, surviving_master,
};
use crate::timers::LOAD_STALL_TIMEOUT;
use crate::{
    Action, CopyState, DataCopy, Election, Epoch, Incarnation, LineageId, Master, Message, NodeId,
    NodeRole, OrderError, RedisAddr, RedisOrder, RedisRole, RedisState, ReplicationInfo, Route,
    Time, WaitKind, copy_state,
};

/// Limits how many refusals from peers that still have a leader are remembered, to bound memory.
const MAX_VETOES: usize = 256;

/// The state of one campaign. It is dropped when the node has a leader again.
#[derive(Debug, Default)]
pub(crate) struct CandidateState {
    /// The number of the campaign's first frame. A peer's heartbeat that confirms this frame counts
    /// as a reply to the campaign.
    first_seq: u64,
    successor: Option<NodeId>,
    wants_reply: bool,
    /// The first round of probes for a surviving master has ended or timed out (rule 4.3).
    probes_done: bool,
    /// The better candidate that this node waits for, and since when.
    better_candidate: Option<(NodeId, Time)>,
    /// Peers that did not reply in time and are no longer waited for, each with the number of this
    /// node's newest frame at that moment. A peer is readmitted when it confirms a later frame.
    excluded: BTreeMap<NodeId, u64>,
    /// No votes are requested before this time.
    retry_at: Option<Time>,
    vetoes: Vec<Veto>,
    candidacy: Option<Candidacy>,
}

/// Records that `peer` refused its vote because it follows `leader`. This node requests no votes
/// while the peer still follows that leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Veto {
    peer: NodeId,
    leader: (NodeId, Incarnation),
}

/// A vote request of this node, from when it is sent until the node leads or withdraws it.
#[derive(Debug)]
pub(crate) struct Candidacy {
    request: VoteRequest,
    /// The nodes that were asked and are still waited for, or have voted.
    voters: BTreeSet<NodeId>,
    /// The votes so far, each with the voter's frozen copy.
    votes: BTreeMap<NodeId, Option<DataCopy>>,
    /// A refusal, which ends the candidacy in the next tick.
    refusal: Option<(NodeId, VoteRefusalReason)>,
    started_at: Time,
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
    /// It has the votes to lead with this surviving master.
    KeepsMaster(Master),
    Failed(String),
}

impl Election {
    // --- The campaign ---

    /// Follows a leader if one appears. Otherwise requests votes as soon as the probes and the
    /// peers have answered and no better candidate is known. `gap` is how long this process was
    /// suspended.
    pub(crate) fn tick_candidate(&mut self, gap: Duration) -> Option<RoleChange> {
        if gap >= self.facts.settings.election_timeout && self.role.candidacy().is_some() {
            let reason = String::from("this node was suspended while it requested votes");
            self.abandon_candidacy(reason, None);
        }
        self.hold_if_master_lost();
        if let Some(leadership) = self.leader_to_follow() {
            return Some(RoleChange::Follow(leadership));
        }
        self.advance_campaign();
        self.finish_candidacy()
    }

    fn advance_campaign(&mut self) {
        let now = self.facts.now();
        self.advance_campaign_probes(now);
        let Some(candidate) = self.role.candidate() else { return };
        if candidate.candidacy.is_some() {
            return self.advance_candidacy();
        }
        let backing_off = candidate.retry_at.is_some_and(|retry| now < retry);
        if self.voter.voted_for().is_some() || backing_off || !candidate.probes_done {
            return;
        }
        // No election starts while a leader is heard, even if this node may not follow it yet, or
        // while a peer insists that it has a leader.
        if self.best_leader(None).is_some() || self.is_vetoed() {
            return;
        }
        // Excluded peers take part again once they have confirmed a later frame.
        if let Some(candidate) = self.role.candidate_mut() {
            candidate.readmit(|node| self.facts.peers.acked_seq(self.facts.heartbeat(node)?));
        }
        if self.awaited_successor().is_some() {
            return;
        }
        // A pause is reported at once, because no reply of a peer could change it.
        if let Err(reason) = candidacy::require_no_pause(&self.facts, &self.sync, &self.pause) {
            return self.report_wait_reason(reason);
        }
        if self.await_peer_replies(now) {
            self.request_votes_or_defer(now);
        }
    }

    /// Stops forwarding if the last master is gone or another Redis answers at its address. That
    /// Redis may be empty or belong to somebody else (rule 2.10). A leader whose lease has ended
    /// also closes its sessions if no leadership follows within `--peer-timeout` (rule 8).
    fn hold_if_master_lost(&mut self) {
        let last = self.facts.role.last_master();
        let gone = self.facts.watch.current().is_some_and(|watched| {
            watched.gone && last.is_some_and(|last| last.run_id == watched.master.run_id)
        });
        let facts = &self.facts;
        let has_led = facts.role.last_leadership().is_some_and(|it| it.leader == facts.settings.me);
        let waited = facts.role.candidate_since().map(|since| facts.elapsed(since));
        let is_late = waited >= Some(facts.settings.peer_timeout);
        if gone || (has_led && is_late && self.lease.is_expired(facts)) {
            self.set_route(Route::Hold);
        }
    }

    /// Keeps probing for a surviving master, and notes when the first round is complete. No votes
    /// are requested before that (rule 4.3).
    fn advance_campaign_probes(&mut self, now: Time) {
        let Some(started_at) = self.facts.role.candidate_since() else { return };
        // During a switchover there is no need to look for a master, and the nodes are busy.
        if self.awaited_successor().is_none() && self.role.transfer_vote(&self.facts).is_none() {
            self.probe_each(|facts, addr| facts.campaign_probe_start(addr, started_at));
        }
        let timeout = self.facts.settings.election_timeout;
        let self_probed = self.facts.reachability.is_probed() || !self.facts.local.is_responsive();
        let ready = (self.facts.campaign_probes_done(started_at) && self_probed)
            || now.since(started_at) >= timeout;
        let late = self.heartbeats.is_silent_for(self.facts.settings.heartbeat_interval, now);
        if let Some(candidate) = self.role.candidate_mut() {
            candidate.probes_done |= ready;
            // Ask the peers for a reply at the start of the campaign, and again at every heartbeat
            // interval (rule 4.2).
            let unheard = self.heartbeats.seq() < candidate.first_seq;
            candidate.wants_reply = self.heartbeats.last_sent().is_none() || late || unheard;
        }
    }

    /// Whether a peer that refused its vote because it had a leader still follows that
    /// leader (rule 4.2).
    fn is_vetoed(&mut self) -> bool {
        let Some(candidate) = self.role.candidate_mut() else { return false };
        candidate.is_vetoed(|veto| {
            let following = self.facts.heartbeat(veto.peer).and_then(|it| it.following);
            self.facts.is_reachable(veto.peer)
                && following.is_some_and(|it| it.leadership.holder() == veto.leader)
        })
    }

    /// The node that is taking over in a switchover. For a limited time no other node requests or
    /// receives votes, so that no election disturbs the switchover (rule 6.4). It is the named
    /// successor, or a peer that reports the transfer itself.
    pub(crate) fn awaited_successor(&self) -> Option<NodeId> {
        let (facts, candidate) = (&self.facts, self.role.candidate()?);
        if facts.elapsed(facts.role.candidate_since()?) >= facts.settings.vote_timeout() {
            return None;
        }
        let announced = facts.reachable().find(|(node, _, heartbeat)| {
            let votes_for_itself =
                heartbeat.voted_for.is_some_and(|voted_for| voted_for.candidate == *node);
            votes_for_itself && heartbeat.role == NodeRole::Candidate
        });
        let successor = candidate.successor.or(announced.map(|(node, _, _)| node))?;
        // A peer that has voted for another node never received the transfer. This node may learn of
        // the step-down through a third node before its own transfer arrives.
        let vote = facts.heartbeat(successor).and_then(|heartbeat| heartbeat.voted_for);
        let objection = successor::objection(facts, &self.sync, successor, Succession::StepDown);
        (objection.is_none() && vote.is_none_or(|it| it.candidate == successor))
            .then_some(successor)
    }

    /// Whether the campaign may continue: every reachable peer has replied, or the election timeout
    /// has passed and the silent peers are excluded (rule 4.4).
    fn await_peer_replies(&mut self, now: Time) -> bool {
        let Some(candidate) = self.role.candidate() else { return false };
        let started_at = self.facts.role.leader_lost_at();
        let late = now.since(started_at) >= self.facts.settings.election_timeout;
        let missing = self.facts.reachable().filter(|(node, peer, heartbeat)| {
            // A peer need not reply if its recent heartbeat already shows that it hears no leader.
            let recent =
                peer.heartbeat_at + self.facts.settings.heartbeat_interval * 2 >= started_at;
            let has_no_leader = heartbeat.is_leaderless()
                || self.facts.leadership_heard_by(peer, heartbeat).is_none();
            let answered = self.facts.peers.acked_seq(heartbeat) >= Some(candidate.first_seq)
                || (recent && has_no_leader);
            !answered && !candidate.is_excluded(*node)
        });
        // A node that was heard for the first time a moment ago may not have heard this one yet.
        let fresh = self.facts.heartbeats().filter(|(node, peer, _)| {
            now.since(peer.first_heard_at) < self.facts.settings.peer_timeout
                && !self.facts.is_reachable(*node)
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
        let seq = self.heartbeats.seq();
        if let Some(candidate) = self.role.candidate_mut() {
            nodes.into_iter().for_each(|node| candidate.exclude(node, seq));
        }
    }

    /// Requests votes if this node ranks first. Otherwise waits a limited time for the better
    /// candidate (rule 4.4).
    fn request_votes_or_defer(&mut self, now: Time) {
        let own = candidacy::rank_of(&self.facts, &self.sync, self.facts.settings.me);
        if let Some(best) = self.best_candidate_above(&own) {
            return self.defer_to_candidate(best, now);
        }
        if let Some(candidate) = self.role.candidate_mut() {
            candidate.wait_for(None, now);
        }
        match candidacy::may_lead(&self.facts, &self.sync, &self.lease, &self.pause) {
            Ok(epoch) => self.request_votes(epoch),
            Err(reason) => self.report_wait_reason(reason),
        }
    }

    /// The best candidate that ranks above this node and is not excluded.
    fn best_candidate_above(&self, own: &CandidateRank) -> Option<CandidateRank> {
        let candidate = self.role.candidate()?;
        let ranking = ranking::order(&self.facts);
        let others = candidacy::peer_candidates(&self.facts, &self.pause)
            .filter(|node| !candidate.is_excluded(*node))
            .map(|node| candidacy::rank_of(&self.facts, &self.sync, node));
        let above = others.filter(|other| {
            ranking::compare_ranks(&self.facts, &ranking, other, own) == Ordering::Greater
        });
        above.max_by(|a, b| ranking::compare_ranks(&self.facts, &ranking, a, b))
    }

    /// Waits for a better candidate to request votes, and excludes it if it does not in time.
    fn defer_to_candidate(&mut self, best: CandidateRank, now: Time) {
        let timeout = deferral_timeout(&self.facts, &best);
        // While an earlier leader, perhaps this node, may still have a lease, no candidate can win.
        // That time must not count against the better candidate (rule 8).
        let lease_pending =
            self.lease.vote_blocked_until(&self.facts, self.facts.settings.me).is_some()
                || self.lease.is_held(&self.facts);
        let is_delayed = lease_pending || may_await_unreachable_node(&self.facts, &best);
        let Some(candidate) = self.role.candidate_mut() else { return };
        match candidate.better_candidate {
            // The timeout runs only while nothing delays the better candidate.
            // Otherwise the `_` arm restarts the wait.
            Some((node, since)) if node == best.node && timeout.is_some() && !is_delayed => {
                if timeout.is_some_and(|timeout| now.since(since) >= timeout) {
                    candidate.wait_for(None, now);
                    self.exclude_peers([best.node].into());
                }
            }
            _ => candidate.wait_for(Some(best.node), now),
        }
        let reason = if timeout.is_none() {
            WaitKind::Node.with_text(format!("waiting for {}: it has the best copy", best.node))
        } else {
            // A short wait needs no reason, but an earlier one stays for as long as it is true.
            let current = candidacy::may_lead(&self.facts, &self.sync, &self.lease, &self.pause);
            let reported = self.event_log.wait_reason().kind;
            current.err().filter(|reason| reason.kind == reported).unwrap_or_default()
        };
        self.report_wait_reason(reason);
    }

    // --- The vote request ---

    /// Requests votes for this epoch from all reachable nodes that are not excluded (rule 4.4).
    fn request_votes(&mut self, epoch: Epoch) {
        let now = self.facts.now();
        let (surviving, ranking) =
            (surviving_master::find(&self.facts, &self.sync), compat::ranking_version(&self.facts));
        let Some(candidate) = self.role.candidate_mut() else { return };
        let reachable = self.facts.reachable().map(|(node, _, _)| node);
        let voters: BTreeSet<NodeId> =
            reachable.filter(|node| !candidate.is_excluded(*node)).collect();
        let (election_timestamp, copy) =
            (self.facts.role.leaderless_since(), self.facts.local.copy());
        let request = VoteRequest {
            epoch,
            election_timestamp,
            copy,
            surviving_master: surviving,
            ranks_by_term: ranking > RankingVersion::ByOffset,
            ranking: ranking as u8,
            term: None,
        };
        let sent_at = Some(self.facts.clock.boot());
        let new = Candidacy::new(request, CandidacyStep::CollectingVotes, now);
        candidate.candidacy = Some(Candidacy { voters: voters.clone(), sent_at, ..new });
        self.facts.epochs.join(epoch);
        self.sync.record(CountEvent::EpochRequested(epoch));
        let description = match surviving {
            Some(surviving) => {
                format!("asks for votes, to lead with the living master {}", surviving.master.addr)
            }
            None => format!(
                "asks {} nodes for votes, to lead with its own copy{}",
                voters.len(),
                describe_version_risk(&self.facts, self.facts.settings.me)
            ),
        };
        self.report_phase(Phase::Vote);
        let copies = copy_summaries(&self.facts);
        self.report(EventKind::VotesRequested { copies }, epoch, description);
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
            self.report_vote_answer(from, self.facts.settings.me, vote.epoch, Ok(vote.copy));
        }
    }

    /// Notes a refusal of the current vote request. Any refusal may also reveal a higher epoch.
    pub(crate) fn record_vote_refusal(&mut self, from: NodeId, refusal: VoteRefusal) {
        let epoch = match refusal.reason {
            VoteRefusalReason::StaleEpoch(epoch) => epoch,
            VoteRefusalReason::HasLeader(leadership) => leadership.epoch,
            VoteRefusalReason::SurvivingMaster(surviving) => surviving.epoch,
            VoteRefusalReason::AlreadyVoted(vote) => vote.epoch,
            VoteRefusalReason::BetterCandidate(_) | VoteRefusalReason::NotReady => Epoch(0),
        };
        self.facts.epochs.observe(epoch);
        let is_stale = matches!(refusal.reason, VoteRefusalReason::StaleEpoch(_));
        if let Some(candidate) = self.role.candidate_mut()
            && let Some(candidacy) = candidate.candidacy.as_mut()
            && candidacy.request.epoch == refusal.epoch
            && candidacy.voters.contains(&from)
        {
            if is_stale && !self.facts.epochs.is_plausible(epoch) {
                // This voter would refuse every epoch that can be requested, so the election
                // continues without it.
                candidacy.voters.remove(&from);
                candidate.exclude(from, self.heartbeats.seq());
                return;
            }
            candidacy.refusal = Some((from, refusal.reason));
            if let VoteRefusalReason::HasLeader(leadership) = refusal.reason {
                candidate.add_veto(Veto { peer: from, leader: leadership.holder() });
            }
            let me = self.facts.settings.me;
            self.report_vote_answer(from, me, refusal.epoch, Err(refusal.reason));
        }
    }

    /// Withdraws the current vote request, if there is one, which releases the voters.
    pub(crate) fn withdraw_vote_request(&mut self, better_candidate: Option<NodeId>) {
        let ended = self.role.candidate_mut().and_then(|candidate| candidate.candidacy.take());
        let Some(candidacy) = ended else { return };
        if candidacy.may_have_fenced() {
            self.actions.push(Action::LiftFence);
        }
        // A busy Redis would otherwise be promoted later, when another one may be the master.
        // A stored copy only gets its lineage and its term when it is seen as a master (rule 9.3).
        if candidacy.is_promoting() && self.facts.volume.promotion().is_none() {
            self.send_local_order(RedisOrder::Detach);
        }
        let withdrawal = VoteRequestWithdrawal { epoch: candidacy.epoch(), better_candidate };
        for node in candidacy.voters {
            self.send(node, Message::VoteRequestWithdrawal(withdrawal));
        }
    }

    /// Withdraws the vote request, reports why, and sets a random delay before the next attempt.
    fn abandon_candidacy(&mut self, reason: String, better_candidate: Option<NodeId>) {
        let epoch = self.facts.epochs.joined();
        self.withdraw_vote_request(better_candidate);
        self.report(EventKind::VoteRequestWithdrawn, epoch, reason);
        self.report_phase(Phase::Campaign);
        // With a quorum, a voter may refuse until an older lease has ended. It should not be asked
        // every few milliseconds meanwhile.
        let factor = if self.facts.needs_quorum() { 3 } else { 1 };
        let backoff = self.facts.clock.random_backoff() * factor;
        let now = self.facts.now();
        if let Some(candidate) = self.role.candidate_mut() {
            candidate.retry_at = Some(now + backoff);
            candidate.wait_for(better_candidate, now);
        }
    }

    // --- From the votes to the new master ---

    /// Takes as many steps of the candidacy as are possible now (rule 4.6).
    fn advance_candidacy(&mut self) {
        loop {
            let Some(candidacy) = self.role.candidacy() else { return };
            if let Some((from, reason)) = candidacy.refusal {
                let best = match reason {
                    VoteRefusalReason::BetterCandidate(node) => Some(node),
                    _ => None,
                };
                return self.abandon_candidacy(format!("{from} {reason}"), best);
            }
            // The votes expire after this time, and the voters may then elect another node.
            if self.facts.elapsed(candidacy.started_at) >= self.facts.settings.vote_timeout() {
                return self.abandon_candidacy(String::from("the election took too long"), None);
            }
            let before = candidacy.step.clone();
            match before.clone() {
                CandidacyStep::CollectingVotes => self.collect_votes(),
                CandidacyStep::ClosingRoute if self.routing.is_applied() => {
                    self.detach_for_promotion()
                }
                CandidacyStep::Detaching if self.facts.orders.pending().is_none() => {
                    self.compare_frozen_copies()
                }
                CandidacyStep::Probing(since) => self.probe_and_promote(since),
                CandidacyStep::Failed(reason) => {
                    self.facts.orders.record_failed_promotion(self.facts.now());
                    return self.abandon_candidacy(reason, None);
                }
                CandidacyStep::ClosingRoute
                | CandidacyStep::Detaching
                | CandidacyStep::Promoting(_)
                | CandidacyStep::Promoted { .. }
                | CandidacyStep::KeepsMaster(_) => {}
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
        let now = self.facts.now();
        let Some(candidacy) = self.role.candidacy() else { return };
        // On busy machines votes may come late. The candidate keeps waiting if it has too few
        // without them.
        let enough = quorum::is_reached(&self.facts, candidacy.votes.keys().copied())
            && self.vote_shortage_reason(|_| true).is_none();
        let late =
            enough && now.since(candidacy.started_at) >= self.facts.settings.election_timeout;
        let Some(candidacy) = self.role.candidacy_mut() else { return };
        let missing = candidacy.voters.iter().filter(|node| !candidacy.votes.contains_key(node));
        let (waiting, gone): (Vec<NodeId>, Vec<NodeId>) =
            missing.partition(|node| !late && self.facts.is_reachable(**node));
        for node in &gone {
            candidacy.voters.remove(node);
        }
        let skip_waiting = ablated!(self.facts, promote_before_votes);
        if !waiting.is_empty() && !skip_waiting {
            return self.exclude_peers(gone);
        }
        let surviving = candidacy.request.surviving_master;
        let voters: Vec<NodeId> = candidacy.votes.keys().copied().collect();
        self.exclude_peers(gone);
        if !quorum::is_reached(&self.facts, voters.into_iter()) {
            let reason = format!("fewer than {} nodes voted for it", self.facts.settings.quorum);
            return self.abandon_candidacy(reason, None);
        }
        // With `--sync-replicas`, this node's own vote counts only after its Redis has stored the
        // epoch (rule 8.3).
        if self.sync.is_enabled() && self.sync.awaits_epoch(&self.facts, self.facts.epochs.joined())
        {
            return;
        }
        if let Some(reason) = self.vote_shortage_reason(|_| true) {
            return self.abandon_candidacy(reason, None);
        }
        match surviving {
            Some(surviving) => {
                let copy = self.facts.copy_of_surviving_master(&surviving);
                self.history.record_winner(&self.facts, &self.sync, &copy);
                self.set_candidacy_step(CandidacyStep::KeepsMaster(surviving.master))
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
        self.set_candidacy_step(CandidacyStep::ClosingRoute);
        let Some(watched) = self.facts.watch.current() else { return };
        let addr = watched.master.addr;
        let silent = watched.silent_since.is_some()
            || self.facts.probed_state(addr) == Some(RedisState::Silent);
        let complete = self.facts.local.complete_copy().is_some();
        // A winner without data sets no fence: the old master may have the only copy (rule 2.8).
        if silent && !watched.gone && complete && addr != self.facts.settings.redis {
            self.actions.push(Action::Fence { master: watched.master, to: RedisAddr::DETACHED });
        }
    }

    /// Detaches the local Redis so that its copy cannot change any more, as the voters have done
    /// with theirs (4.6b).
    fn detach_for_promotion(&mut self) {
        if !self.facts.local.is_detached() || self.facts.orders.is_attaching() {
            self.report_phase(Phase::Freeze);
            self.send_local_order(RedisOrder::Detach);
        }
        self.set_candidacy_step(CandidacyStep::Detaching);
        self.probe_all(self.facts.now());
    }

    /// Withdraws in favour of a voter whose frozen copy is better than the local one (4.6b). Copies
    /// may have grown since the campaign ranked them.
    fn compare_frozen_copies(&mut self) {
        let Some(own) = self.facts.local.responsive_copy().filter(|it| it.info.is_detached())
        else {
            let reason = String::from("the local Redis cannot be detached");
            return self.set_candidacy_step(CandidacyStep::Failed(reason));
        };
        // Redis may have copied other data since this node counted its own vote.
        if !self.sync.copy_counts()
            && let Some(reason) = self.vote_shortage_reason(|_| true)
        {
            return self.abandon_candidacy(reason, None);
        }
        if let Some(best) = self.voter_with_better_copy(&own) {
            let reason = format!("the frozen copy of {best} is better");
            return self.abandon_candidacy(reason, Some(best));
        }
        self.set_candidacy_step(CandidacyStep::Probing(self.facts.now()));
    }

    fn voter_with_better_copy(&self, own: &DataCopy) -> Option<NodeId> {
        let candidacy = self.role.candidacy()?;
        if ablated!(self.facts, no_frozen_copies | ignore_data_in_rank) {
            return None;
        }
        let version = compat::ranking_version_of(&self.facts, &candidacy.request);
        let ranking = ranking::order_in(&self.facts, version);
        // The vote shows that the Redis answers, even if the last heartbeat does not.
        let failed = |node| {
            let found = successor::objection(&self.facts, &self.sync, node, Succession::Election);
            matches!(found, Some(Objection::Promotion(_)))
        };
        let is_better = |copy: &DataCopy| ranking.compare(copy, own) == Ordering::Greater;
        let is_passed_over = |node: NodeId| {
            failed(node) && candidacy.vote_of(node).flatten().is_some_and(|copy| is_better(&copy))
        };
        // A node that cannot be promoted is passed over, unless it may be the only one with a
        // confirmed write. A copy that is not better still counts, even on such a node: the local
        // copy has its writes.
        let passes_over = self.vote_shortage_reason(|node| !is_passed_over(node)).is_none();
        // A Redis that hung during the vote may answer again. With `--sync-replicas`, the other votes
        // have every confirmed write.
        let reported = |node| {
            let heartbeat = self.facts.heartbeat(node)?;
            heartbeat.copy.filter(|_| heartbeat.redis_responsive && !self.sync.is_enabled())
        };
        let copies = candidacy.votes.iter();
        let copies = copies.filter_map(|(node, copy)| Some((*node, copy.or(reported(*node))?)));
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
        if !self.facts.all_probed_since(since, true) {
            return;
        }
        if let Some(surviving) = surviving_master::find(&self.facts, &self.sync) {
            let reason = format!("the master {} is alive", surviving.master.addr);
            return self.abandon_candidacy(reason, None);
        }
        let Some(copy) = self.facts.local.copy().filter(|copy| copy.info.is_detached()) else {
            let reason = String::from("the local Redis is no longer detached");
            return self.set_candidacy_step(CandidacyStep::Failed(reason));
        };
        let was_empty = copy.state == CopyState::Empty;
        if was_empty && let Err(reason) = bootstrap::require_allowed(&self.facts, &self.sync) {
            return self.abandon_candidacy(reason.text, None);
        }
        if copy.state == CopyState::Loading {
            let reason = String::from("the local Redis began to load");
            return self.abandon_candidacy(reason, None);
        }
        self.history.record_winner(&self.facts, &self.sync, &copy);
        self.set_candidacy_step(CandidacyStep::Promoting(copy.info));
        self.report_phase(Phase::Promote);
        self.facts.volume.plan_promotion(cold_start::promoted_copy(&self.facts, &copy));
        self.facts.refresh_started_from(cold_start::start_position(&self.facts, &self.sync));
        self.event_log.record_win_reason(
            copy.stored.map(|_| cold_start::describe_win(&self.facts, &self.sync, &copy)),
        );
        // The winner keeps the term by which it has won. A replica with a newer data version than
        // its master would never confirm a write.
        if copy.stored.is_none() {
            self.facts.local.raise_term(ranking::order(&self.facts).known_term(&copy));
        }
        // Like an empty Redis, one with a stored copy has no backlog yet.
        let was_empty = was_empty || copy.stored.is_some();
        self.send_local_order(RedisOrder::Promote { was_empty });
    }

    /// Checks the result of the promotion: Redis must be the same process, be a master, and
    /// continue the frozen copy (4.6c).
    pub(crate) fn record_promotion(&mut self, result: Result<ReplicationInfo, OrderError>) {
        let Some(candidacy) = self.role.candidacy_mut() else { return };
        let CandidacyStep::Promoting(frozen) = &candidacy.step else { return };
        let was_empty = copy_state(frozen) == CopyState::Empty;
        let is_new_stream = was_empty || self.facts.volume.promotion().is_some();
        let failed = |reason: &str| CandidacyStep::Failed(String::from(reason));
        candidacy.step = match result {
            Err(error) => failed(&format!("the local Redis could not be promoted: {error:?}")),
            Ok(info) if info.run_id != frozen.run_id => {
                failed("the local Redis restarted before its promotion")
            }
            Ok(info) if info.role != RedisRole::Master => {
                failed("the local Redis is not a master after its promotion")
            }
            Ok(info) if is_new_stream || [info.replid, info.replid2].contains(&frozen.replid) => {
                CandidacyStep::Promoted { info, was_empty }
            }
            Ok(_) => failed("the promoted Redis does not continue its copy"),
        };
    }

    /// Ends a candidacy that has a master (4.6d).
    fn finish_candidacy(&mut self) -> Option<RoleChange> {
        let change = match self.role.candidacy()?.step {
            CandidacyStep::Promoted { info, was_empty } => {
                let reason = self.event_log.take_win_reason().unwrap_or("with its own copy".into());
                RoleChange::Lead(promoted_master(&self.facts, &info, was_empty), reason)
            }
            CandidacyStep::KeepsMaster(master) => {
                self.close_route_if_stream_changed(&master);
                RoleChange::KeepMaster(master)
            }
            _ => return None,
        };
        // `sent_at` is `None` after a transfer of the leadership. This node has then already
        // inherited the remaining time of the old leader's lease.
        if let Some(sent_at) = self.role.candidate_mut()?.candidacy.take()?.sent_at {
            self.lease.start_from_votes(&self.facts, sent_at);
        }
        Some(change)
    }

    // --- Promotion without votes, in a switchover ---

    /// Promotes the local Redis, because the leader has transferred the leadership and the copy
    /// with this `INFO` has all its data (rule 6.4).
    pub(crate) fn promote_without_votes(&mut self, epoch: Epoch, frozen: ReplicationInfo) {
        let now = self.facts.now();
        self.event_log.record_planned_change();
        self.report_phase(Phase::Promote);
        self.withdraw_vote_request(None);
        self.voter.release();
        self.facts.epochs.join(epoch);
        let request = VoteRequest { epoch, ..VoteRequest::default() };
        if let Some(candidate) = self.role.candidate_mut() {
            candidate.candidacy =
                Some(Candidacy::new(request, CandidacyStep::Promoting(frozen), now));
        }
        self.send_local_order(RedisOrder::Promote { was_empty: false });
    }

    /// Why the votes so far come from too few copies; `None` if they are enough. Only voters for
    /// which `counts` is true are considered.
    fn vote_shortage_reason(&self, counts: impl Fn(NodeId) -> bool) -> Option<String> {
        let candidacy = self.role.candidacy()?;
        let vote_of = |node| candidacy.vote_of(node).filter(|_| counts(node));
        if candidacy.request.surviving_master.is_none()
            && let Err(reason) =
                cold_start::require_disks(&self.facts, &self.sync, |node| vote_of(node).is_some())
        {
            return Some(reason.text);
        }
        self.sync.voter_shortage_reason(&self.facts, candidacy.request.epoch, vote_of)
    }
}

/// The local Redis as a master. An empty Redis starts a lineage. Unknown data starts a tentative one,
/// which loses against the data of the hive if that returns.
fn promoted_master(facts: &Facts, info: &ReplicationInfo, was_empty: bool) -> Master {
    let ReplicationInfo { run_id, replid, .. } = *info;
    let known = facts.local.copy().filter(|_| !was_empty).and_then(|copy| copy.lineage);
    let is_tentative = !was_empty || bootstrap::has_silent_address(facts);
    let lineage = known.unwrap_or(LineageId::new_lineage(replid, is_tentative, facts.clock.wall()));
    Master { addr: facts.settings.redis, run_id, replid, lineage }
}

/// Whether this candidate hears a node that this one does not reach, and so may know of a leader or of a still
/// better copy. With a quorum or `--sync-replicas`, it may instead lack votes which this node can get.
fn may_await_unreachable_node(facts: &Facts, best: &CandidateRank) -> bool {
    let is_unreachable = |node| node != facts.settings.me && !facts.is_reachable(node);
    !facts.needs_quorum()
        && facts.settings.sync_replicas == 0
        && facts.heartbeat(best.node).is_some_and(|it| {
            it.role == NodeRole::Candidate
                && it.copy.is_none_or(|copy| copy.state != CopyState::Loading)
                && it.heard_peers.iter().any(|heard| is_unreachable(heard.node))
        })
}

/// How long to wait for a better candidate to request votes. `None` means no limit, while its
/// Redis makes progress in loading a copy (rule 2.2).
fn deferral_timeout(facts: &Facts, best: &CandidateRank) -> Option<Duration> {
    let loading = best.copy.is_some_and(|copy| copy.state == CopyState::Loading);
    if loading && facts.peers.is_load_progressing(best.node, facts.now(), LOAD_STALL_TIMEOUT) {
        return None;
    }
    let is_starting = facts.heartbeat(best.node).is_some_and(|it| it.role == NodeRole::Starting);
    // The better candidate may be waiting too, for example for a named successor or for its vote to
    // expire. This node waits one election timeout longer.
    let settings = &facts.settings;
    let its_wait = if is_starting { settings.peer_timeout } else { settings.vote_timeout() };
    Some(its_wait + settings.election_timeout)
}

impl CandidateState {
    pub(crate) fn new(first_seq: u64, successor: Option<NodeId>) -> CandidateState {
        CandidateState { first_seq, successor, wants_reply: true, ..Default::default() }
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

    /// Ends the exclusion of peers that have confirmed a later frame. `acked` gives the newest frame
    /// that a peer has confirmed.
    fn readmit(&mut self, acked: impl Fn(NodeId) -> Option<u64>) {
        self.excluded.retain(|node, seq| acked(*node) <= Some(*seq));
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

    /// When this candidate stops waiting for something.
    pub(crate) fn deadlines(&self, facts: &Facts) -> [Option<Time>; 7] {
        let (settings, campaign) = (&facts.settings, facts.role.candidate_since());
        let (election_timeout, vote_timeout) = (settings.election_timeout, settings.vote_timeout());
        let better = self.better_candidate.map(|(_, since)| since + election_timeout);
        let requested_at = self.candidacy.as_ref().map(|candidacy| candidacy.started_at);
        [
            // For the replies of peers and for probes (rule 4.4).
            campaign.map(|since| since + election_timeout),
            // For a named successor (rule 6.4), or for a worse leader to step down (rule 4.7).
            campaign.map(|since| since + vote_timeout),
            // For a better candidate to request votes, also if it was still starting (rule 4.4).
            better.map(|at| at + vote_timeout),
            better.map(|at| at + settings.peer_timeout),
            self.retry_at,
            // For missing votes if it has enough others (rule 4.4), and for all votes (rule 4.6).
            requested_at.map(|at| at + election_timeout),
            requested_at.map(|at| at + vote_timeout),
        ]
    }

    /// The successor that the last leader named in a switchover.
    pub(crate) fn successor(&self) -> Option<NodeId> {
        self.successor
    }

    /// The next heartbeat asks the peers for a reply.
    pub(crate) fn wants_reply(&self) -> bool {
        self.wants_reply
    }
}

impl Candidacy {
    fn new(request: VoteRequest, step: CandidacyStep, started_at: Time) -> Candidacy {
        let (voters, votes) = (BTreeSet::new(), BTreeMap::new());
        Candidacy { request, voters, votes, refusal: None, started_at, sent_at: None, step }
    }

    /// Whether the candidacy is past collecting votes, so that it may have fenced the old master.
    pub(crate) fn may_have_fenced(&self) -> bool {
        self.step != CandidacyStep::CollectingVotes
    }

    /// The copy that `node` reported with its vote. The outer `None` means that it has not voted.
    fn vote_of(&self, node: NodeId) -> Option<Option<DataCopy>> {
        self.votes.get(&node).copied()
    }

    pub(crate) fn is_promoting(&self) -> bool {
        matches!(self.step, CandidacyStep::Promoting(_))
    }

    pub(crate) fn epoch(&self) -> Epoch {
        self.request.epoch
    }
}

impl Role {
    /// The vote for itself that this node reports while it takes over after a transfer. It makes
    /// the peers wait instead of starting an election.
    pub(crate) fn transfer_vote(&self, facts: &Facts) -> Option<VotedFor> {
        let candidacy = self.candidacy().filter(|candidacy| candidacy.sent_at.is_none())?;
        Some(VotedFor { epoch: candidacy.request.epoch, candidate: facts.settings.me })
    }

    /// Whether the first round of the search for a surviving master has ended.
    pub(crate) fn are_probes_done(&self, facts: &Facts) -> bool {
        match self {
            Role::Candidate(candidate) => candidate.probes_done,
            Role::Starting => {
                facts.all_probed_since(facts.clock.woke_at(), false) && is_local_redis_known(facts)
                    || facts.elapsed(facts.clock.woke_at()) >= facts.settings.election_timeout
            }
            _ => true,
        }
    }

    pub(crate) fn candidacy(&self) -> Option<&Candidacy> {
        self.candidate()?.candidacy.as_ref()
    }

    fn candidacy_mut(&mut self) -> Option<&mut Candidacy> {
        self.candidate_mut()?.candidacy.as_mut()
    }

    /// The number of this campaign's first frame; 0 if this node is no candidate.
    pub(crate) fn campaign_first_seq(&self) -> u64 {
        self.candidate().map_or(0, |candidate| candidate.first_seq)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::examples::{LEADERSHIP, NODE_1, NODE_2, node_id};
    use crate::safety_tests::{copy_at, member};

    impl Election {
        /// Makes this node a candidate. Each vote is a host, and the offset of its copy if it has one.
        pub(crate) fn stand_with_votes(&mut self, epoch: u64, votes: &[(u8, Option<u64>)]) {
            let votes = votes.iter().map(|&(it, at)| (node_id(it), at.map(|at| copy_at(it, at))));
            let candidacy = Some(Candidacy {
                request: VoteRequest { epoch: Epoch(epoch), ..VoteRequest::default() },
                voters: BTreeSet::new(),
                votes: votes.collect(),
                refusal: None,
                started_at: Time(0),
                sent_at: None,
                step: CandidacyStep::Detaching,
            });
            self.facts.epochs.join(Epoch(epoch));
            self.role = Role::Candidate(CandidateState { candidacy, ..Default::default() }.into());
        }
    }

    #[test]
    fn a_candidate_withdraws_for_the_best_copy_that_may_have_a_confirmed_write() {
        // The candidate has the offset 1000, and the last heartbeats of both voters showed 1001.
        for (k, [second, third], unpromotable, winner) in [
            (1, [Some(999), Some(1000)], &[][..], None),
            (1, [Some(1002), Some(1001)], &[], Some(2)),
            (1, [Some(1001), Some(1000)], &[], Some(2)),
            (1, [Some(1001), Some(1000)], &[2, 3], None),
            (1, [Some(1001), None], &[2], Some(2)),
            (1, [Some(1000), None], &[], None),
            (0, [Some(1000), None], &[], Some(3)),
        ] {
            let mut node = member(3, k, 2).with(Election::lose_leader);
            for host in [2, 3] {
                let state = (Some(copy_at(host, 1001)), unpromotable.contains(&host));
                node.hear(host, |it| (it.copy, it.failed_promotion) = state);
            }
            node.stand_with_votes(3, &[(2, second), (3, third)]);
            let found = node.voter_with_better_copy(&copy_at(1, 1000));
            assert_eq!(found, winner.map(node_id), "{k} {second:?} {third:?} {unpromotable:?}");
        }
    }

    #[test]
    fn an_excluded_node_is_readmitted_by_a_later_reply() {
        let mut candidate = CandidateState::default();
        candidate.exclude(NODE_2, 7);
        candidate.readmit(|_| Some(7));
        assert!(candidate.is_excluded(NODE_2));
        candidate.readmit(|_| Some(8));
        assert!(!candidate.is_excluded(NODE_2));
    }

    #[test]
    fn a_refusal_counts_while_the_peer_has_that_leader() {
        let mut candidate = CandidateState::default();
        candidate.add_veto(Veto { peer: NODE_2, leader: LEADERSHIP.holder() });
        assert!(candidate.is_vetoed(|_| true));
        candidate.exclude(NODE_2, 7);
        assert!(!candidate.is_vetoed(|_| true));
        candidate.readmit(|_| Some(8));
        assert!(candidate.is_vetoed(|_| true) && !candidate.is_vetoed(|_| false));
        assert!(!candidate.is_vetoed(|_| true), "an invalid veto is forgotten");
    }

    #[test]
    fn a_better_candidate_that_asks_for_votes_gets_more_time() {
        let mut candidate = CandidateState::default();
        candidate.wait_for(Some(NODE_2), Time(1));
        candidate.record_vote_request(NODE_1, Time(2));
        assert_eq!(candidate.better_candidate, Some((NODE_2, Time(1))));
        candidate.record_vote_request(NODE_2, Time(3));
        assert_eq!(candidate.better_candidate, Some((NODE_2, Time(3))));
    }
}
