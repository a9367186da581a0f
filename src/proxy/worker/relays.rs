//! The running relays of a worker, and the events that they wait for.

use std::hash::RandomState;
use std::task::Waker;

use crate::front::visit;

/// Number of relays woken at a time, for example when a generation ends. If ten thousand woke at once, relays
/// with data to send would wait until all others had disconnected from their old master.
const WAKE_BATCH_SIZE: usize = 32;

/// What the requests of a session wait for.
#[derive(Clone, Copy)]
pub(crate) enum BlockedOn {
    /// The end of a hold.
    Hold,
    /// The gate.
    Gate,
}

/// What else a relay waits for, and what has happened to it.
#[derive(Clone, Copy)]
pub(crate) enum TaskFlag {
    /// It moves bytes in one direction only, and is checked regularly for progress.
    HalfClosed,
    /// It waits for the last replies of an old master.
    AwaitsLateReplies,
    /// The master has had its time for the last replies. (If another relay has this slot by now and its client has closed
    /// too, that relay waits for a shorter time.)
    LateReplyTimeout,
    /// It waits for copies.
    AwaitsMarker,
    /// A redirected reader whose session ends with its next complete reply.
    Evicted,
}

/// The running relays of a worker, by slot.
#[derive(Default)]
pub(crate) struct TaskTable {
    entries: Vec<Option<TaskEntry>>,
    free_ids: Vec<u32>,
    /// Slots that wait, by [`BlockedOn`].
    blocked: [Vec<u32>; 2],
    /// The next slot to wake, while some still have to be woken.
    wake_cursor: Option<usize>,
    /// The same for relays whose sessions run scripts.
    script_wake_cursor: Option<usize>,
}

pub(super) struct TaskEntry {
    waker: Waker,
    redirected: bool,
    /// The last round in which the session reported its scripts, if it runs any by their SHA-1.
    script_round: Option<u32>,
    /// By [`BlockedOn`].
    blocked: [bool; 2],
    /// By [`TaskFlag`].
    flags: [bool; 5],
}

impl TaskTable {
    /// Reserves a slot for a relay, which is woken when the route changes.
    pub(super) fn register(&mut self, waker: Waker, redirected: bool) -> u32 {
        let (blocked, flags) = Default::default();
        let entry = Some(TaskEntry { waker, redirected, script_round: None, blocked, flags });
        if let Some(index) = self.free_ids.pop() {
            self.entries[index as usize] = entry;
            return index;
        }
        self.entries.push(entry);
        (self.entries.len() - 1) as u32
    }

    /// Frees the slot. Returns false if it was not in use.
    pub(super) fn unregister(&mut self, task_id: u32) -> bool {
        let old = self.entries.get_mut(task_id as usize).and_then(Option::take);
        let Some(old) = old else { return false };
        self.free_ids.push(task_id);
        for (blocked, _) in
            self.blocked.iter_mut().zip(old.blocked).filter(|(_, is_blocked)| *is_blocked)
        {
            blocked.retain(|&other| other != task_id);
        }
        true
    }

    /// Records that the session of this slot reports its scripts in this round. Returns whether it has not done so yet.
    pub(crate) fn record_script_round(&mut self, task: u32, round: u32) -> bool {
        self.get_mut(task).is_none_or(|task| task.script_round.replace(round) != Some(round))
    }

    /// Makes the requests of this slot wait. If they wait for the end of a hold, no wake-up is lost: the route that
    /// ends the hold wakes this thread after it has seen the hold. See [`super::DiscoveryTask::block_on_gate`] for the gate.
    pub(crate) fn block_on(&mut self, task_id: u32, blocked_on: BlockedOn) {
        let was_blocked =
            |it: &mut TaskEntry| std::mem::replace(&mut it.blocked[blocked_on as usize], true);
        if self.get_mut(task_id).is_some_and(|it| !was_blocked(it)) {
            self.blocked[blocked_on as usize].push(task_id);
        }
    }

    /// Wakes all slots whose requests waited for this.
    pub(super) fn wake_blocked(&mut self, blocked_on: BlockedOn) {
        for task in std::mem::take(&mut self.blocked[blocked_on as usize]) {
            if let Some(task) = self.get_mut(task) {
                task.blocked[blocked_on as usize] = false;
                task.waker.wake_by_ref();
            }
        }
    }

    /// Whether any slot waits for the gate. Then other relays need not read data that they could not forward.
    pub(crate) fn has_gate_waiters(&self) -> bool {
        !self.blocked[BlockedOn::Gate as usize].is_empty()
    }

    /// Sets or clears a flag of this slot. Returns whether it has changed.
    pub(super) fn set_flag(&mut self, task_id: u32, flag: TaskFlag, value: bool) -> bool {
        self.get_mut(task_id)
            .is_some_and(|it| std::mem::replace(&mut it.flags[flag as usize], value) != value)
    }

    /// The same, and wakes the relay.
    pub(super) fn set_flag_and_wake(&mut self, task: u32, flag: TaskFlag, value: bool) {
        self.set_flag(task, flag, value);
        self.get(task).inspect(|task| task.waker.wake_by_ref());
    }

    pub(super) fn has_flag(&self, task: u32, flag: TaskFlag) -> bool {
        self.get(task).is_some_and(|task| task.flags[flag as usize])
    }

    /// Wakes the relays that move bytes in one direction only.
    pub(super) fn wake_half_closed(&self) {
        let half_closed = self
            .entries
            .iter()
            .flatten()
            .filter(|entry| entry.flags[TaskFlag::HalfClosed as usize]);
        half_closed.for_each(|entry| entry.waker.wake_by_ref());
    }

    /// Starts to wake all relays, a few at a time.
    pub(super) fn start_waking_all(&mut self) {
        self.wake_cursor = Some(0);
    }

    /// The same for relays whose sessions run scripts.
    pub(crate) fn start_waking_script_users(&mut self) {
        self.script_wake_cursor = Some(0);
    }

    /// Whether some relays still have to be woken.
    pub(super) fn is_waking(&self) -> bool {
        self.wake_cursor.is_some() || self.script_wake_cursor.is_some()
    }

    /// Wakes the next few relays.
    pub(super) fn wake_next_batch(&mut self) {
        self.wake_cursor = self.wake_cursor.and_then(|from| self.wake_batch_from(from, |_| true));
        self.script_wake_cursor = self
            .script_wake_cursor
            .and_then(|from| self.wake_batch_from(from, |it| it.script_round.is_some()));
    }

    /// Whether the requests of this slot wait for the end of a hold, or for the gate.
    pub(super) fn is_held(&self, task: u32) -> bool {
        self.get(task).is_some_and(|task| task.blocked.contains(&true))
    }

    /// Wakes some relays, starting at this slot. Returns the slot at which to continue.
    pub(super) fn wake_batch_from(
        &self,
        from: usize,
        predicate: impl Fn(&TaskEntry) -> bool,
    ) -> Option<usize> {
        let rest = self.entries.get(from..).unwrap_or_default();
        let batch = rest.iter().take(WAKE_BATCH_SIZE).flatten().filter(|entry| predicate(entry));
        batch.for_each(|entry| entry.waker.wake_by_ref());
        (rest.len() > WAKE_BATCH_SIZE).then_some(from + WAKE_BATCH_SIZE)
    }

    /// Ends the sessions of 1 in `one_in` redirected readers as soon as they have no open requests.
    pub(super) fn evict_redirected_readers(&mut self, one_in: u32) {
        let random = RandomState::new();
        for task_id in 0..self.entries.len() as u32 {
            if self.get(task_id).is_some_and(|it| it.redirected)
                && visit::is_selected_for_eviction(&random, task_id, one_in)
            {
                self.set_flag_and_wake(task_id, TaskFlag::Evicted, true);
            }
        }
    }

    fn get(&self, task_id: u32) -> Option<&TaskEntry> {
        self.entries.get(task_id as usize)?.as_ref()
    }

    fn get_mut(&mut self, task_id: u32) -> Option<&mut TaskEntry> {
        self.entries.get_mut(task_id as usize)?.as_mut()
    }
}
