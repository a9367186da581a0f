//! ELECTION 6, pause: no failovers and no other automatic changes. The pause lasts until somebody ends it or
//! its time is over, as long as one node is running.

use alloc::format;
use alloc::string::String;
use core::time::Duration;

use crate::Core;
use crate::events::EventKind;
use crate::frame::{Living, State, Verdict};
use crate::io::Action;
use crate::state::PauseEnd;
use crate::timing::PAUSE_MAX;
use crate::types::{Leadership, NodeId, RedisAddr, Wall};
use crate::waits::{Wait, WaitsFor};

impl Core {
    /// Whether pause mode is on.
    pub(crate) fn paused(&self) -> bool {
        self.pause.is_on()
    }

    /// Begins a pause, or changes its end.
    pub(crate) fn begin_pause(&mut self, token: u64, lasting: Option<Duration>) {
        let lasting = lasting.map(|lasting| lasting.min(PAUSE_MAX));
        let ends = lasting.map(|lasting| self.pause_end(lasting.as_millis() as u32));
        let changed = self.pause.begin(ends, self.set.me);
        let text = match lasting.map(|lasting| lasting.as_secs()) {
            None if !changed => String::from("failovers were already paused"),
            None => String::from("failovers are paused until `redis-hive resume`"),
            Some(seconds) if seconds >= 60 && seconds % 60 == 0 => {
                format!("failovers are paused for {} min", seconds / 60)
            }
            Some(seconds) => format!("failovers are paused for {seconds} s"),
        };
        self.out.push(Action::Answer { token, verdict: Verdict::Done, text });
    }

    /// Ends a pause.
    pub(crate) fn end_pause(&mut self, token: u64) {
        let text = match self.pause.end(self.set.me) {
            true => "pause mode is off",
            false => "failovers were not paused",
        };
        self.out.push(Action::Answer { token, verdict: Verdict::Done, text: String::from(text) });
    }

    /// The time so many milliseconds from now.
    pub(crate) fn pause_end(&self, ms: u32) -> PauseEnd {
        let left = u64::from(ms);
        PauseEnd {
            at: self.clock.boot() + Duration::from_millis(left),
            shown: Wall(self.clock.wall().0.saturating_add(left)),
        }
    }

    /// Ends a pause whose time is over. Reports once that a pause began or ended, whichever node changed it.
    pub(crate) fn tell_pause(&mut self) {
        self.pause.expire(self.clock.boot(), self.set.me);
        if let Some(on) = self.pause.take_news() {
            self.speech.answer_soon();
            let text = if on { "pause mode is on" } else { "pause mode is off" };
            self.report(EventKind::Paused { on }, self.epochs.highest(), text);
            if !on {
                self.warn(Wait::default());
            }
        }
    }

    /// Whether a candidate may request votes. During a pause, it may only lead with the master that there is. Reports
    /// what would have happened otherwise.
    pub(crate) fn pause_lets_claim(&mut self) -> bool {
        if !self.paused() {
            return true;
        }
        let allowed = !self.pause_bars_claim();
        if !allowed {
            let text =
                "failovers are paused: otherwise this node would take part in an election now";
            self.warn(WaitsFor::Resume.because(text));
        }
        allowed
    }

    /// Whether the pause keeps this node from leading. Such a node does not refuse votes to one
    /// that may lead. Otherwise no node would lead, although the master works.
    pub(crate) fn pause_bars_claim(&self) -> bool {
        let allowed = |living: Living| self.pause_allows(&living, Some(self.set.redis));
        self.pause_bars_masters() && !self.living().is_some_and(allowed)
    }

    /// The same of another node, by what it says of itself.
    pub(crate) fn pause_bars(&self, state: &State) -> bool {
        let allowed = |living: Living| self.pause_allows(&living, state.redis);
        self.pause_bars_masters() && !state.living.is_some_and(allowed)
    }

    /// Whether a node with this Redis may lead with this living master in a pause: nothing moves. Nodes of the first
    /// release only allow it to the node beside the master, so the others do so too while there is one of them.
    pub(crate) fn pause_allows(&self, living: &Living, redis: Option<RedisAddr>) -> bool {
        // A leader of a later epoch may have moved the master before this node noticed.
        let stays = |last: Leadership| {
            last.master.run_id == living.master.run_id || last.epoch < living.epoch
        };
        let stays = self.role.last().is_none_or(stays) && self.ranks_by_term();
        stays || redis == Some(living.master.addr)
    }

    /// Whether the pause keeps nodes from electing a new master. If a switchover had begun, the old master is detached,
    /// and the order to its successor may be lost: then an election completes it.
    pub(crate) fn pause_bars_masters(&self) -> bool {
        let leaderless = |node: NodeId| {
            let state = self.peers.state(node, self.now());
            node == self.set.me || state.is_some_and(Core::leaderless)
        };
        let last = self.role.last().filter(|_| !self.pause.is_handed_over());
        let mut ended = last.into_iter().flat_map(|last| self.resignations.of(last));
        self.paused() && !ended.any(|it| it.successor.is_some_and(leaderless))
    }
}
