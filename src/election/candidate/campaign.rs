//! ELECTION 4.2 and 4.4: finds out whether there is a leader, and otherwise which node ranks first.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Ordering;
use core::time::Duration;

use crate::cause::Cause;
use crate::events::{EventKind, Phase};
use crate::facts::standing::{Rank, compare_ranks};
use crate::frame::{Heartbeat, VotedFor};
use crate::state::{CandidateState, TransitionReason};
use crate::timing::LOAD_STALL_TIMEOUT;
use crate::types::{CopyState, NodeId, NodeRole, Route, Time};
use crate::waits::{WaitKind, WaitReason};
use crate::{Election, Role};

impl Election {
    /// Enters the campaign. Routes and copies stay as they are.
    pub(crate) fn become_candidate(
        &mut self,
        transition: TransitionReason,
        cause: Cause,
        reason: String,
    ) {
        let now = self.now();
        // A leader that steps down has said why.
        if transition != TransitionReason::SteppedDown {
            self.report(EventKind::LeaderLost { cause }, self.epochs.highest(), reason);
        }
        let (first_seq, successor) = (self.heartbeats.next_seq(), self.named_successor());
        let planned = successor.is_some() || transition == TransitionReason::PromotionOrdered;
        self.report_phase(if planned { Phase::Handover } else { Phase::Campaign });
        let candidate = CandidateState::new(self.clock.wall(), now, first_seq, successor);
        let role = Role::Candidate(Box::new(candidate));
        self.role.transition(role, transition, now);
        self.heartbeats.set_wait_reason(WaitReason::default());
        self.heartbeats.request_send();
    }

    /// The successor in a switchover, for which this node holds its clients.
    fn named_successor(&self) -> Option<NodeId> {
        let last = self.role.last_leadership()?;
        if !self.is_holding_for(&last) {
            return None;
        }
        self.step_downs.ending(last).next_back()?.successor
    }

    /// 6.4: the node that was ordered to lead gets some time before any other node requests votes
    /// or receives one. It is either the successor for which this node holds its clients, or a node
    /// that reports the order itself.
    pub(crate) fn awaited_successor(&self, now: Time) -> Option<NodeId> {
        let candidate = self.role.candidate()?;
        if now.since(candidate.started_at()) >= self.settings.vote_timeout() {
            return None;
        }
        let announced = self.peers.reachable(now).find(|(node, _, heartbeat)| {
            let votes_for_itself =
                heartbeat.voted_for.is_some_and(|voted_for| voted_for.candidate == *node);
            votes_for_itself && heartbeat.role == NodeRole::Candidate
        });
        let successor = candidate.successor().or(announced.map(|(node, _, _)| node))?;
        if successor == self.settings.me {
            // The message about the resignation may arrive first, through another node; the order
            // follows. A node that is stopping ignores it.
            return (self.local.is_responsive() && !self.shutdown.is_requested())
                .then_some(successor);
        }
        let heartbeat = self.peers.heartbeat(successor, now);
        // The order was lost if its vote is for another node.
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

    /// The claim that stands on an order, as it is stated to others.
    pub(crate) fn transfer_vote(&self) -> Option<VotedFor> {
        let candidacy = self.role.candidacy().filter(|candidacy| candidacy.sent_at.is_none())?;
        Some(VotedFor { epoch: candidacy.request.epoch, candidate: self.settings.me })
    }

    /// The frame number that has to be heard for an answer to be one to this campaign.
    pub(crate) fn campaign_first_seq(&self) -> u64 {
        self.role.candidate().map_or(0, |candidate| candidate.first_seq())
    }

    /// Whether the search for a living master has given what it can.
    pub(crate) fn are_probes_done(&self) -> bool {
        match self.role.current() {
            Role::Candidate(candidate) => candidate.probes_done(),
            Role::Starting => {
                self.all_probed_since(self.clock.woke_at(), false)
                    || self.now().since(self.clock.woke_at()) >= self.settings.election_timeout
            }
            _ => true,
        }
    }

    /// One turn of a candidate.
    pub(crate) fn tick_candidate(&mut self, gap: Duration) {
        if gap >= self.settings.peer_timeout {
            self.withdraw_vote_request(None);
            return self.restart_after_suspend();
        }
        if gap >= self.settings.election_timeout && self.own_vote_request().is_some() {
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
        if candidate.candidacy().is_some() {
            return self.advance_candidacy();
        }
        let backing_off = candidate.retry_at().is_some_and(|retry| now < retry);
        if self.role.vote().is_some() || backing_off || !candidate.probes_done() {
            return;
        }
        // A leader that is heard but may not be followed yet still counts as a leader. So does one
        // that a peer reports as its leader.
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

    /// 2.10: if another run answers at the master's address, clients must not be sent there.
    fn hold_if_master_replaced(&mut self) {
        let last = self.role.last_leadership().map(|last| last.master);
        let gone = self.remote_copies.watched().is_some_and(|watched| {
            watched.gone && last.is_some_and(|last| last.run_id == watched.master.run_id)
        });
        if gone {
            self.set_route(Route::Hold);
        }
    }

    /// 4.3: keeps asking the Redis servers in question; the first round is waited for.
    fn advance_campaign_probes(&mut self, now: Time) {
        let Some(candidate) = self.role.candidate() else { return };
        let started_at = candidate.started_at();
        // During a switchover there is no need to look for a master, and the nodes are busy.
        if self.awaited_successor(now).is_none() && self.transfer_vote().is_none() {
            self.probe_for_campaign(started_at);
        }
        let timeout = self.settings.election_timeout;
        let self_probed = self.reachability.probed || !self.local.is_responsive();
        let ready = (self.campaign_probes_done(started_at) && self_probed)
            || now.since(started_at) >= timeout;
        let late = self.heartbeats.is_silent_for(self.settings.heartbeat_interval, now);
        if let Some(candidate) = self.role.candidate_mut() {
            if ready {
                candidate.set_probes_done();
            }
            // 4.2: asked again at the latest after a heartbeat.
            let unheard = self.heartbeats.seq() < candidate.first_seq();
            candidate.set_wants_reply(self.heartbeats.last_sent().is_none() || late || unheard);
        }
    }

    /// Excluded nodes take part again when they have answered a later frame.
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

    /// 4.4: every reachable peer has answered, or had its time and is left out.
    fn await_peer_replies(&mut self, now: Time) -> bool {
        let Some(candidate) = self.role.candidate() else { return false };
        let late = now.since(candidate.started_at()) >= self.settings.election_timeout;
        let missing = self.peers.reachable(now).filter(|(node, peer, heartbeat)| {
            // A node that has just reported that it has no leader, or that it has not heard the
            // leader for as long, needs no further question.
            let recent =
                peer.heartbeat_at + self.settings.heartbeat_interval * 2 >= candidate.started_at();
            let has_no_leader = Election::is_leaderless(heartbeat)
                || self.leadership_heard_by(peer, heartbeat, now).is_none();
            let answered = self
                .peers
                .acked_seq(heartbeat)
                .is_some_and(|acked_seq| acked_seq >= candidate.first_seq())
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

    /// When a candidate has something to do next.
    pub(crate) fn candidate_deadline(&self) -> Option<Time> {
        let candidate = self.role.candidate()?;
        let now = self.now();
        let timeout = self.settings.election_timeout;
        let requested_at = candidate.candidacy().map(|candidacy| candidacy.started_at);
        let better = candidate.better_candidate().map(|(_, since)| since + timeout * 2);
        let times = [
            Some(candidate.started_at() + timeout),
            Some(candidate.started_at() + timeout * 2),
            candidate.retry_at(),
            better,
            better.map(|at| at + self.settings.peer_timeout),
            requested_at.map(|at| at + timeout),
            requested_at.map(|at| at + timeout * 2),
        ];
        times.into_iter().flatten().filter(|at| *at > now).min()
    }

    /// 4.7: whether a candidate with a better copy has waited long enough for the leader to step
    /// down.
    pub(crate) fn has_waited_for_step_down(&self) -> bool {
        let (now, limit) = (self.now(), self.settings.vote_timeout());
        self.role.candidate().is_some_and(|candidate| now.since(candidate.started_at()) >= limit)
    }

    /// 4.4: these are not asked and not waited for until they answer again.
    pub(crate) fn exclude_peers(&mut self, nodes: Vec<NodeId>) {
        let seq = self.heartbeats.seq();
        if let Some(candidate) = self.role.candidate_mut() {
            nodes.into_iter().for_each(|node| candidate.exclude(node, seq));
        }
    }

    /// 4.4: the best candidate claims; the others wait for it, but not for ever.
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

    /// The first of the nodes that rank before this one and are not excluded.
    fn best_candidate_above(&self, own: &Rank) -> Option<Rank> {
        let candidate = self.role.candidate()?;
        let ranking = self.ranking();
        let others = self.peer_ranks().filter(|other| !candidate.is_excluded(other.node));
        let above = others.filter(|other| {
            compare_ranks(&ranking, other, own, &self.settings.ablation) == Ordering::Greater
        });
        above.max_by(|a, b| compare_ranks(&ranking, a, b, &self.settings.ablation))
    }

    fn defer_to_candidate(&mut self, best: Rank, now: Time) {
        let timeout = self.deferral_timeout(&best, now);
        // 8: while an older leader may have a lease, no node can lead, whatever its rank. It may have been this one.
        let lease_pending =
            self.vote_blocked_until(self.settings.me).is_some() || self.holds_lease();
        let Some(candidate) = self.role.candidate_mut() else { return };
        match candidate.better_candidate() {
            // As long as its load moves the wait has not begun.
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

    /// How long a better candidate is waited for; `None`: as long as its load moves (2.2).
    fn deferral_timeout(&self, best: &Rank, now: Time) -> Option<Duration> {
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
            // It cannot claim before its promise has ended.
            (_, true) => timeout * 3,
            // It may have to wait an election timeout itself, for answers.
            _ => timeout * 2,
        })
    }

    /// What this node offers in the election.
    pub(crate) fn own_rank(&self) -> Rank {
        let election_timestamp = self
            .role
            .candidate()
            .map_or(self.clock.wall(), |candidate| candidate.election_timestamp());
        Rank {
            node: self.settings.me,
            sees_surviving_master: self.surviving_master().is_some(),
            cannot_promote: self.should_avoid_promotion()
                || self.settings.witness
                || !self.local.is_responsive()
                || self.is_local_load_stalled(),
            stopping: self.shutdown.is_requested(),
            copy: self.local.copy(),
            priority: self.settings.priority,
            election_timestamp,
        }
    }

    fn is_local_load_stalled(&self) -> bool {
        let loading = self.local.copy().is_some_and(|copy| copy.state == CopyState::Loading);
        loading && self.now().since(self.local.load_progress_at()) >= LOAD_STALL_TIMEOUT
    }

    /// The reachable nodes that can be elected.
    fn peer_ranks(&self) -> impl Iterator<Item = Rank> {
        let now = self.now();
        self.peers.reachable(now).filter_map(|(node, _, heartbeat)| {
            let has_data = heartbeat.copy.is_some_and(|copy| copy.state != CopyState::Empty);
            let starting = heartbeat.role == NodeRole::Starting;
            if !Election::is_leaderless(heartbeat)
                || (starting && !has_data)
                || self.pause_blocks_candidacy_of(heartbeat)
            {
                return None;
            }
            Some(peer_rank(node, heartbeat))
        })
    }
}

/// What a peer brings into the election, by its state.
fn peer_rank(node: NodeId, heartbeat: &Heartbeat) -> Rank {
    Rank {
        node,
        sees_surviving_master: heartbeat.surviving_master.is_some(),
        cannot_promote: heartbeat.failed_promotion
            || heartbeat.witness
            || !heartbeat.redis_responsive,
        stopping: heartbeat.stopping,
        copy: heartbeat.copy,
        priority: heartbeat.priority,
        election_timestamp: heartbeat.election_timestamp.unwrap_or_default(),
    }
}
