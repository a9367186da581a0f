//! Probes of Redis servers (ELECTION 4.3): what was asked, and the newest answers.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::time::Duration;

use crate::io::{Action, RedisView};
use crate::timing::{ANSWER_STALE, PROBE_LOST};
use crate::types::{Copy, RedisAddr, Time};

/// One address that was asked.
#[derive(Debug, Default)]
struct Probe {
    /// The question that is out, and the best copy known when it was sent.
    out: Option<(Time, Option<Copy>)>,
    /// The newest answer.
    answer: Option<Answer>,
}

/// What was found at an address.
#[derive(Clone, Copy, Debug, Hash)]
pub struct Answer {
    pub view: RedisView,
    /// When the question was sent: everything in the answer is younger.
    pub asked: Time,
    /// The best copy known when the question was sent: a living master is not behind it.
    pub bar: Option<Copy>,
    heard: Time,
}

/// All probes.
#[derive(Debug, Default)]
pub struct Look {
    probes: BTreeMap<RedisAddr, Probe>,
}

impl Look {
    /// Asks this address, unless an answer to a question at least as young as `after` is there or out. Returns whether
    /// it asked.
    pub fn want(
        &mut self,
        addr: RedisAddr,
        after: Time,
        now: Time,
        bar: Option<Copy>,
        out: &mut Vec<Action>,
    ) -> bool {
        let probe = self.probes.entry(addr).or_default();
        let asked = probe.out.is_some_and(|(at, _)| now.since(at) < PROBE_LOST);
        let answered = probe.answer.is_some_and(|answer| answer.asked >= after);
        if asked || answered {
            return false;
        }
        probe.out = Some((now, bar));
        out.push(Action::Probe(addr));
        true
    }

    /// Questions that are out.
    pub fn asking(&self, now: Time) -> usize {
        let out = |probe: &&Probe| probe.out.is_some_and(|(at, _)| now.since(at) < PROBE_LOST);
        self.probes.values().filter(out).count()
    }

    /// When the question was sent that this address answered last.
    pub fn asked(&self, addr: RedisAddr) -> Option<Time> {
        self.probes.get(&addr)?.answer.map(|answer| answer.asked)
    }

    /// An answer came.
    pub fn answer(&mut self, addr: RedisAddr, view: RedisView, now: Time) {
        if let Some(probe) = self.probes.get_mut(&addr)
            && let Some((asked, bar)) = probe.out.take()
        {
            probe.answer = Some(Answer { view, asked, bar, heard: now });
        }
    }

    /// The newest answer, if it still says something.
    pub fn at(&self, addr: RedisAddr, now: Time) -> Option<Answer> {
        let answer = self.probes.get(&addr)?.answer?;
        (now.since(answer.heard) < ANSWER_STALE).then_some(answer)
    }

    /// The newest answer of at most this age.
    pub fn heard(&self, addr: RedisAddr, now: Time, within: Duration) -> Option<RedisView> {
        let answer = self.probes.get(&addr)?.answer?;
        (now.since(answer.heard) < within).then_some(answer.view)
    }

    /// The newest answer, however old.
    pub fn last(&self, addr: RedisAddr) -> Option<RedisView> {
        self.probes.get(&addr)?.answer.map(|answer| answer.view)
    }

    /// Whether this address answered a question at least as young as `after`.
    pub fn answered(&self, addr: RedisAddr, after: Time) -> bool {
        let answer = self.probes.get(&addr).and_then(|probe| probe.answer);
        answer.is_some_and(|answer| answer.asked >= after)
    }

    /// Keeps only these addresses.
    pub fn keep(&mut self, targets: &Targets) {
        self.probes.retain(|addr, _| targets.all.contains(addr));
    }

    pub fn answers(&self, now: Time) -> impl Iterator<Item = (RedisAddr, Answer)> {
        self.probes.keys().filter_map(move |addr| Some((*addr, self.at(*addr, now)?)))
    }
}

/// Where a master might be.
#[derive(Debug, Default)]
pub struct Targets {
    /// Somebody says that the master is there.
    pub named: BTreeSet<RedisAddr>,
    /// These, and all other addresses at which a Redis of this hive may be.
    pub all: BTreeSet<RedisAddr>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::examples::MASTER;

    #[test]
    fn an_address_is_asked_once_until_it_answers() {
        let (mut look, mut out) = (Look::default(), Vec::new());
        assert!(look.want(MASTER.addr, Time(0), Time(5), None, &mut out));
        assert!(!look.want(MASTER.addr, Time(5), Time(6), None, &mut out), "it is being asked");
        look.answer(MASTER.addr, RedisView::Busy, Time(7));
        assert!(look.answered(MASTER.addr, Time(5)) && !look.answered(MASTER.addr, Time(6)));
        assert!(
            !look.want(MASTER.addr, Time(5), Time(8), None, &mut out),
            "the answer is new enough"
        );
        assert!(look.want(MASTER.addr, Time(6), Time(8), None, &mut out));
        assert_eq!(out, [Action::Probe(MASTER.addr), Action::Probe(MASTER.addr)]);
    }

    #[test]
    fn an_old_answer_says_nothing_about_now() {
        let (mut look, mut out) = (Look::default(), Vec::new());
        look.want(MASTER.addr, Time(0), Time(0), None, &mut out);
        look.answer(MASTER.addr, RedisView::Gone, Time(0));
        assert!(look.at(MASTER.addr, Time(1)).is_some());
        assert!(look.at(MASTER.addr, Time(0) + ANSWER_STALE).is_none());
        assert_eq!(look.last(MASTER.addr), Some(RedisView::Gone));
    }
}
