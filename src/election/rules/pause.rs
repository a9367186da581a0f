//! Pause mode (ELECTION 6): no failovers and no other automatic changes of the master.
//!
//! The pause spreads with the heartbeats, so it lasts as long as one node keeps running. It ends
//! when an operator resumes or its time is over.
//!
//! Invariant: all nodes that hear each other agree on the newest change, and during a pause an
//! election keeps the master.

mod site_takeover;

use core::time::Duration;

use crate::facts::Facts;
use crate::facts::epochs::is_plausible;
use crate::frame::{Heartbeat, Pause, StepDown, SurvivingMaster};
use crate::rules::pause::site_takeover::SiteTakeoverState;
use crate::rules::{SyncReplicas, compat, surviving_master};
use crate::{Leadership, Master, NodeId, NodeRole, RedisAddr, Time, WallTime};

pub const PAUSED_MESSAGE: &str = "failovers are paused: run `redis-hive resume` first";

/// Each change of pause mode raises a counter, and the highest counter wins. An operator's request
/// adds more than an expiry, so extending a pause wins over its simultaneous expiry on other nodes.
const REQUEST_INCREMENT: u64 = 2;

const EXPIRY_INCREMENT: u64 = 1;

/// The newest change of pause mode that this node knows.
#[derive(Debug, Default)]
pub(crate) struct PauseState {
    newest: Option<Pause>,
    end: Option<PauseEnd>,
    takeover: SiteTakeoverState,
    reported: bool,
}

/// When a pause ends by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PauseEnd {
    /// On the boot-time clock, which also runs while the machine sleeps.
    at: Time,
    /// On the wall clock, only for display.
    wall_time: WallTime,
}

impl PauseState {
    /// Adopts the pause and the takeover of a peer if they are newer.
    pub(crate) fn record_pause(&mut self, facts: &Facts, from: NodeId, heartbeat: &Heartbeat) {
        self.record_takeover(facts, from, heartbeat);
        // The pause of a takeover that has ended, or is about other data, is none of this node's.
        if !heartbeat.handed_over || self.is_taken_over() {
            let end = heartbeat.pause_left_ms.map(|ms| pause_end_after(facts, ms));
            self.merge(heartbeat.pause, end);
        }
    }

    /// Whether the pause keeps this node from leading. Such a node must not refuse its vote on the
    /// grounds that it ranks higher, or no node would lead although the master works.
    pub(crate) fn blocks_own_candidacy(&self, facts: &Facts, sync: &SyncReplicas) -> bool {
        let allowed = |surviving: SurvivingMaster| {
            self.allows_master(facts, &surviving, Some(facts.settings.redis))
        };
        self.blocks_new_master(facts) && !surviving_master::find(facts, sync).is_some_and(allowed)
    }

    /// Whether the pause keeps the sender of this heartbeat from leading.
    pub(crate) fn blocks_candidacy_of(&self, facts: &Facts, heartbeat: &Heartbeat) -> bool {
        let allowed =
            |surviving: SurvivingMaster| self.allows_master(facts, &surviving, heartbeat.redis);
        self.blocks_new_master(facts) && !heartbeat.surviving_master.is_some_and(allowed)
    }

    /// Whether a candidate may lead with this surviving master during a pause. `redis` is the
    /// address of the candidate's own Redis. Any node may if the master stays the same. While a
    /// node of the first release takes part, only the master's own node may, as in that release.
    pub(crate) fn allows_master(
        &self,
        facts: &Facts,
        surviving: &SurvivingMaster,
        redis: Option<RedisAddr>,
    ) -> bool {
        // A master of a later epoch also counts as unchanged: its leader may have moved the master
        // before this node noticed.
        let same_master = |last: Leadership| {
            last.master.run_id == surviving.master.run_id || last.epoch < surviving.epoch
        };
        let same_master =
            facts.role.last_leadership().is_none_or(same_master) && compat::ranks_by_term(facts);
        !self.is_taken_over() && (same_master || redis == Some(surviving.master.addr))
    }

    /// Whether the pause forbids electing a new master. The exception is a switchover whose
    /// transfer was lost: the old master is already detached, so only an election can give the hive
    /// a master.
    pub(crate) fn blocks_new_master(&self, facts: &Facts) -> bool {
        let leaderless = |node: NodeId| {
            let heartbeat = facts.heartbeat(node);
            node == facts.settings.me || heartbeat.is_some_and(Heartbeat::is_leaderless)
        };
        let is_unfinished =
            || last_step_downs(facts).any(|it| it.successor.is_some_and(leaderless));
        self.is_on() && (self.is_taken_over() || !is_unfinished())
    }

    /// The master of this node's leader. A pause may prevent an election for long, so there a
    /// candidate uses the surviving master.
    pub(crate) fn master_to_follow(&self, facts: &Facts, sync: &SyncReplicas) -> Option<Master> {
        match facts.role.kind() {
            NodeRole::Candidate if self.is_on() => {
                Some(surviving_master::find(facts, sync)?.master)
            }
            _ => Some(facts.leadership()?.master),
        }
    }

    pub(crate) fn is_on(&self) -> bool {
        self.newest.is_some_and(|pause| pause.paused)
    }

    /// Whether another hive has taken over the data. The pause is then on, and has no end.
    pub(crate) fn is_taken_over(&self) -> bool {
        self.takeover().is_in_force()
    }

    /// The counter of the newest change; 0 if there was none.
    pub(crate) fn counter(&self) -> u64 {
        self.newest.map_or(0, |pause| pause.counter)
    }

    /// Drops the pause without telling the peers to end theirs.
    fn forget(&mut self) {
        (self.newest, self.end) = (None, None);
    }

    /// When the pause ends by itself, for display.
    pub(crate) fn ends_at(&self) -> Option<WallTime> {
        self.end.map(|end| end.wall_time)
    }

    /// The remaining time of the pause. Heartbeats carry this instead of the end, because the
    /// clocks of the nodes differ.
    pub(crate) fn left_ms(&self, boot: Time) -> Option<u32> {
        let remaining_ms = self.end?.at.since(boot).as_millis();
        Some(u32::try_from(remaining_ms).unwrap_or(u32::MAX))
    }

    /// Adopts a peer's pause state if it is newer: it has the higher counter, or the same counter
    /// and was set by the node with the higher address.
    fn merge(&mut self, received: Option<Pause>, end: Option<PauseEnd>) {
        // Ignore a counter so high that no later change could exceed it.
        let received = received.filter(|pause| is_plausible(pause.counter, self.counter()));
        let key = |pause: Option<Pause>| pause.map(|pause| (pause.counter, pause.node));
        if key(received) > key(self.newest) {
            (self.newest, self.end) = (received, end);
        } else if received.is_some() && key(received) == key(self.newest) {
            // A node of an older version passes a pause on without its end.
            self.end = self.end.or(end);
        }
    }

    /// Begins a pause, or changes its end, in the name of `node`. Returns whether anything changed.
    pub(crate) fn start(&mut self, end: Option<PauseEnd>, node: NodeId) -> bool {
        let changed = !self.is_on() || end.is_some() || self.end.is_some();
        if changed {
            self.update(true, node, REQUEST_INCREMENT);
            self.end = end;
        }
        changed
    }

    /// Ends the pause in the name of `node`. Returns whether there was one.
    pub(crate) fn resume(&mut self, node: NodeId) -> bool {
        let was_on = self.is_on();
        if was_on {
            self.update(false, node, REQUEST_INCREMENT);
        }
        was_on
    }

    /// Ends the pause if its time is over. Every node does that by itself, so it needs no leader.
    pub(crate) fn expire(&mut self, boot: Time, node: NodeId) {
        if self.is_on() && self.end.is_some_and(|end| boot >= end.at) {
            self.update(false, node, EXPIRY_INCREMENT);
        }
    }

    fn update(&mut self, paused: bool, node: NodeId, increment: u64) {
        let counter = self.counter().saturating_add(increment);
        (self.newest, self.end) = (Some(Pause { counter, node, paused }), None);
    }

    /// Whether the pause is on, if that has changed since the last call.
    pub(crate) fn take_change(&mut self) -> Option<bool> {
        let paused = self.is_on();
        let changed = paused != self.reported;
        self.reported = paused;
        changed.then_some(paused)
    }

    pub(crate) fn newest(&self) -> Option<Pause> {
        self.newest
    }
}

/// The step-downs that may have ended the last leadership of the hive. A node that has just started
/// or woken has missed that leadership, so the newest step-down of a later one counts too, unless
/// the term of a copy shows that another leader has followed.
fn last_step_downs(facts: &Facts) -> impl Iterator<Item = &StepDown> {
    let last = facts.role.last_leadership();
    let missed = facts.step_downs.all().max_by_key(|it| it.epoch).filter(|newest| {
        let mut terms = facts.all_copies().filter_map(|copy| copy.term);
        last.is_none_or(|last| last.epoch < newest.epoch)
            && terms.all(|term| term.epoch <= newest.epoch)
    });
    last.into_iter().flat_map(|last| facts.step_downs.ending(last)).chain(missed)
}

/// The end of a pause that has `ms` milliseconds left.
pub(crate) fn pause_end_after(facts: &Facts, ms: u32) -> PauseEnd {
    let remaining_ms = u64::from(ms);
    PauseEnd {
        at: facts.clock.boot() + Duration::from_millis(remaining_ms),
        wall_time: WallTime(facts.clock.wall().0.saturating_add(remaining_ms)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::examples::NODE_1;

    #[test]
    fn the_newest_change_counts() {
        let mut pause = PauseState::default();
        assert!(pause.start(None, NODE_1) && !pause.start(None, NODE_1));
        let old = pause.newest;
        pause.merge(Some(Pause { counter: 3, node: NODE_1, paused: false }), None);
        pause.merge(old, None);
        assert!(!pause.is_on());
        pause.merge(Some(Pause { counter: u64::MAX, node: NODE_1, paused: true }), None);
        assert!(!pause.is_on(), "a counter that cannot be exceeded is ignored");
    }

    #[test]
    fn a_change_is_reported_once() {
        let mut pause = PauseState::default();
        assert_eq!(pause.take_change(), None);
        pause.start(None, NODE_1);
        assert_eq!((pause.take_change(), pause.take_change()), (Some(true), None));
    }

    fn at(ms: u64) -> Option<PauseEnd> {
        Some(PauseEnd { at: Time(ms * 1000), wall_time: WallTime(ms) })
    }

    #[test]
    fn a_pause_ends_by_itself_unless_somebody_prolongs_it() {
        let (mut first, mut second) = (PauseState::default(), PauseState::default());
        first.start(at(50), NODE_1);
        second.merge(first.newest, at(50));
        first.expire(Time(49_000), NODE_1);
        assert_eq!((first.is_on(), first.left_ms(Time(20_000))), (true, Some(30)));
        // The pause expires on the first node at the moment when it is extended on the second.
        first.expire(Time(50_000), NODE_1);
        assert!(!first.is_on() && first.ends_at().is_none());
        second.start(at(90), NODE_1);
        first.merge(second.newest, at(90));
        assert!(first.is_on());
        second.start(None, NODE_1);
        second.expire(Time(u64::MAX), NODE_1);
        assert!(second.is_on(), "the last request named no end");
    }

    #[test]
    fn the_end_of_a_pause_is_learned_later_too() {
        let mut pause = PauseState::default();
        let received = Some(Pause { counter: 2, node: NODE_1, paused: true });
        pause.merge(received, None);
        pause.merge(received, at(50));
        pause.merge(received, at(70));
        pause.expire(Time(50_000), NODE_1);
        assert!(!pause.is_on());
    }
}
