//! Sessions that wait for the gate.

use hive_election::Time;

use super::{Wait, Worker};

impl Worker {
    /// Wakes the sessions that wait for the gate, if it is open.
    pub(super) fn unstall(&self) {
        let mut relays = self.relays.borrow_mut();
        if !relays.is_stalled() && !self.gate_awaited.get() {
            return;
        }
        if !self.shared.gate.is_open() {
            self.desk().mark_stalled();
            if !self.shared.gate.is_open() {
                return;
            }
        }
        relays.wake_parked(Wait::Gate);
        if self.gate_awaited.take() {
            // The value is unchanged, but subscribers check again.
            self.view.send_modify(|_| {});
        }
    }

    /// Whether the gate is open. If it is closed, the view changes when it opens, for clients
    /// without a master.
    pub(crate) fn gate_is_open(&self) -> bool {
        if self.shared.gate.is_open() {
            return true;
        }
        self.desk().mark_stalled();
        let open = self.shared.gate.is_open();
        if !open {
            self.gate_awaited.set(true);
        }
        open
    }

    /// Makes the relay in `slot` wait for the gate. If the gate has opened in the meantime, returns
    /// the time instead.
    pub(crate) fn stall(&self, slot: u32) -> Option<Time> {
        let mut relays = self.relays.borrow_mut();
        if !relays.is_stalled() {
            self.desk().mark_stalled();
            if let Some(now) = self.shared.gate.reading() {
                return Some(now);
            }
        }
        relays.park(slot, Wait::Gate);
        None
    }
}
