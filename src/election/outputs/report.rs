//! Events for people. Nothing is decided here.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use crate::Election;
use crate::cause::Cause;
use crate::events::{CopySummary, Event, EventKind, NewLeader, Phase};
use crate::frame::VoteRefusalReason;
use crate::state::CandidateState;
use crate::types::{DataCopy, Epoch, Leadership, NodeId, RedisRole};
use crate::waits::WaitReason;

impl Election {
    /// The events since the last call, oldest first. To be called after [`Election::handle`].
    pub fn take_events(&mut self) -> Vec<Event> {
        self.event_log.take()
    }

    /// Adds an event.
    pub(crate) fn report(&mut self, kind: EventKind, epoch: Epoch, reason: impl Into<String>) {
        self.event_log.push(Event { at: self.clock.wall(), epoch, kind, reason: reason.into() });
    }

    /// A phase of a change begins.
    pub(crate) fn report_phase(&mut self, phase: Phase) {
        self.report(EventKind::Phase(phase), self.epochs.highest(), "");
    }

    /// Warns once per reason.
    pub(crate) fn report_wait_reason(&mut self, reason: WaitReason) {
        let text = reason.text.clone();
        if self.heartbeats.set_wait_reason(reason) && !text.is_empty() {
            let is_waiting = self.leadership().is_none() && !self.shutdown.is_requested();
            let kind = if is_waiting { EventKind::Waiting } else { EventKind::Warning };
            self.report(kind, self.epochs.highest(), text);
        }
    }

    /// Reports a new leadership, before the role changes. The last leadership may have ended unnoticed, while this
    /// process was stopped.
    pub(crate) fn report_new_leader(
        &mut self,
        kind: fn(NewLeader) -> EventKind,
        leadership: Leadership,
        cause: Option<Cause>,
        reason: String,
    ) {
        let previous_master = self.role.last_leadership().map(|last| last.master);
        let cause = cause.or(self.event_log.cause());
        let planned = match self.role.candidate().and_then(CandidateState::successor) {
            Some(successor) => successor == leadership.leader,
            None if leadership.leader == self.settings.me => cause == Some(Cause::Planned),
            // The request to hold clients was late, and the leader did not wait for this node.
            None => self.event_log.was_transferred(&leadership),
        };
        let cause = match cause {
            // Other nodes only heard that the leader stepped down.
            _ if planned => Cause::Planned,
            Some(cause) => cause,
            None if previous_master.is_some() => Cause::Suspended,
            None => Cause::Started,
        };
        let duration = self.role.leaderless_for(self.now());
        let leader = NewLeader { leadership, previous_master, planned, cause, duration };
        self.report(kind(leader), leadership.epoch, reason);
        self.event_log.record_leader_found();
    }

    /// Reports the answer to a vote request.
    pub(crate) fn report_vote_answer(
        &mut self,
        voter: NodeId,
        candidate: NodeId,
        epoch: Epoch,
        refusal: Option<VoteRefusalReason>,
        copy: Option<DataCopy>,
    ) {
        let priority = self.peers.heartbeat(voter, self.now());
        let priority = priority.map_or(self.settings.priority, |heartbeat| heartbeat.priority);
        let summary = copy.map(|copy| CopySummary::new(voter, Some(copy), priority));
        let refusal = refusal.map(|reason| reason.to_string());
        self.report(
            EventKind::VoteAnswered { voter, candidate, refusal, copy: summary },
            epoch,
            "",
        );
    }

    /// What all candidates bring into the election, this node first.
    pub(crate) fn copy_summaries(&self) -> Vec<CopySummary> {
        let own = CopySummary::new(self.settings.me, self.local.copy(), self.settings.priority);
        let others = self.peers.reachable(self.now());
        let others = others
            .map(|(node, _, heartbeat)| CopySummary::new(node, heartbeat.copy, heartbeat.priority));
        [own].into_iter().chain(others).collect()
    }

    /// Notes what the master reports about its data. If it is a new one, reports what it lacks.
    pub(crate) fn report_lost_bytes(&mut self) {
        let Some(last) = self.role.last_leadership() else { return };
        let reported = self.peers.heartbeat(last.leader, self.now()).and_then(|leader| leader.copy);
        let reported = reported.map(|copy| copy.info);
        let watched = self.remote_copies.watched_info().map(|(info, _)| info);
        let known = [self.local.info(), watched, reported].into_iter().flatten();
        let restores = self.term_of(last.master.run_id).unwrap_or_default().restores;
        for info in
            known.filter(|info| info.run_id == last.master.run_id && info.role == RedisRole::Master)
        {
            if let Some(bytes) = self.event_log.record_master_info(info, restores) {
                self.report(EventKind::BytesLost { bytes }, last.epoch, "");
            }
        }
    }

    /// Reports that there is no leader, if that lasts.
    pub(crate) fn report_leaderless(&mut self) {
        let (now, since) = (self.now(), self.role.leader_lost_at());
        let is_starting = self.role.last_leadership().is_none();
        if self.leadership().is_none()
            && self.event_log.should_report_leaderless(since, is_starting, now)
        {
            let (since, reason) = (now.since(since), self.heartbeats.wait_reason().text.clone());
            self.report(EventKind::Leaderless { duration: since }, self.epochs.highest(), reason);
        }
    }
}
