//! ELECTION 4.4: vote requests: conditions, sending, refusals (4.2) and withdrawal.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;

use crate::Election;
use crate::candidate::succession::Candidacy;
use crate::events::{EventKind, Phase};
use crate::frame::{Message, VoteRefusal, VoteRefusalReason, VoteRequest, VoteRequestWithdrawal};
use crate::io::Action;
use crate::state::{CandidateState, Veto};
use crate::timing::PROMOTION_RETRY_DELAY;
use crate::types::{CopyState, Epoch, Leadership, NodeId, Time};
use crate::waits::{WaitKind, WaitReason};

impl Election {
    /// Whether this node can lead at all: as acting leader, with a complete copy, or with the first
    /// one (2.7).
    pub(crate) fn require_electable(&self) -> Result<(), WaitReason> {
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
        let Some(copy) = self.local.copy().filter(|_| self.local.is_responsive()) else {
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

    /// 4.4: requests votes from all reachable nodes, for the highest known epoch + 1.
    pub(crate) fn request_votes(&mut self) {
        let now = self.now();
        let epoch = self.next_epoch(self.settings.me);
        if epoch >= Epoch::MAX {
            return self.report_wait_reason(WaitKind::Epoch.with_text("no epoch is left"));
        }
        let (surviving, ranks_by_term) = (self.surviving_master(), self.ranks_by_term());
        let Some(candidate) = self.role.candidate_mut() else { return };
        let reachable = self.peers.reachable(now).map(|(node, _, _)| node);
        let voters: BTreeSet<NodeId> =
            reachable.filter(|node| !candidate.is_excluded(*node)).collect();
        let (election_timestamp, copy) = (candidate.election_timestamp(), self.local.copy());
        let request = VoteRequest {
            epoch,
            election_timestamp,
            copy,
            surviving_master: surviving,
            ranks_by_term,
            term: None,
        };
        let sent_at = self.clock.boot();
        candidate.start_candidacy(Candidacy::new(request, voters.clone(), now, sent_at));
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

    /// Takes the running claim back, if there is one.
    pub(crate) fn withdraw_vote_request(&mut self, better_candidate: Option<NodeId>) {
        let ended = self.role.candidate_mut().and_then(CandidateState::take_candidacy);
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

    /// Takes the claim back for a reason, and tries again a little later.
    pub(crate) fn abandon_candidacy(&mut self, reason: String, better_candidate: Option<NodeId>) {
        let epoch = self.epochs.joined();
        self.withdraw_vote_request(better_candidate);
        self.report(EventKind::VoteRequestWithdrawn, epoch, reason);
        self.report_phase(Phase::Campaign);
        // A node that waits for the end of an older lease is not asked every few milliseconds.
        let backoff = if self.needs_quorum() {
            self.clock.random_backoff() * 3
        } else {
            self.clock.random_backoff()
        };
        let now = self.now();
        if let Some(candidate) = self.role.candidate_mut() {
            candidate.set_retry_at(now + backoff);
            candidate.wait_for(better_candidate, now);
        }
    }

    /// A claim was refused.
    pub(crate) fn record_vote_refusal(&mut self, from: NodeId, refusal: VoteRefusal) {
        match refusal.reason {
            VoteRefusalReason::StaleEpoch(epoch) => self.epochs.observe(epoch),
            VoteRefusalReason::HasLeader(leadership) => self.epochs.observe(leadership.epoch),
            VoteRefusalReason::SurvivingMaster(surviving) => self.epochs.observe(surviving.epoch),
            VoteRefusalReason::AlreadyVoted(vote) => self.epochs.observe(vote.epoch),
            VoteRefusalReason::BetterCandidate(_) | VoteRefusalReason::NotReady => {}
        }
        let implausible = matches!(refusal.reason, VoteRefusalReason::StaleEpoch(epoch) if !self.epochs.is_plausible(epoch));
        if let Some(candidate) = self.role.candidate_mut()
            && let Some(candidacy) = candidate.candidacy_mut()
            && candidacy.request.epoch == refusal.epoch
            && candidacy.voters.contains(&from)
        {
            if implausible {
                // This node would refuse every possible epoch, so the others decide.
                candidacy.voters.remove(&from);
                candidate.exclude(from, self.heartbeats.seq());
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

    /// 4.2: whether a peer that refused a claim for its leader's sake still says that it has it.
    pub(crate) fn is_vetoed(&mut self, now: Time) -> bool {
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
}
