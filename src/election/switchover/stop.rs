//! ELECTION 6, Stopping: a leader hands over first, and the holder of the only copy stays.

use alloc::format;
use alloc::string::String;
use core::cmp::Ordering;

use crate::Core;
use crate::events::EventKind;
use crate::io::Action;
use crate::switchover::change::Asker;
use crate::timing::COPY_GIVEN_UP;
use crate::types::{Copy, CopyState, NodeRole, Time};

impl Core {
    /// One turn of a stopping node.
    pub(crate) fn stop(&mut self) {
        let now = self.now();
        if self.stop.begin(now) {
            self.speech.answer_soon();
            self.report(EventKind::SwitchoverStep, self.epochs.highest(), "is stopping");
        }
        self.note_progress(now);
        if self.role.leads()
            && !self.change_waits()
            && let Err((_, why)) = self.begin_change(None, Asker::Nobody)
        {
            self.stop.explain(why);
            self.holds.failed(now);
        }
        // 8.3: clients would wait for this copy until the others know that it no longer counts.
        let told = self.stop.since().unwrap_or(now);
        if !self.stop.may_end() && self.has_to_give_up() && now.since(told) < COPY_GIVEN_UP {
            return;
        }
        // Judged in every turn until the process has ended: the node that had another copy may die before that.
        let reason = self.reason_to_stay();
        self.stop.note_need(reason.is_some(), now);
        match reason {
            Some(why) if self.stays(now) => self.stay(why),
            reason => self.leave(reason.unwrap_or_default()),
        }
    }

    /// The process must not end now.
    fn stay(&mut self, why: String) {
        self.stop.explain(why);
        if self.stop.let_end(false) {
            self.out.push(Action::Stay);
        }
    }

    /// The process may end as soon as its clients are gone, unless this node is needed again before that.
    fn leave(&mut self, why: String) {
        if !self.stop.let_end(true) {
            return;
        }
        self.speech.answer_soon();
        if !why.is_empty() {
            let text = format!("stopping without a successor: {why}");
            self.report(EventKind::Warning, self.epochs.highest(), text);
        }
        self.out.push(Action::Exit);
    }

    /// Whether the process may end now, after [`Action::Exit`]. To be asked when its clients are gone, and again until it
    /// may: a node with another copy has to be heard once more, because it may have died together with the last clients.
    pub fn may_end(&mut self) -> bool {
        let now = self.now();
        let since = self.stop.end_asked_since(now);
        self.stop.may_end() && (self.needed(since).is_none() || !self.stays(now))
    }

    /// Why this node has to stay, if it has to.
    fn reason_to_stay(&self) -> Option<String> {
        if self.change().is_some() {
            return Some(String::new());
        }
        let since = self.stop.since()?;
        // If a switchover was undone, it is tried again first, as long as another node may take over.
        let hopes = self.role.leads() && !self.paused() && self.holder_elsewhere(since);
        self.needed(since).or_else(|| hopes.then(|| String::from(self.stop.why())))
    }

    /// Why the other nodes need the copy of this one, if they do, by what was heard after this time.
    fn needed(&self, since: Time) -> Option<String> {
        let own = self.local.copy()?;
        let loads = will_be_complete(&own);
        if own.state != CopyState::Complete && !loads {
            return None;
        }
        // The last copy state does not include writes of the last moment. A hung Redis keeps its
        // copy.
        let read = self.local.read_at();
        if self.local.answers() && read <= Some(since) {
            return Some(String::new());
        }
        if self.local.answers() && own.passport.keys == 0 && !loads {
            return None;
        }
        let follows = self.leadership().filter(|_| !self.role.leads());
        let master = follows.map(|led| led.master.run_id);
        if master == Some(own.passport.run_id) {
            return Some(String::from("the Redis here is still the master of another leader"));
        }
        if self.holder_elsewhere(since) {
            return None;
        }
        Some(String::from(match loads {
            true => "the Redis here still loads the only copy: this node keeps running",
            false => "no other node has a copy in sync yet: this one keeps running",
        }))
    }

    /// Whether another reachable node holds a copy in sync. If several nodes stop at the same time, the leader stays: for
    /// it, only nodes count that are not stopping.
    fn holder_elsewhere(&self, since: Time) -> bool {
        let leads = self.role.leads();
        // Without a leader, a node that was suspended may still say that its old copy is in sync.
        let own = self.local.copy().filter(|_| self.leadership().is_none());
        let reach = own.map(|own| (self.reach(), own));
        let has_all = |copy: &Copy| {
            reach.as_ref().is_none_or(|(reach, own)| reach.by_data(copy, own) != Ordering::Less)
        };
        self.peers.reachable(self.now()).any(|(_, peer, state)| {
            // A node that has been silent since then, or while this process slept, may be gone.
            let heard = peer.received > since && self.heard_awake(peer);
            let current = state.copy.is_some_and(|copy| copy.current && has_all(&copy));
            let stays = !state.stopping || (!leads && state.role == NodeRole::Leader);
            heard && current && stays && state.redis_answers
        })
    }

    /// Whether to keep waiting: a copy may start, or is making progress.
    fn stays(&self, now: Time) -> bool {
        let last = self.stop.waits_since().unwrap_or(now);
        now.since(last) < self.set.last_copy_timeout
    }

    fn note_progress(&mut self, now: Time) {
        let others = self.peers.states(now).filter_map(|(_, _, state)| {
            let copy = state.copy.filter(|copy| !copy.current && !state.stopping)?;
            (copy.passport.syncing || copy.passport.loading).then_some(copy)
        });
        // This node may stay because of a copy that its own Redis loads.
        let coming = others.chain(self.local.copy().filter(will_be_complete));
        let sizes = coming.map(|copy| copy.passport.loaded_bytes.max(1));
        let sum = sizes.fold(0u64, u64::saturating_add);
        self.stop.copies_amount_to(sum, now);
    }
}

/// 2.2: whether Redis loads a copy of its master, which it has received completely. A file from its own disk is no copy.
fn will_be_complete(copy: &Copy) -> bool {
    copy.state == CopyState::Coming && !copy.passport.parked()
}
