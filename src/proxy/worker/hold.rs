//! Confirms that clients are held when all replies have arrived.

use std::cell::Cell;
use std::time::Duration;

use tokio::time::Instant;

use super::{BlockedOn, Worker, sleep_until_or_forever};

/// A hold is confirmed after this time even if replies are outstanding. Clients wait in the
/// meantime, and a session with a slower request is closed (ELECTION 6.2).
const HOLD_ACK_TIMEOUT: Duration = Duration::from_millis(50);
/// Clients that asked for notifications get one if their requests are held for longer than this. Most switchovers are faster,
/// and no client has a timeout as short as this.
const LONG_HOLD_THRESHOLD: Duration = Duration::from_millis(50);

/// What a worker knows of outstanding replies.
#[derive(Default)]
pub(super) struct WorkerHold {
    /// Relays with outstanding replies.
    busy_sessions: Cell<usize>,
    /// A hold that is confirmed when no relay is busy.
    pending_ack: Cell<Option<PendingHoldAck>>,
    /// The newest route is a hold, and is confirmed.
    is_acked: Cell<bool>,
    /// When a hold becomes a long one.
    long_at: Cell<Option<Instant>>,
    /// It is one.
    is_long: Cell<bool>,
}

#[derive(Clone, Copy)]
struct PendingHoldAck {
    /// The count to confirm it with.
    sequence: u64,
    /// When it is confirmed at the latest.
    deadline: Instant,
}

impl Worker {
    /// One relay more, or one less, has outstanding replies.
    pub(super) fn update_busy_sessions(&self, became_busy: bool) {
        let busy = self.hold.busy_sessions.get();
        self.hold.busy_sessions.set(if became_busy { busy + 1 } else { busy.saturating_sub(1) });
        if self.hold.busy_sessions.get() == 0 {
            self.ack_pending_hold();
        }
    }

    /// This worker uses the route with this count. `settles`: it is a hold, which is confirmed only
    /// when the replies have arrived.
    pub(super) fn ack_route(&self, sequence: u64, is_hold: bool) {
        self.hold.is_acked.set(false);
        self.hold.is_long.set(is_hold && self.hold.is_long.get());
        let long_at =
            self.hold.long_at.get().unwrap_or_else(|| Instant::now() + LONG_HOLD_THRESHOLD);
        self.hold.long_at.set((is_hold && !self.hold.is_long.get()).then_some(long_at));
        if is_hold && self.hold.busy_sessions.get() > 0 {
            return self.defer_hold_ack(sequence);
        }
        self.hold.pending_ack.set(None);
        self.hold.is_acked.set(is_hold);
        self.shared.routes.acks.ack(self.index, sequence);
    }

    /// Confirms the hold with this count when its replies have arrived.
    fn defer_hold_ack(&self, sequence: u64) {
        // All earlier routes are already replaced.
        self.shared.routes.acks.ack(self.index, sequence - 1);
        let deadline = match self.hold.pending_ack.get() {
            Some(pending) => pending.deadline,
            None => Instant::now() + HOLD_ACK_TIMEOUT,
        };
        self.hold.pending_ack.set(Some(PendingHoldAck { sequence, deadline }));
    }

    /// Confirms the waiting hold.
    pub(super) fn ack_pending_hold(&self) {
        if let Some(pending) = self.hold.pending_ack.take() {
            self.hold.is_acked.set(true);
            self.shared.routes.acks.ack(self.index, pending.sequence);
        }
    }

    /// Whether clients are held for so long that those who asked are notified.
    pub(crate) fn is_long_hold(&self) -> bool {
        self.hold.is_long.get()
    }

    /// Returns when a hold becomes a long one.
    pub(super) async fn wait_for_long_hold(&self) {
        sleep_until_or_forever(self.hold.long_at.get()).await;
    }

    /// Lets the sessions whose requests wait notify their clients.
    pub(super) fn handle_long_hold(&self) {
        self.hold.long_at.set(None);
        self.hold.is_long.set(true);
        self.tasks.borrow_mut().wake_blocked(BlockedOn::Hold);
    }

    /// Whether a hold is confirmed and still the newest route of this worker.
    pub(crate) fn has_acked_hold(&self) -> bool {
        self.hold.is_acked.get()
    }

    /// Returns when the hold has to be confirmed at the latest.
    pub(super) async fn wait_for_hold_ack_deadline(&self) {
        sleep_until_or_forever(self.hold.pending_ack.get().map(|pending| pending.deadline)).await;
    }
}
