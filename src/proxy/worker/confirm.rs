//! Sessions whose replies wait for copies (`--sync-replicas`).

use std::cell::{Cell, RefCell};
use std::time::Duration;

use tokio::time::Instant;

use super::{Flag, Worker, reached};

/// How often waiting sessions check their time limit.
const LOOK: Duration = Duration::from_millis(250);

/// Who waits, and for which marker.
#[derive(Default)]
pub(super) struct Awaiting {
    slots: RefCell<Vec<(u64, u32)>>,
    /// When all look again, while there are any.
    look: Cell<Option<Instant>>,
}

impl Worker {
    /// Whether enough copies have what came before this marker; if not, wakes the relay in `slot` when they
    /// have.
    pub(crate) fn has_copies(&self, slot: u32, number: u64) -> bool {
        let copies = &self.shared.copies;
        if copies.are_there(number) {
            return true;
        }
        self.await_marker(slot, number);
        self.desk().mark_awaiting();
        copies.want(number);
        copies.are_there(number)
    }

    /// Wakes the relay in `slot` a little later.
    pub(crate) fn look_again(&self, slot: u32) {
        self.await_marker(slot, u64::MAX);
    }

    fn await_marker(&self, slot: u32, number: u64) {
        if self.relays.borrow_mut().set(slot, Flag::Awaits, true) {
            self.awaiting.slots.borrow_mut().push((number, slot));
        }
        if self.awaiting.look.get().is_none() {
            self.awaiting.look.set(Some(Instant::now() + LOOK));
            // The worker's loop has to wait for that moment too.
            self.desk().confirms.notify_one();
        }
    }

    /// Copies were confirmed.
    pub(super) fn wake_confirmed(&self) {
        if self.awaiting.slots.borrow().is_empty() {
            return;
        }
        self.desk().mark_awaiting();
        let copies = &self.shared.copies;
        self.wake_if(|number| {
            copies.are_there(number) || !self.shared.routes.stamp().awaits_copies()
        });
    }

    /// All look again.
    pub(super) fn wake_awaiting(&self) {
        self.awaiting.look.set(None);
        self.wake_if(|_| true);
    }

    fn wake_if(&self, is_meant: impl Fn(u64) -> bool) {
        let mut relays = self.relays.borrow_mut();
        self.awaiting.slots.borrow_mut().retain(|(number, slot)| {
            let wakes = is_meant(*number);
            if wakes {
                relays.wake_with(*slot, Flag::Awaits, false);
            }
            !wakes
        });
    }

    /// Returns when the waiting sessions have to check again.
    pub(super) async fn look_time(&self) {
        reached(self.awaiting.look.get()).await;
    }
}
