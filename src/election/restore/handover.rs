//! ELECTION 2.14: another hive takes over the data of this one.
//!
//! The importing node of that hive cannot talk to the nodes of this one. So it lets the master replicate from an address that
//! has only this meaning. Without a pause the nodes would elect another master, whose writes the other hive does not get.

use crate::Core;
use crate::frame::Verdict;
use crate::io::Action;

impl Core {
    /// Begins a pause if the master was handed over. It lasts until people end it. Only what was read in the present epoch
    /// counts, because the last state of the next leader's Redis may be from before the end of the pause.
    pub(crate) fn heed_handover(&mut self) {
        let Some(master) = self.leadership().map(|leadership| leadership.master) else { return };
        let since = self.role.led_since(self.now());
        let own = self.local.passport().zip(self.local.read_at());
        let own = own.filter(|(own, _)| own.run_id == master.run_id);
        let watched = self.copies.watched_run(master.run_id).and_then(|it| it.passport);
        if own.into_iter().chain(watched).any(|(seen, at)| at > since && seen.handed_over()) {
            self.pause.begin(None, self.set.me);
        }
    }

    /// Remembers the handover until the pause ends. Nodes that restart learn of it from the others, like the pause.
    pub(crate) fn note_handover(&mut self) {
        let pause = self.pause.newest();
        let mut others = self.peers.states(self.now());
        let told = others.any(|(_, _, state)| state.handed_over && state.pause == pause);
        let heard = self.peers.states(self.now()).filter_map(|(_, _, state)| state.copy);
        let mut copies = heard.chain(self.local.copy());
        let shown = copies.any(|copy| copy.passport.handed_over());
        self.pause.note_handover(shown || told, self.leadership().is_some());
    }

    /// Refuses to end the pause, or to give it an end: the other hive accepts writes now, so this one must not do so by
    /// mistake.
    pub(crate) fn keep_pause(&mut self, token: u64) {
        let text = "another hive has taken over the data of this one, and serves the clients. If that hive has failed, run \
                    `redis-hive resume --take-back`: this hive then continues with its data from before";
        self.out.push(Action::Answer { token, verdict: Verdict::Conflict, text: text.into() });
    }
}
