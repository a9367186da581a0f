//! ELECTION 4.5: consent to a claim, given once an epoch, with the own copy frozen first.

use alloc::format;
use core::cmp::Ordering;

use crate::Core;
use crate::events::{EventKind, Phase};
use crate::facts::standing::{Standing, rank};
use crate::frame::{Claim, Denial, DenialReason, Grant, Living, Message, Promise, Withdrawal};
use crate::io::RedisOrder;
use crate::state::{Vote, VoteStep};
use crate::types::{Copy, CopyState, Leadership, NodeId, NodeRole, Passport, Route};

impl Core {
    /// Answers vote requests that can be judged now.
    pub(crate) fn answer_claims(&mut self) {
        let now = self.now();
        for (from, claim, at) in self.inbox.take_claims() {
            if now.since(at) >= self.set.vote_lives() {
                continue;
            }
            let undecided = !self.look_is_ready() && now.since(at) < self.set.election_timeout / 2;
            if undecided && self.leadership().is_none() {
                self.inbox.put_back((from, claim, at));
                continue;
            }
            match self.judge_claim(from, &claim) {
                Ok(()) => self.promise(from, &claim),
                Err(reason) => {
                    // While there is a leader, no election is under way.
                    if self.leadership().is_none() {
                        self.report_answer(self.set.me, from, claim.epoch, Some(reason), None);
                    }
                    let denial = Denial { epoch: claim.epoch, reason };
                    self.send(from, Message::Denial(denial));
                }
            }
        }
    }

    /// 4.5: what stands against a claim.
    fn judge_claim(&self, from: NodeId, claim: &Claim) -> Result<(), DenialReason> {
        let now = self.now();
        if let Some(leadership) = self.leadership() {
            return Err(DenialReason::HasLeader(leadership));
        }
        let heard = self.leaders().into_iter().filter(|heard| heard.leader != from);
        if let Some(leadership) = heard.max_by(Leadership::precedence) {
            return Err(DenialReason::HasLeader(leadership));
        }
        let peer = self.peers.heard(from, now).filter(|peer| self.may_act_in(peer, claim.epoch));
        let Some(state) = peer.and_then(|peer| peer.state.as_ref()) else {
            return Err(DenialReason::NotReady);
        };
        if let Some(successor) = self.awaited_successor(now).filter(|node| *node != from) {
            return Err(DenialReason::Better(successor));
        }
        // 8: another node may still lead with the vote of this one.
        if self.may_vote_at(from).is_some() {
            return Err(DenialReason::NotReady);
        }
        let stays = claim.living.is_some_and(|living| self.pause_allows(&living, state.redis));
        if self.pause_bars_masters() && !stays {
            return Err(DenialReason::NotReady);
        }
        if let Some(promise) = self.role.vote()
            && !self.set.ablation.grant_twice
        {
            if promise.to == from && promise.epoch == claim.epoch {
                return Ok(());
            }
            if promise.to != from {
                return Err(DenialReason::Promised(Promise {
                    epoch: promise.epoch,
                    to: promise.to,
                }));
            }
        }
        if claim.epoch <= self.epochs.joined() && !self.set.ablation.grant_twice {
            let own = self.own_claim().is_some_and(|own| own.epoch == claim.epoch);
            if !own {
                return Err(DenialReason::Epoch(self.epochs.highest()));
            }
        }
        if let Some(living) = self.living()
            && claim.living.is_none_or(|named| named.epoch < living.epoch)
        {
            return Err(DenialReason::Living(living));
        }
        let by_term = claim.by_term && !self.set.ablation.no_terms;
        if claim.living.is_some_and(|named| self.outranks(&named, by_term)) {
            return Err(DenialReason::Better(self.set.me));
        }
        let claimer = Standing {
            node: from,
            living: claim.living.is_some(),
            last: state.failed_promotion,
            stopping: state.stopping,
            copy: claim.copy,
            priority: state.priority,
            since: claim.since,
        };
        self.ranks_better(&claimer, by_term)
    }

    /// 4.3: whether the own complete copy ranks before that of a living master.
    fn outranks(&self, named: &Living, by_term: bool) -> bool {
        let Some(own) = self.local.copy().filter(|own| own.state == CopyState::Complete) else {
            return false;
        };
        // What its replica has it has too: the claimer only looked earlier.
        if own.passport.replid == named.master.replid {
            return false;
        }
        let (reach, master) = (self.reach_by(by_term), self.copy_of_living(named));
        let guarded = reach.is_kin(&own, &master) || !self.set.ablation.no_root_guard;
        guarded && reach.by_data(&own, &master) == Ordering::Greater
    }

    /// A node that ranks itself higher requests votes itself. A starting one only compares data.
    /// Both use the ranking of the claim.
    fn ranks_better(&self, claimer: &Standing, by_term: bool) -> Result<(), DenialReason> {
        let own = self.standing();
        let reach = self.reach_by(by_term);
        let better = match self.role.name() {
            NodeRole::Candidate => {
                rank(&reach, &own, claimer, &self.set.ablation) == Ordering::Greater
            }
            _ => match (&own.copy, &claimer.copy) {
                _ if own.last || claimer.living || self.set.ablation.ignore_passports => false,
                (Some(own), Some(other)) => reach.by_data(own, other) == Ordering::Greater,
                (Some(own), None) => own.state != CopyState::Blank,
                (None, _) => false,
            },
        };
        let able = own.living
            || own.copy.is_some_and(|copy| copy.state == CopyState::Complete && !own.last);
        let coming = own.copy.is_some_and(|copy| copy.state == CopyState::Coming) && !own.last;
        let bare = |copy: Option<Copy>| copy.is_none_or(|copy| copy.state == CopyState::Blank);
        let equals = bare(own.copy) && bare(claimer.copy) && !claimer.living && !own.last;
        if better && (able || coming || equals) && !self.pause_bars_claim() {
            return Err(DenialReason::Better(self.set.me));
        }
        Ok(())
    }

    /// Grants a vote: withdraws its own request, closes the route, detaches Redis, and then
    /// answers.
    fn promise(&mut self, to: NodeId, claim: &Claim) {
        if let Some(vote) = self.role.vote().filter(|vote| vote.is_for(to, claim.epoch)) {
            if vote.step == VoteStep::Given {
                self.give();
            }
            return;
        }
        self.withdraw(Some(to));
        let regent = claim.living.is_some();
        self.epochs.join(claim.epoch);
        self.sync.counts_in(claim.epoch);
        let freeze = !regent && !self.set.ablation.no_park_before_grant;
        self.role.give_vote(Vote {
            epoch: claim.epoch,
            to,
            until: self.now() + self.set.vote_lives(),
            step: if freeze { VoteStep::Cutting } else { VoteStep::Given },
        });
        self.phase(Phase::Consent);
        let offers = self.offers();
        self.report(EventKind::VoteGranted { offers }, claim.epoch, format!("votes for {to}"));
        if freeze {
            self.set_route(Route::Hold);
        } else {
            self.give();
        }
    }

    /// Moves a consent on, and ends it when its time has come.
    pub(crate) fn keep_promise(&mut self) {
        let now = self.now();
        let Some(promise) = self.role.vote() else { return };
        let ended = now >= promise.until && !self.set.ablation.no_promise_expiry;
        if ended || self.leadership().is_some() {
            self.role.end_vote();
            // The election continues: this node asks again.
            self.speech.answer_soon();
            return;
        }
        match promise.step {
            VoteStep::Cutting if self.route.is_everywhere() => self.park_for_grant(),
            VoteStep::Parking if self.orders.out().is_none() => self.frozen_or_again(),
            VoteStep::Storing => self.give(),
            VoteStep::Cutting | VoteStep::Parking | VoteStep::Given => {}
        }
    }

    /// A Redis that is loading, hung or missing is detached when it answers, by `steer`.
    fn park_for_grant(&mut self) {
        // What is being saved keeps its content, because its writes are paused.
        let saved = self.orders.out() == Some(RedisOrder::Rescue);
        let open = |p: &Passport| !p.parked() && !p.loading && !p.takes_file();
        let parkable = self.local.answers()
            && !saved
            && self.local.passport().is_some_and(|passport| open(&passport));
        if parkable {
            self.phase(Phase::Freeze);
            self.order_redis(RedisOrder::Park);
            self.role.vote_is(VoteStep::Parking);
        } else {
            self.give();
        }
    }

    fn frozen_or_again(&mut self) {
        let parked = self.local.passport().is_some_and(|passport| passport.parked());
        let timeout = self.set.election_timeout;
        let refused = self.orders.refused_within(RedisOrder::Park, timeout, self.now());
        if parked || refused || !self.local.answers() {
            self.give();
        } else {
            self.park_for_grant();
        }
    }

    fn give(&mut self) {
        let Some(promise) = self.role.vote() else { return };
        let (epoch, to) = (promise.epoch, promise.to);
        if !self.has_stored(epoch) {
            return self.role.vote_is(VoteStep::Storing);
        }
        self.role.vote_is(VoteStep::Given);
        self.note_granted(to, epoch);
        let copy = self.local.copy().filter(|_| self.local.answers());
        self.report_answer(self.set.me, to, epoch, None, copy);
        self.send(to, Message::Grant(Grant { epoch, copy, term: None }));
    }

    /// A withdrawal releases the vote. The node that it names may request votes at once.
    pub(crate) fn record_withdrawal(&mut self, from: NodeId, withdrawal: Withdrawal) {
        self.inbox.withdraw(from, withdrawal.epoch);
        self.free_grant(from, withdrawal.epoch);
        if self.role.vote().is_some_and(|vote| vote.is_for(from, withdrawal.epoch)) {
            self.role.end_vote();
        }
    }

    /// The current vote request of this node.
    pub(crate) fn own_claim(&self) -> Option<Claim> {
        self.role.claiming().map(|claiming| claiming.claim)
    }
}
