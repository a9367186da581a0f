//! `--sync-replicas`: a reply waits until enough replicas have what the master wrote before it.
//!
//! The control plane sends numbered markers through the master's replication stream. A reply that
//! arrives at the proxy gets the number of the next marker, which the master executes later than
//! the reply's request. So a replica that has the marker also has the write, and the reply is
//! delivered when enough replicas have confirmed the marker. One marker serves all replies that
//! arrived since the previous one.

use std::sync::atomic::{AtomicU64, Ordering};

use hive_election::Time;
use tokio::sync::Notify;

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

/// The wait of some replies for a marker.
#[derive(Debug)]
pub(crate) struct MarkerWait {
    pub(crate) marker: u64,
    pub(crate) since: Time,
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
}
