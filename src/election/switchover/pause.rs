//! ELECTION 6, pause: no failovers and no other automatic changes. The pause lasts until somebody ends it or
//! its time is over, as long as one node is running.

use alloc::format;
use alloc::string::String;
use core::time::Duration;

use crate::Election;
use crate::events::EventKind;
use crate::frame::{AdminResult, Heartbeat, SurvivingMaster};
use crate::io::Action;
use crate::state::PauseEnd;
use crate::timing::MAX_PAUSE;
use crate::types::{Leadership, NodeId, RedisAddr, WallTime};
use crate::waits::{WaitKind, WaitReason};

impl Election {
    /// Whether pause mode is on.
    pub(crate) fn is_paused(&self) -> bool {
        self.pause.is_on()
    }

    /// Begins a pause, or changes its end.
    pub(crate) fn handle_pause(&mut self, token: u64, duration: Option<Duration>) {
        let duration = duration.map(|duration| duration.min(MAX_PAUSE));
        let end = duration.map(|duration| self.pause_end_after(duration.as_millis() as u32));
        let changed = self.pause.start(end, self.settings.me);
        let message = match duration.map(|duration| duration.as_secs()) {
            None if !changed => String::from("failovers were already paused"),
            None => String::from("failovers are paused until `redis-hive resume`"),
            Some(seconds) if seconds >= 60 && seconds % 60 == 0 => {
                format!("failovers are paused for {} min", seconds / 60)
            }
            Some(seconds) => format!("failovers are paused for {seconds} s"),
        };
        self.actions.push(Action::AdminResponse { token, result: AdminResult::Done, message });
    }

    /// Ends a pause.
    pub(crate) fn handle_resume(&mut self, token: u64) {
        let message = match self.pause.resume(self.settings.me) {
            true => "pause mode is off",
            false => "failovers were not paused",
        };
        self.actions.push(Action::AdminResponse {
            token,
            result: AdminResult::Done,
            message: String::from(message),
        });
    }

    /// The time so many milliseconds from now.
    pub(crate) fn pause_end_after(&self, ms: u32) -> PauseEnd {
        let remaining_ms = u64::from(ms);
        PauseEnd {
            at: self.clock.boot() + Duration::from_millis(remaining_ms),
            wall_time: WallTime(self.clock.wall().0.saturating_add(remaining_ms)),
        }
    }

    /// Ends a pause whose time is over. Reports once that a pause began or ended, whichever node changed it.
    pub(crate) fn refresh_pause(&mut self) {
        self.pause.expire(self.clock.boot(), self.settings.me);
        if let Some(on) = self.pause.take_change() {
            self.heartbeats.request_send();
            let text = if on { "pause mode is on" } else { "pause mode is off" };
            self.report(EventKind::Paused { on }, self.epochs.highest(), text);
            if !on {
                self.report_wait_reason(WaitReason::default());
            }
        }
    }

    /// Whether a candidate may request votes. During a pause, it may only lead with the master that there is. Reports
    /// what would have happened otherwise.
    pub(crate) fn check_pause_allows_candidacy(&mut self) -> bool {
        if !self.is_paused() {
            return true;
        }
        let allowed = !self.pause_blocks_own_candidacy();
        if !allowed {
            let text =
                "failovers are paused: otherwise this node would take part in an election now";
            self.report_wait_reason(WaitKind::Resume.with_text(text));
        }
        allowed
    }

    /// Whether the pause keeps this node from leading. Such a node does not refuse votes to one
    /// that may lead. Otherwise no node would lead, although the master works.
    pub(crate) fn pause_blocks_own_candidacy(&self) -> bool {
        let allowed = |surviving: SurvivingMaster| {
            self.pause_allows_master(&surviving, Some(self.settings.redis))
        };
        self.pause_blocks_new_master() && !self.surviving_master().is_some_and(allowed)
    }

    /// The same of another node, by what it says of itself.
    pub(crate) fn pause_blocks_candidacy_of(&self, heartbeat: &Heartbeat) -> bool {
        let allowed =
            |surviving: SurvivingMaster| self.pause_allows_master(&surviving, heartbeat.redis);
        self.pause_blocks_new_master() && !heartbeat.surviving_master.is_some_and(allowed)
    }

    /// Whether a node with this Redis may lead with this living master in a pause: nothing moves. Nodes of the first
    /// release only allow it to the node beside the master, so the others do so too while there is one of them.
    pub(crate) fn pause_allows_master(
        &self,
        surviving: &SurvivingMaster,
        redis: Option<RedisAddr>,
    ) -> bool {
        // A leader of a later epoch may have moved the master before this node noticed.
        let same_master = |last: Leadership| {
            last.master.run_id == surviving.master.run_id || last.epoch < surviving.epoch
        };
        let same_master =
            self.role.last_leadership().is_none_or(same_master) && self.ranks_by_term();
        same_master || redis == Some(surviving.master.addr)
    }

    /// Whether the pause keeps nodes from electing a new master. If a switchover had begun, the old master is detached,
    /// and the order to its successor may be lost: then an election completes it.
    pub(crate) fn pause_blocks_new_master(&self) -> bool {
        let leaderless = |node: NodeId| {
            let heartbeat = self.peers.heartbeat(node, self.now());
            node == self.settings.me || heartbeat.is_some_and(Election::is_leaderless)
        };
        let last = self.role.last_leadership().filter(|_| !self.pause.is_handed_over());
        let mut step_downs = last.into_iter().flat_map(|last| self.step_downs.ending(last));
        self.is_paused() && !step_downs.any(|it| it.successor.is_some_and(leaderless))
    }
}
