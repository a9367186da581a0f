//! ELECTION 2.14: another hive takes over the data of this one.
//!
//! The importing node of that hive cannot talk to the nodes of this one. So it lets the master replicate from an address that
//! has only this meaning. Without a pause the nodes would elect another master, whose writes the other hive does not get.

use crate::Election;
use crate::frame::AdminResult;
use crate::io::Action;

impl Election {
    /// Begins a pause if the master was handed over. It lasts until people end it. Only what was read in the present epoch
    /// counts, because the last state of the next leader's Redis may be from before the end of the pause.
    pub(crate) fn pause_if_handed_over(&mut self) {
        let Some(master) = self.leadership().map(|leadership| leadership.master) else { return };
        let since = self.role.update_epoch_since(self.now());
        let own = self.local.info().zip(self.local.read_at());
        let own = own.filter(|(own, _)| own.run_id == master.run_id);
        let watched = self.remote_copies.watched_run(master.run_id).and_then(|it| it.info);
        if own.into_iter().chain(watched).any(|(info, at)| at > since && info.is_handed_over()) {
            self.pause.start(None, self.settings.me);
        }
    }

    /// Remembers the handover until the pause ends. Nodes that restart learn of it from the others, like the pause.
    pub(crate) fn refresh_handed_over(&mut self) {
        let pause = self.pause.newest();
        let mut others = self.peers.heartbeats(self.now());
        let reported =
            others.any(|(_, _, heartbeat)| heartbeat.handed_over && heartbeat.pause == pause);
        let heard =
            self.peers.heartbeats(self.now()).filter_map(|(_, _, heartbeat)| heartbeat.copy);
        let mut copies = heard.chain(self.local.copy());
        let observed = copies.any(|copy| copy.info.is_handed_over());
        self.pause.record_handover(observed || reported, self.leadership().is_some());
    }

    /// Refuses to end the pause, or to give it an end: the other hive accepts writes now, so this one must not do so by
    /// mistake.
    pub(crate) fn refuse_resume(&mut self, token: u64) {
        let message = "another hive has taken over the data of this one, and serves the clients. If that hive has failed, run \
                    `redis-hive resume --take-back`: this hive then continues with its data from before";
        self.actions.push(Action::AdminResponse {
            token,
            result: AdminResult::Conflict,
            message: message.into(),
        });
    }
}
