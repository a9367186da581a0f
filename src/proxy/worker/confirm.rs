//! Sessions whose replies wait for copies (`--sync-replicas`).

use std::cell::{Cell, RefCell};
use std::time::Duration;

use tokio::time::Instant;

use super::{TaskFlag, Worker, sleep_until_or_forever};

/// How often waiting sessions check their time limit.
const MARKER_RECHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Who waits, and for which marker.
#[derive(Default)]
pub(super) struct MarkerWaiters {
    waiters: RefCell<Vec<(u64, u32)>>,
    /// When all look again, while there are any.
    recheck_at: Cell<Option<Instant>>,
}

impl Worker {
    /// Whether enough copies have what came before this marker; if not, wakes the relay in `slot` when they
    /// have.
    pub(crate) fn check_marker(&self, task_id: u32, marker: u64) -> bool {
        let markers = &self.shared.markers;
        if markers.is_confirmed(marker) {
            return true;
        }
        self.add_marker_waiter(task_id, marker);
        self.handle().mark_awaiting_marker();
        markers.request(marker);
        markers.is_confirmed(marker)
    }

    /// Wakes the relay in `slot` a little later.
    pub(crate) fn schedule_recheck(&self, task_id: u32) {
        self.add_marker_waiter(task_id, u64::MAX);
    }

    fn add_marker_waiter(&self, task_id: u32, marker: u64) {
        if self.tasks.borrow_mut().set_flag(task_id, TaskFlag::AwaitsMarker, true) {
            self.marker_waiters.waiters.borrow_mut().push((marker, task_id));
        }
        if self.marker_waiters.recheck_at.get().is_none() {
            self.marker_waiters.recheck_at.set(Some(Instant::now() + MARKER_RECHECK_INTERVAL));
            // The worker's loop has to wait for that moment too.
            self.handle().confirm_notify.notify_one();
        }
    }

    /// Copies were confirmed.
    pub(super) fn wake_confirmed(&self) {
        if self.marker_waiters.waiters.borrow().is_empty() {
            return;
        }
        self.handle().mark_awaiting_marker();
        let markers = &self.shared.markers;
        self.wake_marker_waiters_if(|marker| {
            markers.is_confirmed(marker) || !self.shared.routes.stamp().syncs_replicas()
        });
    }

    /// All look again.
    pub(super) fn wake_marker_waiters(&self) {
        self.marker_waiters.recheck_at.set(None);
        self.wake_marker_waiters_if(|_| true);
    }

    fn wake_marker_waiters_if(&self, predicate: impl Fn(u64) -> bool) {
        let mut tasks = self.tasks.borrow_mut();
        self.marker_waiters.waiters.borrow_mut().retain(|(marker, task_id)| {
            let should_wake = predicate(*marker);
            if should_wake {
                tasks.set_flag_and_wake(*task_id, TaskFlag::AwaitsMarker, false);
            }
            !should_wake
        });
    }

    /// Returns when the waiting sessions have to check again.
    pub(super) async fn wait_for_recheck(&self) {
        sleep_until_or_forever(self.marker_waiters.recheck_at.get()).await;
    }
}
