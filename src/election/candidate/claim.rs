//! ELECTION 4.4: vote requests: conditions, sending, refusals (4.2) and withdrawal.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::String;

use crate::Core;
use crate::candidate::succession::Claiming;
use crate::events::{EventKind, Phase};
use crate::frame::{Claim, Denial, DenialReason, Message, Withdrawal};
use crate::io::Action;
use crate::state::{Candidate, Veto};
use crate::timing::PROMOTION_AGAIN;
use crate::types::{CopyState, Epoch, Leadership, NodeId, Time};
use crate::waits::{Wait, WaitsFor};

impl Core {
    /// Whether this node can lead at all: as acting leader, with a complete copy, or with the first
    /// one (2.7).
    pub(crate) fn may_claim(&self) -> Result<(), Wait> {
        if let Some(why) = self.quorum_out_of_reach() {
            return Err(WaitsFor::Quorum.because(why));
        }
        if let Some(why) = self.copies_out_of_reach() {
            return Err(WaitsFor::Copies.because(why));
        }
        if self.may_vote_at(self.set.me).is_some() {
            return Err(WaitsFor::Itself.because("an earlier leader may still have a lease"));
        }
        if self.living().is_some() {
            return Ok(());
        }
        if self.own_lease_runs() {
            return Err(WaitsFor::Itself.because("the last lease of this node has not ended yet"));
        }
        if self.set.witness {
            return Err(WaitsFor::Itself.because("no node with a copy is reachable"));
        }
        let failed = self.orders.promotion_failed_within(PROMOTION_AGAIN, self.now());
        if failed {
            return Err(WaitsFor::Itself
                .because("the local Redis could not be promoted in the last attempt"));
        }
        let Some(copy) = self.local.copy().filter(|_| self.local.answers()) else {
            return Err(WaitsFor::Itself
                .because("the local Redis does not answer, and no other node can lead"));
        };
        match copy.state {
            CopyState::Complete => Ok(()),
            CopyState::Coming => {
                Err(WaitsFor::Itself.because("the local Redis is loading its copy"))
            }
            CopyState::Blank => self.may_bootstrap(),
        }
    }

    /// 4.4: requests votes from all reachable nodes, for the highest known epoch + 1.
    pub(crate) fn claim(&mut self) {
        let now = self.now();
        let epoch = self.next_epoch(self.set.me);
        if epoch >= Epoch::MAX {
            return self.warn(WaitsFor::Epoch.because("no epoch is left"));
        }
        let (living, by_term) = (self.living(), self.ranks_by_term());
        let Some(candidate) = self.role.candidate_mut() else { return };
        let reachable = self.peers.reachable(now).map(|(node, _, _)| node);
        let asked: BTreeSet<NodeId> =
            reachable.filter(|node| !candidate.leaves_out(*node)).collect();
        let (since, copy) = (candidate.since(), self.local.copy());
        let claim = Claim { epoch, since, copy, living, by_term, term: None };
        let sent = self.clock.boot();
        candidate.begin(Claiming::new(claim, asked.clone(), now, sent));
        self.epochs.join(epoch);
        self.sync.counts_in(epoch);
        let what = match living {
            Some(living) => {
                format!("asks for votes, to lead with the living master {}", living.master.addr)
            }
            None => format!(
                "asks {} nodes for votes, to lead with its own copy{}",
                asked.len(),
                self.version_note(self.set.me)
            ),
        };
        self.phase(Phase::Consent);
        self.report(EventKind::VotesRequested { offers: self.offers() }, epoch, what);
        for node in asked {
            self.send(node, Message::Claim(claim));
        }
        self.pursue_claim();
    }

    /// Takes the running claim back, if there is one.
    pub(crate) fn withdraw(&mut self, in_favour: Option<NodeId>) {
        let ended = self.role.candidate_mut().and_then(Candidate::end);
        let Some(claiming) = ended else { return };
        if claiming.may_have_fenced() {
            self.out.push(Action::LiftFence);
        }
        let epoch = claiming.claim.epoch;
        for node in claiming.asked {
            self.send(node, Message::Withdrawal(Withdrawal { epoch, in_favour }));
        }
    }

    /// Takes the claim back for a reason, and tries again a little later.
    pub(crate) fn give_up_claim(&mut self, reason: String, in_favour: Option<NodeId>) {
        let epoch = self.epochs.joined();
        self.withdraw(in_favour);
        self.report(EventKind::RequestWithdrawn, epoch, reason);
        self.phase(Phase::Ask);
        // A node that waits for the end of an older lease is not asked every few milliseconds.
        let wait = if self.needs_quorum() {
            self.clock.random_wait() * 3
        } else {
            self.clock.random_wait()
        };
        let now = self.now();
        if let Some(candidate) = self.role.candidate_mut() {
            candidate.retry_at(now + wait);
            candidate.wait_for(in_favour, now);
        }
    }

    /// A claim was refused.
    pub(crate) fn record_denial(&mut self, from: NodeId, denial: Denial) {
        match denial.reason {
            DenialReason::Epoch(epoch) => self.epochs.mentioned(epoch),
            DenialReason::HasLeader(leadership) => self.epochs.mentioned(leadership.epoch),
            DenialReason::Living(living) => self.epochs.mentioned(living.epoch),
            DenialReason::Promised(promise) => self.epochs.mentioned(promise.epoch),
            DenialReason::Better(_) | DenialReason::NotReady => {}
        }
        let lost =
            matches!(denial.reason, DenialReason::Epoch(epoch) if !self.epochs.believes(epoch));
        if let Some(candidate) = self.role.candidate_mut()
            && let Some(claiming) = candidate.claim_mut()
            && claiming.claim.epoch == denial.epoch
            && claiming.asked.contains(&from)
        {
            if lost {
                // This node would refuse every possible epoch, so the others decide.
                claiming.asked.remove(&from);
                candidate.leave_out(from, self.speech.number());
                return;
            }
            claiming.denied = Some((from, denial.reason));
            if let DenialReason::HasLeader(leadership) = denial.reason {
                let Leadership { leader, incarnation, .. } = leadership;
                candidate.veto(Veto { by: from, leader, incarnation });
            }
            self.report_answer(from, self.set.me, denial.epoch, Some(denial.reason), None);
        }
    }

    /// 4.2: whether a peer that refused a claim for its leader's sake still says that it has it.
    pub(crate) fn vetoed(&mut self, now: Time) -> bool {
        let Some(candidate) = self.role.candidate_mut() else { return false };
        let peers = &self.peers;
        candidate.is_vetoed(|veto| {
            let state = peers.state(veto.by, now);
            let follows = state.filter(|_| peers.reaches(veto.by, now)).and_then(|s| s.follows);
            follows.is_some_and(|follows| {
                let led = follows.leadership;
                led.leader == veto.leader && led.incarnation == veto.incarnation
            })
        })
    }
}
