//! `--sync-replicas`: a reply waits until enough replicas have what the master wrote before it.
//!
//! The control plane sends numbered markers through the master's replication stream. A reply that
//! arrives at the proxy gets the number of the next marker, which the master executes later than
//! the reply's request. So a replica that has the marker also has the write, and the reply is
//! delivered when enough replicas have confirmed the marker. One marker serves all replies that
//! arrived since the previous one.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};

use hive_election::Time;
use tokio::sync::Notify;

/// Limit on the replies that wait for markers at one worker. Above it the worker stops reading
/// replies, so they stay in the sockets.
const MAX_UNCONFIRMED_BYTES: usize = 32 * 1024 * 1024;

/// The marker numbers, shared by the workers and the control plane.
#[derive(Debug)]
pub struct MarkerTracker {
    /// The number of the next marker to be sent.
    next: AtomicU64,
    /// The newest marker that enough replicas have.
    confirmed: AtomicU64,
    /// The newest marker for which a reply waits.
    requested: AtomicU64,
    /// Notified when `requested` grows.
    request_notify: Notify,
    /// Notified when a marker is confirmed.
    confirm_notify: Notify,
}

impl Default for MarkerTracker {
    fn default() -> MarkerTracker {
        MarkerTracker {
            next: AtomicU64::new(1),
            confirmed: AtomicU64::new(0),
            requested: AtomicU64::new(0),
            request_notify: Notify::new(),
            confirm_notify: Notify::new(),
        }
    }
}

impl MarkerTracker {
    /// The number of the next marker to be sent. A reply that has arrived by now waits for this
    /// marker.
    pub(crate) fn next_marker(&self) -> u64 {
        self.next.load(Ordering::SeqCst)
    }

    /// Whether enough replicas have all writes that came before this marker.
    pub fn is_confirmed(&self, marker: u64) -> bool {
        marker <= self.confirmed.load(Ordering::SeqCst)
    }

    /// Asks the control plane to send this marker, because a reply waits for it.
    pub(crate) fn request(&self, marker: u64) {
        if self.requested.fetch_max(marker, Ordering::SeqCst) < marker {
            self.request_notify.notify_one();
        }
    }

    pub(crate) fn confirm(&self, marker: u64) {
        self.confirmed.fetch_max(marker, Ordering::SeqCst);
        self.confirm_notify.notify_one();
    }

    /// Whether a reply waits for a marker that is not confirmed yet.
    pub fn has_request(&self) -> bool {
        self.requested.load(Ordering::SeqCst) > self.confirmed.load(Ordering::SeqCst)
    }

    /// Returns when a reply begins to wait for a newer marker than all earlier replies.
    pub async fn wait_for_request(&self) {
        self.request_notify.notified().await;
    }

    /// Returns when a marker was confirmed.
    pub async fn wait_for_confirmation(&self) {
        self.confirm_notify.notified().await;
    }

    /// Takes the number for a marker that the caller sends next. Replies that arrive from now on
    /// wait for a later marker.
    pub fn allocate_marker(&self) -> u64 {
        self.next.fetch_add(1, Ordering::SeqCst)
    }
}

/// The wait of some replies for a marker. Their size counts in [`UnconfirmedBytes`] until this
/// value is dropped.
#[derive(Debug)]
pub(crate) struct MarkerWait {
    pub(crate) marker: u64,
    pub(crate) since: Time,
    total_bytes: Rc<Cell<usize>>,
    bytes: usize,
}

impl MarkerWait {
    pub(crate) fn new(
        marker: u64,
        since: Time,
        total_bytes: &UnconfirmedBytes,
        bytes: usize,
    ) -> MarkerWait {
        total_bytes.0.set(total_bytes.0.get() + bytes);
        MarkerWait { marker, since, total_bytes: total_bytes.0.clone(), bytes }
    }
}

impl Drop for MarkerWait {
    fn drop(&mut self) {
        self.total_bytes.set(self.total_bytes.get().saturating_sub(self.bytes));
    }
}

/// The total size of the replies that wait for markers at one worker.
#[derive(Debug, Default)]
pub(crate) struct UnconfirmedBytes(Rc<Cell<usize>>);

impl UnconfirmedBytes {
    pub(crate) fn is_full(&self) -> bool {
        self.0.get() > MAX_UNCONFIRMED_BYTES
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_marker_confirms_what_came_before_it() {
        let markers = MarkerTracker::default();
        let early = markers.next_marker();
        markers.request(early);
        assert!(markers.has_request() && !markers.is_confirmed(early));
        let marker = markers.allocate_marker();
        let late = markers.next_marker();
        markers.confirm(marker);
        assert!(markers.is_confirmed(early) && !markers.is_confirmed(late));
        assert!(!markers.has_request());
    }

    #[test]
    fn unconfirmed_bytes_are_released_on_drop() {
        let total_bytes = UnconfirmedBytes::default();
        let wait = MarkerWait::new(1, Time(0), &total_bytes, MAX_UNCONFIRMED_BYTES + 1);
        assert!(total_bytes.is_full());
        drop(wait);
        assert!(!total_bytes.is_full());
    }
}
