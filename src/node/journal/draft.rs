//! The details of a change that has not ended: phases, candidates and votes.

use std::net::IpAddr;
use std::time::Duration;

use hive_election::events::{Offer as Brought, Phase as Step};
use hive_election::{Epoch, Time};
use hive_status::journal::{Offer, Phase, Vote};

use super::counts::{Histogram, PHASE_NAMES};

/// Maximum number of candidates and votes that are recorded: a real hive has a few dozen nodes at most.
const KEPT: usize = 64;

/// A change that has not ended.
#[derive(Default)]
pub(super) struct Draft {
    /// Why the last leadership ended, as a sentence.
    pub why: String,
    pub offers: Vec<Offer>,
    pub votes: Vec<Vote>,
    running: Option<(Step, Time)>,
    /// The duration of each phase, in the order of [`PHASE_NAMES`].
    spent: [Duration; PHASE_NAMES.len()],
}

impl Draft {
    /// Begins a phase, and ends the one before it.
    pub fn enter(&mut self, step: Step, now: Time) {
        self.forget_opening();
        self.spend(now);
        self.running = Some((step, now));
    }

    /// The leader is lost.
    pub fn lost(&mut self, why: String) {
        self.forget_opening();
        self.why = why;
    }

    /// Whether only clients are waited for.
    pub fn opens(&self) -> bool {
        matches!(self.running, Some((Step::Open, _)))
    }

    /// The next change begins before clients are served after the last one.
    fn forget_opening(&mut self) {
        if self.opens() {
            *self = Draft::default();
        }
    }

    /// Ends the last phase.
    pub fn end(mut self, now: Time) -> Draft {
        self.spend(now);
        self
    }

    fn spend(&mut self, now: Time) {
        if let Some((step, since)) = self.running.take() {
            self.spent[step as usize] += now.since(since);
        }
    }

    /// This node compares these copies. The last comparison counts.
    pub fn chose(&mut self, offers: &[Brought]) {
        self.offers.clear();
        offers.iter().for_each(|offer| self.offered(offer));
    }

    /// A copy as a node offers it now.
    pub fn offered(&mut self, offer: &Brought) {
        let Brought { node, state, offset, keys, priority } = *offer;
        let state = state.map(|state| state.word().to_owned());
        let offer = Offer { node: node.ip, state, offset, keys, priority };
        put(&mut self.offers, offer, |known| known.node == node.ip);
    }

    /// The answer to a vote request.
    pub fn answered(&mut self, by: IpAddr, to: IpAddr, epoch: Epoch, refusal: Option<String>) {
        let granted = refusal.is_none();
        let vote = Vote { by, to, epoch: epoch.0, granted, why: refusal.unwrap_or_default() };
        let key = (by, to, epoch.0);
        put(&mut self.votes, vote, |known| (known.by, known.to, known.epoch) == key);
    }

    /// The phases that occurred, in order.
    pub fn phases(&self) -> Vec<Phase> {
        let us = |spent: Duration| u64::try_from(spent.as_micros()).unwrap_or(u64::MAX);
        let phase =
            |(step, spent): (usize, _)| Phase { name: PHASE_NAMES[step].to_owned(), us: us(spent) };
        self.spent().map(phase).collect()
    }

    /// The duration of all phases.
    pub fn whole(&self) -> Duration {
        self.spent.iter().sum()
    }

    /// Adds each phase to its histogram.
    pub fn count(&self, phases: &mut [Histogram; PHASE_NAMES.len()]) {
        self.spent().for_each(|(step, spent)| phases[step].observe(spent));
    }

    fn spent(&self) -> impl Iterator<Item = (usize, Duration)> {
        self.spent.into_iter().enumerate().filter(|(_, spent)| !spent.is_zero())
    }
}

/// Replaces an equal element, or adds the new one if there is room.
fn put<T>(all: &mut Vec<T>, new: T, same: impl Fn(&T) -> bool) {
    match all.iter().position(same) {
        Some(at) => all[at] = new,
        None if all.len() < KEPT => all.push(new),
        None => {}
    }
}
