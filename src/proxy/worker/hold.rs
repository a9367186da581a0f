//! Confirms that clients are held when all replies have arrived.

use std::cell::Cell;
use std::time::Duration;

use tokio::time::Instant;

use super::{Wait, Worker, reached};

/// A hold is confirmed after this time even if replies are outstanding. Clients wait in the
/// meantime, and a session with a slower request is closed (ELECTION 6.2).
const SETTLING: Duration = Duration::from_millis(50);
/// Clients that asked for notifications get one if their requests are held for longer than this. Most switchovers are faster,
/// and no client has a timeout as short as this.
const NOTICEABLE: Duration = Duration::from_millis(50);

/// What a worker knows of outstanding replies.
#[derive(Default)]
pub(super) struct Replies {
    /// Relays with outstanding replies.
    busy: Cell<usize>,
    /// A hold that is confirmed when no relay is busy.
    settling: Cell<Option<Settling>>,
    /// The newest route is a hold, and is confirmed.
    held: Cell<bool>,
    /// When a hold becomes a long one.
    long_at: Cell<Option<Instant>>,
    /// It is one.
    long: Cell<bool>,
}

#[derive(Clone, Copy)]
struct Settling {
    /// The count to confirm it with.
    count: u64,
    /// When it is confirmed at the latest.
    until: Instant,
}

impl Worker {
    /// One relay more, or one less, has outstanding replies.
    pub(super) fn count_busy(&self, more: bool) {
        let busy = self.replies.busy.get();
        self.replies.busy.set(if more { busy + 1 } else { busy.saturating_sub(1) });
        if self.replies.busy.get() == 0 {
            self.settled();
        }
    }

    /// This worker uses the route with this count. `settles`: it is a hold, which is confirmed only
    /// when the replies have arrived.
    pub(super) fn confirm(&self, count: u64, settles: bool) {
        self.replies.held.set(false);
        self.replies.long.set(settles && self.replies.long.get());
        let long_at = self.replies.long_at.get().unwrap_or_else(|| Instant::now() + NOTICEABLE);
        self.replies.long_at.set((settles && !self.replies.long.get()).then_some(long_at));
        if settles && self.replies.busy.get() > 0 {
            return self.settle(count);
        }
        self.replies.settling.set(None);
        self.replies.held.set(settles);
        self.shared.routes.confirms.confirm(self.index, count);
    }

    /// Confirms the hold with this count when its replies have arrived.
    fn settle(&self, count: u64) {
        // All earlier routes are already replaced.
        self.shared.routes.confirms.confirm(self.index, count - 1);
        let until = match self.replies.settling.get() {
            Some(settling) => settling.until,
            None => Instant::now() + SETTLING,
        };
        self.replies.settling.set(Some(Settling { count, until }));
    }

    /// Confirms the waiting hold.
    pub(super) fn settled(&self) {
        if let Some(settling) = self.replies.settling.take() {
            self.replies.held.set(true);
            self.shared.routes.confirms.confirm(self.index, settling.count);
        }
    }

    /// Whether clients are held for so long that those who asked are notified.
    pub(crate) fn is_held_long(&self) -> bool {
        self.replies.long.get()
    }

    /// Returns when a hold becomes a long one.
    pub(super) async fn becomes_long(&self) {
        reached(self.replies.long_at.get()).await;
    }

    /// Lets the sessions whose requests wait notify their clients.
    pub(super) fn notify_held(&self) {
        self.replies.long_at.set(None);
        self.replies.long.set(true);
        self.relays.borrow_mut().wake_parked(Wait::Hold);
    }

    /// Whether a hold is confirmed and still the newest route of this worker.
    pub(crate) fn has_confirmed_hold(&self) -> bool {
        self.replies.held.get()
    }

    /// Returns when the hold has to be confirmed at the latest.
    pub(super) async fn overdue(&self) {
        reached(self.replies.settling.get().map(|settling| settling.until)).await;
    }
}
