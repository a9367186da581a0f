//! The details of a change that has not ended: phases, candidates and votes.

use std::net::IpAddr;
use std::time::Duration;

use hive_election::events::{CopySummary as Brought, Phase as Step};
use hive_election::{Epoch, Time};
use hive_status::journal::{CandidateCopy, TransitionPhase, VoteRecord};

use super::counts::{DurationHistogram, PHASE_NAMES};

/// Maximum number of candidates and votes that are recorded: a real hive has a few dozen nodes at most.
const MAX_RECORDED: usize = 64;

/// A change that has not ended.
#[derive(Default)]
pub(super) struct PendingChange {
    /// Why the last leadership ended, as a sentence.
    pub reason: String,
    pub offers: Vec<CandidateCopy>,
    pub votes: Vec<VoteRecord>,
    current_phase: Option<(Step, Time)>,
    /// The duration of each phase, in the order of [`PHASE_NAMES`].
    durations: [Duration; PHASE_NAMES.len()],
}

impl PendingChange {
    /// Begins a phase, and ends the one before it.
    pub fn enter_phase(&mut self, phase: Step, now: Time) {
        self.reset_if_opening();
        self.end_phase(now);
        self.current_phase = Some((phase, now));
    }

    /// The leader is lost.
    pub fn record_leader_lost(&mut self, reason: String) {
        self.reset_if_opening();
        self.reason = reason;
    }

    /// Whether only clients are waited for.
    pub fn is_opening(&self) -> bool {
        matches!(self.current_phase, Some((Step::Open, _)))
    }

    /// The next change begins before clients are served after the last one.
    fn reset_if_opening(&mut self) {
        if self.is_opening() {
            *self = PendingChange::default();
        }
    }

    /// Ends the last phase.
    pub fn finish(mut self, now: Time) -> PendingChange {
        self.end_phase(now);
        self
    }

    fn end_phase(&mut self, now: Time) {
        if let Some((phase, since)) = self.current_phase.take() {
            self.durations[phase as usize] += now.since(since);
        }
    }

    /// This node compares these copies. The last comparison counts.
    pub fn set_offers(&mut self, offers: &[Brought]) {
        self.offers.clear();
        offers.iter().for_each(|offer| self.record_offer(offer));
    }

    /// A copy as a node offers it now.
    pub fn record_offer(&mut self, offer: &Brought) {
        let Brought { node, state, offset, keys, priority } = *offer;
        let state = state.map(|state| state.as_str().to_owned());
        let offer = CandidateCopy { node: node.ip, state, offset, keys, priority };
        upsert(&mut self.offers, offer, |existing| existing.node == node.ip);
    }

    /// The answer to a vote request.
    pub fn record_vote(
        &mut self,
        voter: IpAddr,
        candidate: IpAddr,
        epoch: Epoch,
        refusal: Option<String>,
    ) {
        let granted = refusal.is_none();
        let vote = VoteRecord {
            by: voter,
            to: candidate,
            epoch: epoch.0,
            granted,
            why: refusal.unwrap_or_default(),
        };
        let key = (voter, candidate, epoch.0);
        upsert(&mut self.votes, vote, |existing| (existing.by, existing.to, existing.epoch) == key);
    }

    /// The phases that occurred, in order.
    pub fn phases(&self) -> Vec<TransitionPhase> {
        let micros = |duration: Duration| u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        let phase = |(index, duration): (usize, _)| TransitionPhase {
            name: PHASE_NAMES[index].to_owned(),
            us: micros(duration),
        };
        self.phase_durations().map(phase).collect()
    }

    /// The duration of all phases.
    pub fn total_duration(&self) -> Duration {
        self.durations.iter().sum()
    }

    /// Adds each phase to its histogram.
    pub fn observe_phases(&self, histograms: &mut [DurationHistogram; PHASE_NAMES.len()]) {
        self.phase_durations().for_each(|(index, duration)| histograms[index].observe(duration));
    }

    fn phase_durations(&self) -> impl Iterator<Item = (usize, Duration)> {
        self.durations.into_iter().enumerate().filter(|(_, duration)| !duration.is_zero())
    }
}

/// Replaces an equal element, or adds the new one if there is room.
fn upsert<T>(items: &mut Vec<T>, item: T, is_same: impl Fn(&T) -> bool) {
    match items.iter().position(is_same) {
        Some(index) => items[index] = item,
        None if items.len() < MAX_RECORDED => items.push(item),
        None => {}
    }
}
