//! Probes of Redis servers (ELECTION 4.3): what was asked, and the newest answers.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::time::Duration;

use crate::io::{Action, RedisState};
use crate::timing::{MAX_PROBE_AGE, PROBE_TIMEOUT};
use crate::types::{DataCopy, RedisAddr, Time};

/// One address that was asked.
#[derive(Debug, Default)]
struct ProbeSlot {
    /// The question that is out, and the best copy known when it was sent.
    pending: Option<(Time, Option<DataCopy>)>,
    /// The newest answer.
    outcome: Option<ProbeOutcome>,
}

/// What was found at an address.
#[derive(Clone, Copy, Debug, Hash)]
pub struct ProbeOutcome {
    pub state: RedisState,
    /// When the question was sent: everything in the answer is younger.
    pub sent_at: Time,
    /// The best copy known when the question was sent: a living master is not behind it.
    pub best_copy: Option<DataCopy>,
    received_at: Time,
}

/// All probes.
#[derive(Debug, Default)]
pub struct ProbeCache {
    slots: BTreeMap<RedisAddr, ProbeSlot>,
}

impl ProbeCache {
    /// Asks this address, unless an answer to a question at least as young as `after` is there or out. Returns whether
    /// it asked.
    pub fn request(
        &mut self,
        addr: RedisAddr,
        not_before: Time,
        now: Time,
        best_copy: Option<DataCopy>,
        actions: &mut Vec<Action>,
    ) -> bool {
        let slot = self.slots.entry(addr).or_default();
        let is_pending = slot.pending.is_some_and(|(at, _)| now.since(at) < PROBE_TIMEOUT);
        let answered = slot.outcome.is_some_and(|outcome| outcome.sent_at >= not_before);
        if is_pending || answered {
            return false;
        }
        slot.pending = Some((now, best_copy));
        actions.push(Action::Probe(addr));
        true
    }

    /// Questions that are out.
    pub fn pending_count(&self, now: Time) -> usize {
        let is_pending =
            |slot: &&ProbeSlot| slot.pending.is_some_and(|(at, _)| now.since(at) < PROBE_TIMEOUT);
        self.slots.values().filter(is_pending).count()
    }

    /// When the question was sent that this address answered last.
    pub fn last_sent_at(&self, addr: RedisAddr) -> Option<Time> {
        self.slots.get(&addr)?.outcome.map(|outcome| outcome.sent_at)
    }

    /// An answer came.
    pub fn record(&mut self, addr: RedisAddr, state: RedisState, now: Time) {
        if let Some(slot) = self.slots.get_mut(&addr)
            && let Some((sent_at, best_copy)) = slot.pending.take()
        {
            slot.outcome = Some(ProbeOutcome { state, sent_at, best_copy, received_at: now });
        }
    }

    /// The newest answer, if it still says something.
    pub fn fresh(&self, addr: RedisAddr, now: Time) -> Option<ProbeOutcome> {
        let outcome = self.slots.get(&addr)?.outcome?;
        (now.since(outcome.received_at) < MAX_PROBE_AGE).then_some(outcome)
    }

    /// The newest answer of at most this age.
    pub fn state_within(
        &self,
        addr: RedisAddr,
        now: Time,
        max_age: Duration,
    ) -> Option<RedisState> {
        let outcome = self.slots.get(&addr)?.outcome?;
        (now.since(outcome.received_at) < max_age).then_some(outcome.state)
    }

    /// The newest answer, however old.
    pub fn last_state(&self, addr: RedisAddr) -> Option<RedisState> {
        self.slots.get(&addr)?.outcome.map(|outcome| outcome.state)
    }

    /// Whether this address answered a question at least as young as `after`.
    pub fn has_outcome_since(&self, addr: RedisAddr, not_before: Time) -> bool {
        let outcome = self.slots.get(&addr).and_then(|slot| slot.outcome);
        outcome.is_some_and(|outcome| outcome.sent_at >= not_before)
    }

    /// Keeps only these addresses.
    pub fn retain(&mut self, targets: &ProbeTargets) {
        self.slots.retain(|addr, _| targets.all.contains(addr));
    }

    pub fn all_fresh(&self, now: Time) -> impl Iterator<Item = (RedisAddr, ProbeOutcome)> {
        self.slots.keys().filter_map(move |addr| Some((*addr, self.fresh(*addr, now)?)))
    }
}

/// Where a master might be.
#[derive(Debug, Default)]
pub struct ProbeTargets {
    /// Somebody says that the master is there.
    pub likely_masters: BTreeSet<RedisAddr>,
    /// These, and all other addresses at which a Redis of this hive may be.
    pub all: BTreeSet<RedisAddr>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::examples::MASTER;

    #[test]
    fn an_address_is_probed_once_until_it_answers() {
        let (mut probes, mut actions) = (ProbeCache::default(), Vec::new());
        assert!(probes.request(MASTER.addr, Time(0), Time(5), None, &mut actions));
        assert!(
            !probes.request(MASTER.addr, Time(5), Time(6), None, &mut actions),
            "it is being asked"
        );
        probes.record(MASTER.addr, RedisState::Busy, Time(7));
        assert!(
            probes.has_outcome_since(MASTER.addr, Time(5))
                && !probes.has_outcome_since(MASTER.addr, Time(6))
        );
        assert!(
            !probes.request(MASTER.addr, Time(5), Time(8), None, &mut actions),
            "the answer is new enough"
        );
        assert!(probes.request(MASTER.addr, Time(6), Time(8), None, &mut actions));
        assert_eq!(actions, [Action::Probe(MASTER.addr), Action::Probe(MASTER.addr)]);
    }

    #[test]
    fn an_old_outcome_is_not_fresh() {
        let (mut probes, mut actions) = (ProbeCache::default(), Vec::new());
        probes.request(MASTER.addr, Time(0), Time(0), None, &mut actions);
        probes.record(MASTER.addr, RedisState::Gone, Time(0));
        assert!(probes.fresh(MASTER.addr, Time(1)).is_some());
        assert!(probes.fresh(MASTER.addr, Time(0) + MAX_PROBE_AGE).is_none());
        assert_eq!(probes.last_state(MASTER.addr), Some(RedisState::Gone));
    }
}
