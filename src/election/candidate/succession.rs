//! ELECTION 4.6: from the grants to the announcement.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Ordering;

use crate::Election;
use crate::cause::Cause;
use crate::events::Phase;
use crate::facts::copies::copy_state;
use crate::frame::{TransferLeadership, Vote, VoteRefusalReason, VoteRequest};
use crate::io::{Action, OrderError, RedisOrder, RedisState, Target};
use crate::state::TransitionReason;
use crate::types::{
    CopyState, DataCopy, Epoch, Master, NodeId, RedisAddr, RedisRole, ReplicationInfo, Route, Time,
    WallTime,
};

/// A claim that is out.
#[derive(Debug)]
pub(crate) struct Candidacy {
    pub request: VoteRequest,
    /// Those whose grants count.
    pub voters: BTreeSet<NodeId>,
    /// Their copies, frozen.
    votes: BTreeMap<NodeId, Option<DataCopy>>,
    /// The first refusal.
    pub refusal: Option<(NodeId, VoteRefusalReason)>,
    pub started_at: Time,
    /// The same on the boot-time clock: a lease begins with it (8). `None`: it stands on an order.
    pub sent_at: Option<Time>,
    step: CandidacyStep,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum CandidacyStep {
    /// Waiting for all grants.
    CollectingVotes,
    /// a. The route is being cut.
    ClosingRoute,
    /// b. Detaching the local Redis.
    Detaching,
    /// c. Looking once more, since then.
    Probing(Time),
    /// c. Promoting the local Redis. This was its frozen copy state.
    Promoting(ReplicationInfo),
    /// It is promoted, with this copy state.
    Promoted(ReplicationInfo),
    /// It could not be promoted.
    Failed(String),
}

impl Candidacy {
    pub fn new(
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

    /// An order stands for all grants: the own copy is promoted as it is (6).
    pub fn from_transfer(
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
            term: None,
        };
        let step = CandidacyStep::Promoting(frozen);
        let (voters, votes) = (BTreeSet::new(), BTreeMap::new());
        Candidacy { request, voters, votes, refusal: None, started_at, sent_at: None, step }
    }

    /// Whether a fence may have been set.
    pub fn may_have_fenced(&self) -> bool {
        self.step != CandidacyStep::CollectingVotes
    }

    /// The copy in the vote of this node, if it has voted.
    pub fn vote_of(&self, node: NodeId) -> Option<Option<DataCopy>> {
        self.votes.get(&node).copied()
    }

    /// Whether its promotion is under way.
    pub fn is_promoting(&self) -> bool {
        matches!(self.step, CandidacyStep::Promoting(_))
    }
}

impl Election {
    /// Takes the running claim one or more steps further.
    pub(crate) fn advance_candidacy(&mut self) {
        loop {
            let Some(candidacy) = self.role.candidacy() else { return };
            if let Some((from, reason)) = candidacy.refusal {
                return self.abandon_refused_candidacy(from, reason);
            }
            // Every step is taken only while the claim is younger than two election timeouts.
            if self.now().since(candidacy.started_at) >= self.settings.vote_timeout() {
                return self.expire_candidacy();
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
                CandidacyStep::Promoted(info) => return self.lead_with_promoted_master(info),
                CandidacyStep::Failed(reason) => {
                    self.orders.record_promotion_failure(self.now());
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

    fn expire_candidacy(&mut self) {
        self.abandon_candidacy(String::from("the election took too long"), None);
    }

    fn abandon_refused_candidacy(&mut self, from: NodeId, reason: VoteRefusalReason) {
        let best = match reason {
            VoteRefusalReason::BetterCandidate(node) => Some(node),
            _ => None,
        };
        self.abandon_candidacy(format!("{from} {reason}"), best);
    }

    /// A grant came in.
    pub(crate) fn record_vote(&mut self, from: NodeId, vote: Vote) {
        if let Some(candidacy) = self.role.candidacy_mut()
            && candidacy.request.epoch == vote.epoch
            && candidacy.voters.contains(&from)
        {
            candidacy.votes.insert(from, vote.copy);
            self.report_vote_answer(from, self.settings.me, vote.epoch, None, vote.copy);
        }
    }

    /// 4.6: collects the votes of all reachable peers. Nodes that do not answer within the election
    /// timeout are excluded.
    fn collect_votes(&mut self) {
        let now = self.now();
        let Some(candidacy) = self.role.candidacy() else { return };
        // On busy machines votes may come later. They are waited for if there are too few without them.
        let enough = self.is_quorum(candidacy.votes.keys().copied())
            && self.vote_shortage_reason().is_none();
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
        let skip_waiting = self.settings.ablation.promote_before_votes;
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
        // 8.3: its own vote counts once its Redis has stored it.
        if self.sync.is_enabled() && !self.has_stored_epoch(self.epochs.joined()) {
            return;
        }
        if let Some(reason) = self.vote_shortage_reason() {
            return self.abandon_candidacy(reason, None);
        }
        match surviving {
            Some(surviving) => {
                let epoch = self.epochs.joined();
                self.lead_with_surviving_master(epoch, surviving.master);
            }
            None => self.close_route_and_fence(),
        }
    }

    /// a. Closes the route, and sets a fence on an old master that does not answer. The fence stays
    /// while this node leads. It only detaches that Redis, because its copy was not read yet and
    /// may be the newest.
    fn close_route_and_fence(&mut self) {
        self.set_route(Route::Hold);
        self.fence_old_master();
        self.set_candidacy_step(CandidacyStep::ClosingRoute);
    }

    fn fence_old_master(&mut self) {
        let Some(watched) = self.remote_copies.watched() else { return };
        let now = self.now();
        let addr = watched.master.addr;
        let silent = watched.silent_since.is_some()
            || self.probes.fresh(addr, now).is_some_and(|a| a.state == RedisState::Silent);
        let complete = self.local.copy().is_some_and(|copy| copy.state == CopyState::Complete);
        // 2.8: an empty winner sets no fence.
        if silent && !watched.gone && complete && addr != self.settings.redis {
            self.actions.push(Action::Fence { master: watched.master, to: RedisAddr::DETACHED });
        }
    }

    /// b. The own copy is frozen too.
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

    /// b. If a frozen copy ranks above the local one by data, its node should lead.
    fn compare_frozen_copies(&mut self) {
        let frozen =
            self.local.copy().filter(|copy| copy.info.is_detached() && self.local.is_responsive());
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
        if self.settings.ablation.no_frozen_copies || self.settings.ablation.ignore_data_in_rank {
            return None;
        }
        let ranking = self.ranking_with(candidacy.request.ranks_by_term);
        let failed = |node: NodeId| {
            let heartbeat = self.peers.heartbeat(node, self.now());
            heartbeat.is_some_and(|heartbeat| heartbeat.failed_promotion)
        };
        let copies = candidacy.votes.iter().filter_map(|(node, copy)| Some((*node, (*copy)?)));
        let better = copies
            .filter(|(_, copy)| ranking.compare(copy, own) == Ordering::Greater)
            .filter(|(node, _)| self.sync.is_enabled() || !failed(*node));
        better.max_by(|(_, a), (_, b)| ranking.compare(a, b)).map(|(node, _)| node)
    }

    /// c. One more look for a living master, and for a copy if this one is blank; then the promotion.
    fn probe_and_promote(&mut self, since: Time) {
        self.probe_all(since);
        // What was silent a moment ago is not waited for a second time; its answer counts if it comes.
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
        self.send_local_order(RedisOrder::Promote { was_empty });
    }

    /// c. Checks what the promotion made: the same run, a master, and the continuation of its copy.
    pub(crate) fn record_promotion(&mut self, result: Result<ReplicationInfo, OrderError>) {
        let Some(candidacy) = self.role.candidacy_mut() else { return };
        let CandidacyStep::Promoting(frozen) = &candidacy.step else { return };
        let empty = copy_state(frozen) == CopyState::Empty;
        candidacy.step = match result {
            Ok(info) => {
                let continues = info.replid2 == frozen.replid || info.replid == frozen.replid;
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
                    CandidacyStep::Promoted(info)
                }
            }
            Err(error) => {
                CandidacyStep::Failed(format!("the local Redis could not be promoted: {error:?}"))
            }
        };
    }

    /// d. Followers attach, routes open.
    fn lead_with_promoted_master(&mut self, info: ReplicationInfo) {
        let epoch = self.epochs.joined();
        if self.local.is_lineage_uncertain()
            || self.local.copy().is_some_and(|copy| copy.lineage.is_none())
        {
            self.local.set_lineage(
                self.local.copy().and_then(|copy| copy.lineage).unwrap_or(info.replid),
            );
        }
        let lineage = self.local.copy().and_then(|copy| copy.lineage).unwrap_or(info.replid);
        let master =
            Master { addr: self.settings.redis, run_id: info.run_id, replid: info.replid, lineage };
        self.finish_candidacy(epoch, master, "with its own copy");
    }

    /// 6.4: promotes the own Redis at the word of the leader, whose every byte it has.
    pub(crate) fn promote_for_transfer(&mut self, transfer: TransferLeadership) {
        let Some(frozen) = self.local.info() else { return };
        let now = self.now();
        if self.role.candidate().is_none() {
            let reason = format!("ordered to lead by {}", transfer.previous.leader);
            self.become_candidate(TransitionReason::PromotionOrdered, Cause::Planned, reason);
        }
        self.event_log.record_own_transfer();
        self.report_phase(Phase::Promote);
        self.withdraw_vote_request(None);
        self.role.clear_vote();
        self.epochs.join(transfer.epoch);
        let election_timestamp = self.clock.wall();
        if let Some(candidate) = self.role.candidate_mut() {
            candidate.start_candidacy(Candidacy::from_transfer(
                &transfer,
                frozen,
                election_timestamp,
                now,
            ));
        }
        self.send_local_order(RedisOrder::Promote { was_empty: false });
    }

    fn lead_with_surviving_master(&mut self, epoch: Epoch, master: Master) {
        let description = if master.addr == self.settings.redis {
            "its Redis is already the master"
        } else {
            "as acting leader"
        };
        self.finish_candidacy(epoch, master, description);
        self.resume_master_writes(&master);
    }

    /// The old leader may have died during a switchover: ends its pause of writes.
    fn resume_master_writes(&mut self, master: &Master) {
        if self.leadership().is_none_or(|leadership| leadership.master.run_id != master.run_id) {
            return;
        }
        if master.addr == self.settings.redis {
            self.orders.mark_writes_paused();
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
        let election_timestamp = candidate.election_timestamp();
        let Some(candidacy) = candidate.take_candidacy() else { return };
        // An order carries the rest of the old lease.
        if let Some(sent_at) = candidacy.sent_at {
            self.start_lease_from_votes(sent_at);
        }
        self.become_leader(epoch, master, election_timestamp, description, None);
    }
}
