//! Events for people. Nothing is decided here.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use crate::Core;
use crate::cause::Cause;
use crate::events::{Event, EventKind, NewLeader, Offer, Phase};
use crate::frame::DenialReason;
use crate::state::Candidate;
use crate::types::{Copy, Epoch, Leadership, NodeId, RedisRole};
use crate::waits::Wait;

impl Core {
    /// The events since the last call, oldest first. To be called after [`Core::handle`].
    pub fn take_events(&mut self) -> Vec<Event> {
        self.story.take()
    }

    /// Adds an event.
    pub(crate) fn report(&mut self, kind: EventKind, epoch: Epoch, reason: impl Into<String>) {
        self.story.add(Event { at: self.clock.wall(), epoch, kind, reason: reason.into() });
    }

    /// A phase of a change begins.
    pub(crate) fn phase(&mut self, phase: Phase) {
        self.report(EventKind::Phase(phase), self.epochs.highest(), "");
    }

    /// Warns once per reason.
    pub(crate) fn warn(&mut self, reason: Wait) {
        let text = reason.text.clone();
        if self.speech.wait_for(reason) && !text.is_empty() {
            let waits = self.leadership().is_none() && !self.stop.is_asked();
            let kind = if waits { EventKind::Waiting } else { EventKind::Warning };
            self.report(kind, self.epochs.highest(), text);
        }
    }

    /// Reports a new leadership, before the role changes. The last leadership may have ended unnoticed, while this
    /// process was stopped.
    pub(crate) fn report_leader(
        &mut self,
        kind: fn(NewLeader) -> EventKind,
        leadership: Leadership,
        cause: Option<Cause>,
        reason: String,
    ) {
        let before = self.role.last().map(|last| last.master);
        let cause = cause.or(self.story.cause());
        let planned = match self.role.candidate().and_then(Candidate::successor) {
            Some(successor) => successor == leadership.leader,
            None if leadership.leader == self.set.me => cause == Some(Cause::Planned),
            // The request to hold clients was late, and the leader did not wait for this node.
            None => self.story.was_ordered(&leadership),
        };
        let cause = match cause {
            // Other nodes only heard that the leader stepped down.
            _ if planned => Cause::Planned,
            Some(cause) => cause,
            None if before.is_some() => Cause::Slept,
            None => Cause::Started,
        };
        let took = self.role.leaderless_for(self.now());
        let leader = NewLeader { leadership, before, planned, cause, took };
        self.report(kind(leader), leadership.epoch, reason);
        self.story.has_leader();
    }

    /// Reports the answer to a vote request.
    pub(crate) fn report_answer(
        &mut self,
        by: NodeId,
        to: NodeId,
        epoch: Epoch,
        refusal: Option<DenialReason>,
        copy: Option<Copy>,
    ) {
        let priority = self.peers.state(by, self.now());
        let priority = priority.map_or(self.set.priority, |state| state.priority);
        let offer = copy.map(|copy| Offer::new(by, Some(copy), priority));
        let refusal = refusal.map(|reason| reason.to_string());
        self.report(EventKind::Answered { by, to, refusal, offer }, epoch, "");
    }

    /// What all candidates bring into the election, this node first.
    pub(crate) fn offers(&self) -> Vec<Offer> {
        let own = Offer::new(self.set.me, self.local.copy(), self.set.priority);
        let others = self.peers.reachable(self.now());
        let others = others.map(|(node, _, state)| Offer::new(node, state.copy, state.priority));
        [own].into_iter().chain(others).collect()
    }

    /// Notes what the master reports about its data. If it is a new one, reports what it lacks.
    pub(crate) fn report_loss(&mut self) {
        let Some(last) = self.role.last() else { return };
        let told = self.peers.state(last.leader, self.now()).and_then(|leader| leader.copy);
        let told = told.map(|copy| copy.passport);
        let watched = self.copies.watched_passport().map(|(passport, _)| passport);
        let known = [self.local.passport(), watched, told].into_iter().flatten();
        let restores = self.term_of(last.master.run_id).unwrap_or_default().restores;
        for passport in known.filter(|passport| {
            passport.run_id == last.master.run_id && passport.role == RedisRole::Master
        }) {
            if let Some(bytes) = self.story.read(passport, restores) {
                self.report(EventKind::BytesLost { bytes }, last.epoch, "");
            }
        }
    }

    /// Reports that there is no leader, if that lasts.
    pub(crate) fn report_leaderless(&mut self) {
        let (now, since) = (self.now(), self.role.lost_at());
        let starts = self.role.last().is_none();
        if self.leadership().is_none() && self.story.is_leaderless(since, starts, now) {
            let (since, why) = (now.since(since), self.speech.waits_for().text.clone());
            self.report(EventKind::Leaderless { since }, self.epochs.highest(), why);
        }
    }
}
