//! ELECTION 4, Frames: the state messages of this node, and when they are sent.

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::frame::{FactSheet, Following, Frame, LeaderNews, Message, Promise, Resignation, State};
use crate::io::Action;
use crate::state::Candidate;
use crate::timing::{PROMOTION_FAILED, RESIGNATION_TOLD};
use crate::trouble::Troubles;
use crate::types::{Leadership, NodeId, NodeRole, Time, Wall};
use crate::{Core, Role};

/// Maximum number of items of one kind that are passed on.
const NEWS_MAX: usize = 32;

impl Core {
    /// Sends a state message if a heartbeat is due, something has changed, or a node has asked.
    pub(crate) fn speak(&mut self) {
        let now = self.now();
        let state = self.state();
        let steady = steady(&state);
        if self.speech.is_due(&steady, self.set.heartbeat, now) || self.lease_is_news() {
            self.lease_spoken();
            self.speech.said(steady, now);
            let frame = self.frame(Message::State(Box::new(state)));
            self.out.push(Action::Broadcast(frame));
        }
    }

    /// Creates a frame of this node.
    pub(crate) fn frame(&mut self, mut message: Message) -> Frame {
        message.part_terms();
        let number = self.speech.count();
        self.note_sent(number);
        Frame { node: self.set.me, incarnation: self.set.incarnation, number, message }
    }

    /// Sends a message to one node.
    pub(crate) fn send(&mut self, to: NodeId, message: Message) {
        let frame = self.frame(message);
        self.out.push(Action::Send { to, frame });
    }

    fn state(&self) -> State {
        let now = self.now();
        let candidate = self.role.candidate();
        let leaderless = self.leadership().is_none();
        State {
            epoch: self.epochs.highest(),
            role: self.role.name(),
            start_age_ms: now.since(self.clock.started()).as_millis() as u64,
            stopping: self.stop.is_asked(),
            asks: candidate.map_or(self.asks_unprompted(now), Candidate::is_asking),
            witness: self.set.witness,
            priority: self.set.priority,
            failed_promotion: self.is_unfit(),
            redis: (!self.set.witness).then_some(self.set.redis),
            copy: self.local.copy(),
            redis_answers: self.local.answers(),
            follows: self.follows(now),
            since: candidate.map(Candidate::since),
            promise: self.stated_promise(),
            living: if leaderless && self.look_is_ready() { self.living() } else { None },
            resignations: self.fresh_resignations(now),
            leaders: self.leaders_heard(now),
            sheets: self.sheets(now),
            hears: self.peers.hears(now),
            usable: self.usable(),
            pause: self.pause.newest(),
            reach: u16::try_from(self.own_reach()).unwrap_or(u16::MAX),
            clock: self.clock.wall(),
            version: self.set.version,
            troubles: self.speech.troubles(),
            states_terms: !self.set.ablation.no_terms,
            hears_terms: self.hears_terms(),
            term: None,
            master_term: self.master_term(),
            sheet_terms: Vec::new(),
            membership: self.members.own().clone(),
            abstains: self.abstains(),
            sync: self.sync_state(),
            place: self.set.place.clone(),
            pause_left_ms: self.pause.left_ms(self.clock.boot()),
            peer_timeout_ms: u32::try_from(self.set.peer_timeout.as_millis()).unwrap_or(u32::MAX),
            handed_over: self.pause.is_handed_over(),
        }
    }

    /// The claim that is not to be disturbed: another's, or the own one that stands on an order.
    fn stated_promise(&self) -> Option<Promise> {
        let given = self.role.vote().map(|p| Promise { epoch: p.epoch, to: p.to });
        given.or(self.ordered_claim())
    }

    /// A node that has just started asks once, and with every heartbeat, to avoid a reply loop. So
    /// does a leader whose lease depends on the answers.
    fn asks_unprompted(&self, now: Time) -> bool {
        let first = self.speech.number() < self.speech.first_awake();
        let beat = self.speech.is_silent_for(self.set.heartbeat, now);
        match self.role.now() {
            Role::Starting => first || beat,
            Role::Leading(_) => beat && self.needs_quorum(),
            Role::Candidate(_) | Role::Following(_) => false,
        }
    }

    /// Whether this node recently failed to promote its Redis (2.6).
    pub(crate) fn failed_lately(&self) -> bool {
        self.orders.promotion_failed_within(PROMOTION_FAILED, self.now())
    }

    /// Whether its Redis should be no master while there is another one.
    pub(crate) fn is_unfit(&self) -> bool {
        self.failed_lately() || self.is_shut()
    }

    fn follows(&self, now: Time) -> Option<Following> {
        let leadership = self.leadership()?;
        let heard = if leadership.leader == self.set.me {
            Some(0)
        } else {
            let peer = self.peers.heard(leadership.leader, now);
            let same = peer.filter(|peer| peer.incarnation == leadership.incarnation);
            same.map(|peer| age_ms(now, peer.heard))
        };
        Some(Following { leadership, heard_ms: heard, lease_ms: self.lease_ms() })
    }

    /// Leaders heard directly; news of them goes one hop, so that it cannot outlive them.
    fn leaders_heard(&self, now: Time) -> Vec<LeaderNews> {
        let news = |leadership: Leadership, at| LeaderNews { leadership, age_ms: age_ms(now, at) };
        let own = self.role.leader().map(|leader| news(leader.leadership, now));
        let heard = self.peers.all_heard(now).filter_map(|(node, peer)| {
            peer.leads(node).map(|leadership| news(leadership, peer.received))
        });
        own.into_iter().chain(heard).take(NEWS_MAX).collect()
    }

    /// The facts of this leader and of leaders that are heard directly, which are passed on once
    /// (5).
    fn sheets(&self, now: Time) -> Vec<FactSheet> {
        let own = self.role.leader().map_or(Vec::new(), |leader| leader.rivals.sheets().to_vec());
        let heard = self.peers.states(now).flat_map(|(node, _, state)| {
            state.sheets.iter().filter(move |sheet| sheet.leadership.leader == node).copied()
        });
        own.into_iter().chain(heard).take(NEWS_MAX).collect()
    }

    /// Resignations are passed on for a short time and remembered for a long one, so that they
    /// disappear eventually.
    fn fresh_resignations(&self, now: Time) -> Vec<Resignation> {
        self.resignations.within(RESIGNATION_TOLD, now).take(NEWS_MAX).copied().collect()
    }

    /// Remembers that a leadership ended.
    pub(crate) fn note_resignation(&mut self, resignation: Resignation, now: Time) {
        // 4.5: the node that received the vote has led and stepped down.
        let fulfilled = self.role.vote().is_some_and(|promise| {
            promise.to == resignation.leader && promise.epoch <= resignation.epoch
        });
        if fulfilled {
            self.role.end_vote();
        }
        self.resignations.note(resignation, now);
    }
}

/// Milliseconds from `at` to `now`.
pub(crate) fn age_ms(now: Time, at: Time) -> u32 {
    u32::try_from(now.since(at).as_millis()).unwrap_or(u32::MAX)
}

/// A state without what changes all the time: only a change of the rest is news.
fn steady(state: &State) -> State {
    let mut steady = state.clone();
    (steady.start_age_ms, steady.clock, steady.pause_left_ms) = (0, Wall(0), None);
    // What is only for people waits for the next heartbeat.
    steady.troubles = Troubles::default();
    steady.asks &= steady.role != NodeRole::Leader;
    steady.hears.iter_mut().for_each(|heard| heard.number = 0);
    steady.leaders.iter_mut().for_each(|news| news.age_ms = 0);
    if let Some(follows) = &mut steady.follows {
        follows.heard_ms = follows.heard_ms.map(|_| 0);
        follows.lease_ms = follows.lease_ms.map(|_| 0);
    }
    if let Some(living) = &mut steady.living {
        (living.offset, living.dataset_bytes, living.keys) = (0, 0, 0);
    }
    if let Some(copy) = &mut steady.copy {
        (copy.offset, copy.passport.offset, copy.passport.keys) = (0, 0, 0);
        (copy.passport.dataset_bytes, copy.passport.loaded_bytes) = (0, 0);
        copy.passport.replicas = 0;
    }
    steady
}
