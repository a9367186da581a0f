//! `--sync-replicas`: replies of a master wait until enough copies have what it wrote.
//!
//! The control plane sends markers to the master, each behind all replies that had come before it. A reply
//! has the number of the next marker, and goes out when that is confirmed. One marker serves all replies
//! that came since the one before.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};

use hive_election::Time;
use tokio::sync::Notify;

/// Replies that wait, in bytes: beyond it a worker leaves further ones to its masters' sockets.
const MAX_UNCONFIRMED_BYTES: usize = 32 * 1024 * 1024;

/// The numbers of markers, shared by all threads.
#[derive(Debug)]
pub struct MarkerTracker {
    /// Of the marker that comes next.
    next: AtomicU64,
    /// Of the newest one that enough copies have.
    confirmed: AtomicU64,
    /// Of the newest one that a reply waits for.
    requested: AtomicU64,
    /// Rings when another reply waits,
    request_notify: Notify,
    /// and when a marker was confirmed.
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
    /// The number for what was received before this call.
    pub(crate) fn next_marker(&self) -> u64 {
        self.next.load(Ordering::SeqCst)
    }

    /// Whether enough copies have what came before this marker.
    pub fn is_confirmed(&self, marker: u64) -> bool {
        marker <= self.confirmed.load(Ordering::SeqCst)
    }

    /// A reply waits for this marker.
    pub(crate) fn request(&self, marker: u64) {
        if self.requested.fetch_max(marker, Ordering::SeqCst) < marker {
            self.request_notify.notify_one();
        }
    }

    pub(crate) fn confirm(&self, marker: u64) {
        self.confirmed.fetch_max(marker, Ordering::SeqCst);
        self.confirm_notify.notify_one();
    }

    /// Whether a reply waits.
    pub fn has_request(&self) -> bool {
        self.requested.load(Ordering::SeqCst) > self.confirmed.load(Ordering::SeqCst)
    }

    /// Returns when a reply waits that did not before.
    pub async fn wait_for_request(&self) {
        self.request_notify.notified().await;
    }

    /// Returns when a marker was confirmed.
    pub async fn wait_for_confirmation(&self) {
        self.confirm_notify.notified().await;
    }

    /// The number of a marker that is sent after this call: replies that come from now on have a later one.
    pub fn allocate_marker(&self) -> u64 {
        self.next.fetch_add(1, Ordering::SeqCst)
    }
}

/// Replies that wait.
#[derive(Debug)]
pub(crate) struct MarkerWait {
    pub(crate) marker: u64,
    pub(crate) since: Time,
    /// They are counted there with this size.
    total_bytes: Rc<Cell<usize>>,
    bytes: usize,
}

impl MarkerWait {
    /// Replies of this size, which wait for this marker.
    pub(crate) fn new(marker: u64, since: Time, total_bytes: &UnconfirmedBytes, bytes: usize) -> MarkerWait {
        total_bytes.0.set(total_bytes.0.get() + bytes);
        MarkerWait { marker, since, total_bytes: total_bytes.0.clone(), bytes }
    }
}

impl Drop for MarkerWait {
    fn drop(&mut self) {
        self.total_bytes.set(self.total_bytes.get().saturating_sub(self.bytes));
    }
}

/// Bytes of replies that wait at a worker.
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
