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
use crate::facts::standing::{Standing, rank};
use crate::frame::{Promise, State};
use crate::state::{Because, Candidate};
use crate::timing::LOAD_STALLED;
use crate::types::{CopyState, NodeId, NodeRole, Route, Time};
use crate::waits::{Wait, WaitsFor};
use crate::{Core, Role};

impl Core {
    /// Enters the campaign. Routes and copies stay as they are.
    pub(crate) fn become_candidate(&mut self, because: Because, cause: Cause, why: String) {
        let now = self.now();
        // A leader that steps down has said why.
        if because != Because::StepsDown {
            self.report(EventKind::LeaderLost { cause }, self.epochs.highest(), why);
        }
        let (next, successor) = (self.speech.next_number(), self.named_successor());
        let planned = successor.is_some() || because == Because::Ordered;
        self.phase(if planned { Phase::Handover } else { Phase::Ask });
        let candidate = Candidate::new(self.clock.wall(), now, next, successor);
        let role = Role::Candidate(Box::new(candidate));
        self.role.change(role, because, now);
        self.speech.wait_for(Wait::default());
        self.speech.answer_soon();
    }

    /// The successor in a switchover, for which this node holds its clients.
    fn named_successor(&self) -> Option<NodeId> {
        let last = self.role.last()?;
        if !self.holds_for(&last) {
            return None;
        }
        self.resignations.of(last).next_back()?.successor
    }

    /// 6.4: the node that was ordered to lead gets some time before any other node requests votes
    /// or receives one. It is either the successor for which this node holds its clients, or a node
    /// that reports the order itself.
    pub(crate) fn awaited_successor(&self, now: Time) -> Option<NodeId> {
        let candidate = self.role.candidate()?;
        if now.since(candidate.began()) >= self.set.vote_lives() {
            return None;
        }
        let says_so = self.peers.reachable(now).find(|(node, _, state)| {
            let itself = state.promise.is_some_and(|promise| promise.to == *node);
            itself && state.role == NodeRole::Candidate
        });
        let successor = candidate.successor().or(says_so.map(|(node, _, _)| node))?;
        if successor == self.set.me {
            // The message about the resignation may arrive first, through another node; the order
            // follows. A node that is stopping ignores it.
            return (self.local.answers() && !self.stop.is_asked()).then_some(successor);
        }
        let state = self.peers.state(successor, now);
        // The order was lost if its vote is for another node.
        let able = state.is_some_and(|state| {
            let votes = state.promise.is_some_and(|promise| promise.to != successor);
            state.redis_answers && !state.failed_promotion && !state.stopping && !votes
        });
        able.then_some(successor)
    }

    /// The claim that stands on an order, as it is stated to others.
    pub(crate) fn ordered_claim(&self) -> Option<Promise> {
        let claiming = self.role.claiming().filter(|claiming| claiming.sent.is_none())?;
        Some(Promise { epoch: claiming.claim.epoch, to: self.set.me })
    }

    /// The frame number that has to be heard for an answer to be one to this campaign.
    pub(crate) fn asked_number(&self) -> u64 {
        self.role.candidate().map_or(0, |candidate| candidate.asked())
    }

    /// Whether the search for a living master has given what it can.
    pub(crate) fn look_is_ready(&self) -> bool {
        match self.role.now() {
            Role::Candidate(candidate) => candidate.has_looked(),
            Role::Starting => {
                self.looked(self.clock.woke(), false)
                    || self.now().since(self.clock.woke()) >= self.set.election_timeout
            }
            _ => true,
        }
    }

    /// One turn of a candidate.
    pub(crate) fn candidate_turn(&mut self, gap: Duration) {
        if gap >= self.set.peer_timeout {
            self.withdraw(None);
            return self.start_anew();
        }
        if gap >= self.set.election_timeout && self.own_claim().is_some() {
            let why = String::from("this node was suspended while it requested votes");
            self.give_up_claim(why, None);
        }
        self.hold_if_replaced();
        if self.follow_somebody() {
            return;
        }
        let now = self.now();
        self.look_around(now);
        let Some(candidate) = self.role.candidate() else { return };
        if candidate.claim().is_some() {
            return self.pursue_claim();
        }
        let waits = candidate.retry().is_some_and(|retry| now < retry);
        if self.role.vote().is_some() || waits || !candidate.has_looked() {
            return;
        }
        // A leader that is heard but may not be followed yet still counts as a leader. So does one
        // that a peer reports as its leader.
        if !self.leaders().is_empty() || self.vetoed(now) {
            return;
        }
        self.forgive();
        if self.awaited_successor(now).is_some() || !self.pause_lets_claim() {
            return;
        }
        if self.everybody_answered(now) {
            self.choose(now);
        }
    }

    /// 2.10: if another run answers at the master's address, clients must not be sent there.
    fn hold_if_replaced(&mut self) {
        let last = self.role.last().map(|last| last.master);
        let gone = self.copies.watched().is_some_and(|watched| {
            watched.gone && last.is_some_and(|last| last.run_id == watched.master.run_id)
        });
        if gone {
            self.set_route(Route::Hold);
        }
    }

    /// 4.3: keeps asking the Redis servers in question; the first round is waited for.
    fn look_around(&mut self, now: Time) {
        let Some(candidate) = self.role.candidate() else { return };
        let began = candidate.began();
        // During a switchover there is no need to look for a master, and the nodes are busy.
        if self.awaited_successor(now).is_none() && self.ordered_claim().is_none() {
            self.probe_for_campaign(began);
        }
        let timeout = self.set.election_timeout;
        let tried = self.outside.tried || !self.local.answers();
        let ready = (self.looked_for_campaign(began) && tried) || now.since(began) >= timeout;
        let late = self.speech.is_silent_for(self.set.heartbeat, now);
        if let Some(candidate) = self.role.candidate_mut() {
            if ready {
                candidate.looked();
            }
            // 4.2: asked again at the latest after a heartbeat.
            let unheard = self.speech.number() < candidate.asked();
            candidate.ask(self.speech.last().is_none() || late || unheard);
        }
    }

    /// Excluded nodes take part again when they have answered a later frame.
    fn forgive(&mut self) {
        let now = self.now();
        let echoes: BTreeMap<NodeId, u64> = self
            .peers
            .reachable(now)
            .filter_map(|(node, _, state)| Some((node, self.peers.echo(state)?)))
            .collect();
        if let Some(candidate) = self.role.candidate_mut() {
            candidate.forgive(&echoes);
        }
    }

    /// 4.4: every reachable peer has answered, or had its time and is left out.
    fn everybody_answered(&mut self, now: Time) -> bool {
        let Some(candidate) = self.role.candidate() else { return false };
        let late = now.since(candidate.began()) >= self.set.election_timeout;
        let missing = self.peers.reachable(now).filter(|(node, peer, state)| {
            // A node that has just reported that it has no leader, or that it has not heard the
            // leader for as long, needs no further question.
            let lately = peer.received + self.set.heartbeat * 2 >= candidate.began();
            let without =
                Core::leaderless(state) || self.hears_directly(peer, state, now).is_none();
            let answered = self.peers.echo(state).is_some_and(|echo| echo >= candidate.asked())
                || (lately && without);
            !answered && !candidate.leaves_out(*node)
        });
        // A node that was heard for the first time a moment ago may not have heard this one yet.
        let fresh = self.peers.states(now).filter(|(node, peer, _)| {
            now.since(peer.first) < self.set.peer_timeout && !self.peers.reaches(*node, now)
        });
        let missing = missing.chain(fresh.filter(|_| !late));
        let missing: Vec<NodeId> = missing.map(|(node, _, _)| node).collect();
        if !missing.is_empty() && !late {
            return false;
        }
        self.leave_out(missing);
        true
    }

    /// When a candidate has something to do next.
    pub(crate) fn next_of_candidate(&self) -> Option<Time> {
        let candidate = self.role.candidate()?;
        let now = self.now();
        let timeout = self.set.election_timeout;
        let claim = candidate.claim().map(|claiming| claiming.began);
        let better = candidate.better().map(|(_, since)| since + timeout * 2);
        let times = [
            Some(candidate.began() + timeout),
            Some(candidate.began() + timeout * 2),
            candidate.retry(),
            better,
            better.map(|at| at + self.set.peer_timeout),
            claim.map(|at| at + timeout),
            claim.map(|at| at + timeout * 2),
        ];
        times.into_iter().flatten().filter(|at| *at > now).min()
    }

    /// 4.7: whether a candidate with a better copy has waited long enough for the leader to step
    /// down.
    pub(crate) fn waited_to_be_chosen(&self) -> bool {
        let (now, limit) = (self.now(), self.set.vote_lives());
        self.role.candidate().is_some_and(|candidate| now.since(candidate.began()) >= limit)
    }

    /// 4.4: these are not asked and not waited for until they answer again.
    pub(crate) fn leave_out(&mut self, nodes: Vec<NodeId>) {
        let number = self.speech.number();
        if let Some(candidate) = self.role.candidate_mut() {
            nodes.into_iter().for_each(|node| candidate.leave_out(node, number));
        }
    }

    /// 4.4: the best candidate claims; the others wait for it, but not for ever.
    fn choose(&mut self, now: Time) {
        let own = self.standing();
        if let Some(best) = self.better_than(&own) {
            return self.wait_for(best, now);
        }
        if let Some(candidate) = self.role.candidate_mut() {
            candidate.wait_for(None, now);
        }
        match self.may_claim() {
            Ok(()) => self.claim(),
            Err(reason) => self.warn(reason),
        }
    }

    /// The first of the nodes that rank before this one and are not excluded.
    fn better_than(&self, own: &Standing) -> Option<Standing> {
        let candidate = self.role.candidate()?;
        let reach = self.reach();
        let others = self.contenders().filter(|other| !candidate.leaves_out(other.node));
        let above = others
            .filter(|other| rank(&reach, other, own, &self.set.ablation) == Ordering::Greater);
        above.max_by(|a, b| rank(&reach, a, b, &self.set.ablation))
    }

    fn wait_for(&mut self, best: Standing, now: Time) {
        let patience = self.patience(&best, now);
        // 8: while an older leader may have a lease, no node can lead, whatever its rank. It may have been this one.
        let leased = self.may_vote_at(self.set.me).is_some() || self.own_lease_runs();
        let Some(candidate) = self.role.candidate_mut() else { return };
        match candidate.better() {
            // As long as its load moves the wait has not begun.
            Some((node, since)) if node == best.node && patience.is_some() && !leased => {
                if patience.is_some_and(|patience| now.since(since) >= patience) {
                    candidate.wait_for(None, now);
                    self.leave_out([best.node].into());
                }
            }
            _ => candidate.wait_for(Some(best.node), now),
        }
        if patience.is_none() {
            let why = format!("waiting for {}: it has the best copy", best.node);
            self.warn(WaitsFor::Node.because(why));
        }
    }

    /// How long a better candidate is waited for; `None`: as long as its load moves (2.2).
    fn patience(&self, best: &Standing, now: Time) -> Option<Duration> {
        let coming = best.copy.is_some_and(|copy| copy.state == CopyState::Coming);
        if coming && self.peers.load_moves(best.node, now, LOAD_STALLED) {
            return None;
        }
        let state = self.peers.state(best.node, now);
        let starting = state.is_some_and(|state| state.role == NodeRole::Starting);
        let promised = state.is_some_and(|state| state.promise.is_some());
        let timeout = self.set.election_timeout;
        Some(match (starting, promised) {
            (true, _) => self.set.peer_timeout + timeout,
            // It cannot claim before its promise has ended.
            (_, true) => timeout * 3,
            // It may have to wait an election timeout itself, for answers.
            _ => timeout * 2,
        })
    }

    /// What this node offers in the election.
    pub(crate) fn standing(&self) -> Standing {
        let since = self.role.candidate().map_or(self.clock.wall(), |candidate| candidate.since());
        Standing {
            node: self.set.me,
            living: self.living().is_some(),
            last: self.is_unfit()
                || self.set.witness
                || !self.local.answers()
                || self.own_load_stalled(),
            stopping: self.stop.is_asked(),
            copy: self.local.copy(),
            priority: self.set.priority,
            since,
        }
    }

    fn own_load_stalled(&self) -> bool {
        let loading = self.local.copy().is_some_and(|copy| copy.state == CopyState::Coming);
        loading && self.now().since(self.local.load_moved()) >= LOAD_STALLED
    }

    /// The reachable nodes that can be elected.
    fn contenders(&self) -> impl Iterator<Item = Standing> {
        let now = self.now();
        self.peers.reachable(now).filter_map(|(node, _, state)| {
            let holds = state.copy.is_some_and(|copy| copy.state != CopyState::Blank);
            let starting = state.role == NodeRole::Starting;
            if !Core::leaderless(state) || (starting && !holds) || self.pause_bars(state) {
                return None;
            }
            Some(standing_of(node, state))
        })
    }
}

/// What a peer brings into the election, by its state.
fn standing_of(node: NodeId, state: &State) -> Standing {
    Standing {
        node,
        living: state.living.is_some(),
        last: state.failed_promotion || state.witness || !state.redis_answers,
        stopping: state.stopping,
        copy: state.copy,
        priority: state.priority,
        since: state.since.unwrap_or_default(),
    }
}
