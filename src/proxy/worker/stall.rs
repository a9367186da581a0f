//! Sessions that wait for the gate.

use hive_election::Time;

use super::{BlockedOn, Worker};

impl Worker {
    /// Wakes the sessions that wait for the gate, if it is open.
    pub(super) fn wake_gate_waiters(&self) {
        let mut tasks = self.tasks.borrow_mut();
        if !tasks.has_gate_waiters() && !self.gate_awaited.get() {
            return;
        }
        if !self.shared.gate.is_open() {
            self.handle().mark_awaiting_gate();
            if !self.shared.gate.is_open() {
                return;
            }
        }
        tasks.wake_blocked(BlockedOn::Gate);
        if self.gate_awaited.take() {
            // The value is unchanged, but subscribers check again.
            self.route_tx.send_modify(|_| {});
        }
    }

    /// Whether the gate is open. If it is closed, the view changes when it opens, for clients
    /// without a master.
    pub(crate) fn check_gate(&self) -> bool {
        if self.shared.gate.is_open() {
            return true;
        }
        self.handle().mark_awaiting_gate();
        let open = self.shared.gate.is_open();
        if !open {
            self.gate_awaited.set(true);
        }
        open
    }

    /// Makes the relay in `slot` wait for the gate. If the gate has opened in the meantime, returns
    /// the time instead.
    pub(crate) fn block_on_gate(&self, task_id: u32) -> Option<Time> {
        let mut tasks = self.tasks.borrow_mut();
        if !tasks.has_gate_waiters() {
            self.handle().mark_awaiting_gate();
            if let Some(now) = self.shared.gate.now_if_open() {
                return Some(now);
            }
        }
        tasks.block_on(task_id, BlockedOn::Gate);
        None
    }
}
