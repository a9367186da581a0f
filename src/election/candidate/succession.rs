//! ELECTION 4.6: from the grants to the announcement.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Ordering;

use crate::Core;
use crate::cause::Cause;
use crate::events::Phase;
use crate::facts::copies::state_of;
use crate::frame::{Claim, DenialReason, Grant, Order};
use crate::io::{Action, OrderError, RedisOrder, RedisView, Target};
use crate::state::Because;
use crate::types::{
    Copy, CopyState, Epoch, Master, NodeId, Passport, RedisAddr, RedisRole, Route, Time, Wall,
};

/// A claim that is out.
#[derive(Debug)]
pub(crate) struct Claiming {
    pub claim: Claim,
    /// Those whose grants count.
    pub asked: BTreeSet<NodeId>,
    /// Their copies, frozen.
    grants: BTreeMap<NodeId, Option<Copy>>,
    /// The first refusal.
    pub denied: Option<(NodeId, DenialReason)>,
    pub began: Time,
    /// The same on the boot-time clock: a lease begins with it (8). `None`: it stands on an order.
    pub sent: Option<Time>,
    step: Step,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Step {
    /// Waiting for all grants.
    Gathering,
    /// a. The route is being cut.
    Cutting,
    /// b. Detaching the local Redis.
    Parking,
    /// c. Looking once more, since then.
    Looking(Time),
    /// c. Promoting the local Redis. This was its frozen copy state.
    Promoting(Passport),
    /// It is promoted, with this copy state.
    Promoted(Passport),
    /// It could not be promoted.
    Failed(String),
}

impl Claiming {
    pub fn new(claim: Claim, asked: BTreeSet<NodeId>, began: Time, sent: Time) -> Claiming {
        let step = Step::Gathering;
        Claiming {
            claim,
            asked,
            grants: BTreeMap::new(),
            denied: None,
            began,
            sent: Some(sent),
            step,
        }
    }

    /// An order stands for all grants: the own copy is promoted as it is (6).
    pub fn ordered(order: &Order, frozen: Passport, since: Wall, began: Time) -> Claiming {
        let epoch = order.epoch;
        let claim = Claim { epoch, since, copy: None, living: None, by_term: false, term: None };
        let step = Step::Promoting(frozen);
        let (asked, grants) = (BTreeSet::new(), BTreeMap::new());
        Claiming { claim, asked, grants, denied: None, began, sent: None, step }
    }

    /// Whether a fence may have been set.
    pub fn may_have_fenced(&self) -> bool {
        self.step != Step::Gathering
    }

    /// The copy in the vote of this node, if it has voted.
    pub fn vote_of(&self, node: NodeId) -> Option<Option<Copy>> {
        self.grants.get(&node).copied()
    }

    /// Whether its promotion is under way.
    pub fn promotes(&self) -> bool {
        matches!(self.step, Step::Promoting(_))
    }
}

impl Core {
    /// Takes the running claim one or more steps further.
    pub(crate) fn pursue_claim(&mut self) {
        loop {
            let Some(claiming) = self.role.claiming() else { return };
            if let Some((from, reason)) = claiming.denied {
                return self.claim_denied(from, reason);
            }
            // Every step is taken only while the claim is younger than two election timeouts.
            if self.now().since(claiming.began) >= self.set.vote_lives() {
                return self.claim_expired();
            }
            let before = claiming.step.clone();
            match before.clone() {
                Step::Gathering => self.gather(),
                Step::Cutting if self.route.is_everywhere() => self.freeze(),
                Step::Parking if self.orders.out().is_none() => self.compare(),
                Step::Looking(since) => self.look_once_more(since),
                Step::Promoted(passport) => return self.announce(passport),
                Step::Failed(reason) => {
                    self.orders.promotion_failed(self.now());
                    return self.give_up_claim(reason, None);
                }
                Step::Cutting | Step::Parking | Step::Promoting(_) => {}
            }
            if self.role.claiming().is_none_or(|claiming| claiming.step == before) {
                return;
            }
        }
    }

    fn step_to(&mut self, step: Step) {
        if let Some(claiming) = self.role.claiming_mut() {
            claiming.step = step;
        }
    }

    fn claim_expired(&mut self) {
        self.give_up_claim(String::from("the election took too long"), None);
    }

    fn claim_denied(&mut self, from: NodeId, reason: DenialReason) {
        let best = match reason {
            DenialReason::Better(node) => Some(node),
            _ => None,
        };
        self.give_up_claim(format!("{from} {reason}"), best);
    }

    /// A grant came in.
    pub(crate) fn record_grant(&mut self, from: NodeId, grant: Grant) {
        if let Some(claiming) = self.role.claiming_mut()
            && claiming.claim.epoch == grant.epoch
            && claiming.asked.contains(&from)
        {
            claiming.grants.insert(from, grant.copy);
            self.report_answer(from, self.set.me, grant.epoch, None, grant.copy);
        }
    }

    /// 4.6: collects the votes of all reachable peers. Nodes that do not answer within the election
    /// timeout are excluded.
    fn gather(&mut self) {
        let now = self.now();
        let Some(claiming) = self.role.claiming() else { return };
        // On busy machines votes may come later. They are waited for if there are too few without them.
        let enough =
            self.is_quorum(claiming.grants.keys().copied()) && self.votes_lack_copies().is_none();
        let late = enough && now.since(claiming.began) >= self.set.election_timeout;
        let Some(claiming) = self.role.claiming_mut() else { return };
        let peers = &self.peers;
        let missing: Vec<NodeId> = claiming
            .asked
            .iter()
            .filter(|node| !claiming.grants.contains_key(node))
            .copied()
            .collect();
        let (waiting, gone): (Vec<NodeId>, Vec<NodeId>) =
            missing.into_iter().partition(|node| !late && peers.reaches(*node, now));
        for node in &gone {
            claiming.asked.remove(node);
        }
        let early = self.set.ablation.promote_before_grants;
        if !waiting.is_empty() && !early {
            return self.leave_out(gone);
        }
        let living = claiming.claim.living;
        let granters: Vec<NodeId> = claiming.grants.keys().copied().collect();
        self.leave_out(gone);
        if !self.is_quorum(granters.into_iter()) {
            let why = format!("fewer than {} nodes voted for it", self.set.quorum);
            return self.give_up_claim(why, None);
        }
        // 8.3: its own vote counts once its Redis has stored it.
        if self.sync.is_on() && !self.has_stored(self.epochs.joined()) {
            return;
        }
        if let Some(why) = self.votes_lack_copies() {
            return self.give_up_claim(why, None);
        }
        match living {
            Some(living) => {
                let epoch = self.epochs.joined();
                self.announce_regent(epoch, living.master);
            }
            None => self.cut(),
        }
    }

    /// a. Closes the route, and sets a fence on an old master that does not answer. The fence stays
    /// while this node leads. It only detaches that Redis, because its copy was not read yet and
    /// may be the newest.
    fn cut(&mut self) {
        self.set_route(Route::Hold);
        self.fence();
        self.step_to(Step::Cutting);
    }

    fn fence(&mut self) {
        let Some(watched) = self.copies.watched() else { return };
        let now = self.now();
        let addr = watched.master.addr;
        let silent = watched.silent_since.is_some()
            || self.look.at(addr, now).is_some_and(|a| a.view == RedisView::Silent);
        let complete = self.local.copy().is_some_and(|copy| copy.state == CopyState::Complete);
        // 2.8: an empty winner sets no fence.
        if silent && !watched.gone && complete && addr != self.set.redis {
            self.out.push(Action::Fence { master: watched.master, to: RedisAddr::PARKED });
        }
    }

    /// b. The own copy is frozen too.
    fn freeze(&mut self) {
        let parked = self.local.passport().is_some_and(|passport| passport.parked());
        if !parked {
            self.phase(Phase::Freeze);
            self.order_redis(RedisOrder::Park);
        }
        self.step_to(Step::Parking);
        let now = self.now();
        self.probe_all(now);
    }

    /// b. If a frozen copy ranks above the local one by data, its node should lead.
    fn compare(&mut self) {
        let frozen =
            self.local.copy().filter(|copy| copy.passport.parked() && self.local.answers());
        let Some(own) = frozen else {
            return self.step_to(Step::Failed(String::from("the local Redis cannot be detached")));
        };
        if let Some(best) = self.better_grant(&own) {
            let why = format!("the frozen copy of {best} is better");
            return self.give_up_claim(why, Some(best));
        }
        self.step_to(Step::Looking(self.now()));
    }

    fn better_grant(&self, own: &Copy) -> Option<NodeId> {
        let claiming = self.role.claiming()?;
        if self.set.ablation.no_frozen_passports || self.set.ablation.ignore_passports {
            return None;
        }
        let reach = self.reach_by(claiming.claim.by_term);
        let failed = |node: NodeId| {
            let state = self.peers.state(node, self.now());
            state.is_some_and(|state| state.failed_promotion)
        };
        let copies = claiming.grants.iter().filter_map(|(node, copy)| Some((*node, (*copy)?)));
        let better = copies
            .filter(|(_, copy)| reach.by_data(copy, own) == Ordering::Greater)
            .filter(|(node, _)| self.sync.is_on() || !failed(*node));
        better.max_by(|(_, a), (_, b)| reach.by_data(a, b)).map(|(node, _)| node)
    }

    /// c. One more look for a living master, and for a copy if this one is blank; then the promotion.
    fn look_once_more(&mut self, since: Time) {
        self.probe_all(since);
        // What was silent a moment ago is not waited for a second time; its answer counts if it comes.
        if !self.looked(since, true) {
            return;
        }
        if let Some(living) = self.living() {
            let why = format!("the master {} is alive", living.master.addr);
            return self.give_up_claim(why, None);
        }
        let Some(copy) = self.local.copy().filter(|copy| copy.passport.parked()) else {
            return self
                .step_to(Step::Failed(String::from("the local Redis is no longer detached")));
        };
        let first = copy.state == CopyState::Blank;
        if first && let Err(reason) = self.may_bootstrap() {
            return self.give_up_claim(reason.text, None);
        }
        if copy.state == CopyState::Coming {
            let why = String::from("the local Redis began to load");
            return self.give_up_claim(why, None);
        }
        self.step_to(Step::Promoting(copy.passport));
        self.phase(Phase::Promote);
        self.order_redis(RedisOrder::Promote { first });
    }

    /// c. Checks what the promotion made: the same run, a master, and the continuation of its copy.
    pub(crate) fn record_promotion(&mut self, outcome: Result<Passport, OrderError>) {
        let Some(claiming) = self.role.claiming_mut() else { return };
        let Step::Promoting(frozen) = &claiming.step else { return };
        let blank = state_of(frozen) == CopyState::Blank;
        claiming.step = match outcome {
            Ok(passport) => {
                let continues =
                    passport.replid2 == frozen.replid || passport.replid == frozen.replid;
                if passport.run_id != frozen.run_id {
                    Step::Failed(String::from("the local Redis restarted before its promotion"))
                } else if passport.role != RedisRole::Master {
                    Step::Failed(String::from(
                        "the local Redis is not a master after its promotion",
                    ))
                } else if !continues && !blank {
                    Step::Failed(String::from("the promoted Redis does not continue its copy"))
                } else {
                    Step::Promoted(passport)
                }
            }
            Err(error) => Step::Failed(format!("the local Redis could not be promoted: {error:?}")),
        };
    }

    /// d. Followers attach, routes open.
    fn announce(&mut self, passport: Passport) {
        let epoch = self.epochs.joined();
        if self.local.unsure_of_root() || self.local.copy().is_some_and(|c| c.root.is_none()) {
            self.local.take_root(self.local.copy().and_then(|c| c.root).unwrap_or(passport.replid));
        }
        let root = self.local.copy().and_then(|copy| copy.root).unwrap_or(passport.replid);
        let master =
            Master { addr: self.set.redis, run_id: passport.run_id, replid: passport.replid, root };
        self.finish_claim(epoch, master, "with its own copy");
    }

    /// 6.4: promotes the own Redis at the word of the leader, whose every byte it has.
    pub(crate) fn promote_by(&mut self, order: Order) {
        let Some(frozen) = self.local.passport() else { return };
        let now = self.now();
        if self.role.candidate().is_none() {
            let why = format!("ordered to lead by {}", order.from.leader);
            self.become_candidate(Because::Ordered, Cause::Planned, why);
        }
        self.story.is_ordered();
        self.phase(Phase::Promote);
        self.withdraw(None);
        self.role.end_vote();
        self.epochs.join(order.epoch);
        let since = self.clock.wall();
        if let Some(candidate) = self.role.candidate_mut() {
            candidate.begin(Claiming::ordered(&order, frozen, since, now));
        }
        self.order_redis(RedisOrder::Promote { first: false });
    }

    fn announce_regent(&mut self, epoch: Epoch, master: Master) {
        let how = if master.addr == self.set.redis {
            "its Redis is already the master"
        } else {
            "as acting leader"
        };
        self.finish_claim(epoch, master, how);
        self.resume_writes(&master);
    }

    /// The old leader may have died during a switchover: ends its pause of writes.
    fn resume_writes(&mut self, master: &Master) {
        if self.leadership().is_none_or(|led| led.master.run_id != master.run_id) {
            return;
        }
        if master.addr == self.set.redis {
            self.orders.pause_writes();
            return;
        }
        let (id, order) = (self.orders.next_id(), RedisOrder::ResumeWrites);
        self.out.push(Action::Redis { id, at: Target::Watched, run_id: master.run_id, order });
    }

    fn finish_claim(&mut self, epoch: Epoch, master: Master, how: &str) {
        let Some(candidate) = self.role.candidate_mut() else { return };
        let since = candidate.since();
        let Some(claiming) = candidate.end() else { return };
        // An order carries the rest of the old lease.
        if let Some(sent) = claiming.sent {
            self.lease_from_claim(sent);
        }
        self.lead(epoch, master, since, how, None);
    }
}
